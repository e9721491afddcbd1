//! Stores the versions of files that are open on their source, or on this node.
//!
//! Such a file has a new version for each write request. If it has only grown, the follower fetches its *tail*, and
//! appends that to its copy once the hash of both is verified.
//!
//! A file that processes on two nodes write is *contested*. Replacing it would take it from its writer here, and
//! refusing the peer's version would leave acknowledged bytes on one host. So that version is kept as a conflict, which
//! each later version from the same node extends or replaces.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use blake3::Hasher;
use parking_lot::Mutex;

use crate::entry::{Content, Entry, Key};
use crate::install::{Staged, base_changed};
use crate::reading::hash_until;
use crate::recent::Recent;
use crate::tree::Tree;
use crate::wire::Open;

/// An open file that has not been written for this long may be replaced.
const CONTEST_MAX: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(crate) struct OpenCopies {
    installed: Mutex<Recent<Key, Installed>>,
    /// By the path, and the actor that has made the version.
    contested: Mutex<Recent<(Key, u64), Conflict>>,
}

/// The last version of a path that was open on its source.
struct Installed {
    hasher: Hasher,
    open: Open,
}

/// A peer's version of a contested file.
struct Conflict {
    id: u64,
    /// The time of the version's stamp.
    time: u64,
    hasher: Hasher,
}

impl Tree {
    /// What an offer says about this content of a path, if that was read from an open file, here or on another node.
    pub(crate) fn open_state(&self, key: &Key, content: &Content) -> Option<Open> {
        self.find_open(key, content).map(|found| found.open)
    }

    /// Whether a process here had this file open for writing when the path was last read.
    pub(crate) fn is_open_inode(&self, key: &[u8], inode: u64) -> bool {
        let open = self.readings.open_file(key);
        open.is_some_and(|open| open.stat.inode == inode)
    }

    /// Whether a peer's version of an open file would replace what a process here is writing.
    pub(crate) fn is_contested(&self, key: &[u8], entry: &Entry) -> io::Result<bool> {
        let index = self.index();
        let (record, stat) = (index.get(key)?, self.root.stat_of(key)?);
        drop(index);
        let own = record.as_ref().map(|record| &record.entry);
        let Some(stat) = stat.filter(|stat| stat.kind().is_file()) else {
            return Ok(false);
        };
        if own.is_some_and(|own| own.descends_from(entry)) || self.databases.owns(key) {
            return Ok(false);
        }
        if self.watcher.is_unrecorded(key) && record.as_ref().and_then(|old| old.stat) != Some(stat)
        {
            return Ok(true);
        }
        let open = self.readings.open_file(key);
        let Some(open) = open.filter(|open| open.read.elapsed() < CONTEST_MAX) else {
            return Ok(false);
        };
        Ok(if open.stat.inode == stat.inode {
            // A peer that has gone on from this node's version has taken the file over.
            own.is_some_and(|own| !own.is_provisional() && !entry.descends_from(own))
        } else {
            self.has_written_displaced(key)
        })
    }

    /// Whether this version of a contested file, or a later one, is among the conflicts.
    pub(crate) fn has_contested(&self, key: &[u8], entry: &Entry) -> bool {
        let contested = self.open_copies.contested.lock();
        let kept = contested.get(&(key.to_vec(), entry.stamp.actor));
        kept.is_some_and(|kept| kept.time >= entry.stamp.time)
    }

    /// The hash state of the copy that a tail can extend to this version. `None` if the whole version must be fetched.
    pub(crate) fn base_for(&self, key: &Key, entry: &Entry, is_contested: bool) -> Option<Hasher> {
        let is_shorter = |size: u64| (1..=entry.content.size()).contains(&size);
        if is_contested {
            let contested = self.open_copies.contested.lock();
            let kept = contested.get(&(key.clone(), entry.stamp.actor))?;
            return is_shorter(kept.hasher.count()).then(|| kept.hasher.clone());
        }
        let record = self.index().get(key).ok()??;
        let content = &record.entry.content;
        if !is_shorter(content.size()) || self.root.stat_of(key).ok()? != record.stat {
            return None;
        }
        let file = self.open_copy(key).ok()?;
        if file.metadata().ok()?.nlink() != 1 {
            return None;
        }
        let mut hasher = (self.find_open(key, content)).map_or_else(Hasher::new, |old| old.hasher);
        hash_until(&mut hasher, &file, content.size()).ok()?;
        Some(hasher)
    }

    /// Like [`Tree::install`], for a peer's version. Its content is kept as a conflict if the error is `ResourceBusy`.
    pub(crate) fn install_offered(
        &self,
        key: &Key,
        entry: &Entry,
        mut staged: Option<Staged>,
        open: Option<Open>,
    ) -> io::Result<()> {
        if let Some((staged, open)) = staged.as_ref().zip(open) {
            let hasher = staged.hasher().clone();
            let mut installed = self.open_copies.installed.lock();
            installed.insert(key.clone(), Installed { hasher, open });
        }
        let installed = self.try_install(key, entry, &mut staged);
        match (&installed, staged) {
            (Err(error), Some(staged)) if error.kind() == io::ErrorKind::ResourceBusy => {
                self.keep_contested(key, entry, &staged)?;
            }
            (Ok(()), _) if (self.index().get(key)?).is_some_and(|now| now.entry == *entry) => {
                self.end_contest(key, entry);
            }
            _ => {}
        }
        installed
    }

    /// Keeps a peer's version as a conflict, in place of the earlier one from the same node.
    pub(crate) fn keep_contested(
        &self,
        key: &[u8],
        entry: &Entry,
        staged: &Staged,
    ) -> io::Result<()> {
        let origin = (key.to_vec(), entry.stamp.actor);
        let mut contested = self.open_copies.contested.lock();
        let earlier = contested.get(&origin);
        if earlier.is_some_and(|earlier| earlier.time >= entry.stamp.time) {
            return Ok(());
        }
        let id = if let Some(base) = staged.base() {
            let extended = earlier.filter(|earlier| Content::of(&earlier.hasher) == *base);
            let id = extended.ok_or_else(base_changed)?.id;
            // The operator may have discarded the conflict. Any other cause fails the whole version too.
            (self.conflicts.extend(id, base.size(), staged.reopen()?))
                .map_err(|_| base_changed())?;
            id
        } else {
            self.set_attributes(staged.reopen()?, entry)?;
            let place = staged.place()?;
            let stat = place.stat()?.ok_or(io::ErrorKind::NotFound)?;
            let id = self.conflicts.add(key, &place, &stat, None)?;
            if let Some(earlier) = earlier {
                self.conflicts.discard(Some(earlier.id));
            }
            id
        };
        let kept = Conflict {
            id,
            time: entry.stamp.time,
            hasher: staged.hasher().clone(),
        };
        contested.insert(origin, kept);
        Ok(())
    }

    /// Notes that a peer's version is at the path, so that its conflict is no longer needed.
    fn end_contest(&self, key: &[u8], entry: &Entry) {
        // This node's own versions come back too, and a file that was extended in place is still open.
        let stat = self.root.stat_of(key);
        let is_in_place = matches!(stat, Ok(Some(stat)) if self.is_open_inode(key, stat.inode));
        if entry.stamp != self.stamp(entry.stamp.time) && !is_in_place {
            self.readings.forget_open(key);
        }
        let origin = (key.to_vec(), entry.stamp.actor);
        let mut contested = self.open_copies.contested.lock();
        if (contested.get(&origin)).is_some_and(|kept| kept.time <= entry.stamp.time)
            && let Some(kept) = contested.remove(&origin)
        {
            self.conflicts.discard(Some(kept.id));
        }
    }

    fn find_open(&self, key: &Key, content: &Content) -> Option<Installed> {
        let own = self.readings.open_file(key);
        if let Some(own) = own.filter(|own| Content::of(&own.hasher) == *content) {
            let (hasher, is_appended) = (own.hasher, own.is_appended);
            let open = Open { is_appended };
            return Some(Installed { hasher, open });
        }
        let installed = self.open_copies.installed.lock();
        let copy = installed.get(key)?;
        (Content::of(&copy.hasher) == *content).then(|| Installed {
            hasher: copy.hasher.clone(),
            open: copy.open,
        })
    }
}
