//! Storage for replicated data.
//!
//! The interface is small: eight ordered tables of bytes ([`Table`]), a read view and an atomic,
//! durable transaction ([`Storage`]). [`MemoryStorage`] implements it for tests and simulations.
//! Agents use [`JournaledStorage`], a write-ahead log over a redb file ([`RedbStorage`], itself a
//! complete store). The table contents are defined once, above the interface: [`records`] defines
//! the byte layout, and [`state`] keeps the tables consistent with each other.
//!
//! Transaction contract: once [`Storage::write`] has returned `Ok`, its changes survive a process
//! crash and a power loss. After `Err`, readers see none of them, unless the disk failed in the
//! very last step. In that case the whole transaction may reappear when the store is next opened,
//! which includes the automatic reopening of a failed file. Readers never see part of a
//! transaction.

mod ahead;
pub(crate) mod chunks;
pub mod expiries;
mod exported;
mod feed_bounds;
mod feed_epochs;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
pub mod history;
mod journal;
pub mod listing;
mod memory;
pub mod records;
mod redb;
pub mod repair;
mod replace;
pub(crate) mod scan;
mod stability;
pub mod state;
#[cfg(test)]
mod tests;
mod unclaimed;

use std::ops::ControlFlow;
use std::path::PathBuf;

use thiserror::Error;

pub use self::ahead::{DatedAhead, dated_ahead, set_dated_ahead};
pub use self::exported::{
    Exported, export, exported, exported_count, exported_one, exported_page, forget_exported,
};
pub use self::feed_bounds::{FEED_LENGTH, FeedBounds, PAST_BYTES_MAX, count_past};
pub use self::feed_epochs::{FeedEpochs, begin_feed_epoch, feed_epochs};
pub use self::journal::JournaledStorage;
#[cfg(test)]
pub(crate) use self::memory::Failing;
pub use self::memory::MemoryStorage;
pub use self::redb::RedbStorage;
pub use self::replace::{Placing, entries_after, replace, rows_after};
pub use self::stability::{
    Fill, FillDone, RosterLine, Settlement, Unindexed, set_settlement, settlement, unindexed,
};
pub(crate) use self::unclaimed::unclaimed;

/// The tables of a store.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Table {
    /// Store metadata: format, identity, clock, digest.
    Meta,
    /// Key → entry: the state.
    Entries,
    /// Dot → key: the key that holds each live write.
    Dots,
    /// Local position → key: each key's latest change, in the order this replica applied them.
    Feed,
    /// Origin → set of sequence numbers: the version vector.
    Vector,
    /// Local position → document: changes that have been superseded.
    Past,
    /// Expiry time, key → nothing: the expiry index.
    Expiries,
    /// Key, local position → document: older versions, for collections that keep history.
    History,
}

impl Table {
    /// All tables. The order is part of the journal's on-disk format.
    pub const ALL: [Self; 8] = [
        Self::Meta,
        Self::Entries,
        Self::Dots,
        Self::Feed,
        Self::Vector,
        Self::Past,
        Self::Expiries,
        Self::History,
    ];

    const fn index_u8(self) -> u8 {
        match self {
            Self::Meta => 0,
            Self::Entries => 1,
            Self::Dots => 2,
            Self::Feed => 3,
            Self::Vector => 4,
            Self::Past => 5,
            Self::Expiries => 6,
            Self::History => 7,
        }
    }

    /// The table's index in [`Table::ALL`].
    const fn index(self) -> usize {
        self.index_u8() as usize
    }
}

/// A visitor for the pairs of a scan, in ascending order. `Break` ends the scan.
pub type Visit<'v> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'v;

/// A consistent view of the tables.
pub trait Reader {
    /// The value of a key.
    ///
    /// # Errors
    /// [`StoreError`] when the medium fails.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError>;

    /// Visits the pairs with `from <= key < to` in ascending order. Without `to` there is no upper bound.
    ///
    /// # Errors
    /// [`StoreError`] when the medium fails.
    fn scan(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError>;
}

/// A row's key and its new value, or `None` to remove the row.
pub type RowChange<'r> = (&'r [u8], Option<&'r [u8]>);

/// A writable view that reads its own changes.
pub trait Writer: Reader {
    /// Sets the value of a key.
    ///
    /// # Errors
    /// [`StoreError`] when the medium fails; the transaction must be aborted.
    fn insert(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), StoreError>;

    /// Sets the value of a key, taking ownership to avoid a copy.
    ///
    /// # Errors
    /// [`StoreError`] when the medium fails; the transaction must be aborted.
    fn insert_owned(
        &mut self,
        table: Table,
        key: Vec<u8>,
        value: Vec<u8>,
    ) -> Result<(), StoreError> {
        self.insert(table, &key, &value)
    }

    /// Removes a key. Does nothing if the key is absent.
    ///
    /// # Errors
    /// [`StoreError`] when the medium fails; the transaction must be aborted.
    fn remove(&mut self, table: Table, key: &[u8]) -> Result<(), StoreError>;

    /// Modifies the value of a key in place. If the key is absent, `change` starts with an empty
    /// value. An empty result removes the key.
    ///
    /// # Errors
    /// [`StoreError`] when the medium fails; the transaction must be aborted.
    fn change(
        &mut self,
        table: Table,
        key: &[u8],
        change: &mut dyn FnMut(&mut Vec<u8>),
    ) -> Result<(), StoreError> {
        let mut value = self.get(table, key)?.unwrap_or_default();
        change(&mut value);
        if value.is_empty() {
            self.remove(table, key)
        } else {
            self.insert(table, key, &value)
        }
    }

    /// Applies a batch of changes, sorted by key, to one table.
    ///
    /// # Errors
    /// [`StoreError`] when the medium fails; the transaction must be aborted.
    fn apply<'r>(
        &mut self,
        table: Table,
        changes: &mut dyn Iterator<Item = RowChange<'r>>,
    ) -> Result<(), StoreError> {
        for (key, value) in changes {
            match value {
                Some(value) => self.insert(table, key, value)?,
                None => self.remove(table, key)?,
            }
        }
        Ok(())
    }
}

/// A store. One writer at a time; readers are never blocked by it.
pub trait Storage: Send + Sync {
    /// Runs `work` on the last committed state.
    ///
    /// # Errors
    /// What `work` returned, or [`StoreError`] when the medium fails.
    fn read(
        &self,
        work: &mut dyn FnMut(&dyn Reader) -> Result<(), StoreError>,
    ) -> Result<(), StoreError>;

    /// Runs `work` in a transaction and, if it returns [`Finish::Commit`], makes its effects durable.
    ///
    /// # Errors
    /// What `work` returned, or [`StoreError`] when the medium fails; in both cases
    /// nothing was changed.
    fn write(
        &self,
        work: &mut dyn FnMut(&mut dyn Writer) -> Result<Finish, StoreError>,
    ) -> Result<(), StoreError>;

    /// The first phase of [`Storage::write`]. Failures that can be rolled back cleanly happen here.
    /// On return, the changes are neither durable nor visible to readers. A single-phase store
    /// performs the whole write instead. [`Storage::settle`] must be called before the next
    /// transaction.
    ///
    /// # Errors
    /// As [`Storage::write`].
    fn stage(
        &self,
        work: &mut dyn FnMut(&mut dyn Writer) -> Result<Finish, StoreError>,
    ) -> Result<(), StoreError> {
        self.write(work)
    }

    /// The second phase: makes the staged transaction durable, if there is one.
    ///
    /// # Errors
    /// [`StoreError`] when the medium fails. The transaction may then be applied entirely or not
    /// at all, either now or when the store is next opened.
    fn settle(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Whether a transaction is staged, so that [`Storage::settle`] will wait for the disk.
    fn is_staged(&self) -> bool {
        false
    }

    /// Sets bootstrap mode, for bulk writes that are not read yet. Durability is unchanged, but a
    /// full disk may not be detected until [`Storage::settle`].
    fn set_filling(&self, _fills: bool) {}

    /// Keys of [`Table::Entries`] that failed their checksum since the last call. Their rows
    /// read as records that cannot be decoded.
    fn take_corrupt_keys(&self) -> Vec<Vec<u8>> {
        Vec::new()
    }

    /// A table in which, since the store was opened, a read found corruption that replacing a document cannot repair.
    fn corrupt_table(&self) -> Option<Table> {
        None
    }
}

/// How a transaction ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Finish {
    /// Make its changes durable.
    Commit,
    /// Roll back, which avoids disk I/O when nothing worth keeping has changed.
    Discard,
}

/// Reads a value out of a store through [`Storage::read`].
///
/// Retries once if the medium fails. The store reopens a failed file, and a concurrent reader
/// should not see that failure, especially when the disk is merely full.
///
/// # Errors
/// As [`Storage::read`].
pub fn read<T>(
    storage: &dyn Storage,
    work: impl Fn(&dyn Reader) -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    use StoreError::{Database, Full, Io};
    match read_once(storage, &work) {
        Err(Full(_) | Io(_) | Database(_)) => read_once(storage, &work),
        done => done,
    }
}

pub(crate) fn read_once<T>(
    storage: &dyn Storage,
    mut work: impl FnMut(&dyn Reader) -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    let mut result = None;
    storage.read(&mut |reader| {
        result = Some(work(reader)?);
        Ok(())
    })?;
    result.ok_or(StoreError::NotRun)
}

/// A store cannot be opened.
#[derive(Debug, Error)]
pub enum OpenError {
    /// The file exists but is not a valid store.
    #[error(
        "the store {path} is corrupt ({detail}); nothing was changed. Restore it from a backup, or move the data directory away and start again: the node then copies everything from its peers"
    )]
    Damaged {
        /// The store's file.
        path: PathBuf,
        /// What is wrong with it.
        detail: String,
    },
    /// This node had a store here, and the file is gone.
    #[error(
        "the store {path} is missing, but this data directory had one. Restore it from a backup, or move the data directory away and start again: the node then copies everything from its peers"
    )]
    Missing {
        /// The expected path of the store's file.
        path: PathBuf,
    },
    /// Another process has it open.
    #[error(
        "the store {path} is in use by another process; is an agent already running on this data directory?"
    )]
    InUse {
        /// The store's file.
        path: PathBuf,
    },
    /// It was written by a newer version of this program.
    #[error(
        "the store {path} has format {found}, and this version reads formats up to {known}; use the newer version"
    )]
    TooNew {
        /// The store's file.
        path: PathBuf,
        /// Its format.
        found: u32,
        /// The newest format that this version supports.
        known: u32,
    },
    /// It was written in a format that was never released.
    #[error(
        "the store {path} has format {found}, which was never released and is not supported; nothing was changed. Move the data directory away and start again: the node then copies everything from its peers"
    )]
    Unreleased {
        /// The store's file.
        path: PathBuf,
        /// Its format.
        found: u32,
    },
    /// A file system operation failed.
    #[error("the store {path} cannot be opened")]
    Io {
        /// The store's file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The store failed after it was opened.
    #[error("the store {path} cannot be read")]
    Store {
        /// The store's file.
        path: PathBuf,
        /// The cause.
        source: StoreError,
    },
}

/// An operation on an open store failed. No state has changed.
#[derive(Debug, Error)]
pub enum StoreError {
    /// The disk is full.
    #[error("the disk is full")]
    Full(#[source] std::io::Error),
    /// The medium failed.
    #[error("the disk failed")]
    Io(#[source] std::io::Error),
    /// The underlying database failed.
    #[error("the database failed")]
    Database(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// A record is corrupt.
    #[error("a record in table {table:?} is corrupt: {detail}")]
    Damaged {
        /// The table that holds the record.
        table: Table,
        /// What is wrong.
        detail: &'static str,
    },
    /// A storage returned without running the work it was given.
    #[error("the store did not run the transaction")]
    NotRun,
}
