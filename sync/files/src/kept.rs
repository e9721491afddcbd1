//! Versions that were replaced or deleted: the trash, and the losers of conflicts.
//!
//! A version is a file or link named by its id, which is the time in nanoseconds. `ID.path` holds its former path, and
//! `ID.deleted` exists if the file was deleted rather than overwritten. It holds the time of the tombstone, which the files
//! of one burst of deletions share.
//!
//! A mass deletion must be undoable as a whole. So the latest one that alone exceeds the limits is *spared*: it does not
//! count against them, and goes only when it expires or the disk is needed. Its files have used that space before.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, Seek as _, SeekFrom};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use basic_os::acl::PERMISSIONS;
use basic_os::paths::if_present;
use parking_lot::Mutex;
use rustix::fs::{AtFlags, CWD};

use crate::entry::{Key, now};
use crate::root::{Place, Stat, require_space};

pub(crate) const TRASH_FILES_MAX: usize = 100_000;
/// The free space that the trash leaves beside an incoming file, for the app and the index.
pub(crate) const SPACE_RESERVE: u64 = 64 << 20;
/// On another file system than the directory's, a spared deletion leaves one of this many blocks free.
const FREE_SHARE: u64 = 5;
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
    /// The other versions that are not spared, each with the time of its deletion.
    deleted: BTreeMap<u64, u64>,
    /// Those by that time.
    deletions: BTreeMap<u64, Deletion>,
    /// With its time.
    spared: Option<(u64, Deletion)>,
    bytes: u64,
}

/// The versions that were deleted at once.
#[derive(Default)]
struct Deletion {
    ids: BTreeSet<u64>,
    bytes: u64,
}

impl VersionStore {
    pub(crate) fn open(directory: PathBuf, bytes_max: Option<u64>) -> io::Result<Self> {
        fs::create_dir_all(&directory)?;
        let mut contents = Contents::default();
        for item in fs::read_dir(&directory)? {
            let item = item?;
            if let Ok(id) = item.file_name().to_string_lossy().parse() {
                let time = if_present(fs::read(item.path().with_extension("deleted")))?;
                // The file is empty if an earlier release has stored it.
                let deleted = time.map(|time| String::from_utf8_lossy(&time).parse().unwrap_or(id));
                contents.add(id, item.metadata()?.len(), deleted, bytes_max);
            }
        }
        Ok(Self {
            directory,
            bytes_max,
            contents: Mutex::new(contents),
        })
    }

    /// Keeps a file or link, and leaves it in its place. `deleted` is the time of its tombstone, if it gets one.
    pub(crate) fn keep(
        &self,
        key: &[u8],
        place: &Place<'_>,
        stat: &Stat,
        deleted: Option<u64>,
    ) -> io::Result<()> {
        self.add(key, place, stat, deleted).map(drop)
    }

    /// Like [`VersionStore::keep`], and returns the version's id.
    pub(crate) fn add(
        &self,
        key: &[u8],
        place: &Place<'_>,
        stat: &Stat,
        deleted: Option<u64>,
    ) -> io::Result<u64> {
        let mut contents = self.contents.lock();
        let newest = contents.sizes.keys().next_back();
        let id = now().max(newest.map_or(0, |id| id + 1));
        let path = self.file(id);
        let deleted = deleted.map(|time| if self.may_spare(place) { time } else { id });
        let store = || {
            fs::write(path.with_extension("path"), key)?;
            if let Some(time) = deleted {
                fs::write(path.with_extension("deleted"), time.to_string())?;
            }
            duplicate(place, stat, &path, self.bytes_max.is_none())
        };
        store().inspect_err(|_| self.delete(id))?;
        contents.add(id, stat.size, deleted, self.bytes_max);
        drop(contents);
        self.trim();
        Ok(id)
    }

    /// Appends `tail` to a version of this size that was not deleted.
    pub(crate) fn extend(&self, id: u64, size: u64, mut tail: File) -> io::Result<()> {
        let mut contents = self.contents.lock();
        let mut file = File::options().write(true).open(self.file(id))?;
        if file.seek(SeekFrom::End(0))? != size || contents.sizes.get(&id) != Some(&size) {
            return Err(io::Error::other("the kept version has changed"));
        }
        let added = io::copy(&mut tail, &mut file)?;
        contents.sizes.insert(id, size + added);
        contents.bytes += added;
        Ok(())
    }

    /// Deletes the versions beyond the limits. A single one may exceed the size limit, and so may a spared deletion.
    pub(crate) fn trim(&self) {
        let Some(bytes_max) = self.bytes_max else {
            return;
        };
        let mut contents = self.contents.lock();
        while let Some((&oldest, _)) = contents.sizes.first_key_value() {
            let spared = contents.spared.as_ref().map(|(_, spared)| spared);
            let count = contents.sizes.len() - spared.map_or(0, |spared| spared.ids.len());
            let bytes = contents.bytes - spared.map_or(0, |spared| spared.bytes);
            let is_full = exceeds_limits(count, bytes, bytes_max);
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

    /// Whether the deletion of this time may have removed a version. A version whose time is its id has no known time.
    pub(crate) fn is_of_deletion(&self, id: u64, time: u64) -> bool {
        let contents = self.contents.lock();
        let spared = contents.spared.as_ref().filter(|it| it.1.ids.contains(&id));
        let deleted = contents.deleted.get(&id).or(spared.map(|(time, _)| time));
        deleted.is_some_and(|deleted| *deleted == time || *deleted == id)
    }

    pub(crate) fn key(&self, id: u64) -> io::Result<Key> {
        fs::read(self.file(id).with_extension("path"))
    }

    pub(crate) fn file(&self, id: u64) -> PathBuf {
        self.directory.join(id.to_string())
    }

    /// Whether keeping a file beyond the limits takes no space that the agent's own data may need.
    fn may_spare(&self, place: &Place<'_>) -> bool {
        let devices = (self.directory.metadata(), rustix::fs::fstat(&place.parent));
        matches!(devices, (Ok(own), Ok(other)) if own.dev() == other.st_dev)
            || rustix::fs::statvfs(&self.directory)
                .is_ok_and(|disk| disk.f_bavail > disk.f_blocks / FREE_SHARE)
    }

    fn delete(&self, id: u64) {
        for extension in ["", "path", "deleted"] {
            let _ = fs::remove_file(self.file(id).with_extension(extension));
        }
    }
}

/// Gives a file or link a second name in a private directory, or else copies it there. `syncs` makes a copy durable.
pub(crate) fn duplicate(
    place: &Place<'_>,
    stat: &Stat,
    path: &Path,
    syncs: bool,
) -> io::Result<()> {
    if rustix::fs::linkat(&place.parent, place.name, CWD, path, AtFlags::empty()).is_ok() {
        return Ok(());
    }
    if stat.kind().is_symlink() {
        std::os::unix::fs::symlink(OsStr::from_bytes(&place.link_target()?), path)?;
        // A restore must not turn the app's link into one of root's.
        let _ = std::os::unix::fs::lchown(path, Some(stat.user), Some(stat.group));
        return Ok(());
    }
    require_space(File::open(basic_os::atomic::directory_of(path))?, stat.size)?;
    let (mut original, mut copy) = (place.file()?, File::create(path)?);
    io::copy(&mut original, &mut copy)?;
    let metadata = original.metadata()?;
    copy.set_permissions(Permissions::from_mode(
        place.version_mode(stat)? & PERMISSIONS,
    ))?;
    // Only root may give a file away.
    let _ = std::os::unix::fs::fchown(&copy, Some(stat.user), Some(stat.group));
    copy.set_modified(metadata.modified()?)?;
    if syncs { copy.sync_all() } else { Ok(()) }
}

fn exceeds_limits(count: usize, bytes: u64, bytes_max: u64) -> bool {
    count > TRASH_FILES_MAX || (count > 1 && bytes > bytes_max)
}

impl Contents {
    fn add(&mut self, id: u64, size: u64, deleted: Option<u64>, bytes_max: Option<u64>) {
        self.sizes.insert(id, size);
        self.bytes += size;
        let Some(time) = deleted else {
            self.overwritten.insert(id);
            return;
        };
        let deletion = match &mut self.spared {
            Some((spared_time, spared)) if *spared_time == time => spared,
            _ => {
                self.deleted.insert(id, time);
                self.deletions.entry(time).or_default()
            }
        };
        deletion.ids.insert(id);
        deletion.bytes += size;
        if bytes_max.is_some_and(|max| exceeds_limits(deletion.ids.len(), deletion.bytes, max))
            && self
                .spared
                .as_ref()
                .is_none_or(|(spared, _)| *spared < time)
        {
            self.spare(time);
        }
    }

    /// Spares the deletion of this time in place of the earlier one.
    fn spare(&mut self, time: u64) {
        let Some(deletion) = self.deletions.remove(&time) else {
            return;
        };
        self.deleted.retain(|_, deleted| *deleted != time);
        if let Some((time, earlier)) = self.spared.replace((time, deletion)) {
            (self.deleted).extend(earlier.ids.iter().map(|id| (*id, time)));
            self.deletions.insert(time, earlier);
        }
    }

    /// An overwritten file still exists in a newer version, so it never evicts a deleted one.
    fn next_evicted(&self) -> Option<u64> {
        let deleted = self.deleted.keys().next();
        (self
            .overwritten
            .first()
            .or(deleted)
            .or(self.sizes.keys().next()))
        .copied()
    }

    fn remove(&mut self, id: u64) {
        let size = self.sizes.remove(&id).unwrap_or(0);
        self.bytes -= size;
        self.overwritten.remove(&id);
        let time = self.deleted.remove(&id);
        let deletion = match time {
            Some(time) => self.deletions.get_mut(&time),
            None => self.spared.as_mut().map(|(_, spared)| spared),
        };
        if let Some(deletion) = deletion
            && deletion.ids.remove(&id)
        {
            deletion.bytes -= size;
            if let Some(time) = time.filter(|_| deletion.ids.is_empty()) {
                self.deletions.remove(&time);
            }
        }
    }
}
