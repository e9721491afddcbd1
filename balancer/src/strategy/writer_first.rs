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
/// The response time that a failure counts as, so that failing fast attracts no traffic.
const FAILURE: Duration = Duration::from_secs(1);
/// Beyond [`FAILURE`], a sample counts as at most this multiple of the mean: it may be a long poll.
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
        && turn.entry.learned.service_time.skip_turn()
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
    /// In seconds: the bits of an `f64`.
    mean: AtomicU64,
    samples: AtomicU32,
    /// The turns that the writer has taken since the last sample or probe.
    skipped: AtomicU32,
}

impl ServiceTime {
    /// Records a request that began as one of `in_flight`. `waited` is `None` if it failed.
    pub(crate) fn observe(&self, waited: Option<Duration>, in_flight: NonZeroU32) {
        let in_flight = f64::from(in_flight.get());
        let mean = f64::from_bits(self.mean.load(Relaxed));
        let limit = (FAILURE.as_secs_f64() / in_flight).max(mean * OUTLIER_FACTOR);
        let sample = match waited {
            Some(waited) => (waited.as_secs_f64() / in_flight).min(limit),
            None => (FAILURE.as_secs_f64() / in_flight).max(mean),
        };
        let samples = (self.samples.load(Relaxed) + 1).min(SAMPLES_MAX);
        let mean = mean + (sample - mean) / f64::from(samples);
        self.mean.store(mean.to_bits(), Relaxed);
        self.samples.store(samples, Relaxed);
        self.skipped.store(0, Relaxed);
    }

    /// Discards all samples.
    pub(crate) fn reset(&self) {
        self.samples.store(0, Relaxed);
    }

    /// The response time of one more request in seconds; `None` with too few samples.
    fn expected(&self, in_flight: u64) -> Option<f64> {
        let mean = f64::from_bits(self.mean.load(Relaxed));
        (self.samples.load(Relaxed) >= SAMPLES_MIN).then_some(mean * (in_flight + 1) as f64)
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
