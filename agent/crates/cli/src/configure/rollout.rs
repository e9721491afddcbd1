//! Brings a change to the nodes, one at a time, and takes it back on all of them if one fails.
//!
//! The writer comes last, so that it hands over only once, and to a node that has the new settings.

use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use basic_agent_peer::Connector;
use basic_agent_setup::configure::change::{Change, Phase, Records};
use basic_agent_setup::configure::local;
use basic_agent_setup::configure::remote::{self, Ability, Request, Response};
use serde_json::json;

use crate::client::Target;
use crate::installed::{Installed, failure, is_running, peer_address, wait};
use crate::output::{Output, shown};
use crate::user::user;
use crate::{CliError, block_on};

/// A node's own waits end sooner, unless it is copying a large directory.
const APPLY_MAX: Duration = Duration::from_secs(1800);
/// How long a restarted node may take to be an in-sync standby again.
const SYNC_MAX: Duration = Duration::from_secs(120);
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
    /// Whether any running node lacks the change.
    has_work: bool,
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
}

struct Node {
    id: String,
    /// `None` for this host.
    address: Option<SocketAddr>,
}

impl<'a> Rollout<'a> {
    /// Has each node check the change, and shows what each would do. Nothing is changed.
    pub(super) fn plan(
        agent: &'a Installed,
        own: Option<Change>,
        shared: Option<Change>,
        output: &mut Output,
    ) -> Result<Self, CliError> {
        let (own_id, mut others) = match (agent.others(), &shared) {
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
                continue;
            };
            match cluster.ask(address, &Request::Check(cluster.change.clone())) {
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

    pub(super) fn run(self, output: &mut Output) -> Result<(), CliError> {
        for (index, node) in self.nodes.iter().enumerate() {
            if self.has_work {
                output.remark(format_args!("changing {}", shown(&node.id)));
            }
            let Err(error) = self.apply(node, output) else {
                self.await_standby(node, output);
                continue;
            };
            self.await_standby(node, output);
            for earlier in self.nodes[..index].iter().rev() {
                output.remark(format_args!(
                    "taking the change back on {}",
                    shown(&earlier.id)
                ));
                if let Err(error) = self.revert(earlier) {
                    output.remark(format_args!(
                        "warning: {} keeps the change: {error}",
                        shown(&earlier.id)
                    ));
                }
                self.await_standby(earlier, output);
            }
            self.restore_writer(output);
            return Err(failure(format!(
                "the change has failed on {}, and is taken back: {error}",
                shown(&node.id)
            )));
        }
        self.commit(output);
        self.restore_writer(output);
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

    fn apply(&self, node: &Node, output: &mut Output) -> Result<(), CliError> {
        if let Some((cluster, address)) = self.cluster.as_ref().zip(node.address) {
            return cluster.carry_out(address, &Request::Apply(cluster.change.clone()));
        }
        if let Some(own) = &self.own {
            local::apply(own, output)?;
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

    /// The next node must not stop before this one can stand in for it again.
    fn await_standby(&self, node: &Node, output: &mut Output) {
        if self.cluster.is_none() && self.roles.is_none() {
            return;
        }
        let was_in_sync = self.roles.as_ref().is_some_and(|it| {
            it.standbys.contains(&node.id) || it.writer == node.id && !it.standbys.is_empty()
        });
        let is_back = || {
            let is_active =
                |(own_id, others): (String, Vec<basic_agent_api_types::members::Member>)| {
                    own_id == node.id
                        || others.iter().any(|it| {
                            it.id == node.id && is_running(it) && it.state != "catching-up"
                        })
                };
            self.agent.others().is_ok_and(is_active)
                && self.agent.writer().is_ok_and(|it| {
                    !was_in_sync
                        || it.status.failover.standbys.contains(&node.id)
                        || it.status.report.writer.as_ref() == Some(&node.id)
                })
        };
        if !wait(Duration::from_secs(3), is_back) {
            output.remark(format_args!(
                "waiting until {} is in sync again",
                shown(&node.id)
            ));
            if !wait(SYNC_MAX, is_back) {
                output.remark(format_args!(
                    "warning: {} is not in sync; see `basic-agent status`",
                    shown(&node.id)
                ));
            }
        }
    }

    /// A restart moves the writer, and the visitors may reach only its host.
    fn restore_writer(&self, output: &mut Output) {
        let writer = self.roles.as_ref().map(|it| &it.writer);
        let Some(writer) = writer.filter(|it| self.nodes.iter().any(|node| node.id == **it)) else {
            return;
        };
        let is_restored = || {
            let known = self.agent.writer();
            known.is_ok_and(|it| it.status.report.writer.as_ref() == Some(writer))
        };
        if is_restored() {
            return;
        }
        output.remark(format_args!("making {} the writer again", shown(writer)));
        let body = json!({ "node": writer, "by": user(), "why": "configure" }).to_string();
        let client = self.agent.client().with_timeout(HANDOVER_MAX);
        let mut outcome = Ok(());
        // A node that has just started needs a moment until it qualifies.
        wait(Duration::from_secs(20), || {
            outcome = block_on(async {
                Ok(client
                    .post(Target::new("/v1/writer/handover"), body.clone().into())
                    .await
                    .map(drop)?)
            });
            outcome.is_ok()
        });
        if let Err(error) = outcome {
            output.remark(format_args!(
                "warning: another node stays the writer: {error}"
            ));
            return;
        }
        // The standbys now have to follow another writer. Until they do, the operator's next command could be refused.
        wait(SETTLE_MAX, is_restored);
        for node in &self.nodes {
            self.await_standby(node, output);
        }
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
        let status = agent.writer()?.status;
        let writer = status.report.writer.filter(|_| status.failover.fenced);
        Ok(writer.map(|writer| Self {
            writer,
            standbys: status.failover.standbys,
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
