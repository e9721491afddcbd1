//! Bounds the cost of the inspections on a large host, without delaying the look at an operator's change. No IO.
//!
//! Each sample is paid for with a pause. A sample for a signalled change may come before the pauses of earlier ones are over.

use std::time::Duration;

use tokio::time::Instant;

/// The pause is this many times as long as a sample took.
const IDLE_RATIO: u32 = 100;
/// This also bounds the pauses that signalled changes may owe.
const PAUSE_MAX: Duration = Duration::from_secs(600);
const UNWATCHED_PAUSE_MAX: Duration = Duration::from_secs(30);

/// Why the app needs another sample.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Reason {
    /// A standby may become the writer at any time.
    MayHaveStarted,
    /// A sample starts the scans of the disks, which have their own pauses.
    ScanDue,
    /// The units or the crontabs have changed.
    HostChanged,
    /// The app's processes, files or settings have changed.
    AppChanged,
    /// Without the watcher, only the samples and their scans show a write.
    Unwatched,
    LastFailed,
    /// The operator may have corrected what was reported.
    OpenFinding,
    AppActive,
}

#[derive(Debug)]
pub(crate) struct Pacing {
    ended: Instant,
    took: Duration,
    pause: Duration,
    /// When the pauses of all samples would be over.
    paid: Instant,
}

impl Pacing {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            ended: now,
            took: Duration::ZERO,
            pause: Duration::ZERO,
            paid: now,
        }
    }

    pub(crate) fn allows(&self, reason: Reason, now: Instant) -> bool {
        let rested = now - self.ended;
        rested >= self.pause
            || match reason {
                Reason::MayHaveStarted | Reason::ScanDue => true,
                Reason::HostChanged | Reason::AppChanged => self.paid < now + PAUSE_MAX,
                Reason::Unwatched => rested >= UNWATCHED_PAUSE_MAX,
                Reason::LastFailed | Reason::OpenFinding | Reason::AppActive => false,
            }
    }

    pub(crate) fn record(&mut self, began: Instant, ended: Instant) {
        // One slow sample, such as the first, which asks systemd about every unit, delays no other.
        let before = std::mem::replace(&mut self.took, ended - began);
        self.pause = (self.took.min(before) * IDLE_RATIO).min(PAUSE_MAX);
        self.ended = ended;
        self.paid = self.paid.clamp(ended, ended + PAUSE_MAX) + self.pause;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The times of the samples in ten hours, if each takes a second.
    fn samples(reason: Reason) -> Vec<u64> {
        let start = Instant::now();
        let mut pacing = Pacing::new(start);
        let mut times = Vec::new();
        for second in (0..36_000).step_by(10) {
            let now = start + Duration::from_secs(second);
            if pacing.allows(reason, now) {
                pacing.record(now, now + Duration::from_secs(1));
                times.push(second);
            }
        }
        times
    }

    #[test]
    fn changes_are_inspected_at_once_and_endless_ones_take_a_hundredth_of_the_time() {
        assert_eq!(samples(Reason::AppActive)[..3], [0, 10, 120]);
        let changes = samples(Reason::HostChanged);
        assert_eq!(changes[..6], [0, 10, 20, 30, 40, 50]);
        assert!(changes.len() < 370, "{}", changes.len());
    }
}
