//! Per-endpoint load and latency.
//!
//! Tracks average response latency and decides whether a number of in-flight requests is too high.
//! All workers update the same values without blocking each other.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::config::OverloadConfig;

/// The peak EWMA latency of one endpoint, as in Finagle. A slow response takes effect immediately,
/// and faster ones lower the average according to elapsed time, not their number.
///
/// Traffic therefore leaves a degraded endpoint quickly, and a busy endpoint recovers no faster
/// than an idle one.
#[derive(Debug, Default)]
pub(crate) struct Latency {
    /// The time of the first response, and the epoch of `updated`. Unset until then.
    started: OnceLock<Instant>,
    /// The time of the latest response, in nanoseconds since `started`.
    updated: AtomicU64,
    /// The average at that time, in seconds: the bits of an `f64`.
    average: AtomicU64,
}

/// How a response may affect the average.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// The request was served in this time.
    Work,
    /// The request failed in this time. This can only raise the average, so that an endpoint does
    /// not attract traffic by failing fast.
    Refusal,
}

impl Latency {
    /// Records a response that took `waited`. `memory` is [`crate::Config::latency_memory`], here and below.
    pub(crate) fn observe(
        &self,
        now: Instant,
        waited: Duration,
        evidence: Evidence,
        memory: Duration,
    ) {
        let now = nanoseconds(now.saturating_duration_since(*self.started.get_or_init(|| now)));
        // The thread that advances the timestamp applies the decay, so no interval decays twice.
        let before = self.updated.fetch_max(now, Ordering::Relaxed);
        let kept = || remainder(now.saturating_sub(before), memory);
        let waited = waited.as_secs_f64();
        let next = |bits| {
            let average = f64::from_bits(bits);
            let next = match evidence {
                _ if waited >= average => waited,
                Evidence::Work => waited + (average - waited) * kept(),
                Evidence::Refusal => average,
            };
            Some(next.to_bits())
        };
        // The closure always returns `Some`, so this cannot fail.
        let _ = self
            .average
            .try_update(Ordering::Relaxed, Ordering::Relaxed, next);
    }

    /// The average in seconds; `None` before the first response.
    pub(crate) fn average(&self) -> Option<f64> {
        self.started.get()?;
        Some(f64::from_bits(self.average.load(Ordering::Relaxed)))
    }

    /// The average in seconds, decayed by the time since the last response.
    ///
    /// For idle endpoints: without decay, one that was slow would never be selected again. With
    /// requests in flight, silence is a bad sign, so use [`Latency::average`] instead.
    pub(crate) fn decayed(&self, now: Instant, memory: Duration) -> Option<f64> {
        let started = *self.started.get()?;
        let now = nanoseconds(now.saturating_duration_since(started));
        let silence = now.saturating_sub(self.updated.load(Ordering::Relaxed));
        self.average()
            .map(|average| average * remainder(silence, memory))
    }
}

/// Whether `in_flight` requests overload a group of `endpoints` whose fair share is `fair`.
pub(crate) fn is_overload(
    in_flight: u64,
    fair: f64,
    endpoints: usize,
    config: &OverloadConfig,
) -> bool {
    in_flight >= config.in_flight_min.saturating_mul(endpoints as u64)
        && in_flight as f64 > fair * config.factor
}

/// The decay factor after `elapsed` nanoseconds.
fn remainder(elapsed: u64, memory: Duration) -> f64 {
    let lifetimes = elapsed as f64 / 1e9 / memory.as_secs_f64();
    // Zero elapsed time divided by zero memory is NaN; treat it as no decay.
    if lifetimes.is_nan() {
        return 1.0;
    }
    (-lifetimes).exp()
}

fn nanoseconds(duration: Duration) -> u64 {
    // A `u64` holds over five hundred years of nanoseconds.
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMORY: Duration = Duration::from_secs(3);
    const MS: Duration = Duration::from_millis(1);

    /// The average after the given responses, each with its time in seconds and latency in milliseconds.
    fn after(answers: &[(u64, u32, Evidence)]) -> (Latency, f64) {
        let (latency, start) = (Latency::default(), Instant::now());
        for (second, waited, evidence) in answers {
            let now = start + Duration::from_secs(*second);
            latency.observe(now, MS * *waited, *evidence, MEMORY);
        }
        let milliseconds = latency.average().unwrap() * 1_000.0;
        (latency, milliseconds)
    }

    #[test]
    fn a_slow_response_counts_at_once_and_decays() {
        use Evidence::Work;
        assert_eq!(after(&[(0, 2, Work), (1, 200, Work)]).1, 200.0);
        let (_, later) = after(&[(0, 200, Work), (3, 2, Work)]);
        assert!(
            (later - (2.0 + 198.0 / std::f64::consts::E)).abs() < 0.01,
            "{later}"
        );
        let (_, many) = after(&[(0, 200, Work), (3, 2, Work), (3, 2, Work), (3, 2, Work)]);
        assert_eq!(later, many, "time counts, not how many there were");
    }

    #[test]
    fn refusing_fast_does_not_make_an_endpoint_look_fast() {
        use Evidence::{Refusal, Work};
        assert_eq!(after(&[(0, 20, Work), (9, 1, Refusal)]).1, 20.0);
        assert_eq!(after(&[(0, 20, Work), (9, 50, Refusal)]).1, 50.0);
    }

    #[test]
    fn an_idle_average_decays_and_an_unset_one_stays_unset() {
        let now = Instant::now();
        assert_eq!(Latency::default().decayed(now, MEMORY), None);
        let (latency, _) = after(&[(0, 200, Evidence::Work)]);
        let decayed = latency.decayed(now + 5 * MEMORY, MEMORY).unwrap();
        assert!(0.001 < decayed && decayed < 0.002, "{decayed}");
    }

    #[test]
    fn a_few_requests_or_a_fair_share_are_no_overload() {
        let config = OverloadConfig::default();
        assert!(!is_overload(15, 1.0, 1, &config));
        assert!(is_overload(16, 1.0, 1, &config));
        assert!(!is_overload(16, 1.0, 2, &config));
        assert!(!is_overload(100, 80.0, 1, &config));
        assert!(is_overload(101, 80.0, 1, &config));
    }
}
