//! Facts about files. A path that leads nowhere has the value `None`, and every other failure is [`Unknown`].
//!
//! The functions that return no [`Fact`] treat an unknown file as a missing one. The snapshot still lists it.

use std::fs::{self, FileType, Metadata};
use std::io::{self, Read as _};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rustix::fs::OFlags;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::host::facts::{Fact, Unknown, observe_detail, observe_secret};
use crate::paths::{self, Intent};

/// A larger file is no script, and holds no settings.
pub const TEXT_BYTES_MAX: u64 = 256 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Kind {
    File,
    Directory,
    Link,
    Socket,
    Other,
}

/// What stat(2) says about a file.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Stat {
    pub kind: Kind,
    pub user: u32,
    pub group: u32,
    pub mode: u32,
    pub size: u64,
    /// The device and the inode.
    pub identity: (u64, u64),
    /// The last change of the inode, in seconds since the epoch.
    pub changed: i64,
    /// The last change of the content, since the epoch.
    modified: Duration,
}

/// What the first bytes of a file show.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Format {
    Empty,
    Program,
    Script,
    Sqlite,
    Other,
}

/// The questions of [`Path`] as facts.
pub trait PathFacts: AsRef<Path> {
    /// Follows links.
    fn stat(&self) -> Option<Stat> {
        stat(self.as_ref()).ok()?
    }

    /// Describes a link itself.
    fn lstat(&self) -> Option<Stat> {
        lstat(self.as_ref()).ok()?
    }

    fn is_present(&self) -> bool {
        self.stat().is_some()
    }

    fn is_directory(&self) -> bool {
        self.stat().is_some_and(|stat| stat.kind == Kind::Directory)
    }

    fn is_regular_file(&self) -> bool {
        self.stat().is_some_and(|stat| stat.kind == Kind::File)
    }

    fn is_link(&self) -> bool {
        self.lstat().is_some_and(|stat| stat.kind == Kind::Link)
    }

    fn link_target(&self) -> Option<PathBuf> {
        let path = self.as_ref();
        observe_detail(format_args!("link {path:?}"), || {
            present(path, path.read_link())
        })
        .ok()?
    }

    /// The path without links.
    fn resolved(&self) -> Option<PathBuf> {
        let path = self.as_ref();
        observe_detail(format_args!("resolved {path:?}"), || {
            present(path, path.canonicalize())
        })
        .ok()?
    }

    /// Like [`PathFacts::resolved`], but only through links whose owners have that access themselves.
    fn resolved_for(&self, intent: Intent) -> Option<PathBuf> {
        let path = self.as_ref();
        let look = || match paths::canonicalize(path, intent) {
            // That a link must not be followed is known.
            Err(error) if paths::is_refusal(&error) => Ok(None),
            outcome => present(path, outcome),
        };
        observe_detail(format_args!("resolved {path:?} {intent:?}"), look).ok()?
    }
}

impl PathFacts for Path {}

impl Stat {
    pub fn modified(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + self.modified
    }
}

impl From<&Metadata> for Stat {
    fn from(metadata: &Metadata) -> Self {
        let modified = metadata
            .modified()
            .ok()
            .and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok());
        Self {
            kind: metadata.file_type().into(),
            user: metadata.uid(),
            group: metadata.gid(),
            mode: metadata.mode(),
            size: metadata.len(),
            identity: (metadata.dev(), metadata.ino()),
            changed: metadata.ctime(),
            modified: modified.unwrap_or_default(),
        }
    }
}

impl From<FileType> for Kind {
    fn from(kind: FileType) -> Self {
        match kind {
            _ if kind.is_file() => Self::File,
            _ if kind.is_dir() => Self::Directory,
            _ if kind.is_symlink() => Self::Link,
            _ if kind.is_socket() => Self::Socket,
            _ => Self::Other,
        }
    }
}

pub fn lstat(path: &Path) -> Fact<Option<Stat>> {
    let look = || {
        present(
            path,
            path.symlink_metadata()
                .map(|metadata| Stat::from(&metadata)),
        )
    };
    observe_detail(format_args!("file {path:?}"), look)
}

pub fn stat(path: &Path) -> Fact<Option<Stat>> {
    match lstat(path)? {
        Some(link) if link.kind == Kind::Link => {
            let look = || present(path, path.metadata().map(|metadata| Stat::from(&metadata)));
            observe_detail(format_args!("target {path:?}"), look)
        }
        other => Ok(other),
    }
}

/// The paths of up to `limit` entries of a directory.
pub fn list(directory: &Path, limit: usize) -> Vec<(PathBuf, Kind)> {
    let read = || {
        let mut entries = Vec::new();
        for entry in paths::read_dir(directory)?.take(limit) {
            let entry = entry?;
            let kind = paths::if_present(entry.file_type())?;
            entries.extend(kind.map(|kind| (PathBuf::from(entry.file_name()), Kind::from(kind))));
        }
        Ok(entries)
    };
    let entries = observe_detail(format_args!("entries {directory:?} {limit}"), || {
        present(directory, read())
    });
    let entries = entries.unwrap_or_default().unwrap_or_default().into_iter();
    entries
        .map(|(name, kind)| (directory.join(name), kind))
        .collect()
}

/// The text of a script or a file of settings. It is empty if the file is large or special.
pub fn text(path: &Path, redact: fn(&str) -> String) -> String {
    let look = || {
        let is_small = path
            .stat()
            .is_some_and(|stat| stat.kind == Kind::File && stat.size <= TEXT_BYTES_MAX);
        let bytes = if is_small {
            present(path, paths::read(path))?
        } else {
            None
        };
        Ok(String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned())
    };
    observe_secret(format_args!("text {path:?}"), look, |text| redact(&text)).unwrap_or_default()
}

/// Like [`text`], for a file of which a report must show nothing.
pub fn secret_text(path: &Path) -> String {
    text(path, |_| String::new())
}

/// The text of one of the kernel's files that holds no secret.
pub fn kernel_text(path: &str) -> Fact<Option<String>> {
    let look = || {
        present(
            path.as_ref(),
            fs::read(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()),
        )
    };
    crate::host::facts::observe(format_args!("kernel {path}"), look)
}

/// It opens the file, and closing that releases this process's locks on it. `None` also for a link.
pub fn format(path: &Path) -> Option<Format> {
    const SQLITE: &[u8] = b"SQLite format 3\0";
    let read = || {
        let mut start = Vec::new();
        let file = paths::open_with(path, OFlags::NONBLOCK | OFlags::NOFOLLOW, 0)?;
        file.take(SQLITE.len() as u64).read_to_end(&mut start)?;
        Ok(match &start[..] {
            [] => Format::Empty,
            [0x7f, b'E', b'L', b'F', ..] => Format::Program,
            [b'#', b'!', ..] => Format::Script,
            SQLITE => Format::Sqlite,
            _ => Format::Other,
        })
    };
    observe_detail(format_args!("format {path:?}"), || present(path, read())).ok()?
}

/// The names of a file's extended attributes.
pub fn attribute_names(path: &Path) -> Vec<String> {
    let look = || {
        let mut buffer = vec![0; 1 << 16];
        let length = match rustix::fs::llistxattr(path, &mut buffer[..]) {
            Err(Errno::NOTSUP) => 0,
            listed => present(path, listed.map_err(io::Error::from))?.unwrap_or(0),
        };
        let names = String::from_utf8_lossy(&buffer[..length]);
        Ok(names.split_terminator('\0').map(str::to_owned).collect())
    };
    observe_detail(format_args!("attributes {path:?}"), look).unwrap_or_default()
}

/// Turns the outcome of a call on `path` into a fact.
pub fn present<T>(path: &Path, outcome: io::Result<T>) -> Fact<Option<T>> {
    use io::ErrorKind::{InvalidFilename, InvalidInput, IsADirectory, NotADirectory, NotFound};
    let error = match outcome {
        Ok(value) => return Ok(Some(value)),
        Err(error) => error,
    };
    // A process that has exited gives ESRCH.
    if matches!(
        error.kind(),
        NotFound | NotADirectory | IsADirectory | InvalidFilename | InvalidInput
    ) || matches!(
        Errno::from_io_error(&error),
        Some(Errno::LOOP | Errno::SRCH)
    ) {
        return Ok(None);
    }
    // Any value of the app's settings may be tried as a path, so the part that is not known to exist may be a secret.
    let existing = path
        .ancestors()
        .find(|ancestor| ancestor.symlink_metadata().is_ok());
    Err(Unknown::new(
        existing.unwrap_or(".".as_ref()).display(),
        &error,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_path_that_leads_nowhere_is_missing() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        fs::write(at("file"), "#!/bin/sh").unwrap();
        std::os::unix::fs::symlink("loop", at("loop")).unwrap();
        for name in ["none", "file/below", "loop", "a\0b", &"x".repeat(300)] {
            assert!(stat(&at(name)).unwrap().is_none(), "{name}");
            assert!(
                present(&at(name), paths::read(at(name))).unwrap().is_none(),
                "{name}"
            );
        }
        assert_eq!(format(&at("file")), Some(Format::Script));

        let unknown = present::<()>(&at("hunter2"), Err(Errno::IO.into())).unwrap_err();
        assert_eq!(Path::new(&unknown.subject), directory.path());
    }
}
