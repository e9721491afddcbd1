//! Collects the changed paths of one directory from inotify.
//!
//! The kernel queues an event before the app's `close` or `rename` returns. So a proxy with the app's response can
//! read the queue, take a ticket, and wait until the scanner has finished that ticket. That needs the descriptor
//! itself, which is why this module does not use the `notify` crate.

use std::collections::HashMap;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, MappedMutexGuard, Mutex, MutexGuard};
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use tokio::net::unix::pipe;
use tokio::sync::watch;

use crate::databases::{Databases, main_of};
use crate::entry::{Key, join};
use crate::ignore::Ignore;
use crate::touches::{Event, Gap, Touches};

/// How long changes gather while no response waits for them. Most temporary files are gone by then.
const GATHER: Duration = Duration::from_millis(50);
/// How long events gather in the kernel. A waiting response reads them itself.
const READ_INTERVAL: Duration = Duration::from_millis(5);
/// A file that stays open is copied once it has not been written for this long, ...
const OPEN_IDLE: Duration = Duration::from_secs(10);
/// ... and at least this often.
const OPEN_MAX: Duration = Duration::from_secs(60);
/// A file that has no close event this long after a write may not be open at all.
pub(crate) const PROBE_AFTER: Duration = Duration::from_millis(20);
/// The waiting write requests that are remembered.
const REQUESTS_MAX: usize = 256;
/// Beyond this many changed paths, the whole directory is scanned.
const PATHS_MAX: usize = 100_000;
/// Events that are read at once, so that a busy directory cannot keep the lock.
const EVENTS_MAX: usize = 1 << 16;

pub(crate) struct Watcher {
    inotify: OwnedFd,
    ignore: Ignore,
    databases: Arc<Databases>,
    state: Mutex<State>,
    wake: Condvar,
    started: Instant,
    /// Microseconds from `started` to the last change; the maximum while changes may be unaccounted for.
    last_change: AtomicU64,
    /// The last ticket whose changes are in the index.
    pub(crate) finished: watch::Sender<u64>,
}

/// The events of one path, merged.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Change {
    pub(crate) ticket: u64,
    /// The content may differ even if the times do not.
    pub(crate) is_written: bool,
    /// The path's only event is its creation, so it may be a hard link or a file that was just opened.
    pub(crate) is_only_created: bool,
    /// The file has been open for so long that it is copied as it is.
    pub(crate) is_overdue: bool,
    /// A response waits for what has been written, although the file may be open.
    pub(crate) is_demanded: bool,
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
    /// The write requests that wait.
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

/// The events of a file that its record does not cover yet.
#[derive(Clone, Copy)]
pub(crate) struct Unrecorded {
    pub(crate) first: Instant,
    pub(crate) last: Instant,
    /// When a process last finished a change.
    pub(crate) closed: Option<Instant>,
}

/// A burst of deletions that is all that keeps a ticket from being finished.
#[derive(Clone, Copy)]
pub(crate) struct Purge {
    pub(crate) ticket: u64,
    pub(crate) first: Instant,
    /// When the scanner reached the last deletion, and that deletion's ticket.
    pub(crate) last: Instant,
    pub(crate) last_ticket: u64,
}

#[derive(Default)]
struct State {
    directories: HashMap<i32, Key>,
    /// The watches of displaced files, whose events count for their former paths.
    files: HashMap<i32, Key>,
    unrecorded: HashMap<Key, Unrecorded>,
    touches: Touches,
    purge: Option<Purge>,
    /// Counts the writes that take no ticket too.
    events: u64,
    changes: HashMap<Key, Change>,
    first_change: Option<Instant>,
    first_removal: Option<Instant>,
    /// Files that were written and not closed yet.
    open: HashMap<Key, Writes>,
    ticket: u64,
    /// Until the scanner has taken this ticket, some directory may have no watch.
    unwatched_until: u64,
    awaited: u64,
    taken_awaited: u64,
    writes: Vec<Request>,
    is_root_gone: bool,
    last_change: u64,
    /// The part of `ticket + events` that is due to files for which no response waits.
    scratch_count: u64,
}

struct Writes {
    first: Instant,
    last: Instant,
    is_probed: bool,
    /// A response has waited in vain for the file to be closed.
    stays_open: bool,
}

impl Watcher {
    pub(crate) fn new(ignore: Ignore, databases: Arc<Databases>) -> io::Result<Self> {
        let inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK);
        Ok(Self {
            inotify: inotify.map_err(|error| {
                io::Error::other(format!(
                    "cannot use inotify: {error}; raise fs.inotify.max_user_instances"
                ))
            })?,
            ignore,
            databases,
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
        let add = || inotify::add_watch(&self.inotify, &path, flags);
        let watch = add().or_else(|error| {
            // A directory needs its watch more than a displaced file does.
            let spare = state.files.keys().next().copied().ok_or(error)?;
            state.files.remove(&spare);
            inotify::remove_watch(&self.inotify, spare).and_then(|()| add())
        })?;
        state.directories.insert(watch, key.to_vec());
        Ok(())
    }

    /// Reports the writes to a file as changes of `key`, even once the file is no longer there.
    pub(crate) fn add_file(&self, key: &[u8], file: &impl AsRawFd) -> rustix::io::Result<i32> {
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        let mut state = self.state.lock();
        let flags = WatchFlags::MODIFY | WatchFlags::CLOSE_WRITE;
        let watch = inotify::add_watch(&self.inotify, path, flags)?;
        state.files.insert(watch, key.to_vec());
        Ok(watch)
    }

    pub(crate) fn remove_file(&self, watch: i32) {
        if self.read().files.remove(&watch).is_some() {
            let _ = inotify::remove_watch(&self.inotify, watch);
        }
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

    /// Whether nothing has changed since `time`. Takes no lock unless there have been events.
    pub(crate) fn is_quiet_since(&self, time: Instant) -> bool {
        let is_quiet = || self.last_change.load(SeqCst) <= self.micros(time);
        if !self.has_events() && is_quiet() {
            return true;
        }
        // The events may all be irrelevant.
        let _state = self.read();
        is_quiet()
    }

    /// A time that is after the events of all changes so far.
    pub(crate) fn now(&self) -> Instant {
        let _state = self.read();
        Instant::now()
    }

    pub(crate) fn touches(&self) -> MappedMutexGuard<'_, Touches> {
        MutexGuard::map(self.state.lock(), |state| &mut state.touches)
    }

    /// Wakes the scanner at once, and returns the ticket that covers every change so far.
    pub(crate) fn demand(&self, write_sent: Option<Instant>) -> u64 {
        let mut state = self.read();
        if state.ticket > *self.finished.borrow() {
            state.awaited = state.ticket;
            if let Some(sent) = write_sent.filter(|_| state.writes.len() < REQUESTS_MAX) {
                let ticket = state.ticket;
                state.writes.push(Request { sent, ticket });
            }
            self.wake.notify_one();
        }
        state.ticket
    }

    /// Has the scanner record a file as it is, even if it is open. The file counts as unrecorded until then.
    pub(crate) fn demand_open(&self, key: &[u8]) {
        let mut state = self.read();
        if let Some(writes) = state.open.get_mut(key) {
            writes.stays_open = true;
        }
        if !state.unrecorded.contains_key(key) {
            state.record_event(key, false);
        }
        let change = state.change(key.to_vec());
        (change.is_demanded, change.is_only_created) = (true, false);
        self.wake.notify_one();
    }

    /// Whether the file has been demanded, and not closed since.
    pub(crate) fn stays_open(&self, key: &[u8]) -> bool {
        (self.state.lock().open.get(key)).is_some_and(|writes| writes.stays_open)
    }

    /// Queues a path for the scanner.
    pub(crate) fn touch(&self, key: &[u8], is_tree: bool) {
        self.state.lock().change(key.to_vec()).is_tree |= is_tree;
        self.wake.notify_one();
    }

    /// Postpones a file until it is closed. With `needs_probe`, it may not be open at all.
    pub(crate) fn postpone(&self, key: &[u8], needs_probe: bool) {
        let mut state = self.read();
        if !state.unrecorded.contains_key(key) {
            state.record_event(key, false);
        }
        if !state.changes.contains_key(key) && !state.open.contains_key(key) {
            state.record_write(key.to_vec(), needs_probe);
        }
    }

    /// Ends the postponement of a file that no process had open at `time`, unless it was written since.
    pub(crate) fn record_closed(&self, key: &[u8], time: Instant) {
        let mut state = self.read();
        if state.open.get(key).is_some_and(|it| it.last < time) {
            state.open.remove(key);
            state.record_event(key, true);
            let change = state.change(key.to_vec());
            (change.is_written, change.is_only_created) = (true, false);
        } else if let Some(writes) = state.open.get_mut(key) {
            writes.is_probed = false;
        }
    }

    /// Notes that the record of a path covers its events before `time`.
    pub(crate) fn record_examined(&self, key: &[u8], time: Instant) {
        let mut state = self.state.lock();
        match state.unrecorded.get_mut(key) {
            Some(events) if events.last >= time => {
                events.first = events.first.max(time);
                events.closed = events.closed.filter(|closed| *closed >= time);
            }
            _ => drop(state.unrecorded.remove(key)),
        }
    }

    pub(crate) fn unrecorded(
        &self,
        filter: impl Fn(&Unrecorded) -> bool,
    ) -> Vec<(Key, Unrecorded)> {
        let state = self.state.lock();
        let found = state.unrecorded.iter().filter(|(_, events)| filter(events));
        found.map(|(key, events)| (key.clone(), *events)).collect()
    }

    pub(crate) fn is_unrecorded(&self, key: &[u8]) -> bool {
        self.read().unrecorded.contains_key(key)
    }

    /// Whether a process has finished a change of the file since it was recorded.
    pub(crate) fn was_closed(&self, key: &[u8]) -> bool {
        (self.state.lock().unrecorded.get(key)).is_some_and(|it| it.closed.is_some())
    }

    /// The first write to a file that is still open.
    pub(crate) fn open_since(&self, key: &[u8]) -> Option<Instant> {
        self.read().open.get(key).map(|writes| writes.first)
    }

    pub(crate) fn has_unprobed(&self) -> bool {
        self.state.lock().open.values().any(|it| !it.is_probed)
    }

    /// The open files whose writes have paused. Each is returned once.
    pub(crate) fn take_unprobed(&self) -> Vec<Key> {
        let mut state = self.state.lock();
        let due = state.open.iter_mut().filter_map(|(key, writes)| {
            let is_due = !writes.is_probed && writes.last.elapsed() >= PROBE_AFTER;
            writes.is_probed |= is_due;
            is_due.then(|| key.clone())
        });
        due.collect()
    }

    pub(crate) fn record_purge(&self, purge: Purge) {
        self.state.lock().purge = Some(purge);
    }

    pub(crate) fn purge(&self, ticket: u64) -> Option<Purge> {
        (self.state.lock().purge).filter(|purge| purge.ticket >= ticket)
    }

    pub(crate) fn is_open(&self, key: &[u8]) -> bool {
        self.open_since(key).is_some()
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
            (change.is_written, change.is_overdue, change.is_only_created) = (true, true, false);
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

    /// Notes that the directories that have appeared up to `ticket` have their watches. A request that begins from now on
    /// causes events there, so one that causes none need not wait until their files are recorded and copied.
    pub(crate) fn record_watched(&self, ticket: u64) {
        let mut state = self.state.lock();
        state.touches.end_gaps(ticket, Instant::now());
        if (1..=ticket).contains(&state.unwatched_until) {
            (state.unwatched_until, state.last_change) = (0, self.micros(Instant::now()) + 1);
            self.last_change.store(state.last_change, SeqCst);
        }
    }

    pub(crate) fn finish(&self, ticket: u64) {
        self.record_watched(ticket);
        let mut state = self.state.lock();
        state.purge = None;
        state.writes.retain(|write| write.ticket > ticket);
        self.finished
            .send_if_modified(|finished| std::mem::replace(finished, ticket) != ticket);
    }

    fn has_events(&self) -> bool {
        rustix::io::ioctl_fionread(&self.inotify) != Ok(0)
    }

    /// Reads the pending inotify events into the state.
    fn read(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        if !self.has_events() {
            return state;
        }
        self.last_change.store(u64::MAX, SeqCst);
        let before = (state.ticket, state.awaitable_count());
        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut events = inotify::Reader::new(&self.inotify, &mut buffer);
        let mut count = 0;
        while (count < EVENTS_MAX || !events.is_buffer_empty())
            && let Ok(event) = events.next()
        {
            state.record(&event, &self.ignore, &self.databases);
            count += 1;
        }
        // Unread events may be changes too.
        if state.awaitable_count() != before.1 || state.is_root_gone || count >= EVENTS_MAX {
            state.last_change = self.micros(Instant::now()) + 1;
        }
        if state.ticket != before.0 || state.is_root_gone {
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
    fn record(&mut self, event: &inotify::Event<'_>, ignore: &Ignore, databases: &Databases) {
        let flags = event.events();
        if flags.contains(ReadFlags::QUEUE_OVERFLOW) {
            self.open.clear();
            self.unrecorded.clear();
            self.record_tree(Key::new());
            return self.touches.miss_until(self.ticket);
        }
        if let Some(key) = self.files.get(&event.wd()).cloned() {
            if flags.intersects(ReadFlags::MODIFY | ReadFlags::CLOSE_WRITE) {
                self.record_awaited(key, event);
            }
            return;
        }
        let Some(parent) = self.directories.get(&event.wd()) else {
            return;
        };
        let Some(name) = event.file_name() else {
            let gone = ReadFlags::DELETE_SELF | ReadFlags::MOVE_SELF;
            // The files of an inner mount point must not be mistaken for deleted ones either.
            self.is_root_gone |=
                parent.is_empty() && flags.intersects(gone) || flags.contains(ReadFlags::UNMOUNT);
            if flags.contains(ReadFlags::IGNORED) {
                self.directories.remove(&event.wd());
            }
            return;
        };
        let key = join(parent, name.to_bytes());
        let is_pending = || self.open.contains_key(&key) || self.changes.contains_key(&key);
        // Ignore the events that a database's connections cause all the time.
        let is_routine = match main_of(&key) {
            Some(_) => {
                flags.intersects(ReadFlags::MODIFY | ReadFlags::CLOSE_WRITE | ReadFlags::ATTRIB)
            }
            None => flags.contains(ReadFlags::CLOSE_WRITE) && !is_pending(),
        };
        if ignore.covers(&key) || is_routine && databases.is_exempt(&key) {
            return;
        } else if ignore.is_scratch(&key) && self.changes.len() + 1 < PATHS_MAX {
            return self.record_scratch(key, flags);
        }
        self.record_awaited(key, event);
    }

    /// Records a change that responses wait for.
    fn record_awaited(&mut self, key: Key, event: &inotify::Event<'_>) {
        let flags = event.events();
        let now = Instant::now();
        let kind = if flags.contains(ReadFlags::DELETE) {
            Event::Removal
        } else if flags.contains(ReadFlags::MOVED_FROM) {
            Event::MovedFrom(event.cookie())
        } else if flags.contains(ReadFlags::MOVED_TO) {
            Event::MovedTo(event.cookie())
        } else if flags.contains(ReadFlags::CREATE) {
            Event::Creation
        } else {
            Event::Change
        };
        let is_directory = flags.contains(ReadFlags::ISDIR);
        self.touches.note(&key, kind, is_directory, now);
        if is_directory && flags.intersects(ReadFlags::CREATE | ReadFlags::MOVED_TO) {
            self.touches.begin_gap(Gap {
                key: key.clone(),
                began: now,
                is_new: true,
                ticket: self.ticket + 1,
                ended: None,
            });
        }
        self.record_path(key, flags);
    }

    /// Records the change, and leaves the directory quiet for the responses.
    fn record_scratch(&mut self, key: Key, flags: ReadFlags) {
        let (count, unwatched_until) = (self.awaitable_count(), self.unwatched_until);
        self.record_path(key, flags);
        self.scratch_count += self.awaitable_count() - count;
        self.unwatched_until = unwatched_until;
    }

    /// Grows with each change that a response must wait for.
    fn awaitable_count(&self) -> u64 {
        self.ticket + self.events - self.scratch_count
    }

    fn record_path(&mut self, key: Key, flags: ReadFlags) {
        let has_arrived = flags.intersects(ReadFlags::CREATE | ReadFlags::MOVED_TO);
        if flags.intersects(ReadFlags::DELETE | ReadFlags::MOVED_FROM) {
            self.first_removal.get_or_insert_with(Instant::now);
            self.unrecorded.remove(&key);
        } else if !flags.contains(ReadFlags::ISDIR) {
            let is_finished = flags.intersects(ReadFlags::CLOSE_WRITE | ReadFlags::MOVED_TO);
            self.record_event(&key, is_finished);
        } else if has_arrived {
            return self.record_tree(key);
        }
        if flags.contains(ReadFlags::MODIFY) {
            // Setting only the modification time causes this event too, and then no other follows.
            if !self.open.contains_key(&key) {
                let change = self.change(key.clone());
                (change.is_written, change.is_only_created) = (true, false);
            }
            return self.record_write(key, true);
        }
        let was_written = !flags.contains(ReadFlags::ATTRIB) && self.open.remove(&key).is_some();
        let change = self.change(key);
        // A write through a memory map causes only the close event.
        change.is_written |= was_written || flags.contains(ReadFlags::CLOSE_WRITE);
        change.is_only_created = flags.contains(ReadFlags::CREATE);
    }

    fn record_tree(&mut self, key: Key) {
        self.change(key).is_tree = true;
        self.unwatched_until = self.ticket;
    }

    fn record_write(&mut self, key: Key, needs_probe: bool) {
        let now = Instant::now();
        if self.open.len() < PATHS_MAX {
            let writes = Writes {
                first: now,
                last: now,
                is_probed: !needs_probe,
                stays_open: false,
            };
            self.open.entry(key).or_insert(writes).last = now;
        }
    }

    fn record_event(&mut self, key: &[u8], is_finished: bool) {
        let now = Instant::now();
        self.events += 1;
        if self.unrecorded.len() < PATHS_MAX {
            let events = self.unrecorded.entry(key.to_vec()).or_insert(Unrecorded {
                first: now,
                last: now,
                closed: None,
            });
            events.last = now;
            events.closed = is_finished.then_some(now).or(events.closed);
        }
    }

    fn change(&mut self, key: Key) -> &mut Change {
        if self.changes.len() >= PATHS_MAX {
            self.changes.clear();
            self.unrecorded.clear();
            self.record_tree(Key::new());
        }
        self.ticket += 1;
        self.first_change.get_or_insert_with(Instant::now);
        let change = self.changes.entry(key).or_default();
        change.ticket = self.ticket;
        change
    }
}
