//! The owner and the mode of a file, in a form that another host can apply.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use basic_os::account::{self, Names};
use serde::{Deserialize, Serialize};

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
    /// For a directory of the app's data, the same about each directory above it.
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

    /// The numbers of the user and the group on this host.
    pub fn resolve(&self, path: &Path) -> Result<(u32, u32)> {
        let group = self.group.as_deref().and_then(|it| Names::groups().id(it));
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
