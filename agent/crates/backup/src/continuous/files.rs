//! The files' part of a chain's stream.
//!
//! A thread collects the changes into a batch, and uploads their chunks. The batch enters the stream once it is complete.
//! Meanwhile the database's log and the marks go on, and each mark says how old its files are.

use std::io::{self, Seek as _};
use std::time::Duration;

use basic_directories::{Directories, FeedCursor, Growth};
use tempfile::SpooledTempFile;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::warn;

use super::capture::{Cutter, Mark};
use super::uploader::Uploader;
use super::{Continuous, Part, now};
use crate::storage::Result;

/// How long a mark waits for a new batch, so that usually it has the files of its own second.
const WAIT_MAX: Duration = Duration::from_millis(1500);
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// A larger batch goes to a temporary file.
const BATCH_MEMORY_BYTES: usize = 8 << 20;

pub(super) struct Files<'a> {
    continuous: &'a Continuous,
    /// Where the stream ends.
    cursor: FeedCursor,
    /// The stream has all changes before this time. `None` until it has every file.
    complete_at: Option<i64>,
    /// `None` while it is in `running`.
    worker: Option<Worker>,
    running: Option<JoinHandle<(Worker, Result<Batch>)>>,
    retry_at: Instant,
    _stop: DropGuard,
}

struct Worker {
    directories: Directories,
    uploader: Uploader,
    growth: Growth,
}

struct Batch {
    began: i64,
    stream: SpooledTempFile,
    cursor: FeedCursor,
}

impl<'a> Files<'a> {
    /// Continues after the mark `last`. `None` without directories.
    pub(super) fn new(
        continuous: &'a Continuous,
        chain: &str,
        last: Option<&Mark>,
    ) -> Option<Self> {
        let directories = continuous.directories.as_ref()?;
        let last = last.filter(|mark| mark.files.is_some());
        let stop = CancellationToken::new();
        let worker = Worker {
            directories: directories.clone(),
            uploader: Uploader::new(continuous.place.clone(), chain, stop.clone()),
            growth: Growth::default(),
        };
        Some(Self {
            continuous,
            cursor: last.and_then(|it| it.files.clone()).unwrap_or_default(),
            complete_at: last.map(|it| it.files_at.or(it.began).unwrap_or(it.time)),
            worker: Some(worker),
            running: None,
            retry_at: Instant::now(),
            _stop: stop.drop_guard(),
        })
    }

    /// Adds a batch to the stream, if one is complete in time.
    pub(super) async fn write(&mut self, to: &mut Cutter) -> Result<()> {
        let continuous = self.continuous;
        let mut wait = Duration::ZERO;
        let is_due = Instant::now() >= self.retry_at;
        if let Some(mut worker) = self.worker.take_if(|_| is_due) {
            let cursor = self.cursor.clone();
            self.running = Some(spawn_blocking(move || {
                let batch = worker.collect(cursor);
                (worker, batch)
            }));
            wait = WAIT_MAX;
        }
        let Some(running) = &mut self.running else {
            return Ok(());
        };
        let Ok(finished) = timeout(wait, running).await else {
            let cause = "changed files are still being uploaded".to_owned();
            continuous.note_lag(Part::Files, Some(cause));
            return Ok(());
        };
        self.running = None;
        let (worker, batch) = finished.map_err(io::Error::from)?;
        self.worker = Some(worker);
        match batch {
            Ok(mut batch) => {
                io::copy(&mut batch.stream, to)?;
                self.cursor = batch.cursor;
                self.complete_at = Some(batch.began);
                continuous.note_lag(Part::Files, None);
            }
            Err(error) if self.complete_at.is_none() => return Err(error),
            Err(error) => {
                warn!(%error, "the continuous backup cannot store the changed files");
                continuous.note_lag(Part::Files, Some(error.to_string()));
                self.retry_at = Instant::now() + RETRY_INTERVAL;
            }
        }
        Ok(())
    }

    /// Enters the files in a mark. Returns false if the stream lacks some of them altogether, so that there must be none.
    pub(super) fn describe(&self, mark: &mut Mark) -> bool {
        let Some(complete_at) = self.complete_at else {
            return false;
        };
        mark.files = Some(self.cursor.clone());
        mark.date_files(complete_at);
        true
    }
}

impl Worker {
    /// Blocks.
    fn collect(&mut self, mut cursor: FeedCursor) -> Result<Batch> {
        // After a failure, the stream lacks what this remembers.
        let mut growth = std::mem::take(&mut self.growth);
        let mut stream = SpooledTempFile::new(BATCH_MEMORY_BYTES);
        self.uploader.begin()?;
        let began = now();
        let uploader = &mut self.uploader;
        (self.directories).write_references(&mut cursor, &mut growth, uploader, &mut stream)?;
        self.uploader.commit()?;
        stream.rewind()?;
        self.growth = growth;
        Ok(Batch {
            began,
            stream,
            cursor,
        })
    }
}
