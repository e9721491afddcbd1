//! SQLite's write-ahead log and its index, as <https://sqlite.org/walformat.html> describes them.
//!
//! [`Tail`] learns which pages an app has committed without taking a lock. [`Appender`] writes a
//! log that SQLite recovers like one of its own.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use rustix::process::{Flock, FlockType, fcntl_getlk};

const HEADER_BYTES: u64 = 32;
const FRAME_HEADER_BYTES: usize = 24;
const INDEX_HEADER_BYTES: usize = 48;
/// Where the index counts the frames that checkpoints have copied, and those that they have begun to copy.
const COPIED_AT: usize = 96;
const ATTEMPTED_AT: usize = 128;
/// The locks of a writer, a checkpoint and a recovery.
const LOCKS_AT: u64 = 120;
const LOCKS: u64 = 3;
/// A log with little-endian checksums.
const MAGIC: u32 = 0x377f_0682;
const VERSION: u32 = 3_007_000;
/// The index header is read again while a commit is rewriting it.
const TORN_READS_MAX: usize = 1000;

/// The committed end of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Index {
    /// Counts all commits, also across restarts of the log.
    commits: u32,
    pub(super) frames: u32,
    /// The size of the database, if there are frames.
    pub(super) pages: u32,
    /// Changes when the log restarts from its beginning.
    pub(super) salt: [u8; 8],
}

/// How much of a log has been copied to the database file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backfill {
    index: Index,
    pub(super) copied: u32,
    attempted: u32,
}

/// The log of a database that an app is writing.
pub(super) struct Tail {
    pub(super) log: Arc<File>,
    pub(super) shared: File,
    pub(super) page_size: usize,
}

/// How far a [`Tail`] has been read.
#[derive(Clone, Debug, Default)]
pub(super) struct Cursor {
    pub(super) index: Index,
    /// The last frame of each page in the log.
    pub(super) frames: BTreeMap<u32, u32>,
}

struct Frame {
    page: u32,
    commits: bool,
}

impl Backfill {
    /// Whether the database file alone has every commit.
    pub(super) fn is_complete(&self) -> bool {
        self.copied >= self.index.frames
    }

    /// Whether a checkpoint is in progress, or has failed. A recovered log looks the same.
    pub(super) fn is_unfinished(&self) -> bool {
        self.copied != self.attempted
    }

    /// Whether no checkpoint can have written to the database file between this state and a later one.
    pub(super) fn excludes_checkpoint(&self, later: &Self) -> bool {
        let progress = |it: &Self| (it.index.salt, it.copied, it.attempted);
        let was_only_reset = self.is_complete()
            && later.index.frames == 0
            && self.index.commits == later.index.commits;
        !self.is_unfinished() && (progress(self) == progress(later) || was_only_reset)
    }
}

impl Tail {
    pub(super) fn backfill(&self) -> io::Result<Backfill> {
        let mut bytes = [0; ATTEMPTED_AT + 4];
        loop {
            let index = self.index()?;
            self.shared.read_exact_at(&mut bytes, 0)?;
            let number =
                |at: usize| u32::from_ne_bytes(std::array::from_fn(|byte| bytes[at + byte]));
            if bytes[32..40] == index.salt {
                return Ok(Backfill {
                    index,
                    copied: number(COPIED_AT),
                    attempted: number(ATTEMPTED_AT),
                });
            }
        }
    }

    /// Whether another process is changing the log or its index. Its last step causes no inotify event.
    pub(super) fn is_locked(&self) -> io::Result<bool> {
        let mut lock = Flock::from(FlockType::WriteLock);
        (lock.start, lock.length) = (LOCKS_AT, LOCKS);
        Ok(fcntl_getlk(&self.shared, &lock)?.is_some())
    }

    /// Whether the log ends before its last commit.
    pub(super) fn is_truncated(&self) -> io::Result<bool> {
        let index = self.index()?;
        Ok(index.frames > 0
            && self.log.metadata()?.len() < offset(index.frames + 1, self.page_size)
            && self.index()? == index)
    }

    pub(super) fn index(&self) -> io::Result<Index> {
        let mut bytes = [0; 2 * INDEX_HEADER_BYTES];
        for _ in 0..TORN_READS_MAX {
            self.shared.read_exact_at(&mut bytes, 0)?;
            let (first, second) = bytes.split_at(INDEX_HEADER_BYTES);
            let number = |at: usize| {
                u32::from_ne_bytes([first[at], first[at + 1], first[at + 2], first[at + 3]])
            };
            if first == second && first[12] == 1 {
                return Ok(Index {
                    commits: number(8),
                    frames: number(16),
                    pages: number(20),
                    salt: std::array::from_fn(|at| first[32 + at]),
                });
            }
            std::thread::yield_now();
        }
        Err(io::Error::other("its WAL index is being rebuilt"))
    }

    /// Moves the cursor to the committed end. Returns the pages that have changed, or `None` if the
    /// log was overwritten before it was read.
    pub(super) fn advance(&self, cursor: &mut Cursor) -> io::Result<Option<Vec<u32>>> {
        loop {
            let (before, now) = (cursor.index, self.index()?);
            let has_restarted = now.salt != before.salt || now.frames < before.frames;
            let first = if has_restarted { 1 } else { before.frames + 1 };
            let frames: Option<Vec<_>> = (first..=now.frames)
                .map(|number| self.frame(number, now.salt))
                .collect();
            if self.index()?.salt != now.salt {
                continue;
            }
            let frames =
                frames.ok_or_else(|| io::Error::other("its WAL does not match the index"))?;
            let mut changed = Some(Vec::new());
            if has_restarted {
                let seen = frames
                    .iter()
                    .filter(|frame| frame.commits)
                    .fold(before.commits, |sum, _| sum.wrapping_add(1));
                changed = self.remainder(before, now.commits.wrapping_sub(seen));
                cursor.frames.clear();
            }
            cursor
                .frames
                .extend(frames.iter().map(|frame| frame.page).zip(first..));
            cursor.index = now;
            changed
                .iter_mut()
                .for_each(|changed| changed.extend(frames.iter().map(|frame| frame.page)));
            return Ok(changed);
        }
    }

    pub(super) fn read_page(&self, frame: u32, page: &mut [u8]) -> io::Result<()> {
        self.log.read_exact_at(
            page,
            offset(frame, self.page_size) + FRAME_HEADER_BYTES as u64,
        )
    }

    /// Like [`Tail::read_page`], and returns whether the frame still belongs to the log with this salt.
    pub(super) fn read_frame(&self, frame: u32, salt: [u8; 8], page: &mut [u8]) -> bool {
        let mut bytes = vec![0; FRAME_HEADER_BYTES + self.page_size];
        let read = (self.log).read_exact_at(&mut bytes, offset(frame, self.page_size));
        page.copy_from_slice(&bytes[FRAME_HEADER_BYTES..]);
        read.is_ok() && bytes[8..16] == salt
    }

    /// The pages of the last commits of a log that has restarted since. A log is overwritten from its
    /// beginning, so they are intact if the first of them still is.
    fn remainder(&self, end: Index, mut commits: u32) -> Option<Vec<u32>> {
        let (mut pages, mut number) = (Vec::new(), end.frames);
        while commits > 0 {
            number += 1;
            let frame = self.frame(number, end.salt)?;
            pages.push(frame.page);
            commits -= u32::from(frame.commits);
        }
        (pages.is_empty() || self.frame(end.frames + 1, end.salt).is_some()).then_some(pages)
    }

    fn frame(&self, number: u32, salt: [u8; 8]) -> Option<Frame> {
        let mut header = [0; FRAME_HEADER_BYTES];
        self.log
            .read_exact_at(&mut header, offset(number, self.page_size))
            .ok()?;
        (header[8..16] == salt).then(|| Frame {
            page: u32::from_be_bytes([header[0], header[1], header[2], header[3]]),
            commits: header[4..8] != [0; 4],
        })
    }
}

/// The end of a log that only the agent writes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Appender {
    pub(super) frames: u32,
    pub(super) page_size: usize,
    salt: [u8; 8],
    checksum: [u32; 2],
}

impl Appender {
    /// Begins a log in an empty file.
    pub(super) fn begin(log: &File, page_size: usize, salt: u64) -> io::Result<Self> {
        let size = u32::try_from(page_size).map_err(io::Error::other)?;
        let mut header = [MAGIC, VERSION, size, 0].map(u32::to_be_bytes).concat();
        header.extend(salt.to_be_bytes());
        let checksum = checksum([0; 2], &header);
        header.extend(checksum.map(u32::to_be_bytes).concat());
        log.write_all_at(&header, 0)?;
        Ok(Self {
            frames: 0,
            page_size,
            salt: salt.to_be_bytes(),
            checksum,
        })
    }

    /// `size` is that of the database in pages if the frame commits, and otherwise zero.
    pub(super) fn append(
        &mut self,
        log: &File,
        page: u32,
        content: &[u8],
        size: u32,
    ) -> io::Result<()> {
        let numbers = [page, size].map(u32::to_be_bytes).concat();
        self.checksum = checksum(checksum(self.checksum, &numbers), content);
        self.frames += 1;
        let frame = [
            &numbers,
            &self.salt[..],
            &self.checksum.map(u32::to_be_bytes).concat(),
            content,
        ]
        .concat();
        log.write_all_at(&frame, offset(self.frames, self.page_size))
    }
}

/// Frames are numbered from 1.
fn offset(frame: u32, page_size: usize) -> u64 {
    HEADER_BYTES + u64::from(frame - 1) * (FRAME_HEADER_BYTES + page_size) as u64
}

fn checksum([mut first, mut second]: [u32; 2], bytes: &[u8]) -> [u32; 2] {
    for &[a, b, c, d, e, f, g, h] in bytes.as_chunks().0 {
        first = first
            .wrapping_add(u32::from_le_bytes([a, b, c, d]))
            .wrapping_add(second);
        second = second
            .wrapping_add(u32::from_le_bytes([e, f, g, h]))
            .wrapping_add(first);
    }
    [first, second]
}
