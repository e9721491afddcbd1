//! `uninstall`: takes this node out of its cluster, and gives the host back.

use std::net::SocketAddr;
use std::time::Duration;

use basic_agent_config::{Environment, Loaded};
use basic_agent_setup::SetupError;
use basic_agent_setup::apply::confirm;
use basic_agent_setup::systemd::service;
use basic_agent_setup::uninstall::role::{self, Standing};
use basic_agent_setup::uninstall::{self, Role, departure};
use basic_agent_types::Attribution;
use basic_agent_types::members::Members;
use basic_agent_types::safety::Safety;
use basic_agent_types::sinks::SinkList;
use basic_membership::Identity;
use basic_os::unit::systemctl;
use clap::Args;
use serde_json::json;

use crate::client::{ClientError, Target};
use crate::credentials::CredentialArgs;
use crate::installed::{Installed, failure, is_running, peer_address, wait};
use crate::output::{Output, shown};
use crate::user::user;
use crate::{CliError, block_on, doctor};

/// A removed node finishes its requests, and passes on its last writes.
const STOP_MAX: Duration = Duration::from_secs(120);
/// How long the writer may take to go on without its standbys.
const SETTLE_MAX: Duration = Duration::from_secs(60);

/// Flags of `uninstall`.
#[derive(Debug, Args)]
pub(super) struct Uninstall {
    /// Say what this host is, if its agent cannot: `writer` starts the site here, and `standby` does not.
    #[arg(long = "as", value_name = "ROLE", value_parser = ["writer", "standby"])]
    role: Option<String>,
    /// Do not ask.
    #[arg(long)]
    yes: bool,
    /// Go on even if a node that leaves the cluster, or that is left behind, may have the only copy of acknowledged writes.
    #[arg(long)]
    lose_writes: bool,
    #[command(flatten)]
    credentials: CredentialArgs,
}

/// The node's cluster, as far as this host knows it.
struct Cluster {
    agent: Installed,
    own_id: String,
    standing: Standing,
    /// The other nodes, with their peer addresses.
    others: Vec<(String, Option<SocketAddr>)>,
    responds: bool,
}

impl Uninstall {
    pub(super) fn execute(
        self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        crate::init::log_decisions()?;
        let host = uninstall::Uninstall::open()?;
        let wanted = self.role.as_deref().map(|it| {
            if it == "writer" {
                Role::Writer
            } else {
                Role::Standby
            }
        });
        let is_member = host.settings().is_some() && host.interrupted().is_none();
        let cluster = is_member
            .then(|| Cluster::find(Installed::open(&self.credentials, environment)?, output));
        let cluster = cluster.transpose()?;
        let role = match (&cluster, host.interrupted().or(wanted)) {
            (Some(cluster), _) => role::decide(&cluster.standing, wanted, self.lose_writes)?,
            (None, Some(role)) => role,
            (None, None) => {
                output.remark("the agent is uninstalled, and the app stays stopped, because this host was a standby. `basic-agent uninstall --as writer` would start it");
                return Ok(());
            }
        };
        let removal = host.plan(role)?;
        let mut lines = cluster
            .as_ref()
            .map(|it| it.check(role))
            .transpose()?
            .unwrap_or_default();
        lines.extend(removal.describe());
        output.remark(match role {
            Role::Writer => "This host becomes one plain server again.",
            Role::Standby => "This host leaves the cluster, and starts no site of its own.",
        });
        for note in &removal.notes {
            output.remark(format_args!("note: {}", shown(note)));
        }
        for warning in cluster.iter().flat_map(|it| it.lost_stores(role)) {
            output.remark(format_args!("warning: {}", shown(&warning)));
        }
        confirm(&lines, self.yes, output)?;
        let mut has_left = true;
        match (&cluster, role) {
            (Some(cluster), Role::Writer) => cluster.dissolve(self.lose_writes, output)?,
            (Some(cluster), Role::Standby) => {
                has_left = cluster.depart(self.lose_writes, output)?;
            }
            (None, _) => {}
        }
        host.finish(removal, output)?;
        output.remark(match role {
            Role::Writer => "the agent is uninstalled, and this host is a plain server",
            Role::Standby => "the agent is uninstalled",
        });
        has_left.then_some(()).ok_or(CliError::Attention)
    }
}

/// `database uninstall` frees only the database. On a host with the service, this lists the rest of the set-up.
pub(super) fn name_what_is_left(loaded: &Loaded, output: &mut Output) {
    if loaded.file.as_deref() != Some(service::CONFIG.as_ref()) {
        return;
    }
    output.remark(
        "That was only the database. `sudo basic-agent uninstall` gives the whole host back.",
    );
    match uninstall::preview() {
        Ok(lines) => lines
            .iter()
            .for_each(|line| output.remark(format_args!("  - {}", shown(line)))),
        Err(error) => output.remark(format_args!(
            "warning: cannot list what else that does: {error}"
        )),
    }
}

impl Cluster {
    fn find(agent: Installed, output: &mut Output) -> Result<Self, CliError> {
        let settings = &agent.loaded.config;
        let data_dir = &settings.node.data_dir;
        let persisted = Identity::persisted(data_dir).map_err(SetupError::Identity)?;
        let own_id = persisted.map(|(id, _)| id.to_string()).unwrap_or_default();
        let (others, responds) = match agent.others() {
            Ok((_, members)) => (
                Ok(members
                    .iter()
                    .map(|it| (it.id.clone(), peer_address(it)))
                    .collect()),
                true,
            ),
            // systemd holds the API's port for an agent that keeps failing to start, so that one seems silent.
            Err(CliError::Client(ClientError::Unreachable { .. } | ClientError::Silent { .. })) => {
                let roster = basic_membership::roster::read(
                    &basic_agent_cluster::settings::roster_file(settings),
                );
                let known = roster.map(|all| {
                    let others = all.into_iter().filter(|it| it.id.as_str() != own_id);
                    Vec::from_iter(others.map(|it| (it.id.to_string(), Some(it.peer))))
                });
                (known, false)
            }
            Err(error) => return Err(error),
        };
        let is_retired = settings.node.is_witness()
            || settings.node.is_rehearsal()
            || basic_agent_backup::standby::StandbyFiles::in_data_dir(data_dir).exist()
            || basic_agent_cluster::generation::Replacement::file_in(data_dir).exists()
            || doctor::is_removed(data_dir);
        let has_writer = settings.needs_writer()
            || settings.database.is_primary()
            || settings.database.is_per_node();
        let standing = match &others {
            _ if is_retired => Standing::Retired,
            Ok(others) if others.is_empty() => Standing::Alone,
            _ if !responds => Standing::Unknown("its agent does not respond".to_owned()),
            _ if !has_writer => Standing::Follower(None),
            _ => match agent.writer()? {
                status if status.is_writer => Standing::Writer,
                status => match status.status.report.writer.filter(|it| *it != own_id) {
                    Some(writer) => Standing::Follower(Some(writer)),
                    None => Standing::Unknown("the cluster has no writer just now".to_owned()),
                },
            },
        };
        // The role is unknown then, so the operator still has to give it.
        let others = others.unwrap_or_else(|error| {
            output.remark(format_args!("warning: the list of the other nodes cannot be read, so they are neither named nor told: {error}. Remove this node there with `basic-agent remove {own_id}`, or stop their agents"));
            Vec::new()
        });
        Ok(Self {
            agent,
            own_id,
            standing,
            others,
            responds,
        })
    }

    /// Returns the plan's lines about the cluster.
    fn check(&self, role: Role) -> Result<Vec<String>, CliError> {
        let others = self.others.iter().map(|(id, _)| id);
        if role == Role::Standby {
            let is_member = !self.others.is_empty()
                && !doctor::is_removed(&self.agent.loaded.config.node.data_dir);
            return Ok(Vec::from_iter(
                is_member.then(|| format!("remove {} from the cluster", self.own_id)),
            ));
        } else if !self.responds {
            return Ok(others
                .map(|id| format!("leave {id} as it is; its agent must not run again"))
                .collect());
        }
        self.require_own_stores()?;
        // Their triggers would go on filling a table that nobody empties.
        let sinks: SinkList = self.agent.get("/v1/sync/targets")?;
        if let Some(sink) = sinks
            .items
            .iter()
            .find(|it| it.source.starts_with("table:"))
        {
            let name = shown(&sink.name);
            return Err(failure(format!(
                "the sink {name} has triggers in the database. Nothing was changed\n  next: remove it with `sudo basic-agent configure --unset sinks.{name}`, or from the cluster-wide settings"
            )));
        }
        Ok(others
            .map(|id| {
                format!(
                    "remove {id} from the cluster, which stops its agent; run `uninstall` there too"
                )
            })
            .collect())
    }

    /// Refuses to make a plain server of this host while a member has a store that its app needs.
    fn require_own_stores(&self) -> Result<(), CliError> {
        for (name, store) in &self.agent.loaded.config.stores {
            let node = &store.node;
            if self.others.iter().any(|(id, _)| id == node) {
                return Err(failure(format!(
                    "only {node} has the store {name}, so the app would lack it on this host. Nothing was changed\n  next: run `basic-agent handover {node}`, and uninstall there. If that host is lost, run `basic-agent remove {node}` first"
                )));
            }
        }
        Ok(())
    }

    /// Returns a sentence for each store that the site no longer reaches afterwards.
    fn lost_stores(&self, role: Role) -> Vec<String> {
        let stores = self.agent.loaded.config.stores.iter();
        let is_leaving = role == Role::Standby;
        let lost = stores.filter(|(_, store)| (store.node == self.own_id) == is_leaving);
        lost.map(|(name, store)| crate::public::loss_of(name, &store.node))
            .collect()
    }

    /// Removes the other nodes, so that none takes over when this one stops.
    fn dissolve(&self, lose_writes: bool, output: &mut Output) -> Result<(), CliError> {
        if !self.responds {
            return Ok(());
        }
        if self.standing == Standing::Writer {
            self.require_current_databases()?;
        }
        if self.others.is_empty() {
            return Ok(());
        }
        for (node, _) in &self.others {
            output.remark(format_args!(
                "removing {}, and waiting until its agent has stopped",
                shown(node)
            ));
            let body = json!(Attribution {
                by: user(),
                why: Some("uninstall".to_owned())
            })
            .to_string();
            let mut target = Target::new("/v1/members")
                .segment(node)
                .parameter("force", "true");
            if lose_writes {
                target = target.parameter("lose_writes", "true");
            }
            block_on(async { Ok(self.agent.client().delete_with(target, body.into()).await?) })?;
            let has_stopped = || {
                let listed = self.agent.get::<Members>("/v1/members");
                listed.is_ok_and(|all| {
                    !all.members
                        .iter()
                        .any(|it| it.id == *node && is_running(it))
                })
            };
            if !wait(STOP_MAX, has_stopped) {
                return Err(failure(format!(
                    "the agent of {} still runs, so this host was not changed\n  next: stop it, and repeat the command",
                    shown(node)
                )));
            }
        }
        if self.standing == Standing::Writer && !wait(SETTLE_MAX, || self.has_all_data()) {
            return Err(failure("the other nodes are removed, but this one is not the writer of all data, so this host was not changed\n  next: see `basic-agent status`, and repeat the command".to_owned()));
        }
        Ok(())
    }

    /// Refuses while this host's copy of a further database lacks commits, which the other nodes' removal would lose.
    fn require_current_databases(&self) -> Result<(), CliError> {
        if self.agent.loaded.config.databases.is_empty() {
            return Ok(());
        }
        let safety: Safety = self.agent.get("/v1/safety")?;
        for (name, status) in safety.databases {
            let other = status.report.writer.filter(|it| *it != self.own_id);
            if let Some(writer) = other
                && !status.failover.standbys.contains(&self.own_id)
            {
                let (name, writer) = (shown(&name), shown(&writer));
                return Err(failure(format!(
                    "{writer} is the writer of the database {name}, and this host's copy is not in sync. Nothing was changed\n  next: see `basic-agent database --name {name} status`, and repeat the command once it is"
                )));
            }
        }
        Ok(())
    }

    /// Redis and each further database have a writer of their own, which may have been another node.
    fn has_all_data(&self) -> bool {
        let has_others = |safety: Safety| {
            let mut stores = safety.databases.into_values().chain(safety.redis);
            stores.all(|it| it.report.writer.as_ref() == Some(&self.own_id))
        };
        self.agent.writer().is_ok_and(|it| it.is_writer)
            && self.agent.get("/v1/safety").is_ok_and(has_others)
    }

    /// Stops this node's agent in order, and has another node remove it. Returns false if the cluster may still count
    /// on this node.
    fn depart(&self, lose_writes: bool, output: &mut Output) -> Result<bool, CliError> {
        if self.others.is_empty() || doctor::is_removed(&self.agent.loaded.config.node.data_dir) {
            return Ok(true);
        }
        output.remark("stopping the agent");
        let stopped = systemctl(&["stop", "basic-agent.service"]).run();
        stopped.map_err(|error| failure(format!("cannot stop the agent: {error}")))?;
        let connector = self.agent.connector(&self.own_id)?;
        let peers = Vec::from_iter(self.others.iter().filter_map(|(_, address)| *address));
        let announcing = departure::announce(&connector, &peers, &self.own_id, user(), lose_writes);
        match block_on(async { Ok(announcing.await) })? {
            Ok(None) => Ok(true),
            Ok(Some(refusal)) => Err(failure(format!(
                "{}. Its agent is stopped, and nothing else was changed\n  next: run `sudo systemctl start basic-agent`, and repeat the command once `basic-agent status` shows an in-sync standby. --lose-writes gives up those writes instead",
                shown(&refusal.reason)
            ))),
            Err(error) => {
                output.remark(format_args!(
                    "warning: the cluster still counts on this node: {}. Run `basic-agent remove {}` on another host",
                    shown(&error.to_string()),
                    self.own_id
                ));
                // A standby site or a replaced one is no member of the cluster that it has known.
                Ok(self.standing == Standing::Retired
                    && !self.agent.loaded.config.node.is_witness())
            }
        }
    }
}
