//! Weighted round robin. It is exact because all workers share one counter.
//!
//! With equal weights, any run of picks gives each of n candidates the same number, give or take
//! one. With different weights each round gives each its weight, and spreads its turns over the
//! round; [`Candidates::in_turn`] says how.

use super::candidates::{Candidate, Candidates, Turns};

/// The next candidate in turn. Without candidates, returns `None` and consumes no turn.
pub(super) fn choose<'c>(candidates: &'c Candidates, turns: &Turns) -> Option<&'c Candidate> {
    candidates.in_turn(turns)
}

#[cfg(test)]
mod tests {
    use std::thread;

    use proptest::prelude::*;

    use super::super::candidates::tests::{candidates, index};
    use super::*;

    fn counts(candidates: &Candidates, turns: &Turns, window: usize) -> Vec<usize> {
        let mut counts = vec![0usize; candidates.len()];
        for _ in 0..window {
            counts[index(choose(candidates, turns).unwrap())] += 1;
        }
        counts
    }

    #[test]
    fn nothing_is_chosen_without_candidates() {
        let turns = Turns::default();
        assert!(choose(&candidates(&[]), &turns).is_none());
        assert_eq!(turns.next(), 0);
    }

    #[test]
    fn the_turns_of_a_heavy_candidate_are_spread() {
        let (candidates, turns) = (candidates(&[100, 100, 300]), Turns::default());
        let picks = (0..10).map(|_| index(choose(&candidates, &turns).unwrap()));
        assert_eq!(picks.collect::<Vec<_>>(), [0, 2, 1, 2, 2, 0, 2, 1, 2, 2]);
    }

    #[test]
    fn weightless_candidates_share_what_nobody_else_can_take() {
        let turns = Turns::default();
        assert_eq!(counts(&candidates(&[0, 0]), &turns, 10), [5, 5]);
        let with_another = candidates(&[0, 7, 0]);
        assert!((0..10).all(|_| index(choose(&with_another, &turns).unwrap()) == 1));
    }

    proptest! {
        #[test]
        fn any_window_of_turns_is_spread_to_within_one(
            number in 1usize..20,
            before in 0usize..100,
            window in 0usize..500,
        ) {
            let (candidates, turns) = (candidates(&vec![100; number]), Turns::default());
            counts(&candidates, &turns, before);
            let counts = counts(&candidates, &turns, window);
            let most = counts.iter().max().unwrap();
            let least = counts.iter().min().unwrap();
            prop_assert!(most - least <= 1, "{counts:?}");
        }

        #[test]
        fn a_round_gives_each_its_weight_whatever_turn_it_begins_at(
            expected in prop::collection::vec(1usize..40, 1..8),
            before in 0usize..100,
        ) {
            let weights: Vec<u64> = expected.iter().map(|weight| *weight as u64).collect();
            let (candidates, turns) = (candidates(&weights), Turns::default());
            counts(&candidates, &turns, before);
            let counts = counts(&candidates, &turns, expected.iter().sum());
            prop_assert_eq!(counts, expected);
        }

        #[test]
        fn shares_are_within_one_percent_of_the_weights_after_ten_thousand_turns(
            weights in prop::collection::vec(1u64..=6_553_500, 2..6),
        ) {
            const TURNS: u32 = 10_000;
            let total: u64 = weights.iter().sum();
            let counts = counts(&candidates(&weights), &Turns::default(), TURNS as usize);
            for (count, weight) in counts.iter().zip(&weights) {
                let expected = f64::from(TURNS) * *weight as f64 / total as f64;
                let off = (*count as f64 - expected).abs();
                prop_assert!(off <= f64::from(TURNS) / 100.0, "{weights:?}: {counts:?}");
            }
        }
    }

    #[test]
    fn threads_that_share_the_counter_spread_exactly() {
        let (candidates, turns) = (candidates(&[100; 3]), Turns::default());
        let chosen = || {
            thread::scope(|scope| {
                let counted = || counts(&candidates, &turns, 3_000);
                let threads: Vec<_> = (0..4).map(|_| scope.spawn(counted)).collect();
                let counts = threads.into_iter().map(|thread| thread.join().unwrap());
                counts.fold([0; 3], |sum, counts| {
                    [0, 1, 2].map(|index| sum[index] + counts[index])
                })
            })
        };
        assert_eq!(chosen(), [4_000; 3]);
    }
}
