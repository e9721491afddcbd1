//! The format of the log segments, and their size limit.
//!
//! A segment is named after the time of its first line. A line is `TIME \t LEVEL \t SOURCE \t TEXT \n`, where the time
//! is in microseconds since 1970 and the level is 0 to 3. Times increase strictly on each node, so a time is also a
//! cursor. Nothing is synced. After a restart or a failed write a new segment begins, so only its last line can be torn.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use basic_agent_types::logs::LogLevel;
use serde::{Deserialize, Serialize};

use crate::segments::{Layout, Segment, Segments, unless_missing};

const LAYOUT: Layout = Layout {
    suffix: ".log",
    digits: 0,
    is_durable: false,
};
const SEGMENT_BYTES_MAX: u64 = 1 << 20;
const BUFFER_BYTES: usize = 32 << 10;
/// What a file is assumed to take besides its content. This also bounds the number of files.
const FILE_OVERHEAD: u64 = 4096;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Line<T> {
    pub(super) time: u64,
    pub(super) level: LogLevel,
    pub(super) source: T,
    pub(super) text: T,
}

/// The writing end of a directory.
pub(super) struct Store {
    segments: Segments,
    bytes_max: u64,
    buffer: String,
    /// Lines written and lost since the caller reset the counts.
    pub(super) stored: u64,
    pub(super) dropped: u64,
    /// Why the last write failed.
    pub(super) error: Option<io::Error>,
}

impl Store {
    pub(super) fn open(directory: PathBuf, bytes_max: u64) -> Self {
        let existing = segments(&directory).unwrap_or_default();
        Self {
            segments: Segments::new(directory, LAYOUT, existing),
            bytes_max,
            buffer: String::new(),
            stored: 0,
            dropped: 0,
            error: None,
        }
    }

    pub(super) fn last_time(&self) -> Option<u64> {
        self.segments
            .all()
            .iter()
            .rev()
            .find_map(|segment| Some(lines(&read(&segment.path).ok()?).next_back()?.time))
    }

    pub(super) fn bytes(&self) -> u64 {
        let segments = self.segments.all().iter();
        segments.map(|segment| segment.bytes + FILE_OVERHEAD).sum()
    }

    pub(super) fn push(&mut self, line: &Line<&str>) {
        let Line {
            time,
            level,
            source,
            text,
        } = line;
        let _ = writeln!(self.buffer, "{time}\t{}\t{source}\t{text}", *level as u8);
        if self.buffer.len() >= BUFFER_BYTES {
            self.flush();
        }
    }

    pub(super) fn flush(&mut self) {
        let buffer = std::mem::take(&mut self.buffer);
        let Some(first) = lines(&buffer).next() else {
            return;
        };
        self.error = self.write(first.time, &buffer).err();
        let count = if self.error.is_some() {
            self.segments.close();
            &mut self.dropped
        } else {
            &mut self.stored
        };
        *count += buffer.lines().count() as u64;
    }

    /// After a failure, tries to note the gap. The failure then ends with its cause, even if nothing else is logged.
    pub(super) fn retry(&mut self, time: u64) {
        let level = LogLevel::Warn as u8;
        let note = format!(
            "{time}\t{level}\t{}\tearlier lines could not be stored\n",
            basic_agent_cluster::instrumentation::logs::AGENT
        );
        self.error = self
            .write(time, &note)
            .inspect_err(|_| self.segments.close())
            .err();
    }

    fn write(&mut self, time: u64, text: &str) -> io::Result<()> {
        let segment_max = SEGMENT_BYTES_MAX.min(self.bytes_max / 8);
        let is_usable = self.segments.active().is_some_and(|active| {
            active.bytes + FILE_OVERHEAD < segment_max && active.path.exists()
        });
        if !is_usable {
            self.segments.start(time, &[])?;
        }
        while self.segments.all().len() > 1 && self.bytes() + text.len() as u64 > self.bytes_max {
            self.segments.remove_oldest()?;
        }
        self.segments.append(text.as_bytes())
    }
}

/// The segments, oldest first.
pub(super) fn segments(directory: &Path) -> io::Result<Vec<Segment>> {
    unless_missing(LAYOUT.list(directory))
}

/// The text of a segment; empty if it has been deleted meanwhile.
pub(super) fn read(segment: &Path) -> io::Result<String> {
    let bytes = unless_missing(fs::read(segment))?;
    Ok(String::from_utf8(bytes)
        .unwrap_or_else(|torn| String::from_utf8_lossy(torn.as_bytes()).into_owned()))
}

/// The intact lines of a segment.
pub(super) fn lines(segment: &str) -> impl DoubleEndedIterator<Item = Line<&str>> {
    const LEVELS: [LogLevel; 4] = [
        LogLevel::Debug,
        LogLevel::Info,
        LogLevel::Warn,
        LogLevel::Error,
    ];
    segment.split_inclusive('\n').filter_map(|line| {
        let mut fields = line.strip_suffix('\n')?.splitn(4, '\t');
        Some(Line {
            time: fields.next()?.parse().ok()?,
            level: *LEVELS.get(fields.next()?.parse::<usize>().ok()?)?,
            source: fields.next()?,
            text: fields.next()?,
        })
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_oldest_segments_are_deleted_and_a_restart_begins_a_new_one() {
        let directory = tempfile::tempdir().unwrap();
        let text = "x".repeat(5_000);
        for times in [1..20, 20..21] {
            let mut store = Store::open(directory.path().to_owned(), 64 << 10);
            assert_eq!(store.last_time().unwrap_or(0), times.start - 1);
            for time in times {
                store.push(&Line {
                    time,
                    level: LogLevel::Warn,
                    source: "a",
                    text: &text,
                });
                store.flush();
            }
        }
        let found = segments(directory.path()).unwrap();
        let numbers: Vec<_> = found.iter().map(|segment| segment.number).collect();
        assert_eq!(numbers, [14, 15, 16, 17, 18, 19, 20]);
        let newest = read(&directory.path().join("20.log")).unwrap();
        assert_eq!(newest, format!("20\t2\ta\t{text}\n"));
    }

    proptest! {
        #![proptest_config(crate::seeded())]
        #[test]
        fn a_torn_segment_yields_its_whole_lines(text in "\\PC{0,20}", cut in 0..200_usize) {
            let directory = tempfile::tempdir().unwrap();
            let mut store = Store::open(directory.path().to_owned(), 0);
            for time in 0..3 {
                store.push(&Line { time, level: LogLevel::Warn, source: "a b", text: &text });
            }
            let torn = &store.buffer[..store.buffer.floor_char_boundary(cut)];
            let intact = lines(torn).map(|line| line.text == text && line.level == LogLevel::Warn);
            prop_assert_eq!(intact.collect::<Vec<_>>(), vec![true; torn.matches('\n').count()]);
        }
    }
}
