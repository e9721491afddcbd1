//! Notices that something other than SQLite has written to the writer's database file, to which its log then no longer
//! applies.
//!
//! In WAL mode only a checkpoint writes to that file, and the WAL index shows each one. A write at any other time is
//! foreign. One that coincides with a checkpoint shows in the pages that were committed last.

use std::collections::{BTreeSet, VecDeque};
use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::FileExt as _;
use std::sync::LazyLock;
use std::time::SystemTime;

use parking_lot::Mutex;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

use super::digest::{Hash, hash};
use super::wal::{Backfill, Cursor, Tail};

const SAMPLES_MAX: usize = 8;

/// Distinguishes a write from `touch`, which start scripts often run on a database. All files share it, because a
/// user may have few inotify instances.
static WRITES: LazyLock<Option<Writes>> = LazyLock::new(|| {
    let inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok()?;
    let written = Mutex::default();
    Some(Writes { inotify, written })
});

struct Writes {
    inotify: OwnedFd,
    /// The watches that have had an event.
    written: Mutex<BTreeSet<i32>>,
}

/// A database file as it was last seen.
pub(super) struct Base {
    watch: Option<i32>,
    /// Read before `stat`.
    backfill: Backfill,
    stat: (u64, SystemTime),
    /// Recently committed pages.
    samples: VecDeque<(u32, Hash)>,
    /// The file has changed since they were last compared with it.
    is_unverified: bool,
    pub(super) is_overwritten: bool,
}

impl Base {
    pub(super) fn new(database: &File, tail: &Tail) -> io::Result<Self> {
        let path = format!("/proc/self/fd/{}", database.as_raw_fd());
        let watch = (WRITES.as_ref())
            .and_then(|writes| inotify::add_watch(&writes.inotify, path, WatchFlags::MODIFY).ok());
        let base = Self {
            watch,
            backfill: tail.backfill()?,
            stat: stat(database)?,
            samples: VecDeque::new(),
            is_unverified: false,
            is_overwritten: false,
        };
        base.take_write();
        Ok(base)
    }

    /// Looks for a write since the last call that no checkpoint explains.
    pub(super) fn observe(&mut self, database: &File, tail: &Tail) -> io::Result<()> {
        let (backfill, stat) = (tail.backfill()?, stat(database)?);
        if stat != self.stat || !self.backfill.excludes_checkpoint(&backfill) {
            let is_written = self.take_write() || stat.0 != self.stat.0;
            self.is_overwritten |=
                is_written && self.backfill.excludes_checkpoint(&tail.backfill()?);
            self.is_unverified |= stat != self.stat;
        }
        (self.backfill, self.stat) = (backfill, stat);
        Ok(())
    }

    /// Samples the pages that have `changed` up to `cursor`, and compares the earlier samples with the file.
    pub(super) fn advance(
        &mut self,
        database: &File,
        tail: &Tail,
        cursor: &Cursor,
        changed: Option<&[u32]>,
    ) -> io::Result<()> {
        let is_kept = |page: &u32| *page <= cursor.index.pages;
        (self.samples)
            .retain(|(page, _)| is_kept(page) && changed.is_some_and(|it| !it.contains(page)));
        let newest = changed.and_then(<[u32]>::last).copied().filter(is_kept);
        if !self.is_unverified && newest.is_none() {
            return Ok(());
        }
        let (mut content, mut differs) = (vec![0; tail.page_size], false);
        let copied = tail.backfill()?.copied;
        for (page, expected) in self.samples.iter().filter(|_| self.is_unverified) {
            if cursor.frames.get(page).is_none_or(|frame| *frame <= copied) {
                let offset = u64::from(page - 1) * tail.page_size as u64;
                differs |= match database.read_exact_at(&mut content, offset) {
                    Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => true,
                    read => read.map(|()| hash(&content) != *expected)?,
                };
            }
        }
        let sample = newest.and_then(|page| {
            let read = tail.read_page(*cursor.frames.get(&page)?, &mut content);
            read.ok().map(|()| (page, hash(&content)))
        });
        // A later commit may have reached the file, or have restarted the log.
        if tail.index()? == cursor.index {
            self.is_overwritten |= differs;
            self.is_unverified = false;
            self.samples.extend(sample);
            self.samples
                .drain(..self.samples.len().saturating_sub(SAMPLES_MAX));
        }
        Ok(())
    }

    /// Whether inotify has reported a write since the last call.
    fn take_write(&self) -> bool {
        let Some((writes, watch)) = WRITES.as_ref().zip(self.watch) else {
            return false;
        };
        let (mut written, mut buffer) = (writes.written.lock(), [MaybeUninit::uninit(); 1024]);
        let mut events = inotify::Reader::new(&writes.inotify, &mut buffer);
        while let Ok(event) = events.next() {
            match event.events().contains(ReadFlags::MODIFY) {
                true => written.insert(event.wd()),
                false => written.remove(&event.wd()),
            };
        }
        written.remove(&watch)
    }
}

fn stat(file: &File) -> io::Result<(u64, SystemTime)> {
    let metadata = file.metadata()?;
    Ok((metadata.len(), metadata.modified()?))
}
