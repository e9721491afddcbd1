//! Tracks for how long no program has added, renamed or removed a path in each replicated directory. No IO.
//!
//! The commands that a person runs do not count. So a response need not wait for an operator's import.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Has only the directories of which the watcher gets every such event.
#[derive(Default)]
pub(super) struct Quiet {
    /// `None` while the kernel drops some of the directory's events.
    since: BTreeMap<PathBuf, Option<Instant>>,
}

impl Quiet {
    pub(super) fn set_directories(&mut self, directories: Vec<PathBuf>, now: Instant) {
        self.since.retain(|known, _| directories.contains(known));
        for directory in directories {
            self.since.entry(directory).or_insert(Some(now));
        }
    }

    pub(super) fn note_change(&mut self, path: &Path, now: Instant) {
        for (directory, since) in &mut self.since {
            // The rename of a directory above it changes all of it.
            if path.starts_with(directory) || directory.starts_with(path) {
                *since = since.and(Some(now));
            }
        }
    }

    pub(super) fn note_muted(&mut self, path: &Path) {
        for (directory, since) in &mut self.since {
            if path.starts_with(directory) {
                *since = None;
            }
        }
    }

    pub(super) fn note_unmuted(&mut self, now: Instant) {
        for since in self.since.values_mut() {
            since.get_or_insert(now);
        }
    }

    pub(super) fn durations(&self, now: Instant) -> Vec<(PathBuf, Duration)> {
        let known = self.since.iter();
        Vec::from_iter(
            known.filter_map(|(directory, since)| Some((directory.clone(), now - (*since)?))),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_quiet_only_since_its_events_have_all_been_heard() {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        let seconds = |quiet: &Quiet| {
            let durations = quiet.durations(at(10)).into_iter();
            Vec::from_iter(durations.map(|(_, duration)| duration.as_secs()))
        };
        let mut quiet = Quiet::default();
        quiet.set_directories(vec!["/a".into(), "/gone".into()], at(0));
        quiet.set_directories(vec!["/a".into(), "/b/c".into()], at(1));
        assert_eq!(seconds(&quiet), [10, 9]);
        quiet.note_change("/a/1".as_ref(), at(2));
        quiet.note_change("/b".as_ref(), at(3));
        quiet.note_change("/b/other".as_ref(), at(4));
        assert_eq!(seconds(&quiet), [8, 7]);
        quiet.note_muted("/a/busy".as_ref());
        quiet.note_change("/a/2".as_ref(), at(5));
        assert_eq!(seconds(&quiet), [7]);
        quiet.note_unmuted(at(6));
        assert_eq!(seconds(&quiet), [4, 7]);
    }
}
