//! A single-file store built on redb: copy-on-write B-trees with checksummed pages.
//!
//! Each transaction is fsynced before its commit returns (`Durability::Immediate`). "Quick repair"
//! saves the allocator state with every commit, so a store of any size opens immediately after
//! `kill -9`.
//!
//! A lost store is never silently replaced with a new one. A marker file records that a store
//! existed, because redb treats an empty file as a new database.

use std::fs;
use std::io;
use std::ops::{Bound, ControlFlow, Deref, DerefMut};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use redb::backends::InMemoryBackend;
use redb::{
    Builder, Database, DatabaseError, Durability, ReadableDatabase, ReadableTable, StorageError,
    TableDefinition, TableError,
};

use self::checksums::{CHECKSUMS, Checked, Corrupt};
use self::gap::Gap;
use self::runs::Runs;
use super::journal::{Base, Snapshot};
use super::records::{self, FORMAT, FORMAT_UNRELEASED};
use super::{Finish, OpenError, Reader, Storage, StoreError, Table, Visit, Writer};

/// File name of the store within the data directory.
const FILE: &str = "store.redb";
/// File name of a store that is being created.
const UNFINISHED: &str = "store.redb.new";
/// File name of the marker which records that a store existed.
const MARKER: &str = "store.created";

type Definition = TableDefinition<'static, &'static [u8], &'static [u8]>;

const fn definition(table: Table) -> Definition {
    TableDefinition::new(match table {
        Table::Meta => "meta",
        Table::Entries => "entries",
        // Older formats use the names `dots` and `feed`.
        Table::Dots => "dot_rows",
        Table::Feed => "feed_rows",
        Table::Vector => "vector",
        Table::Past => "past",
        Table::Expiries => "expiries",
        Table::History => "history",
    })
}

/// A store in one file.
///
/// After an I/O error, redb rejects all operations. The file is therefore reopened before the next
/// transaction, so the store recovers once a full disk has free space again.
pub struct RedbStorage {
    database: RwLock<Opened>,
    /// The file has failed since it was opened.
    failed: Arc<AtomicBool>,
    path: PathBuf,
    cache_bytes: usize,
    /// Whether a snapshot is being installed.
    bootstrapping: Arc<AtomicBool>,
    corrupt: Corrupt,
}

impl RedbStorage {
    /// Opens the store in a data directory, or creates it in one that never had
    /// one. `cache_bytes` bounds the page cache.
    ///
    /// # Errors
    /// [`OpenError`]: the store is corrupt, missing, in use, too new or in an unreleased format,
    /// or the file system failed. Nothing is created or changed in that case.
    pub fn open(directory: &Path, cache_bytes: usize) -> Result<Self, OpenError> {
        let path = directory.join(FILE);
        let marker = directory.join(MARKER);
        let io_error = |source| OpenError::Io {
            path: path.clone(),
            source,
        };
        let had_store = marker.try_exists().map_err(io_error)?;
        match fs::metadata(&path) {
            Ok(metadata) if metadata.len() == 0 => Err(OpenError::Damaged {
                path,
                detail: "the file is empty".into(),
            }),
            Ok(_) => {
                let storage = Self::open_file(path, cache_bytes)?;
                storage.upgrade(storage.check_format()?)?;
                if !had_store {
                    // The process ended between the last two steps of `create`.
                    create_marker(directory, &marker).map_err(|source| OpenError::Io {
                        path: storage.path.clone(),
                        source,
                    })?;
                }
                Ok(storage)
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io_error(error)),
            Err(_) if had_store => Err(OpenError::Missing { path }),
            Err(_) => Self::create(directory, path, &marker, cache_bytes),
        }
    }

    /// The path of the store's file in a data directory, whether or not it exists.
    pub fn file_in(directory: &Path) -> PathBuf {
        directory.join(FILE)
    }

    /// Whether any process has this data directory's store open. The check takes a shared flock(2)
    /// on the file and releases it immediately. It changes nothing.
    ///
    /// # Errors
    /// The operating system's error. A missing store is not an error: it counts as not open.
    pub fn is_open_elsewhere(directory: &Path) -> io::Result<bool> {
        let file = match fs::File::open(Self::file_in(directory)) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            Err(error) => return Err(error),
        };
        match file.try_lock_shared() {
            Ok(()) => file.unlock().map(|()| false),
            Err(fs::TryLockError::WouldBlock) => Ok(true),
            Err(fs::TryLockError::Error(error)) => Err(error),
        }
    }

    /// The store's file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    fn open_file(path: PathBuf, cache_bytes: usize) -> Result<Self, OpenError> {
        // A corrupt store must not be "repaired" into an empty one, and redb may panic on invalid data.
        let bootstrapping = Arc::default();
        let opened = catch_unwind(|| open_database(&path, cache_bytes, &bootstrapping));
        match opened {
            Ok(Ok(database)) => Ok(Self {
                database: RwLock::new(database.into()),
                failed: Arc::default(),
                corrupt: Arc::default(),
                path,
                cache_bytes,
                bootstrapping,
            }),
            Ok(Err(error)) => Err(open_error(path, error)),
            Err(_) => Err(OpenError::Damaged {
                path,
                detail: "its pages are inconsistent".into(),
            }),
        }
    }

    /// Creates a store under a temporary name and renames it when complete, so that a store is
    /// either absent or valid.
    fn create(
        directory: &Path,
        path: PathBuf,
        marker: &Path,
        cache_bytes: usize,
    ) -> Result<Self, OpenError> {
        let unfinished = directory.join(UNFINISHED);
        let io_error = |source| OpenError::Io {
            path: path.clone(),
            source,
        };
        match fs::remove_file(&unfinished) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(io_error(error)),
            _ => {}
        }
        let file = fs::File::create_new(&unfinished).map_err(io_error)?;
        let bootstrapping = Arc::default();
        let database = database_in(file, &unfinished, cache_bytes, &bootstrapping);
        let database = database.map_err(|error| open_error(path.clone(), error))?;
        let storage = Self {
            database: RwLock::new(database.into()),
            failed: Arc::default(),
            corrupt: Arc::default(),
            path: unfinished.clone(),
            cache_bytes,
            bootstrapping,
        };
        storage.begin().map_err(|source| OpenError::Store {
            path: path.clone(),
            source,
        })?;
        fs::rename(&unfinished, &path).map_err(io_error)?;
        create_marker(directory, marker).map_err(io_error)?;
        Ok(Self { path, ..storage })
    }

    /// The first transaction of a new store.
    fn begin(&self) -> Result<(), StoreError> {
        self.write(&mut |writer| {
            writer.insert(Table::Meta, records::META_FORMAT, &FORMAT.to_be_bytes())?;
            Ok(Finish::Commit)
        })
    }

    /// Brings a file that an older agent wrote last up to date, once its pages are verified.
    fn upgrade(&self, format: u32) -> Result<(), OpenError> {
        let mut database = self.database.write();
        if format == FORMAT && catch_panic(|| checksums::are_current(&database)).unwrap_or(false) {
            return Ok(());
        }
        let checked = database.check_integrity();
        checked.map_err(|error| open_error(self.path.clone(), error))?;
        let upgraded = catch_panic(|| {
            if format < FORMAT {
                upgrade::upgrade(&database)?;
            }
            checksums::rebuild(&database)
        });
        upgraded.map_err(|source| OpenError::Store {
            path: self.path.clone(),
            source,
        })
    }

    /// Reads and checks the format number. Only `meta` is opened, because older formats have
    /// different tables.
    fn check_format(&self) -> Result<u32, OpenError> {
        let path = || self.path.clone();
        let read = |database: &Database| {
            let transaction = database.begin_read().map_err(database_error)?;
            let meta = transaction.open_table(definition(Table::Meta));
            let meta = meta.map_err(table_error)?;
            let format = meta.get(records::META_FORMAT).map_err(storage_error)?;
            Ok(format.map(|format| format.value().to_vec()))
        };
        let found = self.database().and_then(|database| read(&database));
        let found = found.map_err(|error| match error {
            StoreError::Database(error) => OpenError::Damaged {
                path: path(),
                detail: error.to_string(),
            },
            source => OpenError::Store {
                path: path(),
                source,
            },
        })?;
        let format = found.and_then(|bytes| bytes.try_into().ok().map(u32::from_be_bytes));
        match format {
            Some(found) if found > FORMAT => Err(OpenError::TooNew {
                path: path(),
                found,
                known: FORMAT,
            }),
            Some(found @ FORMAT_UNRELEASED) => Err(OpenError::Unreleased {
                path: path(),
                found,
            }),
            Some(found) => Ok(found),
            None => Err(OpenError::Damaged {
                path: path(),
                detail: "it has no format number".into(),
            }),
        }
    }

    /// The database, reopened first if it has failed.
    fn database(&self) -> Result<RwLockReadGuard<'_, Opened>, StoreError> {
        if self.failed.load(Ordering::SeqCst) {
            let mut database = self.database.write();
            // Another thread may have reopened it meanwhile.
            if self.failed.load(Ordering::SeqCst) {
                // The file cannot be open twice, so close it first.
                let placeholder = builder(0)
                    .create_with_backend(InMemoryBackend::new())
                    .map_err(database_error)?;
                *database = placeholder.into();
                let open = || {
                    open_database(&self.path, self.cache_bytes, &self.bootstrapping)
                        .map_err(database_error)
                };
                *database = catch_panic(open)?.into();
                self.failed.store(false, Ordering::SeqCst);
            }
        }
        Ok(self.database.read())
    }

    fn record<T>(&self, outcome: Result<T, StoreError>) -> Result<T, StoreError> {
        record(&self.failed, outcome)
    }
}

/// Sets `failed` if the outcome is a failure of the file.
fn record<T>(failed: &AtomicBool, outcome: Result<T, StoreError>) -> Result<T, StoreError> {
    if let Err(StoreError::Full(_) | StoreError::Io(_) | StoreError::Database(_)) = outcome {
        failed.store(true, Ordering::SeqCst);
    }
    outcome
}

/// An open database. redb writes to the file on close, so a panic there is caught too.
struct Opened(Option<Database>);

impl From<Database> for Opened {
    fn from(database: Database) -> Self {
        Self(Some(database))
    }
}

impl Deref for Opened {
    type Target = Database;

    fn deref(&self) -> &Database {
        self.0.as_ref().expect("it is open until it is dropped")
    }
}

impl DerefMut for Opened {
    fn deref_mut(&mut self) -> &mut Database {
        self.0.as_mut().expect("it is open until it is dropped")
    }
}

impl Drop for Opened {
    fn drop(&mut self) {
        let database = self.0.take();
        // Committed data is already durable, and the next open recovers the rest.
        let _ = catch_unwind(AssertUnwindSafe(|| drop(database)));
    }
}

/// Runs `work` and converts a panic into an error. redb may panic on corrupt pages, and the calling
/// thread must survive to report it.
fn catch_panic<T>(work: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
    let broken = || io::Error::other("a page of the store's file is corrupt");
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Err(StoreError::Io(broken())))
}

impl Storage for RedbStorage {
    fn read(
        &self,
        work: &mut dyn FnMut(&dyn Reader) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let database = self.database()?;
        self.record(catch_panic(|| {
            work(&open_tables(&database, &self.corrupt)?)
        }))
    }

    fn write(
        &self,
        work: &mut dyn FnMut(&mut dyn Writer) -> Result<Finish, StoreError>,
    ) -> Result<(), StoreError> {
        let database = self.database()?;
        self.record(catch_panic(|| write(&database, &self.corrupt, work)))
    }

    fn take_corrupt_keys(&self) -> Vec<Vec<u8>> {
        let mut corrupt = self.corrupt.keys.lock();
        std::mem::take(&mut *corrupt).into_iter().collect()
    }

    fn corrupt_table(&self) -> Option<Table> {
        self.corrupt.table.get().copied()
    }

    fn set_filling(&self, bootstrapping: bool) {
        self.bootstrapping.store(bootstrapping, Ordering::Relaxed);
    }
}

fn open_database(
    path: &Path,
    cache_bytes: usize,
    bootstrapping: &Arc<AtomicBool>,
) -> Result<Database, DatabaseError> {
    let file = fs::File::options().read(true).write(true).open(path)?;
    if file.metadata()?.len() == 0 {
        // redb would initialize it as a new database.
        let error = io::Error::new(io::ErrorKind::InvalidData, "the file is empty");
        return Err(error.into());
    }
    database_in(file, path, cache_bytes, bootstrapping)
}

/// Opens the database in the file, or creates one if the file is empty.
fn database_in(
    file: fs::File,
    path: &Path,
    cache_bytes: usize,
    bootstrapping: &Arc<AtomicBool>,
) -> Result<Database, DatabaseError> {
    let same_file = file.try_clone()?;
    let backend = Runs::new(file, path, bootstrapping.clone())?;
    let database = builder(cache_bytes).create_with_backend(backend)?;
    // redb locks byte ranges, which name no process. `doctor` and the set-up find a running agent by this flock(2). redb
    // probes and releases that kind of lock while it opens the file, so it is taken only now.
    same_file.lock()?;
    Ok(database)
}

fn builder(cache_bytes: usize) -> Builder {
    let mut builder = Database::builder();
    builder.set_cache_size(cache_bytes);
    builder
}

type ReadTables = Checked<redb::ReadOnlyTable<&'static [u8], &'static [u8]>>;

fn open_tables(database: &Database, corrupt: &Corrupt) -> Result<ReadTables, StoreError> {
    let transaction = database.begin_read().map_err(database_error)?;
    let open = |table| {
        transaction
            .open_table(definition(table))
            .map_err(table_error)
    };
    let rows = Tables {
        meta: open(Table::Meta)?,
        entries: open(Table::Entries)?,
        dots: open(Table::Dots)?,
        feed: open(Table::Feed)?,
        vector: open(Table::Vector)?,
        past: open(Table::Past)?,
        expiries: open(Table::Expiries)?,
        history: open(Table::History)?,
    };
    Ok(Checked {
        rows,
        sums: transaction.open_table(CHECKSUMS).map_err(table_error)?,
        corrupt: corrupt.clone(),
    })
}

impl Base for RedbStorage {
    fn snapshot(&self) -> Result<Snapshot, StoreError> {
        let tables = self.record(
            self.database()
                .and_then(|database| open_tables(&database, &self.corrupt)),
        )?;
        Ok(Arc::new(Pinned {
            tables,
            failed: self.failed.clone(),
            gap: Mutex::default(),
        }))
    }

    fn has_failed(&self) -> bool {
        self.failed.load(Ordering::SeqCst)
    }
}

/// A snapshot of the tables at one commit. redb does not reuse their pages while it is held.
struct Pinned {
    tables: ReadTables,
    failed: Arc<AtomicBool>,
    /// Only taken with `try_lock`. Under contention a reader searches the tree instead.
    gap: Mutex<Gap>,
}

impl Reader for Pinned {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let is_entry = table == Table::Entries;
        if is_entry && self.gap.try_lock().is_some_and(|gap| gap.has(key)) {
            return Ok(None);
        }
        let found = record(&self.failed, catch_panic(|| self.tables.get(table, key)))?;
        let is_miss = is_entry && found.is_none();
        if is_miss && self.gap.try_lock().is_some_and(|mut gap| gap.record()) {
            let mut next = None;
            self.scan(table, key, None, &mut |key, _| {
                next = Some(key.to_vec());
                ControlFlow::Break(())
            })?;
            if let Some(mut gap) = self.gap.try_lock() {
                gap.set(key, next);
            }
        }
        Ok(found)
    }

    fn scan(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        let scan = || self.tables.scan(table, from, to, visit);
        record(&self.failed, catch_panic(scan))
    }
}

fn write(
    database: &Database,
    corrupt: &Corrupt,
    work: &mut dyn FnMut(&mut dyn Writer) -> Result<Finish, StoreError>,
) -> Result<(), StoreError> {
    let mut transaction = database.begin_write().map_err(database_error)?;
    transaction
        .set_durability(Durability::Immediate)
        .map_err(database_error)?;
    transaction.set_quick_repair(true);
    let finish = {
        let open = |table| {
            transaction
                .open_table(definition(table))
                .map_err(table_error)
        };
        let rows = Tables {
            meta: open(Table::Meta)?,
            entries: open(Table::Entries)?,
            dots: open(Table::Dots)?,
            feed: open(Table::Feed)?,
            vector: open(Table::Vector)?,
            past: open(Table::Past)?,
            expiries: open(Table::Expiries)?,
            history: open(Table::History)?,
        };
        let mut tables = Checked {
            rows,
            sums: transaction.open_table(CHECKSUMS).map_err(table_error)?,
            corrupt: corrupt.clone(),
        };
        work(&mut tables)?
    };
    if finish == Finish::Discard {
        return transaction.abort().map_err(storage_error);
    }
    transaction.commit().map_err(|error| match error {
        redb::CommitError::Storage(error) => storage_error(error),
        other => database_error(other),
    })
}

/// All tables of one transaction, opened once.
struct Tables<T> {
    meta: T,
    entries: T,
    dots: T,
    feed: T,
    vector: T,
    past: T,
    expiries: T,
    history: T,
}

impl<T> Tables<T> {
    fn of(&self, table: Table) -> &T {
        match table {
            Table::Meta => &self.meta,
            Table::Entries => &self.entries,
            Table::Dots => &self.dots,
            Table::Feed => &self.feed,
            Table::Vector => &self.vector,
            Table::Past => &self.past,
            Table::Expiries => &self.expiries,
            Table::History => &self.history,
        }
    }

    fn of_mut(&mut self, table: Table) -> &mut T {
        match table {
            Table::Meta => &mut self.meta,
            Table::Entries => &mut self.entries,
            Table::Dots => &mut self.dots,
            Table::Feed => &mut self.feed,
            Table::Vector => &mut self.vector,
            Table::Past => &mut self.past,
            Table::Expiries => &mut self.expiries,
            Table::History => &mut self.history,
        }
    }
}

impl<T: ReadableTable<&'static [u8], &'static [u8]>> Reader for Tables<T> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let guard = self.of(table).get(key).map_err(storage_error)?;
        Ok(guard.map(|guard| guard.value().to_vec()))
    }

    fn scan(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        if to.is_some_and(|to| to <= from) {
            return Ok(());
        }
        let bounds = (
            Bound::Included(from),
            to.map_or(Bound::Unbounded, Bound::Excluded),
        );
        for pair in self.of(table).range(bounds).map_err(storage_error)? {
            let (key, value) = pair.map_err(storage_error)?;
            if let ControlFlow::Break(()) = visit(key.value(), value.value()) {
                break;
            }
        }
        Ok(())
    }
}

fn create_marker(directory: &Path, marker: &Path) -> io::Result<()> {
    fs::File::create(marker)?.sync_all()?;
    basic_os::atomic::sync_directory(directory)
}

fn open_error(path: PathBuf, error: DatabaseError) -> OpenError {
    match error {
        DatabaseError::DatabaseAlreadyOpen => OpenError::InUse { path },
        DatabaseError::Storage(StorageError::Io(source))
            if source.kind() != io::ErrorKind::InvalidData
                && source.kind() != io::ErrorKind::UnexpectedEof =>
        {
            OpenError::Io { path, source }
        }
        other => OpenError::Damaged {
            path,
            detail: other.to_string(),
        },
    }
}

fn storage_error(error: StorageError) -> StoreError {
    match error {
        StorageError::Io(error) if error.kind() == io::ErrorKind::StorageFull => {
            StoreError::Full(error)
        }
        StorageError::Io(error) => StoreError::Io(error),
        other => database_error(other),
    }
}

fn table_error(error: TableError) -> StoreError {
    match error {
        TableError::Storage(error) => storage_error(error),
        other => database_error(other),
    }
}

fn database_error(error: impl std::error::Error + Send + Sync + 'static) -> StoreError {
    StoreError::Database(Box::new(error))
}

mod ascending;
mod checksums;
mod gap;
#[cfg(test)]
pub(super) mod lossy;
mod runs;
#[cfg(test)]
mod tests;
mod upgrade;
