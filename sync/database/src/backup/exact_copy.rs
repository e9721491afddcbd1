//! Takes and restores the copy of a server's files that a backup has if its dump is inexact.
//!
//! The copy is always the writer's, because a standby's files differ: its events are disabled, for example.

use std::fs::File;
use std::io::{self, Seek as _};

use basic_database_types::{Code, Error, Restored, Stream};
use basic_writer::frame::{read, write};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::oneshot;

use super::replay::Replay;
use crate::data::directory::Directory;
use crate::engine::script::{ExactCopy, Script, temporary_file};
use crate::engine::{Engine, Session, whole_server};
use crate::relay::peers::Purpose;
use crate::{Primary, Result};

impl Primary {
    /// Appends the writer's copy to `file`.
    pub(super) async fn fetch_copy(&self, file: File) -> Result<()> {
        if self.is_open_writer() {
            return self.write_copy(file).await;
        }
        let writer = self.view().report().writer;
        let writer = writer.ok_or_else(|| Error::new(Code::NoWriter, "there is no writer"))?;
        let mut stream = self.open(&writer, Purpose::ExactCopy).await?;
        let length: Result<u64> = read(&mut stream).await?;
        let length = length?;
        let mut file = tokio::fs::File::from_std(file);
        let copied = tokio::io::copy(&mut stream.take(length), &mut file).await;
        // A write that is still under way would land in the next part of the backup.
        file.flush().await?;
        if copied? < length {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        Ok(())
    }

    /// Responds to [`Purpose::ExactCopy`].
    pub(crate) async fn send_copy(&self, mut stream: Box<dyn Stream>) -> io::Result<()> {
        let mut file = temporary_file(&self.0.config.directory)?;
        if let Err(error) = self.write_copy(file.try_clone()?).await {
            return write(&mut stream, &Err::<u64, _>(error)).await;
        }
        write(&mut stream, &Ok::<_, Error>(file.metadata()?.len())).await?;
        file.rewind()?;
        tokio::io::copy(&mut tokio::fs::File::from_std(file), &mut stream).await?;
        stream.shutdown().await
    }

    /// Replaces the server's data directory with the copy, as a rollback to a time does.
    pub(super) async fn restore_copy(&self, copy: ExactCopy, has_data: bool) -> Result<Restored> {
        let config = (*self.0.config).clone();
        let preparing = on_own_thread(async move || {
            let mut replay = Replay::beside(config).await?;
            replay.load_copy(copy).await?;
            let restored = replay.prepare_rollback().await?;
            Ok((replay, restored))
        });
        let (replay, mut restored) = preparing.await.map_err(|error| {
            error.next("correct that, and repeat the restore; the database is as it was")
        })?;
        let old = self.roll_back(replay.id()).await?;
        let is_deleted = !has_data && Directory::open(&old).and_then(|old| old.delete()).is_ok();
        restored.saved = (!is_deleted).then_some(old);
        Ok(restored)
    }

    async fn write_copy(&self, mut file: File) -> Result<()> {
        let server = {
            let view = self.view();
            view.local.engine.clone().zip(view.local.port)
        };
        let stopped = || Error::new(Code::Connection, "the database server does not run");
        let (engine, port) = server.ok_or_else(stopped)?;
        let server = whole_server(&self.0.config, &*engine).await?;
        on_own_thread(async move || server.write_copy(port, &mut file).await).await
    }
}

/// Why this node can never use the copy.
pub(super) fn obstacle(copy: &ExactCopy, engine: &dyn Engine) -> Option<String> {
    if copy.engine != engine.version() {
        return Some(format!("they need {}", copy.engine));
    }
    let staging = engine.directory().staging();
    staging.err().map(|error| error.message)
}

/// Fails if the server has a database that the script lacks, because the copy replaces all of them.
pub(super) async fn require_no_newer(
    script: &Script,
    own: &str,
    session: &dyn Session,
) -> Result<()> {
    let mut newer = session.used_databases().await?;
    newer.retain(|name| name != own && script.others.iter().all(|other| other.name != *name));
    if newer.is_empty() {
        return Ok(());
    }
    let message = format!(
        "this backup replaces the whole server, and lacks its databases {}",
        Vec::from_iter(newer).join(", ")
    );
    Err(Error::new(Code::Invalid, message)
        .next("dump and drop those, repeat the restore, and load them again; nothing was changed"))
}

/// Runs work that does blocking IO, or starts a scratch server. Dropping the future cancels it.
async fn on_own_thread<T: Send + 'static>(
    work: impl AsyncFnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let (mut sender, outcome) = oneshot::channel();
    let runtime = tokio::runtime::Builder::new_current_thread;
    let thread = std::thread::Builder::new().name("database copy".to_owned());
    thread.spawn(move || {
        let outcome = runtime().enable_all().build().map(|runtime| {
            runtime.block_on(async {
                tokio::select! {
                    outcome = work() => outcome,
                    () = sender.closed() => Err(Error::new(Code::Other, "cancelled")),
                }
            })
        });
        // The caller may have stopped waiting.
        let _ = sender.send(outcome);
    })?;
    outcome.await.map_err(io::Error::other)??
}
