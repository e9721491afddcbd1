//! Connections, values and errors of the SQLite driver.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use basic_database_types::{Code, DatabaseUrl, Error};
use basic_os::paths::{self, Intent};
use rusqlite::config::DbConfig;
use rusqlite::types::{Assign, ValueRef};
use rusqlite::{Connection, OpenFlags, ToSql, ffi};

use super::Sqlite;
use crate::engine::{Engine, Sink};
use crate::error::Result;
use crate::value::Value;

/// How often a lock is tried, a millisecond apart. SQLite's own backoff starves behind a busy application.
const LOCK_ATTEMPTS: i32 = 2000;

impl Sqlite {
    pub(in crate::engine) fn connect(url: &DatabaseUrl) -> Result<Self> {
        let place = paths::resolve(&url.name, Intent::Write).map_err(|error| {
            let message = format!("unable to open database file: {}: {error}", url.name);
            rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_CANTOPEN), Some(message))
        })?;
        let is_new = place.metadata().is_err();
        let mut conn = place.with_owners_rights(|path| {
            let flags = OpenFlags::default() | OpenFlags::SQLITE_OPEN_NOFOLLOW;
            let conn = Connection::open_with_flags(path, flags)?;
            conn.busy_timeout(Duration::ZERO)?;
            // The first read opens the log by path. The statements below report a file that is busy or corrupt.
            let _ = conn.query_row("PRAGMA schema_version", [], |_| Ok(()));
            rusqlite::Result::<_>::Ok(conn)
        })?;
        conn.busy_handler(Some(|attempts| {
            std::thread::sleep(Duration::from_millis(1));
            attempts < LOCK_ATTEMPTS
        }))?;
        conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false)?;
        conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, false)?;
        conn.set_prepared_statement_cache_capacity(64);
        let path = place.path();
        if is_new {
            basic_database_types::share_new_database(&place);
        }
        let mut db = Self {
            conn,
            inode: inode(&path),
            path,
            lock: None,
        };
        if db.scalar("PRAGMA encoding", &[])?.text() != "UTF-8" {
            return Err(
                Error::new(Code::Unsupported, "the database is encoded in UTF-16")
                    .next("dump it and load it into a UTF-8 database"),
            );
        }
        basic_database_types::share_sqlite_files(&db.path);
        Ok(db)
    }

    /// An open connection would go on using a file that was deleted.
    pub(super) fn check_file(&self) -> Result<()> {
        if self.conn.is_autocommit() && inode(&self.path) != self.inode {
            return Err(Error::new(
                Code::Connection,
                "the database file was deleted or replaced",
            ));
        }
        Ok(())
    }
}

fn inode(path: &Path) -> Option<u64> {
    path.metadata().ok().map(|metadata| metadata.ino())
}

pub(super) fn run(conn: &Connection, sql: &str, params: &[Value], sink: Sink<'_>) -> Result<u64> {
    let mut statement = conn.prepare_cached(sql)?;
    let width = statement.column_count();
    let mut rows = statement.query(rusqlite::params_from_iter(params))?;
    while let Some(row) = rows.next()? {
        let value = |index| {
            Ok(match row.get_ref(index)? {
                ValueRef::Null => Value::Null,
                ValueRef::Integer(number) => Value::Int(number.into()),
                ValueRef::Real(number) => Value::Real(number.to_bits()),
                ValueRef::Text(bytes) => Value::Text(bytes.into()),
                ValueRef::Blob(bytes) => Value::blob(bytes),
            })
        };
        sink((0..width).map(value).collect::<Result<_>>()?)?;
    }
    Ok(conn.changes())
}

impl ToSql for Value {
    fn to_sql(&self, parameter: Assign<'_>) -> rusqlite::Result<()> {
        let overflow = |error| rusqlite::Error::ToSqlConversionFailure(Box::new(error));
        let value = match self {
            Self::Null => ValueRef::Null,
            Self::Int(number) => ValueRef::Integer(i64::try_from(*number).map_err(overflow)?),
            Self::Real(bits) => ValueRef::Real(f64::from_bits(*bits)),
            Self::Text(bytes) => ValueRef::Text(bytes),
            Self::Blob(bytes) => ValueRef::Blob(bytes),
        };
        value.to_sql(parameter)
    }
}
