//! Approximate times of a replica's writes, for measuring peer lag.
//!
//! Storing a time for each write would cost as much as the writes. A mark holds one write's
//! sequence number and time; writes between two marks were made before the later one. When there
//! are too many marks, those whose removal leaves a gap that is small for its age are dropped.
//! Times are accurate to [`MARK_INTERVAL`] or a fraction of their age ([`PRECISION`]).

use std::collections::VecDeque;
use std::time::Duration;

use crate::model::Seq;

/// Minimum time between two marks.
const MARK_INTERVAL: Duration = Duration::from_millis(20);
/// Thinning never widens a gap beyond its age divided by this.
const PRECISION: u32 = 32;
/// Maximum number of marks. A year of continuous writing leaves fewer after thinning.
const MARKS_MAX: usize = 2048;

/// When the writes of one origin were made.
#[derive(Clone, Debug, Default)]
pub(super) struct WriteTimes {
    /// Ascending by sequence number and by time.
    write_times: VecDeque<(Seq, Duration)>,
}

impl WriteTimes {
    /// Records that write `seq`, which is higher than all previous ones, is made at `now`.
    pub(super) fn record(&mut self, seq: Seq, now: Duration) {
        let last = self.write_times.back();
        if last.is_some_and(|(_, at)| now < *at + MARK_INTERVAL) {
            return;
        }
        if self.write_times.len() >= MARKS_MAX {
            self.downsample(now);
        }
        self.write_times.push_back((seq, now));
    }

    fn downsample(&mut self, now: Duration) {
        let old = std::mem::take(&mut self.write_times);
        let mut kept: Option<Duration> = None;
        for (at, (seq, made)) in old.iter().enumerate() {
            let superfluous = kept.zip(old.get(at + 1)).is_some_and(|(kept, (_, next))| {
                next.saturating_sub(kept) <= now.saturating_sub(*next) / PRECISION
            });
            if !superfluous {
                kept = Some(*made);
                self.write_times.push_back((*seq, *made));
            }
        }
        if self.write_times.len() >= MARKS_MAX {
            self.write_times.pop_front();
        }
    }

    /// When write `seq` was made, or slightly earlier; `None` if it predates all marks.
    pub(super) fn at(&self, seq: Seq) -> Option<Duration> {
        let after = self.write_times.partition_point(|(mark, _)| *mark <= seq);
        let (_, at) = self.write_times.get(after.checked_sub(1)?)?;
        Some(*at)
    }

    /// Removes all marks, when sequence numbers restart.
    pub(super) fn clear(&mut self) {
        self.write_times.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A write a millisecond for three hours.
    #[test]
    fn write_times_have_a_bounded_relative_error_and_few_marks() {
        const WRITES: u64 = 3 * 3600 * 1000;
        let mut write_times = WriteTimes::default();
        for seq in 1..=WRITES {
            write_times.record(seq, Duration::from_millis(seq));
            assert!(write_times.write_times.len() <= MARKS_MAX);
        }
        for age in [0, 10, 1_000, 60_000, 3_600_000, WRITES - 1] {
            let made = Duration::from_millis(WRITES - age);
            let found = write_times.at(WRITES - age).unwrap();
            let off = made.checked_sub(found).expect("never too young");
            let bound = MARK_INTERVAL + Duration::from_millis(age) / PRECISION;
            assert!(off <= bound, "{age} ms ago: {off:?} off");
        }
    }

    #[test]
    fn writes_before_the_first_mark_have_no_time() {
        let mut write_times = WriteTimes::default();
        assert_eq!(write_times.at(1), None);
        write_times.record(5, Duration::from_secs(9));
        assert_eq!(write_times.at(4), None);
        assert_eq!(write_times.at(u64::MAX), Some(Duration::from_secs(9)));
        write_times.clear();
        assert_eq!(write_times.at(5), None);
    }
}
