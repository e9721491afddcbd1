//! What the data routes need from the other nodes' replicas.
//!
//! - A write is acknowledged once a second node has it on disk, unless this node is the cluster's only member.
//! - So is an operator's change of the agents' records, while a second node is connected.
//! - A conditional write first reserves its documents (`reservation`), so that two nodes never both succeed.
//! - A request with `Basic-Read: latest` first waits for the writes that the other nodes have.
//!
//! `members` decides without IO which nodes count, and `wire` has the messages.

mod members;
mod reservation;
mod wire;

use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use basic_agent_cluster::rpc::Rpc;
use basic_agent_config::Config;
use basic_membership::{Cluster, MemberState, NodeId};
use basic_os::backoff::Backoff;
use basic_sync::model::{Dot, Frontier};
use basic_sync::net::Handle;
use basic_sync::protocol::Status;
use futures_util::{StreamExt as _, stream};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tracing::debug;

use self::reservation::Locks;
use self::wire::Writes;
use crate::extract::WAIT_DEFAULT;
use crate::problem::Problem;

/// How long a node may take to respond when the request can do without that node.
const SPARE_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest wait of `Basic-Read: latest`. The commands wait 5 s for a read, and should get the reason.
const CATCH_UP_MAX: Duration = Duration::from_secs(4);
/// How many nodes are asked for their writes at once.
const CALLS_MAX: usize = 64;
/// The first and the longest interval at which the peers' acknowledgements are polled.
const POLL_MIN: Duration = Duration::from_millis(1);
const POLL_MAX: Duration = Duration::from_millis(50);

const NEXT: &str = "retry, or use another node; `basic-agent status` shows which nodes are down, and \
                    `basic-agent remove NODE` removes one that will not return";

const CHECK_CHANGE: &str = "the change is in force on this node, and `basic-agent status` shows why the others lack \
                            it; a new token or invitation cannot be shown again, so remove it and create another";

/// The replicas of the cluster's documents, as this node sees them. Clones share the reservations.
#[derive(Clone, Debug)]
pub struct Replicas {
    cluster: Cluster,
    replica: Handle,
    rpc: Rpc,
    locks: Arc<Locks>,
    /// Whether a seed is the address of another node.
    has_other_seed: bool,
    /// Whether a seed is a host name, which may be this node's own.
    has_named_seed: bool,
}

impl Replicas {
    /// Also returns the future that grants reservations to other nodes.
    ///
    /// Upgrade from 0.2.0: call this before `rpc` serves calls, because a node that does not know these methods is taken
    /// for one of that release.
    pub fn new(
        config: &Config,
        advertised: std::net::SocketAddr,
        cluster: Cluster,
        replica: Handle,
        rpc: Rpc,
    ) -> (Self, impl Future<Output = ()> + Send + use<>) {
        let seeds = config.peer.seeds.iter();
        let mut addresses = seeds.clone().filter_map(|seed| seed.socket_address());
        let has_other_seed = addresses.any(|seed| seed != advertised && seed != config.peer.listen);
        let own = replica.clone();
        rpc.handle(wire::WRITES, move |(): ()| {
            let own = own.clone();
            async move {
                own.refresh_status().await;
                let frontier = Frontier::of_vector(&own.status().borrow().vector);
                Ok(Writes::from(&frontier))
            }
        });
        let requests = rpc.accept(wire::RESERVE);
        let replicas = Self {
            cluster,
            replica,
            rpc,
            locks: Arc::default(),
            has_other_seed,
            has_named_seed: seeds.clone().any(|seed| seed.socket_address().is_none()),
        };
        (replicas.clone(), replicas.grant_all(requests))
    }

    /// Whether the cluster has no other member, not even one that is down or cut off.
    pub(crate) fn is_alone(&self) -> bool {
        let members = self.cluster.members();
        let has_other = members
            .iter()
            .any(|member| !member.is_self && members::belongs(member.state));
        !has_other && self.others().is_empty() && !self.has_yet_to_join()
    }

    /// Whether a peer is connected that can store a second copy.
    fn is_connected(&self) -> bool {
        let status = self.replica.status();
        status.borrow().peers.iter().any(|peer| peer.linked)
    }

    /// Waits until a peer is connected, so that a write that no peer could confirm is refused before it changes
    /// anything. Returns `false` if this node is alone.
    pub(crate) async fn until_connected(&self, deadline: Instant) -> Result<bool, Problem> {
        let mut status = self.replica.status();
        loop {
            if self.is_alone() {
                return Ok(false);
            }
            status.mark_unchanged();
            if self.is_connected() {
                return Ok(true);
            }
            if Instant::now() >= deadline {
                return Err(unavailable(
                    "no-peer",
                    "no other node is connected to store a second copy, so nothing was written",
                ));
            }
            tokio::select! {
                Ok(()) = status.changed() => {}
                () = sleep_until(deadline.min(Instant::now() + POLL_MAX)) => {}
            }
        }
    }

    /// Waits until every write that this node has made so far is on another node's disk, unless it is alone.
    pub(crate) async fn until_copied(&self, deadline: Instant) -> Result<(), Problem> {
        let copying = async {
            let mut backoff = Backoff::new(POLL_MIN, POLL_MAX);
            let mut wanted = None;
            while !self.is_alone() {
                self.replica.refresh_status().await;
                let status = self.replica.status().borrow().clone();
                let wanted = wanted.get_or_insert_with(|| own_writes(&status));
                wanted.retain(|write| !is_copied(&status, write));
                if wanted.is_empty() {
                    break;
                }
                sleep(backoff.delay()).await;
                backoff.double();
            }
        };
        let copied = timeout_at(deadline, copying).await;
        copied.map_err(|_| unconfirmed())
    }

    /// Holds the response to an operator's change until a second node has it. A node that reaches no other accepts the
    /// change alone, because an outage is when operators need to drain nodes and to roll files back.
    pub(crate) async fn confirm_records(&self) -> Result<(), Problem> {
        if !self.is_connected() {
            return Ok(());
        }
        // The connection to a failed node stays open for a while.
        let is_expected = self.cluster.members().iter().any(|member| {
            !member.is_self && members::belongs(member.state) && member.state != MemberState::Failed
        });
        let limit = if is_expected {
            WAIT_DEFAULT
        } else {
            SPARE_TIMEOUT
        };
        match self.until_copied(Instant::now() + limit).await {
            Err(problem) if is_expected => Err(problem.with_next(CHECK_CHANGE)),
            _ => Ok(()),
        }
    }

    /// Waits until this node has every write that the reachable nodes have now.
    ///
    /// An acknowledged write is on two nodes. It can only be missed if neither responds, which a node must
    /// assume if it has several peers and hears from none.
    pub(crate) async fn catch_up(&self, limit: Duration) -> Result<(), Problem> {
        let limit = limit.min(CATCH_UP_MAX);
        let deadline = Instant::now() + limit;
        let spare_deadline = Instant::now() + SPARE_TIMEOUT.min(limit / 2);
        let members = self.cluster.members();
        let calls: Vec<_> = members
            .iter()
            .filter(|member| !member.is_self && members::belongs(member.state))
            .map(|member| self.rpc.call::<Writes>(member, wire::WRITES, &(), limit))
            .collect();
        let mut responses = stream::iter(calls).buffer_unordered(CALLS_MAX);
        let mut wanted = Frontier::default();
        let mut needs_response = self.others().len() > 1;
        loop {
            let until = if needs_response {
                deadline
            } else {
                spare_deadline
            };
            match timeout_at(until, responses.next()).await {
                Ok(Some(Ok(writes))) => wanted.merge(&writes.into()),
                // Upgrade from 0.2.0: that release lacks the method, and reads must go on meanwhile.
                Ok(Some(Err(error))) if error.kind() == std::io::ErrorKind::Unsupported => {}
                Ok(Some(Err(error))) => {
                    debug!(%error, "a node did not report its writes");
                    continue;
                }
                Ok(None) | Err(_) => break,
            }
            needs_response = false;
        }
        if needs_response {
            let detail = "no other node responds, so this node may lack acknowledged writes";
            return Err(unavailable("no-peer", detail));
        }
        self.until_here(&wanted, deadline).await
    }

    async fn until_here(&self, wanted: &Frontier, deadline: Instant) -> Result<(), Problem> {
        let left = deadline.saturating_duration_since(Instant::now());
        self.replica.wait_for(wanted, left).await.map_err(|error| {
            let detail = format!("{error}; nothing was read or written");
            unavailable("replica-behind", &detail)
        })
    }

    /// The other members, whether they are up or down.
    fn others(&self) -> Vec<NodeId> {
        let members = self.cluster.members();
        let gossiped = members.iter().map(|member| (&member.id, member.state));
        let roster = self.cluster.roster();
        let remembered = roster.iter().map(|entry| (&entry.id, entry.last_state));
        members::others(&self.cluster.identity().id, gossiped, remembered)
    }

    /// Whether the seeds name a cluster that this node has never reached, as after the loss of its disk.
    fn has_yet_to_join(&self) -> bool {
        let has_met_others = || {
            let status = self.replica.status().borrow().clone();
            let mut origins = status.vector.iter();
            origins.any(|(origin, _)| origin.replica != status.origin.replica)
                || self.cluster.members().iter().any(|member| !member.is_self)
                || self.cluster.roster().len() > 1
                || !self.cluster.directives().is_empty()
        };
        let has_unresolved_seed = || !self.cluster.diagnostics().unresolved_seeds.is_empty();
        (self.has_other_seed || self.has_named_seed && has_unresolved_seed()) && !has_met_others()
    }
}

/// The problem of a write that is on this node's disk, and that the other nodes did not confirm in time.
pub(crate) fn unconfirmed() -> Problem {
    Problem::new(
        StatusCode::SERVICE_UNAVAILABLE,
        "the other nodes did not confirm the write in time; it is on this node, and may or may not reach them",
    )
    .with_code("outcome-unknown")
    .with_next(crate::problem::READ_AGAIN)
}

fn unavailable(code: &str, detail: &str) -> Problem {
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail)
        .with_code(code)
        .with_next(NEXT)
}

/// The last write of each run of this replica.
fn own_writes(status: &Status) -> Frontier {
    let mut writes = Frontier::of_vector(&status.vector);
    writes.retain(|write| write.origin.replica == status.origin.replica);
    writes
}

fn is_copied(status: &Status, write: Dot) -> bool {
    let mut peers = status.peers.iter();
    peers.any(|peer| status.peer_has(&peer.peer, write))
}
