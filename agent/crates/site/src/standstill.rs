//! Notices a frozen agent. The kernel goes on accepting connections for it, so its visitors would wait in vain.
//!
//! A running agent reads a file every few seconds, however idle or short of CPU time it is. So it counts as frozen only
//! while the kernel's counters of its CPU time and its IO stay exactly the same.

use std::time::{Duration, Instant};
use std::{fs, io};

/// The least time between two samples that count.
const INTERVAL: Duration = Duration::from_secs(2);
/// Samples are counted rather than seconds, because a pause of the whole host stops the observer too.
const SAMPLES_MIN: u32 = 2;

/// The samples of one process. No IO.
#[derive(Default)]
pub(crate) struct Standstill {
    last: Option<(Vec<u8>, Instant)>,
    /// How many samples in a row were equal to the one before.
    repeats: u32,
}

/// A value that changes whenever the process does anything.
pub(crate) fn counters(pid: u32) -> io::Result<Vec<u8>> {
    let read = |name: &str| fs::read(format!("/proc/{pid}/{name}"));
    Ok([read("stat")?, read("io")?].concat())
}

impl Standstill {
    /// Returns whether the process is frozen. One whose counters cannot be read is not.
    pub(crate) fn observe(&mut self, counters: io::Result<Vec<u8>>, now: Instant) -> bool {
        match (&mut self.last, counters) {
            (Some((last, at)), Ok(counters)) if *last == counters => {
                if now - *at >= INTERVAL {
                    *at = now;
                    self.repeats = self.repeats.saturating_add(1);
                }
            }
            (_, counters) => {
                self.last = counters.ok().map(|counters| (counters, now));
                self.repeats = 0;
            }
        }
        self.repeats >= SAMPLES_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each sample is a time in milliseconds, and a counter unless reading has failed.
    fn is_frozen(samples: &[(u64, Option<u8>)]) -> bool {
        let (began, mut standstill) = (Instant::now(), Standstill::default());
        samples.iter().fold(false, |_, (time, counter)| {
            let counters = counter.map(|counter| vec![counter]);
            let counters = counters.ok_or_else(|| io::ErrorKind::PermissionDenied.into());
            standstill.observe(counters, began + Duration::from_millis(*time))
        })
    }

    #[test]
    fn only_a_lasting_lack_of_any_progress_counts() {
        let frozen = [(0, Some(1)), (2000, Some(1)), (4000, Some(1))];
        assert!(is_frozen(&frozen));
        assert!(!is_frozen(&[&frozen[..], &[(4001, Some(2))]].concat()));
        assert!(!is_frozen(&[&frozen[..], &[(4001, None)]].concat()));
        assert!(!is_frozen(&[(0, None), (2000, None), (4000, None)]));
        // The whole host has paused.
        assert!(!is_frozen(&[
            (0, Some(1)),
            (60_000, Some(1)),
            (60_050, Some(1))
        ]));
    }
}
