//! A small file that can be replaced, atomically and durably, on a full disk.
//!
//! An ordinary replacement needs a new inode and new blocks. Here a second file, `NAME.spare`, owns them in advance. New
//! content overwrites the spare, and the two files then exchange their names. Both are padded with spaces, so the content
//! must be of a format that ignores those, such as JSON.
//!
//! A copy-on-write file system allocates blocks even for an overwrite, so a replacement can still fail there.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::PathBuf;

use rustix::fs::{CWD, OFlags, RenameFlags, renameat_with};
use rustix::io::Errno;

use crate::atomic::sync_parent;

/// Content up to this size needs no free space.
const RESERVED_BYTES: usize = 32 << 10;

/// The only writer of one file and its spare.
#[derive(Debug)]
pub struct ReservedFile {
    path: PathBuf,
    spare: PathBuf,
    /// Until the last exchange is on disk, a power cut can make the spare the file again. It must not be overwritten.
    are_names_durable: bool,
}

impl ReservedFile {
    /// Touches nothing. The first replacement reserves the space.
    pub fn new(path: PathBuf) -> Self {
        Self {
            spare: path.with_added_extension("spare"),
            path,
            are_names_durable: false,
        }
    }

    /// Whether both files are known to have their space.
    pub fn is_reserved(&self) -> bool {
        let has_space =
            |path| fs::metadata(path).is_ok_and(|file| file.len() >= RESERVED_BYTES as u64);
        has_space(&self.path) && has_space(&self.spare)
    }

    /// Replaces the content. Only the owner may read it.
    ///
    /// # Errors
    /// Any I/O error. The file then has either the previous or the new content.
    pub fn replace(&mut self, content: &[u8]) -> io::Result<()> {
        if !self.are_names_durable {
            sync_parent(&self.path)?;
        }
        self.write_spare(content)?.sync_data()?;
        self.are_names_durable = false;
        match renameat_with(CWD, &self.spare, CWD, &self.path, RenameFlags::EXCHANGE) {
            // The file is new, or its file system cannot exchange names.
            Err(Errno::NOENT | Errno::INVAL | Errno::NOSYS) => fs::rename(&self.spare, &self.path)?,
            exchanged => exchanged?,
        }
        sync_parent(&self.path)?;
        self.are_names_durable = true;
        if !self.is_reserved()
            && let Err(error) = self.write_spare(&[])
        {
            tracing::warn!(%error, path = ?self.spare, "cannot reserve space for the next change");
        }
        Ok(())
    }

    fn write_spare(&self, content: &[u8]) -> io::Result<File> {
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .custom_flags(OFlags::NOFOLLOW.bits().cast_signed())
            .open(&self.spare)?;
        let mut padded = content.to_vec();
        padded.resize(content.len().max(RESERVED_BYTES), b' ');
        file.write_all_at(&padded, 0)?;
        file.set_len(padded.len() as u64)?;
        Ok(file)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn replacements_reuse_two_inodes_and_leave_nothing_of_longer_content() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("vote.json");
        fs::write(&path, "unpadded").unwrap();
        let mut file = ReservedFile::new(path.clone());
        assert!(!file.is_reserved());
        let mut inodes = BTreeSet::new();
        for length in [10, 2 * RESERVED_BYTES, 500, 3, 1] {
            let content = vec![b'7'; length];
            file.replace(&content).unwrap();
            assert_eq!(fs::read(&path).unwrap().trim_ascii_end(), content);
            assert!(file.is_reserved());
            inodes.insert(fs::metadata(&path).unwrap().ino());
        }
        assert_eq!(inodes.len(), 2);
    }
}
