//! The timing of periodic work.
//!
//! Waking a thread costs more than most periodic checks. So all periods are counted from one moment, and loops whose
//! periods are equal, or multiples of each other, share their wake-ups. That moment differs between processes.
//!
//! A tick comes after *at most* its period. A backoff, or any other least delay, needs an ordinary sleep.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, Sleep, Timeout, sleep, timeout};

/// How often a loop that waits for signals looks anyway. It bounds the effect of a failed read or a missed signal.
pub const SAFETY_INTERVAL: Duration = Duration::from_secs(10);

static ORIGIN: LazyLock<std::time::Instant> = LazyLock::new(std::time::Instant::now);

/// The time until the next tick of this period.
pub fn remaining(period: Duration) -> Duration {
    let origin = Instant::from_std(*ORIGIN);
    remaining_after(origin.elapsed(), period)
}

/// Waits for the next tick of this period.
pub fn tick(period: Duration) -> Sleep {
    sleep(remaining(period))
}

/// Waits for `signal`, but no longer than for the next tick of this period.
pub fn until_tick<F: Future>(period: Duration, signal: F) -> Timeout<F> {
    timeout(remaining(period), signal)
}

fn remaining_after(age: Duration, period: Duration) -> Duration {
    let passed = age.as_nanos().checked_rem(period.as_nanos()).unwrap_or(0);
    period - Duration::from_nanos_u128(passed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tick_is_the_next_multiple_of_its_period() {
        let ms = Duration::from_millis;
        for (age, period, expected) in [
            (0, 250, 250),
            (4900, 250, 100),
            (4900, 5000, 100),
            (5000, 1000, 1000),
            (7, 0, 0),
        ] {
            assert_eq!(remaining_after(ms(age), ms(period)), ms(expected));
        }
        assert_eq!(remaining_after(ms(1), Duration::MAX), Duration::MAX - ms(1));
    }
}
