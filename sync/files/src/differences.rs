//! The paths in which a directory differs from its index when the agent starts.
//!
//! The start looks for signs of a rollback, then for changes, and then for deletions. Usually nearly every path is as it
//! was recorded, so one listing finds the few that those steps must look at.

use std::collections::BTreeMap;
use std::io;

use crate::entry::{Content, Key};
use crate::index::Record;
use crate::tree::Tree;

/// With more differences than this, each step goes through all paths.
const DIFFERENCES_MAX: usize = 50_000;

/// The default is that any path may differ.
#[derive(Default)]
pub(crate) struct Differences {
    /// Each path, and whether the listing has found it.
    paths: Option<BTreeMap<Key, bool>>,
    /// The latest modification time among the files that are as recorded.
    pub(crate) newest_intact: Option<i64>,
}

impl Differences {
    /// Also watches the directories, so that any later change causes an event.
    pub(crate) fn find(tree: &Tree) -> io::Result<Self> {
        if tree.index().summary.files == 0 {
            return Ok(Self::default());
        }
        let mut paths = BTreeMap::new();
        let mut intact = Vec::new();
        let mut newest_intact = None;
        let mut note = |key: &[u8], is_found| {
            if paths.len() < DIFFERENCES_MAX {
                paths.entry(key.to_vec()).or_insert(is_found);
            }
        };
        tree.walk(b"", |key, stat| {
            let record = tree.index().get(key);
            match record {
                Ok(Some(record)) if record.stat == Some(stat) && !record.is_owed => {
                    intact.push(record.position);
                    if record.entry.content.has_data() {
                        newest_intact = newest_intact.max(Some(record.entry.modified));
                    }
                }
                _ => note(key, true),
            }
        })?;
        intact.sort_unstable();
        tree.each_below(b"", |key, record| {
            if record.entry.content != Content::Deleted
                && intact.binary_search(&record.position).is_err()
            {
                note(key, false);
            }
            Ok(())
        })?;
        Ok(Self {
            paths: (paths.len() < DIFFERENCES_MAX).then_some(paths),
            newest_intact,
        })
    }

    /// Visits the existing paths that are not as recorded, each after its parent.
    pub(crate) fn each_changed(&self, tree: &Tree, mut visit: impl FnMut(&[u8])) -> io::Result<()> {
        let Some(paths) = &self.paths else {
            return tree.walk(b"", |key, stat| {
                if !tree.is_recorded(key, stat) {
                    visit(key);
                }
            });
        };
        for (key, _) in paths.iter().filter(|(_, is_found)| **is_found) {
            tree.pace()?;
            visit(key);
        }
        Ok(())
    }

    /// Visits the records whose paths may differ, each before its parent.
    pub(crate) fn each_record(
        &self,
        tree: &Tree,
        mut visit: impl FnMut(&[u8], Record) -> io::Result<()>,
    ) -> io::Result<()> {
        let Some(paths) = &self.paths else {
            return tree.each_below(b"", visit);
        };
        for key in paths.keys().rev() {
            tree.pace()?;
            let record = tree.index().get(key)?;
            record.map_or(Ok(()), |record| visit(key, record))?;
        }
        Ok(())
    }
}
