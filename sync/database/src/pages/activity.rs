//! Tracks which of the writer's databases may have changed, so that the others cost nothing.
//!
//! SQLite writes a commit to the log before it returns, and the kernel queues an inotify event for that write. So a
//! response needs no capture if the queue is empty and the last capture has left nothing unfinished.

use std::collections::{BTreeSet, HashMap};
use std::fs::File;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::Path;

use parking_lot::{Mutex, MutexGuard};
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

/// Events that are read at once, so that a busy app cannot keep the lock.
const EVENTS_MAX: usize = 4096;

/// Numbers the captures that have something to look at. Each is called a pass.
pub(super) struct Activity {
    /// Without inotify, every capture examines every file.
    inotify: Option<OwnedFd>,
    state: Mutex<State>,
}

/// The files that a capture must look at.
#[derive(Default)]
pub(super) struct Due {
    pub(super) names: BTreeSet<String>,
    pub(super) is_all: bool,
}

#[derive(Default)]
struct State {
    /// The database of each watch, or `None` for a directory above one.
    watches: HashMap<i32, Option<String>>,
    due: Due,
    /// The databases that have nothing to checkpoint when their last connection closes.
    checkpointed: BTreeSet<String>,
    needs_pass: bool,
    is_in_pass: bool,
    /// The last pass that has begun.
    pass: u64,
}

impl Activity {
    pub(super) fn new(has_files: bool) -> Self {
        let init = || inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok();
        let activity = Self {
            inotify: has_files.then(init).flatten(),
            state: Mutex::default(),
        };
        activity.mark_all();
        activity
    }

    /// Watches a database, its log and the directories above its path. Returns false if changes may go unnoticed.
    pub(super) fn watch(&self, name: &str, path: &Path, database: &File, log: &File) -> bool {
        let Some(inotify) = &self.inotify else {
            return false;
        };
        let mut state = self.state.lock();
        for directory in path.ancestors().skip(1) {
            // The periodic sweep covers a directory that the agent may not read.
            if let Ok(watch) = inotify::add_watch(inotify, directory, WatchFlags::MOVE_SELF) {
                state.watches.insert(watch, None);
            }
        }
        // A deletion changes the number of links, which is an attribute.
        let flags = WatchFlags::MODIFY | WatchFlags::ATTRIB | WatchFlags::MOVE_SELF;
        [(database, flags | WatchFlags::CLOSE), (log, flags)]
            .into_iter()
            .all(|(file, flags)| {
                let path = format!("/proc/self/fd/{}", file.as_raw_fd());
                inotify::add_watch(inotify, path, flags)
                    .map(|watch| state.watches.insert(watch, Some(name.to_owned())))
                    .is_ok()
            })
    }

    /// Removes all watches.
    pub(super) fn clear(&self) {
        let mut state = self.state.lock();
        for (watch, _) in state.watches.drain() {
            if let Some(inotify) = &self.inotify {
                let _ = inotify::remove_watch(inotify, watch);
            }
        }
        state.checkpointed.clear();
        state.mark(None);
    }

    /// Makes the next capture look at a file.
    pub(super) fn mark(&self, name: &str) {
        self.state.lock().mark(Some(name.to_owned()));
    }

    pub(super) fn mark_all(&self) {
        self.state.lock().mark(None);
    }

    /// Makes the next response wait for a capture.
    pub(super) fn request_pass(&self) {
        self.state.lock().needs_pass = true;
    }

    pub(super) fn record_checkpointed(&self, name: &str) {
        self.state.lock().checkpointed.insert(name.to_owned());
    }

    /// The first pass that covers every commit so far. That pass may have ended already.
    pub(super) fn covering_pass(&self) -> u64 {
        let mut state = self.read();
        // A commit may complete after a running pass has looked at its file, and with no further event.
        state.needs_pass |= state.is_in_pass;
        state.pass + u64::from(state.needs_pass)
    }

    /// Begins a capture. Only one may run at a time.
    pub(super) fn begin(&self) -> Due {
        let mut state = self.read();
        if std::mem::take(&mut state.needs_pass) {
            state.pass += 1;
            state.is_in_pass = true;
        }
        std::mem::take(&mut state.due)
    }

    /// Ends a capture that has succeeded, and returns the last pass.
    pub(super) fn end(&self) -> u64 {
        let mut state = self.state.lock();
        state.is_in_pass = false;
        state.pass
    }

    /// Reads the pending inotify events into the state.
    fn read(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        let Some(inotify) = &self.inotify else {
            return state;
        };
        let mut buffer = [MaybeUninit::uninit(); 1024];
        let mut events = inotify::Reader::new(inotify, &mut buffer);
        for _ in 0..EVENTS_MAX {
            match events.next() {
                Ok(event) => state.record(event.wd(), event.events()),
                Err(rustix::io::Errno::AGAIN) => return state,
                Err(_) => break,
            }
        }
        state.mark(None);
        state
    }
}

impl State {
    fn record(&mut self, watch: i32, flags: ReadFlags) {
        if flags.contains(ReadFlags::IGNORED) {
            self.watches.remove(&watch);
            return;
        }
        // An overflow of the queue has no watch.
        let name = self.watches.get(&watch).cloned().flatten();
        let is_close = flags.intersects(ReadFlags::CLOSE_WRITE | ReadFlags::CLOSE_NOWRITE);
        if !(is_close
            && name
                .as_ref()
                .is_some_and(|it| self.checkpointed.contains(it)))
        {
            self.mark(name);
        }
    }

    /// `None` stands for all files.
    fn mark(&mut self, name: Option<String>) {
        self.needs_pass = true;
        match name {
            Some(name) => {
                self.checkpointed.remove(&name);
                self.due.names.insert(name);
            }
            None => {
                self.checkpointed.clear();
                self.due.is_all = true;
            }
        }
    }
}
