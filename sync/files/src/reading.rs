//! Reads the content of a file that a process may still be writing.
//!
//! A response waits for what has been written to an open file, so such a file is read again and again. Two things keep
//! that short:
//!
//! - Of a large log, only the new bytes are hashed. inotify does not report where a file was written, so a *log* is a
//!   file that has only grown between two whole readings, and whose first and last bytes are still as they were. It is
//!   read whole when it is closed, and at least once a minute.
//! - A file that has changed between its reading and its transfer is *volatile*. Its next versions are read into a
//!   snapshot and sent from there, or a file that is written often might never arrive.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::sync::Arc;
use std::time::{Duration, Instant};

use blake3::Hasher;
use parking_lot::Mutex;
use tracing::warn;

use crate::entry::{self, Content, Key};
use crate::index::Record;
use crate::kept::SPACE_RESERVE;
use crate::recent::Recent;
use crate::root::{Stat, require_space};
use crate::scan::Reason;
use crate::tree::Tree;

/// A file up to this size is always read whole, which takes a few milliseconds.
pub(crate) const WHOLE_READ_MAX: u64 = 8 << 20;
/// The bytes that are compared at each end of a log. A store that is no log usually rewrites its header or its trailer.
const EDGE_BYTES: u64 = 64 << 10;
/// A file is no log for this long after it was overwritten.
const OVERWRITE_RETENTION: Duration = Duration::from_secs(600);
const VOLATILE_RETENTION: Duration = Duration::from_secs(30);
/// Each snapshot keeps a descriptor.
const VOLATILE_MAX: usize = 128;

/// What the earlier readings of a directory's files have left for the next ones.
#[derive(Default)]
pub(crate) struct Readings {
    /// The files that were open here when they were last read.
    open: Mutex<Recent<Key, OpenFile>>,
    volatile: Mutex<Recent<Key, Option<Snapshot>, VOLATILE_MAX>>,
}

/// The result of reading a file. It counts only once it has been passed to [`Readings::remember`].
pub(crate) struct Reading {
    pub(crate) content: Content,
    pub(crate) open: Option<OpenFile>,
    inode: u64,
    snapshot: Option<Snapshot>,
}

/// A file that was open, as far as it was read.
#[derive(Clone)]
pub(crate) struct OpenFile {
    /// Has taken the whole content, and can go on with the next bytes.
    pub(crate) hasher: Hasher,
    /// The content begins with the one before it.
    pub(crate) is_appended: bool,
    pub(crate) stat: Stat,
    pub(crate) read: Instant,
    /// The hash of the first and the last bytes of a large file.
    edges: Option<blake3::Hash>,
    overwritten: Option<Instant>,
}

/// An unnamed copy of one version.
struct Snapshot {
    content: Content,
    file: Arc<File>,
}

impl Readings {
    pub(crate) fn open_file(&self, key: &[u8]) -> Option<OpenFile> {
        self.open.lock().get(&key.to_vec()).cloned()
    }

    pub(crate) fn forget_open(&self, key: &[u8]) {
        self.open.lock().remove(&key.to_vec());
    }

    pub(crate) fn remember(&self, key: &[u8], reading: Reading) {
        let key = key.to_vec();
        if let Some(snapshot) = self.volatile.lock().get_mut(&key) {
            *snapshot = reading.snapshot;
        }
        let mut open = self.open.lock();
        // The open file may be a displaced one, which is not at the path.
        let is_same = (open.get(&key)).is_some_and(|known| known.stat.inode == reading.inode);
        if let Some(file) = reading.open {
            open.insert(key, file);
        } else if is_same {
            open.remove(&key);
        }
    }

    pub(crate) fn note_volatile(&self, key: &[u8]) {
        let (key, mut volatile) = (key.to_vec(), self.volatile.lock());
        let snapshot = volatile.remove(&key).flatten();
        volatile.insert(key, snapshot);
    }

    /// Several sessions share the file, so they must read it at offsets.
    pub(crate) fn snapshot(&self, key: &Key, content: &Content) -> Option<Arc<File>> {
        let volatile = self.volatile.lock();
        let snapshot = volatile.get(key)?.as_ref()?;
        (snapshot.content == *content).then(|| snapshot.file.clone())
    }

    pub(crate) fn expire(&self) {
        self.volatile.lock().expire(VOLATILE_RETENTION);
    }
}

impl Tree {
    /// Hashes a file up to its size in `stat`. `record` is the path's.
    pub(crate) fn read_file(
        &self,
        key: &[u8],
        file: &File,
        stat: Stat,
        record: Option<&Record>,
        reason: Reason,
    ) -> io::Result<Reading> {
        let is_open =
            reason == Reason::Overdue || reason == Reason::Demand && self.watcher.is_open(key);
        let is_earlier =
            |old: Stat| is_open && old.inode == stat.inode && (1..=stat.size).contains(&old.size);
        let known = (self.readings.open_file(key)).filter(|known| is_earlier(known.stat));
        let recorded = record.filter(|record| record.stat.is_some_and(is_earlier));
        let earlier = (known.as_ref().map(|known| Content::of(&known.hasher)))
            .or_else(|| recorded.map(|record| record.entry.content.clone()));
        let is_owed = record.is_some_and(|record| record.is_owed);
        // The edges are read before the content, so that a write in between shows in the next reading.
        let edges = (is_open && stat.size > WHOLE_READ_MAX).then(|| hash_edges(file, stat.size));
        let edges = edges.transpose()?;

        let mut overwritten = known.as_ref().and_then(|known| known.overwritten);
        overwritten = overwritten.filter(|time| time.elapsed() < OVERWRITE_RETENTION);
        let may_skip = reason == Reason::Demand
            && !is_owed
            && overwritten.is_none()
            && !self.watcher.was_closed(key);
        let log = known.filter(|known| may_skip && known.is_log(file, stat));
        let is_volatile = is_owed || self.readings.volatile.lock().get(&key.to_vec()).is_some();
        // Without a snapshot, the version is sent from the file itself.
        let snapshot = (is_volatile && log.is_none()).then(|| self.copy_unnamed(file, stat.size));
        let snapshot = snapshot.and_then(Result::ok);
        let source = snapshot.as_ref().unwrap_or(file);

        let mut hasher = log.map_or_else(Hasher::new, |log| log.hasher);
        let mut is_appended = false;
        if let Some(earlier) = earlier {
            hash_until(&mut hasher, source, earlier.size())?;
            is_appended = Content::of(&hasher) == earlier;
            if !is_appended && overwritten.replace(Instant::now()).is_none() && edges.is_some() {
                warn!(
                    directory = self.name,
                    path = entry::display(key),
                    "a large open file is changed in place, so responses wait while all of it is read; add it to `ignore` unless it must be replicated"
                );
            }
        }
        hash_until(&mut hasher, source, stat.size)?;
        let content = Content::of(&hasher);
        Ok(Reading {
            inode: stat.inode,
            snapshot: snapshot.map(|file| Snapshot {
                content: content.clone(),
                file: Arc::new(file),
            }),
            open: is_open.then(|| OpenFile {
                hasher,
                is_appended,
                stat,
                read: Instant::now(),
                edges,
                overwritten,
            }),
            content,
        })
    }

    fn copy_unnamed(&self, mut file: &File, size: u64) -> io::Result<File> {
        require_space(self.root.open()?, size.saturating_add(SPACE_RESERVE))?;
        let mut staged = self.stage()?;
        file.rewind()?;
        io::copy(&mut file.take(size), &mut staged)?;
        staged.reopen()
    }
}

impl OpenFile {
    /// Whether the file, whose state is now `stat`, can be taken to have only grown since this reading.
    fn is_log(&self, file: &File, stat: Stat) -> bool {
        let is_intact = |edges| hash_edges(file, self.stat.size).is_ok_and(|now| now == edges);
        self.is_appended
            && (stat.size > self.stat.size || stat == self.stat)
            && self.edges.is_some_and(is_intact)
    }
}

/// Passes the bytes of a file that `hasher` has not taken yet to it, up to `end`.
pub(crate) fn hash_until(hasher: &mut Hasher, file: &File, end: u64) -> io::Result<()> {
    let start = hasher.count();
    hash_range(hasher, file, start, end.saturating_sub(start))
}

fn hash_edges(file: &File, size: u64) -> io::Result<blake3::Hash> {
    let mut hasher = Hasher::new();
    for start in [0, size.saturating_sub(EDGE_BYTES)] {
        hash_range(&mut hasher, file, start, EDGE_BYTES.min(size))?;
    }
    Ok(hasher.finalize())
}

fn hash_range(hasher: &mut Hasher, mut file: &File, start: u64, length: u64) -> io::Result<()> {
    file.seek(SeekFrom::Start(start))?;
    hasher.update_reader(file.take(length)).map(drop)
}
