//! Keeps the history in the store, and deletes the objects and the saved files that it no longer needs.

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use basic_os::atomic;
use basic_os::paths::if_present;

use super::{Head, Index, State};
use crate::disk;
use crate::error::{Result, about};
use crate::store::{Blob, Digest, Store, children, remove};

/// The name of a directory in `saved` has this extension until an operator has dealt with it.
pub(super) const CONFLICT: &str = "conflict";
/// An object that no snapshot uses may belong to one that is still arriving.
const UNUSED_AGE_MAX: Duration = Duration::from_secs(3600);
const SAVED_AGE_MAX: Duration = Duration::from_secs(30 * 86_400);
/// Smaller objects are not worth reading all indexes after each snapshot.
const LARGE_BYTES: u64 = 1 << 20;

impl Store {
    pub(crate) fn state(&self) -> Result<State> {
        let path = self.directory().join("state.json");
        let json = if_present(fs::read(&path)).map_err(about(&path))?;
        json.map_or_else(
            || Ok(State::default()),
            |json| serde_json::from_slice(&json).map_err(about(&path)),
        )
    }

    pub(crate) fn set_state(&self, state: &State) -> Result<()> {
        let path = self.directory().join("state.json");
        atomic::replace(&path, &serde_json::to_vec(state).map_err(about(&path))?)
            .map_err(about(&path))
    }

    /// Records that the host has this snapshot now. One that makes the hosts equal also settles the earlier conflicts.
    pub(crate) fn advance(&self, mut state: State, head: Head) -> Result<()> {
        for path in self
            .conflicts()?
            .iter()
            .filter(|_| state.is_equalized_by(&head))
        {
            fs::rename(path, path.with_extension("")).map_err(about(path))?;
        }
        let mut dropped = state.history.clone();
        state.push(head);
        self.set_state(&state)?;
        dropped.retain(|head| !state.history.contains(head));
        // While there is room, a slow standby or backup may go on reading a dropped snapshot.
        let released = disk::is_filling(self.directory()).and_then(|is_filling| {
            if is_filling {
                self.release(&dropped, &state.history)
            } else {
                Ok(())
            }
        });
        if let Err(error) = released {
            tracing::warn!(%error, "cannot delete the mirror's old files");
        }
        Ok(())
    }

    /// Deletes the large objects that only the dropped snapshots use, whatever their age.
    pub(super) fn release(&self, dropped: &[Head], kept: &[Head]) -> Result<()> {
        let mut unused: Vec<Blob> = Vec::new();
        for head in dropped {
            unused.extend(Index::blobs_of(self, head.index)?);
        }
        unused.retain(|blob| blob.size >= LARGE_BYTES);
        for head in kept {
            if !unused.is_empty() && self.has(head.index)? {
                let used = Index::blobs_of(self, head.index)?;
                unused.retain(|blob| !used.contains(blob));
            }
        }
        for blob in unused {
            let path = self.path(blob.digest);
            if_present(fs::remove_file(&path)).map_err(about(&path))?;
        }
        Ok(())
    }

    /// The directories of saved files that no operator has asked to replace.
    pub(crate) fn conflicts(&self) -> Result<Vec<PathBuf>> {
        let mut saved = children(&self.directory().join("saved"))?;
        saved.retain(|path| path.extension().is_some_and(|own| own == CONFLICT));
        saved.sort();
        Ok(saved)
    }

    /// Deletes what no snapshot of the history uses, and old saved files.
    pub(crate) fn collect_garbage(&self) -> Result<()> {
        let state = self.state()?;
        let mut used = HashSet::new();
        for head in state.history.iter().chain(&state.pending) {
            if used.insert(head.index.digest) && self.has(head.index)? {
                used.extend(
                    Index::blobs_of(self, head.index)?
                        .iter()
                        .map(|blob| blob.digest),
                );
            }
        }
        let is_used = |path: &Path| {
            let name = basic_os::host::names::file_name(path);
            name.ends_with(CONFLICT)
                || Digest::try_from(name.to_owned()).is_ok_and(|digest| used.contains(&digest))
        };
        let of_objects = children(&self.directory().join("objects"))?
            .into_iter()
            .chain([self.directory().join("incoming")]);
        for (directory, age_max) in of_objects
            .map(|path| (path, UNUSED_AGE_MAX))
            .chain([(self.directory().join("saved"), SAVED_AGE_MAX)])
        {
            for path in children(&directory)?.iter().filter(|path| !is_used(path)) {
                let modified = if_present(path.metadata().and_then(|found| found.modified()))
                    .map_err(about(path))?;
                if modified.is_some_and(|time| time.elapsed().is_ok_and(|age| age > age_max)) {
                    remove(path)?;
                }
            }
        }
        Ok(())
    }
}
