//! A standby that has replayed its log, and still refuses connections.
//!
//! PostgreSQL opens a standby only once the log lists all running transactions. If one of them had
//! more than 64 subtransactions, that takes a later record from the writer, which a power cut
//! prevents. So such a standby's position is read from its files, and it is promoted by a signal.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use basic_database_types::{Code, Error};
use basic_writer::Confirmation;
use tokio::time::sleep;

use super::session::Connection;
use super::{LOCK_FILE, Postgres, STANDBY_SIGNAL, parse_lsn};
use crate::Result;
use crate::data::history::{Lineage, Log};
use crate::engine::behavior::Behavior;
use crate::engine::{LOOPBACK, Maintenance, Observation, Session};

/// An ordinary start takes less, and a standby that receives a log changes its files sooner.
const QUIET_MIN: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct Unopened {
    engine: Postgres,
    port: u16,
    /// When the files had last changed before `end` was read.
    modified: SystemTime,
    end: u64,
}

impl Unopened {
    /// `None` unless the server is such a standby.
    pub(super) async fn open(engine: &Postgres, port: u16) -> Option<Arc<dyn Session>> {
        let modified = last_change(engine)?;
        if modified.elapsed().ok()? < QUIET_MIN || !engine.directory.join(STANDBY_SIGNAL).exists() {
            return None;
        }
        let end = end_of_log(engine).await?;
        let engine = engine.clone();
        Some(Arc::new(Self {
            engine,
            port,
            modified,
            end,
        }))
    }

    async fn connect(&self) -> Result<Connection> {
        Connection::open(&self.engine, LOOPBACK, self.port).await
    }
}

/// The time of the server's start, or of the last write to its log.
fn last_change(engine: &Postgres) -> Option<SystemTime> {
    let log = engine.directory.child("pg_wal");
    let files = log.names().ok()?.into_iter().map(|name| log.join(&name));
    let files = files.chain([engine.directory.join(LOCK_FILE)]);
    let times = files.filter_map(|file| file.metadata().ok()?.modified().ok());
    times.max()
}

async fn end_of_log(engine: &Postgres) -> Option<u64> {
    let control = engine.control().await.ok()?;
    let mut timeline: u32 = control
        .get("Latest checkpoint's TimeLineID")?
        .parse()
        .ok()?;
    let mut start = control.get("Latest checkpoint location")?.clone();
    // A later timeline begins where the last line of its history says.
    let log = engine.directory.child("pg_wal");
    let later = |name: &String| u32::from_str_radix(name.strip_suffix(".history")?, 16).ok();
    let newest = log.names().ok()?.iter().filter_map(later).max();
    if let Some(newest) = newest.filter(|newest| *newest > timeline) {
        let history = String::from_utf8(log.read(&format!("{newest:08X}.history")).ok()??).ok()?;
        let fork = history.trim_end().lines().last()?.split('\t').nth(1)?;
        (timeline, start) = (newest, fork.to_owned());
    }
    let dump = engine.tool("pg_waldump").ok()?.args(["--stats"]);
    let dump = dump
        .option("path", log.path.display())
        .option("timeline", timeline);
    // pg_waldump fails at the end of the log, after it has printed this line.
    let output = dump.option("start", start).output().await.ok()?;
    let range = output
        .lines()
        .find_map(|line| line.strip_prefix("WAL statistics between "))?;
    parse_lsn(range.rsplit(' ').next()?.strip_suffix(':')?)
}

/// The error's code makes the caller connect again.
fn unopened<T>() -> Result<T> {
    Err(Error::new(
        Code::Connection,
        "the standby does not accept connections yet",
    ))
}

#[async_trait]
impl Session for Unopened {
    async fn observe(&self) -> Result<Observation> {
        let is_unchanged = last_change(&self.engine) == Some(self.modified);
        if !is_unchanged || !self.connect().await.is_err_and(|error| is_starting(&error)) {
            return unopened();
        }
        Ok(Observation {
            received: Some(Log::at(self.end)),
            applied: Log::at(self.end),
            ..Observation::default()
        })
    }

    async fn follow(&self, _: u16, _: &Lineage) -> Result<()> {
        Ok(())
    }

    async fn promote(&self, start: &Log, lineage: &Lineage) -> Result<()> {
        let signal = self.engine.tool("pg_ctl")?.args(["promote", "--no-wait"]);
        let path = self.engine.directory.path.display();
        signal.option("pgdata", path).run().await?;
        loop {
            match self.connect().await {
                Err(error) if is_starting(&error) => sleep(POLL_INTERVAL).await,
                session => return session?.promote(start, lineage).await,
            }
        }
    }

    async fn require(&self, _: &Confirmation) -> Result<String> {
        unopened()
    }

    async fn create_standby_role(&self, _: &str) -> Result<()> {
        unopened()
    }

    async fn transactions(&self) -> Result<BTreeSet<String>> {
        unopened()
    }

    async fn quiesce(&self) -> Result<bool> {
        unopened()
    }

    async fn maintenance(&self, _: &Lineage) -> Result<Maintenance> {
        unopened()
    }

    async fn behavior(&self) -> Result<Behavior> {
        unopened()
    }

    async fn warnings(&self) -> Result<Vec<Error>> {
        unopened()
    }

    async fn databases(&self) -> Result<BTreeSet<String>> {
        unopened()
    }

    async fn change(&self, _: &str) -> Result<()> {
        unopened()
    }

    async fn create_database(&self) -> Result<()> {
        unopened()
    }

    async fn tables(&self) -> Result<Vec<String>> {
        unopened()
    }

    async fn checksums(&self) -> Result<BTreeMap<String, String>> {
        unopened()
    }
}

/// Whether a login has failed with `cannot_connect_now`.
pub(super) fn is_starting(error: &Error) -> bool {
    error.message.contains("SQLSTATE 57P03")
}
