//! Scheduled backups in the chunk store, where each chunk of content is stored once.
//!
//! ```text
//! chunks/ID      compressed content, or a part of an index; see crate::storage::chunks
//! backups/NAME   a Summary in JSON. It is written last, so a backup is complete or absent
//! ```
//!
//! A backup's index lists its frames, each as a tag (4 bytes) and a chunk's id (32). A download joins them into an
//! ordinary backup file.
//!
//! The schedule stores backups in this form only in a bucket. In a directory it writes backup files, which operators
//! copy and restore by their paths, and which nodes with different keys can store side by side without a lock.

mod download;
mod index;
mod retention;
mod upload;

use std::time::Duration;

use basic_agent_types::autopilot::{BackupFile, KeptBackup};
use basic_database_types::Omission;
use basic_rows::Position;
use futures_util::{StreamExt as _, stream};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{CONCURRENCY, Error, Id, Result, Storage};

/// What is known of a backup without its index.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Summary {
    /// The id of its cluster.
    pub(crate) owner: String,
    /// Identifies the history of the backup's rows.
    pub(crate) position: Position,
    pub(crate) taken: Timestamp,
    pub(crate) finished: Timestamp,
    /// It replaces `taken` in the order of the backups, if a wrong clock has dated an earlier backup later.
    #[serde(default)]
    rank: Option<Timestamp>,
    pub(crate) omitted: Vec<String>,
    /// The same, with the reasons. An earlier release has stored none.
    #[serde(default)]
    omissions: Option<Vec<Omission>>,
    /// The compressed size, with the chunks that other backups share.
    bytes: u64,
    index: Vec<Id>,
}

/// The contents of `backups/`.
#[derive(Debug, Default)]
pub struct Catalog {
    /// The backups with their names, newest first.
    pub(crate) backups: Vec<(String, Summary)>,
    /// The objects that are not a backup of this key.
    pub unreadable: Vec<Error>,
}

impl Storage {
    /// Reads the summaries of all backups.
    ///
    /// # Errors
    /// If the storage fails, or all of them are encrypted with another key.
    pub async fn catalog(&self) -> Result<Catalog> {
        let read = |name: String| async move {
            let summary = self.get_json(format!("backups/{name}")).await;
            summary.map(|summary| (name, summary))
        };
        let names = self.list_with_announced("backups").await?;
        let mut results = stream::iter(names).map(read).buffered(CONCURRENCY);
        let mut catalog = Catalog::default();
        while let Some(result) = results.next().await {
            match result {
                Ok(backup) => catalog.backups.push(backup),
                // The backup has just expired.
                Err(Error::Missing(_)) => {}
                Err(error @ (Error::Corrupt(_) | Error::WrongKey)) => {
                    catalog.unreadable.push(error);
                }
                Err(error) => return Err(error),
            }
        }
        if catalog.backups.is_empty()
            && catalog
                .unreadable
                .iter()
                .any(|it| matches!(it, Error::WrongKey))
        {
            return Err(Error::WrongKey);
        }
        catalog
            .backups
            .sort_by_key(|(_, summary)| std::cmp::Reverse(summary.rank()));
        Ok(catalog)
    }
}

impl Summary {
    pub(crate) fn new(owner: String, position: Position, taken: Timestamp) -> Self {
        Self {
            owner,
            position,
            taken,
            ..Self::default()
        }
    }

    fn omissions(&self) -> Vec<Omission> {
        Omission::of_stored(self.omissions.as_deref(), &self.omitted)
    }

    fn rank(&self) -> Timestamp {
        self.rank.unwrap_or(self.taken)
    }

    /// Orders this backup after all in `catalog`.
    pub(crate) fn following(mut self, catalog: &Catalog) -> Self {
        let last = catalog.backups.first().map(|(_, summary)| summary.rank());
        let next = last.and_then(|last| last.checked_add(Duration::from_millis(1)).ok());
        self.rank = next.filter(|next| *next > self.taken);
        self
    }
}

impl Catalog {
    /// The name of the newest backup. An unreadable backup may be the newest, and an older one must not take its place
    /// unnoticed.
    pub(crate) fn newest(self) -> Result<Option<String>> {
        match self.unreadable.into_iter().next() {
            Some(error) => Err(error),
            None => Ok(self.backups.into_iter().next().map(|(name, _)| name)),
        }
    }

    /// The backups, newest first.
    pub fn files(&self) -> Vec<KeptBackup> {
        let describe = |(name, summary): &(String, Summary)| KeptBackup {
            file: BackupFile {
                name: name.clone(),
                bytes: summary.bytes,
                taken: format!("{:.0}", summary.taken),
            },
            omitted: Some(summary.omitted.clone()),
            omissions: Some(summary.omissions()),
        };
        self.backups.iter().map(describe).collect()
    }
}
