//! Retries for any kind of delivery.
//!
//! [`RetryPolicy::after_failure`] decides, without a clock or IO, whether a failed attempt is repeated and when. A
//! transient failure ([`Failure::Passing`]) is retried up to the policy's limit. A permanent one
//! ([`Failure::Lasting`]) ends the delivery immediately.
//!
//! [`RetryPolicy::deliver`] is the loop around that decision, for a request that waits in memory. A caller that stores
//! its attempts, or shares a circuit breaker between its requests, schedules the retries itself.
//!
//! The backoff doubles up to a maximum, to relieve an overloaded target. Up to 50% jitter is added so that
//! simultaneous failures do not retry together. It is never subtracted, so the configured delay is a minimum.

use std::time::Duration;

use basic_os::backoff::Backoff;
use tokio::time::sleep;

use crate::outbound::Error;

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

impl RetryPolicy {
    /// A policy without a limit on retries.
    pub const fn unlimited(interval: Duration, longest: Duration) -> Self {
        Self {
            retries: u32::MAX,
            interval,
            longest,
        }
    }

    /// Repeats `attempt` until it succeeds, the policy gives up, or the delays add up to `wait_max`. A `Retry-After`
    /// lengthens a delay. `on_retry` gets each error that is followed by a retry.
    pub async fn deliver<T, F: Future<Output = Result<T, Error>>>(
        &self,
        wait_max: Duration,
        attempt: impl Fn() -> F,
        on_retry: impl Fn(&Error),
    ) -> Result<T, Error> {
        let mut attempts = 0_u32;
        let mut waited = Duration::ZERO;
        loop {
            let error = match attempt().await {
                Err(error) if waited < wait_max => error,
                result => return result,
            };
            attempts = attempts.saturating_add(1);
            let Some(backoff) = self.after_failure(error.failure, attempts, jitter()) else {
                return Err(error);
            };
            on_retry(&error);
            let delay = backoff.max(error.retry_after);
            sleep(delay).await;
            waited += delay;
        }
    }

    /// The backoff before the next attempt, or `None` if the delivery has failed for good. `attempts` includes the one
    /// that has just failed.
    pub fn after_failure(&self, failure: Failure, attempts: u32, random: u64) -> Option<Duration> {
        let is_retried = failure == Failure::Passing && attempts <= self.retries;
        is_retried.then(|| self.delay(attempts, random))
    }

    /// [`RetryPolicy::delay`] with jitter from the system's random source.
    pub fn backoff(&self, retry: u32) -> Duration {
        self.delay(retry, jitter())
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

/// A random number for the jitter. If the system's random source fails, the backoff merely has no jitter.
pub fn jitter() -> u64 {
    getrandom::u64().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use proptest::prelude::*;

    use super::*;

    fn policy() -> RetryPolicy {
        RetryPolicy {
            retries: 3,
            interval: Duration::from_secs(5),
            longest: Duration::from_secs(300),
        }
    }

    /// Delivers to a target with scripted statuses. Returns whether that has succeeded, and the number of attempts.
    async fn deliver(retries: u32, script: &[u16]) -> (bool, usize) {
        let policy = RetryPolicy {
            retries,
            interval: Duration::from_millis(1),
            longest: Duration::ZERO,
        };
        let attempts = Cell::new(0);
        let attempt = || {
            let status = script[attempts.replace(attempts.get() + 1)];
            let outcome = Failure::of_http_status(status);
            ready(outcome.map_err(|failure| Error::new(failure, "refused")))
        };
        let outcome = policy.deliver(Duration::MAX, attempt, |_| {}).await;
        (outcome.is_ok(), attempts.get())
    }

    #[tokio::test]
    async fn a_delivery_ends_with_a_success_a_permanent_failure_or_its_last_retry() {
        assert_eq!(deliver(3, &[500, 500, 200, 200]).await, (true, 3));
        assert_eq!(deliver(3, &[503, 429, 500, 500, 200]).await, (false, 4));
        assert_eq!(deliver(3, &[500, 400, 200]).await, (false, 2));
        assert_eq!(deliver(0, &[500, 200]).await, (false, 1));
    }

    #[test]
    fn the_backoff_doubles_until_the_retries_are_used_up() {
        let backoffs = [1, 2, 3, 4].map(|attempts| {
            let backoff = policy().after_failure(Failure::Passing, attempts, 0);
            backoff.as_ref().map(Duration::as_secs)
        });
        assert_eq!(backoffs, [Some(5), Some(10), Some(20), None]);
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
            let mut seen = 0_u32;
            loop {
                let lasting = lasting_at == Some(seen as usize);
                let failure = if lasting { Failure::Lasting } else { Failure::Passing };
                if policy.after_failure(failure, seen + 1, random).is_none() {
                    break;
                }
                seen += 1;
            }
            let expected = lasting_at.map_or(retries, |at| retries.min(u32::try_from(at).unwrap()));
            prop_assert_eq!(seen, expected);
        }
    }
}
