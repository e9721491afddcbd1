//! What this node knows about each path of one directory, and the feed of those records in the order of their changes.
//!
//! Changes stay in memory until a checkpoint, which first syncs the directory's file system. So after a power cut the
//! stored index is never ahead of the files, and a file that was lost cannot be mistaken for a deletion.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};

use bincode::{Decode, Encode};
use redb::{
    Database, DatabaseError, ReadOnlyTable, ReadableDatabase as _, ReadableTable as _,
    StorageError, TableDefinition,
};
use tracing::warn;

use crate::codec::{decode, encode};
use crate::entry::{Content, Entry, Key, now};
use crate::root::Stat;

/// The name carries the version of the format.
pub(crate) const FILE: &str = "index.1.redb";
const RECORDS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("records");
const FEED: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("feed");
const SUMMARY: TableDefinition<'_, (), &[u8]> = TableDefinition::new("summary");
const CACHE_BYTES: usize = 16 << 20;
/// Skips the positions that peers may have seen before a crash.
const RESTART_GAP: u64 = 60_000_000_000;
pub(crate) const PAGE: usize = 256;
const SUPERSEDED_MAX: usize = 20_000;

#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(crate) struct Record {
    pub(crate) entry: Entry,
    /// The record's position in the feed, which is also about the time of the change, in nanoseconds since 1970.
    pub(crate) position: u64,
    /// The path as it was when it matched `entry`.
    pub(crate) stat: Option<Stat>,
    /// A peer asked for the content and did not get it, so it must be offered again.
    pub(crate) is_owed: bool,
}

/// How far this node has applied a peer's feed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Encode, Decode)]
pub(crate) struct Cursor {
    pub(crate) feed: u64,
    pub(crate) position: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub(crate) struct Summary {
    /// Identifies the feed. It is new whenever the index is.
    pub(crate) feed: u64,
    pub(crate) head: u64,
    pub(crate) files: u64,
    pub(crate) bytes: u64,
    pub(crate) cursors: BTreeMap<String, Cursor>,
    /// The directory that the records describe.
    pub(crate) root: Option<Stat>,
    pub(crate) ignore: Vec<String>,
}

/// The stored records, with the changes since the last checkpoint on top.
#[derive(Default)]
pub(crate) struct Index {
    pub(crate) summary: Summary,
    tables: Option<Tables>,
    /// `None` removes the record.
    changes: BTreeMap<Key, Option<Record>>,
    feed: BTreeMap<u64, Key>,
    /// The latest positions from which a newer content has moved a file to the end of the feed.
    superseded: BTreeMap<u64, Key>,
}

/// The file of an index.
pub(crate) struct Store {
    path: PathBuf,
    database: Option<Database>,
    saved: Summary,
}

pub(crate) struct Checkpoint {
    summary: Summary,
    changes: BTreeMap<Key, Option<Record>>,
}

struct Tables {
    records: ReadOnlyTable<&'static [u8], &'static [u8]>,
    feed: ReadOnlyTable<u64, &'static [u8]>,
}

impl Index {
    pub(crate) fn get(&self, key: &[u8]) -> io::Result<Option<Record>> {
        if let Some(changed) = self.changes.get(key) {
            return Ok(changed.clone());
        }
        let stored = self.tables()?.records.get(key).map_err(io::Error::other)?;
        stored.map(|bytes| decode(bytes.value())).transpose()
    }

    /// Records a version at the end of the feed.
    pub(crate) fn append(
        &mut self,
        key: &[u8],
        entry: Entry,
        stat: Option<Stat>,
    ) -> io::Result<()> {
        let is_file = |entry: &Entry| matches!(entry.content, Content::File { .. });
        if let Some(old) = self
            .get(key)?
            .filter(|old| is_file(&old.entry) && is_file(&entry))
        {
            self.superseded.insert(old.position, key.to_vec());
            if self.superseded.len() > SUPERSEDED_MAX {
                self.superseded.pop_first();
            }
        }
        let position = now().max(self.summary.head + 1);
        let record = Record {
            entry,
            position,
            stat,
            is_owed: false,
        };
        self.set(key, Some(record))?;
        self.summary.head = position;
        Ok(())
    }

    pub(crate) fn set(&mut self, key: &[u8], record: Option<Record>) -> io::Result<()> {
        if let Some(old) = self.get(key)? {
            self.feed.remove(&old.position);
            self.summary.files -= u64::from(old.entry.content.has_data());
            self.summary.bytes -= old.entry.content.size();
        }
        if let Some(new) = &record {
            self.feed.insert(new.position, key.to_vec());
            self.summary.files += u64::from(new.entry.content.has_data());
            self.summary.bytes += new.entry.content.size();
        }
        self.changes.insert(key.to_vec(), record);
        Ok(())
    }

    /// The next records of the feed, and the position up to which they cover it.
    pub(crate) fn after(&self, position: u64) -> io::Result<(Vec<(Key, Record)>, u64)> {
        let range = (Bound::Excluded(position), Bound::Unbounded);
        let mut keys = BTreeMap::new();
        let stored = self.tables()?.feed.range(range);
        for item in stored.map_err(io::Error::other)?.take(PAGE) {
            let (position, key) = item.map_err(io::Error::other)?;
            keys.insert(position.value(), key.value().to_vec());
        }
        let recent = self.feed.range(range).take(PAGE);
        keys.extend(recent.map(|(position, key)| (*position, key.clone())));
        let end = keys.keys().nth(PAGE - 1).copied();
        let mut records = Vec::new();
        for (position, key) in keys.into_iter().take(PAGE) {
            let current = self.get(&key)?.filter(|record| record.position == position);
            records.extend(current.map(|record| (key, record)));
        }
        Ok((records, end.unwrap_or(self.summary.head)))
    }

    /// The files that had a version after `position` and up to `end`, and now have a later one.
    pub(crate) fn superseded(&self, position: u64, end: u64) -> impl Iterator<Item = &Key> {
        let later = (self.superseded).range((Bound::Excluded(position), Bound::Unbounded));
        let within = later.take_while(move |(former, _)| **former <= end);
        within.map(|(_, key)| key)
    }

    /// The last keys in `from..to`, in descending order. Some may have no record.
    pub(crate) fn keys_before(&self, from: &[u8], to: Option<&[u8]>) -> io::Result<Vec<Key>> {
        let range = (
            Bound::Included(from),
            to.map_or(Bound::Unbounded, Bound::Excluded),
        );
        let recent = self.changes.range::<[u8], _>(range).rev().take(PAGE);
        let mut keys: Vec<_> = recent.map(|(key, _)| key.clone()).collect();
        let stored = self.tables()?.records.range(range);
        for item in stored.map_err(io::Error::other)?.rev().take(PAGE) {
            keys.push(item.map_err(io::Error::other)?.0.value().to_vec());
        }
        keys.sort_by(|a, b| b.cmp(a));
        keys.dedup();
        keys.truncate(PAGE);
        Ok(keys)
    }

    pub(crate) fn unsaved(&self) -> usize {
        self.changes.len()
    }

    fn tables(&self) -> io::Result<&Tables> {
        let tables = self.tables.as_ref();
        tables.ok_or_else(|| io::Error::other("the index cannot be opened"))
    }
}

impl Store {
    pub(crate) fn open(directory: &Path) -> io::Result<(Self, Index)> {
        let mut store = Self {
            path: directory.join(FILE),
            database: None,
            saved: Summary::default(),
        };
        let mut index = Index::default();
        let opened = store.reopen(&mut index).and_then(|()| store.summary());
        match opened {
            Ok(Some(summary)) => index.summary = summary,
            Ok(None) => store.clear(&mut index)?,
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                warn!(path = %store.path.display(), "the index is corrupt; rebuilding it");
                store.clear(&mut index)?;
            }
            Err(error) => return Err(error),
        }
        index.summary.head += RESTART_GAP;
        Ok((store, index))
    }

    /// Forgets everything.
    pub(crate) fn clear(&mut self, index: &mut Index) -> io::Result<()> {
        let summary = Summary {
            feed: getrandom::u64().map_err(io::Error::other)?,
            head: index.summary.head,
            root: index.summary.root,
            ..Summary::default()
        };
        (index.tables, self.database) = (None, None);
        std::fs::File::create(&self.path)?;
        *index = Index {
            summary,
            ..Index::default()
        };
        self.reopen(index)
    }

    /// The unsaved changes, if any.
    pub(crate) fn begin(&self, index: &Index) -> Option<Checkpoint> {
        (!index.changes.is_empty() || index.summary != self.saved).then(|| Checkpoint {
            summary: index.summary.clone(),
            changes: index.changes.clone(),
        })
    }

    pub(crate) fn save(&self, checkpoint: &Checkpoint) -> io::Result<()> {
        let writing = self.database()?.begin_write().map_err(io::Error::other)?;
        let write = || -> Result<(), redb::Error> {
            let (mut records, mut feed) = (writing.open_table(RECORDS)?, writing.open_table(FEED)?);
            for (key, record) in &checkpoint.changes {
                let old = match record {
                    Some(record) => records.insert(&key[..], &encode(record)[..])?,
                    None => records.remove(&key[..])?,
                };
                if let Some(old) = old {
                    feed.remove(decode::<Record>(old.value())?.position)?;
                }
                if let Some(record) = record {
                    feed.insert(record.position, &key[..])?;
                }
            }
            let mut summary = writing.open_table(SUMMARY)?;
            summary.insert((), &encode(&checkpoint.summary)[..])?;
            Ok(())
        };
        write().map_err(io::Error::other)?;
        writing.commit().map_err(io::Error::other)
    }

    /// Drops the saved changes from memory.
    pub(crate) fn finish(&mut self, checkpoint: Checkpoint, index: &mut Index) -> io::Result<()> {
        index.tables = Some(self.tables()?);
        for (key, saved) in checkpoint.changes {
            if index.changes.get(&key) == Some(&saved) {
                index.changes.remove(&key);
                saved.map(|record| index.feed.remove(&record.position));
            }
        }
        self.saved = checkpoint.summary;
        Ok(())
    }

    /// redb refuses everything after an IO error until it is opened again.
    pub(crate) fn reopen(&mut self, index: &mut Index) -> io::Result<()> {
        (index.tables, self.database) = (None, None);
        let opened = Database::builder()
            .set_cache_size(CACHE_BYTES)
            .create(&self.path);
        let database = opened.map_err(|error| match error {
            DatabaseError::Storage(StorageError::Io(error)) => error,
            DatabaseError::Storage(StorageError::Corrupted(_)) => crate::codec::corrupt(),
            other => io::Error::other(other),
        })?;
        self.database = Some(database);
        if self.tables().is_err() {
            self.save(&Checkpoint {
                summary: Summary::default(),
                changes: BTreeMap::new(),
            })?;
        }
        index.tables = Some(self.tables()?);
        Ok(())
    }

    fn summary(&self) -> io::Result<Option<Summary>> {
        let reading = self.database()?.begin_read().map_err(io::Error::other)?;
        let table = reading.open_table(SUMMARY).map_err(io::Error::other)?;
        let stored = table.first().map_err(io::Error::other)?;
        let summary = stored.map(|(_, bytes)| decode::<Summary>(bytes.value()));
        Ok(summary.transpose()?.filter(|summary| summary.feed != 0))
    }

    fn tables(&self) -> io::Result<Tables> {
        let reading = self.database()?.begin_read().map_err(io::Error::other)?;
        Ok(Tables {
            records: reading.open_table(RECORDS).map_err(io::Error::other)?,
            feed: reading.open_table(FEED).map_err(io::Error::other)?,
        })
    }

    fn database(&self) -> io::Result<&Database> {
        let database = self.database.as_ref();
        database.ok_or_else(|| io::Error::other("the index cannot be opened"))
    }
}
