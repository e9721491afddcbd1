//! A temporary file in a directory of another account.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::path::Path;

use tempfile::NamedTempFile;

use super::{Directory, Intent, directory};
use crate::atomic;

/// A new file with mode 0600 and a random name. It is removed when dropped.
#[derive(Debug)]
pub struct Draft {
    /// Its path leads through `directory`, so it is dropped first.
    file: NamedTempFile,
    directory: Directory,
}

impl Draft {
    /// Creates one in the directory at `path`.
    pub fn new_in(path: impl AsRef<Path>, prefix: impl AsRef<OsStr>) -> io::Result<Self> {
        let directory = directory(path, Intent::Write)?;
        let file = NamedTempFile::with_prefix_in(prefix, directory.pinned());
        // The library's message would name the pinned path.
        let file = file.map_err(|error| {
            let text = error.to_string();
            let cause = text.split(" at path ").next().unwrap_or(&text);
            io::Error::new(error.kind(), cause)
        })?;
        Ok(Self { file, directory })
    }

    /// The open file.
    pub fn as_file(&self) -> &File {
        self.file.as_file()
    }

    /// Syncs the file, renames it to `name` in its directory, and syncs that.
    pub fn persist(self, name: impl AsRef<Path>) -> io::Result<()> {
        atomic::persist(self.file, &self.directory.join(name))
    }
}
