//! Quarantined writes, whose tombstones may have been garbage-collected: detecting them during a
//! restore, and resolving them.
//!
//! **Backups.** A write in this replica's vector is never applied again, whether or not its
//! tombstone still exists. An unseen write from a fenced replica, at or below the low watermark, is
//! quarantined as it would be on a returning node (`bootstrap.rs`). It is not claimed, so it can
//! still arrive from peers that received it in time. A replica that was never in the roster belongs
//! to another cluster, or to one that lost all its disks. None of its writes were deleted here, so
//! they merge as usual. During bootstrap the vector claims nothing and cannot distinguish these
//! cases, so restores are refused.
//!
//! **Resolution.** An operator either discards a quarantined write or reapplies it as a new write,
//! which no collected tombstone supersedes. Either happens in the same transaction as its removal,
//! so a counter is never incremented twice. If no replica has the write, it is then claimed, so
//! another restore does not bring it back. Nothing changes if the collection rejects the write or
//! it was already resolved.

use super::{
    AckTarget, Decide, Now, Operation, Output, Replica, WriteReceipt, WriteRefused, WriteRequest,
};
use crate::model::{Delta, Dot, VersionVector};
use crate::storage::{self, Reader, StoreError, Writer, state};

/// Page size for reading quarantined writes, by count and by bytes.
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
            // A write that has since arrived from a peer is already applied or superseded.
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
            if !self.vector.contains(dot) && self.is_missing_everywhere(dot) {
                self.add_to_vector(dot);
            }
        }
        Ok(Ok(WriteReceipt {
            revisions,
            acks: 0,
            complete: true,
        }))
    }

    /// Whether a write from a backup may have been deleted by a tombstone that was since garbage-collected.
    pub(super) fn is_doubtful(&self, change: &Delta) -> bool {
        let version = change.write.version;
        version.clock <= self.settled.floor
            && !version.dot.origin.is_alias()
            && self.settled.was_fenced(version.dot.origin.replica)
            && !self.vector.contains(version.dot)
    }

    /// Whether every other member is connected and reports that it lacks the write.
    fn is_missing_everywhere(&self, dot: Dot) -> bool {
        let own = self.header.origin.replica;
        let lacks = |replica| {
            let mut peers = self.peers.values().filter(|known| known.linked);
            let known = peers.find(|known| {
                let last_status = known.last_status.as_ref();
                last_status.is_some_and(|last_status| last_status.replica == replica)
            });
            let vector = known.and_then(|known| known.vector.as_ref());
            vector.is_some_and(|vector| !vector.contains(dot))
        };
        let mut others = self.settled.members().map(|line| line.replica);
        others.all(|replica| replica == own || lacks(replica))
    }

    /// Quarantines a doubtful write from a backup. Returns `false` if it was already quarantined.
    pub(super) fn quarantine(
        &mut self,
        change: Delta,
        writer: &mut dyn Writer,
    ) -> Result<bool, StoreError> {
        let dot = change.dot();
        if self.quarantined(writer)?.contains(dot) {
            return Ok(false);
        }
        storage::export(writer, change)?;
        self.quarantined(writer)?.insert(dot);
        self.changed = true;
        Ok(true)
    }

    /// A backup's claim without the quarantined writes.
    pub(super) fn claimed_by_backup(
        &mut self,
        claim: &VersionVector,
        reader: &dyn Reader,
    ) -> Result<VersionVector, StoreError> {
        let mut claimed = VersionVector::default();
        for (origin, range) in self.quarantined(reader)?.missing_from(claim) {
            claimed.insert_range(origin, range);
        }
        Ok(claimed)
    }

    /// The dots of the quarantined writes, loaded on first use.
    fn quarantined(&mut self, reader: &dyn Reader) -> Result<&mut VersionVector, StoreError> {
        if self.quarantined.is_none() {
            self.quarantined = Some(read_quarantined(reader)?);
        }
        Ok(self.quarantined.get_or_insert_default())
    }

    /// Whether a write from a backup was already applied here, and its document has since been deleted.
    pub(super) fn is_deleted_since(
        &self,
        now: Now,
        change: &Delta,
        reader: &dyn Reader,
    ) -> Result<bool, StoreError> {
        let has_content = change.write.parts.iter().any(|part| part.value.is_some());
        if !has_content || !self.vector.contains(change.dot()) {
            return Ok(false);
        }
        let entry = state::entry(reader, &change.key)?;
        Ok(entry.is_none_or(|entry| entry.document.is_tombstone(now.wall_ms)))
    }
}

/// Reads the dots of all quarantined writes.
fn read_quarantined(reader: &dyn Reader) -> Result<VersionVector, StoreError> {
    let (mut quarantined, mut next) = (VersionVector::default(), 0);
    loop {
        let (page, more) = storage::exported_page(reader, next, PAGE, PAGE_BYTES)?;
        for one in &page {
            quarantined.insert(one.delta.dot());
            next = one.number + 1;
        }
        if !more {
            return Ok(quarantined);
        }
    }
}

/// The operation that reapplies a write; `None` if the write is obsolete.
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
