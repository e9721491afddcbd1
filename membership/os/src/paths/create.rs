//! Creates directories.

use std::fs::{File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::Path;

use rustix::fs::{AtFlags, Dir, OFlags, mkdirat, unlinkat};
use rustix::io::Errno;

use super::{Intent, Place, entry, metadata, raw_mode};
use crate::atomic::directory_of;

/// The user and group of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner {
    /// The user's number.
    pub user: u32,
    /// The group's number.
    pub group: u32,
}

impl Owner {
    /// The owner of an existing file.
    pub fn of(metadata: &Metadata) -> Self {
        Self {
            user: metadata.uid(),
            group: metadata.gid(),
        }
    }

    /// Gives it an open file. An agent that is not root can set only a group that it belongs to, and tries that.
    pub fn give(self, file: &File) -> io::Result<()> {
        if rustix::process::geteuid().is_root() {
            return fchown(file, Some(self.user), Some(self.group));
        }
        let _ = fchown(file, None, Some(self.group));
        Ok(())
    }
}

/// Like [`std::fs::create_dir_all`], for the agent's own use. New directories get `mode` less the umask.
pub fn create_dir_all(path: impl AsRef<Path>, mode: u32) -> io::Result<()> {
    create_missing(path.as_ref(), &|place| {
        Ok(mkdirat(&place.parent, &place.name, raw_mode(mode))?)
    })
}

/// Creates a directory and its parents for another account, whatever the umask. Each new one has the mode of the
/// directory above it, less the write access of others. It belongs to `owner`, or else to that directory's owner.
pub fn create_dir_all_for(path: impl AsRef<Path>, owner: Option<Owner>) -> io::Result<()> {
    create_missing(path.as_ref(), &|place| {
        let above = place.parent.metadata()?;
        mkdirat(&place.parent, &place.name, raw_mode(0o700))?;
        let finished = finish(place, owner.unwrap_or(Owner::of(&above)), above.mode());
        if finished.is_err() {
            let _ = unlinkat(&place.parent, &place.name, AtFlags::REMOVEDIR);
        }
        finished
    })
}

fn finish(place: &Place, owner: Owner, mode_above: u32) -> io::Result<()> {
    let directory = place.open(OFlags::RDONLY | OFlags::DIRECTORY, 0)?;
    // The parent's owner may have renamed another directory into its place. An empty one has only `.` and `..`.
    if Dir::read_from(&directory)?.nth(2).is_some() {
        return Err(Errno::EXIST.into());
    }
    owner.give(&directory)?;
    let is_public = mode_above & 0o1000 != 0;
    let kept = if is_public { 0o755 } else { 0o2775 };
    directory.set_permissions(Permissions::from_mode(mode_above & kept | 0o700))
}

fn create_missing(path: &Path, create: &dyn Fn(&Place) -> io::Result<()>) -> io::Result<()> {
    let path = if path.as_os_str().is_empty() {
        Path::new(".")
    } else {
        path
    };
    match metadata(path) {
        Ok(found) if found.is_dir() => return Ok(()),
        Ok(_) => return Err(Errno::EXIST.into()),
        Err(error) if error.kind() == io::ErrorKind::NotFound && path.file_name().is_some() => {}
        Err(error) => return Err(error),
    }
    create_missing(directory_of(path), create)?;
    match create(&entry(path, Intent::Write)?) {
        // Another process was faster.
        Err(error)
            if error.kind() == io::ErrorKind::AlreadyExists
                && metadata(path).is_ok_and(|found| found.is_dir()) =>
        {
            Ok(())
        }
        created => created,
    }
}
