//! The released ways to replay a continuous backup, on top of [`Replay`].

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use basic_sql::{Code, Error};
use parking_lot::Mutex;

use super::replay::Replay;
use crate::engine::log_stream::LogCursor;
use crate::engine::{self, Contents};
use crate::{Config, Result};

/// The database as it was at the end of a stream.
#[derive(Debug, Default)]
pub struct Replayed {
    /// What a restore of the database takes: an SQL script, or SQLite's file.
    pub database: Option<PathBuf>,
    /// Copies of the SQLite files in the app's directories, by a directory's name, a slash and a path.
    pub sqlite_files: BTreeMap<String, PathBuf>,
    /// What the replayed database lacks, in words.
    pub omitted: Vec<String>,
}

/// Receives a stream of [`crate::Primary::write_log`], and unpacks its base copy meanwhile. A write blocks.
#[derive(Debug)]
pub struct Rebuild(Mutex<Replay>);

/// Replays a stream of [`crate::Primary::write_log`] that ends at `end`, in the empty directory `scratch`. A server's
/// log is replayed by a second server there, whose user must be able to reach that directory. The call does blocking IO.
///
/// # Errors
/// If the stream is corrupt or of another engine than `config`, or the replay fails.
pub async fn replay(
    config: Option<Config>,
    mut stream: impl Read,
    end: &LogCursor,
    scratch: &Path,
) -> Result<Replayed> {
    let config = config.filter(|_| !end.engine.is_empty());
    let mut replay = Replay::inside(config, scratch).await?;
    replay.require_fit(end)?;
    io::copy(&mut stream, &mut replay)?;
    replay.complete(end).await?;
    let mut replayed = Replayed::default();
    for (number, (name, path)) in replay.sqlite_files().into_iter().enumerate() {
        let kept = scratch.join(format!("sqlite-{number}"));
        std::fs::rename(path, &kept)?;
        replayed.sqlite_files.insert(name, kept);
    }
    replayed.database = replayed.sqlite_files.remove("");
    if replay.has_server() {
        let path = scratch.join("database.sql");
        replayed.omitted = replay.dump(&path).await?;
        replayed.database = Some(path);
    }
    Ok(replayed)
}

impl Rebuild {
    /// Returns `None` for other engines than PostgreSQL. The server's directory must be empty or missing.
    ///
    /// # Errors
    /// If the directory is not empty, or the server is not installed.
    pub async fn begin(config: Config) -> Result<Option<Self>> {
        if !config.has_server() || !config.endpoint().is_postgres {
            return Ok(None);
        }
        if engine::open(&Arc::new(config.clone())).await?.contents()? != Contents::Nothing {
            return Err(Error::new(Code::Invalid, "the data directory is not empty"));
        }
        Ok(Some(Self(Mutex::new(Replay::beside(config).await?))))
    }

    /// Replays the log up to `end`, and puts the result in place. Without `end`, the stream has failed, and the call only
    /// removes what was unpacked.
    ///
    /// # Errors
    /// If the stream cannot be unpacked, is of another version, or the replay fails.
    pub async fn finish(self, end: Option<&LogCursor>) -> Result<()> {
        let mut replay = self.0.into_inner();
        let Some(end) = end else {
            return Ok(());
        };
        replay.complete(end).await?;
        replay.install().await
    }
}

impl Write for Rebuild {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.get_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
