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
use super::store::CONFLICT;
use super::write::{Accounts, write};
use super::{Blob, Head, Index, Scope, Store, disk, scan};
use crate::error::{Error, Result, about};
use crate::programs::normalized;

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
    let mut target = Index::read(store, head.index)?;
    target.exclude(protected);
    let local = scan(store, target.scope.clone(), &|_| {})?.index;
    target.exclude(&local.scope.excluded);
    let is_ordered = state.is_equalized_by(head);
    // A rollback removes files that only the expiring history has. Without a base, all that is replaced is saved.
    let is_by_operator = is_ordered
        && state
            .current()
            .is_some_and(|current| current.deployment == head.deployment);
    let base = match state.base_of(head) {
        Some(base) if !is_by_operator && store.has(base.index)? => Some(base),
        _ => None,
    };
    // The remains of another snapshot cannot be told from changes by hand.
    let is_mixed = state
        .pending
        .as_ref()
        .is_some_and(|pending| pending != head);
    let own = if is_ordered || is_mixed || base.is_none() {
        OwnChanges::Replace
    } else {
        OwnChanges::Keep
    };
    let base = base.map_or_else(
        || Ok(Index::default()),
        |base| Index::read(store, base.index),
    )?;
    let changes = merge::changes(&base.entries, &local, &target, own);
    drop(base);
    Accounts::of(&changes)?;
    for path in data {
        if resolve(path, &changes)? != resolve(path, &[])?
            && path.try_exists().map_err(about(path))?
        {
            return Err(Error::WouldDetach(path.clone()));
        }
    }
    let saved = save(store, &changes, !is_ordered)?;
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
        let rescued = undo(store, &changes, &local, &target)?;
        state.pending = interrupted;
        store.set_state(&state)?;
        saved
            .iter()
            .filter(|_| saved != rescued)
            .try_for_each(|path| fs::remove_dir_all(path).map_err(about(path)))?;
        return Err(error);
    }
    store.advance(state, head.clone())
}

/// Writes an index's files on a host that is no node yet. It can be repeated after an interruption.
pub fn overlay(store: &Store, index: Blob, how: Overlay) -> Result<()> {
    let _lock = store.lock()?;
    let mut target = Index::read(store, index)?;
    if let Some(root) = target.scope.forbidden() {
        return Err(Error::Forbidden(root.clone()));
    }
    let local = scan(store, target.scope.clone(), &|_| {})?.index;
    target.exclude(&local.scope.excluded);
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
    write(store, &changes, &target.entries)
}

/// Takes back only these changes, because the app may have written meanwhile. Returns the result of [`save`].
fn undo(
    store: &Store,
    changes: &[Change<'_>],
    local: &Index,
    target: &Index,
) -> Result<Option<PathBuf>> {
    let mixed = scan(store, local.scope.clone(), &|_| {})?.index;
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
    let saved = save(store, &back, true)?;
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
fn save(store: &Store, changes: &[Change<'_>], is_conflict: bool) -> Result<Option<PathBuf>> {
    let own = Vec::from_iter(
        changes
            .iter()
            .filter(|change| change.is_own)
            .filter_map(|change| Some((change.path, change.from?)))
            .filter(|(_, entry)| !entry.is_directory()),
    );
    if own.is_empty() {
        return Ok(None);
    }
    let mut directory = store.directory().join(format!(
        "saved/{}",
        basic_agent_types::millis(SystemTime::now())
    ));
    if is_conflict && !own.iter().all(|(path, _)| merge::is_of_git(path)) {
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
