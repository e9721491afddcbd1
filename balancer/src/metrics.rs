//! The counters of this crate: plain atomics, one sentence each.
//!
//! Counters are stored with their endpoint or proxy, so the request path needs no lookup by name.
//! They increase from zero over their owner's lifetime, except for gauges, whose description says
//! "now".

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use crate::health::EjectionReason;
pub use crate::routes::{RouteCounters, RouteSlot};

/// A number that only grows.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// What has been counted so far.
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

/// A time that only grows.
#[derive(Debug, Default)]
pub struct Total(AtomicU64);

impl Total {
    /// What has come together so far.
    pub fn value(&self) -> Duration {
        Duration::from_nanos(self.0.load(Ordering::Relaxed))
    }

    pub(crate) fn add(&self, time: Duration) {
        // Five hundred years fit.
        let nanoseconds = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.0.fetch_add(nanoseconds, Ordering::Relaxed);
    }
}

/// A number of things that exist now.
#[derive(Debug, Default)]
pub struct Gauge(AtomicU64);

impl Gauge {
    /// How many there are now.
    pub fn value(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn add_one(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn subtract_one(&self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }

    /// Somebody who counted `before` of them counts `now`.
    pub(crate) fn recount(&self, before: usize, now: usize) {
        self.0.fetch_add(now as u64, Ordering::Relaxed);
        self.0.fetch_sub(before as u64, Ordering::Relaxed);
    }
}

/// How long response heads were waited for, connecting included, by the class of their status.
///
/// One addition counts an answer, sorts it and times it.
#[derive(Debug, Default)]
pub struct Answers([AnswersOfClass; 5]);

#[derive(Debug, Default)]
struct AnswersOfClass {
    /// By [`DURATION_BOUNDS`]; the last is for what took longer than all.
    buckets: [Counter; DURATION_BOUNDS.len() + 1],
    waited: Total,
}

/// Answers of one class at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Durations {
    /// How many took no longer than the bound at the same place of [`DURATION_BOUNDS`], and longer than
    /// the one before; the last are those that took longer than all.
    pub buckets: [u64; DURATION_BOUNDS.len() + 1],
    /// What all took together.
    pub sum: Duration,
}

/// By what durations are sorted: one app answers in a millisecond, another in seconds.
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
    /// Those with a status from 100 to 199, from 200 to 299, and so on up to 599; what is beyond counts
    /// as an error of the server.
    pub fn by_class(&self) -> [Durations; 5] {
        self.0.each_ref().map(|class| Durations {
            buckets: class.buckets.each_ref().map(Counter::value),
            sum: class.waited.value(),
        })
    }

    /// How many there were, whatever their status.
    pub fn count(&self) -> u64 {
        self.0.iter().map(AnswersOfClass::count).sum()
    }

    /// Those of them with a status of 500 or above.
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

impl AnswersOfClass {
    fn count(&self) -> u64 {
        self.buckets.iter().map(Counter::value).sum()
    }
}

impl Durations {
    /// How many there were.
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }
}

/// What was wrong with a request that was refused, as far as that is counted apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalReason {
    /// Its head is not HTTP/1.1 syntax.
    Malformed,
    /// Its version of HTTP is not spoken here.
    Version,
    /// Its method is not served here.
    Method,
    /// Its target is none that a server of this host could have.
    Target,
    /// Its target is too long.
    UriTooLong,
    /// It names no host, several, or none that could be one.
    Host,
    /// Its head has too many lines or bytes.
    HeaderTooLarge,
    /// Where its body ends is ambiguous, or said in a way that is not supported.
    Framing,
    /// Its body is not in the chunks that its head speaks of.
    Body,
    /// Its body stood still for too long, or came in drops.
    BodyTimeout,
}

impl RefusalReason {
    /// All of them, in the order in which they are counted.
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

/// Requests that were refused, by the reason.
#[derive(Debug, Default)]
pub struct Refusals([Counter; RefusalReason::ALL.len()]);

impl Refusals {
    /// How many there were, whatever the reason.
    pub fn value(&self) -> u64 {
        self.0.iter().map(Counter::value).sum()
    }

    /// How many there were for each reason.
    pub fn by_reason(&self) -> [(RefusalReason, u64); RefusalReason::ALL.len()] {
        RefusalReason::ALL.map(|reason| (reason, self.0[reason as usize].value()))
    }

    pub(crate) fn add_one(&self, reason: RefusalReason) {
        self.0[reason as usize].add_one();
    }
}

/// What happened to requests given to one endpoint.
#[derive(Debug, Default)]
pub struct EndpointCounters {
    /// Requests with this endpoint now.
    pub in_flight: Gauge,
    /// Connections to it that waited for a request when they were counted last, within the last second.
    pub idle: Gauge,
    /// Times that it was picked, for first attempts and repeats alike.
    pub picked: Counter,
    /// Response heads that it sent.
    pub answers: Answers,
    /// Connections that could not be opened.
    pub connect_failures: Counter,
    /// Connections that broke before a response head.
    pub resets: Counter,
    /// Response heads that did not come in time.
    pub timeouts: Counter,
    /// Responses that were not HTTP, or not HTTP that may be passed on.
    pub malformed: Counter,
    /// Response bodies that ended too early.
    pub cut_short: Counter,
    /// Times that it was ejected, in the order of [`EjectionReason::ALL`].
    ejections: [Counter; EjectionReason::ALL.len()],
    /// Requests that were sent again, to it or to others, after it had failed them.
    pub retries: Counter,
    /// What its latest failure said.
    last_error: Mutex<Option<String>>,
}

impl EndpointCounters {
    /// What its latest failure said, if it ever failed.
    pub fn last_error(&self) -> Option<String> {
        self.last_error
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Failures of all kinds.
    pub fn failures(&self) -> u64 {
        self.failures_by_kind().iter().map(|(_, count)| count).sum()
    }

    /// Failures by their kind, each under its name.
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
        let mut last = self
            .last_error
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        *last = Some(error.to_owned());
    }
}

/// What happened at one proxy.
#[derive(Debug, Default)]
pub struct ProxyMetrics {
    /// Connections of clients that are open now.
    pub connections: Gauge,
    /// Connections of clients that were accepted.
    pub accepted: Counter,
    /// Times that accepting failed, mostly for lack of file descriptors.
    pub accept_failures: Counter,
    /// Times that accepting waited because the most connections allowed were open.
    pub accept_pauses: Counter,
    /// Connections that were closed at once because their client had as many as it may have.
    pub clients_over_limit: Counter,
    /// Requests being served now.
    pub in_flight: Gauge,
    /// Requests that wait now because every endpoint has as many as it may have.
    pub waiting: Gauge,
    /// Requests that had to wait for that reason.
    pub queued: Counter,
    /// Requests whose head was sound.
    pub requests: Counter,
    /// Requests refused because they had no single meaning, were too large or did not go on.
    pub refused: Refusals,
    /// Clients with which no TLS came about.
    pub handshakes_failed: Counter,
    /// Connections closed because a request head took too long.
    pub heads_timed_out: Counter,
    /// Requests refused because they had passed through here before.
    pub loops: Counter,
    /// Requests for which no endpoint was left to try.
    pub no_endpoint: Counter,
    /// Requests refused because as many as are allowed were in flight.
    pub shed: Counter,
    /// Requests answered with an error of this proxy after an endpoint failed.
    pub failed: Counter,
    /// Requests sent again after a failure, here or elsewhere.
    pub retries: Counter,
    /// Repeats that were allowed but for the budget.
    pub retries_over_budget: Counter,
    /// Connections opened to endpoints.
    pub upstream_connects: Counter,
    /// Requests sent on a connection that was open already.
    pub upstream_reuses: Counter,
    /// Responses that broke off because the endpoint's did.
    pub responses_cut: Counter,
    /// The counters of the routes at startup, in their order. [`crate::Routes::counters`] has the current routes.
    pub routes: Vec<RouteCounters>,
    /// Lines of the access log that were lost, because the disk is too slow or fails.
    pub log_lines_lost: Counter,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_sorted_by_class_and_by_the_bound_that_they_do_not_exceed() {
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
