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

/// The half-life of the slowest recent response time.
const HALF_LIFE: Duration = Duration::from_secs(60);

/// The stall detector for one endpoint.
#[derive(Debug)]
pub(crate) struct Silence {
    /// When it was last seen idle or responding.
    since: Instant,
    /// When a request was last seen to finish.
    heard: Option<Instant>,
    /// Its pick count at `since`.
    picked: u64,
    /// Its count of finished requests at `since`.
    settled: u64,
    /// Its slowest recent response time, in seconds.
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

    /// Samples the endpoint's counters.
    pub(crate) fn look(&mut self, now: Instant, learned: &Learned) {
        let passed = now.saturating_duration_since(self.looked).as_secs_f64();
        let kept = self.slowest * (-passed / HALF_LIFE.as_secs_f64()).exp2();
        // The average follows peaks, so it reflects a slow response for a while.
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

    /// Whether the silence indicates a stall, before comparing it with other endpoints.
    pub(crate) fn is_telling(&self, now: Instant, learned: &Learned, config: &StallConfig) -> bool {
        let waiting = learned.counters.picked.value() - self.picked;
        let silence = now.saturating_duration_since(self.since);
        waiting >= config.requests_min
            && silence >= config.duration_min
            && silence.as_secs_f64() >= 2.0 * self.slowest
    }

    /// Whether this endpoint responded during the silence of `other`.
    pub(crate) fn breaks(&self, other: &Silence) -> bool {
        self.heard.is_some_and(|heard| heard > other.since)
    }
}

/// The number of finished requests, including failures.
fn settled(learned: &Learned) -> u64 {
    learned.counters.answers.count() + learned.counters.failures()
}
