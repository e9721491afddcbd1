//! Reads the writes that another cluster lacks.
//!
//! Each batch claims the ranges scanned so far, which makes a transfer resumable and keeps the receiver's vector
//! free of gaps. A claim may therefore cover a write whose successor follows in a later batch.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;

use super::{Batch, Filter};
use crate::model::{Delta, Dot, Origin, SeqRange, SeqSet, VersionVector};
use crate::storage::chunks::each_write;
use crate::storage::{self, Reader, Storage, StoreError, records, state};

/// A batch ends after this many index entries, included or not, and after this many writes.
const SCANNED_MAX: usize = 50_000;
const CHANGES_MAX: usize = 2000;

/// One connection's progress. After an error or a reconnection, begin a new one.
#[derive(Debug)]
pub struct Export {
    filter: Filter,
    /// What the receiver is known to have.
    remote: VersionVector,
    /// `remote`, plus the local ranges that were scanned.
    scanned: VersionVector,
    /// The rest of the current pass.
    pass: VecDeque<(Origin, SeqRange)>,
}

impl Export {
    /// For a receiver with the vector `remote`.
    pub fn new(filter: Filter, remote: VersionVector) -> Self {
        Self {
            filter,
            scanned: remote.clone(),
            remote,
            pass: VecDeque::new(),
        }
    }

    /// Records further writes that the receiver has, so that they are not sent.
    pub fn learn(&mut self, remote: &VersionVector) {
        self.remote.merge(remote);
        self.scanned.merge(remote);
    }

    /// Whether the batches so far hold everything that was stored when the last pass began.
    pub fn is_between_passes(&self) -> bool {
        self.pass.is_empty()
    }

    /// The next batch, of about `bytes_max` at most. It may be empty. `None` while a snapshot is being installed.
    pub fn next(
        &mut self,
        storage: &dyn Storage,
        bytes_max: usize,
    ) -> Result<Option<Batch>, StoreError> {
        storage::read_once(storage, |reader| self.read(reader, bytes_max))
    }

    fn read(&mut self, reader: &dyn Reader, bytes_max: usize) -> Result<Option<Batch>, StoreError> {
        let stability = storage::settlement(reader)?;
        if stability.fill.is_some() || stability.unindexed.is_some() {
            return Ok(None);
        }
        let local = state::vector(reader)?;
        if self.pass.is_empty() {
            self.pass = self.scanned.missing_from(&local).into();
        }
        let (mut batch, mut bytes, mut seen) = (Batch::default(), 0, 0);
        // The stored origins of the batch, each with its twin.
        let mut twins = BTreeMap::new();
        while let Some((origin, range)) = self.pass.pop_front() {
            let stopped = each_write(reader, origin, range, |seq, key| {
                if bytes >= bytes_max || seen >= SCANNED_MAX || batch.changes.len() >= CHANGES_MAX {
                    return Ok(ControlFlow::Break(()));
                }
                seen += 1;
                if let Some((change, twin)) = self.change(reader, Dot { origin, seq }, key)? {
                    twins.insert(change.dot().origin, (origin, twin));
                    batch.claim.insert(change.dot());
                    bytes += change.weight();
                    batch.changes.push(change);
                }
                Ok(ControlFlow::Continue(()))
            })?;
            let last = stopped.map_or(range.last, |seq| seq - 1);
            if let Some(done) = SeqRange::checked(range.first, last) {
                self.scanned.insert_range(origin, done);
            }
            if let Some(first) = stopped {
                self.pass.push_front((origin, SeqRange { first, ..range }));
                break;
            }
        }
        let none = SeqSet::default();
        for (alias, (origin, twin)) in twins {
            // A write that is known under both names is stored under only one, which may not have been scanned yet.
            let mut pending = SeqSet::default();
            let scanned = |origin| self.scanned.of(origin).unwrap_or(&none);
            for range in scanned(twin).missing_from(local.of(twin).unwrap_or(&none)) {
                pending.insert(range);
            }
            for range in pending.missing_from(scanned(origin)) {
                batch.claim.insert_range(alias, range);
            }
        }
        Ok(Some(batch))
    }

    /// The write under its alias and the twin of its stored origin, if the receiver needs it.
    fn change(
        &self,
        reader: &dyn Reader,
        dot: Dot,
        key: &[u8],
    ) -> Result<Option<(Delta, Origin)>, StoreError> {
        let key = records::decode_key(key)?;
        if !self.filter.covers(&key) {
            return Ok(None);
        }
        let twin = dot.twin(&key);
        if self.remote.contains(dot) || self.remote.contains(twin) {
            return Ok(None);
        }
        let write = state::entry(reader, &key)?.and_then(|held| held.document.into_write(dot));
        Ok(write.map(|mut write| {
            write.version.dot = if dot.origin.is_alias() { dot } else { twin };
            (Delta { key, write }, twin.origin)
        }))
    }
}
