//! Notices that this host loses many packets to all of its peers. Enough heartbeats arrive to keep it the writer, while
//! every commit and every request from another node waits for retransmissions.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use basic_agent_types::candidacy::{ConditionKind, NodeCondition};
use basic_membership::MemberState;
use basic_os::pace;
use basic_peer::Connector;
use basic_writer::Voter;
use futures_util::future::join_all;
use tokio::time::sleep;
use tracing::warn;

use crate::conditions::{Conditions, Observer};
use crate::members::known::known_members;

const INTERVAL: Duration = Duration::from_millis(500);
/// An echo takes up to 400 ms. A later one prompts a measurement, which tells loss from load and latency.
const ECHO_AGE_MAX: Duration = Duration::from_millis(500);
/// The time after a measurement, so that a busy or distant host makes few.
const BACKOFF: Duration = Duration::from_secs(10);
const HANDSHAKES: usize = 12;
/// During the backoff, a few handshakes at this interval show whether the link that was sound has begun to lose packets.
const RECHECK_INTERVAL: Duration = Duration::from_millis(1500);
const RECHECK_HANDSHAKES: usize = 4;
const LOST_MIN: usize = 3;
/// With one peer, either end could be at fault.
const PEERS: usize = 2;

/// Retransmissions in one interval prompt a measurement too, if they are this many, and this share of all segments.
const RETRANSMISSIONS_MIN: u64 = 5;
const RETRANSMISSIONS_PERCENT: u64 = 1;

/// The kernel's counts of the TCP segments that this host has sent.
#[derive(Clone, Copy)]
struct Segments {
    sent: u64,
    retransmitted: u64,
}

impl Segments {
    /// `None` where the kernel does not tell. Then only late echoes prompt a measurement.
    fn read() -> Option<Self> {
        Self::parse(&std::fs::read_to_string("/proc/net/snmp").ok()?)
    }

    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines().filter(|line| line.starts_with("Tcp:"));
        let columns = lines.next()?.split(' ').zip(lines.next()?.split(' '));
        let count = |wanted| {
            columns
                .clone()
                .find(|(name, _)| *name == wanted)?
                .1
                .parse()
                .ok()
        };
        Some(Self {
            sent: count("OutSegs")?,
            retransmitted: count("RetransSegs")?,
        })
    }

    fn suggests_loss_since(self, before: Self) -> bool {
        let sent = self.sent.saturating_sub(before.sent);
        let retransmitted = self.retransmitted.saturating_sub(before.retransmitted);
        retransmitted >= RETRANSMISSIONS_MIN.max(sent * RETRANSMISSIONS_PERCENT / 100)
    }
}

/// The result of a measurement that has cleared this host.
struct Cleared {
    at: Instant,
    rechecked: Instant,
    /// The peer with which no handshake was lost, if there was one.
    sound_peer: Option<SocketAddr>,
}

impl Cleared {
    /// Whether a new suspicion deserves no measurement.
    async fn still_holds(&mut self, connector: &Connector) -> bool {
        if self.at.elapsed() >= BACKOFF {
            return false;
        }
        let is_due = self.rechecked.elapsed() >= RECHECK_INTERVAL;
        let Some(peer) = self.sound_peer.filter(|_| is_due) else {
            return true;
        };
        self.rechecked = Instant::now();
        let lost = connector.count_lost_handshakes(peer, RECHECK_HANDSHAKES);
        !lost.await.is_ok_and(|lost| lost > 0)
    }
}

/// Reports the condition for as long as it lasts. Never returns.
pub async fn watch(voter: Voter, connector: Connector, conditions: Conditions) {
    let mut was_lossy = false;
    let mut cleared: Option<Cleared> = None;
    let mut segments = Segments::read();
    loop {
        pace::tick(INTERVAL).await;
        let quorum = voter.quorum().borrow().clone();
        let before = std::mem::replace(&mut segments, Segments::read());
        let is_suspected = voter.echoed().elapsed() >= ECHO_AGE_MAX
            || segments
                .zip(before)
                .is_some_and(|(now, before)| now.suggests_loss_since(before));
        if !(was_lossy || is_suspected && quorum.has_majority()) {
            continue;
        }
        if let Some(cleared) = &mut cleared
            && cleared.still_holds(&connector).await
        {
            continue;
        }
        let mut members = known_members(conditions.cluster());
        members.retain(|node, member| {
            member.state != MemberState::Left
                && quorum.voters.iter().any(|voter| voter.name == *node)
        });
        let peers = Vec::from_iter(members.values().take(PEERS).map(|peer| peer.address));
        let measuring = peers
            .iter()
            .map(|peer| connector.count_lost_handshakes(*peer, HANDSHAKES));
        let lost = Vec::from_iter(join_all(measuring).await.into_iter().map(Result::ok));
        let is_lossy = is_lossy(&lost, was_lossy);
        if is_lossy && !was_lossy {
            warn!(
                ?lost,
                of = HANDSHAKES,
                "this host loses packets to its peers"
            );
        }
        was_lossy = is_lossy;
        let condition = || {
            NodeCondition::new(
                ConditionKind::PacketLoss,
                "it loses many packets to the other hosts",
            )
        };
        conditions.report(Observer::Network, is_lossy.then(condition));
        // A few lost handshakes on each link may have been a lucky sample.
        cleared = (!self::is_lossy(&lost, true)).then(|| Cleared {
            at: Instant::now(),
            rechecked: Instant::now(),
            sound_peer: sound_peer(&lost).map(|index| peers[index]),
        });
        if is_lossy {
            sleep(BACKOFF).await;
        }
    }
}

/// `lost` has the failed handshakes with each peer, if they are known. A peer that responds to none is down or cut off.
fn is_lossy(lost: &[Option<usize>], was_lossy: bool) -> bool {
    let least = if was_lossy { 1 } else { LOST_MIN };
    lost.len() == PEERS
        && lost
            .iter()
            .all(|lost| lost.is_some_and(|lost| (least..HANDSHAKES).contains(&lost)))
}

/// The peer whose link has cleared this host. While another peer is down or unknown, no link can show it to be lossy.
fn sound_peer(lost: &[Option<usize>]) -> Option<usize> {
    let all_respond = lost.len() == PEERS
        && lost
            .iter()
            .all(|lost| lost.is_some_and(|lost| lost < HANDSHAKES));
    let sound = lost.iter().position(|lost| *lost == Some(0));
    sound.filter(|_| all_respond)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_retransmissions_on_a_busy_host_prompt_no_measurement() {
        let counts = |line| {
            Segments::parse(&format!(
                "Ip: 1\nTcp: MaxConn OutSegs RetransSegs\nTcp: -1 {line}\n"
            ))
            .unwrap()
        };
        assert!(counts("1100 30").suggests_loss_since(counts("1000 10")));
        assert!(!counts("9000 30").suggests_loss_since(counts("1000 10")));
        assert!(!counts("1010 12").suggests_loss_since(counts("1000 10")));
    }

    #[test]
    fn only_a_link_that_could_change_the_verdict_is_checked_again() {
        assert_eq!(sound_peer(&[Some(6), Some(0)]), Some(1));
        assert_eq!(sound_peer(&[Some(0), Some(0)]), Some(0));
        assert_eq!(sound_peer(&[Some(0), Some(HANDSHAKES)]), None);
        assert_eq!(sound_peer(&[Some(0), None]), None);
        assert_eq!(sound_peer(&[Some(0)]), None);
    }

    #[test]
    fn only_loss_towards_two_running_peers_is_this_hosts() {
        assert!(is_lossy(&[Some(6), Some(4)], false));
        assert!(is_lossy(&[Some(6), Some(1)], true));
        assert!(!is_lossy(&[Some(6)], false));
        for other in [Some(0), Some(1), Some(HANDSHAKES), None] {
            assert!(!is_lossy(&[Some(6), other], false));
        }
    }
}
