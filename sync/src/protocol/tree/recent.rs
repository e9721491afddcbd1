//! A cache of recent writes in their original form, for forwarding and grafts.
//!
//! The store keeps each key's state, not each write. A superseded write exists only here, and may
//! be sent to a peer only unmodified. The cache is bounded by bytes and
//! evicts the oldest writes first. A peer that needs an evicted write pulls.
//!
//! Writes that all replicas have, or that are old enough to be causally stable, are evicted before
//! the corresponding garbage collection (`stability.rs`). A later recipient would mistake them for
//! new writes.
//!
//! A transaction's writes are pushed once, but are served on request only after they are durable.
//! If the transaction is lost, they are not cached.

use std::collections::{BTreeMap, VecDeque};

use crate::model::{Delta, Dot, PeerId, Timestamp, VersionVector};

/// A cached write.
#[derive(Clone, Debug)]
struct Kept {
    delta: Delta,
    /// The peer that pushed it here first; `None` for a local write.
    from: Option<PeerId>,
    durable: bool,
}

/// The latest writes.
#[derive(Clone, Debug, Default)]
pub(super) struct Recent {
    kept: BTreeMap<Dot, Kept>,
    /// The durable writes, oldest first.
    order: VecDeque<Dot>,
    bytes: usize,
    /// The current transaction's writes, in order of arrival.
    fresh: Vec<Dot>,
}

impl Recent {
    /// Caches a write of the current transaction.
    pub(super) fn record(&mut self, delta: Delta, from: Option<PeerId>) {
        let dot = delta.dot();
        self.bytes += delta.weight();
        let kept = Kept {
            delta,
            from,
            durable: false,
        };
        if let Some(before) = self.kept.insert(dot, kept) {
            self.bytes -= before.delta.weight();
            self.order.retain(|other| *other != dot);
        }
        self.fresh.push(dot);
    }

    /// The current transaction's writes, each with the peer that pushed it.
    pub(super) fn fresh(&self) -> impl Iterator<Item = (&Delta, Option<&PeerId>)> {
        let kept = self.fresh.iter().filter_map(|dot| self.kept.get(dot));
        kept.map(|kept| (&kept.delta, kept.from.as_ref()))
    }

    /// Marks the current transaction's writes as durable, and evicts the oldest down to `bytes_max`.
    pub(super) fn on_durable(&mut self, bytes_max: usize) {
        for dot in self.fresh.drain(..) {
            if let Some(kept) = self.kept.get_mut(&dot) {
                kept.durable = true;
                self.order.push_back(dot);
            }
        }
        while self.bytes > bytes_max
            && let Some(oldest) = self.order.pop_front()
        {
            if let Some(gone) = self.kept.remove(&oldest) {
                self.bytes -= gone.delta.weight();
            }
        }
    }

    /// Evicts writes that are in `settled`, or at or below `upto`. Their tombstones may now be
    /// garbage-collected, and no peer may receive a deleted write without its tombstone.
    pub(super) fn evict_stable(&mut self, upto: Timestamp, settled: &VersionVector) {
        let Self {
            kept, order, bytes, ..
        } = self;
        order.retain(|dot| {
            let Some(one) = kept.get(dot) else {
                return false;
            };
            let stays = !settled.contains(*dot) && one.delta.write.version.clock > upto;
            if !stays {
                *bytes -= one.delta.weight();
                kept.remove(dot);
            }
            stays
        });
    }

    /// Drops the writes of a failed transaction.
    pub(super) fn roll_back(&mut self) {
        for dot in self.fresh.drain(..) {
            if let Some(gone) = self.kept.remove(&dot) {
                self.bytes -= gone.delta.weight();
            }
        }
    }

    /// The peer that first pushed this write: `Some(None)` for a local write, and `None` if it was pulled or evicted.
    pub(super) fn pushed_by(&self, dot: Dot) -> Option<Option<&PeerId>> {
        self.kept.get(&dot).map(|kept| kept.from.as_ref())
    }

    /// Up to `most` of the wanted writes that are cached and durable, in order.
    pub(super) fn wanted(&self, wanted: &VersionVector, most: usize) -> Vec<Delta> {
        let ranges = wanted
            .iter()
            .flat_map(|(origin, set)| set.ranges().map(move |range| (origin, range)));
        let kept = ranges.flat_map(|(origin, range)| {
            let dot = |seq| Dot { origin, seq };
            self.kept.range(dot(range.first)..=dot(range.last))
        });
        let durable = kept.filter(|(_, kept)| kept.durable);
        durable
            .take(most)
            .map(|(_, kept)| kept.delta.clone())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::document::{Part, PartWrite, Write};
    use crate::model::{Collection, Epoch, Key, Origin, ReplicaId, Seq, SeqRange, Version};

    const ORIGIN: Origin = Origin {
        replica: ReplicaId([1; 16]),
        epoch: Epoch(1),
    };

    fn delta(seq: Seq, text: &'static str) -> Delta {
        let origin = ORIGIN;
        let part = PartWrite {
            part: Part::Root,
            value: Some(text.as_bytes().into()),
        };
        let version = Version {
            clock: Timestamp(seq),
            dot: Dot { origin, seq },
        };
        Delta {
            key: Key::new(Collection::new("users").unwrap(), "u1").unwrap(),
            write: Write {
                version,
                parts: vec![part],
            },
        }
    }

    fn all() -> VersionVector {
        let mut wanted = VersionVector::default();
        wanted.insert_range(ORIGIN, SeqRange { first: 1, last: 99 });
        wanted
    }

    fn seqs(deltas: &[Delta]) -> Vec<Seq> {
        deltas.iter().map(|delta| delta.dot().seq).collect()
    }

    #[test]
    fn the_oldest_writes_are_evicted_and_the_rest_is_served_in_order() {
        let mut recent = Recent::default();
        let weight = delta(1, "1").weight();
        for seq in [2, 1, 4, 3] {
            recent.record(delta(seq, "1"), None);
            recent.on_durable(3 * weight);
        }
        assert_eq!(seqs(&recent.wanted(&all(), 9)), [1, 3, 4]);
        assert_eq!(seqs(&recent.wanted(&all(), 2)), [1, 3]);
        recent.on_durable(0);
        assert_eq!((recent.bytes, recent.kept.len()), (0, 0));
    }

    /// The sequence number of a write that was lost with its transaction can be reused.
    #[test]
    fn an_undurable_write_is_not_served_and_is_dropped_with_its_transaction() {
        let mut recent = Recent::default();
        recent.record(delta(1, "lost"), None);
        assert!(recent.wanted(&all(), 9).is_empty());
        recent.roll_back();
        recent.record(delta(1, "kept"), None);
        recent.on_durable(1_000);
        assert_eq!(recent.wanted(&all(), 9), [delta(1, "kept")]);
        assert_eq!(recent.bytes, delta(1, "kept").weight());
    }

    #[test]
    fn a_write_is_evicted_once_it_may_be_garbage_collected() {
        let mut recent = Recent::default();
        for seq in 1..=4 {
            recent.record(delta(seq, "1"), None);
        }
        recent.on_durable(1_000);
        recent.record(delta(5, "1"), None);
        let mut settled = VersionVector::default();
        settled.insert_range(ORIGIN, SeqRange { first: 1, last: 3 });
        recent.evict_stable(Timestamp(0), &settled);
        recent.on_durable(1_000);
        assert_eq!(seqs(&recent.wanted(&all(), 9)), [4, 5]);
        assert_eq!(recent.bytes, 2 * delta(1, "1").weight());
        let date = delta(4, "1").write.version.clock;
        recent.evict_stable(date, &VersionVector::default());
        assert!(
            recent
                .wanted(&all(), 9)
                .iter()
                .all(|one| one.write.version.clock > date)
        );
    }

    #[test]
    fn the_first_sender_of_a_write_is_recorded() {
        let a = PeerId::new("a");
        let mut recent = Recent::default();
        recent.record(delta(1, "1"), Some(a.clone()));
        recent.record(delta(2, "1"), None);
        let by = |seq| recent.pushed_by(delta(seq, "1").dot());
        assert_eq!([by(1), by(2), by(3)], [Some(Some(&a)), Some(None), None]);
    }
}
