//! When to renew, and when to retry. No IO; times are milliseconds since 1970.
//!
//! The renewal time and the longest backoff are those that Let's Encrypt recommends.

use std::time::Duration;

use basic_agent_cluster::outbound::retry::RetryPolicy;
use basic_agent_config::Printable;
use basic_agent_types::duration_ms;

use crate::https::store::{Attempt, Progress};

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);
/// A retry resumes the same order, so it uses up no limit.
const AFTER_OUTAGE: RetryPolicy = RetryPolicy::unlimited(Duration::from_secs(5), HOUR);
/// At most 5 attempts in the first hour, which is Let's Encrypt's limit of failed validations.
const AFTER_REFUSAL: RetryPolicy = RetryPolicy::unlimited(Duration::from_secs(120), DAY);
/// The longest window of Let's Encrypt's limits.
pub(crate) const RETRY_AFTER_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
/// After this many refusals the backoff is kept even if the cause seems gone, to stay near that limit.
const EARLY_RETRIES_MAX: u32 = 3;
const MESSAGE_CHARS_MAX: usize = 500;

/// Why an attempt to get a certificate failed.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Failure {
    pub(crate) message: String,
    /// The authority has rejected something, as opposed to not responding.
    pub(crate) is_refusal: bool,
    /// The delay that the authority asked for; zero if none.
    pub(crate) retry_after: Duration,
    /// For a failed validation, the nodes that did not serve the domain.
    pub(crate) unready: Vec<String>,
}

impl Failure {
    pub(crate) fn outage(message: impl Into<String>) -> Self {
        let message: String = message.into().chars().take(MESSAGE_CHARS_MAX).collect();
        Self {
            message: Printable::plain(&message).to_string(),
            is_refusal: false,
            retry_after: Duration::ZERO,
            unready: Vec::new(),
        }
    }

    pub(crate) fn refusal(message: impl Into<String>) -> Self {
        Self {
            is_refusal: true,
            ..Self::outage(message)
        }
    }
}

/// When a third of the lifetime is left, or half of a lifetime under 10 days.
///
/// It counts from the receipt, so that a backdated certificate is not due at once.
pub(crate) fn renewal(received: u64, expires: u64) -> u64 {
    let lifetime = expires.saturating_sub(received);
    let parts = if lifetime < duration_ms(10 * DAY) {
        2
    } else {
        3
    };
    expires - lifetime / parts
}

/// Counts a failure and sets the time of the next attempt.
pub(crate) fn back_off(attempt: &mut Attempt, failure: &Failure, now: u64) {
    let (count, policy) = match failure.is_refusal {
        true => (&mut attempt.refusals, AFTER_REFUSAL),
        false => (&mut attempt.outages, AFTER_OUTAGE),
    };
    *count = count.saturating_add(1);
    let asked = failure.retry_after.min(RETRY_AFTER_MAX);
    attempt.not_before = now + duration_ms(policy.backoff(*count).max(asked));
    attempt.error = Some(failure.message.clone());
    attempt.unready.clear();
    if attempt.refusals <= EARLY_RETRIES_MAX {
        attempt.unready.clone_from(&failure.unready);
    }
}

impl Progress {
    /// When the next attempt may begin.
    pub(crate) fn due(&self) -> u64 {
        match (&self.attempt, &self.issued) {
            (Some(attempt), _) => attempt.not_before,
            (None, Some(issued)) => renewal(issued.received, issued.expires),
            (None, None) => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_begins_with_a_third_left_or_half_of_a_short_life() {
        let day = duration_ms(DAY);
        assert_eq!(renewal(day, 91 * day), 61 * day);
        assert_eq!(renewal(day, 7 * day), 4 * day);
        assert_eq!(renewal(7 * day, day), day);
    }

    #[test]
    fn refusals_stay_within_five_an_hour_and_never_stop() {
        let (mut attempt, mut times) = (Attempt::default(), vec![0]);
        for _ in 0..100 {
            let now = attempt.not_before;
            back_off(&mut attempt, &Failure::refusal("no"), now);
            assert!(attempt.not_before - now <= duration_ms(DAY) * 3 / 2);
            times.push(attempt.not_before);
        }
        assert!(
            times
                .windows(6)
                .all(|six| six[5] - six[0] > duration_ms(HOUR))
        );
    }

    #[test]
    fn retry_after_is_honoured_up_to_a_week() {
        for (asked, waited) in [(2 * DAY, 2 * DAY), (Duration::MAX, RETRY_AFTER_MAX)] {
            let (mut attempt, mut failure) = (Attempt::default(), Failure::outage("busy"));
            failure.retry_after = asked;
            back_off(&mut attempt, &failure, 0);
            assert_eq!(attempt.not_before, duration_ms(waited));
        }
    }
}
