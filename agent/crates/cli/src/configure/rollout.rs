//! Has every node check a change, and performs the steps with which the rollout machine applies it or takes it back.
//! The command does that and not an agent, because the agents may restart.
//!
//! The writer comes last, so that it hands over only once, and to a node that has the new settings.

use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use basic_agent_app::turn::{Cover, END_TURN, Purpose, TAKE_TURN, TurnRequest};
use basic_agent_cluster::rpc;
use basic_agent_cluster::stores::directories::origins;
use basic_agent_release::rollout::command::{Next, Sequence};
use basic_agent_release::rollout::{Kind, Step};
use basic_agent_setup::configure::change::{Change, Phase, Records};
use basic_agent_setup::configure::edits::Edit;
use basic_agent_setup::configure::local;
use basic_agent_setup::configure::remote::{self, Ability, Request, Response};
use basic_agent_types::jobs::refuse_slot_loss;
use basic_peer::Connector;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::client::Target;
use crate::installed::{Installed, POLL_INTERVAL, failure, is_running, peer_address, wait};
use crate::output::{Output, shown};
use crate::user::user;
use crate::{CliError, block_on};

/// A node's own waits end sooner, unless it is copying a large directory.
const APPLY_MAX: Duration = Duration::from_secs(1800);
/// How long a node waits for another one to serve, before it is changed anyway.
const COVER_MAX: Duration = Duration::from_secs(120);
const SETTLE_MAX: Duration = Duration::from_secs(15);
const HANDOVER_MAX: Duration = Duration::from_secs(150);

pub(super) struct Rollout<'a> {
    agent: &'a Installed,
    /// The change of this node, which may have keys that are its own.
    own: Option<Change>,
    /// `None` if no other node is concerned.
    cluster: Option<Cluster>,
    /// `None` unless the nodes elect a writer.
    roles: Option<Roles>,
    /// In the order in which they get it.
    nodes: Vec<Node>,
    /// What the operator must do on the nodes that will not follow.
    left_out: Vec<String>,
    /// `None` if this host's agent does not run.
    connector: Option<Connector>,
    turn: TurnRequest,
    /// Whether any running node lacks the change.
    has_work: bool,
    /// The nodes with data that are down, or that do not apply the changes of other hosts.
    absent: Vec<String>,
    takeover: Cell<Takeover>,
}

/// How far a change that adds a database server has come.
#[derive(Clone, Copy, PartialEq)]
enum Takeover {
    /// The change adds none.
    None,
    /// Only this host has the data.
    Pending,
    /// Another node may have newer rows by now, so the change is no longer taken back.
    Done,
}

struct Cluster {
    change: Change,
    connector: Connector,
}

/// The roles before the change.
struct Roles {
    writer: String,
    /// Those that are in sync.
    standbys: Vec<String>,
    /// The writer's logical replication slots.
    slots: Vec<String>,
}

struct Node {
    id: String,
    /// `None` for this host.
    address: Option<SocketAddr>,
}

/// The node that an edit of `[stores.NAME] node` names.
fn keeper_named_by(edit: &Edit) -> Option<&str> {
    let is_keeper =
        matches!(&edit.key[..], [family, _, key] if family == "stores" && key == "node");
    let value = edit.value.as_deref().filter(|_| is_keeper)?;
    Some(value.trim().trim_matches(['"', '\'']))
}

impl<'a> Rollout<'a> {
    /// Has each node check the change, and shows what each would do. Nothing is changed.
    pub(super) fn plan(
        agent: &'a Installed,
        own: Option<Change>,
        shared: Option<Change>,
        output: &mut Output,
    ) -> Result<Self, CliError> {
        let members = agent.others();
        // A node that has never had a peer has no secret, and nobody to take turns with.
        let connector = members
            .as_ref()
            .ok()
            .and_then(|(own_id, _)| agent.connector(own_id).ok());
        let (own_id, mut others) = match (members, &shared) {
            // A change of this node alone may be what lets its agent start.
            (Err(_), None) => ("this node".to_owned(), Vec::new()),
            (known, _) => known?,
        };
        let roles = others
            .iter()
            .any(is_running)
            .then(|| Roles::of(agent))
            .transpose()?
            .flatten();
        let is_member = |id: &str| id == own_id || others.iter().any(|member| member.id == id);
        let edits = shared.iter().flat_map(|change| &change.edits);
        if let Some(id) = edits.filter_map(keeper_named_by).find(|id| !is_member(id)) {
            return Err(failure(format!(
                "{} cannot keep a store, because it is no node of this cluster; `basic-agent status` lists them. Nothing was changed",
                shown(id)
            )));
        }
        others.retain(|_| shared.is_some());
        let cluster = shared.map(|change| {
            let connector = agent.connector(&own_id)?;
            Ok::<_, CliError>(Cluster { change, connector })
        });
        let mut this = Self {
            agent,
            own,
            cluster: cluster.transpose()?,
            roles,
            nodes: Vec::new(),
            left_out: Vec::new(),
            has_work: false,
            absent: Vec::new(),
            takeover: Cell::new(Takeover::None),
            connector,
            turn: TurnRequest::new(Purpose::Settings, COVER_MAX),
        };
        let mut refusals = Vec::new();
        if let Some(own) = &this.own {
            let lines = local::check(own)?;
            this.has_work = !lines.is_empty();
            show_plan(&own_id, &lines, output);
        }
        this.nodes.push(Node {
            id: own_id,
            address: None,
        });
        for member in &others {
            let id = member.id.clone();
            let Some((cluster, address)) = this
                .cluster
                .as_ref()
                .zip(peer_address(member))
                .filter(|_| is_running(member))
            else {
                output.remark(format_args!(
                    "{}: it is down, and follows when it returns",
                    shown(&id)
                ));
                this.absent.push(id);
                continue;
            };
            let is_source = origins::has_one_writer(&agent.loaded.config)
                && this.roles.as_ref().is_some_and(|roles| roles.writer == id);
            let checked = if is_source {
                cluster.change.for_writer()?
            } else {
                cluster.change.clone()
            };
            let response = cluster.ask(address, &Request::Check(checked));
            if matches!(response, Ok(Response::Declined(ability)) if ability != Ability::Witness) {
                this.absent.push(id.clone());
            }
            match response {
                Ok(Response::Planned(lines)) => {
                    this.has_work |= !lines.is_empty();
                    show_plan(&id, &lines, output);
                    this.nodes.push(Node { id, address: Some(address) });
                }
                Ok(Response::Declined(Ability::Witness)) => {}
                Ok(Response::Declined(Ability::Unprivileged)) => this.left_out.push(format!(
                    "{id} is not changed, because its agent does not run as root; repeat the command there, with --local"
                )),
                Ok(_) => this.left_out.push(format!("{id} is not changed, because its agent is no service; edit its file")),
                Err(error) => refusals.push(format!("\n- {id}: {error}")),
            }
        }
        if !refusals.is_empty() {
            return Err(failure(format!(
                "no node was changed, because some cannot take the change, or run an older agent:{}",
                refusals.concat()
            )));
        }
        let writer = this.roles.as_ref().map(|it| it.writer.clone());
        this.nodes.sort_by_key(|it| Some(&it.id) == writer.as_ref());
        Ok(this)
    }

    /// For a change that adds a database server, which starts only once every node has it. This node must come last.
    pub(super) fn prepare_takeover(&mut self) -> Result<(), CliError> {
        if !self.absent.is_empty() {
            return Err(failure(format!(
                "a database server is added only while every node runs as root's service, and these do not: {}. Start them, or remove them with `basic-agent remove`. Nothing was changed",
                shown(&self.absent.join(", "))
            )));
        }
        self.nodes.sort_by_key(|node| node.address.is_none());
        self.takeover.set(Takeover::Pending);
        Ok(())
    }

    /// Refuses a change that restarts the writer's agent, if the move of its role would lose replication slots.
    pub(super) fn check_slots(&self) -> Result<(), CliError> {
        let Some((roles, own)) = self.roles.as_ref().zip(self.own.as_ref()) else {
            return Ok(());
        };
        let Err(refusal) = refuse_slot_loss(&roles.slots) else {
            return Ok(());
        };
        let changes_writer = self.nodes.iter().any(|node| node.id == roles.writer);
        // If this host has the change already, its plan does not show what the writer's would restart.
        let is_harmless = !self.has_work || local::restarts_agent(own)? == Some(false);
        if !changes_writer || is_harmless {
            return Ok(());
        }
        Err(failure(format!(
            "{}. Nothing was changed\n  next: {}",
            shown(&refusal.message),
            refusal.next
        )))
    }

    pub(super) fn run(self, output: &mut Output) -> Result<(), CliError> {
        let ids = Vec::from_iter(self.nodes.iter().map(|node| node.id.clone()));
        let writer = self
            .roles
            .as_ref()
            .map(|roles| roles.writer.clone())
            .filter(|writer| ids.contains(writer));
        let mut sequence = Sequence::new(Kind::Settings { writer }, ids);
        loop {
            match sequence.advance() {
                Next::Show(line) => output.remark(shown(&line)),
                Next::Call(id, step) => sequence.returned(self.take_step(&id, step, output)),
                Next::HandOver(id) => {
                    sequence.returned(self.hand_over(&id).map_err(|error| error.to_string()));
                }
                Next::Observe => {
                    std::thread::sleep(POLL_INTERVAL);
                    // While this host's agent restarts, no node is known to be fit.
                    let (writer, fit) = self.observe().unwrap_or_default();
                    sequence.observed(writer, &fit);
                }
                Next::End(outcome) => break outcome.map_err(failure)?,
            }
        }
        for line in &self.left_out {
            output.remark(shown(line));
        }
        if !self.left_out.is_empty() {
            return Err(CliError::Attention);
        }
        output.remark(match self.has_work {
            true => "the change is in force",
            false => "no running node had anything to change",
        });
        Ok(())
    }

    fn take_step(&self, id: &str, step: Step, output: &mut Output) -> Result<(), String> {
        let node = self
            .nodes
            .iter()
            .find(|node| node.id == id)
            .expect("the plan has only these");
        let name = shown(id);
        let outcome = match step {
            Step::Withdraw => self.call_about_turn::<Cover>(node, TAKE_TURN).map(drop),
            Step::Install => {
                if self.has_work {
                    output.remark(format_args!("changing {name}"));
                }
                self.apply(node, output)
            }
            Step::Activate => {
                let ended = self.call_about_turn::<Option<String>>(node, END_TURN);
                ended.and_then(|cause| cause.flatten().map(failure).map_or(Ok(()), Err))
            }
            Step::Revert if self.takeover.get() == Takeover::Done => {
                return Err(format!(
                    "{name} keeps the change, because the cluster uses the server already"
                ));
            }
            Step::Revert => {
                self.return_to_source(output);
                output.remark(format_args!("taking the change back on {name}"));
                return self
                    .revert(node)
                    .map_err(|error| format!("{name} keeps the change: {error}"));
            }
            Step::Commit => {
                self.commit(output);
                Ok(())
            }
            Step::AwaitMigration | Step::Migrate | Step::Visit => {
                unreachable!("a change of the settings has no such step")
            }
        };
        match outcome {
            Err(error) if self.takeover.get() == Takeover::Done => {
                output.remark(format_args!("warning: {name}: {error}"));
                Ok(())
            }
            outcome => outcome.map_err(|error| {
                format!("the change has failed on {name}, and is taken back: {error}")
            }),
        }
    }

    /// After a failed takeover, the app must be back on this host before another one starts its own plain server again.
    fn return_to_source(&self, output: &mut Output) {
        let source = self.nodes.last();
        let Some(source) = source.filter(|_| self.takeover.get() == Takeover::Pending) else {
            return;
        };
        let is_back = || {
            self.agent.writer().is_ok_and(|status| status.is_writer)
                || self.hand_over(&source.id).is_ok()
        };
        if !wait(SETTLE_MAX, is_back) {
            output.remark(format_args!(
                "warning: {0} is not the writer, so the app does not use that host's server; run `basic-agent handover {0}`",
                shown(&source.id)
            ));
        }
    }

    /// `None` if the node takes no turn. A change of this node alone may be what makes its peer port work.
    fn call_about_turn<R: DeserializeOwned>(
        &self,
        node: &Node,
        method: &str,
    ) -> Result<Option<R>, CliError> {
        let Some(connector) = self.connector.as_ref().filter(|_| self.has_work) else {
            return Ok(None);
        };
        let mut own = self.agent.loaded.config.peer.listen;
        if own.ip().is_unspecified() {
            own.set_ip(std::net::Ipv4Addr::LOCALHOST.into());
        }
        block_on(async {
            let calling = rpc::call_at(connector, node.address.unwrap_or(own), method, &self.turn);
            match tokio::time::timeout(APPLY_MAX, calling)
                .await
                .map_err(io::Error::from)
                .flatten()
            {
                Ok(response) => Ok(Some(response)),
                Err(_) if self.cluster.is_none() => Ok(None),
                Err(error) => Err(failure(error.to_string())),
            }
        })
    }

    fn apply(&self, node: &Node, output: &mut Output) -> Result<(), CliError> {
        if let Some((cluster, address)) = self.cluster.as_ref().zip(node.address) {
            return cluster.carry_out(address, &Request::Apply(cluster.change.clone()));
        }
        if let Some(own) = &self.own {
            local::apply(own, output)?;
        }
        if self.takeover.get() == Takeover::Pending {
            self.takeover.set(Takeover::Done);
        }
        self.record(Phase::Applied)
    }

    fn revert(&self, node: &Node) -> Result<(), CliError> {
        if let Some((cluster, address)) = self.cluster.as_ref().zip(node.address) {
            return cluster.carry_out(address, &Request::Revert(cluster.change.id.clone()));
        }
        if let Some(own) = &self.own {
            local::revert(&own.id)?;
        }
        self.record(Phase::Reverted)
    }

    /// Notes the change in this node's data directory, unless another account than root could read or forge it there.
    fn record(&self, phase: Phase) -> Result<(), CliError> {
        let data_dir = &self.agent.loaded.config.node.data_dir;
        let failed = |error| {
            failure(format!(
                "cannot record the change in {}: {error}",
                data_dir.display()
            ))
        };
        match &self.cluster {
            Some(cluster) if data_dir.metadata().map_err(failed)?.uid() == 0 => {
                Records::in_data_dir(data_dir)
                    .write(&cluster.change, phase)
                    .map_err(failed)
            }
            _ => Ok(()),
        }
    }

    /// From now on, a node that returns applies the change by itself.
    fn commit(&self, output: &mut Output) {
        let Some(cluster) = &self.cluster else {
            return;
        };
        let peer = &self.agent.loaded.config.peer;
        let request = Request::Commit {
            id: cluster.change.id.clone(),
            by: user(),
        };
        let mut is_known = self.record(Phase::Committed).is_ok();
        for node in &self.nodes {
            is_known |= cluster
                .ask(
                    node.address.unwrap_or(peer.advertised(peer.listen)),
                    &request,
                )
                .is_ok();
        }
        if !is_known {
            output.remark("warning: no node has recorded the change, so a node that is down will not follow by itself");
        }
    }

    /// The writer, and the nodes that run and are in sync if they were before the change.
    fn observe(&self) -> Result<(Option<String>, Vec<String>), CliError> {
        if self.cluster.is_none() && self.roles.is_none() {
            return Ok((
                None,
                self.nodes.iter().map(|node| node.id.clone()).collect(),
            ));
        }
        let (own_id, others) = self.agent.others()?;
        let status = self.agent.writer()?.status;
        let active = others
            .into_iter()
            .filter(|member| is_running(member) && member.state != "catching-up");
        let was_in_sync = |id: &String| {
            self.roles.as_ref().is_some_and(|roles| {
                roles.standbys.contains(id) || roles.writer == *id && !roles.standbys.is_empty()
            })
        };
        let mut fit = Vec::from_iter(active.map(|member| member.id).chain([own_id]));
        fit.retain(|id| {
            !was_in_sync(id)
                || status.failover.standbys.contains(id)
                || status.report.writer.as_ref() == Some(id)
        });
        Ok((status.report.writer, fit))
    }

    fn hand_over(&self, node: &str) -> Result<(), CliError> {
        // A rollout that moves a writer with slots has had the operator's consent.
        let had_slots = self
            .roles
            .as_ref()
            .is_some_and(|roles| !roles.slots.is_empty());
        let request = json!({ "node": node, "by": user(), "why": "configure" });
        let body = crate::handover::with_slot_loss(request, had_slots).to_string();
        let client = self.agent.client().with_timeout(HANDOVER_MAX);
        block_on(async {
            Ok(client
                .post(Target::new("/v1/writer/handover"), body.into())
                .await
                .map(drop)?)
        })
    }
}

impl Roles {
    /// Just after a handover, as at the end of the previous change, no standby is in sync for a moment.
    fn of(agent: &Installed) -> Result<Option<Self>, CliError> {
        wait(SETTLE_MAX, || {
            agent.writer().is_ok_and(|it| {
                !it.status.failover.fenced || !it.status.failover.standbys.is_empty()
            })
        });
        let before = agent.writer()?;
        let status = before.status;
        let writer = status.report.writer.filter(|_| status.failover.fenced);
        Ok(writer.map(|writer| Self {
            writer,
            standbys: status.failover.standbys,
            slots: before.logical_slots,
        }))
    }
}

impl Cluster {
    fn ask(&self, address: SocketAddr, request: &Request) -> Result<Response, CliError> {
        block_on(async {
            let response = remote::ask(&self.connector, address, request).await;
            response.map_err(|error| failure(error.to_string()))
        })
    }

    /// Has a node begin something, and waits for the outcome. Its agent may restart meanwhile.
    fn carry_out(&self, address: SocketAddr, request: &Request) -> Result<(), CliError> {
        self.ask(address, request)?;
        let mut outcome = None;
        wait(APPLY_MAX, || {
            if let Ok(Response::Record(record)) =
                self.ask(address, &Request::Read(self.change.id.clone()))
            {
                outcome = Some(record.phase).filter(|it| !it.is_pending());
            }
            outcome.is_some()
        });
        match outcome {
            Some(Phase::Failed(cause)) => Err(failure(cause)),
            Some(_) => Ok(()),
            None => Err(failure(
                "the node has not reported an outcome; see `basic-agent status`".to_owned(),
            )),
        }
    }
}

fn show_plan(node: &str, lines: &[String], output: &mut Output) {
    let plan = if lines.is_empty() {
        "nothing to do".to_owned()
    } else {
        lines.join("; ")
    };
    output.remark(format_args!("{}: {}", shown(node), shown(&plan)));
}
