//! Puts a snapshot beside this host's files, so that the two can be compared and merged.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::scan::{Contents, Scan, scan_host};
use super::{Index, Retained, Store};
use crate::error::Result;
use crate::system::dpkg::Files;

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
    let mut scan = scan_host(
        store,
        target.scope.clone(),
        retained,
        Contents::Stored,
        watch,
    )?;
    target.exclude(&scan.index.scope.excluded);
    let Index { scope, entries } = target;
    if let Some(system) = &scope.system {
        let packaged = &scan.surroundings.packaged;
        entries.retain(|path, entry| {
            entry.is_directory() || !packaged.has(path) || scope.is_apps(path)
        });
        // A package that only this host has stays, and so must its settings.
        let extra = Files::of_others_than(&system.packages)?;
        scan.index
            .entries
            .retain(|path, _| !extra.has(path) || entries.contains(path) || scope.is_apps(path));
    }
    Ok(scan)
}
