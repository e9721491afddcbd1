//! Reads files, histories and diffs from this node's replica.

use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use basic_agent_cluster::keys::data::Encrypted;
use basic_agent_cluster::records::RecordError;
use basic_agent_cluster::records::shared_files::{CONTENTS, VERSIONS};
use basic_agent_types::files::{
    FileDiff, FileFormat, FileHistory, FileId, FileList, FileStatus, FileVersion, MASK, PREVIOUS,
};
use basic_sync::model::Collection;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use similar::TextDiff;

use super::history::History;
use super::{FileError, Files};

/// After this time a diff is completed coarsely.
const DIFF_TIME_MAX: Duration = Duration::from_millis(200);

/// A version with its content.
pub struct Released {
    /// The version.
    pub version: String,
    /// The bytes that were published, decrypted.
    pub content: Bytes,
    /// Their syntax.
    pub format: FileFormat,
    /// Whether the content must be masked.
    pub secret: bool,
}

/// A content record.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Content {
    Base64(String),
    Encrypted(Encrypted),
}

impl Files {
    /// The version that is released to this node.
    pub fn released(&self, id: &FileId) -> Result<Option<Arc<Released>>, FileError> {
        let history = self.load(id)?;
        history
            .released_to(self.node())
            .map(|version| self.open(id, &history, version))
            .transpose()
    }

    /// A retained version.
    pub fn version(&self, id: &FileId, version: &str) -> Result<Arc<Released>, FileError> {
        let history = self.load(id)?;
        self.open(id, &history, history.find(version)?)
    }

    /// The retained versions, also of a deleted file.
    pub fn history(&self, id: &FileId) -> Result<FileHistory, FileError> {
        let History(versions) = self.load(id)?;
        (!versions.is_empty())
            .then_some(FileHistory { versions })
            .ok_or_else(|| FileError::NotFound(id.clone()))
    }

    /// What is released of a file.
    pub fn status(&self, id: &FileId) -> Result<FileStatus, FileError> {
        self.load(id)?
            .status(id)
            .ok_or_else(|| FileError::NotFound(id.clone()))
    }

    /// A page of the files whose keys begin with `prefix`. A deleted file has no current version.
    pub fn list(
        &self,
        prefix: &str,
        mut after: Option<FileId>,
        limit: usize,
        with_deleted: bool,
    ) -> Result<FileList, FileError> {
        let mut page = FileList::default();
        while let Some(id) = self.file_after(prefix, after.as_ref())? {
            if page.files.len() >= limit {
                page.next = after.map(|last| last.parts()[1..].join("/"));
                break;
            }
            let history = self.load(&id)?;
            page.files.extend(match with_deleted {
                true => Some(history.status_even_if_deleted(&id)),
                false => history.status(&id),
            });
            after = Some(id);
        }
        Ok(page)
    }

    /// Compares two versions. A missing one is the current version; without either, this shows the last release.
    pub fn diff(
        &self,
        id: &FileId,
        from: Option<&str>,
        to: Option<&str>,
    ) -> Result<FileDiff, FileError> {
        let history = self.load(id)?;
        let from = match (from, to) {
            (Some(from), _) => Some(history.find(from)?),
            (None, Some(_)) => history.current(),
            (None, None) => history.previous(),
        };
        let to = match to {
            Some(to) => self.find(id, &history, to)?,
            None => history
                .current()
                .ok_or_else(|| FileError::NotFound(id.clone()))?,
        };
        let new = self.open(id, &history, to)?;
        self.compare(id, from, Some(to.version.clone()), &new.content, new.secret)
    }

    /// Like [`History::find`]. The name `previous` stands for the release to which a rollback returns.
    pub(super) fn find<'a>(
        &self,
        id: &FileId,
        history: &'a History,
        name: &str,
    ) -> Result<&'a FileVersion, FileError> {
        if name != PREVIOUS {
            return history.find(name);
        }
        let is_same = |one: &FileVersion, other: &FileVersion| {
            let is_alike = one.size == other.size && one.format == other.format;
            Ok::<_, FileError>(is_alike && self.content(id, one)? == self.content(id, other)?)
        };
        history
            .rollback_target(is_same)?
            .ok_or_else(|| FileError::NoVersion(name.to_owned()))
    }

    pub(super) fn compare(
        &self,
        id: &FileId,
        from: Option<&FileVersion>,
        to: Option<String>,
        new: &[u8],
        secret: bool,
    ) -> Result<FileDiff, FileError> {
        let secret = secret || from.is_some_and(|from| from.secret);
        let old = match from.map(|from| self.content(id, from)).transpose() {
            // A secret whose key is lost can still be replaced.
            Err(FileError::Secret(_)) => Bytes::new(),
            old => old?.unwrap_or_default(),
        };
        let from = from.map(|from| from.version.clone());
        let changed = old != new;
        let diff = if secret && changed {
            match from {
                Some(_) => format!("-{MASK}\n+{MASK}\n"),
                None => format!("+{MASK}\n"),
            }
        } else {
            TextDiff::configure()
                .timeout(DIFF_TIME_MAX)
                .diff_lines(
                    &*String::from_utf8_lossy(&old),
                    &*String::from_utf8_lossy(new),
                )
                .unified_diff()
                .header(
                    from.as_deref().unwrap_or("/dev/null"),
                    to.as_deref().unwrap_or("new"),
                )
                .to_string()
        };
        Ok(FileDiff {
            from,
            to,
            changed,
            diff,
        })
    }

    pub(super) fn open(
        &self,
        id: &FileId,
        history: &History,
        version: &FileVersion,
    ) -> Result<Arc<Released>, FileError> {
        Ok(Arc::new(Released {
            version: version.version.clone(),
            content: self.content(id, version)?,
            format: version.format,
            secret: version.secret || history.is_secret(),
        }))
    }

    pub(super) fn content(&self, id: &FileId, version: &FileVersion) -> Result<Bytes, FileError> {
        let (key, records) = (id.key(&version.version), &self.0.records);
        let bytes = match records.get(CONTENTS, &key)? {
            Some(Content::Base64(text)) => BASE64_STANDARD.decode(text).ok(),
            Some(Content::Encrypted(secret)) => {
                Some(secret.decrypt(&key, &self.0.keys.ring(), records)?)
            }
            None => None,
        };
        bytes
            .map(Bytes::from)
            .ok_or_else(|| FileError::Incomplete(version.version.clone()))
    }

    pub(super) fn load(&self, id: &FileId) -> Result<History, RecordError> {
        let found = self
            .0
            .records
            .with_prefix(VERSIONS, &id.key(""), |_| true)?;
        Ok(History::new(
            found.into_iter().map(|(_, version)| version).collect(),
        ))
    }

    /// The next file in key order.
    pub(super) fn file_after(
        &self,
        prefix: &str,
        after: Option<&FileId>,
    ) -> Result<Option<FileId>, RecordError> {
        // Versions begin with a digit, which sorts before the tilde.
        let after = after.map(|id| id.key("~"));
        let page = self.0.replica.documents(
            &Collection::new(VERSIONS.name())?,
            prefix,
            after.as_deref(),
            1,
        )?;
        Ok(page
            .documents
            .first()
            .and_then(|first| FileId::of_key(first.key.name())))
    }
}
