//! A snapshot of an endpoint's status, for operators.

use std::time::{Duration, Instant};

use crate::endpoint::{Admission, Endpoint};
use crate::health::EjectionReason;
use crate::metrics::Durations;
use crate::roster::Member;

/// What is known about an endpoint at one moment.
#[derive(Clone, Debug)]
pub struct EndpointSnapshot {
    /// The endpoint as it was given.
    pub endpoint: Endpoint,
    /// Requests with it now.
    pub in_flight: u64,
    /// Connections to it that waited for a request when they were counted last, within the last second.
    pub idle: u64,
    /// Times that it was picked.
    pub picked: u64,
    /// Response heads that it sent.
    pub answered: u64,
    /// Of these, how many had a status of 500 or above.
    pub errors: u64,
    /// How long these were waited for, all together.
    pub waited: Duration,
    /// The same by the class of their status, from 100 to 500, and by how long it took.
    pub answers: [Durations; 5],
    /// How long they were waited for lately: an average in which a slow one weighs more.
    pub latency: Option<Duration>,
    /// Failures of all kinds.
    pub failures: u64,
    /// The same by their kind, each under its name.
    pub failures_by_kind: [(&'static str, u64); 5],
    /// Requests that were sent again, to it or to others, after it had failed them.
    pub retries: u64,
    /// Times that it was ejected, in the order of [`EjectionReason::ALL`].
    pub ejections: [u64; EjectionReason::ALL.len()],
    /// How much longer it is ejected, if it is.
    pub ejected_for: Option<Duration>,
    /// Why it is, then.
    pub ejected_because: Option<EjectionReason>,
    /// How much of its share it gets, in percent: less than 100 while it starts slowly.
    pub share: u64,
    /// Connections in a row that could not be opened, up to now; 0 once it has answered.
    pub failing: u32,
    /// How long ago the first of these failed.
    pub failing_for: Option<Duration>,
    /// What its latest failure said.
    pub last_error: Option<String>,
}

impl EndpointSnapshot {
    /// Whether it is given new requests in the ordinary course.
    pub fn in_rotation(&self) -> bool {
        self.endpoint.admission == Admission::Accepting && self.ejected_for.is_none()
    }

    /// `longest` is how long the one that has served longest has done so.
    pub(crate) fn new(member: &Member, now: Instant, longest: Duration) -> Self {
        let learned = &member.entry.learned;
        let counters = &learned.counters;
        let answers = counters.answers.by_class();
        // When its time is up, the next request tries it.
        let ejection = member
            .health
            .ejection()
            .filter(|ejection| ejection.until > now);
        let trouble = member.health.connecting;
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
