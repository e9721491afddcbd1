//! Detects endpoints that accept requests but stop responding while others still respond.
//!
//! The kernel accepts connections and data for a stopped or hung process, so nothing fails until
//! the timeout a minute later. The detector samples an endpoint's counters several times per
//! second. It measures the time since the last response only while requests are pending, so an idle
//! endpoint is not considered stalled. If some responses are slow, as with long polling, the
//! threshold is longer.

use std::time::{Duration, Instant};

use crate::config::StallConfig;
use crate::table::EndpointState;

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
    finished: u64,
    /// Its slowest recent response time, in seconds.
    slowest: f64,
    sampled_at: Instant,
}

impl Silence {
    pub(crate) fn new(now: Instant, learned: &EndpointState) -> Self {
        Self {
            since: now,
            heard: None,
            picked: learned.counters.picked.value(),
            finished: finished(learned),
            slowest: 0.0,
            sampled_at: now,
        }
    }

    /// Samples the endpoint's counters.
    pub(crate) fn sample(&mut self, now: Instant, learned: &EndpointState) {
        let passed = now.saturating_duration_since(self.sampled_at).as_secs_f64();
        let kept = self.slowest * (-passed / HALF_LIFE.as_secs_f64()).exp2();
        // The average follows peaks, so it reflects a slow response for a while.
        self.slowest = learned.latency.average().unwrap_or_default().max(kept);
        self.sampled_at = now;
        let finished = finished(learned);
        if finished != self.finished {
            self.heard = Some(now);
        }
        if finished != self.finished || learned.counters.picked.value() == self.picked {
            self.since = now;
            self.picked = learned.counters.picked.value();
            self.finished = finished;
        }
    }

    /// Whether the silence indicates a stall, before comparing it with other endpoints.
    pub(crate) fn indicates_stall(
        &self,
        now: Instant,
        learned: &EndpointState,
        config: &StallConfig,
    ) -> bool {
        let waiting = learned.counters.picked.value() - self.picked;
        let silence = now.saturating_duration_since(self.since);
        waiting >= config.requests_min
            && silence >= config.duration_min
            && silence.as_secs_f64() >= 2.0 * self.slowest
    }

    /// Whether this endpoint responded during the silence of `other`.
    pub(crate) fn responded_during(&self, other: &Silence) -> bool {
        self.heard.is_some_and(|heard| heard > other.since)
    }
}

/// The number of finished requests, including failures.
fn finished(learned: &EndpointState) -> u64 {
    learned.counters.answers.count() + learned.counters.failures()
}
