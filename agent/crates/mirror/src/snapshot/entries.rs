//! The entries of an index in memory.

use std::path::{Path, PathBuf};

use super::entry::Entry;

/// In the order of the paths, so a directory comes before its content. A tree would need twice the memory.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Entries(Vec<(Box<Path>, Entry)>);

/// Entries in any order.
#[derive(Default)]
pub(super) struct Unsorted(Vec<(Box<Path>, Entry)>);

impl Unsorted {
    pub(super) fn push(&mut self, path: PathBuf, entry: Entry) {
        self.0.push((path.into_boxed_path(), entry));
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn truncate(&mut self, len: usize) {
        self.0.truncate(len);
    }

    pub(super) fn retain(&mut self, keeps: impl Fn(&Path) -> bool) {
        self.0.retain(|(path, _)| keeps(path));
    }

    /// Keeps one entry for each path. It is fastest if they are in order already.
    pub(super) fn sorted(mut self) -> Entries {
        self.0.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        self.0.dedup_by(|one, other| one.0 == other.0);
        Entries(self.0)
    }
}

impl Entries {
    pub(super) fn get(&self, path: &Path) -> Option<&Entry> {
        let position = self.0.binary_search_by(|(own, _)| (**own).cmp(path));
        Some(&self.0[position.ok()?].1)
    }

    pub(super) fn contains(&self, path: &Path) -> bool {
        self.get(path).is_some()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Path, &Entry)> {
        self.0.iter().map(|(path, entry)| (&**path, entry))
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &Entry> {
        self.0.iter().map(|(_, entry)| entry)
    }

    /// The paths must be new.
    pub(super) fn extend(&mut self, entries: impl Iterator<Item = (PathBuf, Entry)>) {
        let mut all = Unsorted(std::mem::take(&mut self.0));
        entries.for_each(|(path, entry)| all.push(path, entry));
        *self = all.sorted();
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&Path, &mut Entry)> {
        self.0.iter_mut().map(|(path, entry)| (&**path, entry))
    }

    pub(super) fn retain(&mut self, mut keeps: impl FnMut(&Path, &Entry) -> bool) {
        self.0.retain(|(path, entry)| keeps(path, entry));
    }
}
