//! Sends the database, the files and Redis of a backup to the agent.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read as _, Seek as _};
use std::path::Path;
use std::time::Instant;

use basic_agent_cluster::client::{Client, Target};
use basic_agent_cluster::console::Console;
use basic_agent_config::Printable;
use basic_agent_types::restore::RedisRestored;
use basic_agent_types::{Attribution, BACKUP_TYPE};
use basic_directories::FilesRestored;
use basic_sync::backup::{BackupError, BackupKey, Frame};
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::file::{ArchiveError, Source};
use crate::{DATABASE_TIMEOUT, Error};

const CHUNK_BYTES: u64 = 256 << 10;

/// A verified backup, and the agent that receives it.
pub(super) struct Attachments<'a> {
    pub(super) file: &'a Path,
    pub(super) key: Option<&'a BackupKey>,
    pub(super) words: &'a Attribution,
    pub(super) client: &'a Client,
}

/// The agent that receives a dump or an archive as a plain file.
pub(super) struct Uploads<'a> {
    pub(super) words: &'a Attribution,
    pub(super) client: &'a Client,
}

/// What a restore did apart from the documents.
#[derive(Debug, Default)]
pub struct Report {
    pub database: Option<basic_database_types::Restored>,
    /// The further servers, by name.
    pub databases: BTreeMap<String, basic_database_types::Restored>,
    pub files: Option<FilesRestored>,
    pub redis: Option<RedisRestored>,
    /// What was not restored, in words.
    pub omitted: Vec<String>,
    /// An empty database could not be filled.
    pub has_failed: bool,
    /// A part of the backup is among `omitted`, and the operator has not chosen that.
    pub has_skipped: bool,
}

/// The route of an `action` on `[database]`, or on the named further server.
pub(super) fn database_route(name: Option<&str>, action: &str) -> Target {
    match name {
        Some(name) => Target::new("/v1/databases").segment(name).segment(action),
        None => Target::new("/v1/database").segment(action),
    }
}

impl Attachments<'_> {
    /// Restores the further server whose dump has this index.
    pub(super) async fn further_database(
        &self,
        index: usize,
        name: &str,
        all: bool,
        delete_newer: bool,
    ) -> Result<basic_database_types::Restored, Error> {
        let target = database_route(Some(name), "restore")
            .parameter("delete_newer", &delete_newer.to_string())
            .optional("all", all.then_some("true"));
        self.upload(target, |frame| frame.further_dump(index)).await
    }

    pub(super) async fn database(
        &self,
        all: bool,
        delete_newer: bool,
    ) -> Result<basic_database_types::Restored, Error> {
        let target = Target::new("/v1/database/restore")
            .parameter("delete_newer", &delete_newer.to_string())
            .optional("all", all.then_some("true"));
        self.upload(target, Frame::attachment).await
    }

    pub(super) async fn files(&self, overwrite: bool) -> Result<FilesRestored, Error> {
        let target = Target::new("/v1/directories/restore");
        let target = target.parameter("overwrite", &overwrite.to_string());
        self.upload(target, Frame::files).await
    }

    pub(super) async fn redis(
        &self,
        all: bool,
        delete_newer: bool,
    ) -> Result<RedisRestored, Error> {
        let target = Target::new("/v1/redis/restore")
            .parameter("delete_newer", &delete_newer.to_string())
            .parameter("all", &all.to_string());
        self.upload(target, Frame::redis).await
    }

    async fn upload<T: DeserializeOwned>(
        &self,
        target: Target,
        chunk_of: impl Fn(&Frame) -> Result<Option<Vec<u8>>, BackupError>,
    ) -> Result<T, Error> {
        let words = self.words;
        let client = self.client;
        let mut source = Source::open(self.file, self.key)?;
        let next = || {
            while let Some(piece) = source.next_piece()? {
                if let Some(chunk) = chunk_of(&piece.frame).map_err(ArchiveError::Stream)? {
                    return Ok(Some(chunk));
                }
            }
            Ok(None)
        };
        Uploads { words, client }.send(target, next).await
    }
}

impl Uploads<'_> {
    /// Saves and replaces the database of `[database]`, or of the named further server.
    pub(super) async fn database(
        &self,
        name: Option<&str>,
        dump: File,
    ) -> Result<basic_database_types::Restored, Error> {
        let target = database_route(name, "restore").parameter("delete_newer", "true");
        self.send_file(target, dump).await
    }

    pub(super) async fn files(&self, archive: File) -> Result<FilesRestored, Error> {
        let target = Target::new("/v1/directories/restore").parameter("overwrite", "true");
        self.send_file(target, archive).await
    }

    /// Like [`Uploads::files`], but files that were added since `began` stay.
    pub(super) async fn files_as_of(
        &self,
        archive: File,
        began: Instant,
    ) -> Result<FilesRestored, Error> {
        let target = Target::new("/v1/directories/restore")
            .parameter("overwrite", "true")
            .parameter("elapsed_ms", &began.elapsed().as_millis().to_string());
        self.send_file(target, archive).await
    }

    /// Saves and replaces the data in Redis.
    pub(super) async fn redis(&self, snapshot: File) -> Result<RedisRestored, Error> {
        let target = Target::new("/v1/redis/restore").parameter("delete_newer", "true");
        self.send_file(target, snapshot).await
    }

    async fn send_file<T: DeserializeOwned>(
        &self,
        target: Target,
        mut file: File,
    ) -> Result<T, Error> {
        let unreadable = |error| Error::Failed(Box::new(error));
        file.rewind().map_err(unreadable)?;
        let next = || {
            let mut chunk = Vec::new();
            let read = (&file).take(CHUNK_BYTES).read_to_end(&mut chunk);
            Ok((read.map_err(unreadable)? > 0).then_some(chunk))
        };
        self.send(target, next).await
    }

    async fn send<T: DeserializeOwned>(
        &self,
        target: Target,
        mut next: impl FnMut() -> Result<Option<Vec<u8>>, Error>,
    ) -> Result<T, Error> {
        let client = self.client;
        let target = target
            .optional("by", self.words.by.as_deref())
            .optional("why", self.words.why.as_deref());
        let (chunks, body) = mpsc::channel(2);
        let send = async move {
            while let Some(chunk) = next()? {
                // If the connection ends, the response says why.
                if chunks.send(chunk.into()).await.is_err() {
                    break;
                }
            }
            Ok::<_, Error>(())
        };
        let upload = async {
            let response =
                timeout(DATABASE_TIMEOUT, client.upload(target, BACKUP_TYPE, body)).await;
            Ok(response
                .map_err(|_| client.gave_up(DATABASE_TIMEOUT))??
                .json()?)
        };
        Ok(tokio::try_join!(send, upload)?.1)
    }
}

impl Report {
    /// Notes the result, and prints at once where the old database is, in case a later step fails.
    pub(super) fn note_database(
        &mut self,
        mut restored: basic_database_types::Restored,
        output: &mut dyn Console,
    ) {
        self.note_outcome(&mut restored, output);
        self.database = Some(restored);
    }

    /// Like [`Report::note_database`], for a further server.
    pub(super) fn note_further(
        &mut self,
        name: &str,
        mut restored: basic_database_types::Restored,
        output: &mut dyn Console,
    ) {
        let tables = restored.tables.len();
        output.remark(&format!(
            "database {}: {tables} tables restored",
            Printable::plain(name)
        ));
        self.note_outcome(&mut restored, output);
        self.databases.insert(name.to_owned(), restored);
    }

    fn note_outcome(
        &mut self,
        restored: &mut basic_database_types::Restored,
        output: &mut dyn Console,
    ) {
        for path in restored.saved.iter().chain(&restored.also_saved) {
            saved(path, output);
        }
        if !restored.accounts.is_empty() {
            let names = restored.accounts.join(", ");
            output.remark(&format!(
                "database accounts created: {}",
                Printable::plain(&names)
            ));
        }
        self.has_skipped |= restored.is_incomplete;
        self.omitted.append(&mut restored.omitted);
    }

    pub(super) fn note_files(&mut self, files: FilesRestored, output: &mut dyn Console) {
        output.remark(&format!(
            "directories: {} files restored, {} unchanged, {} changed or deleted since and left so, {} failed",
            files.restored, files.unchanged, files.superseded, files.failed
        ));
        for failure in &files.failures {
            output.remark(&Printable::plain(failure).to_string());
        }
        for name in &files.not_rolled_back {
            output.remark(&format!(
                "the directory {} keeps its newer files, because the web server uses its certificates",
                Printable::plain(name)
            ));
        }
        files.saved.iter().for_each(|path| saved(path, output));
        self.files = Some(files);
    }

    pub(super) fn note_redis(&mut self, redis: RedisRestored, output: &mut dyn Console) {
        output.remark(&format!("Redis: {} keys restored", redis.keys));
        if let Some(path) = &redis.saved {
            output.remark(&format!(
                "the previous data in Redis was saved to {}",
                Printable::plain(&path.to_string_lossy())
            ));
        }
        self.redis = Some(redis);
    }

    /// Whether the restore has done all that it was asked to.
    pub fn is_complete(&self) -> bool {
        self.has_succeeded() && !self.has_skipped
    }

    /// Whether every part that was attempted has succeeded. A recovery that went by more would be undone as a whole.
    pub(super) fn has_succeeded(&self) -> bool {
        !self.has_failed && self.files.as_ref().is_none_or(|files| files.failed == 0)
    }
}

fn saved(path: &Path, output: &mut dyn Console) {
    output.remark(&format!(
        "the replaced database was saved to {}",
        Printable::plain(&path.to_string_lossy())
    ));
}
