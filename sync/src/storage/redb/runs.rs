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
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard};
use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};
use rustix::io::pwritev;

/// redb's smallest page size; larger pages are multiples of it. Direct I/O also requires sizes,
/// file offsets and memory addresses to be multiples of it.
const PAGE_BYTES: usize = 4096;

/// The maximum number of buffered pages: 16 MiB, the size of a checkpoint.
const PAGES_MAX: usize = if cfg!(test) { 16 } else { 4096 };

/// The maximum number of pages per write. Longer runs gain little, and are slower on some systems.
const RUN_PAGES: usize = if cfg!(test) { 8 } else { 16 };
/// The maximum number of pages per direct write, because other syncs on the disk queue behind it.
const DIRECT_RUN_PAGES: usize = 32;
/// The minimum number of pages per direct write. Each waits for the disk, so shorter runs do not pay off.
const DIRECT_RUN_PAGES_MIN: usize = 16;

/// Pages per buffer.
const BUFFER_PAGES: usize = if cfg!(test) { 4 } else { 256 };

/// A file with a write buffer. See the module's documentation.
#[derive(Debug)]
pub(super) struct Runs<F = FileBackend> {
    file: F,
    /// The same file opened with `O_DIRECT`, if that is supported.
    direct: Option<File>,
    /// The file again, whose flock(2) ends with the database, although a transaction may keep the file open.
    locked: Option<File>,
    /// Whether a snapshot is being installed.
    bootstrapping: Arc<AtomicBool>,
    writing: Mutex<()>,
    waiting: Mutex<WriteBuffer>,
}

#[derive(Debug, Default)]
struct WriteBuffer {
    newest: Pages,
    /// Being written.
    flushing: Arc<Pages>,
}

/// Buffered pages. They are written together, so their memory is freed together.
#[derive(Clone, Debug, Default)]
struct Pages {
    /// Maps a page's number in the file to its slot in memory.
    slots: BTreeMap<u64, usize>,
    /// Buffers of [`BUFFER_PAGES`] slots each. All but the last are full.
    buffers: Vec<AlignedBuffer>,
}

/// A buffer whose bytes from `begin` on are aligned to [`PAGE_BYTES`].
#[derive(Clone, Debug)]
struct AlignedBuffer {
    bytes: Vec<u8>,
    begin: usize,
}

impl Runs {
    /// `path` is the path of `file`. `bootstrapping` is set while a snapshot is being installed.
    pub(super) fn new(file: File, path: &Path, bootstrapping: Arc<AtomicBool>) -> io::Result<Self> {
        Ok(Self {
            direct: open_direct(path),
            bootstrapping,
            locked: Some(file.try_clone()?),
            ..Self::over(FileBackend::new(file))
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
            locked: None,
            bootstrapping: Arc::default(),
            writing: Mutex::default(),
            waiting: Mutex::default(),
        }
    }

    /// Flushes all buffered pages. The returned guard blocks other writers.
    fn write_out(&self) -> Result<MutexGuard<'_, ()>, BackendError> {
        let writing = self.writing.lock();
        let flushing = self.waiting.lock().start_flush();
        let written = self.write_pages(&flushing);
        drop(flushing);
        self.waiting.lock().end(written.is_ok());
        written.map(|()| writing)
    }

    fn write_pages(&self, pages: &Pages) -> Result<(), BackendError> {
        let bootstrapping = self.bootstrapping.load(Ordering::Relaxed);
        let direct = self.direct.as_ref().filter(|_| bootstrapping);
        let most = direct.map_or(RUN_PAGES, |_| DIRECT_RUN_PAGES);
        let (numbers, pages): (Vec<u64>, Vec<IoSlice<'_>>) = pages.iter().unzip();
        let mut left = pages.as_slice();
        for together in numbers.chunk_by(|one, next| one + 1 == *next) {
            let (pages, others) = left.split_at(together.len());
            left = others;
            for (numbers, run) in together.chunks(most).zip(pages.chunks(most)) {
                let at = numbers[0] * PAGE_BYTES as u64;
                let direct = direct.filter(|_| run.len() >= DIRECT_RUN_PAGES_MIN);
                // If the direct write fails, a disk error surfaces in the buffered write or the sync.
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

impl WriteBuffer {
    /// Takes all buffered pages for writing. They remain readable meanwhile.
    fn start_flush(&mut self) -> Arc<Pages> {
        self.flushing = Arc::new(std::mem::take(&mut self.newest));
        self.flushing.clone()
    }

    /// Ends a flush: drops the pages if they were written, otherwise buffers them again.
    fn end(&mut self, written: bool) {
        let flushing = std::mem::take(&mut self.flushing);
        if written {
            return;
        }
        let newer = std::mem::replace(&mut self.newest, Arc::unwrap_or_clone(flushing));
        for (number, page) in newer.iter() {
            self.newest.put(number, &page);
        }
    }

    /// Reads from the buffer. Returns `Some(true)` if the whole range is buffered, `Some(false)` if
    /// none of it is, and `None` if only part is.
    fn read(&self, at: u64, out: &mut [u8]) -> Option<bool> {
        let mut all = None;
        let (mut number, mut begin) = (at / PAGE_BYTES as u64, at % PAGE_BYTES as u64);
        let mut rest = out;
        while !rest.is_empty() {
            let skipped = usize::try_from(begin).ok()?;
            let (part, others) = rest.split_at_mut(rest.len().min(PAGE_BYTES - skipped));
            let page = self
                .newest
                .get(number)
                .or_else(|| self.flushing.get(number));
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
        self.slots.get(&number).map(|place| self.at(*place))
    }

    fn at(&self, place: usize) -> &[u8] {
        let buffer = &self.buffers[place / BUFFER_PAGES];
        &buffer.bytes[buffer.begin + place % BUFFER_PAGES * PAGE_BYTES..][..PAGE_BYTES]
    }

    fn put(&mut self, number: u64, page: &[u8]) {
        let next = self.slots.len();
        let place = *self.slots.entry(number).or_insert(next);
        if place < next {
            let buffer = &mut self.buffers[place / BUFFER_PAGES];
            let begin = buffer.begin + place % BUFFER_PAGES * PAGE_BYTES;
            buffer.bytes[begin..begin + PAGE_BYTES].copy_from_slice(page);
            return;
        }
        if place.is_multiple_of(BUFFER_PAGES) {
            self.buffers.push(AlignedBuffer::new());
        }
        if let Some(buffer) = self.buffers.last_mut() {
            buffer.bytes.extend_from_slice(page);
        }
    }

    /// The pages in file order.
    fn iter(&self) -> impl Iterator<Item = (u64, IoSlice<'_>)> {
        let slots = self.slots.iter();
        slots.map(|(number, place)| (*number, IoSlice::new(self.at(*place))))
    }
}

impl AlignedBuffer {
    fn new() -> Self {
        // The vector never exceeds its capacity, so it is never reallocated.
        let mut bytes: Vec<u8> = Vec::with_capacity((BUFFER_PAGES + 1) * PAGE_BYTES);
        let begin = bytes.as_ptr().align_offset(PAGE_BYTES).min(PAGE_BYTES);
        bytes.resize(begin, 0);
        Self { bytes, begin }
    }
}

impl<F: StorageBackend> StorageBackend for Runs<F> {
    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let waits = self.waiting.lock().read(offset, out);
        match waits {
            Some(true) => return Ok(()),
            Some(false) => {}
            None => drop(self.write_out()?),
        }
        self.file.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let _writing = self.write_out()?;
        self.file.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        drop(self.write_out()?);
        self.file.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let page_bytes = PAGE_BYTES as u64;
        if !offset.is_multiple_of(page_bytes) || !data.len().is_multiple_of(PAGE_BYTES) {
            // The header, which is synced at once.
            let _writing = self.write_out()?;
            return self.file.write(offset, data);
        }
        let is_full = {
            let mut waiting = self.waiting.lock();
            for (number, page) in (offset / page_bytes..).zip(data.as_chunks::<PAGE_BYTES>().0) {
                waiting.newest.put(number, page);
            }
            waiting.newest.slots.len() > PAGES_MAX
        };
        if is_full {
            drop(self.write_out()?);
        }
        Ok(())
    }

    fn close(&self) -> Result<(), BackendError> {
        // Unsynced data need not survive, so no sync follows.
        let written = self.write_out().map(drop);
        let unlocked = self.locked.as_ref().map_or(Ok(()), File::unlock);
        self.file.close().and(written).and(Ok(unlocked?))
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
