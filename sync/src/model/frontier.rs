//! Frontiers: an upper bound on the sequence numbers of each origin.

use std::collections::BTreeMap;

use super::{Dot, Origin, Seq, VersionVector};

/// All writes of each origin up to a sequence number: a version vector without gaps.
///
/// A frontier describes what a read depends on, or what a replica has. A reader depends only on the
/// writes that it saw, but a frontier also includes their predecessors. That over-approximation is
/// safe, and needs one number per origin instead of a list.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Frontier {
    /// Each number is 1 or more.
    upto: BTreeMap<Origin, Seq>,
}

impl Frontier {
    /// The contiguous prefix of each origin in a vector.
    pub fn of_vector(vector: &VersionVector) -> Self {
        let mut frontier = Self::default();
        for (origin, set) in vector.iter() {
            let seq = set.contiguous();
            frontier.note(Dot { origin, seq });
        }
        frontier
    }

    /// Extends the frontier to include `dot`. Returns whether it advanced.
    pub fn note(&mut self, dot: Dot) -> bool {
        if self.of(dot.origin) >= dot.seq {
            return false;
        }
        self.upto.insert(dot.origin, dot.seq);
        true
    }

    /// Extends the frontier to include `other`.
    pub fn merge(&mut self, other: &Frontier) {
        for dot in other.iter() {
            self.note(dot);
        }
    }

    /// The highest sequence number of an origin; 0 if there is none.
    pub fn of(&self, origin: Origin) -> Seq {
        self.upto.get(&origin).copied().unwrap_or(0)
    }

    /// The last write of each origin, ascending by origin.
    pub fn iter(&self) -> impl Iterator<Item = Dot> {
        let dot = |(origin, seq): (&Origin, &Seq)| Dot {
            origin: *origin,
            seq: *seq,
        };
        self.upto.iter().map(dot)
    }

    /// The number of origins.
    pub fn len(&self) -> usize {
        self.upto.len()
    }

    /// Whether it includes no writes.
    pub fn is_empty(&self) -> bool {
        self.upto.is_empty()
    }

    /// Keeps only the origins whose last write satisfies `keep`.
    pub fn retain(&mut self, mut keep: impl FnMut(Dot) -> bool) {
        self.upto.retain(|origin, seq| {
            keep(Dot {
                origin: *origin,
                seq: *seq,
            })
        });
    }

    /// Each origin's last write that `other` does not include, ascending by origin.
    pub fn beyond(&self, other: &Frontier) -> Vec<Dot> {
        self.iter()
            .filter(|dot| other.of(dot.origin) < dot.seq)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::SeqRange;
    use super::super::numbered::{dot, origin};
    use super::*;

    #[test]
    fn a_frontier_only_advances() {
        let mut frontier = Frontier::default();
        assert!(frontier.note(dot(1, 5)));
        assert!(!frontier.note(dot(1, 5)) && !frontier.note(dot(1, 3)));
        assert!(!frontier.note(dot(2, 0)), "nothing is no write");
        let mut other = Frontier::default();
        other.note(dot(1, 4));
        other.note(dot(3, 1));
        frontier.merge(&other);
        assert_eq!(frontier.iter().collect::<Vec<_>>(), [dot(1, 5), dot(3, 1)]);
        assert_eq!(frontier.beyond(&other), [dot(1, 5)]);
        assert_eq!(other.beyond(&frontier), []);
    }

    #[test]
    fn the_frontier_of_a_vector_ends_at_the_first_gap() {
        let mut vector = VersionVector::default();
        for (number, first, last) in [(1, 1, 4), (1, 6, 9), (2, 2, 3)] {
            vector.insert_range(origin(number), SeqRange { first, last });
        }
        let frontier = Frontier::of_vector(&vector);
        assert_eq!(frontier.iter().collect::<Vec<_>>(), [dot(1, 4)]);
    }
}
