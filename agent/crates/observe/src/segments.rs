//! A directory of append-only segment files, which stores both the event journal and the logs.
//!
//! Each file is named after a number that increases from one segment to the next, and only its owner may read it. The
//! caller defines the content, and decides when to start a segment and when to delete the oldest.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use basic_os::atomic::sync_directory;

/// How one kind of segment is stored.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Layout {
    pub(crate) suffix: &'static str,
    /// The number in a name is padded with zeros to this width.
    pub(crate) digits: usize,
    /// Whether the directory is synced when a segment is created.
    pub(crate) is_durable: bool,
}

#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) number: u64,
    pub(crate) path: PathBuf,
    pub(crate) bytes: u64,
}

/// The writing end of a directory.
#[derive(Debug)]
pub(crate) struct Segments {
    directory: PathBuf,
    layout: Layout,
    /// Oldest first.
    all: VecDeque<Segment>,
    /// The newest segment, while it is open for appending.
    file: Option<File>,
}

impl Layout {
    /// The segments in a directory, oldest first.
    pub(crate) fn list(self, directory: &Path) -> io::Result<Vec<Segment>> {
        let mut segments = Vec::new();
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let name = entry.file_name();
            let stem = name
                .to_str()
                .and_then(|name| name.strip_suffix(self.suffix));
            if let Some(Ok(number)) = stem.map(str::parse) {
                segments.push(Segment {
                    number,
                    path: entry.path(),
                    bytes: entry.metadata().map_or(0, |file| file.len()),
                });
            }
        }
        segments.sort_by_key(|segment| segment.number);
        Ok(segments)
    }
}

impl Segments {
    /// Takes charge of the `existing` segments. Other files in the directory are never deleted.
    pub(crate) fn new(directory: PathBuf, layout: Layout, existing: Vec<Segment>) -> Self {
        Self {
            directory,
            layout,
            all: existing.into(),
            file: None,
        }
    }

    /// Oldest first.
    pub(crate) fn all(&self) -> &VecDeque<Segment> {
        &self.all
    }

    /// The segment that is open for appending.
    pub(crate) fn active(&self) -> Option<&Segment> {
        self.file.as_ref().and(self.all.back())
    }

    /// Opens the newest segment for appending, and truncates it to `bytes`.
    pub(crate) fn resume(&mut self, bytes: u64) -> io::Result<()> {
        if let Some(newest) = self.all.back_mut() {
            self.file = Some(open_truncated(&newest.path, bytes)?);
            newest.bytes = bytes;
        }
        Ok(())
    }

    /// Starts a segment with `header`. It replaces any segment with the same number.
    pub(crate) fn start(&mut self, number: u64, header: &[u8]) -> io::Result<()> {
        self.close();
        fs::create_dir_all(&self.directory)?;
        let Layout { suffix, digits, .. } = self.layout;
        let path = self.directory.join(format!("{number:0digits$}{suffix}"));
        let mut file = open_truncated(&path, 0)?;
        file.write_all(header)?;
        if self.layout.is_durable {
            sync_directory(&self.directory)?;
        }
        self.all.retain(|segment| segment.path != path);
        self.all.push_back(Segment {
            number,
            path,
            bytes: header.len() as u64,
        });
        self.file = Some(file);
        Ok(())
    }

    /// Appends to the active segment. The bytes are not durable until [`Segments::sync`].
    pub(crate) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let (Some(file), Some(active)) = (&mut self.file, self.all.back_mut()) else {
            return Err(io::ErrorKind::NotFound.into());
        };
        if let Err(error) = file.write_all(bytes) {
            // Roll back a partial line, which would corrupt the next one. If that fails too, the
            // reader drops the line.
            let _ = file.set_len(active.bytes);
            return Err(error);
        }
        active.bytes += bytes.len() as u64;
        Ok(())
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.file.as_ref().map_or(Ok(()), File::sync_data)
    }

    /// Ends the active segment.
    pub(crate) fn close(&mut self) {
        self.file = None;
    }

    /// Deletes the oldest segment, which must not be the active one. A failure is not retried.
    pub(crate) fn remove_oldest(&mut self) -> io::Result<()> {
        let oldest = self.all.pop_front();
        oldest.map_or(Ok(()), |oldest| {
            unless_missing(fs::remove_file(oldest.path))
        })
    }
}

/// Treats a missing file as an empty one, because the writer may delete a segment at any time.
pub(crate) fn unless_missing<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(T::default()),
        other => other,
    }
}

fn open_truncated(path: &Path, bytes: u64) -> io::Result<File> {
    let file = File::options()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(path)?;
    file.set_len(bytes)?;
    Ok(file)
}
