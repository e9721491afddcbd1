//! Decides when a wait for the agent speaks, and when it ends. No IO.
//!
//! A copy of the cluster's data may take hours, so the wait has no fixed limit. It ends once the disks stop filling.

use std::time::{Duration, Instant};

const STALL_MAX: Duration = Duration::from_secs(300);
/// Less growth than this may be that of a log.
const PROGRESS_MIN: u64 = 8 << 20;
const FIRST_REPORT: Duration = Duration::from_secs(5);
const REPORT_INTERVAL: Duration = Duration::from_secs(15);

pub(super) struct Waiting {
    report_at: Instant,
    /// The bytes in use at the last progress, and its time.
    progress: Option<(u64, Instant)>,
}

impl Waiting {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            report_at: now + FIRST_REPORT,
            progress: None,
        }
    }

    pub(super) fn is_report_due(&mut self, now: Instant) -> bool {
        let is_due = now >= self.report_at;
        if is_due {
            self.report_at = now + REPORT_INTERVAL;
        }
        is_due
    }

    /// A copy that fails and begins again makes the disks shrink and grow, which is no progress beyond its best.
    pub(super) fn is_stalled(&mut self, used_bytes: u64, now: Instant) -> bool {
        let (best, at) = *self.progress.get_or_insert((used_bytes, now));
        if used_bytes >= best + PROGRESS_MIN {
            self.progress = Some((used_bytes, now));
            return false;
        }
        now.duration_since(at) > STALL_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_ends_only_when_nothing_arrives_any_more() {
        let began = Instant::now();
        let mut waiting = Waiting::new(began);
        for round in 0..10 {
            let now = began + STALL_MAX * round;
            assert!(!waiting.is_stalled(u64::from(round) * PROGRESS_MIN, now));
            assert_eq!(waiting.is_report_due(now), round > 0);
            assert!(!waiting.is_report_due(now));
        }
        assert!(!waiting.is_stalled(0, began + STALL_MAX * 10));
        assert!(waiting.is_stalled(9 * PROGRESS_MIN, began + STALL_MAX * 11));
    }
}
