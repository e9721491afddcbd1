//! Detects endpoints that accept requests but stop responding while others still respond.
//!
//! The kernel accepts connections and data for a stopped or hung process, so nothing fails until
//! the timeout a minute later. The detector samples an endpoint's counters several times per
//! second. It measures the time since the last response only while requests are pending, so an idle
//! endpoint is not considered stalled. If some responses are slow, as with long polling, the
//! threshold is longer.

use std::time::{Duration, Instant};

use crate::config::StallConfig;
use crate::table::Learned;

/// In what time a slow answer counts for half.
const HALF_LIFE: Duration = Duration::from_secs(60);

/// The silence of one endpoint.
#[derive(Debug)]
pub(crate) struct Silence {
    /// When it was last seen with nothing to answer, or with an answer.
    since: Instant,
    /// When an answer was last seen.
    heard: Option<Instant>,
    /// Requests that had been given to it then.
    picked: u64,
    /// Requests that had an outcome then.
    settled: u64,
    /// How many seconds the slowest answer took lately.
    slowest: f64,
    looked: Instant,
}

impl Silence {
    pub(crate) fn new(now: Instant, learned: &Learned) -> Self {
        Self {
            since: now,
            heard: None,
            picked: learned.counters.picked.value(),
            settled: settled(learned),
            slowest: 0.0,
            looked: now,
        }
    }

    /// Takes in what has been counted up to `now`.
    pub(crate) fn look(&mut self, now: Instant, learned: &Learned) {
        let passed = now.saturating_duration_since(self.looked).as_secs_f64();
        let kept = self.slowest * (-passed / HALF_LIFE.as_secs_f64()).exp2();
        // The average is that of a peak, for a while after it.
        self.slowest = learned.latency.average().unwrap_or_default().max(kept);
        self.looked = now;
        let settled = settled(learned);
        if settled != self.settled {
            self.heard = Some(now);
        }
        if settled != self.settled || learned.counters.picked.value() == self.picked {
            self.since = now;
            self.picked = learned.counters.picked.value();
            self.settled = settled;
        }
    }

    /// Whether it means, by itself, that the endpoint has stalled.
    pub(crate) fn is_telling(&self, now: Instant, learned: &Learned, config: &StallConfig) -> bool {
        let waiting = learned.counters.picked.value() - self.picked;
        let silence = now.saturating_duration_since(self.since);
        waiting >= config.requests_min
            && silence >= config.duration_min
            && silence.as_secs_f64() >= 2.0 * self.slowest
    }

    /// Whether there was an answer from here during the silence of `other`.
    pub(crate) fn breaks(&self, other: &Silence) -> bool {
        self.heard.is_some_and(|heard| heard > other.since)
    }
}

/// Requests that had an outcome, be it a failure.
fn settled(learned: &Learned) -> u64 {
    learned.counters.answers.count() + learned.counters.failures()
}
