//! Traffic splits between two groups of servers: gradual migrations and blue-green switches.
//!
//! `commands` write the replicated `record`, which every agent applies to its balancer. During a migration one agent,
//! the `driver`, gives all proxies' counters to the `judge` and records its verdicts. `status` reports on all this.

mod commands;
mod driver;
mod judge;
mod record;
mod selector;
mod status;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::Arc;
use std::time::Instant;

use basic_agent_cluster::operations::AuditLog;
use basic_agent_cluster::records::{RecordError, Records};
use basic_agent_cluster::rpc::Rpc;
use basic_agent_cluster::servers::Registry;
use basic_balancer::{Balancer, EndpointId, Split};
use basic_membership::{Cluster, MemberState};
use basic_rows::Database;
use tokio::sync::{Mutex, watch};
use tracing::warn;

use record::Current;

/// Why a command changed nothing.
#[derive(Debug, thiserror::Error)]
pub enum SplitError {
    /// The request breaks this rule.
    #[error("{0}")]
    Invalid(&'static str),
    /// Only one migration runs at a time.
    #[error("a migration is in progress; promote or abort it first")]
    InProgress,
    /// There is nothing to promote or abort.
    #[error(
        "no migration is in progress; `basic-agent migrate switch --back` reverts a finished one"
    )]
    NotRunning,
    /// There is nothing to revert.
    #[error("traffic is not split, or is already back on the old group")]
    NothingToRevert,
    /// A migration to this group would first take traffic away from it.
    #[error("the group {0} already receives all traffic")]
    AlreadyServing(String),
    /// This group cannot take traffic.
    #[error("the group {0} has no healthy server")]
    Unhealthy(String),
    /// This agent's proxy might ignore the split.
    #[error("the agent {0} does not respond")]
    Unsupported(String),
    /// The store failed.
    #[error(transparent)]
    Record(#[from] RecordError),
}

/// The running parts that splits use.
#[derive(Debug)]
pub struct Parts {
    /// The nodes and their labels.
    pub cluster: Cluster,
    /// The servers without an agent.
    pub registry: Registry,
    /// Stores the split.
    pub records: Records,
    /// Applies the split.
    pub balancer: Balancer,
    /// Reaches the other proxies' counters.
    pub rpc: Rpc,
    /// Records each change.
    pub audit: AuditLog,
    /// Provides the preferred writer.
    pub database: Option<Database>,
}

/// The cluster's traffic split, as one agent applies and changes it.
#[derive(Debug)]
pub struct Splits {
    parts: Parts,
    applied: watch::Sender<Option<Applied>>,
    assessment: watch::Sender<Option<driver::Assessment>>,
    /// Held from reading the record to writing it.
    changing: Mutex<()>,
}

#[derive(Clone, Debug)]
struct Applied {
    current: Current,
    split: Split,
    /// Whether this agent is the driver.
    drives: bool,
}

impl Splits {
    /// Applies the stored split. Call it before the proxy takes requests.
    pub fn open(parts: Parts) -> Arc<Self> {
        let splits = Arc::new(Self {
            parts,
            applied: watch::Sender::default(),
            assessment: watch::Sender::default(),
            changing: Mutex::default(),
        });
        splits.apply();
        let weak = Arc::downgrade(&splits);
        splits.parts.rpc.handle(driver::REPORT, move |(): ()| {
            ready(
                weak.upgrade()
                    .map(|splits| splits.report())
                    .ok_or_else(|| "the agent is stopping".to_owned()),
            )
        });
        splits
    }

    /// Follows the record and the servers' labels, and drives migrations, for as long as the agent runs.
    pub async fn run(self: Arc<Self>) {
        let mut stored = self.parts.records.changes(record::TABLE);
        let (mut members, mut servers) = (self.parts.cluster.watch(), self.parts.registry.watch());
        let following = async {
            loop {
                self.apply();
                let is_split = self.applied.borrow().is_some();
                tokio::select! {
                    () = stored.changed() => {}
                    Ok(()) = members.changed(), if is_split => {}
                    Ok(()) = servers.changed(), if is_split => {}
                }
            }
        };
        tokio::join!(following, self.drive());
    }

    fn apply(&self) {
        // Reading under the channel's lock keeps an older record from being applied after a newer one.
        self.applied
            .send_modify(|applied| match Current::read(&self.parts.records) {
                Ok(current) => {
                    *applied = current.map(|current| Applied {
                        split: self.resolve(&current),
                        drives: self.driver(&current).as_ref()
                            == Some(&self.parts.cluster.identity().id),
                        current,
                    });
                    self.parts
                        .balancer
                        .set_split(applied.as_ref().map(|applied| applied.split.clone()));
                }
                Err(error) => {
                    warn!(%error, "cannot read the traffic split; the previous one stays in force");
                }
            });
    }

    fn applied(&self) -> Option<Applied> {
        self.applied.borrow().clone()
    }

    /// Finds the servers of both groups. One that matches both selectors belongs to the new group.
    fn resolve(&self, current: &Current) -> Split {
        let (members, servers) = (
            self.parts.cluster.members(),
            self.parts.registry.watch().borrow().clone(),
        );
        let nodes = members
            .iter()
            .map(|member| (&member.id, &member.metadata.labels, member.state));
        let servers = servers
            .iter()
            .filter(|server| members.find(&server.id).is_none());
        let servers =
            servers.map(|server| (&server.id, &server.registration.labels, server.state()));
        let mut split = Split {
            percent: current.percent(),
            ..Split::default()
        };
        for (id, labels, state) in nodes.chain(servers) {
            if matches!(state, MemberState::Left | MemberState::Removed) {
                continue;
            }
            if current.plan.to.matches(id.as_str(), labels) {
                split.to.insert(id.as_str().into());
            } else if current.plan.from.matches(id.as_str(), labels) {
                split.from.insert(id.as_str().into());
            }
        }
        split
    }

    /// Whether this proxy has a server of the group in rotation.
    fn is_healthy(&self, group: &BTreeSet<EndpointId>) -> bool {
        let endpoints = self.parts.balancer.snapshot(Instant::now());
        endpoints
            .iter()
            .any(|one| one.in_rotation() && group.contains(&one.endpoint.id))
    }

    /// The selector of a group that has a share but no healthy server.
    fn unhealthy_group(&self, current: &Current) -> Option<String> {
        let (plan, split) = (&current.plan, self.resolve(current));
        let groups = [
            (&plan.to, &split.to, split.percent > 0),
            (&plan.from, &split.from, split.percent < 100),
        ];
        let found = groups
            .into_iter()
            .find(|(_, servers, has_share)| *has_share && !self.is_healthy(servers));
        found.map(|(selector, ..)| selector.0.clone())
    }
}
