//! Versions that were replaced or deleted: the trash, and the losers of conflicts.
//!
//! A version is a file or link named by its id, which is the time in nanoseconds. `ID.path` holds its former path, and
//! `ID.deleted` exists if the file was deleted rather than overwritten.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use parking_lot::Mutex;
use rustix::fs::{AtFlags, CWD};

use crate::entry::{Key, now};
use crate::root::{Place, Stat, require_space};

pub(crate) const TRASH_FILES_MAX: usize = 100_000;
/// The free space that the trash leaves beside an incoming file, for the app and the index.
pub(crate) const SPACE_RESERVE: u64 = 64 << 20;
/// In nanoseconds.
const TRASH_RETENTION: u64 = 7 * 24 * 3600 * 1_000_000_000;

pub(crate) struct VersionStore {
    directory: PathBuf,
    /// `None` keeps everything.
    bytes_max: Option<u64>,
    contents: Mutex<Contents>,
}

#[derive(Default)]
struct Contents {
    sizes: BTreeMap<u64, u64>,
    /// The versions that are evicted first.
    overwritten: BTreeSet<u64>,
    bytes: u64,
}

impl VersionStore {
    pub(crate) fn open(directory: PathBuf, bytes_max: Option<u64>) -> io::Result<Self> {
        fs::create_dir_all(&directory)?;
        let mut contents = Contents::default();
        for item in fs::read_dir(&directory)? {
            let item = item?;
            if let Ok(id) = item.file_name().to_string_lossy().parse() {
                let is_deleted = item.path().with_extension("deleted").exists();
                contents.add(id, item.metadata()?.len(), is_deleted);
            }
        }
        Ok(Self {
            directory,
            bytes_max,
            contents: Mutex::new(contents),
        })
    }

    /// Keeps a file or link, and leaves it in its place.
    pub(crate) fn keep(
        &self,
        key: &[u8],
        place: &Place<'_>,
        stat: &Stat,
        is_deleted: bool,
    ) -> io::Result<()> {
        let mut contents = self.contents.lock();
        let newest = contents.sizes.keys().next_back();
        let id = now().max(newest.map_or(0, |id| id + 1));
        let path = self.file(id);
        let store = || {
            fs::write(path.with_extension("path"), key)?;
            if is_deleted {
                File::create(path.with_extension("deleted"))?;
            }
            if rustix::fs::linkat(&place.parent, place.name, CWD, &path, AtFlags::empty()).is_ok() {
                return Ok(());
            }
            if stat.kind().is_symlink() {
                std::os::unix::fs::symlink(OsStr::from_bytes(&place.link_target()?), &path)?;
                // A restore must not turn the app's link into one of root's.
                let _ = std::os::unix::fs::lchown(&path, Some(stat.user), Some(stat.group));
                return Ok(());
            }
            require_space(File::open(&self.directory)?, stat.size)?;
            let (mut original, mut copy) = (place.file()?, File::create(&path)?);
            io::copy(&mut original, &mut copy)?;
            let metadata = original.metadata()?;
            copy.set_permissions(metadata.permissions())?;
            // Only root may give a file away.
            let _ = std::os::unix::fs::fchown(&copy, Some(stat.user), Some(stat.group));
            copy.set_modified(metadata.modified()?)?;
            match self.bytes_max {
                None => copy.sync_all(),
                Some(_) => Ok(()),
            }
        };
        store().inspect_err(|_| self.delete(id))?;
        contents.add(id, stat.size, is_deleted);
        drop(contents);
        self.trim();
        Ok(())
    }

    /// Deletes the versions beyond the limits. A single one may exceed the size limit.
    pub(crate) fn trim(&self) {
        let Some(bytes_max) = self.bytes_max else {
            return;
        };
        let mut contents = self.contents.lock();
        while let Some((&oldest, _)) = contents.sizes.first_key_value() {
            let count = contents.sizes.len();
            let is_full = count > TRASH_FILES_MAX || (count > 1 && contents.bytes > bytes_max);
            let id = match contents.next_evicted() {
                _ if oldest.saturating_add(TRASH_RETENTION) <= now() => oldest,
                Some(id) if is_full => id,
                _ => break,
            };
            contents.remove(id);
            self.delete(id);
        }
    }

    /// Evicts versions to free this much space on the file system of `directory`, if they are on it.
    pub(crate) fn make_room(&self, directory: &OwnedFd, bytes: u64) {
        let devices = (self.directory.metadata(), rustix::fs::fstat(directory));
        if matches!(devices, (Ok(own), Ok(other)) if own.dev() == other.st_dev) {
            self.evict_for(bytes, |bytes| require_space(directory, bytes).is_ok());
        }
    }

    /// Evicts nothing for a file that would not fit anyway.
    pub(crate) fn evict_for(&self, bytes: u64, has_space: impl Fn(u64) -> bool) {
        let mut contents = self.contents.lock();
        while !has_space(bytes.saturating_add(SPACE_RESERVE))
            && has_space(bytes.saturating_sub(contents.bytes))
            && let Some(id) = contents.next_evicted()
        {
            contents.remove(id);
            self.delete(id);
        }
    }

    /// Deletes one version, or all. Returns how many there were.
    pub(crate) fn discard(&self, only: Option<u64>) -> u64 {
        let mut contents = self.contents.lock();
        let range = only.map_or(0..=u64::MAX, |id| id..=id);
        let ids: Vec<_> = contents.sizes.range(range).map(|(id, _)| *id).collect();
        for id in &ids {
            contents.remove(*id);
            self.delete(*id);
        }
        ids.len() as u64
    }

    /// The number of versions and their size.
    pub(crate) fn totals(&self) -> (u64, u64) {
        let contents = self.contents.lock();
        (contents.sizes.len() as u64, contents.bytes)
    }

    pub(crate) fn count_since(&self, time: u64) -> u64 {
        self.contents.lock().sizes.range(time..).count() as u64
    }

    /// The id and size of each version, newest first.
    pub(crate) fn versions(&self) -> Vec<(u64, u64)> {
        let contents = self.contents.lock();
        let sizes = contents.sizes.iter().rev();
        sizes.map(|(id, size)| (*id, *size)).collect()
    }

    pub(crate) fn key(&self, id: u64) -> io::Result<Key> {
        fs::read(self.file(id).with_extension("path"))
    }

    pub(crate) fn file(&self, id: u64) -> PathBuf {
        self.directory.join(id.to_string())
    }

    fn delete(&self, id: u64) {
        for extension in ["", "path", "deleted"] {
            let _ = fs::remove_file(self.file(id).with_extension(extension));
        }
    }
}

impl Contents {
    fn add(&mut self, id: u64, size: u64, is_deleted: bool) {
        self.sizes.insert(id, size);
        self.overwritten.extend((!is_deleted).then_some(id));
        self.bytes += size;
    }

    /// An overwritten file still exists in a newer version, so it never evicts a deleted one.
    fn next_evicted(&self) -> Option<u64> {
        (self.overwritten.first().or(self.sizes.keys().next())).copied()
    }

    fn remove(&mut self, id: u64) {
        self.overwritten.remove(&id);
        self.bytes -= self.sizes.remove(&id).unwrap_or(0);
    }
}
