//! Replays the write-ahead log of a continuous backup in a scratch server.
//!
//! The stream's files are hard links in `pg_wal`, so a server that follows the backup sees them grow.

use std::fs::{self, File, Permissions};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use basic_database_types::{Code, Error};
use basic_os::paths::{self, Intent};
use rustix::process::Signal;
use tokio::time::sleep;
use tokio_postgres::Client;

use super::continuous::{TABLESPACES, unreadable};
use super::definitions::catch_up;
use super::session::connect;
use super::{LOCK_FILE, OWN_DIRECTORY, Postgres, STANDBY_SIGNAL, column, identifier, parse_lsn};
use crate::Result;
use crate::data::directory::Directory;
use crate::engine::accounts::{Kept, differences};
use crate::engine::log_stream::{Files, LogCursor};
use crate::engine::{Engine, Replayer, Session};
use crate::process::scratch::ScratchServer;
use crate::process::tool::Tool;

const SETTINGS: &str = "postgresql.conf";
const RULES: &str = "pg_hba.conf";
const RECOVERY_SIGNAL: &str = "recovery.signal";
/// The files that a replay overwrites, and afterwards puts back.
const REPLACED: [&str; 6] = [
    SETTINGS,
    "postgresql.auto.conf",
    RULES,
    "pg_ident.conf",
    RECOVERY_SIGNAL,
    STANDBY_SIGNAL,
];
/// The server must reach nothing outside its directory. The log does not say how many prepared transactions its replay
/// needs space for.
const SCRATCH_SETTINGS: &str = "listen_addresses = ''\nfsync = off\nautovacuum = off\nwal_recycle = off\n\
    max_logical_replication_workers = 0\nlog_min_messages = fatal\nmax_prepared_transactions = 1000\n";
const ONCE: &str = "restore_command = 'false'\nhot_standby = off\n";
/// Only a hot standby reports how far it has come.
const FOLLOWING: &str =
    "hot_standby = on\nwal_retrieve_retry_interval = 100\nrecovery_target_timeline = 'latest'\n";
/// A login to this database tests the password. The method `md5` accepts SCRAM too.
const LOGIN_DATABASE: &str = "template1";
const SCRATCH_RULES: &str = "local template1 all md5\nlocal all all trust\n";
const PREPARED: &str = "SELECT DISTINCT database FROM pg_prepared_xacts";
const ROLLBACKS: &str = "SELECT format('ROLLBACK PREPARED %L', gid) FROM pg_prepared_xacts WHERE database = current_database()";
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A standby waits for ever at a corrupt record.
const STALL_MAX: Duration = Duration::from_secs(120);

pub(super) struct Replay {
    live: Postgres,
    scratch: Postgres,
    /// The base copy's [`REPLACED`] files.
    replaced: Vec<Option<Vec<u8>>>,
    server: Option<ScratchServer>,
    /// The path of the socket leads through this directory, because it has at most 107 bytes.
    directory: File,
}

/// The way to the scratch server.
struct Socket {
    engine: Postgres,
    host: String,
}

impl Replay {
    pub(super) fn new(live: &Postgres, data: &Directory) -> Result<Self> {
        let replaced = REPLACED.iter().map(|name| data.read(name));
        let replaced = replaced.collect::<Result<_>>()?;
        for name in REPLACED {
            data.write(name, b"")?;
        }
        data.write(RULES, SCRATCH_RULES.as_bytes())?;
        // A replayed CREATE TABLESPACE must fail. It would lead the scratch server to the live server's files.
        paths::open(data.join(TABLESPACES))?.set_permissions(Permissions::from_mode(0o500))?;
        Ok(Self {
            live: live.clone(),
            scratch: Postgres {
                directory: data.clone(),
                is_scratch: true,
                ..live.clone()
            },
            replaced,
            server: None,
            directory: paths::open(&data.path)?,
        })
    }

    fn socket(&self) -> Socket {
        Socket {
            engine: self.scratch.clone(),
            host: format!("/proc/self/fd/{}", self.directory.as_raw_fd()),
        }
    }

    /// Links the stream's new files into `pg_wal`. Only the last segment can still grow.
    fn link(&self, files: &mut Files) -> Result<()> {
        let data = &self.scratch.directory;
        let unpacked = paths::directory(data.parent().path, Intent::Write)?;
        let log = paths::directory(data.join("pg_wal"), Intent::Write)?;
        for (name, path) in files.iter().filter(|(name, _)| is_log_file(name)) {
            // The base copy has its segments whole, and the stream may lack the start of the first.
            if !log.join(name).exists() {
                let number = path.file_name().unwrap_or_default();
                fs::hard_link(unpacked.join(number), log.join(name))?;
            }
        }
        let last = files.keys().rfind(|name| !name.contains('.')).cloned();
        for (_, path) in files.extract_if(.., |name, _| Some(name) != last.as_ref()) {
            paths::remove_file(path)?;
        }
        Ok(())
    }

    /// Makes the server choose a timeline that the live one has never used, and that no archive can have.
    fn reserve_timelines(&self, timeline: &str) -> Result<()> {
        let live = self.live.directory.child("pg_wal");
        let own = self.scratch.directory.child("pg_wal");
        for name in live.names()? {
            if (name.strip_suffix(".history")).is_some_and(|later| later > timeline)
                && let Some(history) = live.read(&name)?
            {
                own.write(&name, &history)?;
            }
        }
        Ok(())
    }

    async fn start(&mut self, settings: &str, signal: &str) -> Result<ScratchServer> {
        let data = &self.scratch.directory;
        data.write(SETTINGS, format!("{SCRATCH_SETTINGS}{settings}").as_bytes())?;
        data.remove(RECOVERY_SIGNAL)?;
        data.remove(STANDBY_SIGNAL)?;
        data.remove(LOCK_FILE)?;
        data.write(signal, b"")?;
        let server = Tool::new(&self.scratch.program, data.owner)
            .args(["-D", &data.path.display().to_string()])
            .option("port", self.scratch.config.endpoint().port)
            .option("unix_socket_directories", OWN_DIRECTORY);
        let limits = self.scratch.raised_limits(&server).await?;
        ScratchServer::start(&server.args(limits))
    }
}

#[async_trait]
impl Replayer for Replay {
    async fn advance(&mut self, files: &mut Files, end: &LogCursor) -> Result<()> {
        self.link(files)?;
        let socket = self.socket();
        loop {
            let mut server = match self.server.take() {
                Some(server) => server,
                None => self.start(FOLLOWING, STANDBY_SIGNAL).await?,
            };
            let limits = self.scratch.control().await?;
            let outcome = server.during(socket.await_replay(end.record_end)).await;
            if outcome == Ok(true) {
                self.server = Some(server);
                return Ok(());
            }
            // A server pauses once the log raises one of its limits, and version 13 exits.
            if outcome.is_ok() {
                server.stop(Signal::INT).await?;
                continue;
            }
            drop(server);
            let now = self.scratch.control().await?;
            let is_raised = |(label, value): (&String, &String)| {
                label.starts_with("max_") && limits.get(label) != Some(value)
            };
            if !now.iter().any(is_raised) {
                return outcome.map(drop);
            }
        }
    }

    async fn complete(&mut self, files: &mut Files, end: &LogCursor) -> Result<()> {
        let socket = self.socket();
        if self.server.is_some() {
            self.advance(files, end).await?;
            let client = socket.connect("postgres").await?;
            column(&client, "SELECT pg_promote(false)").await?;
        } else {
            self.link(files)?;
            self.reserve_timelines(&end.file)?;
            let timeline = u32::from_str_radix(&end.file, 16).map_err(|_| unreadable())?;
            let settings = format!("{ONCE}recovery_target_timeline = '{timeline}'\n");
            self.server = Some(self.start(&settings, RECOVERY_SIGNAL).await?);
        }
        let server = self.server.as_mut().expect("it was started");
        server.during(socket.await_end(end.record_end)).await?;
        socket.ensure_password().await
    }

    fn engine(&self) -> Arc<dyn Engine> {
        Arc::new(self.scratch.clone())
    }

    async fn connect(&mut self) -> Result<Arc<dyn Session>> {
        let Socket { engine, host } = self.socket();
        engine
            .connect_to(&host, engine.config.endpoint().port)
            .await
    }

    async fn abandon_prepared(&mut self) -> Result<()> {
        let socket = self.socket();
        for database in column(&socket.connect("postgres").await?, PREPARED).await? {
            let client = socket.connect(&database).await?;
            for rollback in column(&client, ROLLBACKS).await? {
                column(&client, &rollback).await?;
            }
        }
        Ok(())
    }

    async fn keep_accounts(&mut self) -> Result<Kept> {
        let socket = self.socket();
        let now = self.live.read_accounts().await?;
        let mut then = self.scratch.read_accounts().await?;
        let client = socket.connect("postgres").await?;
        column(&client, "SET standard_conforming_strings = on").await?;
        for sql in catch_up(&then, &now) {
            column(&client, &sql).await?;
        }
        let omitted = differences(&then, &now, self.live.config.endpoint().user);
        then.retain(|old| now.iter().all(|it| it.name != old.name));
        let returned = then.into_iter().map(|it| it.name).collect();
        Ok(Kept { returned, omitted })
    }

    async fn close(&mut self) -> Result<()> {
        if let Some(mut server) = self.server.take() {
            server.stop(Signal::INT).await?;
        }
        let data = &self.scratch.directory;
        paths::open(data.join(TABLESPACES))?.set_permissions(Permissions::from_mode(0o700))?;
        for (name, content) in REPLACED.into_iter().zip(&self.replaced) {
            match content {
                Some(content) => data.write(name, content)?,
                None => data.remove(name)?,
            }
        }
        // It would show that a server has run without the agent.
        data.remove("postmaster.opts")
    }
}

impl Socket {
    async fn connect(&self, database: &str) -> Result<Client> {
        let config = &self.engine.config;
        connect(config, &self.host, config.endpoint().port, database).await
    }

    /// Waits until the lock file says that the server accepts connections.
    async fn connect_when_ready(&self) -> Result<Client> {
        loop {
            let lock = self.engine.directory.read(LOCK_FILE)?.unwrap_or_default();
            if (String::from_utf8_lossy(&lock).lines()).any(|line| line.trim() == "ready") {
                return self.connect("postgres").await;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns true once a standby has replayed the log up to `end`, and false if it has paused.
    async fn await_replay(&self, end: u64) -> Result<bool> {
        let client = self.connect_when_ready().await?;
        let mut reached = 0;
        let mut moved = Instant::now();
        loop {
            let now = replayed(&client).await?;
            if now >= end {
                return Ok(true);
            } else if column(&client, "SELECT pg_is_wal_replay_paused()").await? == ["t"] {
                return Ok(false);
            } else if now > reached {
                reached = now;
                moved = Instant::now();
            } else if moved.elapsed() > STALL_MAX {
                return Err(stopped_early(now));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the recovery has ended, and fails unless it has reached `end`.
    async fn await_end(&self, end: u64) -> Result<()> {
        let client = self.connect_when_ready().await?;
        while column(&client, "SELECT pg_is_in_recovery()").await? == ["t"] {
            sleep(POLL_INTERVAL).await;
        }
        match replayed(&client).await? {
            reached if reached < end => Err(stopped_early(reached)),
            _ => Ok(()),
        }
    }

    /// The account may have had another password at the time.
    async fn ensure_password(&self) -> Result<()> {
        let config = &self.engine.config;
        let Some(password) = config.url.password()?.filter(|it| !it.is_empty()) else {
            return Ok(());
        };
        if self.connect(LOGIN_DATABASE).await.is_ok() {
            return Ok(());
        }
        let user = identifier(config.endpoint().user);
        let hash = postgres_protocol::password::scram_sha_256(password.as_bytes());
        let sql = format!("ALTER ROLE {user} PASSWORD '{hash}' VALID UNTIL 'infinity'");
        column(&self.connect("postgres").await?, &sql)
            .await
            .map(drop)
    }
}

async fn replayed(client: &Client) -> Result<u64> {
    let lsn = column(client, "SELECT pg_last_wal_replay_lsn()").await?;
    Ok(parse_lsn(&lsn.concat()).unwrap_or(0))
}

fn stopped_early(lsn: u64) -> Error {
    let message = format!(
        "the log is corrupt: its replay has stopped early, at {:X}/{:X}",
        lsn >> 32,
        lsn & 0xffff_ffff
    );
    Error::new(Code::Invalid, message).next("choose an earlier time")
}

fn is_log_file(name: &str) -> bool {
    let digits = name.strip_suffix(".history").unwrap_or(name);
    digits.len() >= 8 && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
}
