//! Determines when a starting node has caught up.
//!
//! A node must not serve data older than what its peers have served. It first discovers the other members, then
//! waits until every running member has reported its progress and this node has caught up with it. The wait is
//! bounded, and the reason logged, if:
//! - there is no other member: the node is alone, or the others are down;
//! - a member is alive in gossip, but its peer port is unreachable over TCP;
//! - a member's writes are rejected for clock skew, and this node has caught up with another member. If all are
//!   rejected, this node's clock is wrong, and it does not become ready.
//!
//! A running member that shares no protocol version with this node is waited for without limit.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use basic_membership::{Cluster, Member, MemberState, Members};
use basic_sync::model::PeerId;
use basic_sync::net::Handle;
use basic_sync::protocol::{Status, Trust};
use tokio::time::sleep;
use tracing::{error, info, warn};

use basic_agent_config::Config;

/// The minimum time to search for the first other member. With slow gossip, [`DISCOVERY_ROUNDS`]
/// applies instead.
const DISCOVERY_MIN: Duration = Duration::from_secs(3);
/// The number of gossip rounds within which a running member is certain to be found.
const DISCOVERY_ROUNDS: u32 = 15;
/// How long an empty node without seeds listens for a cluster that remembers its address. Members
/// contact a missing member every second.
const LISTEN_MIN: Duration = Duration::from_millis(1500);
/// The same limit in gossip rounds. Members contact their seed about once per round.
const LISTEN_ROUNDS: u32 = 8;
/// Gossip rounds to wait for the remaining members after the first one is found.
const SETTLING_ROUNDS: u32 = 2;
/// How long to wait for a member that this node cannot catch up with.
const HOPELESS_AFTER: Duration = Duration::from_secs(10);
/// How often the timeouts are checked.
const LOOK: Duration = Duration::from_millis(50);

/// Looks for other members. Others are to be expected if there are seeds besides this
/// node itself, if the roster names others that have not left, or if the store holds
/// writes of others. Otherwise a node with data returns at once. An empty one listens briefly,
/// because it may be the first node of a running cluster that has lost its disk.
pub async fn discover(config: &Config, own: SocketAddr, cluster: &Cluster, replica: &Handle) {
    let others_are_seeds = config
        .peer
        .seeds
        .iter()
        .any(|seed| seed.socket_address() != Some(own));
    let status = replica.status().borrow().clone();
    let is_empty = status.vector.iter().next().is_none();
    let others_have_written = status
        .vector
        .iter()
        .any(|(origin, _)| origin.replica != status.origin.replica);
    let others_are_known = cluster
        .roster()
        .iter()
        .any(|entry| entry.id != cluster.identity().id && entry.last_state != MemberState::Left);
    let others_expected = others_are_seeds || others_are_known || others_have_written;
    let limit = if others_expected {
        DISCOVERY_MIN.max(config.gossip.interval * DISCOVERY_ROUNDS)
    } else if is_empty {
        LISTEN_MIN.max(config.gossip.interval * LISTEN_ROUNDS)
    } else {
        return;
    };
    let began = Instant::now();
    let settling = config.gossip.interval * SETTLING_ROUNDS;
    let mut changes = cluster.watch();
    let mut found = None;
    loop {
        let others = others_running(&changes.borrow_and_update());
        match found {
            None if others > 0 => found = Some(Instant::now()),
            Some(when) if when.elapsed() >= settling => return,
            None if began.elapsed() >= limit => {
                if others_expected {
                    warn!("no other member responds; continuing alone");
                }
                return;
            }
            _ => {}
        }
        tokio::select! {
            _ = changes.changed() => {}
            () = sleep(LOOK) => {}
        }
    }
}

fn others_running(members: &Members) -> usize {
    let running = members
        .iter()
        .filter(|member| !member.is_self && member.state.is_running());
    running.count()
}

/// Returns once this node has caught up with all running members.
pub async fn caught_up(cluster: &Cluster, replica: &Handle) {
    let began = Instant::now();
    let mut members_changed = cluster.watch();
    let mut status_changed = replica.status();
    let mut since: HashMap<PeerId, Instant> = HashMap::new();
    let mut reported = HashSet::new();
    loop {
        let members = members_changed.borrow_and_update().clone();
        let status = status_changed.borrow_and_update().clone();
        let now = Instant::now();
        let waits = waits(members.iter().as_slice(), &status);
        since.retain(|peer, _| waits.iter().any(|wait| wait.peer == *peer));
        for link in replica.links() {
            let peer = &link.peer.id;
            if let Some((reason, since)) = link.incompatibility().zip(since.get_mut(peer)) {
                // Restarting the timeout also outlasts a connection that fails for another reason.
                *since = now;
                if reported.insert(peer.clone()) {
                    error!(%peer, reason, "this node will not become ready while that member runs");
                }
            }
        }
        let mut hopeful = false;
        for wait in &waits {
            let waited = now - *since.entry(wait.peer.clone()).or_insert(now);
            hopeful |= wait.hopeless.is_none() || waited < HOPELESS_AFTER;
        }
        if !hopeful {
            for Wait { peer, hopeless } in waits {
                warn!(%peer, reason = hopeless, "no longer waiting for this member; its latest writes may be missing here");
            }
            break;
        }
        tokio::select! {
            Ok(()) = members_changed.changed() => {}
            Ok(()) = status_changed.changed() => {}
            () = sleep(LOOK) => {}
        }
    }
    info!(
        took_ms = began.elapsed().as_millis(),
        "caught up with the other members"
    );
}

/// Whether this node has caught up with all running members; `None` if the remaining waits may
/// never end.
pub(crate) fn has_all(members: &[Member], status: &Status) -> Option<bool> {
    let waits = waits(members, status);
    match waits.iter().any(|wait| wait.hopeless.is_none()) {
        true => Some(false),
        false => waits.is_empty().then_some(true),
    }
}

/// A member whose data this node does not have yet.
struct Wait {
    peer: PeerId,
    /// Why the wait may never end.
    hopeless: Option<&'static str>,
}

fn waits(members: &[Member], status: &Status) -> Vec<Wait> {
    let running = members
        .iter()
        .filter(|member| !member.is_self && member.state.is_running());
    let wait = |peer: PeerId| {
        let known = status.peers.iter().find(|known| known.peer == peer);
        let hopeless = match known {
            // The writes of peers without a direct link arrive through linked peers.
            Some(known) if known.caught_up || !known.near => return None,
            Some(known) if matches!(known.trust, Trust::Foreign | Trust::Fenced | Trust::Stale) => {
                Some("its writes are not accepted")
            }
            Some(known) if known.linked && known.heard => None,
            _ => Some("its peer port cannot be reached"),
        };
        Some(Wait { peer, hopeless })
    };
    running
        .filter_map(|member| wait(PeerId::new(member.id.as_str())))
        .collect()
}
