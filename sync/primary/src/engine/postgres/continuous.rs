//! Reads the write-ahead log for a continuous backup, and replays it in a scratch server.
//!
//! The log is read from `pg_wal`, so `archive_command` remains the user's, and no slot holds segments back.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use basic_sql::{Code, Error};
use tokio::time::sleep;
use tokio_postgres::Client;

use super::session::{column, connect};
use super::{Postgres, parse_lsn};
use crate::Result;
use crate::data::directory::Directory;
use crate::data::history::Log;
use crate::engine::LOOPBACK;
use crate::engine::log_stream::{self, Change, Files, LogCursor, Sink, write_base, write_range};
use crate::engine::script::Definitions;
use crate::process::tool::Tool;

const POSITION: &str = "SELECT concat_ws(' ', pg_current_wal_flush_lsn(), left(pg_walfile_name(pg_current_wal_lsn()), 8), \
    pg_size_bytes(current_setting('wal_segment_size')), current_setting('wal_block_size'))";
/// The files that a replay overwrites.
const REPLACED_SETTINGS: [&str; 5] = [
    "postgresql.conf",
    "postgresql.auto.conf",
    "pg_hba.conf",
    "pg_ident.conf",
    "recovery.signal",
];
const TABLESPACES: &str = "pg_tblspc";
/// The longest header of a page of the log.
const PAGE_HEADER_BYTES: u64 = 40;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The server must reach nothing outside its directory.
const SCRATCH_SETTINGS: &str = "listen_addresses = ''\nrestore_command = 'false'\nhot_standby = off\nfsync = off\n\
    autovacuum = off\nmax_logical_replication_workers = 0\nlog_min_messages = fatal\n";
/// The log does not say how many prepared transactions its replay needs space for.
const PREPARED_TRANSACTIONS: &str = "max_prepared_transactions = 1000\n";
/// Such a transaction was not committed, and its locks would stop the dump.
const ROLLBACKS: &str = "SELECT format('ROLLBACK PREPARED %L', gid) FROM pg_prepared_xacts WHERE database = current_database()";

impl Postgres {
    pub(super) async fn write_wal(
        &self,
        port: u16,
        since: Option<&LogCursor>,
        to: Sink<'_>,
    ) -> Result<Option<LogCursor>> {
        let read_at = SystemTime::now();
        let client = match since.and_then(|since| since.client.clone()) {
            Some(client) if !client.is_closed() => client,
            _ => Arc::new(connect(&self.config, LOOPBACK, port, "postgres").await?),
        };
        let position = column(&client, POSITION).await?.concat();
        if !self.directory.child(TABLESPACES).names()?.is_empty() {
            let message = "the log of a server with tablespaces cannot be replayed";
            return Err(Error::new(Code::Unsupported, message)
                .next("move their tables to the default tablespace, and drop them"));
        }
        // The log since then may create a tablespace that is gone again.
        let changed = self.directory.join(TABLESPACES).metadata()?.modified()?;
        let last = since.and_then(|since| since.read_at);
        if last.is_some_and(|last| (last..SystemTime::now()).contains(&changed)) {
            return Ok(None);
        }
        let parse = || {
            let [lsn, timeline, segment, page] = *Vec::from_iter(position.split(' ')) else {
                return None;
            };
            let sizes: (u64, u64) = (segment.parse().ok()?, page.parse().ok()?);
            Some((parse_lsn(lsn)?, timeline, sizes))
        };
        let (end, timeline, (segment, page)) = parse().ok_or_else(unreadable)?;
        let mut cursor = since.cloned().unwrap_or_default();
        (cursor.log, cursor.offset) = (Log::at(end), end);
        (cursor.read_at, cursor.client) = (Some(read_at), Some(client));
        timeline.clone_into(&mut cursor.file);
        // The log is flushed up to the end of a record, or of a page.
        if end % page > PAGE_HEADER_BYTES {
            cursor.record_end = end;
        }
        let Some(since) = since else {
            let options = [
                "--pgdata=-",
                "--format=tar",
                "--wal-method=fetch",
                "--checkpoint=fast",
                "--no-manifest",
            ];
            let backup = self.client("pg_basebackup", LOOPBACK, port)?.args(options);
            return write_base(&backup, to).await.map(|()| Some(cursor));
        };
        let (log, history) = (
            self.directory.child("pg_wal"),
            format!("{timeline}.history"),
        );
        let forks = forks(&log.read(&history)?.unwrap_or_default()).ok_or_else(unreadable)?;
        let mut at = since.offset;
        if since.file != timeline {
            let fork = forks.iter().find(|(ended, _)| *ended == since.file);
            let Some((_, fork)) = fork.filter(|(_, fork)| *fork >= since.record_end) else {
                return Ok(None);
            };
            // A timeline's first segment is a new file, which begins with a copy of its predecessor's.
            at = at.min(fork - fork % segment);
            if !write_range(&log, &history, 0, None, to)? {
                return Ok(None);
            }
        }
        while at < end {
            let start = at - at % segment;
            let owner = forks.iter().find(|(_, fork)| *fork >= start + segment);
            let owner = owner.map_or(timeline, |(ended, _)| ended);
            let file = format!(
                "{owner}{:08X}{:08X}",
                start >> 32,
                (start & 0xffff_ffff) / segment
            );
            let stop = end.min(start + segment);
            if !write_range(&log, &file, at - start, Some(stop - start), to)? {
                return Ok(None);
            }
            let (size, mode) = (segment, 0o600);
            Change::Describe { file, size, mode }.write(to)?;
            at = stop;
        }
        Ok(Some(cursor).filter(|_| end >= since.record_end))
    }

    pub(super) async fn replay_wal(
        &self,
        files: &Files,
        end: &LogCursor,
        data: &Directory,
        dump: &File,
    ) -> Result<(Definitions, BTreeSet<String>)> {
        log_stream::untar(log_stream::base(files)?, data).await?;
        let (scratch, server) = self.prepare_replay(files, end, data).await?;
        server.serve(scratch.dump_recovered(end, dump)).await
    }

    pub(super) async fn recover_in_place(
        &self,
        files: &Files,
        end: &LogCursor,
        data: &Directory,
    ) -> Result<()> {
        let own = REPLACED_SETTINGS.map(|name| data.read(name).map(|content| (name, content)));
        let own = own.into_iter().collect::<Result<Vec<_>>>()?;
        let (scratch, server) = self.prepare_replay(files, end, data).await?;
        // The server is not stopped cleanly, so its next start syncs all files, and replays only what follows this.
        let recovering =
            async { column(&scratch.recovered(end, "postgres").await?, "CHECKPOINT").await };
        server.serve(recovering).await?;
        fs::set_permissions(data.join(TABLESPACES), Permissions::from_mode(0o700))?;
        own.into_iter()
            .try_for_each(|(name, content)| match content {
                Some(content) => data.write(name, &content),
                None => data.remove(name),
            })
    }

    /// Returns the engine of the unpacked base copy in `data`, and the server that replays the log there.
    async fn prepare_replay(
        &self,
        files: &Files,
        end: &LogCursor,
        data: &Directory,
    ) -> Result<(Self, Tool)> {
        // A replayed CREATE TABLESPACE must fail. It would lead the scratch server to the live server's files.
        fs::set_permissions(data.join(TABLESPACES), Permissions::from_mode(0o500))?;
        let log = data.child("pg_wal");
        for (name, path) in files.iter().filter(|(name, _)| is_log_file(name)) {
            // The base copy has its segments whole, and the stream may lack the start of the first.
            if !log.join(name).exists() {
                fs::rename(path, log.join(name))?;
            }
        }
        let timeline = u32::from_str_radix(&end.file, 16).map_err(|_| unreadable())?;
        let settings = format!(
            "{SCRATCH_SETTINGS}{PREPARED_TRANSACTIONS}recovery_target_timeline = '{timeline}'\n"
        );
        let contents = [settings.as_str(), "", "local all all trust\n", "", ""];
        for (name, content) in REPLACED_SETTINGS.into_iter().zip(contents) {
            data.write(name, content.as_bytes())?;
        }
        let scratch = Self {
            directory: data.clone(),
            is_scratch: true,
            ..self.clone()
        };
        let path = data.path.display().to_string();
        let server = Tool::new(&self.program, data.owner)
            .args(["-D", &path])
            .option("port", self.config.endpoint().port)
            .option("unix_socket_directories", super::OWN_DIRECTORY);
        let limits = scratch.raised_limits(&server).await?;
        Ok((scratch, server.args(limits)))
    }

    /// Waits until the whole log is replayed, and connects to a database.
    async fn recovered(&self, end: &LogCursor, database: &str) -> Result<Client> {
        while !self.is_ready() {
            sleep(POLL_INTERVAL).await;
        }
        let directory = File::open(&self.directory.path)?;
        let (host, url) = (
            format!(
                "/proc/self/fd/{}",
                std::os::fd::AsRawFd::as_raw_fd(&directory)
            ),
            self.config.endpoint(),
        );
        let client = connect(&self.config, &host, url.port, database).await?;
        let reached = column(&client, "SELECT pg_last_wal_replay_lsn()").await?;
        let reached = reached.concat();
        if parse_lsn(&reached).is_none_or(|lsn| lsn < end.record_end) {
            let message = format!("the log is corrupt: its replay has stopped early, at {reached}");
            return Err(Error::new(Code::Invalid, message).next("choose an earlier time"));
        }
        Ok(client)
    }

    async fn dump_recovered(
        &self,
        end: &LogCursor,
        dump: &File,
    ) -> Result<(Definitions, BTreeSet<String>)> {
        let name = self.config.endpoint().name;
        let client = self.recovered(end, name).await?;
        for rollback in column(&client, ROLLBACKS).await? {
            column(&client, &rollback).await?;
        }
        self.dump_database(name, dump.try_clone()?).await?;
        let databases = column(&client, super::session::DATABASES).await?;
        Ok((
            self.read_definitions().await?,
            databases.into_iter().collect(),
        ))
    }

    /// Without hot standby, the lock file says so once the recovery has ended.
    fn is_ready(&self) -> bool {
        let text = fs::read_to_string(self.directory.join(super::LOCK_FILE)).unwrap_or_default();
        text.lines().any(|line| line.trim() == "ready")
    }
}

/// Each earlier timeline of a history file, oldest first, with the LSN at which it ended.
fn forks(history: &[u8]) -> Option<Vec<(String, u64)>> {
    let fork = |line: &str| {
        let mut words = line.split_whitespace();
        let timeline: u32 = words.next()?.parse().ok()?;
        Some((format!("{timeline:08X}"), parse_lsn(words.next()?)?))
    };
    let text = String::from_utf8_lossy(history);
    let lines = text.lines().map(str::trim);
    let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(fork).collect()
}

fn is_log_file(name: &str) -> bool {
    let digits = name.strip_suffix(".history").unwrap_or(name);
    digits.len() >= 8 && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn unreadable() -> Error {
    Error::new(Code::Server, "the position of the log is unreadable")
}
