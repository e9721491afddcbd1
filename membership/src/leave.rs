//! Graceful leave: notify every live peer and wait for confirmation.
//!
//! Gossip alone needs a few rounds to spread the news, and a node that stops too early appears
//! failed. A leaving node therefore contacts all live peers at once. Their regular digests serve as
//! confirmation, since each contains the newest version of this node that the sender holds.
//! Unconfirmed peers are retried with a short, growing backoff until a deadline. This module does
//! the bookkeeping; the driver sends and waits.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use basic_os::backoff::Backoff;

use crate::name::NodeId;

/// The outcome of a graceful leave.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaveReport {
    /// The live peers that confirmed the leave.
    pub informed: Vec<NodeId>,
    /// The live peers that did not confirm in time. They may mark this node failed.
    pub unconfirmed: Vec<NodeId>,
    /// The time from the first announcement to the last confirmation or the deadline.
    pub took: Duration,
}

/// The peers to notify, and the retry backoff.
#[derive(Debug)]
pub(crate) struct Confirmations {
    waiting: BTreeMap<NodeId, SocketAddr>,
    informed: Vec<NodeId>,
    backoff: Backoff,
}

impl Confirmations {
    pub(crate) fn new(peers: impl IntoIterator<Item = (NodeId, SocketAddr)>) -> Confirmations {
        Confirmations {
            waiting: peers.into_iter().collect(),
            informed: Vec::new(),
            backoff: Backoff::new(BACKOFF_MIN, BACKOFF_MAX),
        }
    }

    /// Marks the peers that have confirmed.
    pub(crate) fn confirm(&mut self, confirmed: impl Fn(&NodeId) -> bool) {
        let informed = &mut self.informed;
        self.waiting.retain(|id, _| {
            let done = confirmed(id);
            if done {
                informed.push(id.clone());
            }
            !done
        });
    }

    /// The addresses of the unconfirmed peers.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = SocketAddr> {
        self.waiting.values().copied()
    }

    /// Whether all peers have confirmed.
    pub(crate) fn is_complete(&self) -> bool {
        self.waiting.is_empty()
    }

    /// The next retry delay, with exponential backoff.
    pub(crate) fn backoff(&mut self) -> Duration {
        self.backoff.advance()
    }

    pub(crate) fn report(mut self, took: Duration) -> LeaveReport {
        self.informed.sort();
        LeaveReport {
            informed: self.informed,
            unconfirmed: self.waiting.into_keys().collect(),
            took,
        }
    }
}

/// About one LAN round trip plus processing time.
const BACKOFF_MIN: Duration = Duration::from_millis(4);
const BACKOFF_MAX: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_peers_that_have_not_confirmed_are_asked_again() {
        let id = |text: &str| text.parse::<NodeId>().unwrap();
        let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let mut confirmations =
            Confirmations::new([(id("a"), at(1)), (id("b"), at(2)), (id("c"), at(3))]);
        confirmations.confirm(|peer| *peer == id("b"));
        assert_eq!(confirmations.waiting().collect::<Vec<_>>(), [at(1), at(3)]);
        assert!(!confirmations.is_complete());
        confirmations.confirm(|peer| *peer == id("a"));
        let report = confirmations.report(Duration::from_millis(9));
        assert_eq!(report.informed, [id("a"), id("b")]);
        assert_eq!(report.unconfirmed, [id("c")]);
    }

    #[test]
    fn the_backoff_grows_up_to_a_bound() {
        let mut confirmations = Confirmations::new([]);
        assert!(confirmations.is_complete());
        let pauses: Vec<_> = (0..8)
            .map(|_| confirmations.backoff().as_millis())
            .collect();
        assert_eq!(pauses, [4, 8, 16, 32, 64, 100, 100, 100]);
    }
}
