//! Reads the changes of the database and the files once a second, and cuts them into pieces. It blocks its thread.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use basic_directories::FeedCursor;
use basic_primary::LogCursor;
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::sleep;

use super::pieces::{MARK_DISTANCE_MAX, Span};
use super::{Continuous, now, other};
use crate::storage::Result;

pub(super) const PIECE_BYTES: usize = 4 << 20;
/// A piece is complete after this many marks.
const PIECE_MARKS: usize = 3;
/// Pieces wait in memory while the storage is slow. Beyond this, the changes wait in the server's log.
const QUEUE_BYTES: usize = 32 << 20;
/// Small pieces count as this much, which bounds their number.
const QUEUED_BYTES_MIN: usize = 16 << 10;
const QUEUE_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A round begins this many milliseconds into each second, so that its mark is just before the next.
const ROUND_OFFSET: i64 = 800;
/// A longer round gets no mark, because its first part is from well before its end.
const ROUND_MAX: Duration = Duration::from_secs(3);
const LEVEL: i32 = 1;

pub(super) const DATABASE: u8 = 1;
pub(super) const FILES: u8 = 2;
pub(super) const MARK: u8 = 3;

/// The frames before it hold all that was acknowledged before `began`, and nothing from after `time`.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Mark {
    pub(super) began: Option<i64>,
    pub(super) time: i64,
    pub(super) database: LogCursor,
    /// `None` without directories.
    pub(super) files: Option<FeedCursor>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) omits_redis: bool,
}

/// A piece that waits for its upload.
pub(super) struct Queued {
    pub(super) packed: Vec<u8>,
    pub(super) marks: Option<Span>,
    _space: OwnedSemaphorePermit,
}

/// Collects frames into pieces.
pub(super) struct Cutter {
    frames: Vec<u8>,
    /// The time of each mark in `frames`, and where it ends.
    marks: Vec<(i64, usize)>,
    /// The kind of frame that a write produces.
    kind: u8,
    space: Arc<Semaphore>,
    queue: mpsc::UnboundedSender<Queued>,
}

impl Continuous {
    /// Continues after `last`, or begins with a base copy. Returns `Ok` once the log has a gap.
    pub(super) async fn capture(&self, last: Option<Mark>, to: &mut Cutter) -> Result<()> {
        let (mut database, mut files) = match last {
            Some(mark) => (Some(mark.database), mark.files.unwrap_or_default()),
            None => (None, FeedCursor::default()),
        };
        loop {
            let began = now();
            let round = Instant::now();
            let is_base = database.is_none();
            to.kind = DATABASE;
            let written = self.primary.write_log(database.as_ref(), to).await;
            let Some(cursor) = written.map_err(other)? else {
                return Ok(());
            };
            database = Some(cursor.clone());
            if let Some(directories) = &self.directories {
                to.kind = FILES;
                directories.write_changes(&mut files, &mut *to)?;
            }
            // A base copy is consistent only with the log that was written meanwhile.
            if is_base || round.elapsed() > ROUND_MAX {
                continue;
            }
            to.mark(&Mark {
                omits_redis: self.has_redis.load(Ordering::Relaxed),
                began: Some(began),
                time: now() + 1,
                database: cursor,
                files: self.directories.as_ref().map(|_| files.clone()),
            })?;
            let delay = 1000 - (now() - ROUND_OFFSET).rem_euclid(1000);
            sleep(Duration::from_millis(delay.unsigned_abs())).await;
        }
    }
}

impl Cutter {
    pub(super) fn new() -> (Self, mpsc::UnboundedReceiver<Queued>) {
        let (queue, pieces) = mpsc::unbounded_channel();
        let cutter = Self {
            frames: Vec::new(),
            marks: Vec::new(),
            kind: DATABASE,
            space: Arc::new(Semaphore::new(QUEUE_BYTES)),
            queue,
        };
        (cutter, pieces)
    }

    /// Makes a piece of the frames up to the last mark, if there is one.
    pub(super) fn cut_at_mark(&mut self) -> io::Result<()> {
        let marks = std::mem::take(&mut self.marks);
        match marks.first().zip(marks.last()) {
            Some((&(from, _), &(until, end))) => self.cut(end, Some(Span { from, until })),
            None => Ok(()),
        }
    }

    fn mark(&mut self, mark: &Mark) -> io::Result<()> {
        // The piece's name must not hide a gap, or a clock that was set back.
        let is_near = |(last, _): &(i64, _)| (0..=MARK_DISTANCE_MAX).contains(&(mark.time - last));
        if !self.marks.last().is_none_or(is_near) {
            self.cut_at_mark()?;
        }
        self.frame(MARK, &serde_json::to_vec(mark)?)?;
        self.marks.push((mark.time, self.frames.len()));
        if self.marks.len() < PIECE_MARKS {
            Ok(())
        } else {
            self.cut_at_mark()
        }
    }

    fn frame(&mut self, kind: u8, content: &[u8]) -> io::Result<()> {
        let length = u32::try_from(content.len()).map_err(io::Error::other)?;
        self.frames.push(kind);
        self.frames.extend_from_slice(&length.to_be_bytes());
        self.frames.extend_from_slice(content);
        Ok(())
    }

    fn cut(&mut self, end: usize, marks: Option<Span>) -> io::Result<()> {
        let mut packed = zstd::bulk::compress(&self.frames[..end], LEVEL)?;
        packed.shrink_to_fit();
        self.frames.drain(..end);
        let bytes = u32::try_from(packed.len().max(QUEUED_BYTES_MIN)).map_err(io::Error::other)?;
        while !self.queue.is_closed() {
            if let Ok(_space) = self.space.clone().try_acquire_many_owned(bytes) {
                let piece = Queued {
                    packed,
                    marks,
                    _space,
                };
                return (self.queue.send(piece)).map_err(|_| io::ErrorKind::BrokenPipe.into());
            }
            std::thread::sleep(QUEUE_POLL_INTERVAL);
        }
        Err(io::ErrorKind::BrokenPipe.into())
    }
}

impl Write for Cutter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.frames.len() >= PIECE_BYTES {
            if self.marks.is_empty() {
                self.cut(self.frames.len(), None)?;
            } else {
                self.cut_at_mark()?;
            }
        }
        let bytes = &bytes[..bytes.len().min(PIECE_BYTES)];
        self.frame(self.kind, bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The kind and the content of each frame of a piece. `None` if it is malformed.
pub(super) fn frames(mut piece: &[u8]) -> Option<Vec<(u8, &[u8])>> {
    let mut frames = Vec::new();
    while !piece.is_empty() {
        let ([kind, length @ ..], rest) = piece.split_first_chunk::<5>()?;
        let (content, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        frames.push((*kind, content));
        piece = rest;
    }
    Some(frames)
}
