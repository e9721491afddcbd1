//! Retry policy for any kind of delivery.
//!
//! Tracks the attempt count of one delivery, without a clock or IO. From an attempt's outcome and a random number
//! it returns [`Next`]: done, retry after a delay, or fail. A transient failure ([`Failure::Passing`]) is retried
//! up to the limit of the [`RetryPolicy`]. A permanent one ([`Failure::Lasting`]) ends the delivery immediately.
//!
//! The backoff doubles up to a maximum, to relieve an overloaded target. Up to 50% jitter is added so that
//! simultaneous failures do not retry together. It is never subtracted, so the configured delay is a minimum.

use std::time::Duration;

use basic_os::backoff::Backoff;

/// The retry limit and backoff.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetryPolicy {
    /// Maximum number of retries, not counting the first attempt.
    pub retries: u32,
    /// The backoff before the first retry.
    pub interval: Duration,
    /// The maximum backoff, before jitter.
    pub longest: Duration,
}

/// How an attempt failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// A transient failure: a retry may succeed.
    Passing,
    /// A permanent failure: no retry can succeed.
    Lasting,
}

/// What to do after an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    /// The delivery succeeded.
    Done,
    /// Retry after this delay.
    RetryAfter(Duration),
    /// The delivery has failed for good.
    GiveUp,
}

/// The retry state of one delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Delivery {
    policy: RetryPolicy,
    attempts: u32,
}

impl RetryPolicy {
    /// A policy without a limit on retries.
    pub const fn unlimited(interval: Duration, longest: Duration) -> Self {
        Self {
            retries: u32::MAX,
            interval,
            longest,
        }
    }

    /// [`RetryPolicy::delay`] with jitter from the system's random source.
    pub fn backoff(&self, retry: u32) -> Duration {
        self.delay(retry, getrandom::u64().unwrap_or_default())
    }

    /// The backoff before retry number `retry`, counted from 1. `random` must be uniform over all
    /// of `u64`.
    pub fn delay(&self, retry: u32, random: u64) -> Duration {
        let backoff = Backoff::new(self.interval, self.longest.max(self.interval));
        let delay = backoff.delay_after(retry.saturating_sub(1));
        // An `f64` has 53 bits of precision.
        let part = (random >> 11) as f64 / (1_u64 << 53) as f64;
        delay.saturating_add(delay.mul_f64(part / 2.0))
    }
}

impl Failure {
    /// Classifies the status of an HTTP response.
    ///
    /// # Errors
    /// The failure, which is transient for a server error or a status that asks for a later retry.
    pub fn of_http_status(status: u16) -> Result<(), Failure> {
        match status {
            200..=299 => Ok(()),
            408 | 425 | 429 | 500..=599 => Err(Failure::Passing),
            _ => Err(Failure::Lasting),
        }
    }
}

impl Delivery {
    /// Resumes a delivery after `attempts` earlier attempts.
    pub fn new(policy: RetryPolicy, attempts: u32) -> Self {
        Self { policy, attempts }
    }

    /// The number of completed attempts.
    pub fn attempts(&self) -> u32 {
        self.attempts
    }

    /// Records an attempt's outcome, and returns what to do next.
    pub fn ended(&mut self, outcome: Result<(), Failure>, random: u64) -> Next {
        self.attempts = self.attempts.saturating_add(1);
        match outcome {
            Ok(()) => Next::Done,
            Err(Failure::Passing) if self.attempts <= self.policy.retries => {
                Next::RetryAfter(self.policy.delay(self.attempts, random))
            }
            Err(Failure::Passing | Failure::Lasting) => Next::GiveUp,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn policy() -> RetryPolicy {
        RetryPolicy {
            retries: 3,
            interval: Duration::from_secs(5),
            longest: Duration::from_secs(300),
        }
    }

    /// Delivers to a target with scripted responses. Returns the number of successes, the delays
    /// and the final result.
    fn deliver(policy: RetryPolicy, script: &[u16]) -> (usize, Vec<Duration>, Next) {
        let mut delivery = Delivery::new(policy, 0);
        let (mut taken, mut delays) = (0, Vec::new());
        for status in script {
            let outcome = Failure::of_http_status(*status);
            taken += usize::from(outcome.is_ok());
            match delivery.ended(outcome, 0) {
                Next::RetryAfter(delay) => delays.push(delay),
                end => return (taken, delays, end),
            }
        }
        panic!("the script ends before the delivery: {delays:?}");
    }

    #[test]
    fn after_500_and_500_a_200_is_delivered_once_with_two_retries() {
        let seconds = |seconds: &[u64]| seconds.iter().map(|s| Duration::from_secs(*s)).collect();
        let delivered = deliver(policy(), &[500, 500, 200, 200]);
        assert_eq!(delivered, (1, seconds(&[5, 10]), Next::Done));
        let failed = deliver(policy(), &[503, 429, 500, 500, 200]);
        assert_eq!(failed, (0, seconds(&[5, 10, 20]), Next::GiveUp));
        let refused = deliver(policy(), &[500, 400, 200]);
        assert_eq!(refused, (0, seconds(&[5]), Next::GiveUp));
        let never = RetryPolicy {
            retries: 0,
            ..policy()
        };
        assert_eq!(deliver(never, &[500, 200]), (0, vec![], Next::GiveUp));
    }

    #[test]
    fn attempts_before_a_restart_count() {
        let mut delivery = Delivery::new(policy(), 3);
        assert_eq!(delivery.ended(Err(Failure::Passing), 0), Next::GiveUp);
        assert_eq!(delivery.attempts(), 4);
    }

    proptest! {
        #[test]
        fn a_delay_is_between_the_interval_and_one_and_a_half_times_the_maximum(
            interval_ms in 1u64..400_000, longest_ms in 1u64..400_000, retry: u32, random: u64,
        ) {
            let policy = RetryPolicy {
                retries: 3,
                interval: Duration::from_millis(interval_ms),
                longest: Duration::from_millis(longest_ms),
            };
            let delay = policy.delay(retry, random);
            let longest = policy.longest.max(policy.interval);
            prop_assert!(policy.interval <= delay && delay <= longest + longest / 2, "{delay:?}");
        }

        #[test]
        fn delays_do_not_shrink_for_the_same_jitter(retry in 1u32..40, random: u64) {
            prop_assert!(policy().delay(retry, random) <= policy().delay(retry + 1, random));
        }

        #[test]
        fn every_failure_sequence_ends_within_the_retry_limit(
            retries in 0u32..20, lasting_at in proptest::option::of(0usize..25), random: u64,
        ) {
            let policy = RetryPolicy { retries, ..policy() };
            let mut delivery = Delivery::new(policy, 0);
            let mut seen = 0;
            loop {
                let lasting = lasting_at == Some(seen as usize);
                let failure = if lasting { Failure::Lasting } else { Failure::Passing };
                match delivery.ended(Err(failure), random) {
                    Next::RetryAfter(_) => seen += 1,
                    end => {
                        prop_assert_eq!(end, Next::GiveUp);
                        break;
                    }
                }
            }
            let expected = lasting_at.map_or(retries, |at| retries.min(u32::try_from(at).unwrap()));
            prop_assert_eq!(seen, expected);
        }
    }
}
