//! Reads the binary log for a continuous backup.
//!
//! Each server has log files of its own, so a new writer ships its own from the file in which its predecessor's
//! stream ends. The replay skips the transactions that both have, by their GTIDs.

use std::path::Path;
use std::process::Stdio;

use basic_database_types::{Code, Error};
use basic_os::paths;

use super::session::Connection;
use super::{Mysql, binlog, gtid, literal};
use crate::Result;
use crate::data::directory::Directory;
use crate::data::history::Log;
use crate::engine::log_stream::{BASE, LogCursor, Sink, tar, write_base, write_range};
use crate::engine::{Engine as _, LOOPBACK, Session as _};

const ENCRYPTED: &str = "SHOW GLOBAL VARIABLES WHERE variable_name IN ('encrypt_binlog', 'binlog_encryption') AND value = 'ON'";

/// The continuous backup and the other backups prepare their base copies in the same directory.
static COPYING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// A directory that is deleted when dropped, so also if the backup is cancelled.
struct Disposable(Directory);

impl Mysql {
    pub(super) async fn write_binlog(
        &self,
        port: u16,
        since: Option<&LogCursor>,
        is_same_writer: bool,
        to: Sink<'_>,
    ) -> Result<Option<LogCursor>> {
        let session = Connection::open(self, LOOPBACK, port).await?;
        let cursor = (self.write_from(&session, port, since, is_same_writer, to)).await;
        // Otherwise the server logs an aborted connection each second.
        let _ = session.connection.into_inner().disconnect().await;
        cursor
    }

    async fn write_from(
        &self,
        session: &Connection,
        port: u16,
        since: Option<&LogCursor>,
        is_same_writer: bool,
        to: Sink<'_>,
    ) -> Result<Option<LogCursor>> {
        let mut cursor = LogCursor::default();
        let gtids = session.either("SELECT @@gtid_binlog_pos", "SELECT @@global.gtid_executed");
        cursor.gtids = session.column(gtids).await?.concat();
        let [file, offset, _, _] = session.log_status().await?;
        let invalid = |_| Error::new(Code::Server, "the server has no binary log");
        (cursor.file, cursor.offset) = (file, offset.parse().map_err(invalid)?);
        cursor.log = session.observe().await?.received.unwrap_or_default();
        let Some(since) = since else {
            self.require_replayable_log(session).await?;
            self.write_base_copy(session, port, to).await?;
            // The file's first event describes the format of the others.
            cursor.offset = 0;
            return Ok(Some(cursor));
        };
        let names = session.column("SHOW BINARY LOGS").await?;
        let (first, mut at) = match is_same_writer {
            true => (names.iter().position(|it| *it == since.file), since.offset),
            // A base copy may be ahead of its cursor.
            false if since.offset == 0 => return Ok(None),
            false => (first_needed(session, &names, &since.gtids).await?, 0),
        };
        let Some(first) = first else {
            return Ok(None);
        };
        cursor.writer = since.writer + u32::from(!is_same_writer);
        for (index, name) in names[first..].iter().enumerate() {
            let end = (*name == cursor.file).then_some(cursor.offset);
            let label = match cursor.writer {
                0 => name.clone(),
                writer => format!("{writer}/{name}"),
            };
            if index > 0 && binlog::follows_restart(&self.directory.join(name))?
                || end.is_some_and(|end| end < at)
                || end != Some(at) && !write_range(&self.directory, &label, at, end, to)?
            {
                break;
            } else if end.is_some() {
                return Ok(Some(cursor));
            }
            at = 0;
        }
        Ok(None)
    }

    async fn require_replayable_log(&self, session: &Connection) -> Result<()> {
        if self.is_mariadb {
            // The replay needs it.
            self.tool("mariadb-binlog", "")?;
        }
        if let Some(setting) = session.column(ENCRYPTED).await?.pop() {
            let message = format!("the binary log cannot be replayed, because {setting} is on");
            return Err(Error::new(Code::Unsupported, message));
        }
        Ok(())
    }

    pub(super) async fn write_base_copy(
        &self,
        session: &Connection,
        port: u16,
        to: Sink<'_>,
    ) -> Result<()> {
        self.refuse_outside_files()?;
        let _turn = COPYING.lock().await;
        // mariadb-backup blocks commits while it writes, so its output must not wait for the storage either.
        let copy = Disposable(self.directory.base_copy());
        copy.0.delete()?;
        let bytes = size(&self.directory.path);
        if !copy.0.parent().has_space(bytes + bytes / 10) {
            let (megabytes, place) = (bytes >> 20, copy.0.path.display());
            let message = format!("a base copy needs more than {megabytes} MiB in {place}");
            return Err(Error::new(Code::Full, message).next("free space on that disk"));
        }
        copy.0.create()?;
        if self.is_mariadb {
            let missing = || Error::new(Code::Server, "mariadb-backup is not installed");
            let backup = self.snapshot(port).ok_or_else(missing)?;
            let output = paths::create_new(copy.0.join(BASE), 0o666)?;
            backup.spawn(Stdio::null(), output)?.finish().await?;
            return match write_range(&copy.0, BASE, 0, None, to)? {
                true => Ok(()),
                false => Err(Error::new(Code::Server, "the base copy was deleted")),
            };
        }
        super::copy::refuse_other_engines(session).await?;
        let data = copy.0.child("data");
        let path = literal(&data.path.display().to_string());
        (session.run(&format!("CLONE LOCAL DATA DIRECTORY = {path}"))).await?;
        write_base(
            &tar(&data, &self.config.command)?.args(["-cf", "-", "."]),
            to,
        )
        .await
    }
}

impl Drop for Disposable {
    fn drop(&mut self) {
        // The next base copy reports the error.
        let _ = self.0.delete();
    }
}

/// The newest of the server's log files before which it has only transactions that `gtids` has too.
async fn first_needed(
    session: &Connection,
    names: &[String],
    gtids: &str,
) -> Result<Option<usize>> {
    let mut known = Log::default();
    gtid::add(&mut known, gtids);
    // A clone's first file does not list what was cloned.
    let purged = session.either("SELECT ''", "SELECT @@global.gtid_purged");
    let purged = session.column(purged).await?.concat();
    for (index, name) in names.iter().enumerate().rev() {
        let sql = format!("SHOW BINLOG EVENTS IN {} LIMIT 2", literal(name));
        for [_, _, kind, _, _, list] in session.table(&sql).await? {
            let mut before = Log::default();
            gtid::add(&mut before, &purged);
            gtid::add(&mut before, list.trim_matches(['[', ']']));
            if matches!(&*kind, "Gtid_list" | "Previous_gtids") && known.covers(&before) {
                return Ok(Some(index));
            }
        }
    }
    Ok(None)
}

/// The bytes in a data directory, without the binary and relay logs.
pub(super) fn size(path: &Path) -> u64 {
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        _ if (entry.file_name().as_encoded_bytes()).starts_with(b"basic-agent-") => 0,
        Ok(metadata) if metadata.is_dir() => size(&entry.path()),
        metadata => metadata.map_or(0, |metadata| metadata.len()),
    };
    entries.map(size).sum()
}
