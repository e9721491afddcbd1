//! A SQLite file that is read page by page, while an app may be writing it.
//!
//! Closing any descriptor of a file drops all of the process's locks on it. So every descriptor
//! lives as long as the connections do, and each read checks that the files are still the same.

use std::collections::{BTreeSet, VecDeque};
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;
use rusqlite::{Connection, OpenFlags};
use rustix::process::{FlockType, fcntl_getlk};

use super::sibling;
use super::wal::{Cursor, Tail};

/// A standby that has missed more changed pages than this compares hashes instead.
const CHANGES_MAX: usize = 1 << 18;
const BUSY_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Source {
    path: PathBuf,
    /// It holds no transaction, but keeps the app's last connection from deleting the log.
    connection: Mutex<Connection>,
    database: File,
    tail: Tail,
    changes: Mutex<Changes>,
}

#[derive(Default)]
struct Changes {
    cursor: Cursor,
    /// Pages, with the sequence number at which they changed. It has all from `known_after` on.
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
}

/// Opens an existing file, and only reads it.
pub(super) fn connect(path: &Path) -> io::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(path, flags).map_err(io::Error::other)?;
    connection
        .busy_timeout(BUSY_TIMEOUT)
        .map_err(io::Error::other)?;
    Ok(connection)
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
    let error = error.get_ref().and_then(|error| error.downcast_ref());
    let code = error.and_then(rusqlite::Error::sqlite_error_code);
    matches!(
        code,
        Some(DatabaseCorrupt | NotADatabase | ReadOnly | Unknown)
    )
}

impl Source {
    /// Switches the file to WAL mode if need be. Changes up to `sequence` are not known.
    pub(super) fn open(path: &Path, sequence: u64) -> io::Result<Self> {
        // SQLite keeps its log beside the file that a link leads to.
        let path = path.canonicalize()?;
        let connection = connect(&path)?;
        if value::<String>(&connection, "PRAGMA journal_mode = WAL")? != "wal" {
            return Err(io::Error::other(
                "it cannot use WAL mode, as on a network file system",
            ));
        }
        value::<u32>(&connection, "SELECT count(*) FROM sqlite_master")?;
        basic_sql::share_sqlite_files(&path);
        let tail = Tail {
            log: File::open(sibling(&path, "-wal"))?,
            shared: File::open(sibling(&path, "-shm"))?,
            page_size: value::<u32>(&connection, "PRAGMA page_size")? as usize,
        };
        let mut changes = Changes {
            known_after: sequence,
            ..Changes::default()
        };
        tail.advance(&mut changes.cursor)?;
        tail.log.sync_data()?;
        Ok(Self {
            connection: Mutex::new(connection),
            database: File::open(&path)?,
            path,
            tail,
            changes: Mutex::new(changes),
        })
    }

    /// Whether the app has replaced or deleted one of the files, or has died while it wrote the index.
    pub(super) fn is_stale(&self) -> bool {
        let files = [
            (&self.database, ""),
            (&self.tail.log, "-wal"),
            (&self.tail.shared, "-shm"),
        ];
        self.tail.index().is_err()
            || !files.iter().all(|(file, suffix)| {
                let both = file
                    .metadata()
                    .ok()
                    .zip(sibling(&self.path, suffix).metadata().ok());
                both.is_some_and(|(open, named)| open.ino() == named.ino())
            })
    }

    /// Notes the commits since the last call under `sequence`, and returns whether there are any.
    pub(super) fn capture(&self, sequence: u64) -> io::Result<bool> {
        let mut changes = self.changes.lock();
        let mut cursor = std::mem::take(&mut changes.cursor);
        let advanced = self.tail.advance(&mut cursor);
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

    /// With `synchronous = NORMAL`, the app has not made its commits durable.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.tail.log.sync_data()
    }

    /// A transaction that keeps checkpoints from changing what a later [`Source::snapshot`] reads.
    pub(super) fn pin(&self) -> io::Result<Connection> {
        let connection = connect(&self.path)?;
        connection
            .execute_batch("BEGIN; PRAGMA schema_version")
            .map_err(io::Error::other)?;
        Ok(connection)
    }

    /// The state as of the last capture, which must have followed [`Source::pin`].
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

    pub(super) fn mode(&self) -> io::Result<u32> {
        Ok(self.database.metadata()?.mode() & 0o777)
    }

    /// If the app has closed the file and then renamed or deleted it, does what its last connection would have done
    /// without this one. Otherwise the last commits would stay in a log under the old name.
    fn close_moved(&self) -> io::Result<()> {
        let (database, log) = (self.database.metadata()?, self.tail.log.metadata()?);
        let named = self.path.metadata().ok();
        if named.as_ref().is_some_and(|it| it.ino() == database.ino()) || log.nlink() == 0 {
            return Ok(());
        }
        if log.len() > 0 {
            let is_used = fcntl_getlk(&self.database, &FlockType::WriteLock.into())?.is_some();
            if is_used || database.nlink() > 0 && database.modified()? > log.modified()? {
                return Err(io::Error::other("it is open, or was written since"));
            }
            if value(&self.connection.lock(), "PRAGMA wal_checkpoint(TRUNCATE)")? {
                return Err(io::Error::other("the log is in use"));
            }
        }
        for suffix in ["-wal", "-shm"].iter().filter(|_| named.is_none()) {
            let _ = std::fs::remove_file(sibling(&self.path, suffix));
        }
        Ok(())
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        if let Err(error) = self.close_moved() {
            let path = self.path.display();
            tracing::warn!(%path, %error, "a renamed database has left its -wal file behind");
        }
    }
}

impl Snapshot<'_> {
    /// Pages are numbered from 1. The content counts only if [`Snapshot::is_valid`] holds afterwards.
    pub(super) fn read(&self, page: u32, content: &mut [u8]) -> io::Result<()> {
        let read = match self.cursor.frames.get(&page) {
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
        if self.source.is_stale() {
            return Err(io::Error::other("it was replaced while it was read"));
        }
        Ok(self.cursor.frames.is_empty()
            || self.source.tail.index()?.salt == self.cursor.index.salt)
    }
}
