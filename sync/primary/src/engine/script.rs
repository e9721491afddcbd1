//! Backups of the URL's database, as an SQL script:
//!
//! ```text
//! -- Basic Agent dump 2 of ENGINE
//! -- the Definitions, as one line of JSON
//! the output of the engine's own dump program
//! -- End of the Basic Agent dump
//! ```
//!
//! Version 1 has no definitions. Its script for PostgreSQL creates the roles itself.

use std::fs::{DirBuilder, File};
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::PathBuf;

use basic_os::atomic;
use basic_sql::{Code, Error};
use serde::{Deserialize, Serialize};

use crate::engine::accounts::Account;
use crate::{Config, Result};

const VERSION: u32 = 2;
pub(crate) const TRAILER: &str = "\n-- End of the Basic Agent dump\n";
const LINE_BYTES_MAX: u64 = 64 << 20;

/// What the engine's dump of one database lacks.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Definitions {
    pub(crate) accounts: Vec<Account>,
    /// PostgreSQL's statements that create and configure the database: the text before and after its name.
    pub(crate) database: Vec<(String, String)>,
}

/// What replaces the database.
pub(crate) struct Replacement<'a> {
    /// The file, positioned at the engine's dump.
    pub(crate) script: File,
    /// The script's definitions, which version 1 lacks.
    pub(crate) wanted: Option<&'a Definitions>,
    pub(crate) current: &'a Definitions,
    pub(crate) saved: &'a SavedCopy,
}

/// The file that receives the database that a restore replaces.
pub(crate) struct SavedCopy {
    pub(crate) path: PathBuf,
    pub(crate) preamble: String,
}

/// Checks both ends of the script, and moves to the engine's dump.
pub(crate) fn read_preamble(config: &Config, script: &mut File) -> Result<Option<Definitions>> {
    let truncated = || {
        Error::new(Code::Invalid, "the backup's database is truncated").next("use another backup")
    };
    script.rewind()?;
    let mut lines = BufReader::new((&*script).take(LINE_BYTES_MAX));
    let mut first = Vec::new();
    let mut line = Vec::new();
    lines.read_until(b'\n', &mut first)?;
    let mut definitions = None;
    if first == header(config, VERSION).as_bytes() {
        lines.read_until(b'\n', &mut line)?;
        let json = line.strip_prefix(b"-- ").unwrap_or_default();
        definitions = Some(serde_json::from_slice(json).map_err(|_| truncated())?);
    } else if first != header(config, 1).as_bytes() {
        return Err(Error::new(
            Code::Invalid,
            "the backup is of another topology, engine or database name, or of a newer agent",
        )
        .next("restore it with the [database] settings that it was made with"));
    }
    let mut end = [0; TRAILER.len()];
    let read = (script.seek(SeekFrom::End(-(TRAILER.len() as i64))))
        .and_then(|_| script.read_exact(&mut end));
    if read.is_err() || end != TRAILER.as_bytes() {
        return Err(truncated());
    }
    script.seek(SeekFrom::Start((first.len() + line.len()) as u64))?;
    Ok(definitions)
}

impl SavedCopy {
    /// Makes the file durable with the dump that `write` appends, or leaves none.
    pub(crate) async fn write<F>(&self, write: impl FnOnce(File) -> F) -> Result<()>
    where
        F: Future<Output = Result<()>>,
    {
        let directory = self
            .path
            .parent()
            .ok_or_else(|| io::Error::other("no directory"))?;
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)?;
        let mut file =
            (File::options().write(true).create_new(true).mode(0o600)).open(&self.path)?;
        let writing = async {
            file.write_all(self.preamble.as_bytes())?;
            write(file.try_clone()?).await?;
            file.write_all(TRAILER.as_bytes())?;
            file.sync_all()?;
            Ok(atomic::sync_directory(directory)?)
        };
        let written: Result<()> = writing.await;
        written.inspect_err(|_| drop(std::fs::remove_file(&self.path)))
    }
}

pub(crate) fn has_tables() -> Error {
    Error::new(
        Code::Invalid,
        "a restore replaces the whole database, and this one has tables",
    )
    .next("use --all --force, or --as-new --delete-newer; the current database is saved to a file")
}

fn header(config: &Config, version: u32) -> String {
    let url = config.endpoint();
    if url.is_postgres {
        return format!("-- Basic Agent dump {version} of PostgreSQL\n");
    }
    // MySQL's dump names the database.
    let name = url.name;
    format!("-- Basic Agent dump {version} of the MySQL database {name:?}\n")
}

pub(crate) fn preamble(config: &Config, definitions: &Definitions) -> Result<String> {
    let json = serde_json::to_string(definitions)?;
    Ok(format!("{}-- {json}\n", header(config, VERSION)))
}
