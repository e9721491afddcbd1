//! Signals changes in a set of directories.
//!
//! The signals of `basic_os::host` do not suffice for a copy. It also needs the writes to a file that stays open, the
//! modes of directories, and a filter by the whole path, because replicated data may lie among the code.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::io::Errno;
use tokio::io::unix::AsyncFd;

use crate::error::{Error, Result};

/// The kernel merges repeated events meanwhile, so a busy log in a watched directory costs little.
const READ_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) struct Watch {
    inotify: Result<AsyncFd<OwnedFd>, Errno>,
    directories: Mutex<HashMap<i32, PathBuf>>,
    failure: Mutex<Option<Errno>>,
}

impl Watch {
    #[allow(
        deprecated,
        reason = "its replacement is unsafe, and an owned descriptor is sound"
    )]
    pub(crate) fn new() -> Self {
        let inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK);
        Self {
            inotify: inotify.and_then(|handle| AsyncFd::new(handle).map_err(|_| Errno::NOMEM)),
            directories: Mutex::default(),
            failure: Mutex::default(),
        }
    }

    /// Watches the entries of a directory, if it exists. Call this before reading them.
    pub(crate) fn add(&self, directory: &Path) {
        let Ok(inotify) = &self.inotify else { return };
        let flags = WatchFlags::CREATE
            | WatchFlags::DELETE
            | WatchFlags::MOVE
            | WatchFlags::MODIFY
            | WatchFlags::ATTRIB
            | WatchFlags::CLOSE_WRITE
            | WatchFlags::ONLYDIR;
        let mut directories = self.directories.lock();
        match inotify::add_watch(inotify, directory, flags) {
            Ok(id) => drop(directories.insert(id, directory.to_owned())),
            Err(Errno::NOENT | Errno::NOTDIR | Errno::ACCESS) => {}
            Err(error) => *self.failure.lock() = Some(error),
        }
    }

    /// Fails if a directory could not be watched since the last call.
    pub(crate) fn check(&self) -> Result<()> {
        let failure = self
            .failure
            .lock()
            .take()
            .or(self.inotify.as_ref().err().copied());
        failure.map_or(Ok(()), |error| Err(Error::Unwatched(error.into())))
    }

    /// Waits for an event that matters. `matters` gets its path, and whether it is only the closing of a file. It is safe to cancel.
    pub(crate) async fn changed(&self, matters: impl Fn(&Path, bool) -> bool) {
        while let Ok(inotify) = &self.inotify
            && let Ok(mut ready) = inotify.readable().await
        {
            tokio::time::sleep(READ_INTERVAL).await;
            ready.clear_ready();
            if self.drain(inotify, &matters) {
                return;
            }
        }
        std::future::pending::<()>().await;
    }

    fn drain(&self, inotify: &AsyncFd<OwnedFd>, matters: &impl Fn(&Path, bool) -> bool) -> bool {
        let mut buffer = [MaybeUninit::uninit(); 8192];
        let mut events = inotify::Reader::new(inotify, &mut buffer);
        let mut directories = self.directories.lock();
        let mut has_changed = false;
        while let Ok(event) = events.next() {
            if event.events().contains(ReadFlags::IGNORED) {
                directories.remove(&event.wd());
            }
            let named = directories.get(&event.wd()).zip(event.file_name());
            has_changed = has_changed
                || event.events().contains(ReadFlags::QUEUE_OVERFLOW)
                || named.is_some_and(|(directory, name)| {
                    let path = directory.join(OsStr::from_bytes(name.to_bytes()));
                    matters(&path, event.events().contains(ReadFlags::CLOSE_WRITE))
                });
        }
        has_changed
    }
}
