//! Selects the faster of two random endpoints.
//!
//! An endpoint's cost is its average latency times its in-flight requests, including this one. Two
//! samples are enough to avoid a slow endpoint, and random sampling keeps proxies from herding
//! (power of two choices: Mitzenmacher, 2001). The first is sampled by weight, and the second wins
//! only if clearly faster, so equal endpoints get their shares despite noisy averages.

use std::time::{Duration, Instant};

use super::candidates::{Candidate, Candidates};

/// The second sample wins only if its cost is below this fraction of the first's.
pub(super) const CLEARLY_FASTER: f64 = 0.75;

/// The faster of two samples; `None` if there are no candidates.
pub(super) fn choose(
    candidates: &Candidates,
    random: u64,
    now: Instant,
    memory: Duration,
) -> Option<&Candidate> {
    let (first, Some(second)) = candidates.pick_two(random)? else {
        return candidates.pick_random(random);
    };
    let mean = candidates.length() as f64 / candidates.len() as f64;
    let cost = |candidate| cost(candidate, mean, now, memory);
    if cost(second) < cost(first) * CLEARLY_FASTER {
        Some(second)
    } else {
        Some(first)
    }
}

/// The expected response time, in seconds.
fn cost(candidate: &Candidate, mean: f64, now: Instant, memory: Duration) -> f64 {
    let latency = &candidate.entry.learned.latency;
    match candidate.in_flight() {
        // An endpoint that has never responded is tried immediately, with a single request.
        0 => latency.decayed(now, memory).unwrap_or(0.0),
        in_flight => {
            let busy = in_flight as f64 * mean / candidate.weight as f64;
            latency.average().unwrap_or(f64::INFINITY) * (busy + 1.0)
        }
    }
}
