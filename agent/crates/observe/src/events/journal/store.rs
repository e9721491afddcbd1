//! The format of the journal's segments, and their retention.
//!
//! The directory holds at most [`SEGMENTS_MAX`] segments of about [`SEGMENT_BYTES`], named after N. Each
//! is JSON Lines: a header `{"journal":1,"after":N}`, then records with increasing ids above N, with none missing
//! between N and the first. A segment continues its predecessor if N is that segment's last id. Otherwise records
//! were lost in between, and older ones are no longer served.
//!
//! A last line truncated by a crash is dropped on open. A partial write is rolled back immediately. Unreadable
//! lines, and files without a valid header, are logged and skipped.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::events::record::{EventId, Record};
use crate::segments::{Layout, Segments, unless_missing};

/// Maximum number of segments retained.
pub(super) const SEGMENTS_MAX: usize = 3;
/// The size in bytes at which a new segment is started.
const SEGMENT_BYTES: u64 = 1024 * 1024;
/// Maximum number of bytes read from a file. No valid segment is larger.
const FILE_BYTES_MAX: u64 = 4 * SEGMENT_BYTES;
/// The file format version.
const FORMAT: u32 = 1;
const LAYOUT: Layout = Layout {
    suffix: ".jsonl",
    digits: 20,
    is_durable: true,
};

/// The segment files, open for appending.
#[derive(Debug)]
pub(super) struct Store {
    segments: Segments,
    /// The id of the last record written.
    last: EventId,
    /// The low watermark: every record after it, up to `last`, is on disk.
    low_watermark: EventId,
    segment_bytes: u64,
}

/// What was found in a directory.
pub(super) struct Opened {
    pub(super) store: Store,
    pub(super) records: Vec<Arc<Record>>,
    /// The id that `records` follow without a gap.
    pub(super) low_watermark: EventId,
}

#[derive(Debug, Serialize, Deserialize)]
struct Header {
    journal: u32,
    after: EventId,
}

/// The parsed contents of one file.
struct Contents {
    after: EventId,
    records: Vec<Arc<Record>>,
    /// Bytes up to the end of the last complete line.
    complete: u64,
    /// Bytes after it.
    rest: u64,
    corrupt_lines: usize,
}

impl Store {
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
        let (mut valid, mut found) = (Vec::new(), Vec::new());
        for segment in LAYOUT.list(directory)? {
            let file = segment.path.display();
            let Some(contents) = Contents::read(&segment.path)? else {
                warn!(%file, "skipping an event file in an unknown format");
                continue;
            };
            if contents.corrupt_lines > 0 || contents.rest > 0 {
                warn!(%file, lines = contents.corrupt_lines, cut_bytes = contents.rest, "dropping corrupt or truncated events");
            }
            valid.push(segment);
            found.push(contents);
        }
        let mut segments = Segments::new(directory.to_owned(), LAYOUT, valid);
        if let Some(last) = found.last().filter(|last| last.complete < segment_bytes) {
            segments.resume(last.complete)?;
        }
        let (low_watermark, records) = join(found).unwrap_or((fresh, Vec::new()));
        let last = records.last().map_or(low_watermark, |record| record.id);
        Ok(Opened {
            store: Self {
                segments,
                last,
                low_watermark,
                segment_bytes,
            },
            records,
            low_watermark,
        })
    }

    /// Appends records that follow `after` without a gap. They are not durable until
    /// [`Store::sync`].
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
        let fits = self
            .segments
            .active()
            .is_some_and(|active| active.bytes < self.segment_bytes);
        if !(continues && fits) {
            self.begin(after)?;
        }
        self.segments.append(&lines)?;
        self.last = records.last().map_or(self.last, |record| record.id);
        Ok(())
    }

    /// Makes all written records durable.
    ///
    /// # Errors
    /// The fsync failed.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        self.segments.sync()
    }

    /// The last record that was written.
    pub(super) fn last(&self) -> EventId {
        self.last
    }

    /// The low watermark: every record after it is on disk.
    pub(super) fn low_watermark(&self) -> EventId {
        self.low_watermark
    }

    fn begin(&mut self, after: EventId) -> io::Result<()> {
        self.segments.close();
        // Delete old segments first, because the disk may be full.
        while self.segments.all().len() >= SEGMENTS_MAX {
            self.segments.remove_oldest()?;
            let oldest = self.segments.all().front();
            self.low_watermark = oldest.map_or(after, |oldest| {
                self.low_watermark.max(EventId(oldest.number))
            });
        }
        let mut header = serde_json::to_vec(&Header {
            journal: FORMAT,
            after,
        })?;
        header.push(b'\n');
        // An existing file with this name starts after the same id, so it has no records and can be
        // overwritten.
        self.segments.start(after.0, &header)?;
        if after != self.last {
            self.low_watermark = after;
        }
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
    for segment in LAYOUT.list(directory)? {
        found.extend(unless_missing(Contents::read(&segment.path))?);
    }
    let Some((low_watermark, mut records)) = join(found) else {
        return Ok(None);
    };
    let begin = records.partition_point(|record| record.id <= cursor);
    records.drain(..begin);
    records.truncate(limit);
    Ok(Some((low_watermark, records)))
}

impl Contents {
    /// `None` if the file is not a segment in this format.
    fn read(path: &Path) -> io::Result<Option<Contents>> {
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
        let header = lines
            .next()
            .and_then(|line| serde_json::from_slice::<Header>(line).ok());
        let Some(header) = header.filter(|header| header.journal == FORMAT) else {
            return Ok(None);
        };
        let mut last = header.after;
        let mut records = Vec::new();
        let mut corrupt_lines = 0;
        for line in lines.filter(|line| !line.is_empty()) {
            match serde_json::from_slice::<Record>(line) {
                Ok(record) if record.id > last => {
                    last = record.id;
                    records.push(Arc::new(record));
                }
                _ => corrupt_lines += 1,
            }
        }
        Ok(Some(Contents {
            after: header.after,
            records,
            complete: complete.len() as u64,
            rest: rest.len() as u64,
            corrupt_lines,
        }))
    }
}

/// Concatenates the records after the last gap. Also returns the id that precedes the first of
/// them.
fn join(segments: Vec<Contents>) -> Option<(EventId, Vec<Arc<Record>>)> {
    let mut joined: Option<(EventId, Vec<Arc<Record>>)> = None;
    for segment in segments {
        match &mut joined {
            Some((low_watermark, records))
                if records.last().map_or(*low_watermark, |record| record.id) == segment.after =>
            {
                records.extend(segment.records);
            }
            _ => joined = Some((segment.after, segment.records)),
        }
    }
    joined
}
