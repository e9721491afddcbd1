//! Follows the app's log files across rotation and restarts.
//!
//! A file is identified by its inode, so a renamed file is read to its end and never twice. A hash of its first bytes
//! reveals truncation and the reuse of an inode.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use basic_os::atomic::replace_unsynced;
use basic_os::lines::Lines;
use basic_os::paths;
use serde::{Deserialize, Serialize};
use wildmatch::WildMatch;

const FILES_MAX: usize = 256;
/// The most that is read from one file in one poll.
const CHUNK_BYTES: u64 = 512 << 10;
const HEAD_BYTES: u64 = 256;
/// How long a rotated file stays open without new data, for an app that has not reopened its log yet.
const LINGER: Duration = Duration::from_secs(30);
const COMPRESSED: [&str; 5] = ["gz", "zst", "xz", "bz2", "zip"];

/// Receives a source and a line.
type Emit<'a> = dyn FnMut(&str, &[u8]) + 'a;

pub(super) struct Tail {
    patterns: Vec<PathBuf>,
    files: Vec<Followed>,
    checkpoint: PathBuf,
    saved: Vec<Position>,
    /// What the last poll could not read.
    pub(super) errors: Vec<(PathBuf, io::Error)>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Position {
    source: String,
    inode: u64,
    /// The end of the last whole line.
    offset: u64,
    /// A hash of the first bytes before `offset`.
    head: String,
}

struct Followed {
    file: File,
    device: u64,
    position: Position,
    /// The end of what has been passed to `lines`.
    read: u64,
    lines: Lines,
    /// When it last had data or matched a pattern.
    active: Instant,
}

impl Tail {
    /// Continues from the checkpoint, also in files that have been renamed since.
    pub(super) fn resume(patterns: Vec<PathBuf>, checkpoint: PathBuf) -> Self {
        let saved: Vec<Position> =
            serde_json::from_slice(&fs::read(&checkpoint).unwrap_or_default()).unwrap_or_default();
        let neighbours: Vec<_> = patterns
            .iter()
            .flat_map(|pattern| {
                expand(&pattern.with_file_name("*")).unwrap_or_else(|_| vec![pattern.clone()])
            })
            .filter_map(|path| {
                Some((
                    fs::metadata(&path)
                        .ok()
                        .filter(fs::Metadata::is_file)?
                        .ino(),
                    path,
                ))
            })
            .collect();
        let files = saved
            .iter()
            .filter(|position| position.offset > 0)
            .filter_map(|position| {
                let (_, path) = neighbours
                    .iter()
                    .find(|(inode, _)| *inode == position.inode)?;
                let mut file = Followed::open(path).ok()?;
                (file.position, file.read) = (position.clone(), position.offset);
                (file.head().ok()? == position.head).then_some(file)
            });
        Self {
            files: files.collect(),
            patterns,
            checkpoint,
            saved,
            errors: Vec::new(),
        }
    }

    /// Reads new lines. Returns whether more are waiting.
    pub(super) fn poll(&mut self, emit: &mut Emit<'_>) -> bool {
        self.errors.clear();
        let began = Instant::now();
        for pattern in self.patterns.clone() {
            match expand(&pattern) {
                Ok(paths) => {
                    for path in paths {
                        if let Err(error) = self.follow(&path) {
                            self.errors.push((path, error));
                        }
                    }
                }
                Err(error) => self.errors.push((pattern, error)),
            }
        }
        let mut behind = false;
        self.files.retain_mut(|file| {
            match file.read(emit) {
                Ok(more) => behind |= more,
                Err(error) => self
                    .errors
                    .push((file.position.source.clone().into(), error)),
            }
            let keep = began.duration_since(file.active) < LINGER;
            if !keep {
                file.lines.finish(|line| emit(&file.position.source, line));
            }
            keep
        });
        behind
    }

    /// Writes the checkpoint. If that fails, the next call tries again; at worst a restart repeats lines.
    /// It is not synced, because it changes several times a second while the app logs.
    pub(super) fn save(&mut self) {
        let positions: Vec<_> = self
            .files
            .iter()
            .map(|file| file.position.clone())
            .collect();
        let write = || {
            let temporary = self.checkpoint.with_extension("tmp");
            replace_unsynced(
                &self.checkpoint,
                &temporary,
                &serde_json::to_vec(&positions)?,
            )
        };
        if positions != self.saved && write().is_ok() {
            self.saved = positions;
        }
    }

    fn follow(&mut self, path: &Path) -> io::Result<()> {
        let metadata = paths::metadata(path)?;
        let identity = (metadata.dev(), metadata.ino());
        if let Some(file) = self
            .files
            .iter_mut()
            .find(|file| (file.device, file.position.inode) == identity)
        {
            file.active = Instant::now();
        } else if !metadata.is_file() {
            return Err(io::Error::other("it is not a regular file"));
        } else if self.files.len() >= FILES_MAX {
            return Err(io::Error::other(format!(
                "the limit of {FILES_MAX} log files is reached"
            )));
        } else {
            self.files.push(Followed::open(path)?);
        }
        Ok(())
    }
}

impl Followed {
    fn open(path: &Path) -> io::Result<Self> {
        let file = paths::open(path)?;
        let metadata = file.metadata()?;
        let position = Position {
            source: name(path),
            inode: metadata.ino(),
            ..Position::default()
        };
        Ok(Self {
            file,
            device: metadata.dev(),
            position,
            read: 0,
            lines: Lines::default(),
            active: Instant::now(),
        })
    }

    /// Reads one chunk. Returns whether there is more.
    fn read(&mut self, emit: &mut Emit<'_>) -> io::Result<bool> {
        let length = self.file.metadata()?.len();
        if length < self.read || (self.position.offset > 0 && self.head()? != self.position.head) {
            self.lines.finish(|line| emit(&self.position.source, line));
            (self.read, self.position.offset) = (0, 0);
        }
        let chunk = self.bytes(self.read, CHUNK_BYTES.min(length - self.read))?;
        if chunk.is_empty() {
            return Ok(false);
        }
        // Secrets in UTF-16 text would not be detected, so reject it.
        if self.read == 0 && matches!(chunk[..], [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) {
            return Err(io::Error::other("it is UTF-16; only UTF-8 is supported"));
        }
        // After truncation, a writer without O_APPEND leaves a hole before its next line.
        let hole = chunk.iter().take_while(|byte| **byte == 0).count();
        self.lines
            .push(&chunk[hole..], |line| emit(&self.position.source, line));
        if let Some(end) = chunk.iter().rposition(|byte| *byte == b'\n') {
            self.position.offset = self.read + end as u64 + 1;
        }
        self.read += chunk.len() as u64;
        self.position.head = self.head()?;
        self.active = Instant::now();
        Ok(self.read < length)
    }

    fn head(&self) -> io::Result<String> {
        Ok(blake3::hash(&self.bytes(0, HEAD_BYTES.min(self.position.offset))?).to_string())
    }

    fn bytes(&self, offset: u64, count: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; count.try_into().map_err(io::Error::other)?];
        let count = self.file.read_at(&mut bytes, offset)?;
        bytes.truncate(count);
        Ok(bytes)
    }
}

/// The uncompressed files that a pattern names, most recently modified first.
fn expand(pattern: &Path) -> io::Result<Vec<PathBuf>> {
    if !name(pattern).contains(['*', '?']) {
        return Ok(vec![pattern.to_owned()]);
    }
    let wanted = WildMatch::new(&name(pattern));
    let mut paths: Vec<_> = paths::names(pattern.with_file_name("."))?
        .into_iter()
        .map(|name| pattern.with_file_name(name))
        .filter(|path| {
            !COMPRESSED
                .iter()
                .any(|suffix| path.extension() == Some(suffix.as_ref()))
        })
        .filter(|path| wanted.matches(&name(path)) && path.is_file())
        .collect();
    paths.sort_by_cached_key(|path| {
        std::cmp::Reverse(fs::metadata(path).map_or(0, |file| file.mtime()))
    });
    Ok(paths)
}

fn name(path: &Path) -> String {
    path.file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned()
}
