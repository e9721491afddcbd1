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
pub(super) struct Marks {
    /// Ascending by sequence number and by time.
    marks: VecDeque<(Seq, Duration)>,
}

impl Marks {
    /// Records that write `seq`, which is higher than all previous ones, is made at `now`.
    pub(super) fn note(&mut self, seq: Seq, now: Duration) {
        let last = self.marks.back();
        if last.is_some_and(|(_, at)| now < *at + MARK_INTERVAL) {
            return;
        }
        if self.marks.len() >= MARKS_MAX {
            self.thin_out(now);
        }
        self.marks.push_back((seq, now));
    }

    fn thin_out(&mut self, now: Duration) {
        let old = std::mem::take(&mut self.marks);
        let mut kept: Option<Duration> = None;
        for (at, (seq, made)) in old.iter().enumerate() {
            let superfluous = kept.zip(old.get(at + 1)).is_some_and(|(kept, (_, next))| {
                next.saturating_sub(kept) <= now.saturating_sub(*next) / PRECISION
            });
            if !superfluous {
                kept = Some(*made);
                self.marks.push_back((*seq, *made));
            }
        }
        if self.marks.len() >= MARKS_MAX {
            self.marks.pop_front();
        }
    }

    /// When write `seq` was made, or slightly earlier; `None` if it predates all marks.
    pub(super) fn at(&self, seq: Seq) -> Option<Duration> {
        let after = self.marks.partition_point(|(mark, _)| *mark <= seq);
        let (_, at) = self.marks.get(after.checked_sub(1)?)?;
        Some(*at)
    }

    /// Removes all marks, when sequence numbers restart.
    pub(super) fn clear(&mut self) {
        self.marks.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A write a millisecond for three hours.
    #[test]
    fn a_moment_is_known_within_a_part_of_its_age_and_the_marks_are_few() {
        const WRITES: u64 = 3 * 3600 * 1000;
        let mut marks = Marks::default();
        for seq in 1..=WRITES {
            marks.note(seq, Duration::from_millis(seq));
            assert!(marks.marks.len() <= MARKS_MAX);
        }
        for age in [0, 10, 1_000, 60_000, 3_600_000, WRITES - 1] {
            let made = Duration::from_millis(WRITES - age);
            let found = marks.at(WRITES - age).unwrap();
            let off = made.checked_sub(found).expect("never too young");
            let bound = MARK_INTERVAL + Duration::from_millis(age) / PRECISION;
            assert!(off <= bound, "{age} ms ago: {off:?} off");
        }
    }

    #[test]
    fn what_was_made_before_the_first_mark_is_not_known() {
        let mut marks = Marks::default();
        assert_eq!(marks.at(1), None);
        marks.note(5, Duration::from_secs(9));
        assert_eq!(marks.at(4), None);
        assert_eq!(marks.at(u64::MAX), Some(Duration::from_secs(9)));
        marks.clear();
        assert_eq!(marks.at(5), None);
    }
}
