//! IP hash: maps a client to the same endpoint while that endpoint is available.
//!
//! Rendezvous hashing scores each endpoint for each client, and the best score wins. A new endpoint
//! takes about its share of the clients without remapping others. Removing one remaps only its own
//! clients. Weights use the logarithmic method (Schindelhauer and Schomaker, 2005). All proxies in
//! a cluster compute the same scores, across releases.
//!
//! An overloaded endpoint is skipped, and its clients use their second choice.

use super::candidates::{Candidate, Candidates};
use super::mixed;
use crate::config::OverloadConfig;
use crate::load::is_overload;

/// The endpoint for this key; `None` if there are no candidates.
pub(super) fn choose<'c>(
    candidates: &'c Candidates,
    key: u64,
    overload: &OverloadConfig,
) -> Option<&'c Candidate> {
    let fair = candidates.in_flight() as f64 / candidates.length() as f64;
    let is_overloaded = |candidate: &Candidate| {
        let fair = fair * candidate.weight as f64;
        is_overload(candidate.in_flight(), fair, 1, overload)
    };
    let is_even = candidates.length() == candidates.len() as u64;
    // Not all can exceed their fair share. If concurrent updates make it seem so, the hash decides.
    let ranked = candidates.iter().map(|candidate| {
        (
            is_overloaded(candidate),
            waiting_time(key, candidate, is_even),
            candidate,
        )
    });
    ranked
        .min_by(|one, other| one.0.cmp(&other.0).then(one.1.total_cmp(&other.1)))
        .map(|(.., candidate)| candidate)
}

/// Hashes the name of an endpoint or client. The result must be stable across processes and releases.
pub(crate) fn seed(name: &[u8]) -> u64 {
    // FNV-1a, mixed because its high bits are weak.
    let fnv = name.iter().fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    });
    mixed(fnv)
}

/// The rendezvous score: an exponentially distributed waiting time whose rate is the endpoint's
/// weight. The lowest score wins.
fn waiting_time(key: u64, candidate: &Candidate, is_even: bool) -> f64 {
    let drawn = mixed(key ^ candidate.entry.seed);
    // Strictly between 0 and 1.
    let part = ((drawn >> 12) as f64 + 0.5) / (1u64 << 52) as f64;
    if is_even {
        // With equal weights this gives the same order and avoids the expensive logarithm.
        return 1.0 - part;
    }
    -part.ln() / candidate.weight as f64
}
