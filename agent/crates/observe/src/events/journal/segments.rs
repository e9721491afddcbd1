//! The files of the journal.
//!
//! The directory holds at most [`SEGMENTS_MAX`] segments of about [`SEGMENT_BYTES`], named by creation time. Each
//! is JSON Lines: a header `{"journal":1,"after":N}`, then records with increasing ids above N, with none missing
//! between N and the first. A segment continues its predecessor if N is that segment's last id. Otherwise records
//! were lost in between, and older ones are no longer served.
//!
//! A last line truncated by a crash is dropped on open. A partial write is rolled back immediately. Unreadable
//! lines, and files without a valid header, are logged and skipped.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::events::record::{EventId, Record};

/// Maximum number of segments retained.
pub(super) const SEGMENTS_MAX: usize = 3;
/// The size in bytes at which a new segment is started.
const SEGMENT_BYTES: u64 = 1024 * 1024;
/// Maximum number of bytes read from a file. No valid segment is larger.
const FILE_BYTES_MAX: u64 = 4 * SEGMENT_BYTES;
/// The file format version.
const FORMAT: u32 = 1;
/// The file name suffix of segments.
const SUFFIX: &str = ".jsonl";

/// The segment files, open for appending.
#[derive(Debug)]
pub(super) struct Segments {
    directory: PathBuf,
    /// Each segment with the id that it follows. The active segment is last.
    list: Vec<(PathBuf, EventId)>,
    /// The active segment and its length.
    current: Option<(File, u64)>,
    /// The id of the last record written.
    last: EventId,
    /// The low watermark: every record after it, up to `last`, is on disk.
    floor: EventId,
    segment_bytes: u64,
}

/// What was found in a directory.
pub(super) struct Opened {
    pub(super) segments: Segments,
    pub(super) records: Vec<Arc<Record>>,
    /// The id that `records` follow without a gap.
    pub(super) floor: EventId,
}

#[derive(Debug, Serialize, Deserialize)]
struct Head {
    journal: u32,
    after: EventId,
}

/// The parsed contents of one file.
struct Segment {
    path: PathBuf,
    after: EventId,
    records: Vec<Arc<Record>>,
    /// Bytes up to the end of the last complete line.
    complete: u64,
    /// Bytes after it.
    rest: u64,
    damaged_lines: usize,
}

impl Segments {
    /// Opens or creates the directory. An empty journal starts after `fresh`.
    ///
    /// # Errors
    /// The directory cannot be created or read, or its last segment is not writable.
    pub(super) fn open(directory: &Path, fresh: EventId) -> io::Result<Opened> {
        Self::open_with(directory, fresh, SEGMENT_BYTES)
    }

    /// Opens the directory with a custom segment size.
    pub(super) fn open_with(
        directory: &Path,
        fresh: EventId,
        segment_bytes: u64,
    ) -> io::Result<Opened> {
        fs::create_dir_all(directory)?;
        let mut found = Vec::new();
        for path in paths(directory)? {
            let Some(segment) = Segment::read(&path)? else {
                warn!(file = %path.display(), "skipping an event file in an unknown format");
                continue;
            };
            if segment.damaged_lines > 0 || segment.rest > 0 {
                warn!(file = %path.display(), lines = segment.damaged_lines, cut_bytes = segment.rest, "dropping corrupt or truncated events");
            }
            found.push(segment);
        }
        let current = match found.last() {
            Some(last) if last.complete < segment_bytes => {
                let mut file = File::options().write(true).open(&last.path)?;
                file.set_len(last.complete)?;
                file.seek(SeekFrom::Start(last.complete))?;
                Some((file, last.complete))
            }
            _ => None,
        };
        let list = found
            .iter()
            .map(|segment| (segment.path.clone(), segment.after))
            .collect();
        let (floor, records) = join(found).unwrap_or((fresh, Vec::new()));
        let last = records.last().map_or(floor, |record| record.id);
        Ok(Opened {
            segments: Self {
                directory: directory.to_owned(),
                list,
                current,
                last,
                floor,
                segment_bytes,
            },
            records,
            floor,
        })
    }

    /// Appends records that follow `after` without a gap. They are not durable until
    /// [`Segments::sync`].
    ///
    /// # Errors
    /// The write failed; none of the records is stored.
    pub(super) fn append(&mut self, after: EventId, records: &[Arc<Record>]) -> io::Result<()> {
        let mut lines = Vec::new();
        for record in records {
            serde_json::to_writer(&mut lines, record)?;
            lines.push(b'\n');
        }
        if lines.is_empty() {
            return Ok(());
        }
        let continues = after == self.last;
        let fits = matches!(&self.current, Some((_, length)) if *length < self.segment_bytes);
        if !(continues && fits) {
            self.begin(after)?;
        }
        let Some((file, length)) = &mut self.current else {
            return Err(io::ErrorKind::NotFound.into());
        };
        if let Err(error) = file.write_all(&lines) {
            // Roll back a partial line, which would corrupt the next one. If that fails too, the
            // reader drops the line.
            let _ = file.set_len(*length);
            let _ = file.seek(SeekFrom::Start(*length));
            return Err(error);
        }
        *length += lines.len() as u64;
        self.last = records.last().map_or(self.last, |record| record.id);
        Ok(())
    }

    /// Makes all written records durable.
    ///
    /// # Errors
    /// The fsync failed.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        match &self.current {
            Some((file, _)) => file.sync_data(),
            None => Ok(()),
        }
    }

    /// The last record that was written.
    pub(super) fn last(&self) -> EventId {
        self.last
    }

    /// The low watermark: every record after it is on disk.
    pub(super) fn floor(&self) -> EventId {
        self.floor
    }

    fn begin(&mut self, after: EventId) -> io::Result<()> {
        self.current = None;
        // Delete old segments first, because the disk may be full.
        while self.list.len() >= SEGMENTS_MAX {
            let (oldest, _) = self.list.remove(0);
            match fs::remove_file(oldest) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            self.floor = self
                .list
                .first()
                .map_or(after, |(_, next)| self.floor.max(*next));
        }
        // An existing file with this name starts after the same id, so it has no records and can be
        // overwritten.
        let path = self.directory.join(format!("{:020}{SUFFIX}", after.0));
        let mut file = File::options()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&path)?;
        let mut head = serde_json::to_vec(&Head {
            journal: FORMAT,
            after,
        })?;
        head.push(b'\n');
        file.write_all(&head)?;
        File::open(&self.directory)?.sync_all()?;
        if after != self.last {
            self.floor = after;
        }
        self.list.retain(|(known, _)| *known != path);
        self.list.push((path, after));
        self.current = Some((file, head.len() as u64));
        Ok(())
    }
}

/// Returns the low watermark and up to `limit` records after `cursor`, or `None` if there are no
/// segments.
///
/// # Errors
/// The directory or a file cannot be read. A file that is deleted concurrently is skipped.
pub(super) fn read(
    directory: &Path,
    cursor: EventId,
    limit: usize,
) -> io::Result<Option<(EventId, Vec<Arc<Record>>)>> {
    let mut found = Vec::new();
    for path in paths(directory)? {
        match Segment::read(&path) {
            Ok(segment) => found.extend(segment),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    let Some((floor, mut records)) = join(found) else {
        return Ok(None);
    };
    let begin = records.partition_point(|record| record.id <= cursor);
    records.drain(..begin);
    records.truncate(limit);
    Ok(Some((floor, records)))
}

impl Segment {
    /// `None` if the file is not a segment in this format.
    fn read(path: &Path) -> io::Result<Option<Segment>> {
        let mut bytes = Vec::new();
        File::open(path)?
            .take(FILE_BYTES_MAX)
            .read_to_end(&mut bytes)?;
        let end = bytes
            .iter()
            .rposition(|byte| *byte == b'\n')
            .map_or(0, |newline| newline + 1);
        let (complete, rest) = bytes.split_at(end);
        let mut lines = complete.split(|byte| *byte == b'\n');
        let head = lines
            .next()
            .and_then(|line| serde_json::from_slice::<Head>(line).ok());
        let Some(head) = head.filter(|head| head.journal == FORMAT) else {
            return Ok(None);
        };
        let mut last = head.after;
        let mut records = Vec::new();
        let mut damaged_lines = 0;
        for line in lines.filter(|line| !line.is_empty()) {
            match serde_json::from_slice::<Record>(line) {
                Ok(record) if record.id > last => {
                    last = record.id;
                    records.push(Arc::new(record));
                }
                _ => damaged_lines += 1,
            }
        }
        Ok(Some(Segment {
            path: path.to_owned(),
            after: head.after,
            records,
            complete: complete.len() as u64,
            rest: rest.len() as u64,
            damaged_lines,
        }))
    }
}

/// Concatenates the records after the last gap. Also returns the id that precedes the first of
/// them.
fn join(segments: Vec<Segment>) -> Option<(EventId, Vec<Arc<Record>>)> {
    let mut joined: Option<(EventId, Vec<Arc<Record>>)> = None;
    for segment in segments {
        match &mut joined {
            Some((floor, records))
                if records.last().map_or(*floor, |record| record.id) == segment.after =>
            {
                records.extend(segment.records);
            }
            _ => joined = Some((segment.after, segment.records)),
        }
    }
    joined
}

/// The segment files, oldest first.
fn paths(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.to_string_lossy().ends_with(SUFFIX) {
            paths.push(path);
        }
    }
    paths.sort();
    Ok(paths)
}
