//! Moves the paths that the app writes to out of the mirror and into the replicated directories, on all nodes.
//!
//! The mirror copies with a delay, and the directories before the response. The writer decides which paths are adopted, from
//! the inventory's evidence, and names them in its report. Each standby then has exactly those. No list is stored elsewhere,
//! so a path that a lost writer could not announce is adopted again at the app's next write.
//!
//! A path changes hands only under the turn and the store's lock. An install would otherwise put an older file into the
//! replicated path, and a scan that closes a SQLite file would release the locks of page replication.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use basic_directories::{ADOPTED_MAX, AdoptedPath, Directories, Source};
use basic_membership::MemberState;
use basic_os::atomic::directory_of;
use basic_os::host::mounts::Mounts;
use basic_os::paths;
use rustix::fs::{Access, access};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::Mirror;
use super::report::{self, Role};
use crate::error::{Error, Result, about};
use crate::inventory::{Obstacle, Unlisted};
use crate::snapshot::{self, Blob, Index, Scope};
use crate::{WAIT_INTERVAL, blocking};

/// The mirror has programs check root's files there, and reloads them.
const SETTINGS_TREE: &str = "/etc";
/// How long a new writer waits for the files of a path that it had not heard of.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

impl Mirror {
    /// Whether the cluster adopts the paths that the app writes to.
    pub(crate) fn adopts(&self) -> bool {
        self.parts.directories.is_some()
            && self.parts.settings.borrow().config.may_adopt_paths()
            && self.has_whole_server()
    }

    /// Returns once [`Mirror::adopts`] has this result, as after the first snapshot.
    pub(crate) async fn until_adopts(&self, is_on: bool) {
        self.until(|| self.adopts() == is_on).await;
    }

    /// Whether this node decides that now.
    pub(crate) fn decides_adoptions(&self) -> bool {
        self.adopts() && self.role() == Role::Writer
    }

    pub(crate) fn adopted(&self) -> Vec<AdoptedPath> {
        let directories = self.parts.directories.iter();
        directories.flat_map(Directories::adopted).collect()
    }

    /// The SQLite files in the adopted directories.
    pub(crate) fn adopted_databases(&self) -> Vec<PathBuf> {
        let directories = self.parts.directories.iter();
        let found = directories.flat_map(|directories| directories.databases().borrow().clone());
        found
            .filter_map(|(name, file)| Some(AdoptedPath::from_name(&name)?.root().join(file)))
            .collect()
    }

    /// Begins to replicate a path on all nodes, with this node's files. It blocks.
    pub(crate) fn adopt_path(&self, path: &Path) -> Result<(), Obstacle> {
        let adopted = self.examine(path)?;
        let adopting = self.change_adopted(|directories| {
            let outcome = directories.adopt(&adopted, Source::ThisNode);
            outcome.map_err(about(path))
        });
        adopting.map_err(|error| Obstacle::Failure(error.to_string()))
    }

    /// Tells the adopted paths what the app has done before their adoption. `gone` is from [`Mirror::removed_files`]. It blocks.
    pub(crate) fn note_unlisted(&self, change: &Unlisted, gone: &[PathBuf]) -> Result<()> {
        let Unlisted { path, is_directory } = change;
        let Some(directories) = &self.parts.directories else {
            return Ok(());
        };
        let removed = if *is_directory {
            Vec::from_iter(gone.iter().filter(|file| file.starts_with(path)).cloned())
        } else {
            vec![path.clone()]
        };
        if path.is_dir() {
            directories.note_moved_in(path);
        }
        directories.note_removed(&removed).map_err(about(path))
    }

    /// The files in these trees that this host's snapshot has, and its disk no longer. It blocks.
    pub(crate) fn removed_files(&self, trees: &BTreeSet<&Path>) -> Result<Vec<PathBuf>> {
        if trees.is_empty() {
            return Ok(Vec::new());
        }
        let is_removed = |path: &Path| {
            path.ancestors().any(|above| trees.contains(above))
                && matches!(paths::if_present(path.symlink_metadata()), Ok(None))
        };
        Index::files_of(&self.store, self.own_index()?, is_removed)
    }

    /// Gives a path back to the mirror, on all nodes. It blocks.
    pub(crate) fn release_path(&self, adopted: &AdoptedPath) -> Result<()> {
        self.change_adopted(|directories| {
            directories.release(adopted).map_err(about(adopted.path()))
        })
    }

    /// The names of the paths that any running node has adopted.
    pub(super) fn adopted_anywhere(&self) -> BTreeSet<String> {
        let reports = self.reports.all();
        let of_peers = reports.values().flat_map(|report| report.adopted.clone());
        of_peers
            .chain(self.adopted().iter().map(AdoptedPath::name))
            .collect()
    }

    /// Whether every member runs, and so hears that a path is released. One that kept its index until the path is adopted
    /// again would bring deleted files back.
    pub(crate) fn reaches_all_nodes(&self) -> bool {
        let members = self.cluster().members();
        let mut members = members.iter();
        members.all(|member| member.is_present() || member.state == MemberState::Removed)
    }

    /// Gives a new writer the paths that a lost one has announced only to other nodes.
    pub(super) async fn inherit_adoptions(
        self: &Arc<Self>,
        wanted: BTreeSet<String>,
    ) -> Result<()> {
        if self
            .parts
            .directories
            .as_ref()
            .is_none_or(|directories| names(directories) == wanted)
        {
            return Ok(());
        }
        // A returning node's files may be older than this one's, so the newest version of each file wins.
        self.set_adopted(wanted, Source::ThisNode).await?;
        if let Some(directories) = &self.parts.directories
            && timeout(FETCH_TIMEOUT, directories.fetch_adopted())
                .await
                .is_err()
        {
            warn!("the app starts before the files of its adopted paths have arrived");
        }
        Ok(())
    }

    /// Keeps a standby's adopted paths equal to the writer's. Never returns.
    pub(super) async fn keep_following_adoptions(self: &Arc<Self>) {
        let Some(directories) = &self.parts.directories else {
            return std::future::pending().await;
        };
        let mut settings = self.parts.settings.clone();
        let differing = || {
            let reports = self.reports.all();
            let (_, writer) = report::writer(&reports).filter(|_| self.role() != Role::Writer)?;
            (writer.adopted != self.own.borrow().adopted).then(|| writer.adopted.clone())
        };
        loop {
            let dismissed = settings.borrow_and_update().config.dismissed_paths();
            let own = directories.clone();
            let _ = spawn_blocking(move || own.set_dismissed(dismissed)).await;
            if let Some(wanted) = differing()
                && let Err(error) = self.set_adopted(wanted, Source::Peers).await
            {
                // The writer reports the node that lacks a path.
                warn!(%error, "cannot follow the writer's adopted paths");
                sleep(5 * WAIT_INTERVAL).await;
            }
            tokio::select! {
                () = self.until(|| differing().is_some()) => {}
                Ok(()) = settings.changed() => {}
            }
        }
    }

    /// Releases the other paths. One that fails does not stop the rest.
    async fn set_adopted(self: &Arc<Self>, names: BTreeSet<String>, source: Source) -> Result<()> {
        let this = self.clone();
        let wanted = Vec::from_iter(names.iter().filter_map(|name| AdoptedPath::from_name(name)));
        let change = move |this: &Self, directories: &Directories| {
            // This node may have become the writer while it waited for its turn.
            if source == Source::Peers && this.role() == Role::Writer {
                return Ok(());
            }
            let mut outcome = Ok(());
            for path in directories.adopted() {
                if !wanted.contains(&path) {
                    outcome = outcome.and(directories.release(&path).map_err(about(path.path())));
                }
            }
            if source == Source::Peers {
                let present = directories.adopted();
                let new = wanted.iter().filter(|path| !present.contains(path));
                this.save_own_changes(&Vec::from_iter(new.map(AdoptedPath::path)))?;
            }
            for path in &wanted {
                outcome = outcome.and(directories.adopt(path, source).map_err(about(path.path())));
            }
            outcome
        };
        blocking(move || this.change_adopted(|directories| change(&this, directories))).await
    }

    /// A standby sets aside what differs from the writer's files, and mostly that is just the mirror's older copy. But a former
    /// writer may have files there that no other host has, and nothing else would report their disappearance. It blocks.
    fn save_own_changes(&self, paths: &[PathBuf]) -> Result<()> {
        let state = self.store.state()?;
        let was_writer = state.current().is_some_and(|head| head.node == self.node());
        if paths.is_empty() || !was_writer && self.own.borrow().own_changes.count == 0 {
            return Ok(());
        }
        snapshot::save_own_changes(&self.store, &snapshot::protected(&self.settings())?, paths)?;
        let conflicts = self.store.conflicts()?;
        self.update(|own| own.conflicts = conflicts);
        Ok(())
    }

    /// It blocks.
    fn change_adopted(&self, change: impl FnOnce(&Directories) -> Result<()>) -> Result<()> {
        let Some(directories) = &self.parts.directories else {
            return Ok(());
        };
        let _turn = self.turn.blocking_lock();
        let _lock = self.store.lock()?;
        let outcome = change(directories);
        self.update(|own| own.adopted = names(directories));
        self.note_change();
        outcome
    }

    fn own_index(&self) -> Result<Blob> {
        let own = self.own.borrow();
        own.head
            .as_ref()
            .map(|head| head.index)
            .ok_or(Error::NoSnapshot)
    }

    /// The scope of the last scan. An agent that has only just started takes that of its snapshot. It blocks.
    fn whole_scope(&self) -> Result<Arc<Scope>> {
        let scanned = self.scope.lock().clone();
        if scanned.is_whole() {
            return Ok(scanned);
        }
        Ok(Arc::new(Index::scope_of(&self.store, self.own_index()?)?))
    }

    fn examine(&self, path: &Path) -> Result<AdoptedPath, Obstacle> {
        let scope = (self.whole_scope()).map_err(|error| Obstacle::Failure(error.to_string()))?;
        let dismissed = self.parts.settings.borrow().config.dismissed_paths();
        let mounts = Mounts::read().map_err(|error| Obstacle::Failure(error.to_string()))?;
        // These are other stores, and file systems that are not the server's or that a rename cannot reach.
        let mut foreign = scope.excluded.iter().chain(&mounts.points).filter(|other| {
            other.starts_with(path)
                && *other != path
                && other.is_dir()
                && !dismissed.contains(other)
        });
        if path.starts_with(SETTINGS_TREE) && paths::other_owners(path).is_empty() {
            return Err(Obstacle::Settings);
        } else if !scope.contains(path) && !self.in_use.lock().contains(path) {
            return Err(Obstacle::HostsOwn);
        } else if let Some(other) = foreign.next() {
            return Err(Obstacle::Holds(other.clone()));
        } else if self.adopted().len() >= ADOPTED_MAX {
            return Err(Obstacle::Limit);
        }
        // The agent's sandbox has mount points that the host lacks, and a rename does not cross those either.
        let is_mount_point = mounts.points.iter().any(|point| point == path) && path.is_dir();
        let adopted = AdoptedPath::new(path, is_mount_point).ok_or(Obstacle::Name)?;
        let root = if is_mount_point {
            path
        } else {
            directory_of(path)
        };
        access(root, Access::WRITE_OK).map_err(|_| Obstacle::Sandbox)?;
        Ok(adopted)
    }
}

pub(super) fn names(directories: &Directories) -> BTreeSet<String> {
    directories
        .adopted()
        .iter()
        .map(AdoptedPath::name)
        .collect()
}
