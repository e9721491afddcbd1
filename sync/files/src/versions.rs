//! Lists, restores and discards the versions in the trash and the losers of conflicts.

use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStringExt as _;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::Directories;
use crate::entry::{Content, Entry, display, now};
use crate::install::Staged;
use crate::kept::VersionStore;
use crate::root::Stat;
use crate::tree::Tree;

const LISTED_MAX: usize = 1000;

/// Why a version is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kept {
    /// It lost to a concurrent version.
    Conflicts,
    /// Another node replaced or deleted it.
    Trash,
}

/// A former version of a file on one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct KeptFile {
    /// Identifies it for a restore.
    pub id: String,
    /// The name of its directory.
    pub directory: String,
    /// Its former path in there.
    pub path: String,
    /// Its size.
    pub bytes: u64,
    /// When it was replaced or deleted (RFC 3339).
    pub kept: String,
    /// Where its content is on that node.
    pub file: String,
}

impl Directories {
    /// The newest 1,000 versions of each directory whose paths start with `prefix`. Reads the disk.
    pub fn kept(&self, kept: Kept, prefix: &str) -> Vec<KeptFile> {
        let trees = self.trees();
        let all = trees.iter().flat_map(|tree| {
            let version_store = version_store(tree, kept);
            let files = version_store
                .versions()
                .into_iter()
                .filter_map(move |(id, bytes)| {
                    let path = display(&version_store.key(id).ok()?);
                    let time = jiff::Timestamp::from_second((id / 1_000_000_000).try_into().ok()?);
                    path.starts_with(prefix).then_some(KeptFile {
                        id: id.to_string(),
                        directory: tree.name.clone(),
                        path,
                        bytes,
                        kept: time.ok()?.to_string(),
                        file: version_store.file(id).display().to_string(),
                    })
                });
            files.take(LISTED_MAX)
        });
        all.collect()
    }

    /// Makes a kept version the current one, or all files of the mass deletion with that id. Returns how many versions
    /// here have that id. Writes to the disk.
    ///
    /// # Errors
    /// The version cannot be read, or its path cannot be written.
    pub fn restore_kept(&self, kept: Kept, id: u64) -> io::Result<u64> {
        let mut restored = 0;
        for tree in self.trees().iter() {
            let version_store = version_store(tree, kept);
            if let Ok(key) = version_store.key(id) {
                return tree.restore(version_store, id, &key).map(|()| 1);
            } else if kept == Kept::Trash {
                restored += tree.undo_deletions(id)?;
            }
        }
        Ok(restored)
    }

    /// Deletes one kept version, or all. The id of a mass deletion only dismisses its report. Returns how many there
    /// were. Writes to the disk.
    pub fn discard_kept(&self, kept: Kept, id: Option<u64>) -> u64 {
        let discard = |tree: &Tree| {
            let is_dismissed = kept == Kept::Trash && tree.dismiss_emptied(id) && id.is_some();
            version_store(tree, kept).discard(id) + u64::from(is_dismissed)
        };
        self.trees().iter().map(|tree| discard(tree)).sum()
    }
}

impl Tree {
    /// Restores the files whose tombstones have this time. Returns their number.
    fn undo_deletions(&self, time: u64) -> io::Result<u64> {
        let mut restored = 0;
        for (id, _) in self.trash.versions() {
            // The node on which the files were deleted has only their older versions.
            if !self.trash.is_of_deletion(id, time) {
                continue;
            }
            let Ok(key) = self.trash.key(id) else {
                continue;
            };
            let current = self.index().get(&key)?.map(|record| record.entry);
            if current.is_some_and(|it| it.content == Content::Deleted && it.stamp.time == time) {
                self.pace()?;
                self.restore(&self.trash, id, &key)?;
                restored += 1;
            }
        }
        Ok(restored)
    }

    fn restore(&self, version_store: &VersionStore, id: u64, key: &[u8]) -> io::Result<()> {
        let file = version_store.file(id);
        let stat = Stat::from(rustix::fs::lstat(&file)?);
        let (content, staged) = if stat.kind().is_symlink() {
            let target = fs::read_link(&file)?.into_os_string().into_vec();
            (Content::Link(target), None)
        } else {
            let mut staged = self.stage()?;
            io::copy(&mut File::open(&file)?, &mut staged)?;
            (staged.content(), Some(staged))
        };
        let entry = Entry {
            content,
            mode: crate::acl::version_mode(&file, &stat)?,
            modified: stat.modified,
            owner: self.owners.of(&stat, &self.root.stat()),
            ..Entry::default()
        };
        self.put_back(key, entry, staged)?;
        version_store.discard(Some(id));
        Ok(())
    }

    /// Installs an old version as a new change of this node.
    pub(crate) fn put_back(
        &self,
        key: &[u8],
        entry: Entry,
        staged: Option<Staged>,
    ) -> io::Result<()> {
        self.examine(key, crate::scan::Reason::Event)?;
        let current = self.index().get(key)?.map(|record| record.entry);
        let entry = entry.succeeding(current.as_ref(), self.stamp(now()));
        self.install(key, &entry, staged)?;
        match self.index().get(key)? {
            // Another node may have restored the same content meanwhile.
            Some(it) if (&it.entry.content, it.entry.mode) == (&entry.content, entry.mode) => {
                Ok(())
            }
            _ => Err(io::Error::other(
                "the path is ignored, or is now a database or a directory with contents",
            )),
        }
    }
}

fn version_store(tree: &Tree, kept: Kept) -> &VersionStore {
    match kept {
        Kept::Conflicts => &tree.conflicts,
        Kept::Trash => &tree.trash,
    }
}
