//! A file that is written in runs of pages instead of page by page.
//!
//! redb writes a transaction's pages one at a time, out of file order, just before syncing. The
//! cost of a 4 KiB write is mostly the system call and the page cache; one 64 KiB write costs less
//! than a third of sixteen small ones. Pages allocated together are adjacent. They are therefore
//! buffered until a sync or a size limit, then written in file order with one call per contiguous
//! run.
//!
//! During bootstrap, long runs bypass the page cache (`O_DIRECT`). Allocating, copying and writing
//! back cache pages would dominate the file's cost, and bootstrap needs the CPU time. Client writes
//! stay cached, since clients will read them.
//!
//! Reads see buffered pages. A failed write stays buffered, is reported to the operation that
//! triggered the flush (a sync, or the write that exceeded the limit), and is retried with the next
//! flush. Nothing is durable before a sync succeeds, and write order between syncs is not
//! guaranteed.
//!
//! Lock order: `writing`, held while writing to the file; then `waiting`, never held across a
//! system call.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, IoSlice};
use std::ops::Bound;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use redb::backends::FileBackend;
use redb::{BackendError, DatabaseError, StorageBackend};
use rustix::io::pwritev;

/// The smallest page of redb; larger ones are several of these. Disks take nothing smaller past
/// the kernel's cache, and want it to begin at a multiple of that, also in memory.
const PAGE_BYTES: usize = 4096;

/// Pages that wait at most: 16 MiB, what a checkpoint brings at once.
const PAGES_MAX: usize = if cfg!(test) { 16 } else { 4096 };

/// Pages of a run at most. Longer ones gain little, and on some systems lose again; ...
const RUN_PAGES: usize = if cfg!(test) { 8 } else { 16 };
/// ... past the cache, the syncs of whoever else uses the disk wait behind each; ...
const DIRECT_RUN_PAGES: usize = 32;
/// ... and each is a wait for the disk, which shorter ones are not worth.
const DIRECT_RUN_PAGES_MIN: usize = 16;

/// Pages to a piece of memory.
const ROOM_PAGES: usize = if cfg!(test) { 4 } else { 256 };

/// A file, and what is to be written to it. See the module's documentation.
#[derive(Debug)]
pub(super) struct Runs<F = FileBackend> {
    file: F,
    /// The same file, past the kernel's cache, where that can be had.
    direct: Option<File>,
    /// Whether a snapshot is taken over.
    fills: Arc<AtomicBool>,
    writing: Mutex<()>,
    waiting: Mutex<Waiting>,
}

#[derive(Debug, Default)]
struct Waiting {
    newest: Pages,
    /// Being written.
    leaving: Arc<Pages>,
}

/// Pages of the file. Their memory is let go of together: they are written together.
#[derive(Clone, Debug, Default)]
struct Pages {
    /// By number, that is where they lie in the file: which place they have in memory.
    places: BTreeMap<u64, usize>,
    /// [`ROOM_PAGES`] places each; all but the last are full.
    rooms: Vec<AlignedBuffer>,
}

/// Memory that begins at a multiple of [`PAGE_BYTES`]: the bytes from `begin` on.
#[derive(Clone, Debug)]
struct AlignedBuffer {
    bytes: Vec<u8>,
    begin: usize,
}

impl Runs {
    /// `path` is that of the file, and `fills` says when a snapshot is taken over.
    pub(super) fn new(
        file: File,
        path: &Path,
        fills: Arc<AtomicBool>,
    ) -> Result<Self, DatabaseError> {
        Ok(Self {
            direct: open_direct(path),
            fills,
            ..Self::over(FileBackend::new(file)?)
        })
    }
}

/// Opens the file with `O_DIRECT`, which some file systems lack.
#[cfg(target_os = "linux")]
fn open_direct(path: &Path) -> Option<File> {
    use std::os::unix::fs::OpenOptionsExt as _;

    let flags = i32::try_from(rustix::fs::OFlags::DIRECT.bits()).ok()?;
    File::options()
        .write(true)
        .custom_flags(flags)
        .open(path)
        .ok()
}

#[cfg(not(target_os = "linux"))]
fn open_direct(_: &Path) -> Option<File> {
    None
}

impl<F: StorageBackend> Runs<F> {
    pub(super) fn over(file: F) -> Self {
        Self {
            file,
            direct: None,
            fills: Arc::default(),
            writing: Mutex::default(),
            waiting: Mutex::default(),
        }
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes all that waits; until the guard is dropped nobody else writes.
    fn write_out(&self) -> io::Result<MutexGuard<'_, ()>> {
        let writing = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        let leaving = self.waiting().leave();
        let written = self.write_pages(&leaving);
        drop(leaving);
        self.waiting().end(written.is_ok());
        written.map(|()| writing)
    }

    fn write_pages(&self, pages: &Pages) -> io::Result<()> {
        let fills = self.fills.load(Ordering::Relaxed);
        let direct = self.direct.as_ref().filter(|_| fills);
        let most = direct.map_or(RUN_PAGES, |_| DIRECT_RUN_PAGES);
        let (numbers, pages): (Vec<u64>, Vec<IoSlice<'_>>) = pages.iter().unzip();
        let mut left = pages.as_slice();
        for together in numbers.chunk_by(|one, next| one + 1 == *next) {
            let (pages, others) = left.split_at(together.len());
            left = others;
            for (numbers, run) in together.chunks(most).zip(pages.chunks(most)) {
                let at = numbers[0] * PAGE_BYTES as u64;
                let direct = direct.filter(|_| run.len() >= DIRECT_RUN_PAGES_MIN);
                // What is wrong with the disk the other way tells, or the sync.
                if direct.is_none_or(|file| pwritev(file, run, at) != Ok(run.len() * PAGE_BYTES)) {
                    let mut bytes = Vec::with_capacity(run.len() * PAGE_BYTES);
                    run.iter().for_each(|page| bytes.extend_from_slice(page));
                    self.file.write(at, &bytes)?;
                }
            }
        }
        Ok(())
    }
}

impl Waiting {
    /// Takes all that waits, to be written. It can be read meanwhile.
    fn leave(&mut self) -> Arc<Pages> {
        self.leaving = Arc::new(std::mem::take(&mut self.newest));
        self.leaving.clone()
    }

    /// What was taken is in the file, or is to be written again.
    fn end(&mut self, written: bool) {
        let leaving = std::mem::take(&mut self.leaving);
        if written {
            return;
        }
        let newer = std::mem::replace(&mut self.newest, Arc::unwrap_or_clone(leaving));
        for (number, page) in newer.iter() {
            self.newest.put(number, &page);
        }
    }

    /// Reads what waits: `true`. Or nothing of it does, and it is in the file: `false`. `None`
    /// where some of it waits.
    fn read(&self, at: u64, out: &mut [u8]) -> Option<bool> {
        let mut all = None;
        let (mut number, mut begin) = (at / PAGE_BYTES as u64, at % PAGE_BYTES as u64);
        let mut rest = out;
        while !rest.is_empty() {
            let skipped = usize::try_from(begin).ok()?;
            let (part, others) = rest.split_at_mut(rest.len().min(PAGE_BYTES - skipped));
            let page = self.newest.get(number).or_else(|| self.leaving.get(number));
            if *all.get_or_insert(page.is_some()) != page.is_some() {
                return None;
            }
            if let Some(page) = page {
                part.copy_from_slice(&page[skipped..skipped + part.len()]);
            }
            (number, begin, rest) = (number + 1, 0, others);
        }
        Some(all.unwrap_or(false))
    }
}

impl Pages {
    fn get(&self, number: u64) -> Option<&[u8]> {
        self.places.get(&number).map(|place| self.at(*place))
    }

    fn at(&self, place: usize) -> &[u8] {
        let room = &self.rooms[place / ROOM_PAGES];
        &room.bytes[room.begin + place % ROOM_PAGES * PAGE_BYTES..][..PAGE_BYTES]
    }

    fn put(&mut self, number: u64, page: &[u8]) {
        let next = self.places.len();
        let place = *self.places.entry(number).or_insert(next);
        if place < next {
            let room = &mut self.rooms[place / ROOM_PAGES];
            let begin = room.begin + place % ROOM_PAGES * PAGE_BYTES;
            room.bytes[begin..begin + PAGE_BYTES].copy_from_slice(page);
            return;
        }
        if place.is_multiple_of(ROOM_PAGES) {
            self.rooms.push(AlignedBuffer::new());
        }
        if let Some(room) = self.rooms.last_mut() {
            room.bytes.extend_from_slice(page);
        }
    }

    /// In the order of the file.
    fn iter(&self) -> impl Iterator<Item = (u64, IoSlice<'_>)> {
        let places = self.places.iter();
        places.map(|(number, place)| (*number, IoSlice::new(self.at(*place))))
    }
}

impl AlignedBuffer {
    fn new() -> Self {
        // It never grows over its capacity, and so stays where it is.
        let mut bytes: Vec<u8> = Vec::with_capacity((ROOM_PAGES + 1) * PAGE_BYTES);
        let begin = bytes.as_ptr().align_offset(PAGE_BYTES).min(PAGE_BYTES);
        bytes.resize(begin, 0);
        Self { bytes, begin }
    }
}

impl<F: StorageBackend> StorageBackend for Runs<F> {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let waits = self.waiting().read(offset, out);
        match waits {
            Some(true) => return Ok(()),
            Some(false) => {}
            None => drop(self.write_out()?),
        }
        self.file.read(offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let _writing = self.write_out()?;
        self.file.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        drop(self.write_out()?);
        self.file.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let page_bytes = PAGE_BYTES as u64;
        if !offset.is_multiple_of(page_bytes) || !data.len().is_multiple_of(PAGE_BYTES) {
            // The header, which is synced at once.
            let _writing = self.write_out()?;
            return self.file.write(offset, data);
        }
        let is_full = {
            let mut waiting = self.waiting();
            for (number, page) in (offset / page_bytes..).zip(data.chunks_exact(PAGE_BYTES)) {
                waiting.newest.put(number, page);
            }
            waiting.newest.places.len() > PAGES_MAX
        };
        if is_full {
            drop(self.write_out()?);
        }
        Ok(())
    }

    fn close(&self) -> io::Result<()> {
        // What was not synced is not expected to be there.
        let written = self.write_out().map(drop);
        self.file.close().and(written)
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_range(start, end)
    }

    fn try_lock_shared_range(
        &self,
        start: Bound<u64>,
        end: Bound<u64>,
    ) -> Result<bool, BackendError> {
        self.file.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.query_lock_range(start, end)
    }
}

#[cfg(test)]
mod tests;
