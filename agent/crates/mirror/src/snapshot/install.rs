//! Gives a host a whole snapshot, or leaves it with the previous one.
//!
//! All contents are in the store before the first file changes, and the state names the snapshot as pending until the last
//! one is durable. After a crash, the same call completes it without any other host.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use basic_os::atomic::directory_of;
use basic_os::paths;

use super::entries::Entries;
use super::entry::Entry;
use super::merge::{self, Change, OwnChanges};
use super::retention::CONFLICT;
use super::write::{Accounts, write};
use super::{
    Blob, Contents, Head, Index, Retained, Scope, State, Store, disk, scan_beside, scan_host,
};
use crate::error::{Error, Result, about};
use crate::programs::normalized;
use crate::system::{System, cron, dpkg, services, shadow, timers};

/// The kernel follows no more links in one path.
const LINKS_MAX: usize = 40;

/// How [`overlay`] treats what a host has already.
#[derive(Clone, Copy, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Overlay {
    /// The host gets exactly these files.
    Exact,
    /// The host gets only what it lacks, and has the owners for.
    Missing,
}

/// `protected` has this host's data, to which the paths in `data` must still lead afterwards.
/// `activate` gets the changed paths, and the snapshot is taken back if it fails.
pub(crate) fn install(
    store: &Store,
    head: &Head,
    protected: &BTreeSet<PathBuf>,
    data: &[PathBuf],
    activate: &dyn Fn(&Scope, &[&Path]) -> Result<()>,
) -> Result<()> {
    let _lock = store.lock()?;
    let mut state = store.state()?;
    let target = Index::read(store, head.index)?;
    let retained = Retained::beside(store, &target)?;
    let base = match state.base_of(head) {
        Some(base) if store.has(base.index)? => Some(Index::read(store, base.index)?),
        _ => None,
    };
    let own = own_changes(&state, head, base.as_ref(), &target);
    let follow_accounts = prepare_system(store, base.as_ref(), &target, &retained, own)?;
    let mut target = target.into_fitting()?;
    let local = scan_beside(store, &mut target, protected, &retained, &|_| {})?.index;
    // The scan needs the names that the files' owners had, and the new files need their new owners.
    follow_accounts()?;
    let is_ordered = state.is_equalized_by(head);
    let base = merge_base(base.unwrap_or_default(), &state, head, &local);
    let changes = merge::changes(&base.entries, &local, &target, own);
    // A file that the base has left out, as it does one that is in use, may be of an earlier snapshot.
    let is_conflict = |path: &Path| {
        !is_ordered
            && !merge::is_incidental(path, &target.scope)
            && !path
                .ancestors()
                .any(|above| base.scope.excluded.contains(above))
    };
    let is_conflict = changes
        .iter()
        .any(|change| change.is_saved() && is_conflict(change.path));
    drop(base);
    Accounts::of(&changes)?;
    for path in data {
        if resolve(path, &changes)? != resolve(path, &[])?
            && path.try_exists().map_err(about(path))?
        {
            return Err(Error::WouldDetach(path.clone()));
        }
    }
    let saved = save(store, &changes, is_conflict)?;
    let interrupted = state.pending.replace(head.clone());
    store.set_state(&state)?;

    let mut changed = Vec::from_iter(changes.iter().map(|change| change.path));
    // The programs have not been told of what an interrupted attempt has changed.
    changed.extend(
        target
            .scope
            .roots
            .iter()
            .filter(|_| interrupted.is_some())
            .map(PathBuf::as_path),
    );
    if let Err(error) =
        write(store, &changes, &target.entries).and_then(|()| activate(&target.scope, &changed))
    {
        let rescued = undo(store, &changes, &local, &target, &retained)?;
        state.pending = interrupted;
        store.set_state(&state)?;
        saved
            .iter()
            .filter(|_| saved != rescued)
            .try_for_each(|path| fs::remove_dir_all(path).map_err(about(path)))?;
        return Err(error);
    }
    // A new user's keys need the directory that has just arrived, and a timer its unit. The files are whole without them.
    let mut completion = follow_accounts();
    state.lacking_packages.clear();
    if let Some(system) = &target.scope.system {
        completion = completion.and(follow_units(system, &retained));
        let installed = dpkg::installed()?;
        let lacking = system
            .packages
            .keys()
            .filter(|name| !installed.contains_key(*name));
        state.lacking_packages = lacking.cloned().collect();
    }
    store.advance(state, head.clone())?;
    completion
}

/// Records what the host keeps, and keeps its cron from running the lines that are to come. Returns what gives it the
/// accounts of `target`.
fn prepare_system<'a>(
    store: &Store,
    base: Option<&Index>,
    target: &Index,
    retained: &'a Retained,
    own: OwnChanges,
) -> Result<impl Fn() -> Result<()> + use<'a>> {
    let accounts_of = |index: &Index| Some(index.scope.system.as_ref()?.accounts.clone());
    let before = base.and_then(accounts_of).unwrap_or_default();
    let wanted = accounts_of(target);
    if let Some(system) = &target.scope.system {
        retained.write(store)?;
        if system.uses_cron {
            cron::add_gate()?;
        }
    }
    Ok(move || {
        let Some(wanted) = &wanted else { return Ok(()) };
        shadow::follow(&before, wanted, &retained.logins)?;
        if own == OwnChanges::Replace {
            shadow::follow(&Default::default(), wanted, &retained.logins)?;
        }
        Ok(())
    })
}

fn own_changes(state: &State, head: &Head, base: Option<&Index>, target: &Index) -> OwnChanges {
    // The remains of another snapshot cannot be told from changes by hand.
    let is_mixed = state
        .pending
        .as_ref()
        .is_some_and(|pending| pending != head);
    let is_new = base.is_none_or(|base| target.scope.is_whole() && !base.scope.is_whole());
    if is_mixed || is_new || state.is_wholly_equalized_by(head) {
        OwnChanges::Replace
    } else if !state.is_equalized_by(head) {
        OwnChanges::Keep
    } else if target.scope.is_whole() {
        OwnChanges::ReplaceInTrees
    } else {
        OwnChanges::Replace
    }
}

/// What counts as not changed on this host. Anything else is saved before it is replaced.
fn merge_base(mut base: Index, state: &State, head: &Head, local: &Index) -> Index {
    // An operator's command removes files that only the expiring history has.
    let is_by_operator = state.is_equalized_by(head)
        && state
            .current()
            .is_some_and(|current| current.deployment == head.deployment);
    let is_forgotten = |path: &Path| {
        is_by_operator && (state.is_wholly_equalized_by(head) || local.scope.is_apps(path))
    };
    let touched = &state.touched_by_apt;
    base.entries
        .retain(|path, _| !is_forgotten(path) && !touched.contains(path));
    base.entries.extend(
        touched
            .iter()
            .filter_map(|path| Some((path.clone(), local.entries.get(path)?.clone()))),
    );
    base
}

/// Saves the files at or below `paths` that differ from this host's snapshot, and has them reported as conflicts. The caller
/// holds the store's lock.
pub(crate) fn save_own_changes(
    store: &Store,
    protected: &BTreeSet<PathBuf>,
    paths: &[PathBuf],
) -> Result<()> {
    let Some(head) = store.state()?.current().cloned() else {
        return Ok(());
    };
    let mut last = Index::read(store, head.index)?.into_fitting()?;
    let retained = Retained::beside(store, &last)?;
    let protected = protected | &last.scope.hosts_roots();
    let local = scan_beside(store, &mut last, &protected, &retained, &|_| {})?.index;
    let mut changes = merge::changes(&last.entries, &local, &last, OwnChanges::Replace);
    changes.retain(|change| paths.iter().any(|path| change.path.starts_with(path)));
    save(store, &changes, true).map(drop)
}

/// Writes an index's files on a host that is no node yet. It can be repeated after an interruption.
pub fn overlay(store: &Store, index: Blob, how: Overlay) -> Result<()> {
    let _lock = store.lock()?;
    let mut target = Index::read(store, index)?;
    let retained = Retained::beside(store, &target)?;
    let follow_accounts = prepare_system(store, None, &target, &retained, OwnChanges::Replace)?;
    follow_accounts()?;
    let protected = target.scope.hosts_roots();
    let local = scan_beside(store, &mut target, &protected, &retained, &|_| {})?.index;
    let mut changes = merge::changes(&Entries::default(), &local, &target, OwnChanges::Replace);
    if how == Overlay::Missing {
        let unusable = Vec::from_iter(
            changes
                .iter()
                .filter(|change| {
                    change.from.is_none()
                        && (change.path.is_symlink() || Accounts::of(&[**change]).is_err())
                })
                .map(|change| change.path),
        );
        changes.retain(|change| {
            change.from.is_none() && !unusable.iter().any(|path| change.path.starts_with(path))
        });
    }
    save(store, &changes, false)?;
    write(store, &changes, &target.entries)?;
    follow_accounts()?;
    // A recovered host is the writer, and so installs no further snapshot.
    (target.scope.system.iter()).try_for_each(|system| follow_units(system, &retained))
}

/// Enables the team's timers and services, which run only on the writer. The host must have their files.
fn follow_units(system: &System, retained: &Retained) -> Result<()> {
    let services = &system.services - &retained.services;
    timers::follow(&system.timers).and(services::follow(&services))
}

/// Takes back only these changes, because the app may have written meanwhile. Returns the result of [`save`].
fn undo(
    store: &Store,
    changes: &[Change<'_>],
    local: &Index,
    target: &Index,
    retained: &Retained,
) -> Result<Option<PathBuf>> {
    let mixed = scan_host(
        store,
        local.scope.clone(),
        retained,
        Contents::Stored,
        &|_| {},
    )?
    .index;
    let mut back = merge::changes(&target.entries, &mixed, local, OwnChanges::Replace);
    // A directory must be empty before a file or a link can return to its place.
    let was_file = |path: &Path| {
        change_at(changes, path)
            .and_then(|change| change.from)
            .is_some_and(|from| !from.is_directory())
    };
    back.retain(|change| {
        change_at(changes, change.path).is_some() || change.path.ancestors().any(was_file)
    });
    let is_conflict =
        |change: &Change<'_>| change.is_saved() && !merge::is_incidental(change.path, &local.scope);
    let saved = save(store, &back, back.iter().any(is_conflict))?;
    write(store, &back, &local.entries)?;
    Ok(saved)
}

fn change_at<'a>(changes: &[Change<'a>], path: &Path) -> Option<Change<'a>> {
    let position = changes
        .binary_search_by_key(&path, |change| change.path)
        .ok()?;
    Some(changes[position])
}

/// Where a path will lead after the changes.
fn resolve(path: &Path, changes: &[Change<'_>]) -> Result<PathBuf> {
    let mut path = normalized(path);
    for _ in 0..LINKS_MAX {
        match follow_first_link(&path, changes)? {
            Some(next) => path = next,
            None => break,
        }
    }
    Ok(path)
}

fn follow_first_link(path: &Path, changes: &[Change<'_>]) -> Result<Option<PathBuf>> {
    let mut above = PathBuf::new();
    // Below a link that is replaced, the disk shows what will no longer be there.
    let mut is_on_disk = true;
    for name in path.components() {
        above.push(name);
        let target = match change_at(changes, &above) {
            Some(change) => {
                is_on_disk &= change.from.is_some_and(Entry::is_directory);
                change.to.and_then(Entry::link)
            }
            None if is_on_disk && above.is_symlink() => {
                Some(above.read_link().map_err(about(&above))?)
            }
            None => None,
        };
        if let Some(target) = target {
            let rest = path.strip_prefix(&above).expect("it is an ancestor");
            return Ok(Some(normalized(&above.with_file_name(target).join(rest))));
        }
    }
    Ok(None)
}

/// Copies the files that only this host has, each with its whole path. Returns their directory, if there are any.
/// A link becomes a file that names its target.
pub(super) fn save(
    store: &Store,
    changes: &[Change<'_>],
    is_conflict: bool,
) -> Result<Option<PathBuf>> {
    let own = Vec::from_iter(
        changes
            .iter()
            .filter(|change| change.is_saved())
            .filter_map(|change| Some((change.path, change.from?))),
    );
    if own.is_empty() {
        return Ok(None);
    }
    let mut directory = store.directory().join(format!(
        "saved/{}",
        basic_agent_types::millis(SystemTime::now())
    ));
    if is_conflict {
        directory.set_extension(CONFLICT);
    }
    let handle = paths::open(store.directory()).map_err(about(&directory))?;
    disk::require_space(
        &handle,
        store.directory(),
        own.iter()
            .filter_map(|(_, entry)| entry.blob())
            .map(|blob| blob.size)
            .sum(),
    )?;
    for (path, entry) in own {
        let copy = directory.join(path.strip_prefix("/").expect("an index has absolute paths"));
        let created = paths::create_dir_all(directory_of(&copy), 0o700)
            .and_then(|()| paths::create(&copy, 0o600));
        let mut file = created.map_err(about(&copy))?;
        if let Some(blob) = entry.blob() {
            store.copy_to(blob, &mut file)?;
        } else if let Some(target) = entry.link() {
            file.write_all(target.as_os_str().as_bytes())
                .map_err(about(&copy))?;
        }
    }
    disk::sync_file_system(&handle).map_err(about(&directory))?;
    Ok(Some(directory))
}
