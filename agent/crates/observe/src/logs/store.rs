//! A directory of segment files with a size limit.
//!
//! A segment is named after the time of its first line. A line is `TIME \t LEVEL \t SOURCE \t TEXT \n`, where the time
//! is in microseconds since 1970 and the level is 0 to 3. Times increase strictly on each node, so a time is also a
//! cursor. Nothing is synced. After a restart or a failed write a new segment begins, so only its last line can be torn.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use basic_agent_api_types::logs::LogLevel;
use serde::{Deserialize, Serialize};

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
#[derive(Default)]
pub(super) struct Store {
    directory: PathBuf,
    bytes_max: u64,
    /// Paths and sizes, oldest first.
    segments: VecDeque<(PathBuf, u64)>,
    file: Option<File>,
    buffer: String,
    /// Lines written and lost since the caller reset the counts.
    pub(super) stored: u64,
    pub(super) dropped: u64,
    /// Why the last write failed.
    pub(super) error: Option<io::Error>,
}

impl Store {
    pub(super) fn open(directory: PathBuf, bytes_max: u64) -> Self {
        let sized = segments(&directory)
            .unwrap_or_default()
            .into_iter()
            .map(|(_, path)| {
                let bytes = fs::metadata(&path).map_or(0, |file| file.len());
                (path, bytes + FILE_OVERHEAD)
            });
        Self {
            segments: sized.collect(),
            directory,
            bytes_max,
            ..Self::default()
        }
    }

    pub(super) fn last_time(&self) -> Option<u64> {
        self.segments
            .iter()
            .rev()
            .find_map(|(path, _)| Some(lines(&read(path).ok()?).next_back()?.time))
    }

    pub(super) fn bytes(&self) -> u64 {
        self.segments.iter().map(|(_, bytes)| bytes).sum()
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
            &mut self.dropped
        } else {
            &mut self.stored
        };
        *count += buffer.lines().count() as u64;
    }

    fn write(&mut self, time: u64, text: &str) -> io::Result<()> {
        let segment_max = SEGMENT_BYTES_MAX.min(self.bytes_max / 8);
        let usable = self
            .segments
            .back()
            .is_some_and(|(path, bytes)| *bytes < segment_max && path.exists());
        let mut file = match self.file.take().filter(|_| usable) {
            Some(file) => file,
            None => {
                fs::create_dir_all(&self.directory)?;
                let path = self.directory.join(format!("{time}.log"));
                let file = File::options()
                    .append(true)
                    .create(true)
                    .mode(0o600)
                    .open(&path)?;
                self.segments.push_back((path, FILE_OVERHEAD));
                file
            }
        };
        if let Some((_, bytes)) = self.segments.back_mut() {
            *bytes += text.len() as u64;
        }
        while self.segments.len() > 1 && self.bytes() > self.bytes_max {
            unless_missing(fs::remove_file(&self.segments[0].0))?;
            self.segments.pop_front();
        }
        file.write_all(text.as_bytes())?;
        self.file = Some(file);
        Ok(())
    }
}

/// The segments with the times of their first lines, oldest first.
pub(super) fn segments(directory: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let entries: Vec<_> = unless_missing(fs::read_dir(directory).and_then(Iterator::collect))?;
    let mut segments: Vec<_> = entries
        .iter()
        .filter_map(|entry: &fs::DirEntry| {
            Some((
                entry
                    .file_name()
                    .to_str()?
                    .strip_suffix(".log")?
                    .parse()
                    .ok()?,
                entry.path(),
            ))
        })
        .collect();
    segments.sort();
    Ok(segments)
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

fn unless_missing<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(T::default()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(crate::seeded())]
        #[test]
        fn a_torn_segment_yields_its_whole_lines(text in "\\PC{0,20}", cut in 0..200_usize) {
            let mut store = Store::default();
            for time in 0..3 {
                store.push(&Line { time, level: LogLevel::Warn, source: "a b", text: &text });
            }
            let torn = &store.buffer[..store.buffer.floor_char_boundary(cut)];
            let intact = lines(torn).map(|line| line.text == text && line.level == LogLevel::Warn);
            prop_assert_eq!(intact.collect::<Vec<_>>(), vec![true; torn.matches('\n').count()]);
        }
    }
}
