//! The watcher on a host that refuses fanotify, as most containers do. It uses inotify, and only where the cluster adopts paths.
//!
//! inotify does not tell who has changed a file. So this reports only what a response must wait for: the `changes` during
//! its request of which the app is among the `suspects`, unless they are a part of `updates` of code. The mirror copies the app's other files.

mod changes;
mod suspects;
mod updates;

use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::io::ErrorKind::{NotADirectory, NotFound};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};
use std::{fs, io};

use basic_os::host::mounts::Mounts;
use basic_os::paths::if_present;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::io::{Errno, ioctl_fionread};

use self::changes::{Changes, Kind, may_hold_data};
use self::suspects::Suspects;
use super::PERIOD;
use super::held::change_time;
use super::line::Line;
use crate::hosts_own;
use crate::inventory::ledger::as_text;
use crate::inventory::protocol::{Report, Scope, Unlisted, Write};
use crate::inventory::sampling::database_of;

/// The kernel merges repeated events meanwhile, so a busy log costs little. A flush ends this pause.
const READ_INTERVAL: Duration = Duration::from_millis(20);
/// A file's times are up to one tick of the kernel behind.
const TIME_ERROR: Duration = Duration::from_millis(20);
/// No event is shorter.
const EVENT_BYTES: u64 = 16;
const WATCH_LIMIT: &str = "/proc/sys/fs/inotify/max_user_watches";
/// The mirror and the replicated directories need the rest of that limit.
const WATCH_DIVISOR: usize = 3;

pub(super) struct Fallback {
    inotify: OwnedFd,
    line: Line,
    scope: Scope,
    mounts: Mounts,
    directories: HashMap<i32, PathBuf>,
    changes: Changes,
    suspects: Suspects,
    /// All events before this time have been read.
    read: SystemTime,
    /// Set during the search that follows an overflow. Only the time of its directory then shows a removal.
    has_lost_events: bool,
    watches_max: usize,
}

impl Fallback {
    pub(super) fn new(agent: UnixStream) -> io::Result<Self> {
        let inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        Ok(Self {
            line: Line::new(agent, &[inotify.as_fd()])?,
            inotify,
            scope: Scope::default(),
            mounts: Mounts::default(),
            directories: HashMap::new(),
            changes: Changes::default(),
            suspects: Suspects::default(),
            read: SystemTime::now(),
            has_lost_events: false,
            watches_max: 0,
        })
    }

    /// `cause` says why there is no fanotify.
    pub(super) fn run(mut self, cause: String) -> io::Result<()> {
        self.line.send(&Report::Unsupported(cause))?;
        while !self.scope.will_adopt {
            let Some(scope) = self.line.receive_scope()? else {
                return Ok(());
            };
            self.scope = scope;
        }
        self.suspects.set_scope(&self.scope)?;
        self.read = SystemTime::now();
        self.watch_new_mounts()?;
        self.line.set(!self.changes.is_empty())?;
        self.line.send(&Report::Guessing)?;
        let mut period_end = Instant::now() + PERIOD;
        let mut has_read = false;
        loop {
            let [has_scope, needs_flush, has_events] = match has_read {
                true => self.line.wait(&[], READ_INTERVAL)?,
                false => self.line.wait(&[self.inotify.as_fd()], PERIOD)?,
            };
            has_read = has_events;
            self.line.set(true)?;
            let flush = needs_flush.then(|| self.line.receive_flush()).transpose()?;
            self.read_events()?;
            if has_scope {
                let Some(scope) = self.line.receive_scope()? else {
                    return Ok(());
                };
                self.set_scope(scope)?;
            }
            if Instant::now() >= period_end {
                self.changes.expire(SystemTime::now());
                self.suspects.begin_period();
                self.watch_new_mounts()?;
                period_end = Instant::now() + PERIOD;
            }
            if let Some(flush) = &flush {
                self.report(flush.since)?;
                self.line.send(&Report::Flushed { programs: None })?;
            }
            self.line.set(!self.changes.is_empty())?;
        }
    }

    fn set_scope(&mut self, scope: Scope) -> io::Result<()> {
        self.suspects.set_scope(&scope)?;
        let before = std::mem::replace(&mut self.scope, scope);
        let released = (before.covered.iter()).filter(|tree| !self.scope.covers(tree));
        for tree in Vec::from_iter(released.cloned()) {
            self.watch_below(tree, self.read)?;
        }
        Ok(())
    }

    fn watch_new_mounts(&mut self) -> io::Result<()> {
        let limit = fs::read_to_string(WATCH_LIMIT)?.trim().parse::<usize>();
        self.watches_max = limit.map_err(io::Error::other)? / WATCH_DIVISOR;
        let before = std::mem::replace(&mut self.mounts, Mounts::read()?);
        let known = HashSet::<_>::from_iter(before.writable);
        for point in self.mounts.writable.clone() {
            if !known.contains(&point) {
                self.watch_below(point, self.read)?;
            }
        }
        Ok(())
    }

    /// Also notes the files that have changed there `since` that time, and so may have had no events.
    fn watch_below(&mut self, top: PathBuf, since: SystemTime) -> io::Result<()> {
        let flags = (WatchFlags::CREATE | WatchFlags::MODIFY | WatchFlags::CLOSE_WRITE)
            | (WatchFlags::MOVE | WatchFlags::DELETE)
            | (WatchFlags::ONLYDIR | WatchFlags::DONT_FOLLOW | WatchFlags::EXCL_UNLINK);
        let mut directories = vec![top];
        while let Some(directory) = directories.pop() {
            if !self.needs_watch(&directory) {
                continue;
            }
            if self.directories.len() >= self.watches_max {
                let message = "too many directories; raise fs.inotify.max_user_watches";
                return Err(io::Error::other(message));
            }
            match inotify::add_watch(&self.inotify, &directory, flags) {
                Ok(watch) => self.directories.insert(watch, directory.clone()),
                // An unprivileged container cannot read what its host has mounted in it, and neither can the mirror.
                Err(Errno::NOENT | Errno::NOTDIR | Errno::ACCESS) => continue,
                Err(error) => return Err(error.into()),
            };
            match self.list(&directory, since, &mut directories) {
                // It has been removed or replaced meanwhile, which has an event.
                Err(error) if matches!(error.kind(), NotFound | NotADirectory) => {}
                other => other?,
            }
        }
        Ok(())
    }

    /// Notes the changes in a directory, and adds the directories in it to `inner`.
    fn list(&mut self, top: &Path, since: SystemTime, inner: &mut Vec<PathBuf>) -> io::Result<()> {
        for entry in fs::read_dir(top)? {
            let entry = entry?;
            let path = entry.path();
            // Even a look at the mount point of a network file system can block.
            if entry.file_type()?.is_dir() && self.mounts.points.contains(&path) {
                continue;
            }
            let Some(found) = if_present(entry.metadata())? else {
                continue;
            };
            let changed = change_time(&found) + TIME_ERROR;
            if changed >= since && !found.is_dir() {
                self.note(&path, Kind::Written, changed, false)?;
            } else if changed >= since
                && (self.has_lost_events || found.modified()? + TIME_ERROR < since)
            {
                self.note(&path, Kind::Rearranged, changed, false)?;
            }
            inner.extend(found.is_dir().then_some(path));
        }
        Ok(())
    }

    /// A cache has a watch, but not the directories in it, unless they are named for uploads.
    fn needs_watch(&self, directory: &Path) -> bool {
        let is_packages = directory.starts_with("/usr") && !directory.starts_with("/usr/local");
        (!is_packages || directory == Path::new("/usr"))
            && !self.scope.covers(directory)
            && !directory.ancestors().any(hosts_own::has_path)
            && (may_hold_data(directory) || directory.parent().is_some_and(may_hold_data))
    }

    fn read_events(&mut self) -> io::Result<()> {
        let began = SystemTime::now();
        let mut buffer = [MaybeUninit::uninit(); 8192];
        let mut reader = inotify::Reader::new(&self.inotify, &mut buffer);
        let mut events = Vec::new();
        // This takes all events that are queued now, but does not chase later ones for long.
        let queued = ioctl_fionread(&self.inotify)? / EVENT_BYTES;
        while (events.len() as u64) < queued || !reader.is_buffer_empty() {
            let event = match reader.next() {
                Err(Errno::AGAIN) => break,
                other => other?,
            };
            let name = event.file_name().map(|it| OsStr::from_bytes(it.to_bytes()));
            events.push((event.wd(), event.events(), name.map(OsStr::to_owned)));
        }
        let now = SystemTime::now();
        for (watch, flags, name) in events {
            if flags.contains(ReadFlags::QUEUE_OVERFLOW) {
                self.has_lost_events = true;
                self.mounts = Mounts::default();
                self.watch_new_mounts()?;
                self.has_lost_events = false;
            } else if flags.contains(ReadFlags::IGNORED) {
                self.directories.remove(&watch);
            } else if let Some((directory, name)) = self.directories.get(&watch).zip(name) {
                let path = directory.join(name);
                if self.scope.covers(directory) {
                    self.unwatch_below(&directory.clone());
                } else {
                    self.handle(path, flags, now)?;
                }
            }
        }
        self.read = began;
        Ok(())
    }

    fn handle(&mut self, path: PathBuf, flags: ReadFlags, now: SystemTime) -> io::Result<()> {
        let is_new = flags.contains(ReadFlags::CREATE);
        if !flags.contains(ReadFlags::ISDIR) {
            let kind = if flags.intersects(ReadFlags::DELETE | ReadFlags::MOVED_FROM) {
                Kind::Removed
            } else if flags.contains(ReadFlags::MODIFY) {
                Kind::Modified
            } else {
                Kind::Written
            };
            return self.note(&path, kind, now, is_new);
        }
        self.changes.updates.note_directory(&path, now);
        if !is_new {
            self.note(&path, Kind::Rearranged, now, false)?;
        }
        if flags.contains(ReadFlags::MOVED_FROM) {
            self.unwatch_below(&path);
        } else if is_new || flags.contains(ReadFlags::MOVED_TO) {
            self.watch_below(path, self.read)?;
        }
        Ok(())
    }

    fn unwatch_below(&mut self, top: &Path) {
        for (watch, _) in self.directories.extract_if(|_, path| path.starts_with(top)) {
            // This fails only for a directory that has been removed.
            let _ = inotify::remove_watch(&self.inotify, watch);
        }
    }

    fn note(&mut self, path: &Path, kind: Kind, time: SystemTime, is_new: bool) -> io::Result<()> {
        if !self.scope.covers(database_of(path).unwrap_or(path)) && !hosts_own::has_path(path) {
            self.changes.note(path, kind, time, is_new);
        }
        if self.changes.is_full() {
            self.report(SystemTime::UNIX_EPOCH)?;
        }
        Ok(())
    }

    fn report(&mut self, since: SystemTime) -> io::Result<()> {
        let mut changes = self.changes.take_since(since);
        self.suspects.filter(&mut changes, &self.scope);
        for (path, change) in changes {
            let text = as_text(&path).to_owned();
            if !change.kind.is_write() {
                let unlisted = Unlisted {
                    is_directory: change.kind == Kind::Rearranged || text != path,
                    path: text,
                };
                self.line
                    .send(&Report::Unlisted(unlisted, Some(change.time)))?;
            } else {
                self.line.send(&Report::Write(Write {
                    file: text,
                    by: "a process that may have been the app's".to_owned(),
                    is_deployment: false,
                    is_guessed: true,
                    time: change.time,
                    changed: change.time,
                }))?;
            }
        }
        Ok(())
    }
}
