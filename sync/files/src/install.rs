//! Applies a version that did not come from the directory itself: a peer's, or a restored one.
//!
//! Content is staged under a hidden name and renamed into place. Nothing is replaced before it is in the index, so a
//! local change that the scanner has not reached yet competes like any other version. Only the tail of an open file is
//! appended in place.

use std::fs::File;
use std::io::{self, Seek as _, SeekFrom, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread::sleep;
use std::time::{Duration, Instant};

use basic_os::acl;
use rustix::fs::{self, AtFlags, Mode, OFlags, RenameFlags, Timespec, Timestamps};
use rustix::io::Errno;
use tracing::{debug, info};

use crate::entry::{Content, Entry, display, parents};
use crate::index::{Index, Record};
use crate::reading::hash_until;
use crate::root::{Place, Stat};
use crate::scan::Reason;
use crate::tree::Tree;

/// How often a path that keeps changing is recorded before its replacement is postponed.
const ATTEMPTS: usize = 3;
/// A file that has been open for longer than this is not waited for.
const CLOSE_WAIT: Duration = Duration::from_millis(500);
const DATABASES_WAIT: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(2);

/// A file or link under a hidden name. It is removed when dropped.
pub(crate) struct Staged {
    root: OwnedFd,
    name: String,
    file: Option<File>,
    /// Has taken the base too.
    hasher: blake3::Hasher,
    /// The content that precedes the staged bytes, if those are only a tail.
    base: Option<Content>,
    progress: Arc<AtomicU64>,
    holder: Option<Holder>,
}

/// The place of the private directory in which a link is staged.
struct Holder {
    parent: OwnedFd,
    name: String,
}

impl Tree {
    pub(crate) fn stage(&self) -> io::Result<Staged> {
        let mut staged = self.reserve()?;
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let file = fs::openat(&staged.root, &staged.name, flags, Mode::RUSR | Mode::WUSR)?;
        staged.file = Some(file.into());
        Ok(staged)
    }

    /// Stages the bytes that follow those which `base` has taken.
    pub(crate) fn stage_tail(&self, base: blake3::Hasher) -> io::Result<Staged> {
        let mut staged = self.stage()?;
        staged.base = Some(Content::of(&base));
        staged.hasher = base;
        Ok(staged)
    }

    /// Whether `entry` would replace this node's version, and needs content that the path does not have.
    pub(crate) fn needs_content(&self, key: &[u8], entry: &Entry) -> io::Result<bool> {
        if !matches!(entry.content, Content::File { .. }) || self.ignore.covers(key) {
            return Ok(false);
        }
        let Some(record) = self.index().get(key)? else {
            return Ok(true);
        };
        if !entry.wins_over(&record.entry) {
            return Ok(false);
        }
        let stat = self.root.stat_of(key)?;
        let has_it = record.entry.content == entry.content && record.stat == stat;
        Ok(!has_it && !self.databases.covers(&self.root, key, stat)?)
    }

    /// Makes the path match `entry`, unless this node's version wins. `staged` has the verified content of a file.
    pub(crate) fn install(
        &self,
        key: &[u8],
        entry: &Entry,
        mut staged: Option<Staged>,
    ) -> io::Result<()> {
        self.try_install(key, entry, &mut staged)
    }

    /// Like [`Tree::install`], and leaves `staged` to the caller if it is not used, as with [`busy`].
    pub(crate) fn try_install(
        &self,
        key: &[u8],
        entry: &Entry,
        staged: &mut Option<Staged>,
    ) -> io::Result<()> {
        if self.ignore.covers(key) {
            return Ok(());
        }
        self.make_way(key, entry)?;
        for _ in 0..ATTEMPTS {
            let mut index = self.index();
            let record = index.get(key)?;
            if (record.as_ref()).is_some_and(|record| !entry.wins_over(&record.entry)) {
                return Ok(());
            }
            if !self.accepts_versions() {
                return Err(io::Error::other("the directory is being scanned"));
            }
            let place = self.root.place(key)?;
            let stat = place.as_ref().map_or(Ok(None), Place::stat)?;
            if self.databases.covers(&self.root, key, stat)? {
                return Ok(());
            }
            let recorded = record.as_ref().and_then(|record| record.stat);
            if stat.is_some() && stat != recorded {
                drop(index);
                self.await_close(key);
                self.examine(key, Reason::Event)?;
                continue;
            }
            if let Some((whole, old)) = staged.as_ref().zip(record.as_ref())
                && let Some(tail) = self.tail_for_open_file(key, old, whole)?
                && let Some(place) = &place
            {
                match self.append(&mut index, key, place, entry, record.clone(), &tail) {
                    // The file cannot be extended, so it is replaced after all.
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    appended => {
                        *staged = None;
                        return appended;
                    }
                }
            }
            return self.replace(
                &mut index,
                key,
                place,
                entry,
                record.filter(|_| stat.is_some()),
                staged.take(),
            );
        }
        Err(busy())
    }

    /// Gives a process that is writing the file time to finish.
    fn await_close(&self, key: &[u8]) {
        let began = Instant::now();
        while (self.watcher.open_since(key))
            .is_some_and(|first| first.min(began).elapsed() < CLOSE_WAIT)
        {
            sleep(POLL);
        }
    }

    /// Gives page replication time to delete the databases that are in the way of a peer's version.
    pub(crate) fn await_databases(&self, key: &[u8], entry: &Entry) {
        let began = Instant::now();
        let stat = |key: &[u8]| self.root.stat_of(key).ok().flatten();
        for database in self.databases.replicated_at(key) {
            // An older version is what the database was before the app opened it.
            let is_in_the_way = |stat: Stat| match database == key {
                true => entry.stamp.time > stat.modified.unsigned_abs(),
                false => entry.content != Content::Directory,
            };
            while stat(&database).is_some_and(is_in_the_way) && began.elapsed() < DATABASES_WAIT {
                sleep(POLL);
            }
            if stat(&database).is_none() {
                self.databases.record_removal(&database);
            }
        }
    }

    /// `existing` is the current record of what is at the path.
    fn replace(
        &self,
        index: &mut Index,
        key: &[u8],
        place: Option<Place<'_>>,
        entry: &Entry,
        existing: Option<Record>,
        staged: Option<Staged>,
    ) -> io::Result<()> {
        let is_deletion = entry.content == Content::Deleted;
        let place = match place {
            Some(place) => place,
            None if is_deletion => return self.publish(index, key, entry.clone(), None),
            None => self.make_parents(index, key)?,
        };
        let _writable = place.make_writable();
        let is_same = (existing.as_ref()).is_some_and(|it| it.entry.content == entry.content);
        let staged = match &entry.content {
            Content::File { .. } if is_same => {
                self.set_attributes(place.file()?, entry)?;
                None
            }
            Content::File { .. } => {
                let staged = staged.ok_or_else(|| io::Error::other("the file has just changed"))?;
                if staged.base.is_some() {
                    return self.append(index, key, &place, entry, existing, &staged);
                }
                self.set_attributes(staged.file()?, entry)?;
                Some(staged)
            }
            Content::Link(target) => Some(self.stage_link(target, entry)?),
            Content::Directory | Content::Deleted => None,
        };
        let mut flags = RenameFlags::NOREPLACE;
        match existing {
            Some(_) if is_same => flags = RenameFlags::empty(),
            Some(old) if old.entry.content == Content::Directory => {
                match fs::unlinkat(&place.parent, place.name, AtFlags::REMOVEDIR) {
                    // Something in it is newer or not replicated, so the directory wins after all.
                    Err(Errno::NOTEMPTY | Errno::EXIST) => {
                        let stamp = self.stamp(entry.stamp.time.saturating_add(1));
                        let revived = old.entry.clone().succeeding(Some(&old.entry), stamp);
                        return self.publish(index, key, revived, old.stat);
                    }
                    removed => removed?,
                }
            }
            Some(old) => {
                // A write to a deleted file is lost on a single server too.
                if !is_deletion {
                    self.watch_displaced(key, &place, &old);
                }
                self.keep(key, &place, &old, entry)?;
                // Saving the old version may have taken long, and it changes the file's ctime.
                let written = |stat: Stat| (stat.inode, stat.size, stat.modified);
                if place.stat()?.map(written) != old.stat.map(written) {
                    return Err(io::Error::other("the file has just changed"));
                }
                flags = RenameFlags::empty();
                if staged.is_none() {
                    fs::unlinkat(&place.parent, place.name, AtFlags::empty())?;
                }
            }
            None => {}
        }
        if let Some(staged) = staged {
            staged.rename(&place, flags)?;
        } else if entry.content == Content::Directory {
            if is_same {
                self.set_attributes(place.directory()?, entry)?;
            } else {
                self.make_directory(&place, entry)?;
            }
        }
        let stat = if is_deletion { None } else { place.stat()? };
        // If the app has changed the file already, the scanner must not take it for this version.
        let stat = stat.map(|stat| match entry.content {
            Content::File { size, .. } if stat.size != size => Stat { size, ..stat },
            _ => stat,
        });
        self.publish(index, key, entry.clone(), stat)
    }

    /// What `whole` adds to a file that a process here has open for writing. `None` unless it only adds to that.
    ///
    /// A replacement would leave that process with a nameless file, which a rotation of logs can no longer reach.
    fn tail_for_open_file(
        &self,
        key: &[u8],
        old: &Record,
        whole: &Staged,
    ) -> io::Result<Option<Staged>> {
        let size = old.entry.content.size();
        let is_open = |stat: Stat| self.is_open_inode(key, stat.inode);
        if whole.base.is_some() || whole.content().size() <= size || !old.stat.is_some_and(is_open)
        {
            return Ok(None);
        }
        let mut file = whole.reopen()?;
        let mut base = blake3::Hasher::new();
        hash_until(&mut base, &file, size)?;
        if Content::of(&base) != old.entry.content {
            return Ok(None);
        }
        let mut tail = self.stage_tail(base)?;
        file.seek(SeekFrom::Start(size))?;
        io::copy(&mut file, &mut tail)?;
        Ok(Some(tail))
    }

    /// Extends the file at the path by a tail.
    fn append(
        &self,
        index: &mut Index,
        key: &[u8],
        place: &Place<'_>,
        entry: &Entry,
        existing: Option<Record>,
        tail: &Staged,
    ) -> io::Result<()> {
        let old = existing.filter(|old| Some(&old.entry.content) == tail.base());
        let old = old.and_then(|old| old.stat).ok_or_else(base_changed)?;
        // Where the file cannot be linked or written, a whole version can still replace it.
        let file = self.open_unobserved(place).map_err(|_| base_changed())?;
        let written = |stat: Stat| (stat.inode, stat.size, stat.modified);
        let found = fs::fstat(&file)?;
        if written(found.into()) != written(old) || found.st_nlink != 1 {
            return Err(base_changed());
        }
        self.journal.lock().begin_tail(key, entry);
        let appended = io::copy(&mut tail.reopen()?, &mut &file);
        if let Err(error) = appended.and_then(|_| self.set_attributes(&file, entry)) {
            // The scanner would take a part of the tail for the app's change.
            if !self.watcher.has_write(key) {
                file.set_len(old.size)?;
                fs::futimens(&file, &times(old.modified))?;
            }
            return Err(error);
        }
        // If the app has written meanwhile, the scanner must not take the file for this version.
        let size = entry.content.size();
        let stat = Stat {
            size,
            ..Stat::from(fs::fstat(&file)?)
        };
        self.publish(index, key, entry.clone(), Some(stat))
    }

    /// Opens a file for appending through a second, hidden name. inotify reports writes under the name that was opened,
    /// and the scanner would read the whole file after each one that it takes for the app's.
    fn open_unobserved(&self, place: &Place<'_>) -> io::Result<File> {
        let alias = self.reserve()?;
        let (root, name) = (&alias.root, &alias.name);
        fs::linkat(&place.parent, place.name, root, name, AtFlags::empty())?;
        let flags = (OFlags::WRONLY | OFlags::APPEND | OFlags::CLOEXEC)
            | (OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY);
        Ok(fs::openat(root, name, flags, Mode::empty())?.into())
    }

    /// Puts a database where nothing is. It stays out of the index.
    pub(crate) fn install_database(
        &self,
        key: &[u8],
        entry: &Entry,
        staged: Staged,
    ) -> io::Result<()> {
        let place = match self.root.place(key)? {
            Some(place) => place,
            None => self.make_parents(&mut self.index(), key)?,
        };
        // SQLite would apply the log of a deleted database to this one.
        for suffix in crate::databases::SUFFIXES {
            let _ = fs::unlinkat(
                &place.parent,
                [place.name, suffix].concat(),
                AtFlags::empty(),
            );
        }
        // The continuous backup does not know a database's owner. The root of an adopted path is seldom the app's, so
        // the database's own directory stands in, as on a standby.
        let directory = fs::fstat(&place.parent)?.into();
        let mut entry = entry.clone();
        if self.adoption.is_some() && entry.owner.is_none() {
            entry.owner = self.owners.of(&directory, &self.root.stat());
        }
        self.set_attributes(staged.file()?, &entry)?;
        staged.file()?.sync_all()?;
        staged.rename(&place, RenameFlags::NOREPLACE)
    }

    /// Creates the missing directories above `key`, as versions that lose to any real change of them.
    fn make_parents<'a>(&self, index: &mut Index, key: &'a [u8]) -> io::Result<Place<'a>> {
        let mut above = self.root.stat();
        for parent in parents(key) {
            let place = self.root.existing(parent)?;
            let _writable = place.make_writable();
            match place.stat()? {
                Some(stat) if stat.kind().is_dir() => {
                    above = stat;
                    continue;
                }
                Some(stat) if self.databases.covers(&self.root, parent, Some(stat))? => {
                    return Err(Errno::NOTDIR.into());
                }
                Some(stat) => {
                    self.conflicts.keep(parent, &place, &stat, None)?;
                    fs::unlinkat(&place.parent, place.name, AtFlags::empty())?;
                }
                None => {}
            }
            let previous = index.get(parent)?.map(|record| record.entry);
            let inherited = Entry {
                content: Content::Directory,
                mode: above.permissions(),
                owner: self.owners.of(&above, &self.root.stat()),
                ..Entry::default()
            };
            let time = previous
                .as_ref()
                .map_or(0, |it| it.stamp.time.saturating_add(1));
            let known = previous.filter(|entry| entry.content == Content::Directory);
            let entry = known
                .unwrap_or(inherited)
                .succeeding(None, self.stamp(time));
            self.make_directory(&place, &entry)?;
            self.publish(index, parent, entry, place.stat()?)?;
        }
        self.root.existing(key)
    }

    /// A directory gets its name only once it has its owner and mode. The scanner would otherwise take one that a
    /// failure has left half-made for the app's change, and replicate it.
    fn make_directory(&self, place: &Place<'_>, entry: &Entry) -> io::Result<()> {
        let parent = &place.parent;
        // The name is fixed, so that the next attempt removes what a crash has left. The index's lock excludes others.
        let name = format!("{}directory", self.staging_prefix());
        let remove = || {
            let _ = fs::unlinkat(parent, &name, AtFlags::REMOVEDIR);
        };
        remove();
        let directory = make_private(parent, &name)?;
        let finish = || {
            self.set_attributes(&directory, entry)?;
            rename(parent, &name, place, RenameFlags::NOREPLACE)
        };
        finish().inspect_err(|_| remove())
    }

    /// A full trash must not stop replication, but the loser of a conflict may be the only copy.
    fn keep(&self, key: &[u8], place: &Place<'_>, old: &Record, new: &Entry) -> io::Result<()> {
        let (directory, stat) = (&self.name, old.stat.unwrap_or_default());
        if old.entry.is_provisional() {
            return self.set_aside(key, place, &stat);
        }
        let path = display(key);
        if !new.descends_from(&old.entry) {
            info!(directory, path, "keeping the loser of a conflict");
            return self.conflicts.keep(key, place, &stat, None);
        }
        let deleted = (!new.content.has_data()).then_some(new.stamp.time);
        if let Err(error) = self.trash.keep(key, place, &stat, deleted) {
            debug!(directory, path, %error, "cannot use the trash");
        }
        Ok(())
    }

    pub(crate) fn set_attributes(&self, file: impl AsFd, entry: &Entry) -> io::Result<()> {
        if let Some((user, group)) = self.owners.ids(entry.owner.as_ref(), &self.root.stat()) {
            fs::fchown(&file, Some(user), Some(group))?;
        }
        if entry.content == Content::Directory {
            fs::fchmod(&file, Mode::from_raw_mode(entry.mode & 0o3777))?;
            return acl::restore_mask(file, entry.mode);
        }
        fs::fchmod(&file, Mode::from_raw_mode(entry.mode & 0o777))?;
        acl::restore_mask(&file, entry.mode)?;
        Ok(fs::futimens(file, &times(entry.modified))?)
    }

    /// Until the link has its owner it is root's, and [`basic_os::paths`] would follow it anywhere. So it is made in a
    /// private directory, from which the app cannot take it.
    fn stage_link(&self, target: &[u8], entry: &Entry) -> io::Result<Staged> {
        let mut staged = self.reserve()?;
        let private = make_private(&staged.root, &staged.name)?;
        if rustix::process::geteuid().is_root() {
            // It may be the app's own, if that has replaced it.
            fs::fchown(&private, Some(fs::Uid::ROOT), None)?;
            fs::fchmod(&private, Mode::RWXU)?;
        }
        staged.holder = Some(Holder {
            parent: std::mem::replace(&mut staged.root, private),
            name: staged.name.clone(),
        });
        let (root, name, flags) = (&staged.root, &staged.name, AtFlags::SYMLINK_NOFOLLOW);
        fs::symlinkat(target, root, name)?;
        if let Some((user, group)) = self.owners.ids(entry.owner.as_ref(), &self.root.stat()) {
            fs::chownat(root, name, Some(user), Some(group), flags)?;
        }
        fs::utimensat(root, name, &times(entry.modified), flags)?;
        Ok(staged)
    }

    fn reserve(&self) -> io::Result<Staged> {
        let random = getrandom::u64().map_err(io::Error::other)?;
        Ok(Staged {
            root: self.root.open()?,
            name: format!("{}{random:016x}", self.staging_prefix()),
            file: None,
            hasher: blake3::Hasher::new(),
            base: None,
            progress: self.staged_bytes.clone(),
            holder: None,
        })
    }
}

impl Staged {
    /// Describes the content that has been written, with its base.
    pub(crate) fn content(&self) -> Content {
        Content::of(&self.hasher)
    }

    pub(crate) fn hasher(&self) -> &blake3::Hasher {
        &self.hasher
    }

    pub(crate) fn base(&self) -> Option<&Content> {
        self.base.as_ref()
    }

    pub(crate) fn place(&self) -> io::Result<Place<'_>> {
        Ok(Place {
            parent: self.root.try_clone()?,
            name: self.name.as_bytes(),
        })
    }

    /// Appends zeros as a hole.
    pub(crate) fn skip(&mut self, zeros: &[u8]) -> io::Result<()> {
        self.record(zeros);
        let end = self.hasher.count() - self.base().map_or(0, Content::size);
        let mut file = self.file()?;
        file.set_len(end)?;
        file.seek(SeekFrom::Start(end)).map(drop)
    }

    fn record(&mut self, bytes: &[u8]) {
        self.hasher.update(bytes);
        self.progress.fetch_add(bytes.len() as u64, Relaxed);
    }

    /// Opens the staged file for reading.
    pub(crate) fn reopen(&self) -> io::Result<File> {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(fs::openat(&self.root, &self.name, flags, Mode::empty())?.into())
    }

    fn file(&self) -> io::Result<&File> {
        self.file.as_ref().ok_or_else(|| Errno::BADF.into())
    }

    fn rename(mut self, place: &Place<'_>, flags: RenameFlags) -> io::Result<()> {
        // Closed first, because a program cannot be run while it is open for writing.
        self.file = None;
        rename(&self.root, &self.name, place, flags)?;
        self.name.clear();
        Ok(())
    }
}

impl Write for Staged {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file()?.write(bytes)?;
        self.record(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        if !self.name.is_empty() {
            let _ = fs::unlinkat(&self.root, &self.name, AtFlags::empty());
        }
        if let Some(Holder { parent, name }) = &self.holder {
            let _ = fs::unlinkat(parent, name, AtFlags::REMOVEDIR);
        }
    }
}

/// The error for a path that cannot be replaced now.
pub(crate) fn busy() -> io::Error {
    io::Error::new(
        io::ErrorKind::ResourceBusy,
        "a process is writing it here, or it is a socket, a FIFO or a device",
    )
}

/// The error for a tail that cannot be appended, so that the whole version is needed.
pub(crate) fn base_changed() -> io::Error {
    io::Error::new(io::ErrorKind::Interrupted, "the file cannot be extended")
}

/// Creates and opens a directory that only the agent can enter.
fn make_private(parent: &OwnedFd, name: &str) -> io::Result<OwnedFd> {
    fs::mkdirat(parent, name, Mode::RWXU)?;
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let directory = fs::openat(parent, name, flags, Mode::empty())?;
    // The app may have renamed another directory into its place. An empty one has only `.` and `..`.
    if fs::Dir::read_from(&directory)?.nth(2).is_some() {
        return Err(Errno::EXIST.into());
    }
    Ok(directory)
}

fn rename(parent: &OwnedFd, name: &str, to: &Place<'_>, flags: RenameFlags) -> io::Result<()> {
    match fs::renameat_with(parent, name, &to.parent, to.name, flags) {
        // The file system does not support the flag.
        Err(Errno::INVAL) => Ok(fs::renameat(parent, name, &to.parent, to.name)?),
        Err(Errno::XDEV) => Err(io::Error::other(
            "it is on another file system than its directory; list that mount point separately",
        )),
        renamed => Ok(renamed?),
    }
}

fn times(modified: i64) -> Timestamps {
    let time = Timespec {
        tv_sec: modified.div_euclid(1_000_000_000),
        tv_nsec: modified.rem_euclid(1_000_000_000),
    };
    Timestamps {
        last_access: time,
        last_modification: time,
    }
}
