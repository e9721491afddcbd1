//! Decides by its owner and its mode whether the app can have changed a path.

use std::collections::{BTreeSet, HashMap};
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use basic_os::account::Account;
use basic_os::host::names;
use basic_os::host::process::Process;
use basic_os::paths::if_present;

use super::changes::{Change, Kind};
use crate::inspect::tracked::Tracked;
use crate::inventory::protocol::Scope;
use crate::inventory::sampling::Sampling;
use crate::inventory::{holdings, unclosed};
use crate::system::dpkg;

#[derive(Default)]
pub(super) struct Suspects {
    users: BTreeSet<u32>,
    groups: BTreeSet<u32>,
    has_root: bool,
    /// Whether each open file of this period takes a process's standard output or error.
    outputs: HashMap<PathBuf, bool>,
    sampling: Sampling,
}

impl Suspects {
    pub(super) fn set_scope(&mut self, scope: &Scope) -> io::Result<()> {
        self.has_root = scope.has_root;
        if self.users != scope.users {
            self.users.clone_from(&scope.users);
            self.groups.clear();
            for user in &scope.users {
                if let Some(account) = Account::find(&user.to_string())? {
                    self.groups.extend(account.groups()?);
                }
            }
        }
        Ok(())
    }

    pub(super) fn begin_period(&mut self) {
        self.outputs.clear();
        self.sampling = Sampling::default();
    }

    /// Keeps the changes that the app can have made, and that neither git nor dpkg explains. A path that stays with the
    /// mirror is written again and again, so only a sample of those writes is kept.
    pub(super) fn filter(&mut self, changes: &mut Vec<(PathBuf, Change)>, scope: &Scope) {
        let is_installing = self.has_root && matches!(dpkg::is_working(), Ok(true));
        // In doubt a change is the app's, which can only cause a needless adoption.
        changes.retain(|(path, it)| {
            self.may_be_apps(path, it.kind, is_installing)
                .unwrap_or(true)
        });
        changes
            .retain(|(path, it)| !it.kind.is_write() || self.sampling.admits_report(path, scope));
        let written = changes.iter().filter(|(_, change)| change.kind.is_write());
        let tracked = Tracked::around(written.map(|(path, _)| &**path));
        let is_in_checkout = |path: &Path| {
            let mut above = path.ancestors();
            above.any(|top| top.join(".git/index.lock").exists())
        };
        let is_gits = |path: &Path| {
            tracked.is_unchanged(path) || tracked.contains(path) && is_in_checkout(path)
        };
        changes.retain(|(path, _)| !is_gits(path));
    }

    fn may_be_apps(&mut self, path: &Path, kind: Kind, is_installing: bool) -> io::Result<bool> {
        let is_written = kind.is_write();
        let found = if is_written {
            let found = if_present(path.symlink_metadata())?;
            Some(path).zip(found.filter(|it| it.is_file() || it.is_symlink()))
        } else {
            // A removal needs access to the directory, which may have gone too.
            let above = path.ancestors().skip(1).find(|above| above.exists());
            above.zip(above.map(Path::metadata).transpose()?)
        };
        let Some((at, found)) = found else {
            return Ok(false);
        };
        let is_roots = self.has_root
            && !names::is_system(path)
            && holdings::may_be_roots_data(path, is_installing);
        Ok((is_roots || self.may_write(at, &found))
            && !(kind == Kind::Modified && self.is_output(path, &found)))
    }

    fn may_write(&self, path: &Path, found: &Metadata) -> bool {
        // Every link has all permissions.
        let mode = if found.is_symlink() { 0 } else { found.mode() };
        let has_acl =
            || rustix::fs::lgetxattr(path, "system.posix_acl_access", &mut [0; 0]).is_ok();
        self.users.contains(&found.uid())
            || mode & 0o020 != 0 && (self.groups.contains(&found.gid()) || has_acl())
            || mode & 0o002 != 0
    }

    fn is_output(&mut self, path: &Path, file: &Metadata) -> bool {
        let has_it = |process: &Process| {
            unclosed::is_output(file, format!("/proc/{}/fd", process.pid).as_ref())
        };
        let known = self.outputs.entry(path.to_owned());
        *known.or_insert_with(|| Process::all().iter().any(has_it))
    }
}
