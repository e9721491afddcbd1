//! Backup and restore of the database.
//!
//! With topology `primary`, a backup is a dump. Otherwise it has two copies. The replicated rows serve
//! to roll a live cluster back, and the engine's dump restores everything on new hosts:
//!
//! ```text
//! the full delta    a spool; the backup of an older agent has only this
//! a Supplement      one line of JSON
//! the dump          if one could be made
//! ```

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read, Seek as _, Write as _};
use std::time::Duration;

use basic_database_types::{Code, Error, Omission, Outcome, Restore, Restored, State};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use serde::{Deserialize, Serialize};
use tempfile::SpooledTempFile;
use tokio::time::timeout;

use super::view::View;
use super::wire::Request;
use super::{Database, blocking};
use crate::dump::{self, listed};
use crate::engine::{self, Dialect, HasDialect, Select as _};
use crate::error::Result;
use crate::replica::{Delta, Inventory};
use crate::vector::Vector;
use crate::{Config, codec, spool};

/// How long a restore waits for a database that is starting or has just been loaded.
const READY_TIMEOUT: Duration = Duration::from_secs(15);
/// How long it waits for the other nodes to copy the result.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(30);
const SUPPLEMENT_BYTES_MAX: u64 = 64 << 20;

/// A backup of the database, to be read.
pub struct Backup {
    content: Box<dyn Read + Send + Sync>,
    /// What it lacks, in words.
    pub omitted: Vec<String>,
    /// The same, with the reasons.
    pub omissions: Vec<Omission>,
}

impl Backup {
    fn new(content: Box<dyn Read + Send + Sync>, omissions: Vec<Omission>) -> Self {
        Self {
            content,
            omitted: Omission::sentences(&omissions),
            omissions,
        }
    }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Supplement {
    inventory: Inventory,
    /// Zero without a dump.
    dump_bytes: u64,
    /// The dump has rounded values, which the rows have exactly.
    needs_rows: bool,
}

/// The parts of a backup.
struct Parts {
    rows: Delta,
    /// `None` if an older agent made the backup.
    supplement: Option<Supplement>,
    dump: Option<File>,
}

impl Database {
    /// The schema and every row committed so far.
    pub async fn backup(&self) -> Result<Backup> {
        if let Some(primary) = self.primary() {
            let (content, omitted) = self.dump(primary).await?;
            return Ok(Backup::new(content, omitted));
        }
        self.require_ready("a backup would lack rows")?;
        self.on_worker(|worker| {
            worker.member()?.inspect()?;
            worker.member()?.capture()
        })
        .await?;
        let (rows, config) = (self.export(Vector::default()).await?, self.0.config.clone());
        let dump = blocking(move || dump::create(&config)).await;
        let mut supplement = Supplement {
            inventory: (self.on_worker(|worker| worker.member()?.inventory())).await?,
            ..Supplement::default()
        };
        let inventory = &supplement.inventory;
        let mut omitted = self.never_included(inventory);
        let dump: Box<dyn Read + Send + Sync> = match dump {
            Ok(dump) => {
                let is_in_rows = |(table, _): &(String, String)| {
                    !inventory.fires_triggers && !inventory.tables.contains(table)
                };
                let columns = self.float_columns().await?.into_iter();
                let (exact, rounded): (Vec<_>, _) = columns.partition(is_in_rows);
                omitted.extend(dump.omitted);
                omitted.extend(dump::rounding(&qualified(rounded)));
                supplement.needs_rows = !exact.is_empty();
                supplement.dump_bytes = dump.file.metadata()?.len();
                Box::new(dump.file)
            }
            Err(error) => {
                omitted.push(Omission::failed(beyond_rows(Some(inventory)), error));
                Box::new(io::empty())
            }
        };
        let line = Cursor::new(serde_json::to_string(&supplement)? + "\n");
        let content = Box::new(rows.chain(line).chain(dump));
        Ok(Backup::new(content, omitted))
    }

    /// Restores a [`Database::backup`]. A truncated one changes nothing.
    pub async fn restore_as(
        &self,
        backup: impl Stream<Item = Bytes>,
        mode: Restore,
    ) -> Result<Restored> {
        let config = self.0.config.clone();
        config.create_directory()?;
        let (mut backup, mut file) = (std::pin::pin!(backup), spool::file(&config.directory));
        while let Some(bytes) = backup.next().await {
            file.write_all(&bytes)?;
        }
        let this = self.clone();
        // A client that disconnects must not end it halfway.
        let restoring = tokio::spawn(async move {
            let Some(primary) = this.primary() else {
                let parts = blocking(move || Parts::read(file, &config)).await?;
                return this.restore_parts(parts, mode).await;
            };
            // Only the writer may open a SQLite file.
            let may_look = config.url.sqlite_path().is_none()
                || primary.report().writer.as_ref() == Some(&config.node);
            let replaces = mode.deletes()
                || (matches!(mode, Restore::All { .. })
                    && may_look
                    && !this.has_rows().await
                    && !this.has_other_databases().await);
            this.load(primary, file, replaces).await
        });
        (restoring.await).map_err(|error| Error::new(Code::Other, error.to_string()))?
    }

    async fn restore_parts(&self, parts: Parts, mode: Restore) -> Result<Restored> {
        let (supplement, force) = (parts.supplement, mode == Restore::All { force: true });
        let is_all = matches!(mode, Restore::All { .. });
        self.await_ready().await;
        if is_all && !force {
            self.require_ready("it cannot tell whether the cluster has data")?;
            if self.has_rows().await {
                return Err(refusal());
            }
        }
        let is_ready = self.view().own.state == State::Ready;
        let has_dump = parts.dump.is_some();
        let load = self.on_worker(move |worker| {
            let is_wanted = is_all || (is_ready && !worker.has_tables()?);
            let dump = parts.dump.filter(|_| is_wanted);
            Ok(dump.map(|mut dump| worker.load(&mut dump)))
        });
        let inventory = supplement.as_ref().map(|it| &it.inventory);
        let mut restored = match load.await? {
            Some(Ok(loaded)) => {
                self.await_ready().await;
                let mut restored = Restored::from(loaded);
                if supplement.as_ref().is_some_and(|it| it.needs_rows)
                    && let Err(error) = self
                        .change(|replica| replica.restore(parts.rows, true))
                        .await
                {
                    restored.is_incomplete = true;
                    restored
                        .omitted
                        .push(format!("FLOAT values beyond six digits: {error}"));
                }
                restored
            }
            Some(Err(error)) if is_all => return Err(error),
            unloaded => {
                let rows = self.change(move |replica| {
                    let saved = if force { replica.save_all()? } else { None };
                    let outcome = replica.restore(parts.rows, mode.deletes())?;
                    Ok(Outcome { saved, ..outcome })
                });
                let (mut restored, rest) = (Restored::from(rows.await?), beyond_rows(inventory));
                let lacks_some = |it: &Inventory| !it.tables.is_empty() || !it.objects.is_empty();
                // Views and routines stay as they are, but the rows of unreplicated tables are only in the dump.
                restored.is_incomplete = unloaded.is_some()
                    || (has_dump && inventory.is_some_and(|rest| !rest.tables.is_empty()));
                restored.omitted.extend(match unloaded {
                    Some(Err(error)) => Some(format!("{rest}: {error}")),
                    _ => inventory.is_none_or(lacks_some).then_some(rest),
                });
                restored
            }
        };
        let ids = supplement.unwrap_or_default().inventory.last_ids;
        self.change(move |replica| replica.restore_ids(&ids).map(|()| Outcome::default()))
            .await?;
        restored.omitted.extend(self.await_followers(force).await);
        Ok(restored)
    }

    /// Returns a line for each node that has not followed.
    async fn await_followers(&self, adopt: bool) -> Vec<String> {
        if self.0.config.shared {
            return Vec::new();
        }
        let own = self.view().own.clone();
        let has_decided = |view: &View| {
            view.peers.values().all(|peer| {
                peer.state == State::Blocked
                    || (peer.has_lineage(own.lineage) && peer.vector.covers(&own.vector))
            })
        };
        // Those that are late say so below.
        let _ = timeout(FOLLOW_TIMEOUT, self.until(has_decided)).await;
        let (peers, mut missing) = (self.view().peers.clone(), Vec::new());
        for node in peers.keys() {
            if let Err(error) = (self.call::<()>(node, Request::FollowRestore { adopt })).await {
                missing.push(format!(
                    "the copy on {node}, for now: {error}; see `basic-agent database status`"
                ));
            }
        }
        missing
    }

    /// Many apps create their tables when they start. A table that cannot be read may have rows.
    async fn has_rows(&self) -> bool {
        let url = self.0.config.url.clone();
        let found = blocking(move || {
            let mut db = engine::connect(&url)?;
            for local in db.catalog()?.tables.values() {
                let sql = format!(
                    "SELECT 1 FROM {} LIMIT 1",
                    url.dialect().table(&local.table)
                );
                if !db.query(&sql, &[])?.is_empty() {
                    return Ok(true);
                }
            }
            Ok(false)
        });
        found.await.unwrap_or(true)
    }

    /// Whether the server has other databases, which may have rows too. So may a server that cannot be asked.
    async fn has_other_databases(&self) -> bool {
        let url = self.0.config.url.clone();
        let sql = match url.dialect() {
            Dialect::Sqlite => return false,
            Dialect::Postgres => {
                "SELECT 1 FROM pg_database WHERE datname NOT IN ('template0', 'template1', 'postgres', current_database())"
            }
            Dialect::Mysql => {
                "SELECT 1 FROM information_schema.tables WHERE table_schema \
                NOT IN ('mysql', 'information_schema', 'performance_schema', 'sys', DATABASE()) LIMIT 1"
            }
        };
        let found = blocking(move || Ok(!engine::connect(&url)?.query(sql, &[])?.is_empty()));
        found.await.unwrap_or(true)
    }

    async fn await_ready(&self) {
        let is_settled = |view: &View| {
            !matches!(
                view.own.state,
                State::Starting | State::Waiting | State::Copying
            )
        };
        // The caller goes by the state.
        let _ = timeout(READY_TIMEOUT, self.until(is_settled)).await;
    }

    fn require_ready(&self, consequence: &str) -> Result<()> {
        let state = self.view().own.state;
        if state == State::Ready {
            return Ok(());
        }
        let message = format!("this node's database is {state}, so {consequence}");
        let error = Error::new(Code::Busy, message);
        Err(error.next("use another node, or see `basic-agent database status`"))
    }

    /// What neither the rows nor a dump of this node can restore.
    fn never_included(&self, inventory: &Inventory) -> Vec<Omission> {
        let (view, mut omitted) = (self.view(), Vec::new());
        let has_copies = !view.config.shared && !view.membership.others.is_empty();
        if has_copies && !inventory.tables.is_empty() {
            let tables = listed(&inventory.tables);
            omitted.push(format!(
                "the rows that other nodes have in the unreplicated tables {tables}"
            ));
        }
        if view.own.conflicts > 0 {
            omitted.push(format!(
                "{} withheld rows; see `basic-agent database conflicts`",
                view.own.conflicts
            ));
        }
        omitted.into_iter().map(Omission::inherent).collect()
    }

    /// The columns that a dump rounds, each with its table.
    async fn float_columns(&self) -> Result<Vec<(String, String)>> {
        if self.0.config.url.dialect() != Dialect::Mysql {
            return Ok(Vec::new());
        }
        let rows = (self.read(|db, _| db.select(dump::FLOAT_COLUMNS, &[]))).await?;
        Ok(rows
            .iter()
            .map(|[table, column]| (table.text(), column.text()))
            .collect())
    }
}

impl Read for Backup {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.content.read(bytes)
    }
}

impl Parts {
    fn read(mut file: SpooledTempFile, config: &Config) -> Result<Self> {
        file.rewind()?;
        let dump = tempfile::tempfile_in(&config.directory)?;
        let supplement = split(BufReader::new(&mut file), &dump)?;
        let length = dump.metadata()?.len();
        Ok(Self {
            rows: Delta::open(file, config.url.dialect())?,
            supplement,
            dump: (length > 0).then_some(dump),
        })
    }
}

/// Copies the engine's dump, if there is one, out of a backup of topology `per-node` or `shared`. Blocks.
///
/// # Errors
/// If the backup is truncated, or of another topology.
pub fn extract_dump(backup: impl BufRead, dump: &File) -> Result<()> {
    split(backup, dump).map(drop)
}

fn split(mut reader: impl BufRead, mut dump: &File) -> Result<Option<Supplement>> {
    let mut line = Vec::new();
    spool::skip(&mut reader).map_err(|_| {
        let message = "the backup's database is truncated, or of another topology";
        Error::new(Code::Invalid, message)
            .next("restore it with the [database] settings that it was made with")
    })?;
    (reader.by_ref().take(SUPPLEMENT_BYTES_MAX)).read_until(b'\n', &mut line)?;
    let supplement: Option<Supplement> = match line.is_empty() {
        true => None,
        false => Some(serde_json::from_slice(&line).map_err(|_| codec::corrupt())?),
    };
    let length = io::copy(&mut reader, &mut dump)?;
    if length != supplement.as_ref().map_or(0, |it| it.dump_bytes) {
        return Err(codec::corrupt());
    }
    Ok(supplement)
}

fn refusal() -> Error {
    let message = "the cluster's database already has rows; nothing was changed";
    Error::new(Code::Invalid, message)
        .next("--all --force saves the database to a file and replaces it, and --as-new rolls its rows back")
}

/// Names what only a dump holds.
fn beyond_rows(inventory: Option<&Inventory>) -> String {
    let known = inventory.into_iter().flat_map(|inventory| {
        let tables = inventory.tables.iter();
        let tables = tables.map(|label| format!("the rows of table {label}"));
        tables.chain(inventory.objects.iter().cloned())
    });
    match &known.collect::<Vec<_>>()[..] {
        [] => "any unreplicated tables, views, triggers and routines".to_owned(),
        names => listed(names),
    }
}

fn qualified(columns: Vec<(String, String)>) -> Vec<String> {
    let name = |(table, column)| format!("{table}.{column}");
    columns.into_iter().map(name).collect()
}
