//! Remembers which paths programs have added, renamed or removed in each replicated directory. No IO.
//!
//! The commands that a person or a schedule runs do not count. So a response need not wait for an import.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use basic_directories::{ProgramChange, ProgramChangeKind};

use super::ledger::as_text;
use super::protocol::Heard;

/// The changes that are remembered of each directory.
const CHANGES_MAX: usize = 2000;

/// Has only the directories of which the watcher gets such events.
#[derive(Default)]
pub(super) struct Programs {
    directories: BTreeMap<PathBuf, Heard>,
    /// The kernel drops the events of these directories.
    muted: BTreeSet<PathBuf>,
}

impl Programs {
    pub(super) fn set_directories(&mut self, directories: Vec<PathBuf>, now: SystemTime) {
        (self.directories).retain(|known, _| directories.contains(known));
        for directory in directories {
            self.directories.entry(directory).or_insert(Heard {
                since: now,
                changes: VecDeque::new(),
            });
        }
    }

    pub(super) fn note_change(&mut self, path: &Path, kind: ProgramChangeKind, now: SystemTime) {
        // A directory stays muted under its new name, wherever that is.
        if self.muted.iter().any(|muted| muted.starts_with(path)) {
            self.muted.extend(self.directories.keys().cloned());
        }
        for (directory, heard) in &mut self.directories {
            // The rename of a directory above it changes all of it.
            if directory.starts_with(path) {
                heard.since = now;
            } else if path.starts_with(directory) {
                heard.changes.push_back((change(path, kind), now));
            }
            if heard.changes.len() > CHANGES_MAX
                && let Some((_, time)) = heard.changes.pop_front()
            {
                heard.since = heard.since.max(time);
            }
        }
    }

    pub(super) fn note_muted(&mut self, directory: &Path) {
        self.muted.insert(directory.to_owned());
    }

    pub(super) fn note_unmuted(&mut self, now: SystemTime) {
        for directory in std::mem::take(&mut self.muted) {
            self.note_change(&directory, ProgramChangeKind::Contents, now);
        }
    }

    /// The changes of each directory from `since` on.
    pub(super) fn heard(&self, since: SystemTime, now: SystemTime) -> BTreeMap<PathBuf, Heard> {
        let of = |(directory, heard): (&PathBuf, &Heard)| {
            let later = heard.changes.iter().filter(|(_, time)| *time >= since);
            let muted = self.muted.iter().filter(|it| it.starts_with(directory));
            let muted = muted.map(|path| (change(path, ProgramChangeKind::Contents), now));
            let heard = Heard {
                since: heard.since,
                changes: later.cloned().chain(muted).collect(),
            };
            (directory.clone(), heard)
        };
        self.directories.iter().map(of).collect()
    }
}

fn change(path: &Path, kind: ProgramChangeKind) -> ProgramChange {
    ProgramChange {
        path: as_text(path).to_owned(),
        kind: path.to_str().map_or(ProgramChangeKind::Contents, |_| kind),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ProgramChangeKind::{Arrival, Contents};

    use super::*;

    #[test]
    fn the_changes_of_a_directory_are_known_only_since_all_have_been_heard() {
        let at = |second| SystemTime::UNIX_EPOCH + Duration::from_secs(second);
        let known = |programs: &Programs, directory: &str, second| {
            let heard = programs.heard(at(second), at(99));
            heard.get(Path::new(directory))?.changes_since(at(second))
        };
        let of = |path: &str, kind| change(path.as_ref(), kind);
        let mut programs = Programs::default();
        programs.set_directories(vec!["/a".into(), "/gone".into()], at(0));
        programs.set_directories(vec!["/a".into(), "/b/c".into()], at(1));
        assert_eq!(known(&programs, "/gone", 2), None);
        programs.note_change("/a/1".as_ref(), Arrival, at(2));
        programs.note_change("/b".as_ref(), Contents, at(3));
        programs.note_change("/b/other".as_ref(), Arrival, at(4));
        assert_eq!(known(&programs, "/a", 1), Some(vec![of("/a/1", Arrival)]));
        assert_eq!(known(&programs, "/b/c", 2), None);
        assert_eq!(known(&programs, "/b/c", 4), Some(vec![]));

        programs.note_muted("/a/busy".as_ref());
        let busy = Some(vec![of("/a/busy", Contents)]);
        assert_eq!(known(&programs, "/a", 9), busy);
        programs.note_unmuted(at(6));
        assert_eq!(known(&programs, "/a", 5), busy);
        assert_eq!(known(&programs, "/a", 7), Some(vec![]));

        programs.note_muted("/a/busy".as_ref());
        programs.note_change("/a/busy".as_ref(), Contents, at(6));
        assert!(
            known(&programs, "/a", 7)
                .unwrap()
                .contains(&of("/a", Contents))
        );
        programs.note_unmuted(at(7));

        for _ in 0..=CHANGES_MAX {
            programs.note_change("/a/2".as_ref(), Arrival, at(8));
        }
        assert_eq!(known(&programs, "/a", 7), None);
        assert_eq!(known(&programs, "/a", 9), Some(vec![]));
    }
}
