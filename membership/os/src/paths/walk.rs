//! Resolves a path one name at a time, and records the links on the way.
//!
//! `openat2` can refuse all links or none, so it cannot ask who owns each.

use std::ffi::OsString;
use std::fs::File;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{env, io};

use rustix::fs::{CWD, Mode, OFlags, openat, readlinkat};
use rustix::io::Errno;

use super::{Directory, Place};

/// Opens a name without opening its content.
#[cfg(target_os = "linux")]
pub(super) const HANDLE: OFlags = OFlags::PATH;
#[cfg(not(target_os = "linux"))]
pub(super) const HANDLE: OFlags = OFlags::RDONLY;
/// The kernel's own limit.
const LINKS_MAX: usize = 40;

pub(super) struct Walked {
    pub(super) place: Place,
    /// The links that root does not own.
    pub(super) links: Vec<Link>,
}

#[derive(Clone)]
pub(super) struct Link {
    pub(super) path: PathBuf,
    pub(super) user: u32,
    /// No name of the path came after it, so its owner has chosen the very file.
    pub(super) is_last: bool,
}

impl Link {
    pub(super) fn on_the_way(&self) -> Self {
        Self {
            is_last: false,
            ..self.clone()
        }
    }
}

pub(super) fn walk(path: &Path) -> io::Result<Walked> {
    if path.as_os_str().is_empty() {
        return Err(Errno::NOENT.into());
    }
    let mut pending = Vec::from_iter(names(path));
    let mut parent = start(path)?;
    let mut links = Vec::new();
    let mut followed = 0;
    let mut is_magic = false;
    let name = loop {
        let Some(name) = pending.pop() else {
            break ".".into();
        };
        let is_last = pending.is_empty();
        if name == ".." {
            parent.handle = enter(&parent, "..".as_ref(), OFlags::empty())?;
            parent.path.pop();
            continue;
        }
        if !is_last {
            match enter(&parent, name.as_ref(), OFlags::NOFOLLOW) {
                Ok(handle) => {
                    parent.handle = handle;
                    parent.path.push(name);
                    continue;
                }
                Err(Errno::NOTDIR | Errno::LOOP) => {}
                Err(error) => return Err(error.into()),
            }
        }
        // The owner and the target come from one descriptor, so they are those of the same link.
        let flags = HANDLE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let found = match openat(&parent, &name, flags, Mode::empty()) {
            Err(Errno::NOENT) if is_last => break name,
            found => File::from(found?),
        };
        let metadata = found.metadata()?;
        if !metadata.is_symlink() {
            if is_last {
                break name;
            } else if !metadata.is_dir() {
                return Err(Errno::NOTDIR.into());
            }
            parent.handle = found.into();
            parent.path.push(name);
            continue;
        }
        followed += 1;
        if followed > LINKS_MAX {
            return Err(Errno::LOOP.into());
        }
        let target = readlinkat(&found, "", Vec::new())?.into_bytes();
        let target = PathBuf::from(OsString::from_vec(target));
        if is_in_proc(&parent) {
            // Through /proc/self, another account's link would lead to what only this process can reach.
            if !links.is_empty() && super::is_guarded() {
                return Err(super::trust::refusal(&links[0], &parent.path.join(name)));
            } else if is_last {
                is_magic = true;
                break name;
            }
            parent.handle = enter(&parent, name.as_ref(), OFlags::empty())?;
            parent.path.push(target);
            continue;
        }
        if metadata.uid() != 0 {
            links.push(Link {
                path: parent.path.join(name),
                user: metadata.uid(),
                is_last,
            });
        }
        if target.is_absolute() {
            parent = start(&target)?;
        }
        pending.extend(names(&target));
    };
    let place = Place {
        parent,
        name,
        is_magic,
    };
    Ok(Walked { place, links })
}

/// Opens a mere handle in one system call, if `flags` ask for one and the path has no link to check.
#[cfg(target_os = "linux")]
pub(super) fn handle_without_links(path: &Path, flags: OFlags) -> Option<OwnedFd> {
    use rustix::fs::{ResolveFlags, openat2};
    let (flags, mode) = (flags | OFlags::CLOEXEC, Mode::empty());
    let open = || openat2(CWD, path, flags, mode, ResolveFlags::NO_SYMLINKS).ok();
    flags.contains(HANDLE).then(open)?
}

#[cfg(not(target_os = "linux"))]
pub(super) fn handle_without_links(_: &Path, _: OFlags) -> Option<OwnedFd> {
    None
}

pub(super) fn enter(parent: impl AsFd, name: &Path, flags: OFlags) -> rustix::io::Result<OwnedFd> {
    let flags = flags | HANDLE | OFlags::DIRECTORY | OFlags::CLOEXEC;
    openat(parent, name, flags, Mode::empty())
}

/// The directory in which `path` begins.
fn start(path: &Path) -> io::Result<Directory> {
    let is_absolute = path.is_absolute();
    let name = Path::new(if is_absolute { "/" } else { "." });
    Ok(Directory {
        handle: enter(CWD, name, OFlags::empty())?,
        path: if is_absolute {
            name.into()
        } else {
            env::current_dir()?
        },
    })
}

/// The names of a path, the last first.
fn names(path: &Path) -> impl Iterator<Item = OsString> {
    let names = path.iter().rev();
    names
        .filter(|name| *name != "/" && *name != ".")
        .map(ToOwned::to_owned)
}

#[cfg(target_os = "linux")]
fn is_in_proc(directory: &Directory) -> bool {
    rustix::fs::fstatfs(directory)
        .is_ok_and(|file_system| file_system.f_type == rustix::fs::PROC_SUPER_MAGIC)
}

#[cfg(not(target_os = "linux"))]
fn is_in_proc(_: &Directory) -> bool {
    false
}
