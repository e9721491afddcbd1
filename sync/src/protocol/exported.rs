//! Writes whose deletion may have been forgotten: which they are, where they come back by a
//! backup, and what becomes of those that were kept aside.
//!
//! **Backups.** A write that this replica has had is not taken in again, whether it knows of
//! a deletion or has let go of it: its vector says so. A write of a replica that was given
//! up, dated up to the floor and never seen here, is what a returning node has to leave at
//! the door (`bootstrap.rs`), and is kept aside in the same way. It is not claimed either: others may
//! have had it in time, and then it comes from them. A replica that was never in the
//! roster belongs to another cluster, or to one that lost all its disks: nothing of it was
//! ever deleted here, so that its writes are merged as ever. While a snapshot is taken over
//! the vector claims nothing, so that nothing can be told apart: then nothing is restored.
//!
//! **Decisions.** People say of writes that were kept aside that they are to be made again,
//! as new writes which nothing forgotten has beaten, or forgotten. Both are one transaction
//! with the removal, so that a count is never added twice. Where nobody has such a write it is claimed
//! from then on, so that another restore does not bring it up again. What can fail: the collection
//! takes no such write, or somebody has decided meanwhile; then nothing is done.

use super::{
    AckTarget, Decide, Now, Operation, Output, Replica, WriteReceipt, WriteRefused, WriteRequest,
};
use crate::model::{Delta, Dot, VersionVector};
use crate::storage::{self, Reader, StoreError, Writer, state};

/// Writes that were kept aside which are read at once, and their bytes.
const PAGE: usize = 1000;
const PAGE_BYTES: usize = 1024 * 1024;

impl Replica {
    pub(super) fn decide(
        &mut self,
        now: Now,
        decision: Decide,
        writer: &mut dyn Writer,
    ) -> Result<(), StoreError> {
        let id = decision.id;
        let outcome = self.decided(now, decision, writer)?;
        self.replies.push(Output::Reply(id, outcome));
        Ok(())
    }

    fn decided(
        &mut self,
        now: Now,
        decision: Decide,
        writer: &mut dyn Writer,
    ) -> Result<Result<WriteReceipt, WriteRefused>, StoreError> {
        let Decide { id, numbers, write } = decision;
        let (mut operations, mut decided) = (Vec::new(), Vec::new());
        for number in &numbers {
            let Some(delta) = storage::exported_one(writer, *number)? else {
                return Ok(Err(WriteRefused::NotExported(*number)));
            };
            decided.push(delta.dot());
            // What has come from a peer since is here, or was beaten.
            if write && !self.vector.contains(delta.dot()) {
                operations.extend(again(now, delta, writer)?);
            }
        }
        let mut revisions = Vec::new();
        if !operations.is_empty() {
            let request = WriteRequest {
                id,
                operations,
                acks: AckTarget::Local,
                acks_timeout: std::time::Duration::ZERO,
            };
            match self.write_now(now, request, writer)? {
                Ok(written) => revisions = written,
                Err(refused) => return Ok(Err(refused)),
            }
        }
        for number in numbers {
            storage::forget_exported(writer, number)?;
            self.changed = true;
        }
        for dot in decided {
            if !self.vector.contains(dot) && self.is_nowhere(dot) {
                self.note(dot);
            }
        }
        Ok(Ok(WriteReceipt {
            revisions,
            acks: 0,
            complete: true,
        }))
    }

    /// Whether nobody can tell if a write of a backup was deleted since.
    pub(super) fn is_doubtful(&self, change: &Delta) -> bool {
        let version = change.write.version;
        version.clock <= self.settled.floor
            && self.settled.is_fenced(version.dot.origin.replica)
            && !self.vector.contains(version.dot)
    }

    /// Whether all others are here and say that they lack a write.
    fn is_nowhere(&self, dot: Dot) -> bool {
        let own = self.header.origin.replica;
        let lacks = |replica| {
            let mut peers = self.peers.values().filter(|known| known.linked);
            let known = peers.find(|known| {
                let stood = known.stood.as_ref();
                stood.is_some_and(|stood| stood.replica == replica)
            });
            let vector = known.and_then(|known| known.vector.as_ref());
            vector.is_some_and(|vector| !vector.contains(dot))
        };
        let mut others = self.settled.members().map(|line| line.replica);
        others.all(|replica| replica == own || lacks(replica))
    }

    /// Keeps a doubtful write of a backup aside, unless it is there already; whether it was not.
    pub(super) fn keep_aside(
        &mut self,
        change: Delta,
        writer: &mut dyn Writer,
    ) -> Result<bool, StoreError> {
        let dot = change.dot();
        if self.aside(writer)?.contains(dot) {
            return Ok(false);
        }
        storage::export(writer, change)?;
        self.aside(writer)?.insert(dot);
        self.changed = true;
        Ok(true)
    }

    /// What a backup claims, but for what of it was kept aside.
    pub(super) fn claimed_by_backup(
        &mut self,
        claim: &VersionVector,
        reader: &dyn Reader,
    ) -> Result<VersionVector, StoreError> {
        let mut claimed = VersionVector::default();
        for (origin, range) in self.aside(reader)?.missing_from(claim) {
            claimed.insert_range(origin, range);
        }
        Ok(claimed)
    }

    /// The writes that are kept aside, read once.
    fn aside(&mut self, reader: &dyn Reader) -> Result<&mut VersionVector, StoreError> {
        if self.aside.is_none() {
            self.aside = Some(all_aside(reader)?);
        }
        Ok(self.aside.get_or_insert_default())
    }

    /// Whether a write of a backup was here, and its document was deleted since.
    pub(super) fn is_deleted_since(
        &self,
        now: Now,
        change: &Delta,
        reader: &dyn Reader,
    ) -> Result<bool, StoreError> {
        let says_something = change.write.parts.iter().any(|part| part.value.is_some());
        if !says_something || !self.vector.contains(change.dot()) {
            return Ok(false);
        }
        let entry = state::entry(reader, &change.key)?;
        Ok(entry.is_none_or(|entry| entry.document.is_tombstone(now.wall_ms)))
    }
}

/// The writes that are kept aside.
fn all_aside(reader: &dyn Reader) -> Result<VersionVector, StoreError> {
    let (mut aside, mut next) = (VersionVector::default(), 0);
    loop {
        let (page, more) = storage::exported_page(reader, next, PAGE, PAGE_BYTES)?;
        for one in &page {
            aside.insert(one.delta.dot());
            next = one.number + 1;
        }
        if !more {
            return Ok(aside);
        }
    }
}

/// The operation that makes a write again; none where it has nothing to do any more.
fn again(now: Now, delta: Delta, reader: &dyn Reader) -> Result<Option<Operation>, StoreError> {
    let Delta { key, write } = delta;
    let entry = state::entry(reader, &key)?.unwrap_or_default();
    let again = entry.document.again(&write, now.wall_ms);
    Ok(again.map(|again| Operation {
        ttl: again.ttl,
        ..Operation::new(key, again.action)
    }))
}

#[cfg(test)]
mod tests;
