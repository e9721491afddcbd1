//! The judge under simulated traffic, and selectors.

use std::collections::BTreeMap;
use std::time::Duration;

use basic_agent_types::migration::MigrationStart;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::judge::{CanaryAnalysis, Round, Sample, Verdict};
use super::record::Criteria;
use super::selector::Selector;

/// The error rate, the usual latency in seconds, and the share of requests that take one second more.
type App = (f64, f64, f64);
const GOOD: App = (0.0, 0.02, 0.0);

/// Runs a default 5% step at 200 requests per second. Returns the verdict and the second in which it was reached.
fn step(seed: u64, old: App, new: impl Fn(u64) -> App) -> (Verdict, u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let criteria = Criteria::of(&MigrationStart::default()).unwrap();
    let mut judge = CanaryAnalysis::default();
    for elapsed in (1..2_000).map(|round| Duration::from_millis(500) * round) {
        let mut round = Round::default();
        for _ in 0..100 {
            let (sum, (errors, usual, slow)) = if random.random_bool(0.05) {
                (&mut round.added.to, new(elapsed.as_secs()))
            } else {
                (&mut round.added.from, old)
            };
            let seconds = usual + f64::from(random.random_bool(slow));
            sum.add(Sample {
                requests: 1,
                errors: random.random_bool(errors).into(),
                seconds,
                squares: seconds * seconds,
            });
        }
        if let verdict @ (Verdict::Pass | Verdict::Fail(_)) =
            judge.judge(&criteria, 5, elapsed, &round)
        {
            return (verdict, elapsed.as_secs());
        }
    }
    panic!("no verdict with seed {seed}");
}

#[test]
fn errors_or_latency_fail_within_ten_seconds_even_late_in_a_step() {
    for seed in 0..10 {
        for bad in [(1.0, 0.02, 0.0), (0.3, 0.02, 0.0), (0.0, 0.32, 0.0)] {
            for onset in [0, 45] {
                let outcome = step(seed, GOOD, |second| if second < onset { GOOD } else { bad });
                assert!(
                    matches!(outcome, (Verdict::Fail(_), second) if second < onset + 10),
                    "seed {seed}: {outcome:?}"
                );
            }
        }
        assert!(
            matches!(step(seed, GOOD, |_| (0.05, 0.02, 0.0)).0, Verdict::Fail(_)),
            "seed {seed}"
        );
    }
}

#[test]
fn equally_noisy_groups_pass() {
    let noisy = (0.03, 0.02, 0.1);
    for seed in 0..50 {
        assert_eq!(step(seed, noisy, |_| noisy).0, Verdict::Pass, "seed {seed}");
    }
}

#[test]
fn a_server_matches_either_a_selector_or_its_complement() {
    let mut random = StdRng::seed_from_u64(1);
    let labels = BTreeMap::from([("a".to_owned(), "蓝".to_owned())]);
    for _ in 0..10_000 {
        let text: String = (0..random.random_range(0..6))
            .map(|_| ['a', '蓝', '=', ',', '!', ' ', '\n'][random.random_range(0..7)])
            .collect();
        if let Ok(selector) = Selector::parse(&text) {
            assert_ne!(
                selector.matches("a", &labels),
                selector.others().matches("a", &labels),
                "{text:?}"
            );
            assert_eq!(selector.others().others(), selector);
        }
    }
}
