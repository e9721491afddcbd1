//! Exponential backoff, without a clock or jitter.

use std::time::Duration;

/// A delay that doubles up to a maximum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    doublings: u32,
}

impl Backoff {
    /// Starts at `min`. No delay exceeds `max`, not even the first.
    pub const fn new(min: Duration, max: Duration) -> Self {
        Self {
            min,
            max,
            doublings: 0,
        }
    }

    /// The current delay.
    pub fn delay(&self) -> Duration {
        self.delay_after(self.doublings)
    }

    /// The delay after this many doublings, for a caller that counts its failures itself.
    pub fn delay_after(&self, doublings: u32) -> Duration {
        let factor = 1 << doublings.min(31);
        self.min.saturating_mul(factor).min(self.max)
    }

    /// Returns the current delay, and doubles the next.
    pub fn advance(&mut self) -> Duration {
        let delay = self.delay();
        self.double();
        delay
    }

    /// Doubles the delay.
    pub fn double(&mut self) {
        self.doublings = self.doublings.saturating_add(1);
    }

    /// Returns to the minimum.
    pub fn reset(&mut self) {
        self.doublings = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_the_maximum_until_it_is_reset() {
        let mut backoff = Backoff::new(Duration::from_secs(3), Duration::from_secs(20));
        let delays = [(); 5].map(|()| backoff.advance().as_secs());
        assert_eq!(delays, [3, 6, 12, 20, 20]);
        backoff.reset();
        assert_eq!(backoff.delay(), Duration::from_secs(3));
    }

    #[test]
    fn no_count_of_failures_overflows() {
        let backoff = Backoff::new(Duration::MAX / 2, Duration::MAX);
        assert_eq!(backoff.delay_after(u32::MAX), Duration::MAX);
    }
}
