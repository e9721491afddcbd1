//! Carries out changes, as root, in directories that the app's account may control.
//!
//! That account must gain nothing from it. So no link is followed, an existing file is replaced and never opened, and a
//! new file has its owner before it has its name.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use basic_os::account::Names;
use basic_os::atomic::directory_of;
use basic_os::paths::{self, Directory, if_present};
use rustix::fs::{
    AtFlags, Gid, Mode, OFlags, Uid, chownat, mkdirat, renameat, symlinkat, unlinkat,
};
use rustix::io::Errno;

use super::entries::Entries;
use super::entry::{Content, Entry};
use super::merge::Change;
use super::scope::TEMPORARY;
use super::{Owner, Store, disk, scope};
use crate::error::{Error, Result, about};
use crate::hosts_own;
use crate::system::shadow;

/// This host's numbers for the owners in some changes.
pub(super) struct Accounts(BTreeMap<Owner, paths::Owner>);

struct Writer<'a> {
    store: &'a Store,
    accounts: Accounts,
    /// What the host is to have in the end.
    target: &'a Entries,
    syncs_each: bool,
    /// A directory of each file system that has unsynced changes.
    unsynced: BTreeMap<u64, File>,
}

impl Accounts {
    /// Fails with all owners that this host lacks.
    pub(super) fn of(changes: &[Change<'_>]) -> Result<Self> {
        let users = Names::users();
        let groups = Names::groups();
        let mut missing = BTreeSet::new();
        let mut find = |names: &Names, kind: &str, name: &str| {
            // A number that has no name on the writer must not become somebody's here.
            let id = names
                .id(name)
                .or_else(|| name.parse().ok().filter(|id| names.name(*id).is_none()));
            missing.extend(id.is_none().then(|| format!("the {kind} {name}")));
            id
        };
        let mut known = BTreeMap::new();
        for owner in
            BTreeSet::from_iter(changes.iter().filter_map(|change| Some(&*change.to?.owner)))
        {
            let ids = find(&users, "user", &owner.user).zip(find(&groups, "group", &owner.group));
            known.extend(ids.map(|(user, group)| (owner.clone(), paths::Owner { user, group })));
        }
        if !missing.is_empty() {
            return Err(Error::NoAccounts(Vec::from_iter(missing)));
        }
        Ok(Self(known))
    }
}

/// The changes are durable when this returns.
pub(super) fn write(store: &Store, changes: &[Change<'_>], target: &Entries) -> Result<()> {
    let mut writer = Writer {
        store,
        accounts: Accounts::of(changes)?,
        target,
        syncs_each: changes.len() <= disk::SINGLE_SYNCS_MAX,
        unsynced: BTreeMap::new(),
    };
    // A rename replaces a file or a link, so only the other changes need a removal.
    let is_removed = |change: &&Change<'_>| {
        change.from.is_some_and(|from| {
            change
                .to
                .is_none_or(|to| to.is_directory() != from.is_directory())
        })
    };
    writer.each(
        changes.iter().rev().filter(is_removed),
        |_, parent, change| remove(parent, change.path),
    )?;
    writer.each(
        changes.iter().filter(|change| change.to.is_some()),
        Writer::create,
    )?;
    // A directory is opened to its new owner only once the files that it had are replaced.
    writer.each(
        changes
            .iter()
            .filter(|change| change.to.is_some_and(Entry::is_directory)),
        Writer::set_directory_access,
    )?;
    writer
        .unsynced
        .values()
        .try_for_each(disk::sync_file_system)
        .map_err(about("/"))
}

impl Writer<'_> {
    fn each<'c>(
        &mut self,
        changes: impl Iterator<Item = &'c Change<'c>>,
        act: impl Fn(&Self, &Directory, &Change<'_>) -> Result<()>,
    ) -> Result<()> {
        for siblings in
            Vec::from_iter(changes).chunk_by(|one, other| one.path.parent() == other.path.parent())
        {
            let path = directory_of(siblings[0].path);
            let parent =
                disk::open_directory(path)?.ok_or_else(|| Error::NotDirectory(path.to_owned()))?;
            discard(&parent, TEMPORARY.as_ref()).map_err(about(path))?;
            if let Err(error) = siblings
                .iter()
                .try_for_each(|change| act(self, &parent, change))
            {
                // The first error says more, and the next attempt tries this again.
                let _ = discard(&parent, TEMPORARY.as_ref());
                return Err(error);
            }
            let handle = disk::open_at(&parent, ".", OFlags::DIRECTORY).map_err(about(path))?;
            if self.syncs_each {
                handle.sync_all().map_err(about(path))?;
            } else {
                self.unsynced
                    .insert(handle.metadata().map_err(about(path))?.dev(), handle);
            }
        }
        Ok(())
    }

    fn create(&self, parent: &Directory, change: &Change<'_>) -> Result<()> {
        let path = change.path;
        let entry = change.to.expect("removals are done");
        match &entry.content {
            Content::Directory => match mkdirat(parent, name_of(path), Mode::RWXU) {
                Ok(()) | Err(Errno::EXIST) => Ok(()),
                Err(error) => Err(about(path)(error)),
            },
            Content::Link(target) => create_link(
                parent,
                name_of(path),
                &target.clone().into_path(),
                self.accounts.0[&*entry.owner],
            )
            .map_err(about(path)),
            Content::File { blob, modified } => {
                let mut file = disk::open_at(
                    parent,
                    TEMPORARY,
                    OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL,
                )
                .map_err(about(path))?;
                disk::require_space(&file, path, blob.size)?;
                self.store.copy_to(*blob, &mut file)?;
                let distance = Duration::from_secs(modified.unsigned_abs());
                let time = if *modified < 0 {
                    UNIX_EPOCH.checked_sub(distance)
                } else {
                    UNIX_EPOCH.checked_add(distance)
                };
                file.set_modified(time.unwrap_or(UNIX_EPOCH))
                    .map_err(about(path))?;
                self.set_access(&file, entry, 0o1777).map_err(about(path))?;
                renameat(parent, TEMPORARY, parent, name_of(path)).map_err(about(path))
            }
        }
    }

    fn set_directory_access(&self, parent: &Directory, change: &Change<'_>) -> Result<()> {
        let path = change.path;
        let entry = change.to.expect("removals are done");
        let directory =
            disk::open_directory(path)?.ok_or_else(|| Error::NotDirectory(path.to_owned()))?;
        let above = parent.metadata().map_err(about(path))?;
        let paths::Owner { user, group } = self.accounts.0[&*entry.owner];
        let found = directory.metadata().map_err(about(path))?;
        let is_given_away = user != 0 && found.uid() != user;
        let is_private = found.uid() != above.uid() && found.mode() & 0o001 == 0;
        let is_opened =
            is_private && (entry.mode & !found.mode() & 0o077 != 0 || found.gid() != group);
        // The app can rename another account's directory away on the writer, and put another in that place. It must not
        // get what this host has in the original.
        if (above.uid() != 0 || above.mode() & 0o022 != 0) && (is_given_away || is_opened) {
            for child in fs::read_dir(directory.pinned()).map_err(about(path))? {
                let child = child.map_err(about(path))?;
                let inner = path.join(child.file_name());
                // The accounts bring their own keys, which are public.
                if !self.target.contains(&inner)
                    && !inner.ends_with(shadow::KEYS)
                    && (!is_given_away || child.metadata().map_err(about(&inner))?.uid() != user)
                {
                    return Err(Error::WouldExpose(inner));
                }
            }
        }
        disk::open_at(&directory, ".", OFlags::DIRECTORY)
            .and_then(|handle| self.set_access(&handle, entry, 0o7777))
            .map_err(about(path))
    }

    fn set_access(&self, file: &File, entry: &Entry, mask: u32) -> io::Result<()> {
        let owner = self.accounts.0[&*entry.owner];
        fchown(file, Some(owner.user), Some(owner.group))?;
        file.set_permissions(Permissions::from_mode(entry.mode & mask))?;
        if self.syncs_each {
            file.sync_all()
        } else {
            Ok(())
        }
    }
}

/// The agent trusts root's links. So a link is made in a private directory, where the app cannot take it while it is root's.
fn create_link(
    parent: &Directory,
    name: &OsStr,
    target: &Path,
    owner: paths::Owner,
) -> io::Result<()> {
    mkdirat(parent, TEMPORARY, Mode::RWXU)?;
    let private = disk::open_at(parent, TEMPORARY, OFlags::DIRECTORY)?;
    let found = private.metadata()?;
    if found.uid() != rustix::process::geteuid().as_raw() || found.mode() & 0o077 != 0 {
        return Err(Errno::EXIST.into());
    }
    symlinkat(target, &private, TEMPORARY)?;
    chownat(
        &private,
        TEMPORARY,
        Some(Uid::from_raw(owner.user)),
        Some(Gid::from_raw(owner.group)),
        AtFlags::SYMLINK_NOFOLLOW,
    )?;
    renameat(&private, TEMPORARY, parent, name)?;
    Ok(unlinkat(parent, TEMPORARY, AtFlags::REMOVEDIR)?)
}

/// A directory stays if it holds something that is not the mirror's, such as replicated data or a mount.
fn remove(parent: &Directory, path: &Path) -> Result<()> {
    let mut flags = AtFlags::empty();
    if let Some(directory) = disk::open_directory(path)? {
        for name in paths::names(directory.pinned())
            .map_err(about(path))?
            .iter()
            .filter(|name| {
                // A shell's history would keep the home of a deleted user.
                let is_history =
                    name.as_encoded_bytes().starts_with(b".") && hosts_own::has_name(name);
                scope::is_disposable(name)
                    || (scope::is_output(name) || is_history)
                        && !directory.join(name.as_os_str()).is_dir()
            })
        {
            discard(&directory, name).map_err(about(path))?;
        }
        flags = AtFlags::REMOVEDIR;
    }
    match unlinkat(parent, name_of(path), flags) {
        Ok(()) | Err(Errno::NOENT | Errno::NOTEMPTY | Errno::BUSY) => Ok(()),
        Err(error) => Err(about(path)(error)),
    }
}

fn discard(parent: &Directory, name: &OsStr) -> io::Result<()> {
    let path = parent.join(name);
    match if_present(path.symlink_metadata())? {
        Some(found) if found.is_dir() => fs::remove_dir_all(path),
        Some(_) => fs::remove_file(path),
        None => Ok(()),
    }
}

fn name_of(path: &Path) -> &OsStr {
    path.file_name().expect("an index has neither / nor ..")
}
