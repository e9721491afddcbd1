//! One inotify instance for all validities, because a user may have only 128.
//!
//! Its events are read only when somebody asks, so a busy directory wakes nobody. The kernel bounds their queue, and
//! an overflow counts as a change of everything.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::io::Errno;

use super::Filter;

/// The replicated directories and the app need watches too, so this takes only one in so many.
const SHARE: usize = 4;

static WATCHER: Mutex<Option<Watcher>> = Mutex::new(None);

struct Watcher {
    instance: OwnedFd,
    /// By the kernel's number for a directory's watch: what matters there, and the flag to set for it.
    interests: BTreeMap<i32, Vec<(Filter, Arc<AtomicBool>)>>,
    watches_max: usize,
}

#[derive(Debug, Default)]
pub(super) struct Subscription {
    has_changed: Arc<AtomicBool>,
    watches: BTreeSet<i32>,
}

impl Subscription {
    pub(super) fn add(&mut self, directory: &Path, filter: Filter) -> io::Result<()> {
        let mut watcher = WATCHER.lock();
        let watcher = match &mut *watcher {
            Some(watcher) => watcher,
            none => none.insert(Watcher::open()?),
        };
        if watcher.interests.len() >= watcher.watches_max {
            return Err(io::ErrorKind::QuotaExceeded.into());
        } else if self.watches.is_empty() {
            // Earlier events are no news for this subscription.
            watcher.read_events();
        }
        let events = WatchFlags::ATTRIB
            | WatchFlags::CLOSE_WRITE
            | WatchFlags::CREATE
            | WatchFlags::DELETE
            | WatchFlags::MOVE;
        let watch = inotify::add_watch(&watcher.instance, directory, events | WatchFlags::ONLYDIR)?;
        watcher
            .interests
            .entry(watch)
            .or_default()
            .push((filter, self.has_changed.clone()));
        self.watches.insert(watch);
        Ok(())
    }

    pub(super) fn has_changed(&self) -> bool {
        if !self.watches.is_empty() {
            WATCHER.lock().iter().for_each(Watcher::read_events);
        }
        self.has_changed.load(Ordering::Relaxed)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let Some(watcher) = &mut *WATCHER.lock() else {
            return;
        };
        for watch in &self.watches {
            let interests = watcher.interests.entry(*watch).or_default();
            interests.retain(|(_, flag)| !Arc::ptr_eq(flag, &self.has_changed));
            if interests.is_empty() {
                watcher.interests.remove(watch);
                // The kernel has already removed the watch of a deleted directory.
                let _ = inotify::remove_watch(&watcher.instance, *watch);
                // Each removal queues an event, and those of a large tree must not overflow the queue.
                watcher.read_events();
            }
        }
    }
}

impl Watcher {
    /// No error is [`io::ErrorKind::NotFound`], which would pass for a missing directory.
    fn open() -> io::Result<Self> {
        let limit = std::fs::read_to_string("/proc/sys/fs/inotify/max_user_watches")
            .map_err(io::Error::other)?;
        Ok(Self {
            instance: inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?,
            interests: BTreeMap::new(),
            watches_max: limit.trim().parse::<usize>().map_err(io::Error::other)? / SHARE,
        })
    }

    fn read_events(&self) {
        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut events = inotify::Reader::new(&self.instance, &mut buffer);
        loop {
            match events.next() {
                Ok(event) if !event.events().contains(ReadFlags::QUEUE_OVERFLOW) => {
                    self.deliver(&event);
                }
                Err(Errno::AGAIN) => return,
                _ => break,
            }
        }
        for (_, flag) in self.interests.values().flatten() {
            flag.store(true, Ordering::Relaxed);
        }
    }

    fn deliver(&self, event: &inotify::Event<'_>) {
        let flags = event.events();
        if flags.contains(ReadFlags::ISDIR | ReadFlags::ATTRIB) {
            return;
        }
        let name = event
            .file_name()
            .map(|name| OsStr::from_bytes(name.to_bytes()));
        for (filter, flag) in self.interests.get(&event.wd()).into_iter().flatten() {
            // An event without a name says that the directory itself is gone.
            let matters = name.is_none_or(|name| match filter {
                Filter::Name(wanted) => **wanted == *name,
                Filter::Files(matters) => {
                    flags.contains(ReadFlags::ISDIR) || matters(name.as_ref())
                }
            });
            flag.fetch_or(matters, Ordering::Relaxed);
        }
    }
}
