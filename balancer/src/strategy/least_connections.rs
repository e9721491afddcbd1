//! Weighted least connections.
//!
//! The load is (requests in flight + 1) / weight, which includes this request. An idle endpoint has
//! zero load regardless of weight, because none would respond sooner. This keeps sequential traffic
//! from all going to the highest weight.
//!
//! Ties go to the endpoint that is due first. Each request postpones its endpoint's next turn, by
//! less for higher weights (stride scheduling: Waldspurger and Weihl, 1995). This evens out shares
//! under steady traffic, which would otherwise keep finding the same endpoints idle.

use super::candidates::{Candidate, Candidates, Due};

/// The least loaded candidate; `None` if there are none. `clock` is the scheduler's virtual time.
pub(super) fn choose<'c>(candidates: &'c Candidates, clock: &Due) -> Option<&'c Candidate> {
    let now = clock.get();
    let mut best: Option<(f64, f64, &Candidate)> = None;
    for one in candidates.iter() {
        let load = load(one);
        if best.is_some_and(|(least, ..)| load > least) {
            continue;
        }
        // An endpoint that was busy or absent does not catch up on missed turns.
        let due = one.entry.learned.due.get().max(now);
        if best.is_none_or(|(least, first, _)| load < least || due < first) {
            best = Some((load, due, one));
        }
    }
    let (_, due, chosen) = best?;
    clock.set(due);
    let spacing = candidates.length() as f64 / chosen.weight as f64;
    chosen.entry.learned.due.set(due + spacing);
    Some(chosen)
}

pub(super) fn load(candidate: &Candidate) -> f64 {
    match candidate.in_flight() {
        0 => 0.0,
        in_flight => (in_flight + 1) as f64 / candidate.weight as f64,
    }
}

#[cfg(test)]
mod tests {
    use super::super::candidates::tests::{candidates, index, load};
    use super::*;

    #[test]
    fn the_least_loaded_endpoint_for_its_weight_is_chosen() {
        let candidates = candidates(&[100, 100, 300]);
        load(&candidates, 0, 2);
        load(&candidates, 1, 1);
        load(&candidates, 2, 4);
        // 3/100, 2/100 and 5/300.
        let clock = Due::default();
        assert_eq!(choose(&candidates, &clock).map(index), Some(2));
        load(&candidates, 2, 2);
        assert_eq!(choose(&candidates, &clock).map(index), Some(1));
    }

    #[test]
    fn idle_endpoints_share_by_weight() {
        let (candidates, clock) = (candidates(&[100, 100, 300]), Due::default());
        let mut counts = [0usize; 3];
        for _ in 0..1_000 {
            counts[index(choose(&candidates, &clock).unwrap())] += 1;
        }
        assert!(counts[0].abs_diff(200) <= 2, "{counts:?}");
        assert!(counts[1].abs_diff(200) <= 2, "{counts:?}");
    }

    #[test]
    fn beside_a_busy_one_the_idle_share_evenly() {
        let (candidates, clock) = (candidates(&[1; 4]), Due::default());
        load(&candidates, 1, 1);
        let mut counts = [0usize; 4];
        for _ in 0..999 {
            counts[index(choose(&candidates, &clock).unwrap())] += 1;
        }
        assert_eq!(counts[1], 0);
        assert!(
            counts
                .iter()
                .all(|count| *count == 0 || count.abs_diff(333) <= 2),
            "{counts:?}"
        );
    }
}
