//! SQLite's online backup. A dump is a database file.
//!
//! A live file is opened only through SQLite: closing another descriptor would drop this process's locks.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use basic_database_types::{Code, Error};
use basic_os::paths::{self, Intent};
use rusqlite::backup::{Backup, StepResult};
use rusqlite::{Connection, OpenFlags};

use super::{create_private, saved_path};
use crate::engine::Dialect;
use crate::error::Result;

const BUSY_TIMEOUT: Duration = Duration::from_secs(10);

/// Copies one committed state of a SQLite database to an unnamed file in `directory`. Blocks.
///
/// # Errors
/// If the database is corrupt or stays locked, or `path` has a symbolic link.
pub fn copy_sqlite(path: &Path, directory: &Path) -> Result<File> {
    copy(path, directory, |_| Ok(()))
}

/// Replaces a SQLite database with `new` in one transaction. Returns the file in `directory` to
/// which it was saved first. Blocks.
///
/// # Errors
/// As for [`copy_sqlite`]. The database is then unchanged.
pub fn replace_sqlite(path: &Path, new: &mut File, directory: &Path) -> Result<PathBuf> {
    let saved = saved_path(directory, "sqlite");
    replace(path, new, &mut create_private(&saved)?, directory)?;
    Ok(saved)
}

/// A copy without the agent's tables and triggers.
pub(super) fn dump(path: &Path, directory: &Path) -> Result<File> {
    copy(
        &paths::canonicalize(path, Intent::Write)?,
        directory,
        |copy| {
            let own = "SELECT name FROM sqlite_master WHERE type = 'trigger' AND name GLOB '_basic_agent_*'";
            let mut own = copy.prepare(own)?;
            let names = own.query_map([], |row| row.get::<_, String>(0))?;
            // Pages of zeros take no space in the compressed backup.
            let mut statements = vec!["PRAGMA secure_delete = ON; BEGIN".to_owned()];
            for name in names {
                statements.push(format!("DROP TRIGGER {}", Dialect::Sqlite.quote(&name?)));
            }
            statements.extend(Dialect::Sqlite.uninstall());
            Ok(copy.execute_batch(&(statements.join(";") + "; COMMIT"))?)
        },
    )
}

pub(super) fn load(path: &Path, new: &mut File, before: &mut File, directory: &Path) -> Result<()> {
    replace(
        &paths::canonicalize(path, Intent::Write)?,
        new,
        before,
        directory,
    )
}

fn replace(path: &Path, new: &mut File, before: &mut File, directory: &Path) -> Result<()> {
    io::copy(&mut copy_sqlite(path, directory)?, before)?;
    before.sync_all()?;
    let staging = tempfile::tempdir_in(directory)?;
    let staged = staging.path().canonicalize()?.join("new");
    io::copy(new, &mut create_private(&staged)?)?;
    let (from, mut to) = (open(&staged)?, open(path)?);
    // A database in WAL mode cannot change its page size.
    let page_size = |db: &Connection| db.query_row("PRAGMA page_size", [], |row| row.get(0));
    let size: u32 = page_size(&to)?;
    if size != page_size(&from)? {
        from.execute_batch(&format!(
            "PRAGMA journal_mode = DELETE; PRAGMA page_size = {size}; VACUUM"
        ))?;
    }
    transfer(&from, &mut to)
}

fn copy(path: &Path, directory: &Path, edit: fn(&Connection) -> Result<()>) -> Result<File> {
    let staging = tempfile::tempdir_in(directory)?;
    let staged = staging.path().canonicalize()?.join("copy");
    let file = create_private(&staged)?;
    let mut to = open(&staged)?;
    transfer(&open(path)?, &mut to)?;
    edit(&to)?;
    to.close().map_err(|(_, error)| error)?;
    Ok(file)
}

fn open(path: &Path) -> Result<Connection> {
    let connection = paths::resolve(path, Intent::Write)?.with_owners_rights(|_| {
        let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NOFOLLOW;
        let connection = Connection::open_with_flags(path, flags)?;
        connection.busy_timeout(BUSY_TIMEOUT)?;
        // The first read creates the log.
        connection.query_row("PRAGMA schema_version", [], |_| Ok(()))?;
        rusqlite::Result::<_>::Ok(connection)
    })?;
    basic_database_types::share_sqlite_files(path);
    Ok(connection)
}

fn transfer(from: &Connection, to: &mut Connection) -> Result<()> {
    match Backup::new(from, to)?.step(-1)? {
        StepResult::Done => Ok(()),
        _ => Err(Error::new(Code::Busy, "the app keeps the database locked")),
    }
}
