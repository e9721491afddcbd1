//! Collects the changed paths of one directory from inotify.
//!
//! The kernel queues an event before the app's `close` or `rename` returns. So a proxy with the app's response can
//! read the queue, take a ticket, and wait until the scanner has finished that ticket. That needs the descriptor
//! itself, which is why this module does not use the `notify` crate.

use std::collections::HashMap;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use tokio::net::unix::pipe;
use tokio::sync::watch;

use crate::entry::{Key, join};
use crate::ignore::Ignore;

/// How long changes gather while no response waits for them. Most temporary files are gone by then.
const GATHER: Duration = Duration::from_millis(50);
/// How long events gather in the kernel. A waiting response reads them itself.
const READ_INTERVAL: Duration = Duration::from_millis(5);
/// A file that stays open is copied once it has not been written for this long, ...
const OPEN_IDLE: Duration = Duration::from_secs(10);
/// ... and at least this often.
const OPEN_MAX: Duration = Duration::from_secs(60);
/// Beyond this many changed paths, the whole directory is scanned.
const PATHS_MAX: usize = 100_000;
/// Events that are read at once, so that a busy directory cannot keep the lock.
const EVENTS_MAX: usize = 1 << 16;

pub(crate) struct Watcher {
    inotify: OwnedFd,
    ignore: Ignore,
    state: Mutex<State>,
    wake: Condvar,
    started: Instant,
    /// Microseconds from `started` to the last change; the maximum while changes may be unaccounted for.
    last_change: AtomicU64,
    /// The last ticket whose changes are in the index.
    pub(crate) finished: watch::Sender<u64>,
}

/// What happened to a path.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Change {
    pub(crate) ticket: u64,
    /// The content may differ even if the times do not.
    pub(crate) is_written: bool,
    /// Nothing happened after its creation, so it may be a hard link or a file that was just opened.
    pub(crate) is_only_created: bool,
    /// A directory has appeared, with unknown contents.
    pub(crate) is_tree: bool,
}

/// The changes up to a ticket.
pub(crate) struct Work {
    pub(crate) ticket: u64,
    /// When the first removal among them was noticed.
    pub(crate) first_removal: Option<Instant>,
    /// In the order of their last events.
    pub(crate) changes: Vec<(Key, Change)>,
    pub(crate) is_awaited: bool,
    /// The first two of the write requests that wait.
    pub(crate) writes: Vec<Request>,
    pub(crate) is_root_gone: bool,
}

/// A request whose response is held.
#[derive(Clone, Copy)]
pub(crate) struct Request {
    pub(crate) sent: Instant,
    /// Covers every change that it can have made.
    pub(crate) ticket: u64,
}

#[derive(Default)]
struct State {
    directories: HashMap<i32, Key>,
    changes: HashMap<Key, Change>,
    first_change: Option<Instant>,
    first_removal: Option<Instant>,
    /// Files that were written and not closed yet.
    open: HashMap<Key, Writes>,
    ticket: u64,
    /// Until this ticket is finished, some directory may have no watch.
    unwatched_until: u64,
    awaited: u64,
    taken_awaited: u64,
    writes: Vec<Request>,
    is_root_gone: bool,
    last_change: u64,
}

struct Writes {
    first: Instant,
    last: Instant,
}

impl Watcher {
    pub(crate) fn new(ignore: Ignore) -> io::Result<Self> {
        let inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK);
        Ok(Self {
            inotify: inotify.map_err(|error| {
                io::Error::other(format!(
                    "cannot use inotify: {error}; raise fs.inotify.max_user_instances"
                ))
            })?,
            ignore,
            state: Mutex::default(),
            wake: Condvar::new(),
            started: Instant::now(),
            last_change: AtomicU64::new(0),
            finished: watch::Sender::new(0),
        })
    }

    /// Reads events as they arrive.
    pub(crate) async fn run(&self) -> io::Result<()> {
        // Not a pipe, but this is tokio's safe way to poll any descriptor.
        let inotify = pipe::Receiver::from_owned_fd_unchecked(self.inotify.try_clone()?)?;
        loop {
            inotify.readable().await?;
            // Clears the readiness.
            let _ = inotify.try_io(|| io::Result::<()>::Err(io::ErrorKind::WouldBlock.into()));
            while self.has_events() {
                drop(self.read());
                tokio::task::yield_now().await;
            }
            tokio::time::sleep(READ_INTERVAL).await;
        }
    }

    pub(crate) fn add(&self, key: &[u8], directory: &OwnedFd) -> rustix::io::Result<()> {
        let flags = (WatchFlags::CREATE | WatchFlags::MODIFY | WatchFlags::CLOSE_WRITE)
            | (WatchFlags::ATTRIB | WatchFlags::MOVE | WatchFlags::DELETE)
            | (WatchFlags::DELETE_SELF | WatchFlags::MOVE_SELF | WatchFlags::EXCL_UNLINK);
        let path = format!("/proc/self/fd/{}", directory.as_raw_fd());
        let mut state = self.state.lock();
        let watch = inotify::add_watch(&self.inotify, path, flags)?;
        state.directories.insert(watch, key.to_vec());
        Ok(())
    }

    /// Removes all watches, before a scan of the whole directory.
    pub(crate) fn clear(&self) {
        let mut state = self.read();
        for (watch, _) in state.directories.drain() {
            let _ = inotify::remove_watch(&self.inotify, watch);
        }
        state.is_root_gone = false;
        // A request from before a wipe must not hurry or explain the deletions that follow it.
        state.awaited = 0;
        state.writes.clear();
    }

    /// Whether nothing has changed since `time`. Takes no lock.
    pub(crate) fn is_quiet_since(&self, time: Instant) -> bool {
        !self.has_events() && self.last_change.load(SeqCst) <= self.micros(time)
    }

    /// Hurries the scanner, and returns the ticket that covers every change so far.
    pub(crate) fn demand(&self, write_sent: Option<Instant>) -> u64 {
        let mut state = self.read();
        if state.ticket > *self.finished.borrow() {
            state.awaited = state.ticket;
            if let Some(sent) = write_sent.filter(|_| state.writes.len() < 2) {
                let ticket = state.ticket;
                state.writes.push(Request { sent, ticket });
            }
            self.wake.notify_one();
        }
        state.ticket
    }

    /// Has the scanner look at a path.
    pub(crate) fn touch(&self, key: &[u8], is_tree: bool) {
        self.state.lock().change(key.to_vec()).is_tree |= is_tree;
        self.wake.notify_one();
    }

    /// Postpones a file until it is closed.
    pub(crate) fn record_open(&self, key: &[u8]) {
        let mut state = self.read();
        if !state.changes.contains_key(key) {
            state.record_write(key.to_vec());
        }
    }

    pub(crate) fn is_open(&self, key: &[u8]) -> bool {
        self.read().open.contains_key(key)
    }

    /// Whether a write to the file has not reached the scanner yet.
    pub(crate) fn has_write(&self, key: &[u8]) -> bool {
        let state = self.read();
        state.open.contains_key(key) || state.changes.get(key).is_some_and(|it| it.is_written)
    }

    pub(crate) fn open_files(&self) -> Vec<Key> {
        self.state.lock().open.keys().cloned().collect()
    }

    /// Waits until changes are due, or for `limit`.
    pub(crate) fn take(&self, limit: Duration) -> Work {
        let deadline = Instant::now() + limit;
        let mut state = self.state.lock();
        while state.awaited == state.taken_awaited && !state.is_root_gone {
            let due = (state.first_change).map_or(deadline, |first| deadline.min(first + GATHER));
            let Some(left) = due.checked_duration_since(Instant::now()) else {
                break;
            };
            self.wake.wait_for(&mut state, left);
        }
        let overdue = state.open.extract_if(|_, writes| {
            writes.last.elapsed() >= OPEN_IDLE || writes.first.elapsed() >= OPEN_MAX
        });
        for (key, _) in overdue.collect::<Vec<_>>() {
            let change = state.change(key);
            (change.is_written, change.is_only_created) = (true, false);
        }
        let mut changes: Vec<_> = std::mem::take(&mut state.changes).into_iter().collect();
        changes.sort_by_key(|(_, change)| change.ticket);
        state.taken_awaited = state.awaited;
        state.first_change = None;
        Work {
            first_removal: state.first_removal.take(),
            ticket: state.ticket,
            changes,
            is_awaited: state.awaited > *self.finished.borrow(),
            writes: state.writes.clone(),
            is_root_gone: state.is_root_gone,
        }
    }

    pub(crate) fn finish(&self, ticket: u64) {
        let mut state = self.state.lock();
        if (1..=ticket).contains(&state.unwatched_until) {
            (state.unwatched_until, state.last_change) = (0, self.micros(Instant::now()) + 1);
            self.last_change.store(state.last_change, SeqCst);
        }
        state.writes.retain(|write| write.ticket > ticket);
        self.finished
            .send_if_modified(|finished| std::mem::replace(finished, ticket) != ticket);
    }

    fn has_events(&self) -> bool {
        rustix::io::ioctl_fionread(&self.inotify) != Ok(0)
    }

    /// Takes in the kernel's queue.
    fn read(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        if !self.has_events() {
            return state;
        }
        self.last_change.store(u64::MAX, SeqCst);
        let before = state.ticket;
        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut events = inotify::Reader::new(&self.inotify, &mut buffer);
        let mut count = 0;
        while (count < EVENTS_MAX || !events.is_buffer_empty())
            && let Ok(event) = events.next()
        {
            state.record(&event, &self.ignore);
            count += 1;
        }
        if state.ticket != before || state.is_root_gone {
            state.last_change = self.micros(Instant::now()) + 1;
            self.wake.notify_one();
        }
        if state.unwatched_until == 0 {
            self.last_change.store(state.last_change, SeqCst);
        }
        state
    }

    fn micros(&self, time: Instant) -> u64 {
        let since = time.saturating_duration_since(self.started);
        since.as_micros().try_into().unwrap_or(0)
    }
}

impl State {
    fn record(&mut self, event: &inotify::Event<'_>, ignore: &Ignore) {
        let flags = event.events();
        if flags.contains(ReadFlags::QUEUE_OVERFLOW) {
            self.open.clear();
            return self.record_tree(Key::new());
        }
        let Some(parent) = self.directories.get(&event.wd()) else {
            return;
        };
        let Some(name) = event.file_name() else {
            let gone = ReadFlags::DELETE_SELF | ReadFlags::MOVE_SELF;
            // The files of an inner mount point must not be taken for deleted either.
            self.is_root_gone |=
                parent.is_empty() && flags.intersects(gone) || flags.contains(ReadFlags::UNMOUNT);
            if flags.contains(ReadFlags::IGNORED) {
                self.directories.remove(&event.wd());
            }
            return;
        };
        let (key, is_directory) = (
            join(parent, name.to_bytes()),
            flags.contains(ReadFlags::ISDIR),
        );
        if ignore.covers(&key, is_directory) {
            return;
        }
        if flags.intersects(ReadFlags::DELETE | ReadFlags::MOVED_FROM) {
            self.first_removal.get_or_insert_with(Instant::now);
        }
        if is_directory {
            if flags.intersects(ReadFlags::CREATE | ReadFlags::MOVED_TO) {
                return self.record_tree(key);
            }
        } else if flags.contains(ReadFlags::MODIFY) {
            // Setting only the modification time causes this event too, and then no other follows.
            if !self.open.contains_key(&key) {
                let change = self.change(key.clone());
                (change.is_written, change.is_only_created) = (true, false);
            }
            return self.record_write(key);
        }
        let was_written = !flags.contains(ReadFlags::ATTRIB) && self.open.remove(&key).is_some();
        let change = self.change(key);
        change.is_written |= was_written;
        change.is_only_created = flags.contains(ReadFlags::CREATE);
    }

    fn record_tree(&mut self, key: Key) {
        self.change(key).is_tree = true;
        self.unwatched_until = self.ticket;
    }

    fn record_write(&mut self, key: Key) {
        let now = Instant::now();
        if self.open.len() < PATHS_MAX {
            let writes = Writes {
                first: now,
                last: now,
            };
            self.open.entry(key).or_insert(writes).last = now;
        }
    }

    fn change(&mut self, key: Key) -> &mut Change {
        if self.changes.len() >= PATHS_MAX {
            self.changes.clear();
            self.record_tree(Key::new());
        }
        self.ticket += 1;
        self.first_change.get_or_insert_with(Instant::now);
        let change = self.changes.entry(key).or_default();
        change.ticket = self.ticket;
        change
    }
}
