//! Receives a request body before an endpoint is chosen, so that a slow client occupies no worker of the app.
//!
//! A short body stays in memory, and a longer one goes to a file without a name, which no crash can leave behind.
//! When the disk, its quota or a budget is exhausted, the request is forwarded with what has arrived, and the rest
//! is streamed. So buffering never rejects a request.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::io::AsyncRead;
use tokio::task::spawn_blocking;

use super::buffer::{Buffer, LARGE};
use super::problem::Failure;
use super::request::Payload;
use super::timeouts::{Lane, Timers};
use super::upload::read_body;
use super::worker::Worker;
use crate::resources::{Claim, ResourceBudget, Share};

/// How much is written to the file or read from it at once. A shorter body needs no file.
const PIECE: usize = 48 * 1024;

/// The disk space for request bodies.
#[derive(Debug)]
pub struct Spool {
    directory: PathBuf,
    bytes_max: u64,
    has_space: fn(&Path) -> bool,
    used: AtomicU64,
}

impl Spool {
    /// The files in `directory` take `bytes_max` in all, and grow only while `has_space` holds for it.
    pub fn new(directory: PathBuf, bytes_max: u64, has_space: fn(&Path) -> bool) -> Self {
        Self {
            directory,
            bytes_max,
            has_space,
            used: AtomicU64::new(0),
        }
    }
}

/// The part of a body that has been received ahead: first the file, and then the buffer.
pub(super) struct Spooled {
    spool: Arc<Spool>,
    file: Option<Arc<File>>,
    /// The bytes in the file.
    length: u64,
    /// The bytes that have been read back.
    position: u64,
    /// The state of the body after the last byte received.
    pub(super) payload: Payload,
    pub(super) buffer: Buffer,
    memory: Claim<Arc<ResourceBudget>>,
    descriptor: Claim<Arc<ResourceBudget>>,
}

impl Spooled {
    /// Receives the rest of the body that `payload` has begun.
    pub(super) async fn receive(
        worker: &Worker,
        spool: &Arc<Spool>,
        timers: &Timers,
        client: &mut (impl AsyncRead + Unpin),
        payload: &Payload,
    ) -> Result<Box<Self>, Failure> {
        let mut this = Box::new(Self {
            spool: Arc::clone(spool),
            file: None,
            length: 0,
            position: 0,
            payload: payload.rest(),
            buffer: worker.buffers.large(),
            memory: Claim::memory(Arc::clone(&worker.resources)),
            descriptor: Claim::descriptors(Arc::clone(&worker.resources)),
        });
        if !this.memory.resize(LARGE, Share::NewRequest) {
            return Ok(this);
        }
        let timeouts = &worker.timeouts();
        while !this.payload.is_whole() {
            if this.buffer.len() >= PIECE {
                let storing = Box::pin(this.store());
                let stored = timers.within(Lane::Request, timeouts.body_idle, storing);
                if !matches!(stored.await, Ok(Ok(()))) {
                    break;
                }
            }
            read_body(
                timers,
                timeouts,
                client,
                &mut this.payload,
                &mut this.buffer,
            )
            .await?;
        }
        Ok(this)
    }

    /// The next piece of the file; empty at its end.
    pub(super) async fn read(&mut self) -> io::Result<Vec<u8>> {
        let position = self.position;
        let left = usize::try_from(self.length - position).unwrap_or(PIECE);
        let Some(file) = self.file.clone().filter(|_| left > 0) else {
            return Ok(Vec::new());
        };
        let mut piece = vec![0; left.min(PIECE)];
        self.position += piece.len() as u64;
        spawn_blocking(move || file.read_exact_at(&mut piece, position).map(|()| piece)).await?
    }

    /// Moves the buffer's bytes to the file. After an error or a cancellation they are still in the buffer.
    async fn store(&mut self) -> io::Result<()> {
        let piece = self.payload.ready(&self.buffer).to_vec();
        let bytes = piece.len() as u64;
        let is_within = self.spool.used.load(Ordering::Relaxed) + bytes <= self.spool.bytes_max;
        if !is_within || !self.descriptor.resize(1, Share::NewRequest) {
            return Err(io::ErrorKind::QuotaExceeded.into());
        }
        let spool = Arc::clone(&self.spool);
        let file = self.file.clone();
        let offset = self.length;
        let writing = spawn_blocking(move || -> io::Result<Arc<File>> {
            if !(spool.has_space)(&spool.directory) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            let file = match file {
                Some(file) => file,
                None => Arc::new(tempfile::tempfile_in(&spool.directory)?),
            };
            file.write_all_at(&piece, offset)?;
            Ok(file)
        });
        self.file = Some(writing.await??);
        self.length += bytes;
        self.spool.used.fetch_add(bytes, Ordering::Relaxed);
        self.payload.sent(&mut self.buffer);
        Ok(())
    }
}

impl Drop for Spooled {
    fn drop(&mut self) {
        self.spool.used.fetch_sub(self.length, Ordering::Relaxed);
    }
}
