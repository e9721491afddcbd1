//! Recognises a release that is being unpacked or removed, by its many files of code. No IO.
//!
//! Its images and settings have the same owner as the app's data, but must stay with the mirror.

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use basic_os::host::names;

/// A request may compile a few templates.
const FILES_MIN: usize = 16;
/// An update has no longer pause.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The latest update in each directory such as `/srv/shop`.
#[derive(Default)]
pub(super) struct Updates(HashMap<PathBuf, Update>);

struct Update {
    /// The first files of code.
    files: BTreeSet<PathBuf>,
    /// The directory that has all of its code.
    top: PathBuf,
    /// All of its code is directly in `top`, so the next may well be beside that.
    is_flat: bool,
    first: SystemTime,
    last: SystemTime,
}

impl Updates {
    /// Returns whether [`Updates::includes`] may now hold for earlier changes.
    pub(super) fn note_code(&mut self, file: &Path, time: SystemTime) -> bool {
        let (Some(project), Some(directory)) = (project_of(file), file.parent()) else {
            return false;
        };
        let new = || Update {
            files: BTreeSet::new(),
            top: directory.to_owned(),
            is_flat: true,
            first: time,
            last: time,
        };
        let update = self.0.entry(project.to_owned()).or_insert_with(new);
        if time > update.last + PAUSE_MAX {
            *update = new();
        }
        update.last = update.last.max(time);
        update.is_flat &= update.top == directory;
        let mut has_grown = update.files.len() < FILES_MIN && update.files.insert(file.to_owned());
        while !directory.starts_with(&update.top) {
            has_grown |= update.top.pop();
        }
        has_grown && update.files.len() == FILES_MIN
    }

    /// A part of a release may have only images, but it has directories too.
    pub(super) fn note_directory(&mut self, path: &Path, time: SystemTime) {
        if self.includes(path, time)
            && let Some(update) = project_of(path).and_then(|project| self.0.get_mut(project))
        {
            update.last = update.last.max(time);
        }
    }

    pub(super) fn includes(&self, path: &Path, time: SystemTime) -> bool {
        let update = project_of(path).and_then(|project| self.0.get(project));
        update.is_some_and(|update| {
            let wider = update.top.parent().filter(|_| update.is_flat);
            update.files.len() == FILES_MIN
                && path.starts_with(wider.unwrap_or(&update.top))
                && (update.first - PAUSE_MAX..=update.last + PAUSE_MAX).contains(&time)
        })
    }

    pub(super) fn expire(&mut self, now: SystemTime) {
        self.0.retain(|_, update| update.last + PAUSE_MAX > now);
    }
}

fn project_of(path: &Path) -> Option<&Path> {
    let mut above = path.ancestors().skip(1);
    above.find(|directory| directory.parent().is_some_and(names::is_shared))
}
