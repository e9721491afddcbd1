//! Gives the turns of round robin to the endpoint beside the database while that is clearly faster.
//!
//! Every query of another endpoint crosses the network, which can make its pages ten times slower.
//! [`Strategy::Latency`](super::Strategy::Latency) does not fit: two random samples miss the writer
//! in a third of the requests, and a peak average mistakes one slow page for a slow server.
//!
//! The writer always keeps its own turns, so this is round robin wherever it is not faster.

use std::num::NonZeroU32;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use super::candidates::{Candidate, Candidates};
use super::latency::CLEARLY_FASTER;
use crate::endpoint::EndpointId;

/// An endpoint is compared only once it has this many samples.
const SAMPLES_MIN: u32 = 4;
/// The mean is over about this many samples, so that it covers pages with and without queries.
const SAMPLES_MAX: u32 = 32;
/// An endpoint gets one of this many turns as a probe, so less than 1% of all requests are probes.
const PROBE_TURNS: u32 = 100;
/// The writer takes this many turns without an outcome. A hang gives no samples, and is detected only
/// while other endpoints respond.
const UNANSWERED_MAX: u32 = 16;
/// By how much the writer's share of failures may exceed another endpoint's. One failure is less.
const FAILURES_MARGIN: f64 = 0.05;
const SLOW: Duration = Duration::from_secs(1);
/// Beyond [`SLOW`], a sample counts as at most this multiple of the mean: it may be a long poll.
const OUTLIER_FACTOR: f64 = 4.0;

/// The endpoint for a request that round robin has given to `turn`.
pub(crate) fn choose<'c>(
    candidates: &'c Candidates,
    turn: &'c Candidate,
    writer: &EndpointId,
) -> &'c Candidate {
    let is_writer = |candidate: &&Candidate| candidate.entry.endpoint.id == *writer;
    let expected = |one: &Candidate| one.entry.learned.service_time.expected(one.in_flight());
    // A lower weight is an operator's wish to spare the writer, or its slow start.
    if let Some(writer) = candidates.iter().find(is_writer)
        && writer.weight >= turn.weight
        && let Some((near, far)) = expected(writer).zip(expected(turn))
        && near < far * CLEARLY_FASTER
        && (writer.entry.learned.service_time).take_turn(&turn.entry.learned.service_time)
    {
        return writer;
    }
    turn
}

/// An endpoint's mean response time for each request in flight.
///
/// By Little's law, this predicts response times whether the app has one worker or many, and it
/// reflects the load from other proxies. Concurrent updates can lose a sample, which is harmless.
#[derive(Debug, Default)]
pub(crate) struct ServiceTime {
    /// In seconds, of the requests that succeeded, so that failing fast attracts no traffic.
    time: Mean,
    /// The share of requests that failed.
    failures: Mean,
    samples: AtomicU32,
    /// The turns that the writer has taken from this endpoint since the last sample or probe.
    skipped: AtomicU32,
    /// The turns that this endpoint has taken since its last outcome.
    unanswered: AtomicU32,
}

/// A moving average, as the bits of an `f64`.
#[derive(Debug, Default)]
struct Mean(AtomicU64);

impl Mean {
    fn get(&self) -> f64 {
        f64::from_bits(self.0.load(Relaxed))
    }

    fn add(&self, sample: f64, samples: u32) {
        let mean = self.get() + (sample - self.get()) / f64::from(samples);
        self.0.store(mean.to_bits(), Relaxed);
    }
}

impl ServiceTime {
    /// Records a request that began as one of `in_flight`. `waited` is `None` if it failed.
    pub(crate) fn observe(&self, waited: Option<Duration>, in_flight: NonZeroU32) {
        let samples = (self.samples.load(Relaxed) + 1).min(SAMPLES_MAX);
        if let Some(waited) = waited {
            let each = |time: Duration| time.as_secs_f64() / f64::from(in_flight.get());
            let limit = each(SLOW).max(self.time.get() * OUTLIER_FACTOR);
            self.time.add(each(waited).min(limit), samples);
        }
        self.failures.add(f64::from(waited.is_none()), samples);
        self.samples.store(samples, Relaxed);
        self.skipped.store(0, Relaxed);
        self.unanswered.store(0, Relaxed);
    }

    /// Discards all samples.
    pub(crate) fn reset(&self) {
        self.samples.store(0, Relaxed);
    }

    /// The response time of one more request in seconds; `None` with too few samples.
    fn expected(&self, in_flight: u64) -> Option<f64> {
        let expected = self.time.get() * (in_flight + 1) as f64;
        (self.samples.load(Relaxed) >= SAMPLES_MIN).then_some(expected)
    }

    /// Whether this faster endpoint may take a turn of `other`. If so, it is counted.
    fn take_turn(&self, other: &Self) -> bool {
        let is_working = self.failures.get() <= other.failures.get() + FAILURES_MARGIN
            && self.unanswered.load(Relaxed) < UNANSWERED_MAX;
        let takes = is_working && other.skip_turn();
        self.unanswered.fetch_add(u32::from(takes), Relaxed);
        takes
    }

    /// Counts a turn that the writer takes. Returns false if it is needed as a probe instead.
    fn skip_turn(&self) -> bool {
        if self.skipped.fetch_add(1, Relaxed) < PROBE_TURNS {
            return true;
        }
        self.skipped.store(0, Relaxed);
        // The old samples are stale, so the probe weighs more.
        self.samples.fetch_min(SAMPLES_MIN, Relaxed);
        false
    }
}
