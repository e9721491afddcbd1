//! Tells whether a SQLite database was copied in a consistent state.
//!
//! SQLite recovers from any state that its files had at one instant, as after a power cut. So a copy is sound if the files
//! that it was made from have not changed meanwhile. Only the write-ahead log may grow, because its frames have checksums and
//! any prefix of it is valid. This needs no lock, so it never makes the database's own program wait.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use basic_os::paths::{Directory, if_present};
use rustix::fs::OFlags;

use super::disk;

const HEADER: &[u8; 16] = b"SQLite format 3\0";
/// The log's header has salts, which change whenever SQLite begins to overwrite the log.
const LOG_HEADER_BYTES: u64 = 32;
const LOG: &str = "-wal";
const JOURNAL: &str = "-journal";
/// SQLite rebuilds this index of the log, so it is never copied.
const LOG_INDEX: &str = "-shm";
/// Two writes within one tick of the kernel's clock leave the same change time.
pub(super) const CLOCK_TICK: Duration = Duration::from_millis(20);

/// All that must be the same before and after a copy.
#[derive(Debug, PartialEq)]
pub(super) struct State {
    database: Option<Version>,
    journal: Option<Version>,
    log_header: Option<Vec<u8>>,
}

#[derive(Debug, PartialEq)]
struct Version {
    inode: u64,
    size: u64,
    changed: SystemTime,
}

impl State {
    pub(super) fn read(directory: &Directory, name: &OsStr) -> io::Result<Self> {
        let mut log_header = None;
        if let Some(log) = open(directory, &with_suffix(name, LOG))? {
            log.take(LOG_HEADER_BYTES)
                .read_to_end(log_header.insert(Vec::new()))?;
        }
        Ok(Self {
            database: Version::read(directory, name)?,
            journal: Version::read(directory, &with_suffix(name, JOURNAL))?,
            log_header,
        })
    }

    /// Whether any further write will show in the state.
    pub(super) fn is_settled(&self) -> bool {
        let is_recent =
            |version: &Version| version.changed.elapsed().is_ok_and(|age| age < CLOCK_TICK);
        !self.database.iter().chain(&self.journal).any(is_recent)
    }
}

impl Version {
    fn read(directory: &Directory, name: &OsStr) -> io::Result<Option<Self>> {
        let metadata = if_present(directory.join(name).symlink_metadata())?;
        Ok(metadata.map(|metadata| {
            let seconds = Duration::from_secs(metadata.ctime().unsigned_abs());
            let fraction = Duration::from_nanos(metadata.ctime_nsec().unsigned_abs());
            Self {
                inode: metadata.ino(),
                size: metadata.len(),
                changed: SystemTime::UNIX_EPOCH + seconds + fraction,
            }
        }))
    }
}

/// The files that make up a copy of a database.
pub(super) fn copied_files(database: &Path) -> [PathBuf; 3] {
    ["", LOG, JOURNAL].map(|suffix| with_suffix(database.as_os_str(), suffix).into())
}

/// All files that a database at this path can have.
pub(crate) fn database_files(database: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    copied_files(database)
        .into_iter()
        .chain([log_index(database)])
}

/// The index of a database's log. It exists while a program uses the database in WAL mode.
pub(crate) fn log_index(database: &Path) -> PathBuf {
    with_suffix(database.as_os_str(), LOG_INDEX).into()
}

/// The name of the database to which a log, a journal or an index with this name would belong.
pub(super) fn owner_of(name: &OsStr) -> Option<&OsStr> {
    let mut suffixes = [LOG, JOURNAL, LOG_INDEX].into_iter();
    let owner = suffixes.find_map(|suffix| name.as_bytes().strip_suffix(suffix.as_bytes()));
    owner
        .filter(|owner| !owner.is_empty())
        .map(OsStr::from_bytes)
}

pub(super) fn is_database(directory: &Directory, name: &OsStr) -> io::Result<bool> {
    open(directory, name)?.map_or(Ok(false), |file| has_header(&file))
}

pub(super) fn has_header(file: &File) -> io::Result<bool> {
    let mut start = [0; HEADER.len()];
    file.read_at(&mut start, 0)?;
    Ok(start == *HEADER)
}

/// `None` unless it is a regular file.
fn open(directory: &Directory, name: &OsStr) -> io::Result<Option<File>> {
    let metadata = if_present(directory.join(name).symlink_metadata())?;
    if !metadata.is_some_and(|metadata| metadata.is_file()) {
        return Ok(None);
    }
    match disk::open_at(directory, name, OFlags::RDONLY) {
        Err(error) if disk::is_replaced(&error) => Ok(None),
        opened => opened.map(Some),
    }
}

fn with_suffix(name: &OsStr, suffix: &str) -> OsString {
    [name, suffix.as_ref()].into_iter().collect()
}
