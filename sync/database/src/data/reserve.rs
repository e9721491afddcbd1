//! Keeps a server working for a while after its disk has become full. All functions block.
//!
//! A plain server commits into space that it has allocated in advance. Replication adds logs that grow with every
//! commit, and settings that change with the standbys. Without a reserve, those would stop the server at once.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};

use basic_os::paths;
use rustix::fs::{FallocateFlags, OFlags, fallocate};

use super::directory::Directory;

/// The space that is allocated beyond the end of a log. It is renewed once half of it is used.
const RESERVE_BYTES: u64 = 16 << 20;
/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

impl Directory {
    /// Allocates space beyond the end of a log. Its length stays, so the server and other readers notice nothing.
    pub fn reserve_space(&self, log: &str) {
        let reserve = || {
            let file = self.open_owned(log)?;
            let metadata = file.metadata()?;
            let spare = (metadata.blocks() * BLOCK_BYTES).saturating_sub(metadata.len());
            if spare < RESERVE_BYTES / 2 && self.has_space(4 * RESERVE_BYTES) {
                fallocate(
                    &file,
                    FallocateFlags::KEEP_SIZE,
                    metadata.len(),
                    RESERVE_BYTES,
                )?;
            }
            io::Result::Ok(())
        };
        // The server may have deleted the log meanwhile, and some file systems cannot allocate in advance.
        if let Err(error) = reserve() {
            tracing::debug!(%error, log, "cannot reserve space for a log");
        }
    }

    /// Replaces the lines of a small text file within the block that it has. A crash can tear the file, so it must be
    /// one that is written anew before each start of the server.
    pub(crate) fn overwrite_lines(&self, name: &str, lines: &str) -> io::Result<()> {
        let file = self.open_owned(name)?;
        let length = usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?;
        let mut padded = lines.as_bytes().to_vec();
        padded.resize(length.max(lines.len()), b'\n');
        file.write_all_at(&padded, 0)
    }

    /// The server's account must not be able to lead the agent to another account's file, or block it with a pipe.
    fn open_owned(&self, name: &str) -> io::Result<File> {
        let flags = OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK;
        let file = paths::open_with(self.join(name), flags, 0)?;
        let metadata = file.metadata()?;
        if metadata.is_file() && metadata.uid() == self.owner.user {
            Ok(file)
        } else {
            Err(io::ErrorKind::PermissionDenied.into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_gains_space_and_keeps_its_content() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::open(temporary.path()).unwrap();
        directory.write("log", b"commits").unwrap();
        directory.reserve_space("log");
        assert!(directory.join("log").metadata().unwrap().blocks() * BLOCK_BYTES >= RESERVE_BYTES);
        assert_eq!(directory.read("log").unwrap().unwrap(), b"commits");
    }

    #[test]
    fn overwritten_lines_leave_nothing_behind_and_follow_no_link() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::open(temporary.path()).unwrap();
        directory.write("settings", b"a = 12\n").unwrap();
        directory.overwrite_lines("settings", "a = 1\n").unwrap();
        std::os::unix::fs::symlink("settings", directory.join("link")).unwrap();
        assert!(directory.overwrite_lines("link", "a = 2\n").is_err());
        assert_eq!(directory.read("settings").unwrap().unwrap(), b"a = 1\n\n");
    }
}
