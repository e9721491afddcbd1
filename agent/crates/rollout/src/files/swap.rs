//! Replaces an app's file so that the change can be undone, also after a crash.
//!
//! The old file stays beside it as `.NAME.previous` until the change is committed. The leading dot keeps it out of
//! patterns such as `conf.d/*`. A file's first version can be aborted later still, and the cluster then has no version
//! to return to, so the file that it replaced is kept as `.NAME.original`. The empty files `.NAME.absent` and
//! `.NAME.created` stand for these two if there was no file.

use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use basic_os::atomic;

/// A target file. All methods block.
pub(super) struct Swap(PathBuf);

impl Swap {
    /// A symbolic link is followed, not replaced.
    pub(super) fn new(path: &Path) -> io::Result<Self> {
        fs::canonicalize(path)
            .or_else(|_| std::path::absolute(path))
            .map(Self)
    }

    /// Whether the file has this content, and no change is unfinished.
    pub(super) fn holds(&self, content: &[u8]) -> bool {
        !self.is_unfinished() && fs::read(&self.0).is_ok_and(|found| found == content)
    }

    pub(super) fn begin(&self, content: &[u8], secret: bool) -> io::Result<()> {
        if !self.is_unfinished() {
            match optional(fs::read(&self.0))? {
                Some(old) => self.write(&self.sibling("previous"), &old, secret)?,
                None => self.write(&self.sibling("absent"), &[], secret)?,
            }
        }
        self.write(&self.0, content, secret)
    }

    pub(super) fn commit(&self) -> io::Result<()> {
        optional(fs::remove_file(self.sibling("previous")))?;
        optional(fs::remove_file(self.sibling("absent"))).map(drop)
    }

    /// Keeps the old file of the unfinished change for [`Swap::revert`], unless an older one is kept.
    pub(super) fn keep_original(&self) -> io::Result<()> {
        if !self.sibling("original").exists() && !self.sibling("created").exists() {
            self.rename([("previous", "original"), ("absent", "created")])?;
        }
        Ok(())
    }

    pub(super) fn discard_original(&self) -> io::Result<()> {
        optional(fs::remove_file(self.sibling("original")))?;
        optional(fs::remove_file(self.sibling("created"))).map(drop)
    }

    /// Returns to the file from before the first version. Returns whether there was anything to undo.
    pub(super) fn revert(&self) -> io::Result<bool> {
        if self.is_unfinished() {
            self.keep_original()?;
            self.commit()?;
        }
        self.rename([("original", "previous"), ("created", "absent")])?;
        let changed = self.is_unfinished();
        if changed {
            self.undo()?;
        }
        Ok(changed)
    }

    pub(super) fn undo(&self) -> io::Result<()> {
        if self.sibling("absent").exists() {
            optional(fs::remove_file(&self.0))?;
        } else {
            fs::rename(self.sibling("previous"), &self.0)?;
        }
        self.commit()
    }

    fn is_unfinished(&self) -> bool {
        self.sibling("previous").exists() || self.sibling("absent").exists()
    }

    fn rename(&self, siblings: [(&str, &str); 2]) -> io::Result<()> {
        siblings.into_iter().try_for_each(|(from, to)| {
            optional(fs::rename(self.sibling(from), self.sibling(to))).map(drop)
        })
    }

    fn sibling(&self, suffix: &str) -> PathBuf {
        self.0.with_file_name(format!(
            ".{}.{suffix}",
            self.0.file_name().unwrap_or_default().display()
        ))
    }

    /// Writes `path` atomically, with the target's owner and mode, so that the app can still read it.
    fn write(&self, path: &Path, content: &[u8], secret: bool) -> io::Result<()> {
        // The name is fixed, so that a file left by a crash does not stay in the app's directory.
        let temporary = atomic::draft(&self.sibling("new"))?;
        let mut file = temporary.as_file();
        file.write_all(content)?;
        if let Some(old) = optional(fs::metadata(&self.0))? {
            // Only root can change the owner. Other users keep at least the group, if they belong
            // to it.
            let _ = fchown(file, Some(old.uid()), Some(old.gid()))
                .or_else(|_| fchown(file, None, Some(old.gid())));
            file.set_permissions(old.permissions())?;
        } else if !secret {
            file.set_permissions(Permissions::from_mode(0o644))?;
        }
        atomic::persist(temporary, path)
    }
}

fn optional<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_change_is_repeated_and_can_still_be_undone() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("app.conf");
        fs::write(&path, "old").unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        Swap::new(&path).unwrap().begin(b"new", false).unwrap();

        let swap = Swap::new(&path).unwrap();
        assert!(!swap.holds(b"new"));
        swap.begin(b"new", false).unwrap();
        swap.undo().unwrap();
        assert!(swap.holds(b"old"));
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o640);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn reverting_returns_to_the_state_before_the_first_version() {
        for original in [None, Some("local")] {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("app.conf");
            if let Some(text) = original {
                fs::write(&path, text).unwrap();
            }
            let swap = Swap::new(&path).unwrap();
            for content in [b"one", b"two"] {
                swap.begin(content, false).unwrap();
                swap.keep_original().unwrap();
                swap.commit().unwrap();
            }
            swap.begin(b"interrupted", false).unwrap();

            assert!(swap.revert().unwrap());
            assert!(!swap.revert().unwrap());
            assert_eq!(fs::read_to_string(&path).ok().as_deref(), original);
            let files = fs::read_dir(directory.path()).unwrap().count();
            assert_eq!(files, usize::from(original.is_some()));
        }
    }
}
