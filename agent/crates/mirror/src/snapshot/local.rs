//! Puts a snapshot beside this host's files, so that the two can be compared and merged.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use basic_os::account::Names;

use super::entry::Owner;
use super::scan::{Contents, Scan, scan_host};
use super::{Index, Retained, Store};
use crate::error::Result;

/// Scans this host in the scope of `target`, and takes all that this host keeps to itself out of that snapshot.
/// `protected` has this host's data. The caller holds the store's lock.
pub(crate) fn scan_beside(
    store: &Store,
    target: &mut Index,
    protected: &BTreeSet<PathBuf>,
    retained: &Retained,
    watch: &dyn Fn(&Path),
) -> Result<Scan> {
    target.exclude(protected);
    let scan = scan_host(
        store,
        target.scope.clone(),
        retained,
        Contents::Stored,
        watch,
    )?;
    target.exclude(&scan.index.scope.excluded);
    if target.scope.is_whole() {
        let Index { scope, entries } = &mut *target;
        let packaged = &scan.surroundings.packaged;
        entries.retain(|path, entry| {
            entry.is_directory() || !packaged.has(path) || scope.is_apps(path)
        });
        give_orphans_to_root(target);
    }
    Ok(scan)
}

/// A file from an archive, or of a deleted user, has an owner without a name. That number may be somebody's here, who
/// must not get the file. In the app's trees a container may depend on the number, so the snapshot is refused instead.
pub(super) fn give_orphans_to_root(index: &mut Index) {
    let (users, groups) = (Names::users(), Names::groups());
    let adapted = |names: &Names, name: &str| {
        let is_taken = name.parse().is_ok_and(|id| names.name(id).is_some());
        if is_taken { "root" } else { name }.to_owned()
    };
    for (path, entry) in index.entries.iter_mut() {
        let Owner { user, group } = &*entry.owner;
        let is_numbered = [user, group].iter().any(|name| name.parse::<u32>().is_ok());
        if is_numbered && !index.scope.is_apps(path) {
            entry.owner = Arc::new(Owner {
                user: adapted(&users, user),
                group: adapted(&groups, group),
            });
        }
    }
}
