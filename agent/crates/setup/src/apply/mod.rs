//! Shows a plan, asks, and carries it out.
//!
//! ```text
//! Plan ──► Intent ──► Facts ──► sequence::plan ──► steps ──► journal
//!          what to    what the   no IO; or every
//!          achieve    host has   refusal at once
//! ```

pub(crate) mod access;
pub(crate) mod checks;
pub(crate) mod copies;
pub(crate) mod facts;
pub(crate) mod host_differences;
pub(crate) mod intent;
mod scripts;
pub(crate) mod sequence;
pub mod server_start;
pub(crate) mod servers;
pub(crate) mod units;
pub(crate) mod verify;
mod waiting;

use std::io::{IsTerminal as _, stdin};

use basic_agent_backup::restore::Recovery;
use basic_agent_cluster::os::addresses;

use self::facts::Facts;
use self::intent::Intent;
use self::sequence::Sequence;
use crate::error::{Error, Result, refuse};
use crate::host::Work;
use crate::host::real::RealHost;
use crate::journal::Transaction;
use crate::node::NewNode;
use crate::plan::{self, Origin, Plan, Request, snapshot};
use crate::steps::{Entry, Goal, Stage, Step, Task};
use crate::systemd::service::Service;
use crate::takeover::Takeover;
use crate::{Operator, preflight, recover, shown};

/// A confirmed plan that is being carried out. Dropping it undoes the set-up.
pub struct Chores {
    transaction: Transaction,
    sequence: Sequence,
    plan: Plan,
    service: Option<Service>,
    /// What is left for the agent's first start.
    later: Takeover,
    recovery: Option<Box<Recovery>>,
    goal: Option<Goal>,
}

struct Planned {
    plan: Plan,
    node: NewNode,
    /// The settings before `--public` has changed them, with which the app is checked where it is now.
    present: basic_agent_config::Config,
    obstacles: crate::error::Obstacles,
    /// No decision about the app has failed.
    is_whole: bool,
}

/// Plans the node, asks, and makes the changes that leave the app running.
pub fn prepare(
    mut request: Request,
    mut transaction: Transaction,
    output: &mut dyn Operator,
) -> Result<(NewNode, Chores)> {
    if request.recovery().is_some() {
        let data_dir = request
            .value("node.data_dir")
            .unwrap_or(crate::node::DATA_DIR_DEFAULT);
        crate::replaced::set_aside(data_dir.as_ref(), &mut transaction, output)?;
    }
    crate::uninstall::Kept::resume(&mut request)?;
    let (located, facts) = snapshot::take(|| plan::public::locate_app(&mut request));
    snapshot::judge(&facts, &|it| request.dismisses(it)).and(located)?;
    host_differences::show(&request, output)?;
    let (planned, facts) = snapshot::take(|| make_plan(&request));
    let warning = snapshot::judge(&facts, &|it| request.dismisses(it))?;
    drop(facts);
    let Planned {
        mut plan,
        node,
        present,
        mut obstacles,
        is_whole,
    } = planned?;
    if is_whole {
        warning.into_iter().for_each(|it| plan.note(it));
        plan.show(output);
    }

    let settings = &node.settings;
    obstacles.note(crate::platform::check(settings, request.is_service, output));
    let owners = intent::future_owners(&intent::new_directories(&request, &plan, &node));
    let service = request
        .is_service
        .then(|| Service::plan_with(settings, &owners, recover::followed_directory(&request)));
    let service = service.and_then(|it| obstacles.note(it));
    obstacles.note(recover::check(&request, &plan, &node));
    let later = left_for_first_start(&request, &plan, &node);
    let (intent, facts) =
        snapshot::take(|| Intent::of(&request, &plan, &node, service.as_ref(), &later));
    obstacles.note(snapshot::judge(&facts, &|it| request.dismisses(it)));
    let mut intent = intent?;
    if request.checks {
        obstacles.note(preflight::check_ports(&present, output));
        let contact = request.contact.as_ref();
        let survey = contact.map(|it| checks::cluster(it, settings, &mut obstacles, output));
        let survey = survey.transpose()?.unwrap_or_default();
        let has_trial = intent.service.as_ref().is_some_and(|it| it.tries_server);
        obstacles.note(checks::space(settings, &survey, has_trial));
        obstacles.note(intent.follow_access(&node, &survey.directory_access));
        intent.version = survey.version;
        intent.servers = survey.servers;
    }
    intent.scripts = obstacles
        .note(scripts::steps(&request, &node.loaded, output))
        .unwrap_or_default();
    let facts = Facts::gather(&mut RealHost::default(), &intent)?;
    let sequence = obstacles.note(sequence::plan(&facts, &intent).map_err(Error::from_refusals));
    obstacles.check()?;
    let mut sequence = sequence.unwrap_or_default();
    let visits = std::mem::take(&mut plan.site.visits);
    // An app that the agent does not launch has yet to be started by then.
    if !visits.is_empty()
        && intent
            .service
            .as_ref()
            .is_some_and(|service| matches!(service.goal, Goal::Serving { .. }))
    {
        sequence
            .entries
            .push(Step::Task(Task::CompareSites { visits }).at(Stage::Agent));
    }

    confirm(&sequence.describe(), request.is_confirmed, output)?;
    check_unchanged(&sequence.entries)?;
    let mut chores = Chores {
        transaction,
        sequence,
        plan,
        service,
        later,
        recovery: match request.origin {
            Origin::Backup(recovery) => Some(recovery),
            _ => None,
        },
        goal: intent.service.map(|it| it.goal),
    };
    chores.run(&node, |stage| stage == Stage::Preparation, output)?;
    Ok((node, chores))
}

fn make_plan(request: &Request) -> Result<Planned> {
    let (mut plan, mut node) = plan::decide(request)?;
    let mut obstacles = std::mem::take(&mut plan.obstacles);
    let is_whole = obstacles.is_empty();
    if is_whole {
        plan::inventory::review(request, &mut plan, &node)?;
    }
    let present = node.settings.clone();
    if is_whole {
        let completed = plan::public::complete(request, &mut plan, node.clone());
        node = obstacles.note(completed).unwrap_or(node);
        add_notes(&mut plan, &node);
    }
    Ok(Planned {
        plan,
        node,
        present,
        obstacles,
        is_whole,
    })
}

impl Chores {
    /// Hands the app to the agent. The node must have its identity and its secret.
    pub fn finish(mut self, node: &NewNode, output: &mut dyn Operator) -> Result<()> {
        self.run(node, |stage| stage > Stage::Preparation, output)?;
        self.transaction.commit()?;
        let commands = self
            .sequence
            .by_hand
            .iter()
            .flat_map(|it| it.action().by_hand());
        for (index, command) in commands.enumerate() {
            if index == 0 {
                output
                    .remark("before you start the agent, as root, run what --service would have:");
            }
            output.remark(&format!("  {}", shown(&command)));
        }
        for unit in &self.sequence.postponed {
            output.remark(&format!("start {} after the promotion", shown(unit)));
        }
        if self.goal == Some(Goal::ReadyWithoutApp) {
            output.remark("start the app now; the agent does not launch it");
        } else if self.goal == Some(Goal::Ready)
            && let Some(recovery) = &self.recovery
        {
            verify::recovered_site(&node.settings, recovery, output)?;
        }
        if self.goal.is_some_and(|it| it != Goal::Responding) {
            output.remark("the node is ready; check the cluster with `basic-agent status`");
        }
        Ok(())
    }

    fn run(
        &mut self,
        node: &NewNode,
        is_due: fn(Stage) -> bool,
        output: &mut dyn Operator,
    ) -> Result<()> {
        let due = self.sequence.entries.iter().filter(|it| is_due(it.stage));
        let work = Work {
            service: self.service.as_ref(),
            redis: self.plan.redis.as_ref(),
            project: self.plan.project.as_ref(),
            takeover: Some(&self.later),
            recovery: self.recovery.as_deref(),
            volumes: self.plan.installation.volumes.clone(),
            ..Work::new(node, output)
        };
        self.transaction
            .run(&Vec::from_iter(due.cloned()), Some(work))
    }
}

/// Shows what is to be done, and fails unless the operator agrees.
pub fn confirm(lines: &[String], is_confirmed: bool, output: &mut dyn Operator) -> Result<()> {
    output.remark("To do:");
    for line in lines {
        output.remark(&format!("  - {}", shown(line)));
    }
    if is_confirmed {
        Ok(())
    } else if !stdin().is_terminal() {
        Err(refuse(
            "there is no terminal to ask on",
            "check the above, and repeat with --yes",
        ))
    } else if output.confirms() {
        Ok(())
    } else {
        Err(refuse(
            "that was not confirmed",
            "repeat the command when you are ready; --help lists the flags that change the plan",
        ))
    }
}

/// The operator may have taken a long time to answer.
pub(crate) fn check_unchanged(entries: &[Entry]) -> Result<()> {
    let mut host = RealHost::default();
    entries
        .iter()
        .try_for_each(|it| it.step.action().check(&mut host))
}

fn add_notes(plan: &mut Plan, node: &NewNode) {
    let settings = &node.settings;
    let own = settings.peer.advertised(settings.peer.listen);
    if own.ip().is_loopback() {
        plan.note(format!(
            "other hosts cannot reach this node at {own}; for that, give --advertise ADDRESS:9400"
        ));
    } else if addresses::is_missing(own.ip()) {
        plan.note(format!(
            "{} is not an address of this host. Unless NAT forwards {own} here, no other host can reach this node; `ip addr` lists the addresses for --advertise",
            own.ip()
        ));
    }
    let proxy = settings.proxy.listen;
    plan.found(
        "agent",
        format!("{own} for other nodes, and {proxy} for clients"),
        "--advertise and --proxy-listen",
    );
}

/// Without the service or a recovery, the app goes on running until the operator starts the agent.
fn left_for_first_start(request: &Request, plan: &Plan, node: &NewNode) -> Takeover {
    let settings = &node.settings;
    let has_data =
        !settings.directories.paths.is_empty() || settings.database.sqlite_file().is_some();
    let keeps_files = match &request.origin {
        Origin::App => true,
        Origin::Cluster(_) => false,
        Origin::Backup(recovery) => {
            recover::is_standby_site_again(recovery, &settings.node.data_dir)
        }
    };
    let mut later = Takeover {
        sets_aside: has_data && !keeps_files,
        ..Takeover::default()
    };
    if !request.is_service && request.recovery().is_none() {
        later.processes.clone_from(&plan.processes);
        later.project.clone_from(&plan.project);
    }
    later
}
