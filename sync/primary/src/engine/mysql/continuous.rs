//! Reads the binary log for a continuous backup, and replays it in a scratch server.
//!
//! Each server has log files of its own, so a new writer ships its own from the file in which its predecessor's
//! stream ends. The replay skips the transactions that both have, by their GTIDs.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use basic_sql::{Code, Error};
use basic_writer::Node;
use tokio::time::sleep;

use super::session::Connection;
use super::{LOCATIONS, Mysql, SCRATCH_OPTIONS, binlog, gtid, literal};
use crate::Result;
use crate::data::directory::Directory;
use crate::data::history::Log;
use crate::engine::log_stream::{self, BASE, Files, LogCursor, Sink, tar, write_base, write_range};
use crate::engine::script::Definitions;
use crate::engine::{Engine as _, LOOPBACK, Session as _};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const LOGIN_FILE: &str = "basic-agent-login.sql";
const ENCRYPTED: &str = "SHOW GLOBAL VARIABLES WHERE variable_name IN ('encrypt_binlog', 'binlog_encryption') AND value = 'ON'";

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
            self.write_copy(session, port, to).await?;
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

    async fn write_copy(&self, session: &Connection, port: u16, to: Sink<'_>) -> Result<()> {
        self.refuse_outside_files()?;
        self.tool("mariadb-binlog", "mysqlbinlog")?;
        if let Some(setting) = session.column(ENCRYPTED).await?.pop() {
            let message = format!("the binary log cannot be replayed, because {setting} is on");
            return Err(Error::new(Code::Unsupported, message));
        }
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
            let output = File::create_new(copy.0.join(BASE))?;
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
        write_base(&tar(&data)?.args(["-cf", "-", "."]), to).await
    }

    pub(super) async fn replay_binlog(
        &self,
        files: &Files,
        end: &LogCursor,
        data: &Directory,
        dump: &File,
    ) -> Result<(Definitions, BTreeSet<String>)> {
        self.refuse_outside_files()?;
        let (base, mut logs) = (log_stream::base(files)?, Vec::new());
        for (label, path) in files.iter().filter(|(label, _)| *label != BASE) {
            let (writer, name) = label.split_once('/').unwrap_or(("", label));
            logs.push((writer.parse().unwrap_or(0_u32), name, path.as_path()));
        }
        logs.sort_by_key(|(writer, name, _)| (*writer, name.len(), *name));
        (logs.iter()).try_for_each(|(.., path)| binlog::mark_closed(path))?;
        let reader = self.tool("mariadb-binlog", "mysqlbinlog")?;
        let mut reader = reader.args(["--verify-binlog-checksum"]);
        if self.is_mariadb {
            let info = self.unpack(tokio::fs::File::from_std(base), data).await?;
            let mut words = info.split_whitespace();
            let (first, offset) = (words.next(), words.next().unwrap_or_default());
            let first = first.and_then(|path| path.rsplit('/').next());
            let first = logs
                .iter()
                .position(|&(writer, name, _)| writer == 0 && Some(name) == first);
            let gap = || Error::new(Code::Invalid, "the log does not begin at the base copy");
            logs.drain(..first.ok_or_else(gap)?);
            reader = reader.option("start-position", offset);
            if end.writer > 0 {
                let paths = logs.iter().map(|&(writer, _, path)| (writer, path));
                binlog::remove_repeats(&Vec::from_iter(paths))?;
            }
        } else {
            // MySQL skips the transactions that the copy has, by their GTIDs.
            log_stream::untar(base, data).await?;
        }
        let reader = reader.args(logs.iter().map(|(.., path)| path.display().to_string()));
        let port = std::net::TcpListener::bind((LOOPBACK, 0))?
            .local_addr()?
            .port();
        let gtids = ["--gtid-mode=ON", "--enforce-gtid-consistency=ON"];
        let (login, script) = (self.set_password()?, data.join(LOGIN_FILE));
        data.write(LOGIN_FILE, login.as_bytes())?;
        let server = (self.server_in(data, &Node::new("scratch", 0)))
            .args(LOCATIONS.map(|name| format!("--{name}={}", data.path.display())))
            .args(self.confinement())
            .option("init-file", script.display())
            .option("port", port)
            .args(gtids.into_iter().filter(|_| !self.is_mariadb))
            .args(SCRATCH_OPTIONS);
        let replaying = async {
            let session = loop {
                match Connection::open(self, LOOPBACK, port).await {
                    Err(error) if error.code == Code::Connection => sleep(POLL_INTERVAL).await,
                    session => break session?,
                }
            };
            (reader.pipe(&self.log_in(self.client()?, LOOPBACK, port)?)).await?;
            session.run(&login).await?;
            if !self.is_mariadb {
                let gtids = literal(&end.gtids);
                let sql = format!("SELECT GTID_SUBSET({gtids}, @@global.gtid_executed)");
                if session.column(&sql).await? != ["1"] {
                    let message = "the log has a gap";
                    return Err(Error::new(Code::Invalid, message));
                }
            }
            (self.dump_from(LOOPBACK, port, &[], dump.try_clone()?)).await?;
            let definitions = Definitions {
                accounts: session.accounts().await?,
                ..Definitions::default()
            };
            Ok((definitions, session.databases().await?))
        };
        server.serve(replaying).await
    }

    /// Statements that give the URL's account its current password. The base copy and the log may have others.
    fn set_password(&self) -> Result<String> {
        let user = literal(self.config.endpoint().user);
        let password = literal(&self.config.url.password()?.unwrap_or_default());
        Ok(format!(
            "SET NAMES utf8mb4, sql_mode = '', group_concat_max_len = 1000000;\n\
            SET @login = (SELECT CONCAT('ALTER USER ', GROUP_CONCAT(QUOTE(user), '@', QUOTE(host), ' IDENTIFIED BY ', QUOTE({password}))) \
            FROM mysql.user WHERE user = {user} AND ('127.0.0.1' LIKE host OR host = 'localhost'));\n\
            SET @login = IFNULL(@login, 'DO 0');\nPREPARE login FROM @login;\nEXECUTE login;\n"
        ))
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
fn size(path: &Path) -> u64 {
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        _ if (entry.file_name().as_encoded_bytes()).starts_with(b"basic-agent-") => 0,
        Ok(metadata) if metadata.is_dir() => size(&entry.path()),
        metadata => metadata.map_or(0, |metadata| metadata.len()),
    };
    entries.map(size).sum()
}
