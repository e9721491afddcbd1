//! Reclaims the roster slots of fenced replicas.
//!
//! The roster keeps the [`FENCED_KEPT`] youngest fenced replicas. An older one is forgotten in a garbage-collection
//! round, that is, once no replica lists it as a member and it was created below every low watermark. From then on
//! its age excludes it as its fenced entry did: it can rejoin only by installing a snapshot.
//!
//! No message changes. A node that predates reclaiming waits for its peers to list every fenced replica, so it
//! collects no tombstones until it is upgraded.

use super::stability::Stability;
use super::{ROSTER_MAX, Replica};
use crate::model::{ReplicaId, Timestamp};
use crate::storage::RosterLine;

const FENCED_KEPT: usize = ROSTER_MAX / 4;

/// The oldest fenced replica that is kept; none while the roster has fewer than [`FENCED_KEPT`].
#[derive(Clone, Copy)]
pub(super) struct Cutoff(Option<(Timestamp, ReplicaId)>);

impl Cutoff {
    /// Whether a replica with this low watermark may have forgotten the entry.
    pub(super) fn excludes(self, line: &RosterLine, floor: Timestamp) -> bool {
        line.fenced && line.born <= floor && Some((line.born, line.replica)) < self.0
    }
}

impl Stability {
    pub(super) fn cutoff(&self) -> Cutoff {
        let fenced = self.roster.values().filter(|line| line.fenced);
        let mut ages: Vec<_> = fenced.map(|line| (line.born, line.replica)).collect();
        let surplus = ages.len().checked_sub(FENCED_KEPT);
        Cutoff(surplus.map(|index| *ages.select_nth_unstable(index).1))
    }

    /// Whether there are enough fenced replicas for some to have been forgotten.
    pub(super) fn reclaims(&self) -> bool {
        self.cutoff().0.is_some()
    }

    pub(super) fn may_have_forgotten(&self, replica: ReplicaId) -> bool {
        !self.roster.contains_key(&replica) && self.reclaims()
    }

    /// Whether a replica is fenced, or is known only by its causally stable writes.
    pub(super) fn was_fenced(&self, replica: ReplicaId) -> bool {
        let wrote = || {
            self.horizon
                .iter()
                .any(|(origin, _)| origin.replica == replica)
        };
        self.is_fenced(replica) || (self.may_have_forgotten(replica) && wrote())
    }
}

impl Replica {
    /// Forgets surplus fenced replicas. All members have agreed on the fencing and on the watermark `upto`.
    pub(super) fn reclaim_slots(&mut self, upto: Timestamp) {
        let cutoff = self.settled.cutoff();
        for (replica, line) in self
            .settled
            .roster
            .extract_if(.., |_, line| cutoff.excludes(line, upto))
        {
            if let Some(peer) = self.peers.get_mut(&line.name) {
                peer.foreign |= peer
                    .last_status
                    .as_ref()
                    .is_some_and(|last_status| last_status.replica == replica);
            }
        }
    }
}
