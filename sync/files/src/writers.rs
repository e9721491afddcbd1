//! Finds the writers that inotify does not reveal.
//!
//! Some changes have no close event: `truncate` by path, a hard link to an empty file, a file that is created read-only.
//! And a process that has opened a file causes no event before it writes, so a peer's version may displace the file
//! under it. `/proc` shows who has a file open, but it is slow, and conclusive only if it shows every process.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::MetadataExt as _;
use std::time::{Duration, Instant};

use rustix::fs::{AtFlags, CWD, StatxFlags};

use crate::entry::{Content, Entry, Key, now};
use crate::index::Record;
use crate::install::Staged;
use crate::root::{Place, Stat};
use crate::scan::Reason;
use crate::tree::Tree;

/// Each keeps a descriptor and a watch.
const DISPLACED_MAX: usize = 256;
/// How long a displaced file is watched after its last write if `/proc` is not conclusive.
const DISPLACED_RETENTION: Duration = Duration::from_secs(60);
/// The inode of the PID namespace that contains all processes.
const INITIAL_PID_NAMESPACE: u64 = 0xEFFF_FFFC;

/// A file that another version has replaced, and that some process may still write.
pub(crate) struct Displaced {
    key: Key,
    file: File,
    watch: i32,
    /// The version that it holds, and its state then.
    entry: Entry,
    stat: Stat,
    since: Instant,
    /// A write to it has already become the newest version.
    has_won: bool,
}

impl Displaced {
    /// The displaced file's state, if it was written.
    fn written(&self) -> Option<Stat> {
        let now = Stat::from(rustix::fs::fstat(&self.file).ok()?);
        ((now.size, now.modified) != (self.stat.size, self.stat.modified)).then_some(now)
    }
}

impl Tree {
    /// Watches a file that is about to be replaced.
    pub(crate) fn watch_displaced(&self, key: &[u8], place: &Place<'_>, old: &Record) {
        // A write through another hard link is a change of that path.
        let has_one_name = |file: &File| file.metadata().is_ok_and(|it| it.nlink() == 1);
        let Some((file, stat)) = place.file().ok().filter(has_one_name).zip(old.stat) else {
            return;
        };
        if self.displaced.lock().len() >= DISPLACED_MAX {
            self.release_displaced();
        }
        let mut displaced = self.displaced.lock();
        if displaced.len() >= DISPLACED_MAX {
            self.watcher.remove_file(displaced.remove(0).watch);
        }
        displaced.retain(|it| it.stat.inode != stat.inode);
        if let Ok(watch) = self.watcher.add_file(key, &file) {
            displaced.push(Displaced {
                key: key.to_vec(),
                file,
                watch,
                entry: old.entry.clone(),
                stat,
                since: Instant::now(),
                has_won: false,
            });
        }
    }

    /// Stops watching the displaced files that no process can write any more.
    pub(crate) fn release_displaced(&self) {
        let inodes: HashSet<_> = (self.displaced.lock().iter().map(|it| it.stat.inode)).collect();
        if inodes.is_empty() {
            return;
        }
        let open = open_for_writing(&inodes);
        self.displaced.lock().retain(|it| {
            let inode = &it.stat.inode;
            let is_needed = match &open {
                Some(open) => open.contains(inode) || !inodes.contains(inode),
                None => it.since.elapsed() < DISPLACED_RETENTION,
            } || it.written().is_some();
            if !is_needed {
                self.watcher.remove_file(it.watch);
            }
            is_needed
        });
    }

    /// Whether a write to a file that was displaced from this path has become a version.
    pub(crate) fn has_written_displaced(&self, key: &[u8]) -> bool {
        (self.displaced.lock().iter()).any(|file| file.key == key && file.has_won)
    }

    /// Whether a write to a file that was displaced from this path has yet to become a version.
    pub(crate) fn has_displaced_write(&self, key: &[u8]) -> bool {
        (self.displaced.lock().iter()).any(|file| file.key == key && file.written().is_some())
    }

    /// Makes a write to a displaced file the newest version. The version that displaced it becomes a conflict. A file
    /// that is still open needs a `forced` reason.
    pub(crate) fn recover_displaced(&self, key: &[u8], forced: Option<Reason>) -> io::Result<()> {
        let inodes: Vec<_> = (self.displaced.lock().iter())
            .filter_map(|file| (file.key == key).then_some(file.stat.inode))
            .collect();
        for inode in inodes {
            if forced.is_some() || !self.watcher.is_open(key) {
                self.recover(key, inode, forced)?;
            }
        }
        Ok(())
    }

    fn recover(&self, key: &[u8], inode: u64, forced: Option<Reason>) -> io::Result<()> {
        let mut displaced = self.displaced.lock();
        let found = displaced.iter_mut().find(|file| file.stat.inode == inode);
        let Some((stat, found)) = found.and_then(|found| Some((found.written()?, found))) else {
            return Ok(());
        };
        (found.stat, found.since) = (stat, Instant::now());
        let (file, base) = (found.file.try_clone()?, found.entry.clone());
        let has_won = std::mem::replace(&mut found.has_won, true);
        drop(displaced);
        // The file's replacement has failed, so it is examined like any other.
        if (self.root.stat_of(key)?).is_some_and(|current| current.inode == stat.inode) {
            return Ok(());
        }
        let mut extended = None;
        if let Some(reason) = forced {
            let earlier = self.readings.open_file(key);
            let reading = self.read_file(key, &file, stat, None, reason)?;
            let is_appended = reading.open.as_ref().is_some_and(|open| open.is_appended);
            extended = earlier
                .filter(|_| is_appended)
                .map(|earlier| earlier.hasher);
            self.readings.remember(key, reading);
        } else {
            self.readings.forget_open(key);
        }
        let install = |mut staged: Staged| {
            let (mut file, start) = (&file, staged.base().map_or(0, Content::size));
            file.seek(SeekFrom::Start(start))?;
            io::copy(&mut file.take(stat.size.saturating_sub(start)), &mut staged)?;
            let current = self.index().get(key)?.map(|record| record.entry);
            // A log that stays open wins again and again. Conflicts are never trimmed, but the trash is.
            let previous = current.as_ref().filter(|_| has_won).unwrap_or(&base);
            let time = current.as_ref().map_or(0, |current| current.stamp.time);
            let entry = Entry {
                content: staged.content(),
                modified: stat.modified,
                ..base.clone()
            };
            let stamp = self.stamp(now().max(time.saturating_add(1)));
            // The file at the path may be open, or newer by now. The displaced one is then kept as a conflict.
            let entry = entry.succeeding(Some(previous), stamp);
            let mut staged = Some(staged);
            let installed = self.try_install(key, &entry, &mut staged);
            if let Some(staged) = staged {
                self.keep_contested(key, &entry, &staged)?;
            }
            installed
        };
        match extended.map(|earlier| install(self.stage_tail(earlier)?)) {
            Some(Err(error)) if error.kind() == ErrorKind::Interrupted => install(self.stage()?)?,
            Some(installed) => installed?,
            None => install(self.stage()?)?,
        }
        self.record_own_change(&self.index());
        Ok(())
    }

    /// Treats the written files that no process has open as closed.
    pub(crate) fn probe_open_files(&self) {
        let (began, keys) = (Instant::now(), self.watcher.take_unprobed());
        let inodes_of = |key: &Key| {
            let current = self.root.stat_of(key).ok().flatten();
            let displaced = self.displaced.lock();
            let displaced = displaced.iter().filter(|it| it.key == *key);
            let stats = displaced.map(|it| it.stat).chain(current);
            stats.map(|stat| stat.inode).collect::<HashSet<_>>()
        };
        let inodes: Vec<_> = keys.iter().map(inodes_of).collect();
        let Some(open) = open_for_writing(&inodes.iter().flatten().copied().collect()) else {
            return;
        };
        for (key, inodes) in keys.iter().zip(inodes) {
            if open.is_disjoint(&inodes) {
                self.watcher.record_closed(key, began);
            }
        }
    }
}

/// Those of the inodes that some process has open for writing. `None` if a process cannot be inspected.
///
/// The device is not compared, because overlay and btrfs report several. That can only make a file count as open.
fn open_for_writing(inodes: &HashSet<u64>) -> Option<HashSet<u64>> {
    let mut open = HashSet::new();
    if inodes.is_empty() {
        return Some(open);
    }
    let is_complete = fs::metadata("/proc/self/ns/pid").ok()?.ino() == INITIAL_PID_NAMESPACE
        && fs::read_dir("/proc/1/fd").is_ok();
    if !is_complete {
        return None;
    }
    for process in fs::read_dir("/proc").ok()?.flatten() {
        // The init process is no app, and may have capabilities that hide it even from root.
        if !matches!(process.file_name().to_string_lossy().parse(), Ok(2_u32..)) {
            continue;
        }
        let descriptors = match fs::read_dir(process.path().join("fd")) {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => return None,
            listed => listed.into_iter().flatten().flatten(),
        };
        for link in descriptors.map(|descriptor| descriptor.path()) {
            // The flag keeps a hung network file system from blocking this thread.
            match rustix::fs::statx(CWD, &link, AtFlags::STATX_DONT_SYNC, StatxFlags::INO) {
                Err(rustix::io::Errno::ACCESS | rustix::io::Errno::NOSYS) => return None,
                // The link has the descriptor's access mode.
                Ok(file)
                    if inodes.contains(&file.stx_ino)
                        && fs::symlink_metadata(&link).is_ok_and(|it| it.mode() & 0o200 != 0) =>
                {
                    open.insert(file.stx_ino);
                }
                _ => {}
            }
        }
    }
    Some(open)
}
