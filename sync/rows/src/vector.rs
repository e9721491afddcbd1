//! Version vectors. Transactions are applied whole and in causal order, so they have no gaps.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

/// One transaction of one origin.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Encode,
    Decode,
    Serialize,
    Deserialize,
)]
pub(crate) struct Dot {
    pub(crate) origin: u64,
    pub(crate) seq: u64,
}

/// The highest number seen from each origin.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
pub(crate) struct Vector(BTreeMap<u64, u64>);

impl Vector {
    pub(crate) fn of(&self, origin: u64) -> u64 {
        self.0.get(&origin).copied().unwrap_or(0)
    }

    pub(crate) fn dots(&self) -> impl Iterator<Item = Dot> {
        self.0.iter().map(|(&origin, &seq)| Dot { origin, seq })
    }

    pub(crate) fn contains(&self, dot: Dot) -> bool {
        self.of(dot.origin) >= dot.seq
    }

    pub(crate) fn covers(&self, other: &Self) -> bool {
        other.dots().all(|dot| self.contains(dot))
    }

    pub(crate) fn insert(&mut self, dot: Dot) {
        self.0.insert(dot.origin, self.of(dot.origin).max(dot.seq));
    }

    pub(crate) fn join(&mut self, other: &Self) {
        other.dots().for_each(|dot| self.insert(dot));
    }

    pub(crate) fn meet(&mut self, other: &Self) {
        for (origin, seq) in &mut self.0 {
            *seq = other.of(*origin).min(*seq);
        }
    }

    pub(crate) fn total(&self) -> u64 {
        self.dots().fold(0, |sum, dot| sum.saturating_add(dot.seq))
    }
}
