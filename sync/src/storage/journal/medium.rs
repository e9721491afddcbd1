//! Segment storage: a directory, or a test disk that loses and tears writes.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use basic_os::atomic::sync_directory;
use rustix::fs::{FallocateFlags, fallocate};

use super::segment::BLOCK_BYTES;

/// Space preallocated ahead of the writes, so that a sync need not also update the file size.
const RESERVED_BYTES: u64 = 4 * 1024 * 1024;

/// Larger segments are not recycled.
const RECYCLED_BYTES_MAX: u64 = 32 * 1024 * 1024;

/// Storage for numbered segments.
pub(super) trait Medium: Send + Sync {
    /// The numbers of the existing segments, in no particular order.
    fn segments(&self) -> io::Result<Vec<u64>>;

    /// Creates an empty segment, replacing any with that number. Its name is durable on return.
    fn create(&self, id: u64) -> io::Result<Box<dyn Segment>>;

    /// Reuses the retired segment `old` as `id`. Its first [`BLOCK_BYTES`] are zeroed and the rest
    /// is unchanged. The result is durable on return. After an error, `old` must not be read.
    fn recycle(&self, old: u64, id: u64) -> io::Result<Box<dyn Segment>>;

    /// Syncs a segment and reads all of it. A previous process may have left unsynced writes, which
    /// must be durable before recovery acts on them.
    fn read(&self, id: u64) -> io::Result<Vec<u8>>;

    /// Removes a segment.
    fn remove(&self, id: u64) -> io::Result<()>;

    /// The segment's name for error messages.
    fn name(&self, id: u64) -> PathBuf;
}

/// An open segment.
pub(super) trait Segment: Send {
    /// Writes all bytes at an offset. After an error, any part of them may have been written.
    fn write_at(&mut self, bytes: &[u8], at: u64) -> io::Result<()>;

    /// Makes all earlier writes durable.
    fn sync(&mut self) -> io::Result<()>;
}

/// Segments as files of a directory.
pub(super) struct Directory {
    path: PathBuf,
}

const PREFIX: &str = "journal-";
const SUFFIX: &str = ".log";

impl Directory {
    pub(super) fn new(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
        }
    }
}

impl Medium for Directory {
    fn segments(&self) -> io::Result<Vec<u64>> {
        let mut ids = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            let name = entry?.file_name();
            let id = name
                .to_str()
                .and_then(|name| name.strip_prefix(PREFIX)?.strip_suffix(SUFFIX))
                .and_then(|id| u64::from_str_radix(id, 16).ok());
            // Other files of the directory are not ours.
            ids.extend(id);
        }
        Ok(ids)
    }

    fn create(&self, id: u64) -> io::Result<Box<dyn Segment>> {
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(self.name(id))?;
        let mut segment = SegmentFile { file, reserved: 0 };
        if segment.reserve(0) {
            segment.fill()?;
        }
        segment.file.sync_all()?;
        sync_directory(&self.path)?;
        Ok(Box::new(segment))
    }

    fn recycle(&self, old: u64, id: u64) -> io::Result<Box<dyn Segment>> {
        let file = OpenOptions::new().write(true).open(self.name(old))?;
        let reserved = file.metadata()?.len();
        if reserved > RECYCLED_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        file.write_all_at(&[0; BLOCK_BYTES], 0)?;
        file.sync_all()?;
        // Rename only after the zeros are durable, or the old content could pass as the new segment's.
        fs::rename(self.name(old), self.name(id))?;
        sync_directory(&self.path)?;
        Ok(Box::new(SegmentFile { file, reserved }))
    }

    fn read(&self, id: u64) -> io::Result<Vec<u8>> {
        let mut file = File::open(self.name(id))?;
        file.sync_data()?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn remove(&self, id: u64) -> io::Result<()> {
        fs::remove_file(self.name(id))
    }

    fn name(&self, id: u64) -> PathBuf {
        self.path.join(format!("{PREFIX}{id:016x}{SUFFIX}"))
    }
}

struct SegmentFile {
    file: File,
    reserved: u64,
}

impl SegmentFile {
    /// Preallocates space after `end` if needed, and returns whether that succeeded. This is only
    /// an optimization: otherwise the file grows as it is written.
    fn reserve(&mut self, end: u64) -> bool {
        if end < self.reserved {
            return true;
        }
        let until = end + RESERVED_BYTES;
        let allocated = fallocate(
            &self.file,
            FallocateFlags::empty(),
            self.reserved,
            until - self.reserved,
        );
        self.reserved = until;
        allocated.is_ok()
    }

    /// Zero-fills the preallocated space. The first write to an extent updates file system
    /// metadata, which makes a sync a third slower. This pays that cost ahead of time.
    fn fill(&self) -> io::Result<()> {
        let zeros = [0; 64 * 1024];
        (0..self.reserved)
            .step_by(zeros.len())
            .try_for_each(|at| self.file.write_all_at(&zeros, at))
    }
}

impl Segment for SegmentFile {
    fn write_at(&mut self, bytes: &[u8], at: u64) -> io::Result<()> {
        self.reserve(at + bytes.len() as u64);
        self.file.write_all_at(bytes, at)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.file.sync_data()
    }
}
