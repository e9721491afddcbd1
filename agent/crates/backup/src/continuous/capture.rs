//! Reads the changes of the database and the files once a second, and cuts them into pieces. It blocks its thread.

use std::io::{self, Write};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_database::LogCursor;
use basic_directories::FeedCursor;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout;

use super::files::Files;
use super::pieces::{MARK_DISTANCE_MAX, Span};
use super::{Continuous, now, other};
use crate::storage::Result;

pub(super) const PIECE_BYTES: usize = 4 << 20;
/// A piece is complete this long after its first change.
const BUSY_INTERVAL: Duration = Duration::from_secs(3);
/// Without a change, it only proves that there was none, and is complete after this long.
pub(crate) const IDLE_INTERVAL: Duration = Duration::from_secs(15);
/// Marks are a second apart, give or take this.
const JITTER: Duration = Duration::from_millis(500);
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
    /// The files are only as of this earlier time, because their changes were still being uploaded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) files_at: Option<i64>,
    /// The scheduled backups that had begun by now, although they are dated later.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) misdated_backups: Vec<Timestamp>,
    /// The site has stopped cleanly, and the storage has all its writes, files and Redis.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_end: bool,
    /// The id of the agent's run, and for how long that had lasted.
    #[serde(default)]
    run: u64,
    #[serde(default)]
    uptime: Duration,
}

impl Mark {
    /// Whether one agent has written it after `other`.
    pub(super) fn follows(&self, other: &Self) -> bool {
        self.run == other.run && self.uptime > other.uptime
    }

    /// Records that the stream has all changes to files before `complete_at`.
    pub(super) fn date_files(&mut self, complete_at: i64) {
        let is_near = self.time - complete_at <= MARK_DISTANCE_MAX;
        // The database of this round may refer to files that an earlier round's batch lacks, however short the delay.
        if !is_near || Some(complete_at) < self.began {
            self.files_at = Some(complete_at);
        }
        if is_near {
            self.began = self.began.min(Some(complete_at));
        }
    }
}

/// Decides when a piece is complete. No IO.
struct Cadence {
    completed: Instant,
    /// The first change that no piece follows by [`BUSY_INTERVAL`] yet, and the last.
    changes: Option<Range<Instant>>,
}

impl Cadence {
    /// Takes a mark, and whether anything has changed since the one before.
    fn is_complete(&mut self, now: Instant, has_changed: bool) -> bool {
        if has_changed {
            self.changes.get_or_insert(now..now).end = now;
        }
        let has_passed = |since: Instant, interval: Duration| now + JITTER >= since + interval;
        let is_complete = match &self.changes {
            Some(changes) => has_passed(changes.start, BUSY_INTERVAL),
            None => has_passed(self.completed, IDLE_INTERVAL),
        };
        if is_complete {
            self.completed = now;
            // The seconds after a change are those that someone is going to ask for.
            let last = self.changes.take().map(|changes| changes.end);
            let last = last.filter(|last| !has_passed(*last, BUSY_INTERVAL));
            self.changes = last.map(|last| last..last);
        }
        is_complete
    }
}

/// A piece that waits for its upload.
pub(super) struct Queued {
    pub(super) packed: Vec<u8>,
    pub(super) marks: Option<Span>,
    /// The last mark's [`Mark::began`], if the piece has marks.
    pub(super) complete_at: Option<i64>,
    /// The serial of the last flush request that the stream has answered by this piece's end.
    pub(super) flushed: u64,
    _space: OwnedSemaphorePermit,
}

/// Collects frames into pieces.
pub(super) struct Cutter {
    frames: Vec<u8>,
    /// The time of each mark in `frames`, and where it ends.
    marks: Vec<(i64, usize)>,
    /// The last mark's [`Mark::began`].
    complete_at: Option<i64>,
    /// See [`Queued::flushed`].
    flushed: u64,
    /// The kind of frame that a write produces.
    kind: u8,
    /// Something was written since the last mark.
    has_changed: bool,
    cadence: Cadence,
    space: Arc<Semaphore>,
    queue: mpsc::UnboundedSender<Queued>,
}

impl Continuous {
    /// Continues after `last`, or begins with a base copy. Returns `Ok` once the log has a gap.
    pub(super) async fn capture(
        &self,
        chain: &str,
        last: Option<Mark>,
        to: &mut Cutter,
    ) -> Result<()> {
        let mut files = Files::new(self, chain, last.as_ref());
        let mut database = last.map(|mark| mark.database);
        // A cursor does not outlast the agent, so the SQLite files always begin with a whole copy.
        let mut sqlite = None;
        let mut requests = self.flush_request.subscribe();
        loop {
            let request = *requests.borrow_and_update();
            let began = now();
            let round = Instant::now();
            let is_base = database.is_none();
            to.kind = DATABASE;
            let written = self.primary.write_log(database.as_ref(), to).await;
            let Some(cursor) = written.map_err(other)? else {
                return Ok(());
            };
            database = Some(cursor.clone());
            sqlite = self.write_sqlite_files(sqlite, to).await?;
            // The files come second, so that they include those that the database refers to.
            if let Some(files) = &mut files {
                to.kind = FILES;
                files.write(to).await?;
            }
            // A base copy is consistent only with the log that was written meanwhile.
            if is_base || round.elapsed() > ROUND_MAX {
                continue;
            }
            let mut mark = self.mark(began, cursor);
            if files.as_ref().is_none_or(|files| files.describe(&mut mark)) {
                // A round that lacks its own files answers no request.
                let is_complete = mark.files_at.is_none();
                mark.is_end = request.is_end && is_complete;
                to.mark(&mark, if is_complete { request.serial } else { 0 })?;
            }
            let delay = 1000 - (now() - ROUND_OFFSET).rem_euclid(1000);
            let _ = timeout(
                Duration::from_millis(delay.unsigned_abs()),
                requests.changed(),
            )
            .await;
        }
    }

    /// Writes the changed pages of the SQLite files beside the server, or all pages if their log does not continue `since`.
    async fn write_sqlite_files(
        &self,
        since: Option<LogCursor>,
        to: &mut Cutter,
    ) -> Result<Option<LogCursor>> {
        let Some(pages) = (self.sqlite_files.as_ref()).filter(|pages| pages.is_in_force()) else {
            return Ok(None);
        };
        // Their role follows the server's. If it does not, the write below says so.
        let _ = timeout(ROUND_MAX, pages.until_open_writer()).await;
        match pages.write_log(since.as_ref(), to).await.map_err(other)? {
            None => pages.write_log(None, to).await.map_err(other),
            cursor => Ok(cursor),
        }
    }

    fn mark(&self, began: i64, database: LogCursor) -> Mark {
        let mut misdated_backups = crate::safety::newest_backups(&self.records);
        let time = now() + 1;
        misdated_backups.retain(|taken| taken.as_millisecond() > time);
        Mark {
            began: Some(began),
            time,
            database,
            files: None,
            omits_redis: self.has_redis,
            files_at: None,
            misdated_backups,
            is_end: false,
            run: self.run,
            uptime: self.started.elapsed(),
        }
    }
}

impl Cutter {
    pub(super) fn new() -> (Self, mpsc::UnboundedReceiver<Queued>) {
        let (queue, pieces) = mpsc::unbounded_channel();
        let cutter = Self {
            frames: Vec::new(),
            marks: Vec::new(),
            complete_at: None,
            flushed: 0,
            kind: DATABASE,
            has_changed: true,
            cadence: Cadence {
                completed: Instant::now(),
                changes: None,
            },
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

    /// The mark answers the flush requests up to `serial`.
    fn mark(&mut self, mark: &Mark, serial: u64) -> io::Result<()> {
        // The piece's name must not hide a gap, or a clock that was set back.
        let is_near = |(last, _): &(i64, _)| (0..=MARK_DISTANCE_MAX).contains(&(mark.time - last));
        if !self.marks.last().is_none_or(is_near) {
            self.cut_at_mark()?;
        }
        self.frame(MARK, &serde_json::to_vec(mark)?)?;
        self.marks.push((mark.time, self.frames.len()));
        self.complete_at = mark.began;
        let has_changed = std::mem::take(&mut self.has_changed);
        let is_awaited = serial > self.flushed;
        self.flushed = self.flushed.max(serial);
        if self.cadence.is_complete(Instant::now(), has_changed) || is_awaited {
            self.cut_at_mark()?;
        }
        Ok(())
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
                    complete_at: marks.and(self.complete_at),
                    flushed: self.flushed,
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
        self.has_changed = true;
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

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds at which pieces are complete.
    fn pieces(changes: &[u64]) -> Vec<u64> {
        let start = Instant::now();
        let mut cadence = Cadence {
            completed: start,
            changes: None,
        };
        let is_complete = |second: &u64| {
            let now = start + Duration::from_secs(*second);
            cadence.is_complete(now, changes.contains(second))
        };
        (1..=40).filter(is_complete).collect()
    }

    #[test]
    fn a_change_is_stored_within_three_seconds_and_idle_time_seldom() {
        assert_eq!(pieces(&[]), [15, 30]);
        assert_eq!(pieces(&[5]), [8, 23, 38]);
        assert_eq!(pieces(&[5, 7]), [8, 10, 25, 40]);
        assert_eq!(pieces(&Vec::from_iter(1..=40))[..4], [4, 7, 10, 13]);
    }

    #[test]
    fn a_mark_names_files_that_are_older_than_its_database() {
        let dated = |complete_at| {
            let mut mark = Mark {
                began: Some(10_000),
                time: 10_100,
                database: LogCursor::default(),
                files: None,
                omits_redis: false,
                files_at: None,
                misdated_backups: Vec::new(),
                is_end: false,
                run: 0,
                uptime: Duration::ZERO,
            };
            mark.date_files(complete_at);
            (mark.began, mark.files_at)
        };
        assert_eq!(dated(10_000), (Some(10_000), None));
        assert_eq!(dated(10_050), (Some(10_000), None));
        assert_eq!(dated(8_000), (Some(8_000), Some(8_000)));
        assert_eq!(dated(1_000), (Some(10_000), Some(1_000)));
    }
}
