//! The candidate endpoints for a strategy, with precomputed data.
//!
//! Each candidate owns a range of points equal to its weight divided by the weights' greatest
//! common divisor. A counter or random number selects a point, and thus a candidate.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::mixed;
use crate::table::Entry;

/// The endpoints to choose from. Those with weight zero are included only if all have weight zero.
#[derive(Debug, Default)]
pub(crate) struct Candidates {
    list: Vec<Candidate>,
    /// The total number of points.
    length: u64,
    /// The distance in points between successive turns; see [`Candidates::in_turn`].
    stride: u64,
}

/// An endpoint and its range of points.
#[derive(Debug)]
pub(crate) struct Candidate {
    pub(crate) entry: Arc<Entry>,
    /// Its number of points; at least one.
    pub(crate) weight: u64,
    /// The exclusive end of its range.
    end: u64,
}

impl Candidate {
    /// Its requests in flight.
    pub(crate) fn in_flight(&self) -> u64 {
        self.entry.learned.counters.in_flight.value()
    }

    /// Its first point.
    pub(crate) fn start(&self) -> u64 {
        self.end - self.weight
    }
}

impl Candidates {
    /// Assigns each entry a range of points according to its weight.
    pub(crate) fn new(entries: impl Iterator<Item = (Arc<Entry>, u64)>) -> Self {
        let mut entries: Vec<_> = entries.collect();
        if entries.iter().all(|(_, weight)| *weight == 0) {
            entries.iter_mut().for_each(|(_, weight)| *weight = 1);
        } else {
            entries.retain(|(_, weight)| *weight > 0);
        }
        let unit = entries.iter().map(|(_, weight)| *weight).fold(0, gcd);
        let mut length = 0;
        let lay_out = |(entry, weight)| {
            let weight = weight / unit;
            length += weight;
            let end = length;
            Candidate { entry, weight, end }
        };
        let list = entries.into_iter().map(lay_out).collect();
        let stride = stride(length);
        Self {
            list,
            length,
            stride,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.list.len()
    }

    pub(crate) fn iter(&self) -> std::slice::Iter<'_, Candidate> {
        self.list.iter()
    }

    /// The total number of points, which is the sum of the weights.
    pub(crate) fn length(&self) -> u64 {
        self.length
    }

    /// The total number of requests in flight.
    pub(crate) fn in_flight(&self) -> u64 {
        self.iter().map(Candidate::in_flight).sum()
    }

    /// The candidate that owns `point`; `None` if it is out of range.
    pub(crate) fn at(&self, point: u64) -> Option<&Candidate> {
        self.list
            .get(self.list.partition_point(|owner| owner.end <= point))
    }

    /// A weighted random choice.
    pub(crate) fn pick_random(&self, random: u64) -> Option<&Candidate> {
        self.at(scaled(random, self.length))
    }

    /// Two weighted random choices, without replacement. The second is `None` if there is only one candidate.
    pub(crate) fn pick_two(&self, random: u64) -> Option<(&Candidate, Option<&Candidate>)> {
        let first = self.pick_random(random)?;
        // Draw from the points that the first does not own.
        let point = scaled(mixed(random), self.length - first.weight);
        let skipped = if point < first.start() {
            0
        } else {
            first.weight
        };
        Some((first, self.at(point + skipped)))
    }

    /// The next candidate in weighted round-robin order.
    ///
    /// Turns advance by a stride that is close to the golden section of the length and coprime with
    /// it. Every point is therefore visited once per round, which makes the shares exact. A
    /// candidate's turns are also spaced as evenly as possible (the three-distance theorem: V. T.
    /// Sós, 1958), which makes the order smooth.
    pub(crate) fn in_turn(&self, turns: &Turns) -> Option<&Candidate> {
        // Check first, to avoid consuming a turn or dividing by zero.
        if self.is_empty() {
            return None;
        }
        let turn = turns.next() % self.length;
        let point = u128::from(turn) * u128::from(self.stride) % u128::from(self.length);
        self.at(u64::try_from(point).unwrap_or_default())
    }
}

/// A round-robin counter shared by all workers.
#[derive(Debug, Default)]
pub(crate) struct Turns(AtomicU64);

impl Turns {
    pub(crate) fn next(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }
}

/// Separate counters for the preferred and the other endpoints. With a shared one, each group would
/// skip turns and be served unevenly.
#[derive(Debug, Default)]
pub(crate) struct GroupTurns {
    pub(crate) preferred: Turns,
    pub(crate) others: Turns,
}

/// A virtual time that advances only with selections: when an endpoint is next due.
#[derive(Debug, Default)]
pub(crate) struct Due(AtomicU64);

impl Due {
    pub(super) fn get(&self) -> f64 {
        f64::from_bits(self.0.load(Ordering::Relaxed))
    }

    pub(super) fn set(&self, time: f64) {
        self.0.store(time.to_bits(), Ordering::Relaxed);
    }
}

/// Maps a 64-bit number uniformly to `0..length`.
fn scaled(number: u64, length: u64) -> u64 {
    let scaled = (u128::from(number) * u128::from(length)) >> 64;
    u64::try_from(scaled).unwrap_or_default()
}

/// The inverse golden ratio, 0.618…, times 2^64.
const GOLDEN_SECTION: u64 = 0x9e37_79b9_7f4a_7c15;

fn stride(length: u64) -> u64 {
    let golden = scaled(GOLDEN_SECTION, length).max(1);
    // `length + 1` is coprime with `length`, so the search always succeeds.
    (golden..=length + 1)
        .find(|stride| gcd(*stride, length) == 1)
        .unwrap_or(1)
}

fn gcd(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { gcd(b, a % b) }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::net::SocketAddr;

    use super::*;
    use crate::endpoint::{Admission, Endpoint};

    /// Idle endpoints called 0, 1 and so on, with these weights.
    pub(crate) fn candidates(weights: &[u64]) -> Candidates {
        let entry = |(index, weight): (usize, &u64)| {
            let endpoint = Endpoint {
                id: index.to_string().as_str().into(),
                target: SocketAddr::from(([127, 0, 0, 1], 1_000)).into(),
                weight: 100,
                local: false,
                near: false,
                admission: Admission::Accepting,
            };
            (Arc::new(Entry::new(endpoint, Arc::default())), *weight)
        };
        Candidates::new(weights.iter().enumerate().map(entry))
    }

    /// The index of `chosen` in [`candidates`].
    pub(crate) fn index(chosen: &Candidate) -> usize {
        chosen.entry.endpoint.id.as_str().parse().unwrap()
    }

    /// Adds in-flight requests to a candidate.
    pub(crate) fn load(candidates: &Candidates, index: usize, requests: usize) {
        for _ in 0..requests {
            let learned = &candidates.list[index].entry.learned;
            learned.counters.in_flight.add_one();
        }
    }

    #[test]
    fn every_point_has_its_owner_and_none_lies_beyond() {
        let candidates = candidates(&[200, 0, 100]);
        let owner = |point| candidates.at(point).map(index);
        assert_eq!(
            [owner(0), owner(1), owner(2), owner(3)],
            [Some(0), Some(0), Some(2), None]
        );
    }
}
