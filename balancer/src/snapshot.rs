//! A snapshot of an endpoint's status, for operators.

use std::time::{Duration, Instant};

use crate::endpoint::{Admission, Endpoint};
use crate::health::EjectionReason;
use crate::metrics::Durations;
use crate::roster::Member;

/// The status of an endpoint at one moment.
#[derive(Clone, Debug)]
pub struct EndpointSnapshot {
    /// The endpoint as it was given.
    pub endpoint: Endpoint,
    /// Requests in flight.
    pub in_flight: u64,
    /// Idle connections to it, as sampled within the last second.
    pub idle: u64,
    /// Times that it was picked.
    pub picked: u64,
    /// Response heads that it sent.
    pub answered: u64,
    /// Of these, how many had a status of 500 or above.
    pub errors: u64,
    /// The total time spent waiting for response heads.
    pub waited: Duration,
    /// Response time histograms by status class, from 1xx to 5xx.
    pub answers: [Durations; 5],
    /// Its recent latency, as a peak EWMA.
    pub latency: Option<Duration>,
    /// Failures of all kinds.
    pub failures: u64,
    /// The name and count of each kind of failure.
    pub failures_by_kind: [(&'static str, u64); 5],
    /// Requests that it failed and that were retried, on any endpoint.
    pub retries: u64,
    /// Times that it was ejected, in the order of [`EjectionReason::ALL`].
    pub ejections: [u64; EjectionReason::ALL.len()],
    /// The remaining ejection time, if it is ejected.
    pub ejected_for: Option<Duration>,
    /// The reason, if it is ejected.
    pub ejected_because: Option<EjectionReason>,
    /// Its current share in percent, below 100 during slow start.
    pub share: u64,
    /// Consecutive connect failures. It is 0 again after a response, or once it is not ejected and none has failed for
    /// 45 s.
    pub failing: u32,
    /// How long ago the first of these failed.
    pub failing_for: Option<Duration>,
    /// The message of its latest failure.
    pub last_error: Option<String>,
}

impl EndpointSnapshot {
    /// Whether it normally receives new requests.
    pub fn in_rotation(&self) -> bool {
        self.endpoint.admission == Admission::Accepting && self.ejected_for.is_none()
    }

    /// `longest` is the longest time in service of any endpoint.
    pub(crate) fn new(member: &Member, now: Instant, longest: Duration) -> Self {
        let learned = &member.entry.learned;
        let counters = &learned.counters;
        let answers = counters.answers.by_class();
        // An expired ejection is not shown, because the next request becomes its trial.
        let ejection = member
            .health
            .ejection()
            .filter(|ejection| ejection.until > now);
        let trouble = member.health.connecting;
        let trouble = trouble.filter(|streak| ejection.is_some() || streak.is_recent(now));
        Self {
            endpoint: member.entry.endpoint.clone(),
            in_flight: counters.in_flight.value(),
            idle: counters.idle.value(),
            picked: counters.picked.value(),
            answered: answers.iter().map(Durations::count).sum(),
            errors: answers[4].count(),
            waited: answers.iter().map(|class| class.sum).sum(),
            answers,
            latency: learned.latency.average().map(Duration::from_secs_f64),
            failures: counters.failures(),
            failures_by_kind: counters.failures_by_kind(),
            retries: counters.retries.value(),
            ejections: counters.ejections(),
            ejected_for: ejection.map(|ejection| ejection.until.saturating_duration_since(now)),
            ejected_because: ejection.map(|ejection| ejection.reason),
            share: member.share(now, longest),
            failing: trouble.map_or(0, |trouble| trouble.failures),
            failing_for: trouble.map(|trouble| trouble.lasts(now)),
            last_error: counters.last_error(),
        }
    }
}
