//! Notices a database that was restored from an older copy, so that peers do not undo the restore.
//!
//! A file in the data directory records how far the database has come. A database that later holds
//! less has either lost its last commits in a crash, and catches up, or has been restored.
//!
//! It was restored if its `state` table was recreated, if it lacks a commit that is over 10 s old, or if it is
//! SQLite. It then refuses a delta with the missing commits, and joins again.
//!
//! The file, `progress.json`, has the `lineage`, the `incarnation` of the `state` table, and the vectors
//! `latest`, `flushed` and `undone`.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use basic_database_types::{Code, Error};
use basic_os::atomic::replace_unsynced;
use serde::{Deserialize, Serialize};

use super::{Head, Replica};
use crate::error::Result;
use crate::vector::Vector;

/// A crash does not lose a commit of this age, even on a server that flushes its log lazily.
const FLUSH_DELAY: Duration = Duration::from_secs(10);
const SAVE_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Progress {
    saved: Saved,
    /// When the file was last written.
    saved_at: Option<Instant>,
    /// The next `flushed`, and when it was the vector.
    checkpoint: Option<(Instant, Vector)>,
}

/// The content of `progress.json`.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Saved {
    lineage: Option<(u64, u64)>,
    /// See [`crate::engine::Engine::incarnation`].
    incarnation: Option<String>,
    latest: Vector,
    /// The vector of at least [`FLUSH_DELAY`] ago.
    flushed: Vector,
    /// What the database had before it was restored.
    undone: Vector,
}

impl Replica {
    /// Compares the database with the file. Without a readable file, it counts as a new copy.
    pub(super) fn load_progress(&mut self) -> Result<()> {
        let Some(lineage) = self.head.lineage else {
            return Ok(());
        };
        let file = std::fs::read(self.progress_path()).unwrap_or_default();
        let mut saved: Saved = serde_json::from_slice(&file).unwrap_or_default();
        if saved.lineage == Some(lineage.id) {
            let may_have_crashed =
                saved.incarnation.is_some() && saved.incarnation == self.db.incarnation()?;
            saved.undone.join(if may_have_crashed {
                &saved.flushed
            } else {
                &saved.latest
            });
            saved.flushed.meet(&self.head.vector);
            self.progress.saved = saved;
        }
        Ok(())
    }

    /// Updates the file, unless that was done a moment ago and `force` is not set.
    pub(crate) fn save_progress(&mut self, now: Instant, force: bool) -> Result<()> {
        let (progress, lineage) = (
            &mut self.progress,
            self.head.lineage.map(|lineage| lineage.id),
        );
        if lineage.is_none()
            || (!force && progress.saved_at.is_some_and(|at| now < at + SAVE_INTERVAL))
        {
            return Ok(());
        }
        let mut new = Saved {
            lineage,
            latest: self.head.vector.clone(),
            ..progress.saved.clone()
        };
        if new.latest.covers(&new.undone) {
            new.undone = Vector::default();
        }
        if let Some((_, vector)) = progress
            .checkpoint
            .take_if(|(at, _)| now > *at + FLUSH_DELAY)
        {
            new.flushed = vector;
        }
        progress
            .checkpoint
            .get_or_insert_with(|| (now, new.latest.clone()));
        if progress.saved_at.is_none() {
            new.incarnation = self.db.incarnation()?;
        } else if new == progress.saved {
            return Ok(());
        }
        progress.saved_at = Some(now);
        let path = self.progress_path();
        replace_unsynced(
            &path,
            &path.with_extension("new"),
            &serde_json::to_vec(&new)?,
        )?;
        self.progress.saved = new;
        Ok(())
    }

    /// Fails if a peer's delta would repeat changes that a restore has undone.
    pub(super) fn check_not_restored(&self, theirs: &Head) -> Result<()> {
        let own = &self.head.vector;
        let mut undone = self
            .progress
            .saved
            .undone
            .dots()
            .filter(|dot| !own.contains(*dot));
        if undone.any(|dot| theirs.vector.of(dot.origin) > own.of(dot.origin)) {
            return Err(Error::new(
                Code::DifferentRows,
                "the database was restored from an older copy",
            ));
        }
        Ok(())
    }

    fn progress_path(&self) -> PathBuf {
        self.config.directory.join("progress.json")
    }
}
