//! Writes the stream of a continuous backup on the writer, and replays one.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use basic_sql::{Code, Error};
use tokio::time::timeout;

use crate::data::directory::Directory;
use crate::engine::log_stream::{LogCursor, unpack};
use crate::engine::{self, script};
use crate::state::status::Role;
use crate::state::view::View;
use crate::{Config, Primary, Result, pages};

const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_secs(30);

/// The database as it was at the end of a stream.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Replayed {
    /// What a restore of the database takes: an SQL script, or SQLite's file.
    pub database: Option<PathBuf>,
    /// Copies of the SQLite files in the app's directories, by a directory's name, a slash and a path.
    pub sqlite_files: BTreeMap<String, PathBuf>,
    /// What the replayed database lacks, in words.
    pub omitted: Vec<String>,
}

impl Primary {
    /// Whether this node is the writer, and accepts clients.
    pub fn is_open_writer(&self) -> bool {
        self.view().own.role == Role::Open
    }

    /// Writes what was committed after `since`, or a base copy, and returns once all of that is acknowledged. `None`
    /// means that this writer's log does not continue `since`. Then, and after an error, the output must be discarded.
    ///
    /// The call does blocking IO, so it needs a thread of its own.
    ///
    /// # Errors
    /// If this node is not the writer throughout, or the server or `to` fails.
    pub async fn write_log(
        &self,
        since: Option<&LogCursor>,
        to: &mut (dyn Write + Send),
    ) -> Result<Option<LogCursor>> {
        let deposed = || Error::new(Code::NoWriter, "this node is no longer the writer");
        let current = |view: &View| {
            let member = view.member().filter(|_| view.own.is_leading())?;
            Some((view.term?, member.lineage.last_epoch()?))
        };
        let began;
        let lineage;
        let server;
        {
            let view = self.view();
            began = current(&view);
            lineage = view.member().map(|member| member.lineage.clone());
            server = view.local.engine.clone().zip(view.local.port);
        }
        let (_, epoch) = began.ok_or_else(deposed)?;
        let lineage = lineage.ok_or_else(deposed)?;
        let version = server.as_ref().map_or("", |(engine, _)| engine.version());
        let is_same_writer = since.is_none_or(|since| since.epoch == epoch);
        if since.is_some_and(|it| it.engine != version || !lineage.includes(it.epoch, &it.log)) {
            return Ok(None);
        }
        let cursor = match &server {
            Some((engine, port)) => engine.write_log(*port, since, is_same_writer, to).await?,
            None if self.0.config.has_server() => return Err(deposed()),
            None if since.is_some_and(|since| !since.is_live || !is_same_writer) => None,
            None => Some(pages::write_log(&self.0.store, since, to)?),
        };
        let Some(cursor) = cursor else {
            return Ok(None);
        };
        let settled = self.until(|view| current(view) != began || view.is_durable(&cursor.log));
        timeout(ACKNOWLEDGEMENT_TIMEOUT, settled)
            .await
            .map_err(|_| Error::new(Code::Busy, "no standby confirms the writer's log"))?;
        if current(&self.view()) != began {
            return Err(deposed());
        }
        Ok(Some(LogCursor {
            engine: version.to_owned(),
            epoch,
            is_live: true,
            ..cursor
        }))
    }
}

/// Replays a stream of [`Primary::write_log`] that ends at `end`, in the empty directory `scratch`. A server's log is
/// replayed by a second server there, whose user must be able to reach that directory. The call does blocking IO.
///
/// # Errors
/// If the stream is corrupt or of another engine than `config`, or the replay fails.
pub async fn replay(
    config: Option<Config>,
    stream: impl Read,
    end: &LogCursor,
    scratch: &Path,
) -> Result<Replayed> {
    let mut replayed = Replayed::default();
    let mut directory = Directory::open(scratch)?.child("database");
    if end.engine.is_empty() {
        directory.create()?;
        replayed.sqlite_files = unpack(stream, &directory, None)?;
        replayed.database = replayed.sqlite_files.remove("");
        return Ok(replayed);
    }
    let config = config.filter(Config::has_server);
    let config = Arc::new(config.ok_or_else(|| other_version(end))?);
    let engine = engine::open(&config).await?;
    require_version(&*engine, end)?;
    directory.owner = engine.directory().owner;
    directory.create()?;
    let files = unpack(stream, &directory, None)?;
    let dumped = tempfile::tempfile_in(scratch)?;
    let data = directory.child("data");
    let (definitions, mut others) = engine.replay(&files, end, &data, &dumped).await?;
    others.remove(config.endpoint().name);
    replayed.omitted = others.iter().map(script::other_database).collect();
    directory.delete()?;
    let path = scratch.join("database.sql");
    script::write_script(&config, &definitions, dumped, &path)?;
    replayed.database = Some(path);
    Ok(replayed)
}

pub(crate) fn require_version(engine: &dyn engine::Engine, end: &LogCursor) -> Result<()> {
    if engine.version() == end.engine {
        Ok(())
    } else {
        Err(other_version(end))
    }
}

fn other_version(end: &LogCursor) -> Error {
    let message = format!("the backup needs the [database] settings of {}", end.engine);
    Error::new(Code::Invalid, message).next("install that version, and pass its --config")
}
