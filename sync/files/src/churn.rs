//! Recognizes a file that delays query after query, such as a large log that is opened for each line. No IO.
//!
//! Uploads never count, however slow they are, because each one has another name.

use std::time::{Duration, Instant};

use crate::entry::Key;

/// A shorter wait does no harm.
const SLOW: Duration = Duration::from_millis(50);
/// Waits that are further apart are unrelated.
const GAP_MAX: Duration = Duration::from_secs(2);
/// After this many waits for one file, queries stop waiting.
const WAITS_MAX: u32 = 4;
/// How long queries do not wait after that, or after a timeout.
pub(crate) const SUSPENSION: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct Churn {
    /// The largest file that this node has changed since the last wait, and its size.
    largest: Option<(u64, Key)>,
    streak: Option<Streak>,
}

/// Consecutive slow waits for one file.
struct Streak {
    file: Key,
    waits: u32,
    /// When the last wait ended, or the suspension after it.
    ended: Instant,
}

impl Churn {
    pub(crate) fn note_change(&mut self, file: &[u8], size: u64) {
        if self.largest.as_ref().is_none_or(|it| it.0 < size) {
            self.largest = Some((size, file.into()));
        }
    }

    /// Counts a finished wait. `unsettled` is a file that changes too often to be recorded.
    /// Returns the file for whose sake waiting must be suspended.
    pub(crate) fn note_wait(
        &mut self,
        (began, ended): (Instant, Instant),
        unsettled: Option<Key>,
    ) -> Option<&Key> {
        let largest = self.largest.take().map(|it| it.1);
        let file = unsettled.or(largest)?;
        let is_concurrent = self.streak.as_ref().is_some_and(|it| began < it.ended);
        if is_concurrent || ended - began < SLOW {
            return None;
        }
        let earlier = self.streak.take();
        let earlier = earlier.filter(|it| it.file == file && began < it.ended + GAP_MAX);
        let waits = earlier.map_or(0, |it| it.waits).saturating_add(1);
        let is_suspended = waits >= WAITS_MAX;
        let ended = if is_suspended {
            ended + SUSPENSION
        } else {
            ended
        };
        let streak = self.streak.insert(Streak { file, waits, ended });
        is_suspended.then_some(&streak.file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Which of these waits suspend. Each has its file, its start and its length in milliseconds.
    fn suspending(waits: &[(&str, u64, u64)]) -> Vec<usize> {
        let (mut churn, origin) = (Churn::default(), Instant::now());
        let at = |millis| origin + Duration::from_millis(millis);
        let suspends = |index: &usize| {
            let (file, start, length) = waits[*index];
            churn.note_change(b"session", 10);
            churn.note_change(file.as_bytes(), 1000);
            churn
                .note_wait((at(start), at(start + length)), None)
                .is_some()
        };
        (0..waits.len()).filter(suspends).collect()
    }

    #[test]
    fn one_file_that_delays_each_query_suspends_the_wait_and_does_so_again_at_once() {
        let waits = [0, 500, 1000, 1500, 62_000].map(|start| ("log", start, 400));
        assert_eq!(suspending(&waits), [3, 4]);
    }

    #[test]
    fn uploads_and_rare_concurrent_or_quick_waits_do_not() {
        let uploads = [
            ("a", 0, 400),
            ("b", 500, 400),
            ("c", 1000, 400),
            ("d", 1500, 400),
        ];
        let rare = [0, 5000, 10_000, 15_000].map(|start| ("export", start, 400));
        let concurrent = [0, 1, 2, 3].map(|start| ("video", start, 400));
        let quick = [0, 100, 200, 300].map(|start| ("state", start, 10));
        for waits in [uploads, rare, concurrent, quick] {
            assert!(suspending(&waits).is_empty(), "{waits:?}");
        }
    }
}
