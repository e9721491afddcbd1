//! A store with a write-ahead log (the journal), memtables and a base file.
//!
//! This module owns a data directory's journal and the changes that are not yet in the redb file.
//! It provides durable transactions and reads across the memtables and the file.
//!
//! redb alone needs two syncs per transaction and copies every page on the path to each row. Here a
//! transaction is **one journal append and one sync** ([`log`]). Its changes stay in memory
//! ([`memtables`]) until a background thread flushes them in batches of a few megabytes
//! ([`checkpoint`]), which writes hot rows and shared pages only once. PostgreSQL, SQLite (in WAL
//! mode) and LSM trees work the same way. redb remains the sorted base, with its checksums and
//! atomic commits. Snapshot data is written directly to the file ([`bypass`]).
//!
//! Opening replays the records that the file lacks: a few megabytes at most.
//!
//! - If a journal write fails, the transaction is not applied. Freed disk space is usable
//!   immediately.
//! - If a journal sync fails, the kernel's state is unknown, so that part of the journal is never
//!   trusted again. The next segment's header records where the last good record ends (compare
//!   Rebello et al., "Can Applications Recover from fsync Failures?", 2020).
//! - If the file cannot be written (a full disk), the changes stay in memory and in the journal,
//!   and the checkpoint is retried. Writes continue up to a limit and are then refused.
//! - A torn final record results from a crash. It was never acknowledged and is dropped. Corruption
//!   anywhere else is reported, never silently skipped.
//!
//! Lock order: `log`, `checkpoints`, `memtables`; `log`, then the preallocated segment. A reader
//! holds `memtables` shared while it reads, so reads are paginated instead of scanning everything.

mod bypass;
mod checkpoint;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod log;
mod medium;
mod memtables;
mod rows;
mod segment;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Instant;

use parking_lot::{Condvar, Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};

use self::checkpoint::Checkpoints;
use self::log::{Log, Staged};
use self::medium::{Directory, Medium};
use self::memtables::{Batch, View};
use super::records;
use super::{
    Finish, MemoryStorage, OpenError, Reader, RedbStorage, Storage, StoreError, Table, Visit,
    Writer,
};

/// The memtable size that triggers a checkpoint.
const ACTIVE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The memtable size at which writers block until the checkpoint catches up (backpressure).
const BEHIND_BYTES_MAX: usize = 2 * ACTIVE_BYTES_MAX;

/// A point-in-time view of the base.
pub(in crate::storage) type Snapshot = Arc<dyn Reader + Send + Sync>;

/// The store beneath the journal. It provides immutable snapshots.
pub(in crate::storage) trait Base: Storage + 'static {
    /// A snapshot as of the last transaction. If the base has failed, all earlier snapshots must be
    /// dropped first.
    fn snapshot(&self) -> Result<Snapshot, StoreError>;

    /// Whether it has failed, so that a new snapshot must be taken.
    fn has_failed(&self) -> bool;
}

/// A durable store in a data directory. See the module's documentation.
pub struct JournaledStorage {
    shared: Arc<Shared>,
    path: PathBuf,
    checkpointer: Option<JoinHandle<()>>,
}

/// State shared between the store and its checkpoint thread.
struct Shared {
    base: Box<dyn Base>,
    /// Held by the single writer.
    log: Mutex<Log>,
    memtables: RwLock<Memtables>,
    checkpoints: Mutex<Checkpoints>,
    /// Notified when a checkpoint ends or is requested.
    changed: Condvar,
    /// Whether a snapshot is being installed.
    filling: AtomicBool,
}

/// The state that readers see. Newer memtables shadow older ones and the base.
#[derive(Default)]
struct Memtables {
    /// The changes since the last freeze.
    active: Batch,
    /// The memtable being flushed to the base.
    frozen: Option<Arc<Batch>>,
    /// `None` while the base has failed and could not be reopened.
    base: Option<Snapshot>,
    /// When the oldest change of `active` was made.
    active_since: Option<Instant>,
}

impl JournaledStorage {
    /// Opens the store in a data directory, or creates it in one that never had one.
    /// `cache_bytes` bounds the page cache of the file.
    ///
    /// # Errors
    /// [`OpenError`]: the store is corrupt, missing, in use or too new, or the file system failed.
    pub fn open(directory: &Path, cache_bytes: usize) -> Result<Self, OpenError> {
        let base = RedbStorage::open(directory, cache_bytes)?;
        let path = base.path().to_owned();
        Self::begin(Box::new(base), Box::new(Directory::new(directory)), path)
    }

    /// Opens a store over any base and medium. `path` is used in error messages.
    fn begin(
        base: Box<dyn Base>,
        medium: Box<dyn Medium>,
        path: PathBuf,
    ) -> Result<Self, OpenError> {
        let at = |source| OpenError::Store {
            path: path.clone(),
            source,
        };
        let applied = super::read(&*base, applied).map_err(at)?;
        let (log, active) = Log::open(medium, applied.as_ref())?;
        if applied.is_none() {
            let begun = Applied {
                seq: 0,
                oldest: log.id(),
            };
            let begin = |writer: &mut dyn Writer| {
                set_applied(writer, &begun)?;
                Ok(Finish::Commit)
            };
            base.write(&mut { begin }).map_err(at)?;
        }
        let snapshot = base.snapshot().map_err(at)?;
        let active_since = (!active.is_empty()).then(Instant::now);
        let shared = Arc::new(Shared {
            base,
            log: Mutex::new(log),
            memtables: RwLock::new(Memtables {
                active,
                frozen: None,
                base: Some(snapshot),
                active_since,
            }),
            checkpoints: Mutex::new(Checkpoints::new(applied.map_or(0, |applied| applied.seq))),
            changed: Condvar::new(),
            filling: AtomicBool::new(false),
        });
        let checkpointer = {
            let shared = shared.clone();
            std::thread::Builder::new()
                .name("checkpoints".to_owned())
                .spawn(move || shared.checkpoint_until_stopped())
                .map_err(|source| OpenError::Io {
                    path: path.clone(),
                    source,
                })?
        };
        Ok(Self {
            shared,
            path,
            checkpointer: Some(checkpointer),
        })
    }

    /// The store's file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Flushes all committed changes to the file. Calling it is optional: checkpoints also run
    /// periodically in the background and at a clean shutdown.
    ///
    /// # Errors
    /// [`StoreError`]: the file could not be written; nothing is lost.
    pub fn checkpoint(&self) -> Result<(), StoreError> {
        self.shared.checkpoint_now()
    }
}

impl Drop for JournaledStorage {
    fn drop(&mut self) {
        self.shared.stop_checkpoints();
        if let Some(thread) = self.checkpointer.take() {
            // The thread returns nothing, and a panic has already been reported.
            let _ = thread.join();
        }
    }
}

impl Storage for JournaledStorage {
    fn read(
        &self,
        work: &mut dyn FnMut(&dyn Reader) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let outcome = self.shared.memtables().read_with(work);
        self.shared.reopen_failed_base(outcome)
    }

    fn write(
        &self,
        work: &mut dyn FnMut(&mut dyn Writer) -> Result<Finish, StoreError>,
    ) -> Result<(), StoreError> {
        self.stage(work)?;
        self.settle()
    }

    fn stage(
        &self,
        work: &mut dyn FnMut(&mut dyn Writer) -> Result<Finish, StoreError>,
    ) -> Result<(), StoreError> {
        let outcome = self.shared.stage(work);
        self.shared.reopen_failed_base(outcome)
    }

    fn settle(&self) -> Result<(), StoreError> {
        let mut log = self.shared.log.lock();
        match log.failed.take() {
            Some(error) => Err(error),
            None => self.shared.settle(&mut log),
        }
    }

    fn is_staged(&self) -> bool {
        self.shared.log.lock().staged.is_some()
    }

    fn take_corrupt_keys(&self) -> Vec<Vec<u8>> {
        self.shared.base.take_corrupt_keys()
    }

    fn corrupt_table(&self) -> Option<Table> {
        self.shared.base.corrupt_table()
    }

    fn set_filling(&self, bootstrapping: bool) {
        self.shared.filling.store(bootstrapping, Ordering::Relaxed);
        self.shared.base.set_filling(bootstrapping);
    }
}

impl Memtables {
    /// Whether all committed changes are in the base.
    fn are_empty(&self) -> bool {
        self.frozen.is_none() && self.active.is_empty()
    }

    /// Takes a new snapshot of the base.
    fn renew_base(&mut self, base: &dyn Base) -> Result<(), StoreError> {
        // Drop the old snapshot first: it prevents page reuse and the reopening of a failed base.
        self.base = None;
        self.base = Some(base.snapshot()?);
        Ok(())
    }

    fn read_with(
        &self,
        work: &mut dyn FnMut(&dyn Reader) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        work(&self.view(None)?)
    }

    fn view<'l>(&'l self, newest: Option<&'l Batch>) -> Result<View<'l>, StoreError> {
        let base = self.base.as_deref().ok_or_else(unavailable)?;
        Ok(View::new(
            [newest, Some(&self.active), self.frozen.as_deref()],
            base,
        ))
    }
}

impl Shared {
    fn stage(
        &self,
        work: &mut dyn FnMut(&mut dyn Writer) -> Result<Finish, StoreError>,
    ) -> Result<(), StoreError> {
        if self.is_bootstrapping() {
            self.wait_until_flushed();
        }
        self.wait_for_capacity()?;
        let mut log = self.log.lock();
        // Sync a transaction that is still staged, and keep any error for the caller that staged it.
        if let Err(error) = self.settle(&mut log) {
            log.failed = Some(error);
        }
        if log.failed.is_some() {
            return Err(StoreError::Io(std::io::Error::other(
                "the previous transaction could not be made durable",
            )));
        }
        let changes = {
            let memtables = self.memtables();
            let mut transaction = Transaction {
                changes: Batch::default(),
                // If the base is unavailable, fail here instead of in the middle of the transaction.
                memtables: memtables.view(None).map(|_| &*memtables)?,
            };
            match work(&mut transaction)? {
                Finish::Discard => return Ok(()),
                Finish::Commit => transaction.changes,
            }
        };
        let bypasses_log = self.bypasses_log(&log);
        if !bypasses_log {
            log.write(&changes)?;
        }
        log.staged = Some(Staged {
            changes,
            bypasses_log,
        });
        Ok(())
    }

    /// Makes the staged transaction durable and visible to readers.
    fn settle(&self, log: &mut Log) -> Result<(), StoreError> {
        let Some(Staged {
            changes,
            bypasses_log,
        }) = log.staged.take()
        else {
            return Ok(());
        };
        if bypasses_log {
            if self.write_to_base(&changes).is_ok() {
                return Ok(());
            }
            log.write(&changes).map_err(|error| match error {
                // `Full` promises that nothing was written, but the base may have the changes.
                StoreError::Full(error) => StoreError::Io(error),
                other => other,
            })?;
        }
        log.sync()?;
        let full = {
            let mut memtables = self.memtables_mut();
            memtables.active_since.get_or_insert_with(Instant::now);
            memtables.active.absorb(changes);
            memtables.frozen.is_none() && memtables.active.bytes() >= ACTIVE_BYTES_MAX
        };
        if full {
            // The transaction is durable even if this fails, and the freeze is retried.
            let _ = self.freeze(log);
        }
        Ok(())
    }

    fn memtables(&self) -> RwLockReadGuard<'_, Memtables> {
        self.memtables.read()
    }

    fn memtables_mut(&self) -> RwLockWriteGuard<'_, Memtables> {
        self.memtables.write()
    }

    /// Reopens the base if it has failed. Returns `outcome` unchanged.
    fn reopen_failed_base<T>(&self, outcome: Result<T, StoreError>) -> Result<T, StoreError> {
        if outcome.is_err() && (self.base.has_failed() || self.memtables().base.is_none()) {
            let mut memtables = self.memtables_mut();
            // Another reader may have reopened it already.
            if self.base.has_failed() || memtables.base.is_none() {
                let _ = memtables.renew_base(&*self.base);
            }
        }
        outcome
    }
}

/// The checkpoint position, stored in the base.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Applied {
    /// The sequence number of the last record applied to the base.
    seq: u64,
    /// The oldest segment that may hold unapplied records.
    oldest: u64,
}

fn applied(reader: &dyn Reader) -> Result<Option<Applied>, StoreError> {
    let Some(bytes) = reader.get(Table::Meta, records::META_JOURNAL)? else {
        return Ok(None);
    };
    let halves = bytes.as_chunks::<8>();
    match halves {
        ([seq, oldest], []) => Ok(Some(Applied {
            seq: u64::from_be_bytes(*seq),
            oldest: u64::from_be_bytes(*oldest),
        })),
        _ => Err(StoreError::Damaged {
            table: Table::Meta,
            detail: "a value has the wrong length",
        }),
    }
}

fn set_applied(writer: &mut dyn Writer, applied: &Applied) -> Result<(), StoreError> {
    let bytes = [applied.seq.to_be_bytes(), applied.oldest.to_be_bytes()].concat();
    writer.insert(Table::Meta, records::META_JOURNAL, &bytes)
}

/// A transaction: uncommitted changes layered over the committed state.
struct Transaction<'l> {
    changes: Batch,
    memtables: &'l Memtables,
}

impl Reader for Transaction<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.memtables.view(Some(&self.changes))?.get(table, key)
    }

    fn scan(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        let view = self.memtables.view(Some(&self.changes))?;
        view.scan(table, from, to, visit)
    }
}

impl Writer for Transaction<'_> {
    fn insert(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        self.insert_owned(table, key.to_vec(), value.to_vec())
    }

    fn insert_owned(
        &mut self,
        table: Table,
        key: Vec<u8>,
        value: Vec<u8>,
    ) -> Result<(), StoreError> {
        self.changes.set(table, key, Some(value));
        Ok(())
    }

    fn remove(&mut self, table: Table, key: &[u8]) -> Result<(), StoreError> {
        self.changes.set(table, key.to_vec(), None);
        Ok(())
    }

    fn change(
        &mut self,
        table: Table,
        key: &[u8],
        change: &mut dyn FnMut(&mut Vec<u8>),
    ) -> Result<(), StoreError> {
        if !self.changes.change(table, key, change) {
            let mut value = self.get(table, key)?.unwrap_or_default();
            change(&mut value);
            let value = Some(value).filter(|value| !value.is_empty());
            self.changes.set(table, key.to_vec(), value);
        }
        Ok(())
    }
}

impl Base for MemoryStorage {
    fn snapshot(&self) -> Result<Snapshot, StoreError> {
        Ok(Arc::new(self.fork()))
    }

    fn has_failed(&self) -> bool {
        false
    }
}

impl Reader for MemoryStorage {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        super::read(self, |reader| reader.get(table, key))
    }

    fn scan(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        Storage::read(self, &mut |reader| reader.scan(table, from, to, visit))
    }
}

fn unavailable() -> StoreError {
    StoreError::Io(std::io::Error::other(
        "the store's file failed and cannot be reopened yet",
    ))
}
