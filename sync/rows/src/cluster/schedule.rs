//! When the worker polls the outbox and does its periodic work. Time is passed in.

use std::time::{Duration, Instant};

/// The outbox is polled more often while it has had entries that no proxied request announced.
const POLL_ACTIVE: Duration = Duration::from_millis(1);
pub(super) const POLL_IDLE: Duration = Duration::from_millis(20);
/// An empty poll scans the entries of open transactions, and deleted ones that are not yet purged. After a
/// bulk change, the interval is stretched so that this takes a fifth of the time, up to a limit.
const POLL_STRETCH: u32 = 5;
const POLL_STRETCHED_MAX: Duration = Duration::from_millis(250);
const ACTIVE_PERIOD: Duration = Duration::from_secs(1);
/// A drain of more entries ends that period.
const STREAM_ENTRIES: u64 = 3;
/// An unrequested change after this long without one starts with a schema inspection.
const QUIET: Duration = Duration::from_millis(100);

pub(super) struct Schedule {
    pub(super) inspection: Periodic,
    pub(super) upkeep: Periodic,
    pub(super) polled: Instant,
    /// The duration of the last poll, if it found nothing.
    pub(super) empty_poll: Duration,
    last_change: Instant,
    active_until: Instant,
}

/// Work at an interval, stretched so that it takes at most a fortieth of the time.
pub(super) struct Periodic {
    interval: Duration,
    pub(super) due: Instant,
}

impl Schedule {
    pub(super) fn new(now: Instant) -> Self {
        let every = |interval| Periodic { interval, due: now };
        Self {
            inspection: every(Duration::from_millis(500)),
            upkeep: every(Duration::from_secs(1)),
            polled: now,
            empty_poll: Duration::ZERO,
            last_change: now,
            active_until: now,
        }
    }

    pub(super) fn poll_interval(&self, now: Instant) -> Duration {
        let usual = if now < self.active_until {
            POLL_ACTIVE
        } else {
            POLL_IDLE
        };
        (self.empty_poll * POLL_STRETCH).clamp(usual, POLL_STRETCHED_MAX)
    }

    /// Notes that the outbox has entries, and whether a proxied request announced them.
    pub(super) fn note_change(&mut self, requested: bool, now: Instant) {
        // Writes that start on their own are often those of a migration.
        if !requested && now > self.last_change + QUIET {
            self.inspection.due = now;
        }
        self.empty_poll = Duration::ZERO;
        self.last_change = now;
        self.active_until = if requested { now } else { now + ACTIVE_PERIOD };
    }

    /// Under a stream of writes, fewer and larger drains cost the application less.
    pub(super) fn note_drain(&mut self, entries: u64, now: Instant) {
        if entries > STREAM_ENTRIES {
            self.active_until = now;
        }
    }
}

impl Periodic {
    pub(super) fn start(&self, now: Instant) -> Option<Instant> {
        Some(now).filter(|now| *now >= self.due)
    }

    pub(super) fn finish(&mut self, began: Instant, now: Instant) {
        self.due = now + ((now - began) * 40).clamp(self.interval, self.interval * 5);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_slow_empty_polls_stretch_the_interval() {
        let now = Instant::now();
        let mut schedule = Schedule::new(now);
        for (took, interval) in [(1, 20), (30, 150), (9_000, 250)] {
            schedule.empty_poll = Duration::from_millis(took);
            assert_eq!(schedule.poll_interval(now).as_millis(), interval);
        }
        schedule.note_change(false, now);
        assert_eq!(schedule.poll_interval(now), POLL_ACTIVE);
    }
}
