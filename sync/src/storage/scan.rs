//! Reads the writes that another replica lacks, in bounded batchs, under concurrent writes.
//!
//! Pulls and backups are built on this scan. Given the receiver's vector, it yields live writes and
//! finally a **claim**: the vector that the receiver may then adopt. The claim accounts for
//! superseded writes, which no longer exist to be sent.
//!
//! The claim must not be premature: a superseded write counts as received only if a successor was.
//! A concurrent write may supersede an unread one, and its own dot may already have been passed.
//! The scan therefore runs in passes. Each covers the dots that the receiver lacks from a *goal*,
//! the vector at the start of the pass. If the vector still equals the goal at the end, the goal
//! can be claimed. Otherwise another pass covers the new writes; passes shrink as long as reading
//! outpaces writing. By induction on the chain of successors, every claimed write or a successor of
//! it was read.
//!
//! After a store error, the same batch can be requested again.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use super::{Reader, StoreError, state};
use crate::model::{Delta, Key, Origin, SeqRange, VersionVector};

/// The state of a scan.
#[derive(Clone, Debug)]
pub(crate) struct Scan {
    /// The receiver's vector, merged with the goals of completed passes.
    base: VersionVector,
    /// The store's vector when this pass began.
    goal: VersionVector,
    /// The ranges still to be read in this pass.
    todo: VecDeque<(Origin, SeqRange)>,
    passes: u32,
}

/// Limits of a batch. It ends when either is reached, and may slightly exceed `bytes`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    /// The total size of the included writes.
    pub(crate) bytes: usize,
    /// The number of writes read, including those filtered out.
    pub(crate) writes: usize,
}

/// One batch of a scan.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct ScanBatch {
    /// Writes that the receiver lacks.
    pub(crate) changes: Vec<Delta>,
    /// Set on the last batch: the vector that the receiver may adopt after applying all batches.
    pub(crate) claim: Option<VersionVector>,
}

impl Scan {
    /// Starts a scan for the writes that `other` lacks. `own` is the store's vector.
    pub(crate) fn begin(other: VersionVector, own: &VersionVector) -> Self {
        let todo = other.missing_from(own).into();
        Self {
            base: other,
            goal: own.clone(),
            todo,
            passes: 1,
        }
    }

    /// The number of passes started.
    pub(crate) fn passes(&self) -> u32 {
        self.passes
    }

    /// Reads the next batch, keeping only writes to keys that satisfy `is_wanted`. `own` returns
    /// the store's vector as `reader` sees it, and is called only at the end of a pass.
    ///
    /// # Errors
    /// [`StoreError`].
    pub(crate) fn next(
        &mut self,
        reader: &dyn Reader,
        own: &dyn Fn(&dyn Reader) -> Result<VersionVector, StoreError>,
        bounds: Bounds,
        is_wanted: &dyn Fn(&Key) -> bool,
    ) -> Result<ScanBatch, StoreError> {
        let mut portion = ScanBatch::default();
        let (mut bytes, mut writes) = (0, 0);
        loop {
            let Some(&(origin, range)) = self.todo.front() else {
                let own = own(reader)?;
                if self.goal == own {
                    portion.claim = Some(own);
                    return Ok(portion);
                }
                self.base.merge(&self.goal);
                self.todo = self.base.missing_from(&own).into();
                self.goal = own;
                self.passes = self.passes.saturating_add(1);
                continue;
            };
            let mut stopped_at = None;
            state::live_writes(reader, origin, range, &mut |seq, change| {
                writes += 1;
                if is_wanted(&change.key) {
                    bytes += change.weight();
                    portion.changes.push(change);
                }
                if bytes >= bounds.bytes || writes >= bounds.writes {
                    stopped_at = Some(seq);
                    return ControlFlow::Break(());
                }
                ControlFlow::Continue(())
            })?;
            self.todo.pop_front();
            if let Some(seq) = stopped_at {
                if seq < range.last {
                    let first = seq + 1;
                    let last = range.last;
                    self.todo.push_front((origin, SeqRange { first, last }));
                }
                return Ok(portion);
            }
        }
    }
}
