//! Selects the less loaded of two random endpoints.
//!
//! This is almost as even as least connections, at constant cost. The proxies of a cluster, which
//! do not know of each other's requests, do not herd onto one endpoint (Mitzenmacher, "The Power of
//! Two Choices in Randomized Load Balancing", 2001).

use super::candidates::{Candidate, Candidates};
use super::least_connections::load;

/// The less loaded of two samples, or the first on a tie; `None` if there are no candidates.
pub(super) fn choose(candidates: &Candidates, random: u64) -> Option<&Candidate> {
    let (first, second) = candidates.pick_two(random)?;
    let better = second.filter(|second| load(second) < load(first));
    Some(better.unwrap_or(first))
}

#[cfg(test)]
mod tests {
    use super::super::candidates::tests::{candidates, index, load};
    use super::super::mixed;
    use super::*;

    #[test]
    fn a_busy_endpoint_is_chosen_only_if_both_picks_are_busy() {
        let candidates = candidates(&[100; 4]);
        load(&candidates, 2, 5);
        let chosen = (0..10_000).map(|number| choose(&candidates, mixed(number)).map(index));
        assert!(!chosen.into_iter().any(|chosen| chosen == Some(2)));
    }

    #[test]
    fn the_load_counts_for_the_weight() {
        let candidates = candidates(&[100, 300]);
        load(&candidates, 0, 1);
        load(&candidates, 1, 4);
        // 2/100 and 5/300.
        for number in 0..100 {
            assert_eq!(choose(&candidates, mixed(number)).map(index), Some(1));
        }
    }

    #[test]
    fn a_single_candidate_is_chosen_and_none_gives_nothing() {
        assert_eq!(choose(&candidates(&[7]), 3).map(index), Some(0));
        assert!(choose(&candidates(&[]), 3).is_none());
    }
}
