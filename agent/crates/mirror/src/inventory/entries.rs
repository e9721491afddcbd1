//! The watcher's second fanotify group, which hears of renames, deletions and links.
//!
//! The kernel reports those only by the file handle of their directory. Not every file system has such handles, so the
//! writes have a group of their own.

use std::collections::{BTreeSet, HashSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use basic_directories::ProgramChangeKind;
use basic_os::host::names;
use fanotify_fid::consts as fan;
use fanotify_fid::handle::{Fsid, fsid_of_fd, handle_from_fd, open_by_handle_at};
use fanotify_fid::{Fanotify, FanotifyError, FidEvent};
use nix::libc::{EINVAL, ENOSYS};

use super::protocol::Scope;
use super::sampling::{self, Sampling};
use crate::inspect::suggest;

const ARRIVALS: u64 = fan::FAN_CREATE | fan::FAN_MOVED_TO;
const REMOVALS: u64 = fan::FAN_DELETE | fan::FAN_MOVED_FROM;
const EVENTS: u64 = ARRIVALS | REMOVALS | fan::FAN_ONDIR;
/// The removal of a further path counts like that of an older one.
const MADE_MAX: usize = 10_000;
/// This many changes of replicated data are heard in each period before any of their directories is muted. A response
/// needs their paths to tell them from an import.
const UNSAMPLED_MAX: usize = 5000;

pub(super) struct Entries {
    group: Fanotify,
    buffer: Vec<u8>,
    /// The marked mounts. They are not kept open, because that would prevent `umount`.
    mounts: Vec<(Fsid, PathBuf)>,
    /// The paths that the app has made in this period, and in the one before. No snapshot needs to hear of their removal.
    made: [HashSet<PathBuf>; 2],
    sampling: Sampling,
    unsampled: usize,
    has_muted: bool,
}

/// The kernel merges the events of one name.
pub(super) struct Event {
    pub(super) pid: i32,
    mask: u64,
    file_system: Fsid,
    directory: Vec<u8>,
    name: OsString,
}

/// What an event means for the adoption.
#[derive(Debug, PartialEq)]
pub(super) enum Change {
    /// A file or a link is there that may have had no write.
    Arrived,
    /// See [`super::protocol::Unlisted`].
    Unlisted { is_directory: bool },
}

/// What is at an event's path by now.
#[derive(Clone, Copy)]
enum Found {
    Nothing,
    Directory,
    /// A symbolic link, or a file with hard links.
    Link,
    File,
    /// A socket or a pipe.
    Special,
}

impl Entries {
    /// `None` if the kernel is too old.
    pub(super) fn open() -> io::Result<Option<Self>> {
        let flags = fan::FAN_REPORT_DFID_NAME | fan::FAN_UNLIMITED_QUEUE;
        match Fanotify::new(flags | fan::FAN_CLOEXEC | fan::FAN_NONBLOCK) {
            Ok(group) => Ok(Some(Self {
                group,
                buffer: Vec::new(),
                mounts: Vec::new(),
                made: Default::default(),
                sampling: Sampling::default(),
                unsampled: 0,
                has_muted: false,
            })),
            Err(FanotifyError::Init(EINVAL | ENOSYS)) => Ok(None),
            Err(error) => Err(io::Error::other(error)),
        }
    }

    pub(super) fn descriptor(&self) -> BorrowedFd<'_> {
        self.group.as_fd()
    }

    /// Watches the file systems at these mount points, and returns those that it cannot.
    pub(super) fn mark(&mut self, mut points: Vec<PathBuf>) -> Vec<PathBuf> {
        let mark = |point: &Path| {
            let mount = File::open(point)?;
            // A container may allow the events, but not the opening of their handles.
            open_by_handle_at(&mount, &handle_from_fd(&mount)?)?;
            let flags = fan::FAN_MARK_ADD | fan::FAN_MARK_FILESYSTEM;
            (self.group.mark(flags, EVENTS, point)).map_err(io::Error::other)?;
            fsid_of_fd(&mount)
        };
        self.mounts.clear();
        points.retain(|point| match mark(point) {
            Ok(file_system) => {
                self.mounts.push((file_system, point.clone()));
                false
            }
            Err(error) => error.kind() != io::ErrorKind::NotFound && point.is_dir(),
        });
        points
    }

    /// Notes an event. Returns its directory if the kernel drops the further events there.
    pub(super) fn charge<'a>(
        &mut self,
        path: &'a Path,
        is_by_app: bool,
        scope: &Scope,
    ) -> Option<&'a Path> {
        if self.unsampled < UNSAMPLED_MAX
            && scope.covers(path)
            && suggest::of_directory(path.parent()?, &BTreeSet::new()).is_none()
        {
            self.unsampled += 1;
            return None;
        }
        let directory = self.sampling.charge(path, is_by_app, scope)?;
        let flags = fan::FAN_MARK_ADD | fan::FAN_MARK_DONT_FOLLOW | fan::FAN_MARK_IGNORE_SURV;
        // Before Linux 6.0 this fails, and the events only keep coming.
        self.group.mark(flags, EVENTS, directory).ok()?;
        self.has_muted = true;
        Some(directory)
    }

    pub(super) fn unmute_all(&mut self) -> io::Result<()> {
        self.sampling = Sampling::default();
        if std::mem::take(&mut self.has_muted) {
            // This leaves the marks of file systems.
            (self.group.mark(fan::FAN_MARK_FLUSH, 0, "/")).map_err(io::Error::other)?;
        }
        Ok(())
    }

    pub(super) fn begin_period(&mut self) {
        self.made.swap(0, 1);
        self.made[0].clear();
        self.unsampled = 0;
    }

    /// Returns no events if none are queued.
    pub(super) fn read(&mut self) -> io::Result<Vec<Event>> {
        match self.group.read_events(&mut self.buffer) {
            Ok(events) => events.iter().map(Event::new).collect(),
            Err(error) if error.is_would_block() => Ok(Vec::new()),
            Err(error) => Err(io::Error::other(error)),
        }
    }

    /// The event's path, and the owner of its directory. `None` if that directory is gone, which has its own event.
    pub(super) fn resolve(&self, event: &Event) -> Option<(PathBuf, u32)> {
        let (directory, owner) = self.find(event.file_system, &event.directory)?;
        Some((directory.join(&event.name), owner))
    }

    /// Whether the events of a directory arrive, and under this name.
    pub(super) fn hears(&self, directory: &Path) -> bool {
        let found = || {
            let opened = File::open(directory).ok()?;
            self.find(fsid_of_fd(&opened).ok()?, &handle_from_fd(&opened).ok()?)
        };
        directory.is_dir() && found().is_some_and(|(path, _)| path == directory)
    }

    /// The path and the owner of the directory that has this handle.
    fn find(&self, file_system: Fsid, handle: &[u8]) -> Option<(PathBuf, u32)> {
        let mut mounts = self.mounts.iter().filter(|it| it.0 == file_system);
        mounts.find_map(|(_, point)| {
            let opened = open_by_handle_at(File::open(point).ok()?, handle).ok()?;
            let path = path_of(opened.as_fd()).ok()?;
            let own = File::from(opened).metadata().ok()?;
            // A bind mount shows only a part of its file system, and the path of any other directory is wrong.
            let named = fs::metadata(&path).ok()?;
            let is_same = (named.dev(), named.ino()) == (own.dev(), own.ino());
            is_same.then(|| (path, own.uid()))
        })
    }

    /// `path` is that of the event, which a process of the app has caused.
    pub(super) fn judge(&mut self, event: &Event, path: &Path, scope: &Scope) -> Option<Change> {
        if !scope.adopts
            || scope.covers(path)
            || !may_be_data(path, event.mask & fan::FAN_ONDIR != 0)
        {
            return None;
        }
        if event.mask & ARRIVALS != 0 && self.made[0].len() < MADE_MAX {
            self.made[0].insert(path.to_owned());
        }
        let is_made = self.made.iter().any(|paths| paths.contains(path));
        change(event.mask, Found::at(path), is_made)
    }
}

impl Event {
    fn new(event: &FidEvent<'_>) -> io::Result<Self> {
        let (Some(file_system), Some(directory), Some(name)) =
            (event.fsid(), event.dfid_name_handle(), event.dfid_name())
        else {
            return Err(io::Error::other("the kernel has lost events"));
        };
        Ok(Self {
            pid: event.pid(),
            mask: event.mask(),
            file_system,
            directory: directory.to_owned(),
            name: name.to_owned(),
        })
    }

    pub(super) fn kind(&self) -> ProgramChangeKind {
        match (
            self.mask & fan::FAN_ONDIR != 0,
            self.mask & (ARRIVALS | REMOVALS),
        ) {
            (true, fan::FAN_CREATE) => ProgramChangeKind::NewDirectory,
            (true, _) => ProgramChangeKind::Contents,
            (false, mask) if mask & REMOVALS != 0 => ProgramChangeKind::Removal,
            (false, _) => ProgramChangeKind::Arrival,
        }
    }
}

impl Found {
    /// After an error the path counts as removed, which can only cause a needless adoption.
    fn at(path: &Path) -> Self {
        match path.symlink_metadata() {
            Err(_) => Self::Nothing,
            Ok(found) if found.is_dir() => Self::Directory,
            Ok(found) if found.is_symlink() || found.is_file() && found.nlink() > 1 => Self::Link,
            Ok(found) if found.is_file() => Self::File,
            Ok(_) => Self::Special,
        }
    }
}

fn may_be_data(path: &Path, is_directory: bool) -> bool {
    let roots = BTreeSet::new();
    if is_directory {
        return suggest::of_directory(path, &roots).is_none();
    }
    suggest::of_file(path, &roots).is_none()
        && !names::is_code(path)
        && !sampling::is_sqlite_sidecar(path)
}

/// A new file has the event of its write, and a new directory those of its files.
fn change(mask: u64, found: Found, is_made: bool) -> Option<Change> {
    let is_moved_in = mask & fan::FAN_MOVED_TO != 0;
    let is_directory = mask & fan::FAN_ONDIR != 0;
    match found {
        Found::Nothing if !is_made => Some(Change::Unlisted { is_directory }),
        // The events of a removed directory's files have no path, also if it has been made again.
        Found::Directory if is_moved_in || mask & REMOVALS != 0 => {
            Some(Change::Unlisted { is_directory: true })
        }
        Found::File if is_moved_in => Some(Change::Arrived),
        Found::Link if mask & ARRIVALS != 0 => Some(Change::Arrived),
        _ => None,
    }
}

pub(super) fn path_of(descriptor: BorrowedFd<'_>) -> io::Result<PathBuf> {
    fs::read_link(format!("/proc/self/fd/{}", descriptor.as_raw_fd()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_change_that_no_write_shows_counts() {
        let unlisted = |is_directory| Some(Change::Unlisted { is_directory });
        let of_directory = fan::FAN_ONDIR;
        for (mask, found, is_made, expected) in [
            (fan::FAN_DELETE, Found::Nothing, false, unlisted(false)),
            (fan::FAN_MOVED_FROM, Found::Nothing, false, unlisted(false)),
            (
                fan::FAN_DELETE | of_directory,
                Found::Nothing,
                false,
                unlisted(true),
            ),
            (
                fan::FAN_MOVED_TO | of_directory,
                Found::Directory,
                true,
                unlisted(true),
            ),
            (
                fan::FAN_DELETE | fan::FAN_CREATE | of_directory,
                Found::Directory,
                true,
                unlisted(true),
            ),
            (fan::FAN_MOVED_TO, Found::File, true, Some(Change::Arrived)),
            (fan::FAN_CREATE, Found::Link, true, Some(Change::Arrived)),
            (fan::FAN_MOVED_FROM, Found::Nothing, true, None),
            (fan::FAN_DELETE, Found::File, false, None),
            (fan::FAN_CREATE, Found::File, true, None),
            (fan::FAN_CREATE | of_directory, Found::Directory, true, None),
            (fan::FAN_MOVED_TO, Found::Special, true, None),
        ] {
            assert_eq!(change(mask, found, is_made), expected, "{mask:x}");
        }
    }

    #[test]
    fn code_caches_and_journals_are_no_data() {
        for (path, is_directory, expected) in [
            ("/data/scans/1.pdf", false, true),
            ("/data/scans", true, true),
            ("/srv/shop/old.php", false, false),
            ("/srv/shop/cache", true, false),
            ("/srv/shop/site.db-journal", false, false),
            ("/tmp/upload", false, false),
        ] {
            assert_eq!(may_be_data(path.as_ref(), is_directory), expected, "{path}");
        }
    }
}
