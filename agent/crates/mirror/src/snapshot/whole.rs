//! What a snapshot of the whole server has beyond one of the app's trees, and how the two relate.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use basic_os::host::listing::{children, entries};
use basic_os::host::names::file_name;
use bytesize::ByteSize;

use super::entries::Unsorted;
use super::entry::{Name, Owner};
use super::{Digest, Index, Scope, Store};
use crate::error::{Error, Result, about};
use crate::system::System;

const LOGS: &str = "/var/log";
/// The group that may read the logs. It has this number in every distribution.
const ADM_GROUP: u32 = 4;
/// `useradd` gives no account a higher number.
const ACCOUNT_ID_MAX: u32 = 60_000;
const LARGEST_NAMED: usize = 8;
/// A directory's size counts for the one above it at this depth, such as `/var/lib/shop`.
const GROUP_DEPTH: usize = 3;

impl Scope {
    /// Extends it from the app's trees to the whole server. The caller completes the system.
    pub(crate) fn widen(&mut self, uses_cron: bool) {
        self.system = Some(System::with_cron(uses_cron));
        self.add_output_directories(|_| true);
        let of_logs = self
            .directories
            .iter()
            .filter(|path| path.starts_with(LOGS));
        self.log_files = of_logs.flat_map(|path| prepared_logs(path)).collect();
    }

    /// For a snapshot without accounts, whose other hosts may lack any owner but root.
    pub(super) fn add_roots_output_directories(&mut self) {
        self.add_output_directories(|path| {
            path.metadata()
                .is_ok_and(|found| found.uid() == 0 && [0, ADM_GROUP].contains(&found.gid()))
        });
    }

    /// Adds the directories for logs and caches, without their content. A program creates only its files there.
    fn add_output_directories(&mut self, is_wanted: impl Fn(&Path) -> bool) {
        // With a directory of its own, journald would begin to store its log on the disk.
        let is_shared = |path: &PathBuf| {
            !matches!(file_name(path), "" | "journal" | "private" | "basic-agent")
                && is_wanted(path)
        };
        let mut of_logs = Vec::from_iter(children(LOGS.as_ref()).filter(is_shared));
        let nested = of_logs.iter().flat_map(|path| children(path));
        of_logs.extend(Vec::from_iter(nested.filter(is_shared)));
        of_logs.extend(is_wanted(LOGS.as_ref()).then(|| LOGS.into()));
        self.directories.extend(of_logs);
        self.directories
            .extend(children("/var/cache".as_ref()).filter(is_shared));
    }
}

/// The files that an account writes in a directory where only root can create them, without the rotated ones.
fn prepared_logs(directory: &Path) -> Vec<PathBuf> {
    let is_prepared = |path: &PathBuf| {
        let name = file_name(path);
        let is_rotated = name
            .trim_end_matches(".gz")
            .ends_with(|c: char| c.is_ascii_digit());
        let found = path.symlink_metadata();
        !name.is_empty() && !is_rotated && found.is_ok_and(|it| it.is_file() && it.uid() != 0)
    };
    let is_roots = directory.metadata().is_ok_and(|found| found.uid() == 0);
    let mut files = entries(directory);
    files.retain(|path| is_roots && is_prepared(path));
    files
}

impl Index {
    /// Only the app's trees, for a comparison.
    pub(crate) fn into_trees(mut self) -> Self {
        self.scope = Scope {
            system: None,
            directories: Default::default(),
            log_files: Default::default(),
            is_transient: true,
            ..self.scope
        };
        let scope = &self.scope;
        self.entries
            .retain(|path, _| scope.contains(path) || scope.leads_through(path));
        self
    }

    /// Only the app's trees if this host has another release of its system than the writer.
    pub(crate) fn into_fitting(self) -> Result<Self> {
        let system = self.scope.system.as_ref();
        if system.map_or(Ok(true), System::fits_host)? {
            return Ok(self);
        }
        Ok(self.into_trees())
    }

    /// A file from an archive, or of a deleted user, has an owner without a name. On another host that number is or may become
    /// somebody's, who must not get the file. In the app's trees a container may depend on the number, so it stays there.
    pub(super) fn give_orphans_to_root(&mut self) {
        let is_orphan = |name: &str| name.parse::<u32>().is_ok_and(|id| id <= ACCOUNT_ID_MAX);
        let adopted = |name: &str| if is_orphan(name) { "root" } else { name }.to_owned();
        for (path, entry) in self.entries.iter_mut() {
            let Owner { user, group } = &*entry.owner;
            if (is_orphan(user) || is_orphan(group)) && !self.scope.is_apps(path) {
                entry.owner = Arc::new(Owner {
                    user: adopted(user),
                    group: adopted(group),
                });
            }
        }
    }

    /// It is equal for snapshots that differ only outside the app's trees.
    pub(crate) fn digest_of_trees(&self) -> Digest {
        let mut hasher = blake3::Hasher::new();
        let inside = self
            .entries
            .iter()
            .filter(|(path, _)| self.scope.is_apps(path));
        let entries = inside.map(|(path, entry)| serde_json::json!([Name::of(path), entry]));
        for value in entries.chain([serde_json::json!(self.scope.images)]) {
            hasher.update(value.to_string().as_bytes());
        }
        Digest(hasher.finalize().into())
    }

    /// This server with the app's trees of an earlier snapshot. A rollback must not bring back an access that was withdrawn,
    /// or delete what was stored elsewhere since.
    pub(crate) fn with_trees_of(self, earlier: Self) -> Self {
        let earlier = earlier.into_trees();
        let mut entries = Unsorted::default();
        for (path, entry) in self.entries.iter() {
            if !earlier.scope.contains(path) {
                entries.push(path.to_owned(), entry.clone());
            }
        }
        for (path, entry) in earlier.entries.iter() {
            if earlier.scope.contains(path) || !self.entries.contains(path) {
                entries.push(path.to_owned(), entry.clone());
            }
        }
        let mut scope = self.scope;
        let in_trees = earlier
            .scope
            .excluded
            .iter()
            .filter(|path| earlier.scope.is_apps(path));
        scope.excluded.extend(in_trees.cloned());
        scope.roots = earlier.scope.roots;
        scope.images = earlier.scope.images;
        Self {
            scope,
            entries: entries.sorted(),
        }
    }

    /// The directories with the most bytes, as text.
    pub fn largest(&self) -> String {
        let mut sizes = BTreeMap::<PathBuf, u64>::new();
        for (path, entry) in self.entries.iter() {
            if let Some((blob, directory)) = entry.blob().zip(path.parent()) {
                let group = directory.iter().take(1 + GROUP_DEPTH).collect();
                *sizes.entry(group).or_default() += blob.size;
            }
        }
        let mut sizes = Vec::from_iter(sizes);
        sizes.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
        let named = sizes.iter().take(LARGEST_NAMED);
        let named = named.map(|(path, bytes)| format!("{} ({})", path.display(), ByteSize(*bytes)));
        Vec::from_iter(named).join(", ")
    }

    /// Fails unless a tenth of the store's disk stays free with `copies` of each file that the store lacks.
    pub fn require_room(&self, store: &Store, copies: u64) -> Result<()> {
        let missing = store.missing(self.entries.values().filter_map(|entry| entry.blob()))?;
        let needed = copies * missing.iter().map(|blob| blob.size).sum::<u64>();
        let disk = rustix::fs::fstatvfs(store.create()?).map_err(about(store.directory()))?;
        let spare = disk.f_bavail.saturating_sub(disk.f_blocks / 10) * disk.f_frsize;
        if needed > spare {
            return Err(Error::TooLarge {
                needed: ByteSize(needed),
                spare: ByteSize(spare),
                largest: self.largest(),
            });
        }
        Ok(())
    }
}
