//! Finds the writers that inotify does not reveal.
//!
//! Some changes have no close event: `truncate` by path, a hard link to an empty file, a file that is created read-only.
//! And a process that has opened a file causes no event before it writes, so a peer's version may displace the file
//! under it. `/proc` shows who has a file open, but it is slow, and conclusive only if it shows every process.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Seek as _};
use std::os::unix::fs::MetadataExt as _;
use std::time::{Duration, Instant};

use rustix::fs::{AtFlags, CWD, StatxFlags};

use crate::entry::{Entry, Key, now};
use crate::index::Record;
use crate::root::{Place, Stat};
use crate::tree::Tree;

/// Each keeps a descriptor and a watch.
const DISPLACED_MAX: usize = 256;
/// How long a displaced file is watched if `/proc` is not conclusive.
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

    /// Makes a write to a displaced file the newest version. The version that displaced it becomes a conflict.
    pub(crate) fn recover_displaced(&self, key: &[u8]) -> io::Result<()> {
        let written = |it: &Displaced| (it.key == key).then(|| it.written()).flatten();
        let mut displaced = self.displaced.lock();
        let Some((found, stat)) = (displaced.iter_mut())
            .find_map(|it| written(it).map(|stat| (it, stat)))
            .filter(|_| !self.watcher.is_open(key))
        else {
            return Ok(());
        };
        found.stat = stat;
        let (mut file, base) = (found.file.try_clone()?, found.entry.clone());
        let has_won = std::mem::replace(&mut found.has_won, true);
        drop(displaced);
        // The file's replacement has failed, so it is examined like any other.
        if (self.root.stat_of(key)?).is_some_and(|current| current.inode == stat.inode) {
            return Ok(());
        }
        let mut staged = self.stage()?;
        file.rewind()?;
        io::copy(&mut file, &mut staged)?;
        let current = self.index().get(key)?.map(|it| it.entry);
        // A log that stays open wins again and again. Conflicts are never trimmed, but the trash is.
        let previous = current.as_ref().filter(|_| has_won).unwrap_or(&base);
        let time = current.as_ref().map_or(0, |it| it.stamp.time);
        let entry = Entry {
            content: staged.content(),
            modified: stat.modified,
            ..base.clone()
        };
        let stamp = self.stamp(now().max(time.saturating_add(1)));
        self.install(key, &entry.succeeding(Some(previous), stamp), Some(staged))?;
        self.record_own_change(&self.index());
        self.recover_displaced(key)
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
