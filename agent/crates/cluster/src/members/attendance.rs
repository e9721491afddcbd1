//! Reports another node's agent that has stopped in order, and has not come back.
//!
//! Such an agent has left gossip, as one does that is no longer wanted. If it then fails to start, it cannot say so
//! itself, and its host serves no page. So an agent that runs as a systemd service records that it is expected, and
//! only `leave` withdraws that.

use std::fmt;
use std::time::{Duration, Instant};

use basic_agent_types::finding::{Finding, Kind};
use basic_membership::{Cluster, MemberState, RosterEntry};
use tokio::time::timeout;
use tracing::warn;

use crate::instrumentation::{Encoder, Monitored};
use crate::operations::apply::removed_names;
use crate::records::{Records, Table};

/// Whether each node's agent is expected to run.
const TABLE: Table = Table::new("agent.state.attendance");
/// A restart takes less.
const ABSENCE_MAX: Duration = Duration::from_secs(15);
const STORE_TIMEOUT: Duration = Duration::from_secs(2);

/// The agents that are expected, and those that are absent.
#[derive(Debug)]
pub struct Attendance {
    cluster: Cluster,
    records: Records,
    started: Instant,
}

/// Records whether this node's agent should run.
pub async fn expect(cluster: &Cluster, records: &Records, is_expected: bool) {
    let node = cluster.identity().id.as_str();
    if records
        .get::<bool>(TABLE, node)
        .is_ok_and(|stored| (stored == Some(true)) == is_expected)
    {
        return;
    }
    let stored = timeout(STORE_TIMEOUT, records.put(TABLE, node, &is_expected)).await;
    if !matches!(stored, Ok(Ok(()))) {
        warn!(
            ?stored,
            "cannot record whether the other nodes should expect this agent"
        );
    }
}

impl Attendance {
    pub fn new(cluster: Cluster, records: Records) -> Self {
        Self {
            cluster,
            records,
            started: Instant::now(),
        }
    }

    /// A store that cannot be read has a finding of its own.
    fn is_overdue(&self, entry: &RosterEntry) -> bool {
        let is_absent = match self.cluster.members().find(&entry.id) {
            Some(member) => {
                member.state == MemberState::Left
                    && !member.directive.drain
                    && member.since.elapsed().is_ok_and(|time| time > ABSENCE_MAX)
            }
            None => entry.last_state == MemberState::Left && self.started.elapsed() > ABSENCE_MAX,
        };
        is_absent
            && matches!(self.records.get(TABLE, entry.id.as_str()), Ok(Some(true)))
            && removed_names(&self.cluster, &self.records)
                .is_ok_and(|removed| !removed.contains(&entry.id.to_string()))
    }
}

impl Monitored for Attendance {
    fn findings(&self) -> Vec<Finding> {
        let finding = |RosterEntry { id, peer, .. }: &RosterEntry| {
            Finding::error(Kind::AgentStopped, format!("the agent on {id} does not run, so that host serves no page"))
                .about(id)
                .cause("it has stopped, and cannot start or was not started again")
                .evidence(format!("it left the cluster more than {ABSENCE_MAX:?} ago"))
                .next(format!(
                    "on {}, `sudo journalctl -u basic-agent` shows why, and `sudo systemctl start basic-agent` starts it. If it is permanently gone: basic-agent remove {id}",
                    peer.ip()
                ))
        };
        self.cluster
            .roster()
            .iter()
            .filter(|entry| self.is_overdue(entry))
            .map(finding)
            .collect()
    }

    fn metrics(&self, _: &mut Encoder<'_>) -> fmt::Result {
        Ok(())
    }
}
