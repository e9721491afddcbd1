//! The owner and the mode of a file, in a form that another host can apply.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use basic_os::account::{self, Names};
use serde::{Deserialize, Serialize};

/// The bits that let the group and all other accounts pass through a directory.
pub const GROUP_PASSES: u32 = 0o010;
pub const OTHERS_PASS: u32 = 0o001;

type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot use {}", .0.display())]
    File(PathBuf, #[source] io::Error),
    #[error("the user {user}, who owns {}, does not exist", .path.display())]
    NoSuchOwner { user: String, path: PathBuf },
}

/// Who may use a file or a directory. An account has another number on each host, so they are named.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NamedAccess {
    user: String,
    group: Option<String>,
    pub mode: u32,
    /// The same about each directory above it, if those matter.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub above: BTreeMap<PathBuf, NamedAccess>,
}

impl NamedAccess {
    /// A container's users have no accounts on the host, and the same numbers on each.
    pub fn of(metadata: &fs::Metadata, path: &Path) -> Result<Self> {
        let user = account::name_of(metadata.uid()).map_err(about(path))?;
        let group = Names::groups().name(metadata.gid()).map(str::to_owned);
        Ok(Self {
            user: user.unwrap_or_else(|| metadata.uid().to_string()),
            group,
            // New files in a directory may have to get its group.
            mode: metadata.mode() & if metadata.is_dir() { 0o3777 } else { 0o777 },
            above: BTreeMap::new(),
        })
    }

    /// Like [`NamedAccess::of`], and includes the directories above.
    pub fn of_directory(metadata: &fs::Metadata, path: &Path) -> Result<Self> {
        let mut access = Self::of(metadata, path)?;
        for parent in path.ancestors().skip(1) {
            let metadata = parent.metadata().map_err(about(parent))?;
            access
                .above
                .insert(parent.to_owned(), Self::of(&metadata, parent)?);
        }
        Ok(access)
    }

    /// For a file whose copy will be at `path`, and will be no link even if this is one.
    pub fn of_file(path: &Path) -> Result<Self> {
        let metadata = path.metadata().map_err(about(path))?;
        let mut access = Self::of_directory(&metadata, path)?;
        let target = path.canonicalize().map_err(about(path))?;
        for parent in target
            .ancestors()
            .skip(1)
            .filter(|parent| !path.starts_with(parent))
        {
            access.limit_to(&Self::of(
                &parent.metadata().map_err(about(parent))?,
                parent,
            )?);
        }
        Ok(access)
    }

    /// Whether some accounts cannot pass through this directory.
    pub fn is_closed(&self) -> bool {
        self.mode & OTHERS_PASS == 0
    }

    /// Whether an account can pass through this directory that cannot pass through the `other`.
    pub fn admits_more_than(&self, other: &Self) -> bool {
        let has_same_group = other.mode & GROUP_PASSES != 0 && self.group == other.group;
        let has_other_user = self.user != other.user && self.user != "root";
        other.is_closed()
            && (!self.is_closed()
                || has_other_user
                || self.mode & GROUP_PASSES != 0 && !has_same_group)
    }

    /// Gives a file's own mode the protection that it had from a `directory` above it.
    pub fn limit_to(&mut self, directory: &Self) {
        if !directory.is_closed() {
            return;
        }
        let admits_group = directory.mode & GROUP_PASSES != 0;
        let of_others = self.mode & 0o007;
        if of_others != 0 && directory.user != "root" || !admits_group && self.user != "root" {
            self.user.clone_from(&directory.user);
        }
        self.mode &= if admits_group { 0o770 } else { 0o700 };
        if admits_group && of_others != 0 && self.group != directory.group {
            self.group.clone_from(&directory.group);
            self.mode = (self.mode & 0o700) | (of_others << 3);
        }
    }

    /// The numbers of the user and the group on this host.
    pub fn resolve(&self, path: &Path) -> Result<(u32, u32)> {
        let group = self
            .group
            .as_deref()
            .and_then(|name| Names::groups().id(name));
        match (
            account::Account::find(&self.user).map_err(about(path))?,
            self.user.parse(),
        ) {
            (Some(found), _) => Ok((found.user, group.unwrap_or(found.group))),
            (None, Ok(number)) => Ok((number, group.unwrap_or(number))),
            (None, Err(_)) => Err(Error::NoSuchOwner {
                user: self.user.clone(),
                path: path.to_owned(),
            }),
        }
    }
}

pub(crate) fn about(path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |error| Error::File(path.to_owned(), error)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A user, a group and a mode.
    fn access(text: &str) -> NamedAccess {
        let words = Vec::from_iter(text.split(' '));
        NamedAccess {
            user: words[0].to_owned(),
            group: Some(words[1].to_owned()),
            mode: u32::from_str_radix(words[2], 8).unwrap(),
            above: BTreeMap::new(),
        }
    }

    #[test]
    fn a_file_without_its_directory_has_the_same_readers() {
        for (file, directory, expected) in [
            ("root root 644", "root root 755", "root root 644"),
            ("root root 644", "root root 700", "root root 600"),
            ("shop shop 644", "root root 700", "root shop 600"),
            ("root root 644", "caddy caddy 700", "caddy root 600"),
            ("root root 600", "caddy caddy 700", "root root 600"),
            ("root root 644", "root ssl-cert 710", "root ssl-cert 640"),
        ] {
            let mut file = access(file);
            file.limit_to(&access(directory));
            assert_eq!(
                format!("{} {} {:o}", file.user, file.group.unwrap(), file.mode),
                expected
            );
        }
    }

    #[test]
    fn a_directory_is_compared_by_who_can_pass() {
        let admits_more = |own| access(own).admits_more_than(&access("root www 750"));
        assert_eq!(
            [
                "root www 755",
                "root shop 750",
                "shop www 700",
                "root www 710",
                "root root 700"
            ]
            .map(admits_more),
            [true, true, true, false, false]
        );
    }
}
