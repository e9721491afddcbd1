//! Client writes are validated, planned, merged into the store, pushed, and acknowledged once
//! enough peers have them.
//!
//! A write is atomic but shares its transaction with other writes. All its operations are therefore
//! planned first, each on the result of the previous ones. Nothing is stored until all are known to
//! be valid.
//!
//! **A write is newer than everything its key holds locally.** Its timestamp comes from this
//! replica's clock, or is one tick after the document's if the clock has not adopted that
//! (`ahead.rs`).

use std::collections::BTreeMap;
use std::time::Duration;

use super::{
    AckTarget, Condition, Config, Message, Now, Operation, Output, Policy, Replica, WriteReceipt,
    WriteRefused, WriteRequest,
};
use crate::model::document::{
    Action, Context, Document, Part, PartWrite, PlanError, Revision, Write, plan,
};
use crate::model::{Delta, Dot, HybridClock, Key, Seq, Timestamp, Version};
use crate::storage::records::EntryRecord;
use crate::storage::state::{self, Merging};
use crate::storage::{Reader, StoreError, Writer};

/// Allowance in bytes for the overhead of parts, on top of the document's own size.
const PARTS_BYTES_MAX: usize = 1024 * 1024;

/// Why a document can no longer be written.
const LAST_DATE: &str = "the document has the maximum timestamp, caused by a broken clock or a faulty node, so no write can be newer; write under another key";

/// A validated operation.
struct Planned {
    delta: Delta,
    /// The merge result, unless an earlier operation of the same write changes the key.
    merging: Option<Merging>,
    revision: Revision,
}

/// The state of planning one write's operations.
struct Plan<'p> {
    config: &'p Config,
    reader: &'p dyn Reader,
    wall_ms: u64,
    clock: HybridClock,
    /// New writes must have a timestamp above this low watermark.
    floor: Timestamp,
    /// The last dot assigned.
    dot: Dot,
    /// The documents as the operations so far have left them.
    changed: BTreeMap<Key, Document>,
    planned: Vec<Planned>,
    weight: usize,
}

impl Replica {
    pub(super) fn write(
        &mut self,
        now: Now,
        request: WriteRequest,
        writer: &mut dyn Writer,
    ) -> Result<(), StoreError> {
        let id = request.id;
        let (acks, acks_timeout) = (request.acks, request.acks_timeout);
        let revisions = match self.write_now(now, request, writer)? {
            Ok(revisions) => revisions,
            Err(refused) => {
                self.replies.push(Output::Reply(id, Err(refused)));
                return Ok(());
            }
        };
        let needed = match acks {
            AckTarget::Local => 0,
            AckTarget::Peers(count) => count,
            AckTarget::All => self.peers.values().filter(|peer| peer.member).count(),
        };
        let dot = Dot {
            origin: self.header.origin,
            seq: self.written(),
        };
        let deadline = now.elapsed.saturating_add(acks_timeout);
        if needed == 0 {
            let receipt = WriteReceipt {
                revisions,
                acks: 0,
                complete: true,
            };
            self.replies.push(Output::Reply(id, Ok(receipt)));
        } else {
            self.waiting.push(id, revisions, dot, needed, deadline);
        }
        Ok(())
    }

    /// Stores a write without replying. Returns the resulting revisions, or the reason for refusing it.
    pub(super) fn write_now(
        &mut self,
        now: Now,
        request: WriteRequest,
        writer: &mut dyn Writer,
    ) -> Result<Result<Vec<Revision>, WriteRefused>, StoreError> {
        let (planned, clock) = match self.plan(now, request, writer)? {
            Ok(planned) => planned,
            Err(refused) => return Ok(Err(refused)),
        };
        self.clock = clock;
        let mut revisions = Vec::with_capacity(planned.len());
        self.write_times.record(self.written() + 1, now.elapsed);
        for one in planned {
            revisions.push(one.revision);
            self.put(now, one, writer)?;
            self.counters.written += 1;
        }
        Ok(Ok(revisions))
    }

    /// Plans a write. Returns its operations and the advanced clock, or the reason for refusing it.
    fn plan(
        &mut self,
        now: Now,
        request: WriteRequest,
        reader: &dyn Reader,
    ) -> Result<Result<(Vec<Planned>, HybridClock), WriteRefused>, StoreError> {
        if let Err(refused) = self.check(&request) {
            return Ok(Err(refused));
        }
        if self.header.origin == self.opened_under {
            self.begin_epoch(now);
        }
        let mut plan = Plan {
            config: &self.config,
            reader,
            wall_ms: now.wall_ms,
            clock: self.clock,
            floor: self.watermark_for_writes(now),
            dot: Dot {
                origin: self.header.origin,
                seq: self.written(),
            },
            changed: BTreeMap::new(),
            planned: Vec::with_capacity(request.operations.len()),
            weight: 0,
        };
        let single = request.operations.len() == 1;
        for (index, operation) in request.operations.into_iter().enumerate() {
            match plan.operation(operation, single)? {
                Ok(()) => {}
                Err(refused) if single => return Ok(Err(refused)),
                Err(refused) => return Ok(Err(refused.of_operation(index))),
            }
        }
        Ok(Ok((plan.planned, plan.clock)))
    }

    /// Stores one operation under the next sequence number of this replica's origin.
    fn put(
        &mut self,
        now: Now,
        planned: Planned,
        writer: &mut dyn Writer,
    ) -> Result<(), StoreError> {
        let Planned { delta, merging, .. } = planned;
        self.put_delta(now, delta, merging, writer)
    }

    /// Permanently deletes an expired document.
    pub(super) fn delete_expired(
        &mut self,
        now: Now,
        key: Key,
        clock: Timestamp,
        parts: Vec<PartWrite>,
        writer: &mut dyn Writer,
    ) -> Result<(), StoreError> {
        if self.header.origin == self.opened_under {
            self.begin_epoch(now);
        }
        let dot = Dot {
            origin: self.header.origin,
            seq: self.written() + 1,
        };
        let version = Version { clock, dot };
        let write = Write { version, parts };
        self.write_times.record(dot.seq, now.elapsed);
        self.counters.buried += 1;
        self.put_delta(now, Delta { key, write }, None, writer)
    }

    fn put_delta(
        &mut self,
        now: Now,
        delta: Delta,
        merging: Option<Merging>,
        writer: &mut dyn Writer,
    ) -> Result<(), StoreError> {
        let merging = match merging {
            Some(merging) => merging,
            None => Merging::of(state::entry(writer, &delta.key)?, &delta.write),
        };
        let version = delta.write.version;
        let stored = self.store(now, writer, &delta.key, version.dot, merging)?;
        if let Some(stored) = stored {
            self.record_stored(delta.key.clone(), stored);
        }
        self.add_to_vector(version.dot);
        self.pushes.push(delta);
        Ok(())
    }

    /// Performs the checks that need no access to the store.
    fn check(&self, request: &WriteRequest) -> Result<(), WriteRefused> {
        let operations = &request.operations;
        let most = self.config.operations_max;
        if operations.is_empty() {
            return Err(WriteRefused::Empty);
        }
        if operations.len() > most {
            return Err(WriteRefused::TooManyOperations {
                count: operations.len(),
                most,
            });
        }
        for (index, Operation { key, action, .. }) in operations.iter().enumerate() {
            if let Action::Put(body) | Action::Patch(body) = action {
                let most = self.config.policies.of(key.collection()).document_bytes_max;
                let bytes = body.len();
                if bytes > most {
                    let refused = WriteRefused::DocumentTooLarge { bytes, most };
                    return Err(match operations.len() {
                        1 => refused,
                        _ => refused.of_operation(index),
                    });
                }
            }
        }
        let bytes = operations.iter().map(Operation::weight).sum();
        let most = self.config.write_bytes_max;
        if bytes > most {
            return Err(WriteRefused::TooLarge { bytes, most });
        }
        if request.acks != AckTarget::Local && self.waiting.len() >= self.config.waiting_max {
            return Err(WriteRefused::TooManyWaiting);
        }
        Ok(())
    }

    /// Adds a write to the version vector.
    pub(super) fn add_to_vector(&mut self, dot: Dot) {
        self.vector.insert(dot);
        self.dirty.insert(dot.origin);
        self.changed = true;
    }

    /// Builds the pushes for this transaction's local writes.
    pub(super) fn push_out(&mut self) {
        let mut changes = Vec::new();
        let mut bytes = 0;
        for change in std::mem::take(&mut self.pushes) {
            bytes += change.weight();
            changes.push(change);
            if bytes >= self.config.push_bytes {
                let changes = std::mem::take(&mut changes);
                self.early
                    .push(Output::Broadcast(Message::Push { changes }));
                bytes = 0;
            }
        }
        if !changes.is_empty() {
            self.early
                .push(Output::Broadcast(Message::Push { changes }));
        }
    }

    pub(super) fn on_durable(&mut self, elapsed: Duration) {
        if self.waiting.len() > 0 {
            let members = self.peers.values().filter(|peer| peer.member);
            let acked: Vec<Seq> = members.map(|peer| peer.acked).collect();
            self.waiting.on_durable(elapsed, &acked, &mut self.replies);
        }
    }
}

impl Plan<'_> {
    /// Plans one operation. If it is the write's `single` operation, its result is not kept for later ones.
    fn operation(
        &mut self,
        operation: Operation,
        single: bool,
    ) -> Result<Result<(), WriteRefused>, StoreError> {
        let config = self.config;
        let policy = config.policies.of(operation.key.collection());
        let changed = self.changed.get(&operation.key).cloned();
        let first = changed.is_none();
        let before = match changed {
            // The feed position is not known yet. The entry is read again when the operation is stored.
            Some(document) => Some(EntryRecord {
                document,
                position: 0,
                expired: false,
            }),
            None => state::entry(self.reader, &operation.key)?,
        };
        let nothing = Document::default();
        let document = before.as_ref().map_or(&nothing, |before| &before.document);
        let dot = Dot {
            seq: self.dot.seq + 1,
            ..self.dot
        };
        let ticked = self.clock.tick(self.wall_ms, config.clock_ahead_max_ms);
        let ticked = ticked.max(self.floor.successor());
        let Some(clock) = date(ticked, document) else {
            return Ok(Err(WriteRefused::Conflict(LAST_DATE.to_owned())));
        };
        self.clock
            .observe(clock, self.wall_ms, config.clock_ahead_max_ms);
        let version = Version { clock, dot };
        let write = match planned_write(&operation, policy, document, version, ticked) {
            Ok(write) => write,
            Err(refused) => return Ok(Err(refused)),
        };
        let merging = Merging::of(before, &write);
        let delta = Delta {
            key: operation.key,
            write,
        };
        if let Err(refused) = self.weigh(&delta, policy, &merging.document) {
            return Ok(Err(refused));
        }
        let Some(revision) = merging.document.revision_at(&delta.key) else {
            return Ok(Err(WriteRefused::Empty));
        };
        self.dot = version.dot;
        if !single {
            let document = merging.document.clone();
            self.changed.insert(delta.key.clone(), document);
        }
        self.planned.push(Planned {
            delta,
            merging: first.then_some(merging),
            revision,
        });
        Ok(Ok(()))
    }

    /// Enforces the size limits. A write that adds no data is accepted regardless of the document's
    /// size; otherwise an oversized document could never be deleted.
    fn weigh(
        &mut self,
        delta: &Delta,
        policy: &Policy,
        after: &Document,
    ) -> Result<(), WriteRefused> {
        self.weight += delta.weight();
        let most = self.config.write_bytes_max + PARTS_BYTES_MAX;
        if self.weight > most {
            let bytes = self.weight;
            return Err(WriteRefused::TooLarge { bytes, most });
        }
        let bytes = after.value_bytes();
        let most = policy.document_bytes_max;
        let adds = delta.write.parts.iter().any(|part| part.value_bytes() > 0);
        if bytes > most && adds {
            return Err(WriteRefused::DocumentTooLarge { bytes, most });
        }
        Ok(())
    }
}

/// The timestamp for a write to `document`: `ticked`, or later if necessary to supersede all its
/// writes. `None` if no later timestamp exists.
fn date(ticked: Timestamp, document: &Document) -> Option<Timestamp> {
    let over = document.version().map(|version| version.clock.successor());
    let date = over.map_or(ticked, |over| over.max(ticked));
    (date <= Timestamp::LAST).then_some(date)
}

/// The write that an operation makes over `current`. `ticked` is this replica's clock reading.
fn planned_write(
    operation: &Operation,
    policy: &Policy,
    current: &Document,
    version: Version,
    ticked: Timestamp,
) -> Result<Write, WriteRefused> {
    let now_ms = ticked.millis();
    check_condition(operation, current, now_ms)?;
    let ttl = operation.ttl.or(match operation.action {
        Action::Put(_) => policy.ttl,
        // Counters and sets are created by a patch.
        Action::Patch(_) if current.is_tombstone(now_ms) => policy.ttl,
        Action::Patch(_) | Action::Delete => None,
    });
    let expires_at = ttl.map(|ttl| {
        let millis = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        now_ms.saturating_add(millis)
    });
    let context = Context {
        now_ms,
        dated_ms: version.clock.millis(),
        dot: version.dot,
        expires_at,
    };
    let mut parts = plan(policy.merge, &operation.action, current, context).map_err(refused)?;
    let bytes = |parts: &[PartWrite]| parts.iter().map(PartWrite::weight).sum::<usize>();
    if operation.action == Action::Delete && bytes(&parts) > PARTS_BYTES_MAX {
        // A set that merging has grown beyond the limit is deleted as a whole.
        parts.retain(|part| matches!(part.part, Part::Reset(_)));
        let root = PartWrite {
            part: Part::Root,
            value: None,
        };
        parts.insert(0, root);
    }
    Ok(Write { version, parts })
}

fn refused(error: PlanError) -> WriteRefused {
    let text = error.to_string();
    match error {
        PlanError::NotJson(source) => WriteRefused::Unfit(format!("{text}: {source}")),
        PlanError::TooDeep => WriteRefused::DocumentTooDeep(text),
        PlanError::FieldName(_)
        | PlanError::CounterPut
        | PlanError::CounterPatch
        | PlanError::SetPut
        | PlanError::SetPatch
        | PlanError::SetBoth(_)
        | PlanError::SetTooMany(_) => WriteRefused::Unfit(text),
        PlanError::CounterOverflow
        | PlanError::NotACounter(_)
        | PlanError::SetTooLarge(_)
        | PlanError::NotASet(_) => WriteRefused::Conflict(text),
    }
}

fn check_condition(
    operation: &Operation,
    document: &Document,
    now_ms: u64,
) -> Result<(), WriteRefused> {
    let deletes = operation.action == Action::Delete;
    if operation.condition == Condition::Always && !deletes {
        return Ok(());
    }
    let seen = !document.is_tombstone(now_ms);
    let current = document.revision_at(&operation.key).filter(|_| seen);
    let holds = match operation.condition {
        Condition::Always => true,
        Condition::Is(revision) => current == Some(revision),
        Condition::Exists => current.is_some(),
        Condition::Absent => current.is_none(),
    };
    let key = operation.key.clone();
    if !holds {
        Err(WriteRefused::ConditionFailed { key, current })
    } else if deletes && current.is_none() {
        Err(WriteRefused::NotFound(key))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::document::Merge;
    use crate::model::{Collection, ReplicaId};
    use crate::protocol::{Input, RequestId, commit};
    use crate::storage::{MemoryStorage, read};

    /// Largest document, in bytes.
    const MOST: usize = 1024;

    fn key() -> Key {
        Key::new(Collection::new("pages").unwrap(), "first").unwrap()
    }

    fn document(storage: &MemoryStorage) -> Document {
        let entry = read(storage, |reader| state::entry(reader, &key()));
        entry.unwrap().unwrap().document
    }

    /// Starts a replica and performs one write.
    fn write(
        storage: &MemoryStorage,
        merge: Merge,
        action: Action,
        ttl: Option<Duration>,
    ) -> Result<WriteReceipt, WriteRefused> {
        let now = Now {
            wall_ms: 1_000_000,
            elapsed: Duration::ZERO,
        };
        let mut config = Config::default();
        config.policies.other = Policy {
            merge,
            document_bytes_max: MOST,
            ..Policy::default()
        };
        let mut replica = Replica::open(storage, config, ReplicaId([1; 16]), now, 1).unwrap();
        let request = WriteRequest {
            id: RequestId(1),
            operations: vec![Operation {
                ttl,
                ..Operation::new(key(), action)
            }],
            acks: AckTarget::Local,
            acks_timeout: Duration::ZERO,
        };
        let outputs = commit(&mut replica, storage, now, vec![Input::Write(request)]).unwrap();
        let mut replies = outputs.into_iter().filter_map(|output| match output {
            Output::Reply(_, reply) => Some(reply),
            _ => None,
        });
        replies.next().unwrap()
    }

    /// Each run that adds to the counter leaves a tally, and a deletion writes a reset for each.
    #[test]
    fn a_counter_is_added_to_and_deleted_however_often_its_nodes_were_started() {
        let storage = MemoryStorage::default();
        for _ in 0..100 {
            let add = Action::Patch(r#"{"add":1}"#.into());
            write(&storage, Merge::Counter, add, None).unwrap();
        }
        let counter = document(&storage);
        assert_eq!(counter.writes().len(), 100, "a tally of each start");
        assert_eq!(counter.value(0), Some("100".into()));
        write(&storage, Merge::Counter, Action::Delete, None).unwrap();
        assert!(document(&storage).is_tombstone(0));
    }

    #[test]
    fn a_document_that_expires_may_be_as_large_as_any_other() {
        let storage = MemoryStorage::default();
        let put = |bytes: usize| {
            let text = format!("\"{}\"", "x".repeat(bytes - 2));
            let ttl = Some(Duration::from_secs(60));
            write(&storage, Merge::Lww, Action::Put(text.into()), ttl)
        };
        put(MOST).unwrap();
        let refused = put(MOST + 1).unwrap_err();
        assert!(matches!(refused, WriteRefused::DocumentTooLarge { .. }));
    }
}
