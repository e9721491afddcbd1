//! Versions that were replaced or deleted: the trash, and the losers of conflicts.
//!
//! A version is a file or link named by its id, which is the time in nanoseconds. `ID.path` holds its former path.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use parking_lot::Mutex;
use rustix::fs::{AtFlags, CWD};

use crate::entry::{Key, now};
use crate::root::{Place, Stat, require_space};

const TRASH_FILES_MAX: usize = 100_000;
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
    bytes: u64,
}

impl VersionStore {
    pub(crate) fn open(directory: PathBuf, bytes_max: Option<u64>) -> io::Result<Self> {
        fs::create_dir_all(&directory)?;
        let mut contents = Contents::default();
        for item in fs::read_dir(&directory)? {
            let item = item?;
            if let Ok(id) = item.file_name().to_string_lossy().parse() {
                contents.add(id, item.metadata()?.len());
            }
        }
        Ok(Self {
            directory,
            bytes_max,
            contents: Mutex::new(contents),
        })
    }

    /// Keeps a file or link, and leaves it in its place.
    pub(crate) fn keep(&self, key: &[u8], place: &Place<'_>, stat: &Stat) -> io::Result<()> {
        let mut contents = self.contents.lock();
        let newest = contents.sizes.keys().next_back();
        let id = now().max(newest.map_or(0, |id| id + 1));
        let path = self.file(id);
        let store = || {
            fs::write(path.with_extension("path"), key)?;
            if rustix::fs::linkat(&place.parent, place.name, CWD, &path, AtFlags::empty()).is_ok() {
                return Ok(());
            }
            if stat.kind().is_symlink() {
                return std::os::unix::fs::symlink(OsStr::from_bytes(&place.link_target()?), &path);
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
        contents.add(id, stat.size);
        drop(contents);
        self.trim();
        Ok(())
    }

    /// Deletes the oldest versions beyond the limits. The newest may exceed the size limit.
    pub(crate) fn trim(&self) {
        let Some(bytes_max) = self.bytes_max else {
            return;
        };
        let mut contents = self.contents.lock();
        while let Some((&id, _)) = contents.sizes.first_key_value() {
            let count = contents.sizes.len();
            let is_full = count > TRASH_FILES_MAX || (count > 1 && contents.bytes > bytes_max);
            if !is_full && id.saturating_add(TRASH_RETENTION) > now() {
                break;
            }
            contents.remove(id);
            self.delete(id);
        }
    }

    /// Deletes one version, or all. Returns how many there were.
    pub(crate) fn discard(&self, only: Option<u64>) -> u64 {
        let mut contents = self.contents.lock();
        let all = contents.sizes.keys().copied();
        let ids: Vec<_> = all.filter(|id| only.is_none_or(|it| it == *id)).collect();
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
        let _ = fs::remove_file(self.file(id));
        let _ = fs::remove_file(self.file(id).with_extension("path"));
    }
}

impl Contents {
    fn add(&mut self, id: u64, size: u64) {
        self.sizes.insert(id, size);
        self.bytes += size;
    }

    fn remove(&mut self, id: u64) {
        self.bytes -= self.sizes.remove(&id).unwrap_or(0);
    }
}
