//! Weights for a cluster whose visitors enter at any node, if nobody has chosen a strategy. No IO.
//!
//! Passing a connection on costs CPU time on two hosts. So a node keeps its own visitors up to somewhat more than its fair
//! share, and gives the rest to the nodes at which too few enter. Each node decides alone, from the rates of all.
//!
//! The writer also works for the other nodes' queries. Its fair share shrinks for as long as its CPUs are busier than theirs.

use std::time::{Duration, Instant};

/// A connection counts for about this long.
const MEMORY: Duration = Duration::from_secs(20);
/// A node keeps this multiple of its fair share ...
const TOLERANCE: f64 = 1.2;
/// ... and this many connections more, such as those of one visitor's page on a quiet site.
const SLACK: f64 = 8.0;
/// A writer that uses less of its CPUs has time to spare, whatever the others do.
const BUSY_MIN: f64 = 0.15;
const WRITER_SHARE_MIN: f64 = 0.02;
/// The share of one step that the writer's share follows. The effect of a step shows only once connections have ended.
const GAIN: f64 = 0.25;

/// The recent connections that have entered at a node.
#[derive(Clone, Copy, Debug)]
pub struct Arrivals {
    count: f64,
    at: Instant,
}

/// A node that takes visitors.
#[derive(Clone, Copy, Debug)]
pub struct Entrance {
    /// Its [`Arrivals::count`].
    pub arrivals: f64,
    /// What it can serve, relative to the others.
    pub capacity: f64,
    /// Whether the deciding node is this one.
    pub is_own: bool,
}

/// The part of its weight that the writer has left for visitors.
#[derive(Clone, Copy, Debug)]
pub struct WriterShare(f64);

impl Arrivals {
    /// `count` holds until `at`, and fades from then on.
    pub fn new(count: f64, at: Instant) -> Self {
        Self { count, at }
    }

    /// Notes one more.
    pub fn add(&mut self, now: Instant) {
        *self = Self::new(self.count(now) + 1.0, now.max(self.at));
    }

    /// Their number, in which older ones count less.
    pub fn count(&self, now: Instant) -> f64 {
        let age = now.saturating_duration_since(self.at);
        self.count * (-age.div_duration_f64(MEMORY)).exp()
    }
}

impl Default for WriterShare {
    fn default() -> Self {
        Self(1.0)
    }
}

impl WriterShare {
    /// From 0 to 1.
    pub fn get(self) -> f64 {
        self.0
    }

    /// Takes one step, given the used fraction of the writer's CPUs, and the mean of the other nodes'.
    pub fn follow(&mut self, writer: f64, others: f64) {
        let ratio = if writer < BUSY_MIN {
            2.0
        } else {
            (others / writer).clamp(0.25, 2.0)
        };
        self.0 = (self.0 * ratio.powf(GAIN)).clamp(WRITER_SHARE_MIN, 1.0);
    }
}

/// The percentage of the deciding node's visitors that each of these nodes gets.
#[expect(clippy::cast_possible_truncation, reason = "a share is at most 1")]
pub fn entrance_weights(nodes: &[Entrance]) -> Vec<u32> {
    let arrivals: f64 = nodes.iter().map(|node| node.arrivals).sum();
    let capacity: f64 = nodes.iter().map(|node| node.capacity).sum();
    let fair = |node: &Entrance| arrivals * node.capacity / capacity;
    let shares = match nodes.iter().find(|node| node.is_own) {
        None => Vec::from_iter(nodes.iter().map(|node| node.capacity / capacity)),
        Some(own) => {
            let kept = ((fair(own) * TOLERANCE + SLACK) / own.arrivals).min(1.0);
            let room = |node: &Entrance| (fair(node) - node.arrivals).max(0.0);
            let all_room: f64 = nodes.iter().map(room).sum();
            let share = |node: &Entrance| match node.is_own {
                true => kept,
                false if kept < 1.0 => (1.0 - kept) * room(node) / all_room,
                false => 0.0,
            };
            nodes.iter().map(share).collect()
        }
    };
    let percent = |share: f64| (100.0 * share).round() as u32;
    shares.into_iter().map(percent).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn weights(own: usize, arrivals: &[f64], capacities: &[f64]) -> Vec<u32> {
        let node = |(index, (arrivals, capacity)): (usize, (&f64, &f64))| Entrance {
            arrivals: *arrivals,
            capacity: *capacity,
            is_own: index == own,
        };
        let nodes = arrivals.iter().zip(capacities).enumerate().map(node);
        entrance_weights(&Vec::from_iter(nodes))
    }

    #[test]
    fn visitors_stay_unless_clearly_too_many_enter_at_one_node() {
        let even = [100.0; 3];
        assert_eq!(weights(0, &[0.0; 3], &even), [100, 0, 0]);
        assert_eq!(weights(0, &[6.0, 0.0, 0.0], &even), [100, 0, 0]);
        assert_eq!(weights(0, &[1100.0, 1000.0, 900.0], &even), [100, 0, 0]);
        assert_eq!(weights(0, &[9000.0, 0.0, 0.0], &even), [40, 30, 30]);
        assert_eq!(weights(1, &[9000.0, 9000.0, 0.0], &even), [0, 80, 20]);
    }

    #[test]
    fn the_capacities_decide_the_shares() {
        let arrivals = [9000.0; 3];
        assert_eq!(weights(0, &arrivals, &[10.0, 45.0, 45.0]), [36, 32, 32]);
        assert_eq!(weights(1, &arrivals, &[10.0, 45.0, 45.0]), [0, 100, 0]);
        // The deciding node takes no visitors.
        assert_eq!(weights(9, &arrivals, &[10.0, 45.0, 45.0]), [10, 45, 45]);
    }

    #[test]
    fn arrivals_fade() {
        let start = Instant::now();
        let mut arrivals = Arrivals::new(99.0, start);
        arrivals.add(start);
        assert_eq!(arrivals.count(start + MEMORY).round(), 37.0);
        assert_eq!(Arrivals::new(5.0, start + MEMORY).count(start), 5.0);
    }

    /// The database takes a fifth of each page's work, and the connections of a step last for three more.
    #[test]
    fn the_writer_ends_up_as_busy_as_the_others_and_recovers() {
        let mut share = WriterShare::default();
        let (mut served, mut ratio) = (1.0 / 3.0, 0.0);
        for _ in 0..30 {
            let kept = weights(0, &[9000.0; 3], &[share.get(), 1.0, 1.0])[0];
            served += (f64::from(kept) / 300.0 - served) / 3.0;
            let writer = 0.2 + 0.8 * served;
            let others = 0.8 * (1.0 - served) / 2.0;
            share.follow(writer, others);
            ratio = writer / others;
        }
        assert!((0.95..1.05).contains(&ratio), "{ratio}");
        for _ in 0..10 {
            share.follow(0.05, 0.0);
        }
        assert_eq!(share.get(), 1.0);
    }
}
