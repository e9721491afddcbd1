//! The retry budget: limits retries to a share of the traffic.
//!
//! A fixed number of retries multiplies the load on servers just when they are failing: with three
//! attempts each, an outage triples the traffic. A budget bounds retries by a share of recent
//! requests, so that an outage costs that share and no more; a small allowance permits retries
//! under low traffic. The idea is Finagle's, and tower's `retry::budget`.
//!
//! Time is divided into slots. A request deposits into the current slot, a retry withdraws from it,
//! and the balance is the sum over the last [`SLOTS`] slots plus the allowance. Time is passed in.
//! Each worker has its own budget.

use std::time::{Duration, Instant};

/// The number of slots in the window. More slots expire deposits more smoothly.
const SLOTS: usize = 10;

/// The cost of one retry. Deposits are fractions of this.
const REPEAT: i64 = 1_000;

/// The fraction of one worker's traffic that may be retries.
#[derive(Clone, Debug)]
pub struct BudgetConfig {
    /// Retries allowed per request in the window, from 0 (none) to 1,000. Default 0.2.
    pub share: f64,
    /// Retries per second that are allowed regardless of traffic. Default 10.
    pub per_second_min: u32,
    /// How far back requests count. Default 10 s; at least 10 ms.
    pub window: Duration,
}

impl Default for BudgetConfig {
    fn default() -> Self {
        Self {
            share: 0.2,
            per_second_min: 10,
            window: Duration::from_secs(10),
        }
    }
}

/// The retry budget of one worker.
#[derive(Debug)]
pub(crate) struct RetryBudget {
    deposit: i64,
    allowance: i64,
    slot_length: Duration,
    slots: [i64; SLOTS],
    current: usize,
    current_ends: Instant,
}

impl RetryBudget {
    pub(crate) fn new(now: Instant, config: &BudgetConfig) -> Self {
        let window = config.window.max(Duration::from_millis(10));
        let seconds = i64::try_from(window.as_secs().max(1)).unwrap_or(i64::MAX);
        Self {
            deposit: deposit_of(config.share),
            allowance: i64::from(config.per_second_min)
                .saturating_mul(seconds)
                .saturating_mul(REPEAT),
            slot_length: window / 10,
            slots: [0; SLOTS],
            current: 0,
            current_ends: now + window / 10,
        }
    }

    /// Credits the budget for one request.
    pub(crate) fn deposit(&mut self, now: Instant) {
        self.advance(now);
        let slot = &mut self.slots[self.current];
        *slot = slot.saturating_add(self.deposit);
    }

    /// Withdraws one retry, if the balance allows it.
    pub(crate) fn withdraw(&mut self, now: Instant) -> bool {
        self.advance(now);
        let saved = self
            .slots
            .iter()
            .fold(0i64, |sum, slot| sum.saturating_add(*slot));
        if saved.saturating_add(self.allowance) < REPEAT {
            return false;
        }
        self.slots[self.current] -= REPEAT;
        true
    }

    /// Clears the slots that have left the window.
    fn advance(&mut self, now: Instant) {
        for _ in 0..SLOTS {
            if now < self.current_ends {
                return;
            }
            self.current = (self.current + 1) % SLOTS;
            self.slots[self.current] = 0;
            self.current_ends += self.slot_length;
        }
        // The whole window has expired, so the next slot can start now.
        if self.current_ends <= now {
            self.current_ends = now + self.slot_length;
        }
    }
}

/// Converts a share to the deposit per request. NaN counts as zero.
#[expect(
    clippy::cast_possible_truncation,
    reason = "clamped to at most a million"
)]
fn deposit_of(share: f64) -> i64 {
    (share.clamp(0.0, 1_000.0) * REPEAT as f64).round() as i64
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn config(share: f64, per_second_min: u32) -> BudgetConfig {
        BudgetConfig {
            share,
            per_second_min,
            window: Duration::from_secs(10),
        }
    }

    fn withdrawals(budget: &mut RetryBudget, now: Instant) -> usize {
        (0..10_000).take_while(|_| budget.withdraw(now)).count()
    }

    #[test]
    fn an_idle_window_allows_the_minimum_of_retries() {
        let now = Instant::now();
        let mut budget = RetryBudget::new(now, &config(0.2, 10));
        assert_eq!(withdrawals(&mut budget, now), 100);
    }

    #[test]
    fn requests_earn_a_share_of_retries() {
        let now = Instant::now();
        let mut budget = RetryBudget::new(now, &config(0.2, 0));
        for _ in 0..1_000 {
            budget.deposit(now);
        }
        assert_eq!(withdrawals(&mut budget, now), 200);
    }

    #[test]
    fn the_window_forgets_both_requests_and_repeats() {
        let now = Instant::now();
        let mut budget = RetryBudget::new(now, &config(0.5, 1));
        for _ in 0..100 {
            budget.deposit(now);
        }
        assert_eq!(withdrawals(&mut budget, now), 60);
        for later in [10, 1_000_000] {
            let then = now + Duration::from_secs(later);
            assert_eq!(withdrawals(&mut budget, then), 10);
        }
    }

    #[test]
    fn a_nan_share_counts_as_zero() {
        assert_eq!(
            [
                deposit_of(f64::NAN),
                deposit_of(-1.0),
                deposit_of(f64::INFINITY)
            ],
            [0, 0, 1_000 * REPEAT]
        );
    }

    proptest! {
        /// Within one window, retries never exceed the allowance plus the share of requests.
        #[test]
        fn repeats_are_bounded_by_traffic(
            steps in prop::collection::vec((any::<bool>(), 0u64..100), 1..100),
            per_second_min in 0u32..3,
        ) {
            let mut now = Instant::now();
            let mut budget = RetryBudget::new(now, &config(0.25, per_second_min));
            let (mut requests, mut repeats) = (0u64, 0u64);
            for (is_request, wait) in steps {
                now += Duration::from_millis(wait);
                if is_request {
                    budget.deposit(now);
                    requests += 1;
                } else {
                    repeats += u64::from(budget.withdraw(now));
                }
            }
            prop_assert!(repeats * 4 <= u64::from(per_second_min) * 40 + requests);
        }
    }
}
