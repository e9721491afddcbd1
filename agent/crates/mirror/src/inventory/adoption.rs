//! The inventory's part in the adoption of written paths: which files await a decision, and which directories could hold them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use basic_os::host::files::PathFacts as _;
use basic_os::host::{listing, names};

use super::ledger::OPEN_MAX;
use super::{Evidence, Inventory, Obstacle, Unlisted};

/// Why a written file stays with the mirror.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Verdict {
    /// The app has updated itself, or has compiled something. A rollback must be able to take that back.
    Code,
    /// It is data, and a failover can lose its last changes.
    Delayed(Obstacle),
}

impl Inventory {
    /// The written files that are neither replicated nor dismissed, and have no verdict. The caller must decide them.
    pub(crate) fn undecided_files(&mut self) -> Vec<PathBuf> {
        let queued = std::mem::take(&mut self.written);
        let sightings = self
            .ledger
            .sightings()
            .filter(|sighting| matches!(sighting.evidence, Evidence::Written { .. }));
        let files = sightings.map(|sighting| &sighting.file).chain(&queued);
        let undecided = files.filter(|file| self.is_undecided(file));
        BTreeSet::from_iter(undecided)
            .into_iter()
            .cloned()
            .collect()
    }

    /// Returns whether the file needs a decision.
    pub(super) fn queue_decision(&mut self, file: &Path) -> bool {
        let is_due = self.adopts && !names::is_code(file) && self.is_undecided(file);
        if is_due && self.written.len() < OPEN_MAX {
            self.written.insert(file.to_owned());
        }
        is_due
    }

    /// Returns whether the change needs a decision. One in an adopted path may have come just before the adoption.
    pub(super) fn queue_unlisted(&mut self, change: Unlisted) -> bool {
        let path = &change.path;
        let is_due = self.adopts
            && (self.covered.is_adopted(path) || !self.covered.contains(path))
            && !self.is_dismissed(path);
        if is_due && self.unlisted.len() < OPEN_MAX {
            self.unlisted.insert(change);
        }
        is_due
    }

    /// The caller must decide these changes.
    pub(crate) fn take_unlisted(&mut self) -> BTreeSet<Unlisted> {
        std::mem::take(&mut self.unlisted)
    }

    /// Whether the next decision will look at this file.
    pub(super) fn awaits_decision(&self, file: &Path) -> bool {
        (self.written.contains(file) || self.ledger.place_around(file).is_some())
            && self.is_undecided(file)
    }

    /// Drops the queue on a node that decides nothing. Its files are outdated by the time it is the writer.
    pub(crate) fn forget_queued(&mut self) {
        self.written.clear();
        self.unlisted.clear();
    }

    /// Whether a written file that no path covers needs a decision.
    fn is_undecided(&self, file: &Path) -> bool {
        !self.verdicts.contains_key(file) && !self.is_dismissed(file) && super::may_exist(file)
    }

    pub(super) fn is_dismissed(&self, path: &Path) -> bool {
        self.dismissed.iter().any(|above| path.starts_with(above))
    }

    /// The directories around a file that could be replicated whole, the best one first.
    ///
    /// The best one is the topmost that the app's account has made, so that it has the app's next directories too. It is not
    /// above a cache or a log, for which responses would then wait.
    pub(crate) fn directories_for(&self, file: &Path) -> Vec<PathBuf> {
        let mut top = self.place_of(file);
        if !top.is_directory() || !self.may_replicate(&top) {
            return Vec::new();
        }
        let owner = |path: &Path| path.stat().map(|stat| stat.user).filter(|user| *user != 0);
        let is_scratch = |path: &PathBuf| {
            names::is_disposable_name(names::file_name(path)) || names::is_log(path)
        };
        while let Some(parent) = top.parent()
            && owner(parent).is_some()
            && owner(parent) == owner(&top)
            && !listing::entries(parent).iter().any(is_scratch)
            && self.may_replicate(parent)
        {
            top.pop();
        }
        let below = file.ancestors().take_while(|path| path.starts_with(&top));
        let mut directories =
            Vec::from_iter(below.filter(|path| path.is_directory()).map(Path::to_owned));
        directories.reverse();
        directories
    }
}
