//! A SQLite file that is read page by page, while an app may be writing it.
//!
//! Closing any descriptor of a file drops all of the process's locks on it. So every descriptor
//! lives as long as the connections do, and each read checks that the files are still the same.

use std::cell::Cell;
use std::collections::{BTreeSet, VecDeque};
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use basic_os::paths::{self, Intent};
use basic_os::saved;
use parking_lot::Mutex;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, OpenFlags};
use rustix::fs::OFlags;
use rustix::process::{FlockType, fcntl_getlk};

use super::activity::Activity;
use super::base::Base;
use super::sibling;
use super::wal::{Cursor, Index, Tail};

/// A standby that has missed more changed pages than this compares hashes instead.
const CHANGES_MAX: usize = 1 << 18;
pub(super) const BUSY_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Source {
    path: PathBuf,
    /// This connection holds no transaction, but keeps the app's last connection from deleting the log.
    connection: Mutex<Connection>,
    database: File,
    tail: Tail,
    changes: Mutex<Changes>,
    /// Locked after `changes`.
    base: Mutex<Base>,
    /// The sequence number at which it took the place of another database, or zero.
    pub(super) replaced: u64,
    /// Changes to the file cause inotify events.
    is_watched: bool,
}

#[derive(Default)]
struct Changes {
    cursor: Cursor,
    /// Pages, with the sequence number at which they changed. The queue has all from `known_after` on.
    pages: VecDeque<(u64, u32)>,
    known_after: u64,
}

/// One committed state of a [`Source`].
pub(super) struct Snapshot<'a> {
    source: &'a Source,
    cursor: Cursor,
    pub(super) page_size: usize,
    pub(super) pages: u32,
    /// The pages that have changed since the sequence number asked for, if that is known.
    pub(super) changed: Option<BTreeSet<u32>>,
    /// The changed pages are all in the log, where no checkpoint changes them, so the snapshot needs no
    /// [`Source::pin`].
    pub(super) is_in_log: bool,
    has_lost_frame: Cell<bool>,
}

/// Opens an existing file, and only reads it.
pub(super) fn connect(path: &Path) -> io::Result<Connection> {
    connect_with(path, Duration::ZERO, |connection| {
        // The caller's own statement reports a file that is busy or corrupt.
        let _ = value::<i64>(connection, "PRAGMA schema_version");
        Ok(())
    })
}

/// SQLite opens the log by path at the first read. So that read, `first`, also has only the rights of the file's owner.
fn connect_with(
    path: &Path,
    timeout: Duration,
    first: fn(&Connection) -> io::Result<()>,
) -> io::Result<Connection> {
    paths::resolve(path, Intent::Write)?.with_owners_rights(|path| -> io::Result<_> {
        let flags = OpenFlags::SQLITE_OPEN_READ_WRITE
            | OpenFlags::SQLITE_OPEN_NO_MUTEX
            | OpenFlags::SQLITE_OPEN_NOFOLLOW;
        let connection = Connection::open_with_flags(path, flags).map_err(io::Error::other)?;
        connection.busy_timeout(timeout).map_err(io::Error::other)?;
        first(&connection)?;
        (connection.busy_timeout(BUSY_TIMEOUT)).map_err(io::Error::other)?;
        Ok(connection)
    })
}

fn use_log(connection: &Connection) -> io::Result<()> {
    if value::<String>(connection, "PRAGMA journal_mode = WAL")? != "wal" {
        return Err(io::Error::other(
            "it cannot use WAL mode, as on a network file system",
        ));
    }
    value::<u32>(connection, "SELECT count(*) FROM sqlite_master").map(drop)
}

/// The first value of a statement that takes a read lock.
pub(super) fn value<T: rusqlite::types::FromSql>(
    connection: &Connection,
    sql: &str,
) -> io::Result<T> {
    connection
        .query_row(sql, [], |row| row.get(0))
        .map_err(io::Error::other)
}

/// Whether the file itself is at fault, so that trying again is useless.
pub(super) fn is_unusable(error: &io::Error) -> bool {
    use rusqlite::ErrorCode::{DatabaseCorrupt, NotADatabase, ReadOnly, Unknown};
    matches!(
        code(error),
        Some(DatabaseCorrupt | NotADatabase | ReadOnly | Unknown)
    )
}

/// Whether another connection has a lock.
pub(super) fn is_busy(error: &io::Error) -> bool {
    code(error) == Some(rusqlite::ErrorCode::DatabaseBusy)
}

fn code(error: &io::Error) -> Option<rusqlite::ErrorCode> {
    let error = error.get_ref().and_then(|error| error.downcast_ref());
    error.and_then(rusqlite::Error::sqlite_error_code)
}

impl Source {
    /// Switches the file to WAL mode if need be, and waits up to `timeout` for the lock. Changes up to `sequence` are
    /// not known. An empty file counts as missing, because its creator has yet to write it.
    pub(super) fn open(path: &Path, sequence: u64, timeout: Duration) -> io::Result<Self> {
        // SQLite keeps its log beside the file that a link leads to.
        let path = paths::canonicalize(path, Intent::Write)?;
        if path.metadata()?.len() == 0 {
            return Err(io::ErrorKind::NotFound.into());
        }
        let connection = connect_with(&path, timeout, use_log)?;
        connection.busy_timeout(timeout).map_err(io::Error::other)?;
        let open = |suffix| paths::open_with(sibling(&path, suffix), OFlags::NOFOLLOW, 0);
        basic_database_types::share_sqlite_files(&path);
        let tail = Tail {
            log: Arc::new(open("-wal")?),
            shared: open("-shm")?,
            page_size: value::<u32>(&connection, "PRAGMA page_size")? as usize,
        };
        let mut changes = Changes {
            known_after: sequence,
            ..Changes::default()
        };
        if tail.backfill()?.is_unfinished() {
            value::<bool>(&connection, "PRAGMA wal_checkpoint(PASSIVE)")?;
        }
        tail.advance(&mut changes.cursor)?;
        tail.log.sync_data()?;
        (connection.busy_timeout(BUSY_TIMEOUT)).map_err(io::Error::other)?;
        let database = open("")?;
        Ok(Self {
            connection: Mutex::new(connection),
            base: Mutex::new(Base::new(&database, &tail)?),
            database,
            path,
            tail,
            changes: Mutex::new(changes),
            replaced: 0,
            is_watched: false,
        })
    }

    /// Changes before this call had no event, so the next capture looks at the file too.
    pub(super) fn watch(&mut self, name: &str, activity: &Activity) {
        self.is_watched = activity.watch(name, &self.path, &self.database, &self.tail.log);
        activity.mark(name);
    }

    /// Whether every change that a capture after this call misses causes an event.
    pub(super) fn is_at_rest(&self) -> bool {
        self.is_watched && self.tail.is_locked().is_ok_and(|is_locked| !is_locked)
    }

    /// Whether the file alone has every commit.
    pub(super) fn is_checkpointed(&self) -> bool {
        self.tail.backfill().is_ok_and(|it| it.is_complete())
    }

    /// Whether the app has replaced or deleted one of the files, or has died while it wrote the index.
    pub(super) fn is_stale(&self) -> bool {
        let files = [
            (&self.database, ""),
            (&*self.tail.log, "-wal"),
            (&self.tail.shared, "-shm"),
        ];
        self.tail.index().is_err()
            || !files
                .iter()
                .all(|(file, suffix)| self.is_named(file, suffix))
    }

    /// Whether the path no longer has the commits so far, because a file was deleted, replaced or overwritten.
    pub(super) fn is_lost(&self) -> bool {
        let mut base = self.base.lock();
        let has_log = || self.is_named(&self.tail.log, "-wal");
        // Without its log, the file is written as in any other journal mode. An unreadable index makes the source
        // stale.
        if !base.is_overwritten && base.observe(&self.database, &self.tail).is_ok() {
            base.is_overwritten &= has_log();
        }
        let has_lost_log = || !has_log() || self.tail.is_truncated().unwrap_or(false);
        base.is_overwritten
            || !self.is_named(&self.database, "")
            || has_lost_log() && self.tail.backfill().is_ok_and(|it| !it.is_complete())
    }

    /// Whether a capture has shown that the file was overwritten.
    pub(super) fn is_overwritten(&self) -> bool {
        self.base.lock().is_overwritten
    }

    /// Does what the app's last connection would have done without this one, so that the file alone is complete.
    /// Returns whether there was anything to do.
    pub(super) fn checkpoint_if_closed(&self) -> io::Result<bool> {
        if self.tail.backfill()?.is_complete() || self.is_used()? {
            return Ok(false);
        }
        // A failure, as on a full disk, leaves the commits in the log.
        Ok(value::<bool>(&self.connection.lock(), "PRAGMA wal_checkpoint(PASSIVE)").is_ok())
    }

    /// Notes the commits since the last call under `sequence`, and returns whether there are any.
    pub(super) fn capture(&self, sequence: u64) -> io::Result<bool> {
        let mut changes = self.changes.lock();
        let mut cursor = std::mem::take(&mut changes.cursor);
        let advanced = self.tail.advance(&mut cursor).and_then(|pages| {
            let mut base = self.base.lock();
            base.advance(&self.database, &self.tail, &cursor, pages.as_deref())?;
            Ok(pages)
        });
        changes.cursor = cursor;
        match advanced? {
            Some(pages) if pages.is_empty() => return Ok(false),
            Some(pages) => changes
                .pages
                .extend(pages.into_iter().map(|page| (sequence, page))),
            None => changes.known_after = sequence,
        }
        while changes.pages.len() > CHANGES_MAX {
            let forgotten = changes
                .pages
                .pop_front()
                .map_or(0, |(sequence, _)| sequence);
            changes.known_after = changes.known_after.max(forgotten);
        }
        Ok(true)
    }

    /// The log, which an app with `synchronous = NORMAL` has not synced. The file has no locks, so it may outlive the connections.
    pub(super) fn log(&self) -> Arc<File> {
        self.tail.log.clone()
    }

    /// A transaction that keeps checkpoints from changing what a later [`Source::snapshot`] reads.
    pub(super) fn pin(&self) -> io::Result<Connection> {
        let connection = connect(&self.path)?;
        connection
            .execute_batch("BEGIN; PRAGMA schema_version")
            .map_err(io::Error::other)?;
        Ok(connection)
    }

    /// The state as of the last capture, which must have followed [`Source::pin`] unless the snapshot is in the log.
    pub(super) fn snapshot(&self, since: Option<u64>) -> io::Result<Snapshot<'_>> {
        let (changes, page_size) = (self.changes.lock(), self.tail.page_size);
        let pages = match changes.cursor.index.frames {
            0 => u32::try_from(self.database.metadata()?.len() / page_size as u64)
                .map_err(io::Error::other)?,
            _ => changes.cursor.index.pages,
        };
        let changed = since
            .filter(|since| *since >= changes.known_after)
            .map(|since| {
                let newer = changes
                    .pages
                    .iter()
                    .rev()
                    .take_while(|(sequence, _)| *sequence > since);
                newer
                    .map(|(_, page)| *page)
                    .filter(|page| *page <= pages)
                    .collect::<BTreeSet<_>>()
            });
        let frames = &changes.cursor.frames;
        let is_in_log = changes.cursor.index.frames > 0
            && (changed.as_ref()).is_some_and(|it| it.iter().all(|page| frames.contains_key(page)));
        let frames = match &changed {
            Some(changed) => changed
                .iter()
                .filter_map(|page| Some((*page, *frames.get(page)?)))
                .collect(),
            None => frames.clone(),
        };
        let cursor = Cursor {
            index: changes.cursor.index,
            frames,
        };
        Ok(Snapshot {
            source: self,
            cursor,
            page_size,
            pages,
            changed,
            is_in_log,
            has_lost_frame: Cell::new(false),
        })
    }

    pub(super) fn has_changed_since(&self, since: u64) -> bool {
        let changes = self.changes.lock();
        since < changes.known_after
            || changes
                .pages
                .back()
                .is_some_and(|(sequence, _)| *sequence > since)
    }

    /// The mode for a copy. See [`basic_os::acl`].
    pub(super) fn mode(&self) -> io::Result<u32> {
        let mode = self.database.metadata()?.mode() & 0o777;
        basic_os::acl::mode_for_copy_of(&self.database, mode)
    }

    fn is_named(&self, file: &File, suffix: &str) -> bool {
        let named = sibling(&self.path, suffix).metadata();
        // A failure to look, as for a lack of memory, is no evidence of a loss.
        match (file.metadata(), named) {
            (Ok(open), Ok(named)) => (open.dev(), open.ino()) == (named.dev(), named.ino()),
            (_, named) => !named.is_err_and(|error| {
                use io::ErrorKind::{NotADirectory, NotFound};
                matches!(error.kind(), NotFound | NotADirectory)
            }),
        }
    }

    /// Whether another process has a connection.
    fn is_used(&self) -> io::Result<bool> {
        Ok(fcntl_getlk(&self.database, &FlockType::WriteLock.into())?.is_some())
    }

    /// Keeps SQLite from applying the log to a file that it does not belong to.
    fn close_overwritten(&self) -> io::Result<()> {
        (self.connection.lock())
            .set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)
            .map_err(io::Error::other)?;
        if self.is_used()? {
            return Err(io::Error::other("it is open"));
        }
        let log = sibling(&self.path, "-wal");
        match self.tail.backfill()?.is_complete() {
            true => paths::remove_file(&log)?,
            false => paths::rename(&log, saved::path(&log))?,
        }
        paths::remove_file(sibling(&self.path, "-shm"))
    }

    /// If the app has closed the file and then renamed or deleted it, does what its last connection would have done
    /// without this one. Otherwise the last commits would stay in a log under the old name.
    fn close_moved(&self) -> io::Result<()> {
        let (database, log) = (self.database.metadata()?, self.tail.log.metadata()?);
        if self.is_named(&self.database, "") || log.nlink() == 0 {
            return Ok(());
        }
        // A database that has taken its name may be using the same log.
        if fcntl_getlk(&self.tail.shared, &FlockType::WriteLock.into())?.is_some() {
            return Err(io::Error::other("it is open"));
        }
        if log.len() > 0 {
            let is_written = database.nlink() > 0 && database.modified()? > log.modified()?;
            if self.is_used()? || is_written && !self.tail.backfill()?.is_complete() {
                return Err(io::Error::other("it is open, or was written since"));
            }
            if value(&self.connection.lock(), "PRAGMA wal_checkpoint(TRUNCATE)")? {
                return Err(io::Error::other("the log is in use"));
            }
        }
        for (file, suffix) in [(&*self.tail.log, "-wal"), (&self.tail.shared, "-shm")] {
            if self.is_named(file, suffix) {
                let _ = paths::remove_file(sibling(&self.path, suffix));
            }
        }
        Ok(())
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        let closed =
            match self.is_lost() && self.is_overwritten() && self.is_named(&self.database, "") {
                true => self.close_overwritten(),
                false => self.close_moved(),
            };
        if let Err(error) = closed {
            let path = self.path.display();
            tracing::warn!(%path, %error, "a renamed or overwritten database has left its -wal file behind");
        }
    }
}

impl Snapshot<'_> {
    /// Pages are numbered from 1. The content counts only if [`Snapshot::is_valid`] holds afterwards.
    pub(super) fn read(&self, page: u32, content: &mut [u8]) -> io::Result<()> {
        let read = match self.cursor.frames.get(&page) {
            Some(frame) if self.is_in_log => {
                if !(self.source.tail).read_frame(*frame, self.cursor.index.salt, content) {
                    self.has_lost_frame.set(true);
                }
                Ok(())
            }
            Some(frame) => self.source.tail.read_page(*frame, content),
            None => (self.source.database)
                .read_exact_at(content, u64::from(page - 1) * self.page_size as u64),
        };
        match read {
            // The log was truncated, or SQLite has never had to write this free page.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                content.fill(0);
                Ok(())
            }
            other => other,
        }
    }

    /// A log that was fully checkpointed may restart under a pin, though only once.
    pub(super) fn is_valid(&self) -> io::Result<bool> {
        if self.is_in_log {
            // The capture has checked the files, and nothing else was read.
            let is_same_log = |index: Index| index.salt == self.cursor.index.salt;
            return Ok(
                !self.has_lost_frame.get() && self.source.tail.index().is_ok_and(is_same_log)
            );
        }
        if self.source.is_lost() || self.source.is_stale() {
            return Err(io::Error::other("it was replaced while it was read"));
        }
        Ok(self.cursor.frames.is_empty()
            || self.source.tail.index()?.salt == self.cursor.index.salt)
    }
}
