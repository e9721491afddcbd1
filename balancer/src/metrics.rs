//! The counters of this crate: plain atomics, one sentence each.
//!
//! Counters are stored with their endpoint or proxy, so the request path needs no lookup by name.
//! They increase from zero over their owner's lifetime, except for gauges, whose description says
//! "now".

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use crate::health::EjectionReason;
pub use crate::routes::{RouteCounters, RouteSlot};

/// A monotonically increasing counter.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// The current count.
    pub fn value(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn add_one(&self) {
        self.add(1);
    }

    pub(crate) fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }
}

/// A cumulative duration.
#[derive(Debug, Default)]
pub struct Total(AtomicU64);

impl Total {
    /// The current total.
    pub fn value(&self) -> Duration {
        Duration::from_nanos(self.0.load(Ordering::Relaxed))
    }

    pub(crate) fn add(&self, time: Duration) {
        // A `u64` holds over five hundred years of nanoseconds.
        let nanoseconds = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.0.fetch_add(nanoseconds, Ordering::Relaxed);
    }
}

/// A value that can go up and down.
#[derive(Debug, Default)]
pub struct Gauge(AtomicU64);

impl Gauge {
    /// The current value.
    pub fn value(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn add_one(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn subtract_one(&self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }

    /// Changes one contributor's part from `before` to `now`.
    pub(crate) fn recount(&self, before: usize, now: usize) {
        self.0.fetch_add(now as u64, Ordering::Relaxed);
        self.0.fetch_sub(before as u64, Ordering::Relaxed);
    }
}

/// Histograms of the time to the response head, including connecting, by status class.
///
/// One update records a response's count, class and duration.
#[derive(Debug, Default)]
pub struct Answers([ResponsesOfClass; 5]);

#[derive(Debug, Default)]
struct ResponsesOfClass {
    /// Indexed like [`DURATION_BOUNDS`], with a final overflow bucket.
    buckets: [Counter; DURATION_BOUNDS.len() + 1],
    waited: Total,
}

/// A snapshot of one status class's histogram.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Durations {
    /// Non-cumulative counts, each with its inclusive upper bound at the same index of
    /// [`DURATION_BOUNDS`]. The last bucket has no upper bound.
    pub buckets: [u64; DURATION_BOUNDS.len() + 1],
    /// The sum of all durations.
    pub sum: Duration,
}

/// The histogram's bucket bounds. They cover apps that respond in a millisecond or in seconds.
pub const DURATION_BOUNDS: [Duration; 13] = {
    let ms = Duration::from_millis;
    [
        ms(1),
        ms(2),
        ms(5),
        ms(10),
        ms(25),
        ms(50),
        ms(100),
        ms(250),
        ms(500),
        ms(1_000),
        ms(2_500),
        ms(5_000),
        ms(10_000),
    ]
};

impl Answers {
    /// The histograms for 1xx to 5xx. Higher status codes count as 5xx.
    pub fn by_class(&self) -> [Durations; 5] {
        self.0.each_ref().map(|class| Durations {
            buckets: class.buckets.each_ref().map(Counter::value),
            sum: class.waited.value(),
        })
    }

    /// The total number of responses.
    pub fn count(&self) -> u64 {
        self.0.iter().map(ResponsesOfClass::count).sum()
    }

    /// The number of responses with a status of 500 or above.
    pub fn errors(&self) -> u64 {
        self.0[4].count()
    }

    pub(crate) fn add(&self, status: u16, waited: Duration) {
        let class = &self.0[usize::from(status / 100).clamp(1, 5) - 1];
        let bucket = DURATION_BOUNDS.partition_point(|bound| *bound < waited);
        class.buckets[bucket].add_one();
        class.waited.add(waited);
    }
}

impl ResponsesOfClass {
    fn count(&self) -> u64 {
        self.buckets.iter().map(Counter::value).sum()
    }
}

impl Durations {
    /// The number of responses.
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }
}

/// The categories in which rejected requests are counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalReason {
    /// Its head is not HTTP/1.1 syntax.
    Malformed,
    /// Its HTTP version is not supported.
    Version,
    /// Its method is not supported.
    Method,
    /// Its target is invalid or names another host.
    Target,
    /// Its target is too long.
    UriTooLong,
    /// Its `Host` header is missing, repeated or invalid.
    Host,
    /// Its head has too many lines or bytes.
    HeaderTooLarge,
    /// Its body framing is ambiguous or unsupported.
    Framing,
    /// Its chunked body is malformed.
    Body,
    /// Its body stalled or arrived too slowly.
    BodyTimeout,
}

impl RefusalReason {
    /// All reasons, in the order of their counters.
    pub const ALL: [Self; 10] = [
        Self::Malformed,
        Self::Version,
        Self::Method,
        Self::Target,
        Self::UriTooLong,
        Self::Host,
        Self::HeaderTooLarge,
        Self::Framing,
        Self::Body,
        Self::BodyTimeout,
    ];
}

impl fmt::Display for RefusalReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            RefusalReason::Malformed => "malformed",
            RefusalReason::Version => "version",
            RefusalReason::Method => "method",
            RefusalReason::Target => "target",
            RefusalReason::UriTooLong => "uri_too_long",
            RefusalReason::Host => "host",
            RefusalReason::HeaderTooLarge => "header_too_large",
            RefusalReason::Framing => "framing",
            RefusalReason::Body => "body",
            RefusalReason::BodyTimeout => "body_timeout",
        })
    }
}

/// Rejected requests, by reason.
#[derive(Debug, Default)]
pub struct Refusals([Counter; RefusalReason::ALL.len()]);

impl Refusals {
    /// The total for all reasons.
    pub fn value(&self) -> u64 {
        self.0.iter().map(Counter::value).sum()
    }

    /// The count for each reason.
    pub fn by_reason(&self) -> [(RefusalReason, u64); RefusalReason::ALL.len()] {
        RefusalReason::ALL.map(|reason| (reason, self.0[reason as usize].value()))
    }

    pub(crate) fn add_one(&self, reason: RefusalReason) {
        self.0[reason as usize].add_one();
    }
}

/// The counters of one endpoint.
#[derive(Debug, Default)]
pub struct EndpointCounters {
    /// Requests in flight to this endpoint now.
    pub in_flight: Gauge,
    /// Idle connections to it, as sampled within the last second.
    pub idle: Gauge,
    /// Times it was selected, for first attempts and retries.
    pub picked: Counter,
    /// Response heads that it sent.
    pub answers: Answers,
    /// Connections that could not be opened.
    pub connect_failures: Counter,
    /// Connections that broke before a response head.
    pub resets: Counter,
    /// Response heads that timed out.
    pub timeouts: Counter,
    /// Responses that were invalid and could not be forwarded.
    pub malformed: Counter,
    /// Truncated response bodies.
    pub cut_short: Counter,
    /// Times that it was ejected, in the order of [`EjectionReason::ALL`].
    ejections: [Counter; EjectionReason::ALL.len()],
    /// Requests that it failed and that were retried, on any endpoint.
    pub retries: Counter,
    /// The message of its latest failure.
    last_error: Mutex<Option<String>>,
}

impl EndpointCounters {
    /// The message of its latest failure, if any.
    pub fn last_error(&self) -> Option<String> {
        self.last_error.lock().clone()
    }

    /// Failures of all kinds.
    pub fn failures(&self) -> u64 {
        self.failures_by_kind().iter().map(|(_, count)| count).sum()
    }

    /// The name and count of each kind of failure.
    pub fn failures_by_kind(&self) -> [(&'static str, u64); 5] {
        let kinds = [
            ("connect", &self.connect_failures),
            ("reset", &self.resets),
            ("timeout", &self.timeouts),
            ("malformed", &self.malformed),
            ("cut_short", &self.cut_short),
        ];
        kinds.map(|(kind, counter)| (kind, counter.value()))
    }

    /// Times that it was ejected, in the order of [`EjectionReason::ALL`].
    pub fn ejections(&self) -> [u64; EjectionReason::ALL.len()] {
        self.ejections.each_ref().map(Counter::value)
    }

    pub(crate) fn add_ejection(&self, reason: EjectionReason) {
        self.ejections[reason as usize].add_one();
    }

    pub(crate) fn set_last_error(&self, error: &str) {
        let mut last = self.last_error.lock();
        *last = Some(error.to_owned());
    }
}

/// The counters of one proxy.
#[derive(Debug, Default)]
pub struct ProxyMetrics {
    /// Client connections that are open now.
    pub connections: Gauge,
    /// Client connections accepted.
    pub accepted: Counter,
    /// Times that accepting failed, mostly for lack of file descriptors.
    pub accept_failures: Counter,
    /// Times that accepting paused at the connection limit.
    pub accept_pauses: Counter,
    /// Connections closed because their client was at its per-client limit.
    pub clients_over_limit: Counter,
    /// Requests being served now.
    pub in_flight: Gauge,
    /// Requests queued now because every endpoint is at its concurrency limit.
    pub waiting: Gauge,
    /// Requests that were queued.
    pub queued: Counter,
    /// Requests with a valid head.
    pub requests: Counter,
    /// Requests rejected as ambiguous, too large or stalled.
    pub refused: Refusals,
    /// Failed TLS handshakes with clients.
    pub handshakes_failed: Counter,
    /// Connections closed because a request head took too long.
    pub heads_timed_out: Counter,
    /// Requests rejected because of a forwarding loop.
    pub loops: Counter,
    /// Requests for which no endpoint was left to try.
    pub no_endpoint: Counter,
    /// Requests shed at the in-flight limit.
    pub shed: Counter,
    /// Requests that got a proxy error response after an endpoint failed.
    pub failed: Counter,
    /// Requests retried after a failure, on the same or another endpoint.
    pub retries: Counter,
    /// Retries denied by the retry budget.
    pub retries_over_budget: Counter,
    /// Connections opened to endpoints.
    pub upstream_connects: Counter,
    /// Requests sent on a reused connection.
    pub upstream_reuses: Counter,
    /// Responses aborted because the endpoint's response was truncated.
    pub responses_cut: Counter,
    /// The counters of the routes at startup, in their order. [`crate::Routes::counters`] has the current routes.
    pub routes: Vec<RouteCounters>,
    /// Access log lines dropped because the disk was too slow or failed.
    pub log_lines_lost: Counter,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_bucketed_by_class_and_duration() {
        let answers = Answers::default();
        for (status, ms) in [
            (200, 1),
            (204, 2),
            (302, 3),
            (404, 10_000),
            (503, 10_001),
            (999, 0),
        ] {
            answers.add(status, Duration::from_millis(ms));
        }
        let [informational, successes, redirects, refusals, errors] = answers.by_class();
        assert_eq!(informational, Durations::default());
        assert_eq!(successes.buckets[..3], [1, 1, 0]);
        assert_eq!(successes.sum, Duration::from_millis(3));
        assert_eq!(redirects.buckets[2], 1);
        assert_eq!(refusals.buckets[12..], [1, 0]);
        assert_eq!((errors.buckets[0], errors.buckets[13]), (1, 1));
        assert_eq!((answers.count(), answers.errors()), (6, 2));
    }
}
