//! Compares paths with their records, and records the differences as this node's changes.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use basic_os::acl::PERMISSIONS;
use rustix::fs::{AtFlags, Dir, FileType, FlockOperation, SeekFrom};
use rustix::io::Errno;

use crate::entry::{Content, Entry, Key, join, merge_time, now};
use crate::index::Record;
use crate::report::ProblemKind;
use crate::root::{Place, Stat};
use crate::tree::Tree;

/// Why a path is examined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// The path may have changed while the agent was down, or be a stale or torn copy. Its version is dated just before
    /// its modification time, so that it loses to the version that it is a copy of.
    Start,
    /// Like `Start`, in a directory that is not part of the cluster yet. Its version loses to all that exist already.
    Merge,
    /// The path may have changed.
    Event,
    /// The file's content was written.
    Write,
    /// Like `Write`, but the file has been open for so long that it is recorded as it is.
    Overdue,
    /// Like `Overdue`, because a response waits for it. A rewrite under a lock is still postponed.
    Demand,
    /// The file's content may be corrupt.
    Doubt,
}

impl Tree {
    /// Brings the record of an existing path up to date. Returns the path's state; deletions are left to the caller.
    pub(crate) fn examine(&self, key: &[u8], reason: Reason) -> io::Result<Option<Stat>> {
        let (began, mut is_recorded) = (Instant::now(), true);
        let found = self.compare(key, reason, &mut is_recorded);
        let is_unreadable =
            (found.as_ref()).is_err_and(|error| error.kind() != io::ErrorKind::NotFound);
        if is_unreadable && self.watcher.is_unrecorded(key) {
            self.record_dropped();
        }
        if is_recorded && !self.has_displaced_write(key) {
            self.watcher.record_examined(key, began);
        }
        found
    }

    /// Clears `is_recorded` if responses must go on waiting for the path.
    fn compare(
        &self,
        key: &[u8],
        reason: Reason,
        is_recorded: &mut bool,
    ) -> io::Result<Option<Stat>> {
        let is_written = matches!(reason, Reason::Write | Reason::Overdue | Reason::Demand);
        let is_start = matches!(reason, Reason::Start | Reason::Merge);
        let place = self.root.place(key)?;
        let stat = place.as_ref().map_or(Ok(None), Place::stat)?;
        let record = self.index().get(key)?;
        let is_same = (record.as_ref()).is_some_and(|record| stat.is_some() && record.stat == stat);
        let is_owed = record.as_ref().is_some_and(|record| record.is_owed);
        if is_same && !is_owed && !is_written && reason != Reason::Doubt {
            // The write may be to a displaced file.
            *is_recorded = !self.watcher.has_write(key);
            return Ok(stat);
        }
        let is_directory = stat.is_some_and(|stat| stat.kind().is_dir());
        if self.ignore.covers(key) {
            return Ok(stat);
        }
        (self.express).note_examined(stat.map_or(0, |stat| stat.size));
        if is_start {
            self.databases.examine_at_start(&self.root, key, stat)?;
        }
        if self.databases.covers(&self.root, key, stat)? {
            *is_recorded = stat.is_none();
            if record.is_some() {
                self.index().set(key, None)?;
            }
            return Ok(stat);
        }
        let is_special = stat.is_some_and(|stat| {
            !is_directory && !stat.kind().is_file() && !stat.kind().is_symlink()
        });
        let cause = is_special.then_some("it is a socket, a FIFO or a device");
        self.report(ProblemKind::Special, key, cause);
        let Some((place, stat)) = place.zip(stat) else {
            return Ok(None);
        };
        let previous = record.as_ref().map(|record| &record.entry);
        let is_forced = matches!(reason, Reason::Overdue | Reason::Demand);
        let is_open = || {
            // A write sets both times. If they differ, the app has gone on to set the file's attributes.
            let has_writer =
                !is_forced && stat.modified == stat.changed && self.watcher.is_open(key);
            // One writer's close may follow the next one's truncation.
            let is_truncated = stat.size == 0 && previous.is_some_and(|it| it.content.size() > 0);
            reason != Reason::Overdue && (has_writer || is_truncated && is_rewritten(&place))
        };
        // A file that several processes append to may never be closed by all of them.
        let is_appended = || {
            let grown = record.as_ref().filter(|old| {
                old.stat.is_some_and(|old| {
                    old.inode == stat.inode && (1..stat.size).contains(&old.size)
                })
            });
            self.watcher.was_closed(key)
                && grown.is_some_and(|Record { entry, .. }| {
                    read_content(&place, entry.content.size()).is_ok_and(|it| it == entry.content)
                })
        };
        let mut reading = None;
        let content = match stat.kind() {
            FileType::Directory => Content::Directory,
            FileType::Symlink => Content::Link(place.link_target()?),
            FileType::RegularFile if is_open() && !is_appended() => {
                *is_recorded = false;
                self.watcher.postpone(key, false);
                return Ok(Some(stat));
            }
            FileType::RegularFile => {
                let file = place.file()?;
                let read = self.read_file(key, &file, stat, record.as_ref(), reason)?;
                await_truncation(&file);
                reading.insert(read).content.clone()
            }
            _ => return Ok(Some(stat)),
        };
        let mode = place.version_mode(&stat)?;
        if !is_directory && previous.is_some_and(|entry| entry.content == Content::Directory) {
            self.record_deletions_below(key, now())?;
        }

        // In this order, a writer that has finished meanwhile shows in the file's state.
        let is_finished = !stat.kind().is_file() || !is_open();
        // A file that ended early was truncated during the read, whatever its length is by now.
        let is_whole = !stat.kind().is_file() || content.size() == stat.size;
        let is_unchanged = is_whole && is_finished && self.root.stat_of(key)? == Some(stat);
        // A growing file is copied up to the length that was read.
        let may_grow = is_whole && (is_forced || !is_unchanged && is_appended());
        let mut index = self.index();
        let current = self.root.stat_of(key)?;
        let is_prefix = current.is_some_and(|now| now.inode == stat.inode && now.size >= stat.size);
        if !(is_unchanged && current == Some(stat) || may_grow && is_prefix) {
            *is_recorded = false;
            self.watcher.postpone(key, false);
            return Ok(current);
        }
        if index.get(key)? != record {
            *is_recorded = false;
            self.watcher.touch(key, false);
            return Ok(current);
        }
        if let Some(mut reading) = reading {
            // A peer's version that is merely read again is not being written here.
            let is_new = previous.is_none_or(|previous| previous.content != content);
            if !is_new && self.readings.open_file(key).is_none() {
                reading.open = None;
            }
            self.readings.remember(key, reading);
        }
        let visible = |stat: Stat| (stat.mode, stat.user, stat.group, stat.modified);
        if let Some(mut record) = record.clone()
            && record.entry.content == content
            && record.stat.map(visible) == Some(visible(stat))
            // A new ACL can take rights away and leave the visible mode as it was.
            && (is_same || record.entry.mode & !mode & 0o077 == 0)
        {
            if is_owed {
                self.publish(&mut index, key, record.entry, Some(stat))?;
                self.record_own_change(&index);
            } else if !is_same {
                record.stat = Some(stat);
                index.set(key, Some(record))?;
            }
            return Ok(current);
        }
        let entry = Entry {
            content,
            mode,
            modified: stat.modified,
            owner: self.owners.of(&stat, &self.root.stat()),
            ..Entry::default()
        };
        if is_same && !is_written {
            // No process wrote the file, so it is corrupt. As the oldest possible version it loses to any peer's.
            if reason == Reason::Doubt && !self.watcher.has_write(key) {
                let entry = entry.succeeding(None, self.stamp(0));
                self.publish(&mut index, key, entry, Some(stat))?;
                self.rewind(&mut index);
            }
            return Ok(current);
        }
        // A file with a part of a tail must lose to the whole version, although it was written later.
        let torn = (self.journal.lock().unfinished_tail(key))
            .filter(|whole| entry.content.size() <= whole.content.size())
            .map(|whole| whole.stamp.time.saturating_sub(1));
        let journaled = self.journal.lock().recovered.remove(key).filter(|it| {
            (&it.content, it.mode & PERMISSIONS) == (&entry.content, mode & PERMISSIONS)
                && (is_directory || it.modified == entry.modified)
                && previous.is_none_or(|previous| it.wins_over(previous))
        });
        if let Some(entry) = journaled {
            self.publish(&mut index, key, entry, Some(stat))?;
            return Ok(current);
        }
        if self.addition.is_provisional(previous, is_start) {
            // The new entry has the provisional stamp.
            self.publish(&mut index, key, entry, Some(stat))?;
            return Ok(current);
        }
        let time = match reason {
            Reason::Merge if self.may_have_been_updated() => stat.changed.unsigned_abs(),
            Reason::Merge if previous.is_none() => merge_time(),
            _ if is_start => stat.modified.min(stat.changed).max(1).unsigned_abs() - 1,
            _ => u64::MAX,
        };
        let time = time.min(torn.unwrap_or(u64::MAX)).clamp(1, now().max(1));
        let entry = entry.succeeding(previous, self.stamp(time));
        if let Content::File { size, .. } = entry.content {
            self.churn.lock().note_change(key, size);
        }
        self.publish(&mut index, key, entry, Some(stat))?;
        self.record_own_change(&index);
        Ok(current)
    }

    /// Whether the path's record is of this state, so that there is nothing to examine.
    pub(crate) fn is_recorded(&self, key: &[u8], stat: Stat) -> bool {
        matches!(self.index().get(key), Ok(Some(it)) if it.stat == Some(stat) && !it.is_owed)
    }

    /// Like [`Tree::examine`], and reports a failure as the path's problem. Returns whether the path is missing.
    pub(crate) fn examine_or_report(&self, key: &[u8], reason: Reason) -> bool {
        let found = match self.examine(key, reason) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            found => found,
        };
        // Only listing a directory shows whether it is readable.
        if !matches!(found, Ok(Some(stat)) if stat.kind().is_dir()) {
            self.report_unreadable(key, found.as_ref().err());
        }
        matches!(found, Ok(None))
    }

    /// A path that is found unreadable may have just been written. Later attempts to read it fail no request.
    fn report_unreadable(&self, key: &[u8], error: Option<&io::Error>) {
        if error.is_some() && !self.has_problem_at(ProblemKind::Unreadable, key) {
            self.record_dropped();
        }
        self.report(ProblemKind::Unreadable, key, error);
    }

    /// Watches the directory `top` and those below it, and visits everything in them, each after its parent.
    pub(crate) fn walk(&self, top: &[u8], mut visit: impl FnMut(&[u8], Stat)) -> io::Result<()> {
        let mut directories = vec![top.to_vec()];
        while let Some(key) = directories.pop() {
            if self.ignore.covers_contents(&key) {
                continue;
            }
            let listed = self.list(&key, &mut |child, stat| {
                visit(&child, stat);
                if stat.kind().is_dir() {
                    directories.push(child);
                }
            });
            self.pace()?;
            let error = match listed {
                Err(error) if key.is_empty() => return Err(error),
                listed => listed.err().filter(|error| {
                    use io::ErrorKind::{NotADirectory, NotFound};
                    !matches!(error.kind(), NotFound | NotADirectory)
                }),
            };
            self.report_unreadable(&key, error.as_ref());
        }
        Ok(())
    }

    /// Watches the directory `top` and those below it. It examines no file, and so takes a fraction of a walk's time.
    pub(crate) fn watch_below(&self, top: &[u8]) -> io::Result<()> {
        let mut directories = vec![top.to_vec()];
        while let Some(key) = directories.pop() {
            if self.ignore.covers_contents(&key) {
                continue;
            }
            let directory = self.root.directory(&key)?;
            self.watcher.add(&key, &directory)?;
            for item in Dir::read_from(&directory)? {
                let item = item?;
                let name = item.file_name().to_bytes();
                match item.file_type() {
                    _ if matches!(name, b"." | b"..") => {}
                    // Some file systems do not list the types.
                    FileType::Unknown => return Err(io::ErrorKind::Unsupported.into()),
                    FileType::Directory => {
                        let child = join(&key, name);
                        directories.extend((!self.ignore.covers(&child)).then_some(child));
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }

    /// Removes what a crash left of incoming files. No session may be running.
    pub(crate) fn remove_staged(&self) -> io::Result<()> {
        let prefix = self.staging_prefix();
        let root = self.root.open()?;
        for item in Dir::read_from(&root)? {
            let item = item?;
            // Incoming files with a longer name belong to page replication, which may be running.
            let rest = item.file_name().to_bytes().strip_prefix(prefix.as_bytes());
            if rest.is_some_and(|rest| rest.iter().all(u8::is_ascii_hexdigit)) {
                let name = item.file_name();
                if rustix::fs::unlinkat(&root, name, AtFlags::empty()).is_err() {
                    // A link is staged in a directory of the same name.
                    let holder = Place {
                        parent: root.try_clone()?,
                        name: name.to_bytes(),
                    };
                    if let Ok(holder) = holder.directory() {
                        let _ = rustix::fs::unlinkat(holder, name, AtFlags::empty());
                    }
                    let _ = rustix::fs::unlinkat(&root, name, AtFlags::REMOVEDIR);
                }
            }
        }
        Ok(())
    }

    /// Whether the record is of a path that no longer exists. A path that cannot be read is not missing.
    pub(crate) fn is_missing(&self, key: &[u8], record: &Record) -> bool {
        record.entry.content != Content::Deleted && matches!(self.root.stat_of(key), Ok(None))
    }

    /// Records the deletion of a path if it is missing.
    pub(crate) fn record_deletion(&self, key: &[u8], time: u64) -> io::Result<()> {
        let mut index = self.index();
        if let Some(record) = index.get(key)?
            && self.is_missing(key, &record)
        {
            if (self.addition).is_provisional(Some(&record.entry), !self.is_scanned()) {
                return self.drop_record(&mut index, key);
            }
            let entry = Entry::default().succeeding(Some(&record.entry), self.stamp(time));
            self.publish(&mut index, key, entry, None)?;
            self.record_own_change(&index);
        }
        Ok(())
    }

    pub(crate) fn record_deletions_below(&self, key: &[u8], time: u64) -> io::Result<()> {
        self.each_below(key, |key, _| self.record_deletion(key, time))
    }

    fn list(&self, key: &[u8], visit: &mut dyn FnMut(Key, Stat)) -> io::Result<()> {
        let directory = self.root.directory(key)?;
        let cause = self.watcher.add(key, &directory).err().map(|error| {
            self.is_unwatched.store(true, Relaxed);
            match error {
                Errno::NOSPC => "fs.inotify.max_user_watches is exhausted".to_owned(),
                other => other.to_string(),
            }
        });
        self.report(ProblemKind::Unwatched, key, cause);
        for item in Dir::read_from(&directory)? {
            let item = item?;
            let name = item.file_name().to_bytes();
            if matches!(name, b"." | b"..") {
                continue;
            }
            let stat = match rustix::fs::statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW) {
                Err(Errno::NOENT) => continue,
                stat => Stat::from(stat?),
            };
            let child = join(key, name);
            if !self.ignore.covers(&child) {
                self.pace()?;
                visit(child, stat);
            }
        }
        Ok(())
    }
}

/// Hashes at most `size` bytes of a file.
pub(crate) fn read_content(place: &Place<'_>, size: u64) -> io::Result<Content> {
    let mut hasher = blake3::Hasher::new();
    let file = place.file()?;
    hasher.update_reader((&file).take(size))?;
    await_truncation(&file);
    Ok(Content::of(&hasher))
}

/// A truncation shows before its event is queued, but holds the inode's lock until then. Depending on the file system,
/// one of these calls waits for that lock.
fn await_truncation(file: &File) {
    let _ = (
        rustix::fs::seek(file, SeekFrom::Data(0)),
        file.read_at(&mut [0], 0),
    );
}

/// Whether a file that was seen empty is being rewritten under an exclusive `flock`, or has been since. Two truncations
/// within one tick of the kernel's clock leave the same state, so only a look under the lock tells that it stays empty.
fn is_rewritten(place: &Place<'_>) -> bool {
    place.file().is_ok_and(|file| {
        rustix::fs::flock(&file, FlockOperation::NonBlockingLockShared) == Err(Errno::WOULDBLOCK)
            || file.metadata().is_ok_and(|it| it.len() > 0)
    })
}
