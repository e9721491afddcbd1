//! Chooses the paths to adopt for the files that the app has written, and those to give back to the mirror.
//!
//! Only a write counts as evidence. The mirror has every other file, whoever owns it and whatever its name.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_agent_config::Config;
use basic_directories::AdoptedPath;
use basic_os::host::files::{self, Format};
use basic_os::host::names;
use basic_os::paths::if_present;
use tracing::warn;

use super::Inspector;
use crate::inventory::{Evidence, Obstacle, Scope, Verdict, release_link};
use crate::node::Mirror;
use crate::snapshot::log_index;
use crate::system::services;

/// The files that are adopted singly in one directory, because that directory has code or another store too.
const SINGLE_FILES_MAX: usize = 8;
/// An obstacle may have gone after this time.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);
/// A path that has been missing for this long has had its deletion replicated, and is not just being replaced.
const MISSING_TIME: Duration = Duration::from_secs(60);
const STORES_MAX: usize = 1000;

pub(super) struct Adopter {
    mirror: Arc<Mirror>,
    /// The adopted paths, as the inventory knows them.
    known: Vec<AdoptedPath>,
    /// The stores that cannot be replicated as files. No adopted path may hold one.
    stores: BTreeMap<PathBuf, Obstacle>,
    /// Since when each adopted path has been missing.
    missing: BTreeMap<PathBuf, Instant>,
    retried: Instant,
}

impl Adopter {
    pub(super) fn new(mirror: Arc<Mirror>) -> Self {
        Self {
            known: mirror.adopted(),
            mirror,
            stores: BTreeMap::new(),
            missing: BTreeMap::new(),
            retried: Instant::now(),
        }
    }

    pub(super) fn is_on(&self) -> bool {
        self.mirror.adopts()
    }

    /// Acts on the inventory's evidence, if this node is the writer. Returns whether this node's adopted paths have changed
    /// since the last call. `configured` names the app's units. It blocks, and starts no program, because responses wait for it.
    pub(super) fn step(
        &mut self,
        inspector: &Inspector,
        settings: &Config,
        configured: &Scope,
    ) -> bool {
        let before = self.known.clone();
        self.refresh(inspector);
        if self.mirror.decides_adoptions() {
            self.decide(inspector, settings, configured);
        } else {
            inspector.inventory.lock().forget_queued();
        }
        self.known != before
    }

    fn refresh(&mut self, inspector: &Inspector) {
        let adopted = self.mirror.adopted();
        if adopted != self.known {
            self.known = adopted;
            inspector.refresh_covered();
        }
    }

    fn decide(&mut self, inspector: &Inspector, settings: &Config, configured: &Scope) {
        if self.retried.elapsed() > RETRY_INTERVAL {
            self.retried = Instant::now();
            inspector.inventory.lock().verdicts.clear();
            self.stores.retain(|store, _| store.exists());
        }
        self.note_stores(inspector, configured);
        let mut uncopied = self.mirror.adopted_databases();
        uncopied.retain(|_| !settings.replicates_sqlite_files());
        for file in &uncopied {
            self.note_store(file, Obstacle::NoPageReplication);
        }
        self.release_unfit(settings);
        self.refresh(inspector);
        // The watcher has ignored these while their directories were adopted.
        for file in &uncopied {
            let by = "the app".to_owned();
            inspector
                .inventory
                .lock()
                .note_file(file, Evidence::Written { by });
        }
        let written = inspector.inventory.lock().undecided_files();
        if !settings.replicates_sqlite_files() {
            for file in &written {
                if files::format(file) == Some(Format::Sqlite) {
                    self.note_store(file, Obstacle::NoPageReplication);
                }
            }
        }
        for file in written {
            if inspector.inventory.lock().covered.contains(&file) {
                continue;
            }
            let directories = inspector.inventory.lock().directories_for(&file);
            match self.adopt(&file, directories) {
                Ok(()) => self.refresh(inspector),
                Err(verdict) => drop(inspector.inventory.lock().verdicts.insert(file, verdict)),
            }
        }
        self.decide_unlisted(inspector);
    }

    /// A change that cannot be adopted gets no verdict, because it has left no file that a finding could name.
    fn decide_unlisted(&mut self, inspector: &Inspector) {
        let changes = inspector.inventory.lock().take_unlisted();
        let is_covered = |path: &Path| inspector.inventory.lock().covered.contains(path);
        let candidates = BTreeMap::from_iter(changes.iter().map(|change| {
            let directories = inspector.inventory.lock().directories_for(&change.path);
            (&*change.path, directories)
        }));
        let tops = candidates
            .iter()
            .map(|(path, directories)| directories.first().map_or(*path, |top| top));
        let gone = self
            .mirror
            .removed_files(&tops.collect())
            .unwrap_or_else(|error| {
                warn!(%error, "the app's deletions reach the standbys only with the mirror");
                Vec::new()
            });
        // An app that updates itself empties its directories of code, and those must stay with the mirror.
        let code = Vec::from_iter(gone.iter().filter(|file| names::is_code(file)));
        let had_code = |tree: &Path| code.iter().any(|file| file.starts_with(tree));
        for (path, mut directories) in candidates {
            directories.retain(|directory| !had_code(directory));
            // The standbys never got a path that has come and gone since the snapshot.
            let is_news = path.exists() || gone.iter().any(|file| file.starts_with(path));
            if is_news
                && !is_covered(path)
                && !had_code(path)
                && self.adopt(path, directories).is_ok()
            {
                self.refresh(inspector);
            }
        }
        for change in &changes {
            if let Err(error) = self.mirror.note_unlisted(change, &gone) {
                warn!(%error, "a deletion reaches the standbys only with its path's first copy");
            }
        }
    }

    /// Adopts the first of the `directories` that is fit, or else the file alone.
    fn adopt(&self, file: &Path, directories: Vec<PathBuf>) -> Result<(), Verdict> {
        let mut stores = self.stores.iter();
        if let Some((_, obstacle)) = stores.find(|(store, _)| file.starts_with(store)) {
            return Err(Verdict::Delayed(obstacle.clone()));
        }
        let is_in_release = release_link(file).is_some();
        let mut obstacle = None;
        for directory in directories.iter().filter(|_| !is_in_release) {
            let outcome = match self.store_in(directory) {
                Some(store) => Err(Obstacle::Holds(store.to_owned())),
                None => self.mirror.adopt_path(directory),
            };
            match outcome {
                Ok(()) => return Ok(()),
                Err(found) => obstacle = Some(found),
            }
        }
        let siblings = self
            .known
            .iter()
            .filter(|other| Some(other.root()) == file.parent() && !other.path().is_dir());
        let is_directory = file.symlink_metadata().is_ok_and(|found| found.is_dir());
        let outcome = if names::is_code(file) && directories.is_empty() {
            return Err(Verdict::Code);
        } else if is_in_release {
            Err(Obstacle::InRelease)
        } else if is_directory || siblings.count() >= SINGLE_FILES_MAX {
            Err(obstacle.unwrap_or(Obstacle::ManyFiles))
        } else {
            self.mirror.adopt_path(file)
        };
        outcome.map_err(Verdict::Delayed)
    }

    /// Finds the stores that the app has open, and the SQLite files of the server's other services.
    fn note_stores(&mut self, inspector: &Inspector, configured: &Scope) {
        for store in inspector.open_stores() {
            self.note_store(&store, Obstacle::OpenStore);
        }
        let mut inventory = inspector.inventory.lock();
        let of_app = &services::gated() | &configured.units;
        for (file, unit) in self.mirror.open_databases() {
            if of_app.contains(&unit) || log_index(&file).exists() {
                if self.stores.get(&file) == Some(&Obstacle::NotInWalMode) {
                    self.stores.remove(&file);
                    inventory.verdicts.remove(&file);
                }
            } else {
                self.note_store(&file, Obstacle::NotInWalMode);
            }
            inventory.note_file(&file, Evidence::Written { by: unit });
        }
    }

    fn note_store(&mut self, path: &Path, obstacle: Obstacle) {
        if self.stores.len() < STORES_MAX {
            self.stores.insert(path.to_owned(), obstacle);
        }
    }

    fn store_in(&self, directory: &Path) -> Option<&Path> {
        let mut stores = self.stores.keys().map(PathBuf::as_path);
        stores.find(|store| store.starts_with(directory))
    }

    /// Gives back the paths that are dismissed or gone, or that hold a store.
    fn release_unfit(&mut self, settings: &Config) {
        let dismissed = settings.dismissed_paths();
        let is_dismissed = |path: &Path| dismissed.iter().any(|above| path.starts_with(above));
        self.stores.retain(|store, _| !is_dismissed(store));
        let databases = self.mirror.adopted_databases();
        let mut missing = BTreeMap::new();
        for adopted in self.mirror.adopted() {
            let path = adopted.path();
            let mut is_gone = false;
            if matches!(if_present(path.symlink_metadata()), Ok(None)) {
                let since = self
                    .missing
                    .get(&path)
                    .copied()
                    .unwrap_or_else(Instant::now);
                is_gone = since.elapsed() > MISSING_TIME && self.mirror.reaches_all_nodes();
                missing.insert(path.clone(), since);
            }
            // The mirror could not take a database over from page replication without a gap.
            let has_pages = settings.replicates_sqlite_files()
                && databases.iter().any(|file| file.starts_with(&path));
            let has_store = self.store_in(&path).is_some() && !has_pages;
            if (is_gone || is_dismissed(&path) || has_store)
                && let Err(error) = self.mirror.release_path(&adopted)
            {
                warn!(%error, "cannot give an adopted path back to the mirror");
            }
        }
        self.missing = missing;
    }
}
