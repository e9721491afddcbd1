//! Plans the copies of another host's files, so that no more accounts can read them here than there.
//!
//! A key with mode 0644 is private if its directory is. A missing directory is therefore created as the other host has
//! it. One that exists holds other things too, so it stays as it is, and the copy gets a stricter mode instead.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use basic_agent_cluster::settings::named_file::NamedFile;
use basic_agent_cluster::settings::ownership::{self, NamedAccess};
use basic_os::paths;

use crate::error::{Result, about};
use crate::host::Access;
use crate::steps::{CreateDirectory, Saved, Step};
use crate::systemd::host_file::{Content, HostFile};

#[derive(Default)]
pub(crate) struct Copies {
    /// A directory sorts before those in it.
    directories: BTreeMap<PathBuf, CreateDirectory>,
}

impl Copies {
    /// Plans the directories for a copy at `path`, and returns its own owner and mode.
    pub(crate) fn place(&mut self, path: &Path, theirs: &NamedAccess) -> Result<Access> {
        let mut access = theirs.clone();
        for directory in path.ancestors().skip(1) {
            let Some(wanted) = theirs.above.get(directory) else {
                continue;
            };
            if let Some(own) = paths::if_present(directory.metadata()).map_err(about(directory))? {
                if NamedAccess::of(&own, directory)?.admits_more_than(wanted) {
                    access.limit_to(wanted);
                }
                continue;
            }
            let owner = match wanted.resolve(directory) {
                // The directory may be the home of a person who has no login here.
                Err(ownership::Error::NoSuchOwner { .. }) => (0, 0),
                owner => owner?,
            };
            let step = CreateDirectory {
                created: vec![directory.to_owned()],
                owner: Some(owner),
                mode: Some(wanted.mode),
            };
            self.directories.insert(directory.to_owned(), step);
        }
        Ok(Access {
            mode: access.mode,
            owner: Some(access.resolve(path)?),
        })
    }

    /// Plans an empty directory, unless it exists.
    pub(crate) fn add_directory(&mut self, path: &Path, theirs: &NamedAccess) -> Result<()> {
        if !path.try_exists().map_err(about(path))? {
            let Access { mode, owner } = self.place(path, theirs)?;
            let step = CreateDirectory {
                created: vec![path.to_owned()],
                owner,
                mode: Some(mode),
            };
            self.directories.insert(path.to_owned(), step);
        }
        Ok(())
    }

    /// The copy stays after `uninstall`, like the original.
    pub(crate) fn of(&mut self, file: &NamedFile) -> Result<HostFile> {
        let saved = Saved {
            text: file.text.clone(),
            access: self.place(&file.path, &file.access)?,
        };
        Ok(HostFile {
            content: Content::Whole(saved),
            is_nodes: true,
            ..HostFile::new(&file.path, "", "a copy")
        })
    }

    /// These must come before the steps that write the copies.
    pub(crate) fn steps(self) -> impl Iterator<Item = Step> {
        self.directories.into_values().map(Step::CreateDirectory)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn a_key_in_a_closed_directory_stays_private() {
        let top = tempfile::tempdir().unwrap();
        let directory = top.path().join("private");
        let key = directory.join("key");
        let set_mode =
            |path: &Path, mode| fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
        paths::create_dir_all(&directory, 0o700).unwrap();
        fs::write(&key, "").unwrap();
        set_mode(&key, 0o644);
        let theirs = NamedAccess::of_file(&key).unwrap();
        let link = top.path().join("link");
        std::os::unix::fs::symlink(&key, &link).unwrap();
        assert_eq!(NamedAccess::of_file(&link).unwrap().mode, 0o600);

        let mut copies = Copies::default();
        set_mode(&directory, 0o755);
        assert_eq!(copies.place(&key, &theirs).unwrap().mode, 0o600);
        fs::remove_dir_all(&directory).unwrap();
        assert_eq!(copies.place(&key, &theirs).unwrap().mode, 0o644);
        assert_eq!(copies.directories[&directory].mode, Some(0o700));
    }
}
