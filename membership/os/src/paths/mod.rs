//! File access for paths that another account can influence.
//!
//! A root agent works in directories of the app and of the database. Their accounts can replace any name there with a
//! symbolic link, at any moment. These functions are like those of [`std::fs`], but follow a link only if root owns it,
//! or if its owner could reach the target anyway (see `trust`). Otherwise they fail with
//! [`io::ErrorKind::PermissionDenied`] and name the link. An agent that is not root follows every link.
//!
//! A path is walked one name at a time, and the operation uses the descriptor at which the walk ended. A check of a
//! path therefore says nothing about its next use: call these functions each time, or keep a [`Directory`].
//!
//! All functions block.

mod create;
mod draft;
#[cfg(test)]
mod tests;
mod trust;
mod walk;

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Mode, OFlags, openat, renameat, unlinkat};

use crate::atomic::directory_of;

pub use create::{Owner, create_dir_all, create_dir_all_for};
pub use draft::Draft;

/// What the caller will do with a path. The owner of each link on the way must be able to do the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intent {
    /// Reads only its metadata.
    Look,
    /// Reads a file, or lists a directory.
    Read,
    /// Creates or changes a file. For a directory: reads or changes anything below it.
    Write,
}

/// Where a path leads: a name in an open directory. The name may be missing, and was not a link.
#[derive(Debug)]
pub struct Place {
    parent: Directory,
    name: OsString,
    /// The name is a link of `/proc`, such as that of a pipe, which only the kernel can follow.
    is_magic: bool,
}

/// An open directory. It stays the same one, whatever happens to its path.
#[derive(Debug)]
pub struct Directory {
    handle: OwnedFd,
    path: PathBuf,
}

/// Follows the permitted links of `path`, including the last. Only the last name may be missing.
pub fn resolve(path: impl AsRef<Path>, intent: Intent) -> io::Result<Place> {
    let walked = walk::walk(path.as_ref())?;
    if is_guarded() {
        for link in &walked.links {
            trust::require(link, &walked.place, intent)?;
        }
    }
    Ok(walked.place)
}

/// Opens a directory.
pub fn directory(path: impl AsRef<Path>, intent: Intent) -> io::Result<Directory> {
    let place = resolve(path, intent)?;
    let handle = place.open(walk::HANDLE | OFlags::DIRECTORY, 0)?.into();
    let path = place.path();
    Ok(Directory { handle, path })
}

/// Opens a file. With [`OFlags::CREATE`], a new one gets `mode` less the umask.
pub fn open_with(path: impl AsRef<Path>, flags: OFlags, mode: u32) -> io::Result<File> {
    let path = path.as_ref();
    if !is_guarded() {
        return Ok(rustix::fs::open(path, flags | OFlags::CLOEXEC, raw_mode(mode))?.into());
    }
    if let Some(handle) = walk::handle_without_links(path, flags) {
        return Ok(handle.into());
    }
    let writes = flags.intersects(OFlags::WRONLY | OFlags::RDWR | OFlags::CREATE);
    let intent = if writes { Intent::Write } else { Intent::Read };
    if flags.intersects(OFlags::NOFOLLOW | OFlags::EXCL) {
        return entry(path, intent)?.open(flags, mode);
    }
    resolve(path, intent)?.open(flags, mode)
}

/// Like [`File::open`].
pub fn open(path: impl AsRef<Path>) -> io::Result<File> {
    open_with(path, OFlags::RDONLY, 0)
}

/// Like [`File::create`], with the mode of a new file.
pub fn create(path: impl AsRef<Path>, mode: u32) -> io::Result<File> {
    open_with(path, OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC, mode)
}

/// Like [`File::create_new`], with the file's mode.
pub fn create_new(path: impl AsRef<Path>, mode: u32) -> io::Result<File> {
    open_with(path, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL, mode)
}

/// Opens a file for appending, and creates it if it is missing.
pub fn append(path: impl AsRef<Path>, mode: u32) -> io::Result<File> {
    open_with(path, OFlags::WRONLY | OFlags::CREATE | OFlags::APPEND, mode)
}

/// Like [`fs::read`].
pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    open(path)?.read_to_end(&mut content)?;
    Ok(content)
}

/// Like [`fs::read_to_string`].
pub fn read_to_string(path: impl AsRef<Path>) -> io::Result<String> {
    io::read_to_string(open(path)?)
}

/// Like [`fs::write`], with the mode of a new file.
pub fn write(path: impl AsRef<Path>, content: impl AsRef<[u8]>, mode: u32) -> io::Result<()> {
    create(path, mode)?.write_all(content.as_ref())
}

/// Like [`fs::metadata`].
pub fn metadata(path: impl AsRef<Path>) -> io::Result<Metadata> {
    resolve(path, Intent::Look)?.metadata()
}

/// Like [`fs::canonicalize`]. The result is for messages and comparisons, or for another call of this module.
pub fn canonicalize(path: impl AsRef<Path>, intent: Intent) -> io::Result<PathBuf> {
    let place = resolve(path, intent)?;
    place.metadata().map(|_| place.path())
}

/// Like [`fs::remove_file`].
pub fn remove_file(path: impl AsRef<Path>) -> io::Result<()> {
    let place = entry(path.as_ref(), Intent::Write)?;
    Ok(unlinkat(&place.parent, &place.name, AtFlags::empty())?)
}

/// Like [`fs::remove_dir_all`], which follows no link at or below the last name.
pub fn remove_dir_all(path: impl AsRef<Path>) -> io::Result<()> {
    let place = entry(path.as_ref(), Intent::Write)?;
    fs::remove_dir_all(place.parent.join(&place.name))
}

/// Like [`fs::rename`].
pub fn rename(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
    let from = entry(from.as_ref(), Intent::Write)?;
    let to = entry(to.as_ref(), Intent::Write)?;
    Ok(renameat(&from.parent, &from.name, &to.parent, &to.name)?)
}

/// Like [`fs::read_dir`]. An entry's own `path` leads nowhere, so join its name to `path` instead.
pub fn read_dir(path: impl AsRef<Path>) -> io::Result<fs::ReadDir> {
    fs::read_dir(directory(path, Intent::Read)?.pinned())
}

/// The names in a directory.
pub fn names(path: impl AsRef<Path>) -> io::Result<Vec<OsString>> {
    read_dir(path)?
        .map(|entry| Ok(entry?.file_name()))
        .collect()
}

/// `None` if the path does not exist. Every other error stays one, because it does not show that nothing is there.
pub fn if_present<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        outcome => outcome.map(Some),
    }
}

/// Whether the error is that of a link which must not be followed.
pub fn is_refusal(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::PermissionDenied && error.raw_os_error().is_none()
}

/// The users other than root that own `path` or a directory above it, and so decide what is there.
pub fn other_owners(path: impl AsRef<Path>) -> BTreeSet<u32> {
    let spellings = [std::path::absolute(&path), fs::canonicalize(&path)];
    let above = spellings.iter().flatten().flat_map(|path| path.ancestors());
    let owners = above.filter_map(|path| Some(path.metadata().ok()?.uid()));
    owners.filter(|user| *user != 0).collect()
}

impl Place {
    /// The absolute path without links, as of the walk.
    pub fn path(&self) -> PathBuf {
        if self.name == "." {
            return self.parent.path.clone();
        }
        self.parent.path.join(&self.name)
    }

    /// The directory that has the name.
    pub fn parent(&self) -> &Directory {
        &self.parent
    }

    /// The last name.
    pub fn name(&self) -> &OsStr {
        &self.name
    }

    /// Opens the file. It fails if the name has become a link.
    pub fn open(&self, flags: OFlags, mode: u32) -> io::Result<File> {
        let mut flags = flags | OFlags::CLOEXEC | OFlags::NOCTTY;
        if !self.is_magic {
            flags |= OFlags::NOFOLLOW;
            // Another account must not hold up a reader with a FIFO. Regular files ignore the flag.
            let is_own_pipe =
                |metadata: Metadata| metadata.file_type().is_fifo() && metadata.uid() == 0;
            let only_reads = !flags.intersects(OFlags::WRONLY | OFlags::RDWR | OFlags::DIRECTORY);
            if only_reads && !self.metadata().is_ok_and(is_own_pipe) {
                flags |= OFlags::NONBLOCK;
            }
        }
        Ok(openat(&self.parent, &self.name, flags, raw_mode(mode))?.into())
    }

    /// The metadata of what has the name now. It does not open the file, which would drop this process's locks on it.
    pub fn metadata(&self) -> io::Result<Metadata> {
        let mut flags = walk::HANDLE | OFlags::CLOEXEC;
        flags.set(OFlags::NOFOLLOW, !self.is_magic);
        File::from(openat(&self.parent, &self.name, flags, Mode::empty())?).metadata()
    }

    /// For a library that opens files only by path, such as SQLite. `work` gets [`Place::path`]. If one account owns
    /// and can write both the file and its directory, `work` has only that account's rights, so a link that appears meanwhile gains
    /// nothing. The descriptors that `work` opens stay usable afterwards.
    pub fn with_owners_rights<T: Send>(&self, work: impl FnOnce(&Path) -> T + Send) -> T {
        let path = self.path();
        trust::with_owners_rights(self, || work(&path))
    }
}

impl Directory {
    /// The absolute path without links, as of the walk. It is for messages.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// A path that leads to this very directory while `self` lives, and only in this process. It is for calls such as
    /// [`fs::read_dir`] and `tempfile_in`.
    pub fn pinned(&self) -> PathBuf {
        if is_guarded() {
            format!("/proc/self/fd/{}", self.handle.as_raw_fd()).into()
        } else {
            self.path.clone()
        }
    }

    /// A name below [`Directory::pinned`]. The name itself may be a link, so open it with this module.
    pub fn join(&self, name: impl AsRef<Path>) -> PathBuf {
        self.pinned().join(name)
    }

    /// The directory's own metadata.
    pub fn metadata(&self) -> io::Result<Metadata> {
        File::from(self.handle.try_clone()?).metadata()
    }
}

impl AsFd for Directory {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.handle.as_fd()
    }
}

/// The last name of `path` itself, even if it is a link.
fn entry(path: &Path, intent: Intent) -> io::Result<Place> {
    let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    let walked = walk::walk(directory_of(path))?;
    let parent = walked.place;
    let handle = parent.open(walk::HANDLE | OFlags::DIRECTORY, 0)?.into();
    let place = Place {
        parent: Directory {
            handle,
            path: parent.path(),
        },
        name: name.to_owned(),
        is_magic: false,
    };
    for link in walked.links.iter().filter(|_| is_guarded()) {
        match intent {
            // Replacing a name takes rights to its directory, whatever the file permits.
            Intent::Write => trust::require(link, &parent, intent)?,
            _ => trust::require(&link.on_the_way(), &place, intent)?,
        }
    }
    Ok(place)
}

fn is_guarded() -> bool {
    cfg!(target_os = "linux") && rustix::process::geteuid().is_root()
}

#[allow(
    clippy::unnecessary_cast,
    clippy::cast_possible_truncation,
    reason = "the type depends on the system"
)]
fn raw_mode(mode: u32) -> Mode {
    Mode::from_raw_mode(mode as rustix::fs::RawMode)
}
