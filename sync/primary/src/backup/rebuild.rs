//! Builds a lost PostgreSQL server's data directory from a continuous backup, without a dump in between.

use std::io::{self, PipeWriter, Write};
use std::process::Stdio;
use std::sync::Arc;
use std::thread::JoinHandle;

use basic_sql::{Code, Error};

use crate::backup::continuous;
use crate::data::directory::{Directory, Previous};
use crate::engine::log_stream::{self, Files, LogCursor};
use crate::engine::{self, Contents, Engine};
use crate::process::tool::Running;
use crate::{Config, Result};

/// Receives a stream of [`crate::Primary::write_log`], and unpacks its base copy meanwhile. A write blocks.
pub struct Rebuild {
    engine: Arc<dyn Engine>,
    staging: Directory,
    stream: PipeWriter,
    log: JoinHandle<io::Result<Files>>,
    tar: Running,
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
        let engine = engine::open(&Arc::new(config)).await?;
        if !matches!(engine.contents()?, Contents::Nothing) {
            return Err(Error::new(Code::Invalid, "the data directory is not empty"));
        }
        let staging = engine.directory().staging()?;
        staging.delete()?;
        staging.create()?;
        let data = staging.child("data");
        data.create()?;
        let (archive, mut base) = io::pipe()?;
        let (received, stream) = io::pipe()?;
        let tar = (log_stream::tar(&data)?.args(["-xf", "-"])).spawn(archive, Stdio::null())?;
        let logs = staging.clone();
        let unpack = move || log_stream::unpack(received, &logs, Some(&mut base));
        Ok(Some(Self {
            engine,
            staging,
            stream,
            log: std::thread::spawn(unpack),
            tar,
        }))
    }

    /// Replays the log up to `end`, and puts the result in place. Without `end`, the stream has failed, and the call only
    /// removes what was unpacked.
    ///
    /// # Errors
    /// If the stream cannot be unpacked, is of another version, or the replay fails.
    pub async fn finish(self, end: Option<&LogCursor>) -> Result<()> {
        drop(self.stream);
        let files = (self.log.join()).unwrap_or_else(|_| Err(io::Error::other("it has panicked")));
        let unpacked = self.tar.finish().await;
        let data = self.staging.child("data");
        let replaying = async {
            let Some(end) = end else {
                // A full disk shows as a broken pipe on the other side.
                let is_cause = |error: &io::Error| error.kind() != io::ErrorKind::UnexpectedEof;
                return files.err().filter(is_cause).map_or(Ok(()), |error| {
                    Err(unpacked.err().unwrap_or_else(|| error.into()))
                });
            };
            unpacked?;
            continuous::require_version(&*self.engine, end)?;
            self.engine.recover(&files?, end, &data).await?;
            // The restored data is no member of the new cluster yet.
            data.set_member(None)?;
            self.engine.directory().replace(&data, Previous::Redundant)
        };
        replaying.await.and(self.staging.delete())
    }
}

impl Write for Rebuild {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl std::fmt::Debug for Rebuild {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Rebuild({})", self.staging.path.display())
    }
}
