//! Requests writes that were announced but have not arrived.

use std::time::Duration;

use super::{GRAFT_WRITES_MAX, TreeMessage};
use crate::model::{PeerId, VersionVector};
use crate::protocol::{Now, Replica};

/// Writes that are still missing this many timeouts after a graft became possible are pulled.
const TIMEOUTS_MAX: u32 = 2;

/// Outstanding graft requests, tracked so that a write is not requested from every announcer.
#[derive(Clone, Debug, Default)]
pub(super) struct Grafts {
    writes: VersionVector,
    until: Duration,
    /// The current randomized timeout for announced writes, chosen on first use.
    jittered_timeout: Option<Duration>,
    /// When to check for missing writes.
    pub(super) due: Option<Duration>,
}

impl Replica {
    /// Schedules a check for missing writes no later than `moment`.
    pub(super) fn check_by(&mut self, moment: Duration) {
        let due = self.tree.grafts.due.get_or_insert(moment);
        *due = moment.min(*due);
    }

    /// Requests announced writes that are overdue: a few by a graft, many by a pull.
    pub(super) fn request_missing(&mut self, now: Now) {
        let timeout = self.config.graft_timeout;
        let jittered_timeout = match self.tree.grafts.jittered_timeout {
            Some(jittered_timeout) => jittered_timeout,
            None => timeout.mul_f64(1.0 + self.random.fraction()),
        };
        self.tree.grafts.jittered_timeout = Some(jittered_timeout);
        self.tree.grafts.due = None;
        if self.tree.grafts.until <= now.elapsed {
            self.tree.grafts.writes = VersionVector::default();
        }
        for peer in self.announcers_of_missing() {
            let Some(known) = self.peers.get(&peer) else {
                continue;
            };
            let caught_up = known.caught_up;
            let Some((lacked, since)) = known.lacked.clone() else {
                continue;
            };
            // If one write does not arrive, later ones will not either, so use the latest vector.
            let goal = known.vector.clone().unwrap_or(lacked);
            let missing = self.vector.missing_count(&goal);
            let overdue = now.elapsed.saturating_sub(since);
            if overdue < jittered_timeout {
                self.check_by(since + jittered_timeout);
                continue;
            }
            self.check_by(now.elapsed + timeout);
            let many = missing > u64::try_from(GRAFT_WRITES_MAX).unwrap_or(u64::MAX);
            // A bootstrapping replica must not graft. A peer's cache may hold writes whose
            // tombstones were garbage-collected, and the replica would never learn of the deletion.
            let pulls = many || !caught_up || !self.settled.is_sound();
            if pulls || overdue >= jittered_timeout + timeout * TIMEOUTS_MAX {
                self.begin_pull(now, &peer);
                continue;
            }
            let mut wanted = VersionVector::default();
            for (origin, range) in self.vector.missing_from(&goal) {
                wanted.insert_range(origin, range);
            }
            let unrequested = self.tree.grafts.writes.missing_from(&wanted);
            if unrequested.is_empty() {
                continue;
            }
            let mut wanted = VersionVector::default();
            for (origin, range) in unrequested {
                wanted.insert_range(origin, range);
            }
            self.tree.grafts.writes.merge(&wanted);
            self.tree.grafts.until = now.elapsed + timeout;
            self.tree.grafts.jittered_timeout = None;
            if let Some(known) = self.peers.get_mut(&peer) {
                known.branch.asked_at = now.elapsed;
            }
            self.graft(&peer, wanted);
        }
    }

    /// The linked peers that have announced missing writes: least recently asked first, then by oldest announcement.
    fn announcers_of_missing(&mut self) -> Vec<PeerId> {
        let mut announced = Vec::new();
        for peer in &self.tree.linked {
            let Some(known) = self.peers.get_mut(peer) else {
                continue;
            };
            let Some((goal, since)) = known.lacked.clone() else {
                continue;
            };
            let mut since = since;
            if self.vector.covers(&goal) {
                // The goal has arrived, but writes that were announced later may still be missing.
                let later = known.vector.clone();
                let later = later.filter(|later| !self.vector.covers(later));
                since = known.heard_at;
                known.lacked = later.map(|later| (later, since));
            }
            if known.lacked.is_some() {
                announced.push((known.branch.asked_at, since, peer.clone()));
            }
        }
        announced.sort();
        announced.into_iter().map(|(_, _, peer)| peer).collect()
    }

    /// Makes a link eager on both sides, and asks for these writes.
    pub(super) fn graft(&mut self, peer: &PeerId, wanted: VersionVector) {
        self.counters.grafted += 1;
        self.set_lazy(peer, false);
        self.send_tree(peer, TreeMessage::Graft { wanted });
    }

    /// Handles a graft: makes the link eager and sends the wanted writes.
    pub(super) fn grafted(&mut self, peer: &PeerId, wanted: &VersionVector) {
        self.set_lazy(peer, false);
        let changes = self.tree.recent.wanted(wanted, GRAFT_WRITES_MAX);
        let given = u64::try_from(changes.len()).unwrap_or(u64::MAX);
        if given > 0 {
            for changes in super::split(changes, self.config.push_bytes) {
                self.send_tree(peer, TreeMessage::Forward { changes });
            }
        }
        if given < VersionVector::default().missing_count(wanted) {
            self.send_tree(peer, TreeMessage::Gone);
        }
    }

    /// Handles a peer's report that requested writes are no longer cached.
    pub(super) fn gone(&mut self, now: Now, peer: &PeerId) {
        let announced = self.peers.get(peer).and_then(|known| known.vector.as_ref());
        if announced.is_some_and(|announced| !self.vector.covers(announced)) {
            self.begin_pull(now, peer);
        }
    }
}
