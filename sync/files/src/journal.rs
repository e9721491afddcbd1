//! The versions that were recorded since the last checkpoint.
//!
//! After a crash they identify the files that are newer than the stored index. Those would otherwise count as new
//! versions of this node, and conflict with their own successors. The journal is not synced and may have gaps, so a
//! version is used only for a file that has its content. The format is frames of [`crate::codec`], each a key and an entry.
//!
//! A tail is appended in place, so a crash can leave a part of it. Its version is therefore also written beforehand, under
//! the key with [`APPENDING`] before it.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::BufReader;
use std::path::{Path, PathBuf};

use crate::codec;
use crate::entry::{Entry, Key};

/// No path has this byte.
const APPENDING: u8 = 0;
pub(crate) const FILE: &str = "journal.1";
pub(crate) const ROTATED_FILE: &str = "journal.1.old";

pub(crate) struct Journal {
    path: PathBuf,
    /// Holds the versions of the checkpoint in progress.
    rotated: PathBuf,
    file: Option<File>,
    /// The versions from before the agent's start. They are kept until the directory has been scanned.
    pub(crate) recovered: HashMap<Key, Entry>,
}

impl Journal {
    pub(crate) fn open(directory: &Path) -> Self {
        let (path, rotated) = (directory.join(FILE), directory.join(ROTATED_FILE));
        let mut recovered = HashMap::new();
        for file in [&rotated, &path].into_iter().flat_map(File::open) {
            let mut file = BufReader::new(file);
            recovered.extend(std::iter::from_fn(|| {
                codec::read::<(Key, Entry)>(&mut file).ok()
            }));
        }
        Self {
            path,
            rotated,
            file: None,
            recovered,
        }
    }

    pub(crate) fn append(&mut self, key: &[u8], entry: &Entry) {
        if self.file.is_none() {
            self.file = (File::options().create(true).append(true).open(&self.path)).ok();
        }
        if let Some(file) = &mut self.file {
            let _ = codec::write(file, &(key, entry));
        }
    }

    /// Notes that the file is about to be extended to this version.
    pub(crate) fn begin_tail(&mut self, key: &[u8], entry: &Entry) {
        self.append(&[&[APPENDING], key].concat(), entry);
    }

    /// The version to which the file was being extended when the agent ended.
    pub(crate) fn unfinished_tail(&self, key: &[u8]) -> Option<&Entry> {
        let begun = self.recovered.get(&[&[APPENDING], key].concat())?;
        let recorded = self.recovered.get(key);
        (recorded.is_none_or(|recorded| begun.wins_over(recorded))).then_some(begun)
    }

    /// Begins a checkpoint.
    pub(crate) fn rotate(&mut self) {
        self.file = None;
        let _ = fs::rename(&self.path, &self.rotated);
    }

    /// Ends a checkpoint that was saved.
    pub(crate) fn remove_rotated(&self) {
        let _ = fs::remove_file(&self.rotated);
    }

    pub(crate) fn clear(&mut self) {
        self.rotate();
        self.remove_rotated();
        self.recovered = HashMap::new();
    }
}
