//! An output file that gets its final name only when it is complete.

use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};

use basic_os::atomic::{directory_of, sync_parent};
use basic_os::paths::{self, Directory, Intent};
use tempfile::TempPath;

use super::ArchiveError;

/// A file being written. If it is unfinished when dropped, it is removed.
pub struct Destination {
    path: PathBuf,
    temporary: TempPath,
    replace: bool,
    file: BufWriter<File>,
    /// The path of `temporary` leads through it, so it is dropped last.
    directory: Directory,
}

impl Destination {
    /// Creates a temporary file beside `path` (mode 0600). An existing file at `path` is an error
    /// unless `replace` is set.
    pub fn create(path: PathBuf, replace: bool) -> Result<Self, ArchiveError> {
        if !replace && path.symlink_metadata().is_ok() {
            return Err(ArchiveError::Exists { path });
        }
        let mut prefix = path.file_name().unwrap_or_default().to_owned();
        prefix.push(".");
        let create = || {
            let directory = paths::directory(directory_of(&path), Intent::Write)?;
            let mut builder = tempfile::Builder::new();
            let created = builder.prefix(&prefix).suffix(".partial");
            let (file, temporary) = created.tempfile_in(directory.pinned())?.into_parts();
            io::Result::Ok(Self {
                path: path.clone(),
                temporary,
                replace,
                file: BufWriter::with_capacity(1 << 20, file),
                directory,
            })
        };
        create().map_err(|source| ArchiveError::Unwritable { path, source })
    }

    /// The name that it will have.
    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn write(&mut self, bytes: &[u8]) -> Result<(), ArchiveError> {
        self.file
            .write_all(bytes)
            .map_err(|source| ArchiveError::Unwritable {
                path: self.path.clone(),
                source,
            })
    }

    /// Syncs the file and renames it to its final name.
    pub fn finish(self) -> Result<(), ArchiveError> {
        let path = self.path.clone();
        self.persist().map_err(|source| match source.kind() {
            io::ErrorKind::AlreadyExists => ArchiveError::Exists { path },
            _ => ArchiveError::Unwritable { path, source },
        })
    }

    fn persist(self) -> io::Result<()> {
        self.file.into_inner()?.sync_all()?;
        let path = self
            .directory
            .join(self.path.file_name().unwrap_or_default());
        if self.replace {
            self.temporary.persist(&path)?;
        } else if let Err(refused) = self.temporary.persist_noclobber(&path) {
            if path.symlink_metadata().is_ok() {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            // Some file systems have neither a rename without replacement nor hard links.
            refused.path.persist(&path)?;
        }
        sync_parent(&path)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_backup_file_appears_only_when_complete_and_overwrites_nothing_unless_forced() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("b.backup");
        let list = || fs::read_dir(directory.path()).unwrap().count();

        let mut abandoned = Destination::create(path.clone(), false).unwrap();
        abandoned.write(b"half").unwrap();
        assert!(!path.exists());
        drop(abandoned);
        assert_eq!(list(), 0);

        let mut whole = Destination::create(path.clone(), false).unwrap();
        whole.write(b"whole").unwrap();
        whole.finish().unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"whole");
        let mode = fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);

        let refused = Destination::create(path.clone(), false);
        assert!(matches!(refused, Err(ArchiveError::Exists { .. })));
        fs::remove_file(&path).unwrap();
        let mut late = Destination::create(path.clone(), false).unwrap();
        late.write(b"late").unwrap();
        fs::write(&path, b"first").unwrap();
        assert!(matches!(late.finish(), Err(ArchiveError::Exists { .. })));
        assert_eq!(fs::read(&path).unwrap(), b"first");

        let mut forced = Destination::create(path.clone(), true).unwrap();
        forced.write(b"forced").unwrap();
        forced.finish().unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"forced");
        assert_eq!(list(), 1);
    }
}
