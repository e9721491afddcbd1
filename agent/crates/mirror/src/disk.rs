//! The calls to the file system that the scan, the store and the writing share.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use basic_os::paths::{self, Directory, Intent};
use rustix::fs::OFlags;

use crate::error::{Error, Result, about};

/// Up to this many files are synced one by one. A sync of the whole file system is faster for more, but holds up the
/// database's commits.
pub(crate) const SINGLE_SYNCS_MAX: usize = 64;
/// The mirror leaves this much of a disk to the site, or a twentieth of a small one.
const RESERVE_BYTES: u64 = 1 << 30;
/// Opens a link itself.
#[cfg(target_os = "linux")]
pub(crate) const LINK: OFlags = OFlags::PATH;
#[cfg(not(target_os = "linux"))]
pub(crate) const LINK: OFlags = OFlags::RDONLY;

/// `None` unless the path is a directory without any link on the way. Even a link of root's would put files below other
/// directories than those that protect them on the writer.
pub(crate) fn open_directory(path: &Path) -> Result<Option<Directory>> {
    match paths::directory(path, Intent::Look) {
        Ok(directory) => Ok(Some(directory).filter(|directory| directory.path() == path)),
        Err(error) if is_replaced(&error) || paths::is_refusal(&error) => Ok(None),
        Err(error) => Err(about(path)(error)),
    }
}

/// Whether the error says that a name is gone, or is of another kind than expected.
pub(crate) fn is_replaced(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
    ) || rustix::io::Errno::from_io_error(error) == Some(rustix::io::Errno::LOOP)
}

/// It follows no link, and waits for no pipe. A new file has mode 0600.
pub(crate) fn open_at(
    directory: impl AsFd,
    name: impl AsRef<Path>,
    flags: OFlags,
) -> io::Result<File> {
    let flags = flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(
        directory,
        name.as_ref(),
        flags,
        rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR,
    )?
    .into())
}

pub(crate) fn require_space(on: impl AsFd, path: &Path, bytes: u64) -> Result<()> {
    let disk = rustix::fs::fstatvfs(on).map_err(about(path))?;
    let reserve = RESERVE_BYTES.min(disk.f_blocks / 20 * disk.f_frsize);
    let lacks_inodes = disk.f_favail < disk.f_files / 50;
    if lacks_inodes || disk.f_bavail.saturating_mul(disk.f_frsize) < bytes.saturating_add(reserve) {
        return Err(Error::NoSpace(path.to_owned()));
    }
    Ok(())
}

/// Whether less than a quarter of the disk is free.
pub(crate) fn is_filling(path: &Path) -> Result<bool> {
    let disk = rustix::fs::statvfs(path).map_err(about(path))?;
    Ok(disk.f_bavail < disk.f_blocks / 4)
}

pub(crate) fn sync_file_system(file: &File) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::fs::syncfs(file)?;
    file.sync_all()
}

/// The rights of a file's own group, if it has an access control list. The mode has the list's mask in their place.
pub(crate) fn group_rights(path: &Path) -> io::Result<Option<u32>> {
    const OWNING_GROUP: u8 = 4;
    let mut list = [0; 4096];
    match rustix::fs::lgetxattr(path, "system.posix_acl_access", &mut list[..]) {
        // After a version of 4 bytes, each entry has a tag of 2 bytes, rights of 2 and an id of 4.
        Ok(length) => Ok(list[4.min(length)..length]
            .as_chunks::<8>()
            .0
            .iter()
            .find(|entry| entry[0] == OWNING_GROUP)
            .map(|entry| entry[2].into())),
        Err(rustix::io::Errno::NODATA | rustix::io::Errno::NOTSUP | rustix::io::Errno::NOENT) => {
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}
