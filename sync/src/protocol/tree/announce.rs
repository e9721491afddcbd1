//! Announces changes of a replica's version vector to its neighbours.

use std::sync::Arc;
use std::time::Duration;

use super::{ANNOUNCED_RANGES_MAX, Branch, Have, TreeMessage};
use crate::model::{PeerId, VersionVector};
use crate::protocol::peers::Peer;
use crate::protocol::{Now, Replica};

/// Which neighbours get an announcement at the end of the current transaction.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum AnnounceTo {
    /// Only those whose link is individually marked as due.
    Nothing,
    /// The peers on lazy links, if something has changed.
    Lazy,
    /// Everyone, if something has changed.
    Changed,
    /// Everyone, even if nothing has changed, as a heartbeat.
    All,
}

impl Replica {
    /// Schedules the periodic announcement to all neighbours.
    pub(in crate::protocol) fn announce_to_all(&mut self) {
        self.tree.announce_to = AnnounceTo::All;
        self.tree.calls.wanted |= self.waiting.len() > 0;
    }

    /// Handles the tree's expired timers.
    pub(in crate::protocol) fn run_tree_timers(&mut self, now: Now) {
        let is_due = |due: Option<Duration>| due.is_some_and(|due| due <= now.elapsed);
        if is_due(self.tree.lazy_due) {
            let announce_to = match std::mem::take(&mut self.tree.pulled) {
                true => AnnounceTo::Changed,
                false => AnnounceTo::Lazy,
            };
            self.tree.announce_to = self.tree.announce_to.max(announce_to);
        }
        if is_due(self.tree.grafts.due) {
            self.request_missing(now);
        }
        self.tree.calls.expire(now.elapsed);
    }

    /// Sends the current transaction's announcements and roll call messages. They follow the
    /// pushes, so that they announce no write that is not already in flight.
    pub(in crate::protocol) fn send_announcements(&mut self) {
        for origin in &self.dirty {
            self.tree.changes.record(*origin);
        }
        self.respond_to_calls();
        if self.tree.on {
            self.call_roll();
            if !self.dirty.is_empty() && self.tree.lazy_due.is_none() {
                self.tree.lazy_due = Some(self.tree.now + self.config.lazy_interval);
            }
        }
        let announce_to = std::mem::replace(&mut self.tree.announce_to, AnnounceTo::Nothing);
        if announce_to != AnnounceTo::Nothing {
            self.tree.lazy_due = None;
        } else if !std::mem::take(&mut self.tree.some_due) {
            return;
        }
        let last = self.tree.changes.last();
        let is_due = |branch: &Branch| {
            let news = branch.announced < last;
            branch.due
                || match announce_to {
                    AnnounceTo::Nothing => false,
                    AnnounceTo::Lazy => branch.lazy && news,
                    AnnounceTo::Changed => news,
                    AnnounceTo::All => true,
                }
        };
        let linked = self.tree.linked.iter();
        let due = linked.filter_map(|peer| {
            let branch = &self.peers.get(peer)?.branch;
            is_due(branch).then(|| (peer.clone(), branch.announced, branch.heard))
        });
        for (peer, after, heard) in due.collect::<Vec<_>>() {
            let (upto, vector) = self.changed_after(after);
            if let Some(Peer { branch, .. }) = self.peers.get_mut(&peer) {
                branch.due = false;
                branch.announced = upto;
                if announce_to == AnnounceTo::All {
                    branch.announced_before = after;
                }
            }
            let have = Have {
                origin: self.header.origin,
                life: self.tree.life,
                after,
                upto,
                heard,
                vector,
            };
            self.send_tree(&peer, TreeMessage::Have(have));
        }
    }

    /// The vector entries of the origins that changed after change number `after`, and the number
    /// of the last change included.
    fn changed_after(&self, after: u64) -> (u64, VersionVector) {
        let last = self.tree.changes.last();
        if after == 0 {
            return (last, self.vector.clone());
        }
        let mut vector = VersionVector::default();
        let mut ranges = 0;
        for (number, origin) in self.tree.changes.after(after) {
            for range in self.vector.of(origin).iter().flat_map(|set| set.ranges()) {
                vector.insert_range(origin, range);
                ranges += 1;
            }
            if ranges >= ANNOUNCED_RANGES_MAX {
                return (number, vector);
            }
        }
        (last, vector)
    }

    pub(super) fn on_announcement(&mut self, now: Now, peer: &PeerId, have: Have) {
        self.check_epoch(now, &have.vector);
        let own_origin = self.header.origin;
        let Some(known) = self.peers.get_mut(peer) else {
            return;
        };
        let branch = &mut known.branch;
        if have.heard < branch.announced_before {
            branch.announced = have.heard;
            branch.announced_before = have.heard;
        }
        if branch.life != have.life {
            branch.life = have.life;
            branch.heard = 0;
        }
        let whole = have.after == 0;
        let in_turn = whole || have.after <= branch.heard;
        if in_turn {
            branch.heard = match whole {
                true => have.upto,
                false => branch.heard.max(have.upto),
            };
        }
        if whole {
            known.vector = Some(Arc::new(have.vector));
        } else {
            // The entries are valid even if earlier announcements were lost.
            let vector = known.vector.get_or_insert_default();
            Arc::make_mut(vector).merge(&have.vector);
        }
        let vector = known.vector.clone().unwrap_or_default();
        let acked = vector.of(own_origin).map_or(0, |own| own.contiguous());
        known.acked = match whole {
            true => acked,
            false => known.acked.max(acked),
        };
        known.has_horizon = (known.has_horizon && !whole) || vector.covers(&self.settled.horizon);
        known.origin = Some(have.origin);
        let behind = known.record_vector(vector, &self.vector, now.elapsed);
        if !behind {
            known.behind_in_a_row = 0;
            known.caught_up |= in_turn;
        } else if known.caught_up {
            self.check_by(now.elapsed + self.config.graft_timeout);
        } else {
            // The link is new, so no earlier writes are in flight.
            self.begin_pull(now, peer);
            self.check_by(now.elapsed + self.config.graft_timeout);
        }
    }
}
