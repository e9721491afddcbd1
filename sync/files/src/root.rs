//! Access to the paths of one directory that never follows a symbolic link, and so never leaves the directory.
//!
//! The directory is reopened for each operation, so that it can be unmounted, and so that a replacement is noticed.

use std::fs::{File, Permissions};
use std::io;
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use basic_os::paths::{self, Intent, Owner};
use bincode::{Decode, Encode};
use parking_lot::Mutex;
use rustix::fs::{AtFlags, FileType, Mode, OFlags, fstat, openat, statat};
use rustix::io::Errno;

const DIRECTORY: OFlags = OFlags::DIRECTORY.union(OFlags::CLOEXEC);

/// The metadata that shows whether a path has changed. It omits the times and size of a directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Stat {
    pub(crate) inode: u64,
    pub(crate) size: u64,
    pub(crate) modified: i64,
    pub(crate) changed: i64,
    /// With the file type.
    pub(crate) mode: u32,
    pub(crate) user: u32,
    pub(crate) group: u32,
}

pub(crate) struct Root {
    pub(crate) path: PathBuf,
    /// The device and the state of the directory that was scanned.
    attached: Mutex<Option<(u64, Stat)>>,
}

/// A name in an open directory.
pub(crate) struct Place<'a> {
    pub(crate) parent: OwnedFd,
    pub(crate) name: &'a [u8],
}

/// Restores the mode of a read-only directory when it is dropped.
pub(crate) struct Writable<'a> {
    directory: &'a OwnedFd,
    mode: u32,
}

impl Stat {
    pub(crate) fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.mode)
    }

    /// The replicated mode. A peer cannot create a set-user-ID or set-group-ID program.
    pub(crate) fn permissions(&self) -> u32 {
        self.mode & if self.kind().is_dir() { 0o3777 } else { 0o777 }
    }
}

impl From<rustix::fs::Stat> for Stat {
    #[allow(
        clippy::unnecessary_cast,
        reason = "the types depend on the architecture"
    )]
    fn from(stat: rustix::fs::Stat) -> Self {
        let is_directory = FileType::from_raw_mode(stat.st_mode).is_dir();
        let unless_directory = |value: i64| if is_directory { 0 } else { value };
        let time = |seconds: i64, nanos: i64| {
            unless_directory(seconds.saturating_mul(1_000_000_000).saturating_add(nanos))
        };
        Self {
            inode: stat.st_ino,
            size: unless_directory(stat.st_size as i64) as u64,
            modified: time(stat.st_mtime as i64, stat.st_mtime_nsec as i64),
            changed: time(stat.st_ctime as i64, stat.st_ctime_nsec as i64),
            mode: stat.st_mode,
            user: stat.st_uid,
            group: stat.st_gid,
        }
    }
}

impl Root {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self {
            path,
            attached: Mutex::default(),
        }
    }

    /// Accepts whatever directory is at the path now. A missing one is created like `former`, or like the
    /// nearest directory above it.
    pub(crate) fn attach(&self, former: Option<Stat>) -> io::Result<Stat> {
        let directory = match paths::directory(&self.path, Intent::Write) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                (self.create(former)).and_then(|()| paths::directory(&self.path, Intent::Write))
            }
            opened => opened,
        };
        // Another directory may get the old one's inode number.
        let directory = directory.inspect_err(|_| *self.attached.lock() = None)?;
        let stat = fstat(openat(directory, ".", DIRECTORY, Mode::empty())?)?;
        *self.attached.lock() = Some((stat.st_dev, stat.into()));
        Ok(stat.into())
    }

    fn create(&self, former: Option<Stat>) -> io::Result<()> {
        let owner = former.map(|Stat { user, group, .. }| Owner { user, group });
        paths::create_dir_all_for(&self.path, owner)?;
        let created = paths::open_with(&self.path, DIRECTORY | OFlags::NOFOLLOW, 0)?;
        // Restored folders take this mode, so it is that of an ordinary folder at least. A private parent still protects it.
        let usual = created.metadata()?.permissions().mode() & 0o7777 | 0o755;
        let mode = former.map_or(usual, |former| former.permissions());
        created.set_permissions(Permissions::from_mode(mode))
    }

    /// The directory's own state, as of the last operation.
    pub(crate) fn stat(&self) -> Stat {
        self.attached.lock().unwrap_or_default().1
    }

    /// Fails if the attached directory is no longer at the path. So it needs no check of the links on the way.
    pub(crate) fn open(&self) -> io::Result<OwnedFd> {
        let replaced = || io::Error::other("the directory was removed, unmounted or replaced");
        let root = match rustix::fs::open(&self.path, DIRECTORY, Mode::empty()) {
            Err(Errno::NOENT) => return Err(replaced()),
            opened => opened?,
        };
        let found = fstat(&root)?;
        match &mut *self.attached.lock() {
            Some((device, stat)) if (*device, stat.inode) == (found.st_dev, found.st_ino) => {
                *stat = found.into();
                Ok(root)
            }
            _ => Err(replaced()),
        }
    }

    /// `None` if something above `key` is missing or is not a directory.
    pub(crate) fn place<'a>(&self, key: &'a [u8]) -> io::Result<Option<Place<'a>>> {
        if !is_valid(key) {
            return Err(io::Error::other("the path leads outside the directory"));
        }
        let mut names = key.split(|byte| *byte == b'/');
        let name = names.next_back().unwrap_or_default();
        let mut parent = self.open()?;
        for name in names {
            let flags = DIRECTORY | OFlags::PATH | OFlags::NOFOLLOW;
            parent = match openat(&parent, name, flags, Mode::empty()) {
                Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => return Ok(None),
                opened => opened?,
            };
        }
        Ok(Some(Place { parent, name }))
    }

    pub(crate) fn existing<'a>(&self, key: &'a [u8]) -> io::Result<Place<'a>> {
        self.place(key)?.ok_or_else(|| Errno::NOENT.into())
    }

    pub(crate) fn stat_of(&self, key: &[u8]) -> io::Result<Option<Stat>> {
        self.place(key)?.map_or(Ok(None), |place| place.stat())
    }

    pub(crate) fn directory(&self, key: &[u8]) -> io::Result<OwnedFd> {
        match key {
            [] => self.open(),
            _ => self.existing(key)?.directory(),
        }
    }
}

impl Place<'_> {
    pub(crate) fn stat(&self) -> io::Result<Option<Stat>> {
        match statat(&self.parent, self.name, AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) => Ok(None),
            stat => Ok(Some(stat?.into())),
        }
    }

    /// Lets an agent that is not root change a name in a read-only directory of its own.
    pub(crate) fn make_writable(&self) -> Option<Writable<'_>> {
        let (directory, mode) = (&self.parent, fstat(&self.parent).ok()?.st_mode);
        (mode & 0o200 == 0 && set_mode(directory, mode | 0o200).is_ok())
            .then(|| Writable { directory, mode })
    }

    /// Opens a regular file for reading.
    pub(crate) fn file(&self) -> io::Result<File> {
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        let file = File::from(openat(&self.parent, self.name, flags, Mode::empty())?);
        match file.metadata()?.is_file() {
            true => Ok(file),
            false => Err(Errno::NOENT.into()),
        }
    }

    pub(crate) fn directory(&self) -> io::Result<OwnedFd> {
        let flags = DIRECTORY | OFlags::NOFOLLOW;
        Ok(openat(&self.parent, self.name, flags, Mode::empty())?)
    }

    pub(crate) fn link_target(&self) -> io::Result<Vec<u8>> {
        Ok(rustix::fs::readlinkat(&self.parent, self.name, Vec::new())?.into_bytes())
    }
}

impl Drop for Writable<'_> {
    fn drop(&mut self) {
        let _ = set_mode(self.directory, self.mode);
    }
}

/// `fchmod` refuses a descriptor that was opened with `O_PATH`.
fn set_mode(directory: &OwnedFd, mode: u32) -> rustix::io::Result<()> {
    let path = format!("/proc/self/fd/{}", directory.as_raw_fd());
    rustix::fs::chmod(path, Mode::from_raw_mode(mode))
}

/// Fails if the file system of `directory` lacks the space. Trying would fill it up for the app too.
pub(crate) fn require_space(directory: impl AsFd, bytes: u64) -> io::Result<()> {
    match rustix::fs::fstatvfs(directory) {
        Ok(disk) if disk.f_blocks > 0 && disk.f_bavail.saturating_mul(disk.f_frsize) < bytes => {
            Err(Errno::NOSPC.into())
        }
        _ => Ok(()),
    }
}

fn is_valid(key: &[u8]) -> bool {
    let mut names = key.split(|byte| *byte == b'/');
    !key.contains(&0) && names.all(|name| !matches!(name, b"" | b"." | b".."))
}
