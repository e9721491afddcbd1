//! Reads an archive without restoring it, for a backup drill. Blocking.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use crate::archive::{Item, VERSION};
use crate::entry::{Content, display};
use crate::{codec, transfer};

/// What [`check_archive`] has read.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct ArchiveCheck {
    /// The files that match the hash in their node's index.
    pub matching: u64,
    /// The others. A backup holds a file as it was read, and the index may have been behind.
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
        if let Content::File { hash, .. } = item.entry.content {
            let mut hasher = blake3::Hasher::new();
            transfer::receive_plain(&mut archive, &mut hasher)?;
            match hasher.finalize() == hash {
                true => result.matching += 1,
                false => result.differing += 1,
            }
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
