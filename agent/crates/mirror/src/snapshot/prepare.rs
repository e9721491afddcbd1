//! Gives a host the packages of a snapshot, before it gets the files.
//!
//! apt may run for minutes, so the store is not locked meanwhile, and a failover does not wait for it.

use std::collections::BTreeSet;
use std::io::PipeWriter;
use std::path::{Path, PathBuf};

use basic_os::paths;

use super::entries::Entries;
use super::install::save;
use super::merge::{self, OwnChanges};
use super::write::write;
use super::{Blob, Index, Retained, Store, scan_beside};
use crate::error::{Result, about};
use crate::system::apt::{self, Others};
use crate::system::{Work, dpkg};

/// Which of a snapshot's packages a host takes.
#[derive(Clone, Copy, PartialEq, serde::Serialize, serde::Deserialize)]
pub enum Wanted {
    All,
    /// Only those that it has never got. Any other difference is the operator's work on the writer.
    Lacking,
}

/// What this host must do for the packages of a snapshot. The caller holds the store's lock.
pub(crate) fn package_work(store: &Store, index: Blob, which: Wanted) -> Result<Work> {
    let state = store.state()?;
    let mut wanted = match Index::scope_of(store, index)?.system {
        Some(system) if system.fits_host()? => system,
        _ => return Ok(Work::default()),
    };
    let base = match state.current() {
        _ if which == Wanted::Lacking => {
            wanted
                .packages
                .retain(|name, _| state.lacking_packages.contains(name));
            None
        }
        Some(head) if store.has(head.index)? => Index::scope_of(store, head.index)?.system,
        _ => None,
    };
    let mut work = wanted.work_after(&base.unwrap_or_default())?;
    work.is_interrupted = which == Wanted::All && apt::is_unfinished()? && !dpkg::is_working()?;
    Ok(work)
}

/// After a failure, the caller must call [`apt::allow_services`]. `protected` has this host's data.
pub fn install_packages(
    store: &Store,
    index: Blob,
    which: Wanted,
    protected: &BTreeSet<PathBuf>,
    others: Others,
    hold: Option<&PipeWriter>,
) -> Result<()> {
    // The helper of an agent that has stopped may still be at work.
    let path = store.directory().join("packages.lock");
    let running = paths::create(&path, 0o600).map_err(about(&path))?;
    running.lock().map_err(about(&path))?;

    let lock = store.lock()?;
    let work = package_work(store, index, which)?;
    let mut target = Index::read(store, index)?;
    let retained = Retained::beside(store, &target)?;
    retained.write(store)?;
    let before = scan_beside(store, &mut target, protected, &retained, &|_| {})?.index;
    let mut sources = merge::changes(&Entries::default(), &before, &target, OwnChanges::Replace);
    let is_source = |path: &Path| path.starts_with("/etc/apt") || is_key(path);
    let mut needed = BTreeSet::new();
    for change in sources
        .iter()
        .filter(|it| it.to.is_some() && is_source(it.path))
    {
        needed.extend(change.path.ancestors());
    }
    sources.retain(|change| {
        needed.contains(change.path)
            && change
                .to
                .is_some_and(|to| to.owner.user == "root" && to.owner.group == "root")
    });
    save(store, &sources, false)?;
    write(store, &sources, &target.entries)?;
    drop(lock);

    let outcome = apt::carry_out(store, &work, others, hold);

    let _lock = store.lock()?;
    let after = scan_beside(store, &mut target, protected, &retained, &|_| {})?.index;
    let mut state = store.state()?;
    let changes = merge::changes(&Entries::default(), &after, &before, OwnChanges::Replace);
    let paths = changes.iter().map(|change| change.path);
    state.touched_by_apt.extend(
        paths
            .filter(|path| path.to_str().is_some())
            .map(Path::to_owned),
    );
    store.set_state(&state)?;
    outcome
}

/// A source can name a key at any place, as PostgreSQL's does.
fn is_key(path: &Path) -> bool {
    path.extension()
        .is_some_and(|end| end == "asc" || end == "gpg")
        && (path.starts_with("/etc") || path.starts_with("/usr"))
}
