//! Finds and records the changes in one response's [`Window`], without waiting for the scanner. All of it blocks.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use tracing::debug;

use crate::entry::{Content, Entry, Key, now, parents};
use crate::programs::Programs;
use crate::root::Stat;
use crate::scan::Reason;
use crate::touches::{Event, Touch, Window};
use crate::tree::Tree;
use crate::wipes::{TIME_ERROR, WIPE_MIN};

/// More changes than this are a backlog themselves.
const CHANGES_MAX: usize = 2000;

/// A path that some node still lacks.
#[derive(Clone)]
pub(crate) struct OwnChange {
    pub(crate) key: Key,
    pub(crate) touch: Touch,
    /// `None` for a deletion.
    stat: Option<Stat>,
}

/// Why a response's changes have not been copied ahead of the others.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Setback {
    /// Another attempt may succeed.
    Changing,
    /// A file has vanished since the response. Its content may be elsewhere by now, so the later changes count too.
    Vanished,
    /// Only the scanner and the feed can handle them.
    Unfit,
}

impl From<io::Error> for Setback {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::NotFound {
            return Self::Changing;
        }
        // The scanner meets the same error, and reports it.
        debug!(%error, "a response waits for the backlog");
        Self::Unfit
    }
}

impl OwnChange {
    pub(crate) fn size(&self) -> u64 {
        self.stat.map_or(0, |stat| stat.size)
    }
}

impl Tree {
    /// The changes in the window that one of these nodes lacks, apart from the uploads of other clients. With `programs`,
    /// a person's import or purge is left out too.
    pub(crate) fn own_changes(
        &self,
        window: Window,
        programs: Option<&Programs>,
        nodes: &[String],
    ) -> Result<Vec<OwnChange>, Setback> {
        self.list_gaps(window)?;
        let touched = match programs {
            Some(programs) => self.watcher.touches().of_programs(window, programs),
            None => self.watcher.touches().within(window),
        };
        let paths = touched.as_ref().map(Vec::len);
        let knows_programs = programs.is_some();
        debug!(paths, knows_programs, "a response overtakes the backlog");
        let mut changes = Vec::new();
        for (key, touch) in touched.ok_or(Setback::Unfit)? {
            let stat = self.root.stat_of(&key)?;
            let change = OwnChange { key, touch, stat };
            if self.is_file_change(&change, window)? {
                changes.push(change);
            }
        }
        let sizes = changes.iter().map(|it| (&it.key, it.touch, it.size()));
        self.watcher.touches().claim_upload(window, sizes);
        let mut own = Vec::new();
        for change in changes {
            if self.is_copied(&change, nodes)? {
                (self.watcher.touches()).remove_copied(&change.key, change.touch);
            } else if !(self.watcher.touches()).is_foreign_upload(&change.key, window) {
                own.push(change);
            }
        }
        let deletions = own.iter().filter(|change| change.stat.is_none()).count();
        // Only the scanner can tell many deletions from lost storage. The first copy has nothing to refill from.
        let may_be_wipe = deletions as u64 >= WIPE_MIN && self.addition.is_settled();
        if may_be_wipe || own.len() > CHANGES_MAX {
            return Err(Setback::Unfit);
        }
        Ok(own)
    }

    /// Brings the records of the changes up to date. Returns their paths, and the directories above them.
    pub(crate) fn record_now(&self, changes: &[OwnChange]) -> Result<BTreeSet<Key>, Setback> {
        let began = Instant::now();
        let mut keys = BTreeSet::new();
        for OwnChange { key, stat, .. } in changes {
            if stat.is_none() {
                if !self.record_missing(key)? {
                    return Err(Setback::Changing);
                }
            } else {
                for parent in parents(key) {
                    if keys.insert(parent.to_vec()) {
                        self.record_present(parent)?;
                    }
                }
                self.record_present(key)?;
            }
            keys.insert(key.clone());
        }
        // What is left is being rewritten under a lock, or was truncated while it was read.
        let left = self.watcher.unrecorded(|events| events.first < began);
        if left.iter().any(|(key, _)| keys.contains(key)) {
            return Err(Setback::Changing);
        }
        Ok(keys)
    }

    /// Adds the changes that have caused no events to the touches. Concurrent responses share that work.
    fn list_gaps(&self, window: Window) -> Result<(), Setback> {
        let _turn = self.express.listing.lock();
        let gaps = self.watcher.touches().gaps_in(window);
        let mut watched = None;
        for gap in gaps.ok_or(Setback::Unfit)? {
            self.walk(&gap.key, |key, stat| {
                if !self.ignore.is_scratch(key) {
                    let changed = change_time(stat).unwrap_or(gap.began);
                    self.watcher.touches().note_listed(key, &gap, changed);
                }
            })?;
            self.watcher.touches().remove_gap(&gap);
            watched = watched.max(gap.ended.is_none().then_some(gap.ticket));
        }
        if self.lacks_watches() {
            return Err(Setback::Unfit);
        } else if let Some(ticket) = watched {
            self.watcher.record_watched(ticket);
        }
        Ok(())
    }

    /// Whether the other nodes need a version of this path.
    fn is_file_change(&self, change: &OwnChange, window: Window) -> Result<bool, Setback> {
        let OwnChange { key, touch, stat } = change;
        if self.ignore.covers(key) || self.addition.is_settled() && self.databases.is_exempt(key) {
            return Ok(false);
        } else if self.databases.covers(&self.root, key, *stat)? {
            return Err(Setback::Unfit);
        } else if stat.is_none() && !(touch.is_removed && touch.last <= window.until) {
            (self.watcher.touches()).note(key, Event::Removal, false, Instant::now());
            return Err(Setback::Vanished);
        }
        let record = self.index().get(key)?;
        match stat.map(|stat| stat.kind()) {
            Some(kind) if kind.is_dir() => Ok(true),
            // A directory's contents must be deleted before it.
            None if touch.was_directory && record.is_none() => Ok(false),
            _ if touch.was_directory => Err(Setback::Unfit),
            Some(kind) => Ok(kind.is_file() || kind.is_symlink()),
            // During the first copy, a standby may have the file from the mirror.
            None => Ok(record.is_some() || !self.addition.is_settled()),
        }
    }

    /// Whether the feed has brought the path's present state to all these nodes.
    fn is_copied(&self, change: &OwnChange, nodes: &[String]) -> io::Result<bool> {
        let OwnChange { key, touch, stat } = change;
        if self.watcher.is_unrecorded(key) {
            return Ok(false);
        }
        let Some(record) = self.index().get(key)? else {
            return Ok(false);
        };
        let progress = self.progress.borrow();
        Ok(record.stat == *stat
            && !record.is_owed
            && !record.entry.is_provisional()
            && progress.missed.get(key).is_none()
            && (nodes.iter()).all(|node| progress.has_copy(node, record.position, touch.first)))
    }

    fn record_present(&self, key: &[u8]) -> Result<(), Setback> {
        let had_events = self.watcher.is_unrecorded(key);
        let stat = self.root.stat_of(key)?.ok_or(Setback::Changing)?;
        if had_events || !self.is_recorded(key, stat) {
            let stat = self.examine(key, Reason::Demand)?;
            let stat = stat.ok_or(Setback::Changing)?;
            if self.databases.owns(key) {
                return Err(Setback::Unfit);
            } else if !had_events && !self.is_recorded(key, stat) {
                return Err(Setback::Changing);
            }
        }
        let mut index = self.index();
        match index.get(key)?.ok_or(Setback::Changing)? {
            record if !record.entry.is_provisional() => Ok(()),
            record if self.is_source() => Ok(self.keep_provisional(&mut index, key, record)?),
            _ => Err(Setback::Unfit),
        }
    }

    /// Records the deletion of a path, also of one that this node has never recorded. Returns false if the path exists.
    pub(crate) fn record_missing(&self, key: &[u8]) -> io::Result<bool> {
        self.record_deletion(key, now())?;
        let mut index = self.index();
        match index.get(key)? {
            Some(record) if record.entry.content == Content::Deleted => Ok(true),
            None if self.is_source() && self.root.stat_of(key)?.is_none() => {
                let entry = Entry::default().succeeding(None, self.stamp(now()));
                self.publish(&mut index, key, entry, None)?;
                self.record_own_change(&index);
                Ok(true)
            }
            _ => Ok(false),
        }
    }
}

/// The latest moment at which a path can have changed. A directory's state has no times, so it counts as old.
fn change_time(stat: Stat) -> Option<Instant> {
    let age = now().saturating_sub(stat.changed.saturating_add(TIME_ERROR).unsigned_abs());
    Instant::now().checked_sub(Duration::from_nanos(age))
}
