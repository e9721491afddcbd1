//! Reads a backup's files without restoring them, for a backup drill. Blocking.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use crate::archive::Item;
use crate::entry::{Content, display};
use crate::{ReplayedFiles, codec, transfer};

/// The newest version of a backup's archive.
const VERSION: u32 = 2;

/// The counts of the files that a check has read.
#[derive(Debug, Default)]
pub struct ArchiveCheck {
    /// The files that match the hash in their node's index.
    pub matching: u64,
    /// The files that do not match. A backup holds a file as it was read, and the index may have been behind.
    pub differing: u64,
    /// The SQLite files.
    pub databases: u64,
}

/// Hashes each file. Each SQLite file is written to the path `scratch`, and its name is passed to `check`.
///
/// # Errors
/// The archive is corrupt, truncated or too new, or `check` fails.
pub fn check_archive(
    mut archive: impl Read,
    scratch: &Path,
    mut check: impl FnMut(&str) -> io::Result<()>,
) -> io::Result<ArchiveCheck> {
    let (version, mut result) = (codec::read::<u32>(&mut archive)?, ArchiveCheck::default());
    if version > VERSION {
        return Err(io::Error::other(
            "a newer agent wrote the files of this backup",
        ));
    }
    while let Some(item) = codec::read::<Option<Item>>(&mut archive)? {
        if matches!(item.entry.content, Content::File { .. }) {
            let mut hasher = blake3::Hasher::new();
            transfer::receive_plain(&mut archive, &mut hasher)?;
            result.compare(&item.entry.content, hasher.finalize());
        }
    }
    while version > 1
        && let Some(item) = codec::read::<Option<Item>>(&mut archive)?
    {
        transfer::receive_plain(&mut archive, &mut File::create_new(scratch)?)?;
        check(&format!("{}/{}", item.directory, display(&item.key)))?;
        fs::remove_file(scratch)?;
        result.databases += 1;
    }
    Ok(result)
}

impl ReplayedFiles {
    /// Hashes each file, other than SQLite's.
    ///
    /// # Errors
    /// One cannot be read.
    pub fn check(&self) -> io::Result<ArchiveCheck> {
        let mut result = ArchiveCheck::default();
        for (entry, path) in self.contents() {
            let mut hasher = blake3::Hasher::new();
            io::copy(&mut File::open(path)?, &mut hasher)?;
            result.compare(&entry.content, hasher.finalize());
        }
        Ok(result)
    }
}

impl ArchiveCheck {
    fn compare(&mut self, recorded: &Content, actual: blake3::Hash) {
        match recorded {
            Content::File { hash, .. } if actual == *hash => self.matching += 1,
            _ => self.differing += 1,
        }
    }
}
