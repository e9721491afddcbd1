//! Restores a backup's database where no client can reach it, and reads the result.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use basic_database_types::{Code, Error, Restored};
use rusqlite::{Connection, ErrorCode};

use super::checked::{Checked, read_tables};
use super::empty_server::{self, EmptyServer};
use super::replay::Replay;
use crate::data::directory::Directory;
use crate::engine::accounts::Restoration;
use crate::engine::script::{Replacement, SavedCopy, Script};
use crate::engine::{self, Engine};
use crate::reconciler::control_loop::random;
use crate::{Config, Launcher, Result};

/// Creates a server like that of `config` in the directory `scratch`, which its user must be able to reach. Restores a
/// dump there as a restore on a new host does, and reads every table.
///
/// # Errors
/// If the server does not start, or rejects the dump.
pub async fn check_dump(
    config: &Config,
    script: File,
    scratch: &Path,
    launcher: &Launcher,
) -> Result<Checked> {
    let mut script = Script::read(config, script)?;
    let engine = engine::open(&Arc::new(config.clone())).await?;
    if let Some(copy) = script.copy.take_if(|copy| copy.engine == engine.version()) {
        let mut replay = Replay::inside(Some(config.clone()), scratch).await?;
        replay.load_copy(copy).await?;
        return replay.check().await;
    }
    let directory = Directory::open(scratch)?.child("server");
    let mut empty = EmptyServer::start(config, directory, launcher).await?;
    let restoring = restore(&*empty.engine, &empty.config, script);
    let checked = empty.server.during(restoring).await?;
    empty.delete().map(|()| checked)
}

/// Runs SQLite's integrity check on a copy of a database. Blocks.
///
/// # Errors
/// If the copy is corrupt.
pub fn check_sqlite(path: &Path) -> Result<Checked> {
    let db = Connection::open(path)?;
    let count = "SELECT count(*) FROM sqlite_master WHERE type = 'table' AND name NOT GLOB 'sqlite_*' AND name NOT GLOB '_basic_agent_*'";
    let mut checked = Checked {
        engine: "SQLite".to_owned(),
        tables: db.query_row(count, [], |row| row.get::<_, u32>(0))? as usize,
        omitted: Vec::new(),
    };
    match db.query_row("PRAGMA integrity_check(1)", [], |row| {
        row.get::<_, String>(0)
    }) {
        Ok(verdict) if verdict == "ok" => {}
        Ok(verdict) => {
            let message = format!("SQLite's integrity check reports: {verdict}");
            return Err(Error::new(Code::Invalid, message));
        }
        // Only the app has its own collations and functions.
        Err(error) if error.sqlite_error_code() == Some(ErrorCode::Unknown) => {
            (checked.omitted).push(format!("the integrity check cannot run: {error}"));
        }
        Err(error) => return Err(error.into()),
    }
    Ok(checked)
}

async fn restore(engine: &dyn Engine, config: &Config, script: Script) -> Result<Checked> {
    let wanted = script.definitions;
    let url = config.endpoint();
    let session = empty_server::connect(engine, config).await?;
    session.create_database().await?;
    if !script.others.is_empty() {
        // One of PostgreSQL's built-in databases grants privileges to this role, which every cluster has.
        session.create_standby_role(&random()?.to_string()).await?;
    }
    let current = engine.definitions().await?;
    let accounts = wanted.as_ref().map_or(&[][..], |it| &it.accounts);
    let accounts = Restoration::begin(&*session, accounts, &current.accounts, url.user).await;
    let replacement = Replacement {
        script: script.dump,
        wanted: wanted.as_ref(),
        others: script.others,
        current: &current,
        saved: &SavedCopy {
            path: config.directory.join("empty.sql"),
            preamble: String::new(),
        },
    };
    let mut restored = Restored {
        omitted: engine.replace(replacement).await?,
        ..Restored::default()
    };
    let session = engine.connect_to(url.host, url.port).await?;
    accounts.finish(&*session, &mut restored).await;
    let omitted = restored.omitted;
    let checked = read_tables(engine, &*session).await?;
    Ok(Checked { omitted, ..checked })
}
