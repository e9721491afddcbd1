//! Copies a whole database with the engine's own tools, for backups. Blocking.
//!
//! Unlike the replicated rows, a dump holds every table, view, trigger and routine.

mod mysql;
mod postgres;
mod program;
mod sqlite;

use std::fs::File;
use std::io::Seek as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use basic_database_types::{DatabaseUrl, Omission};

pub(crate) use mysql::{FLOAT_COLUMNS, rounding};
pub use sqlite::{copy_sqlite, replace_sqlite};

use crate::Config;
use crate::engine::{self, Dialect, HasDialect, joined};
use crate::error::Result;

/// The names that a message lists.
const NAMES_MAX: usize = 100;

/// A dump, and what it lacks.
pub(crate) struct Dump {
    pub(crate) file: File,
    pub(crate) omitted: Vec<Omission>,
}

/// Whether a dump holds the contents of the agent's tables.
#[derive(Clone, Copy, PartialEq)]
enum Scope {
    Application,
    Everything,
}

/// Dumps the application's part of the database.
pub(crate) fn create(config: &Config) -> Result<Dump> {
    let (url, mut file) = (account(config), tempfile::tempfile_in(&config.directory)?);
    let mut omitted = Vec::new();
    match url.dialect() {
        Dialect::Sqlite => file = sqlite::dump(url.name.as_ref(), &config.directory)?,
        Dialect::Mysql => omitted = mysql::dump(url, Scope::Application, &file)?,
        Dialect::Postgres => postgres::dump(url, Scope::Application, &file)?,
    }
    file.rewind()?;
    Ok(Dump { file, omitted })
}

/// Replaces the database with a dump, or leaves it as it was. Capture triggers may remain without
/// the agent's tables. If the database `has_tables`, it is first saved to the returned file.
pub(crate) fn load(config: &Config, dump: &mut File, has_tables: bool) -> Result<Option<PathBuf>> {
    let url = account(config);
    let extension = match url.dialect() {
        Dialect::Sqlite => "sqlite",
        _ => "sql",
    };
    let saved = has_tables.then(|| saved_path(&config.directory, extension));
    let mut before = match &saved {
        Some(path) => create_private(path)?,
        None => tempfile::tempfile_in(&config.directory)?,
    };
    dump.rewind()?;
    let loaded = match url.dialect() {
        Dialect::Sqlite => sqlite::load(url.name.as_ref(), dump, &mut before, &config.directory),
        Dialect::Mysql => mysql::load(url, dump, &mut before),
        Dialect::Postgres => postgres::load(url, dump, has_tables.then_some(&before)),
    };
    if let Some(path) = &saved
        && before.metadata()?.len() == 0
    {
        std::fs::remove_file(path)?;
    }
    loaded.map(|()| saved)
}

/// Lists names for a message.
pub(crate) fn listed(names: &[String]) -> String {
    let list = joined(names.iter().take(NAMES_MAX), ", ", Clone::clone);
    match names.len().saturating_sub(NAMES_MAX) {
        0 => list,
        more => format!("{list} and {more} more"),
    }
}

/// The account with the most privileges.
fn account(config: &Config) -> &DatabaseUrl {
    config.install_url.as_ref().unwrap_or(&config.url)
}

fn saved_path(directory: &Path, extension: &str) -> PathBuf {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    directory.join(format!("before-restore-{}.{extension}", now.as_micros()))
}

fn create_private(path: &Path) -> std::io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true).create_new(true);
    options.mode(0o600).open(path)
}

/// The result of a query for one value.
fn ask(url: &DatabaseUrl, sql: &str) -> Result<String> {
    Ok(engine::connect(url)?.scalar(sql, &[])?.text())
}
