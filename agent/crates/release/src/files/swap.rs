//! Replaces an app's file so that the change can be undone, also after a crash.
//!
//! The old file stays beside it as `.NAME.previous` until the change is committed. The leading dot keeps it out of
//! patterns such as `conf.d/*`. A file's first version can be aborted later still, and the cluster then has no version
//! to return to, so the file that it replaced is kept as `.NAME.original`. The empty files `.NAME.absent` and
//! `.NAME.created` stand for these two if there was no file. A local edit is kept as `.NAME.edited`, and earlier ones as
//! `.NAME.1.edited` and so on.

use std::fs::{self, Metadata, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use basic_agent_cluster::os::app_account;
use basic_os::atomic;
use basic_os::paths::{self, Intent, Owner, Place};
use rustix::fs::OFlags;

/// A target file. All methods block.
pub(super) struct Swap(Place);

/// The file that is at the target's place.
struct Current {
    content: Vec<u8>,
    access: Access,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Access {
    /// `None` is the agent.
    owner: Option<Owner>,
    mode: u32,
}

impl Swap {
    /// A symbolic link is followed, not replaced.
    pub(super) fn new(path: &Path) -> io::Result<Self> {
        paths::resolve(path, Intent::Write).map(Self)
    }

    /// Whether the file has this content, and no change is unfinished.
    pub(super) fn holds(&self, content: &[u8]) -> bool {
        !self.is_unfinished() && self.read().is_ok_and(|found| found.content == content)
    }

    pub(super) fn content(&self) -> io::Result<Vec<u8>> {
        Ok(self.read()?.content)
    }

    /// The new file has the owner and mode of the old one, so that the app can still read it.
    pub(super) fn begin(&self, content: &[u8], secret: bool) -> io::Result<()> {
        let old = optional(self.read())?;
        let access = match &old {
            Some(old) => old.access,
            None => self.first_access(secret)?,
        };
        if !self.is_unfinished() {
            match old {
                Some(old) => self.write(&self.sibling("previous"), &old.content, access)?,
                None => self.write(&self.sibling("absent"), &[], access)?,
            }
        }
        self.write(&self.target(), content, access)
    }

    /// Keeps a copy of the file, unless its content `is_known`.
    pub(super) fn keep_edit(&self, is_known: impl Fn(&[u8]) -> bool) -> io::Result<()> {
        match optional(self.read())? {
            Some(old) if !self.is_unfinished() && !is_known(&old.content) => {
                let copy = self.sibling("edited");
                if optional(paths::read(&copy))?.is_some_and(|earlier| earlier != old.content) {
                    let mut numbered =
                        (1_u32..).map(|number| self.sibling(&format!("{number}.edited")));
                    fs::rename(
                        &copy,
                        numbered
                            .find(|path| !path.exists())
                            .expect("some number is free"),
                    )?;
                }
                self.write(&copy, &old.content, old.access)
            }
            _ => Ok(()),
        }
    }

    /// The name of the copy that [`Swap::keep_edit`] has made, if it still exists.
    pub(super) fn kept_edit(&self) -> Option<String> {
        let path = self.sibling("edited");
        let name = path.file_name()?.display().to_string();
        path.exists().then_some(name)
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
            optional(fs::remove_file(self.target()))?;
        } else {
            fs::rename(self.sibling("previous"), self.target())?;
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

    fn target(&self) -> PathBuf {
        self.0.parent().join(self.0.name())
    }

    fn sibling(&self, suffix: &str) -> PathBuf {
        let name = format!(".{}.{suffix}", self.0.name().display());
        self.0.parent().join(name)
    }

    /// The content and the access come from one descriptor, so no copy is more open than its original.
    fn read(&self) -> io::Result<Current> {
        let mut file = self.0.open(OFlags::RDONLY, 0)?;
        let metadata = file.metadata()?;
        if !metadata.is_file() {
            return Err(io::Error::other("it is not a regular file"));
        }
        let mut content = Vec::new();
        file.read_to_end(&mut content)?;
        let access = Access::of(&metadata);
        Ok(Current { content, access })
    }

    fn first_access(&self, secret: bool) -> io::Result<Access> {
        let directory = Owner::of(&self.0.parent().metadata()?);
        Ok(Access::first(directory, app_account::owner(), secret))
    }

    fn write(&self, path: &Path, content: &[u8], access: Access) -> io::Result<()> {
        // The name is fixed, so that a file left by a crash does not stay in the app's directory.
        let temporary = atomic::draft(&self.sibling("new"))?;
        let mut file = temporary.as_file();
        file.write_all(content)?;
        if let Some(owner) = access.owner {
            owner.give(file)?;
        }
        file.set_permissions(Permissions::from_mode(access.mode))?;
        atomic::persist(temporary, path)
    }
}

impl Access {
    fn of(metadata: &Metadata) -> Self {
        Self {
            owner: Some(Owner::of(metadata)),
            mode: metadata.mode() & 0o7777,
        }
    }

    /// A new file belongs to the owner of its directory. An app with another account reads a secret through its group:
    /// as the owner, it could change a file that root's programs read.
    fn first(directory: Owner, app: Option<Owner>, secret: bool) -> Self {
        match app.filter(|app| secret && app.user != directory.user) {
            Some(Owner { group, .. }) => Self {
                owner: Some(Owner { group, ..directory }),
                mode: 0o640,
            },
            None => Self {
                owner: Some(directory).filter(|owner| owner.user != 0),
                mode: if secret { 0o600 } else { 0o644 },
            },
        }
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
    fn a_new_secret_is_readable_by_the_app_and_its_directorys_owner_alone() {
        let [root, app, deploy] = [0, 33, 1000].map(|id| Owner {
            user: id,
            group: id,
        });
        let first = |directory, app, secret| {
            let Access { owner, mode } = Access::first(directory, app, secret);
            let Owner { user, group } = owner.unwrap_or(root);
            format!("{user}:{group} {mode:o}")
        };
        assert_eq!(first(app, Some(app), true), "33:33 600");
        assert_eq!(first(app, None, true), "33:33 600");
        assert_eq!(first(deploy, Some(app), true), "1000:33 640");
        assert_eq!(first(root, Some(app), true), "0:33 640");
        assert_eq!(first(root, None, true), "0:0 600");
        assert_eq!(first(root, Some(app), false), "0:0 644");
        assert_eq!(first(app, Some(app), false), "33:33 644");
    }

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
    fn a_second_edit_does_not_replace_the_copy_of_the_first() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("app.conf");
        for edit in ["one", "two", "two", "three"] {
            fs::write(&path, edit).unwrap();
            Swap::new(&path).unwrap().keep_edit(|_| false).unwrap();
        }
        let read =
            |name| fs::read_to_string(directory.path().join(format!(".app.conf.{name}"))).unwrap();
        assert_eq!(
            ["1.edited", "2.edited", "edited"].map(read),
            ["one", "two", "three"]
        );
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
