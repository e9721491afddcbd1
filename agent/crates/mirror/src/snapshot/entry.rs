//! What a snapshot says about one path.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Blob;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) content: Content,
    pub(super) owner: Arc<Owner>,
    pub(super) mode: u32,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Content {
    Directory,
    /// `modified` is in seconds since 1970. Web servers make their `ETag` from it.
    File {
        blob: Blob,
        modified: i64,
    },
    Link(Name),
}

/// Names, because the numbers differ between hosts. An owner without a name has its number here.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Owner {
    pub user: String,
    pub group: String,
}

/// A path in any encoding.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum Name {
    Text(String),
    Bytes(Vec<u8>),
}

impl Entry {
    pub(super) fn is_directory(&self) -> bool {
        self.content == Content::Directory
    }

    pub(super) fn link(&self) -> Option<PathBuf> {
        match &self.content {
            Content::Link(target) => Some(target.clone().into_path()),
            _ => None,
        }
    }

    pub(super) fn blob(&self) -> Option<Blob> {
        match self.content {
            Content::File { blob, .. } => Some(blob),
            _ => None,
        }
    }
}

impl Name {
    pub(super) fn of(path: &Path) -> Self {
        path.to_str().map_or_else(
            || Self::Bytes(path.as_os_str().as_bytes().to_vec()),
            |text| Self::Text(text.to_owned()),
        )
    }

    pub(super) fn into_path(self) -> PathBuf {
        match self {
            Self::Text(text) => text.into(),
            Self::Bytes(bytes) => OsString::from_vec(bytes).into(),
        }
    }
}
