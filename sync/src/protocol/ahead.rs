//! Writes with a timestamp far ahead of this replica's clock.
//!
//! **The timestamp is quarantined, not the write.** A node whose clock is an hour fast stamps its
//! writes an hour ahead, and a node an hour slow sees all others as ahead. Deferring such writes
//! would be wrong in both cases. The first node's writes would surface an hour later and override
//! everything written since; the second node would see nothing for an hour; and a write from 2099
//! would never apply. Every write is therefore applied, acknowledged, claimed and forwarded
//! immediately. Merging is by version as usual, so replicas converge. But the timestamp affects
//! only its own document:
//!
//! - No clock adopts it (`model/clock.rs`), so it does not spread to other documents.
//! - An overwrite of such a document is stamped one tick after the version it replaces
//!   (`client_writes.rs`), so it wins immediately on every node. Clocks decide only between
//!   concurrent writes, where the fast clock wins. The agent therefore stops such a node from
//!   accepting writes.
//! - A clock that is set back restarts from the wall clock. A corrected node's next write has a
//!   correct timestamp, even though its store holds later ones of its own.
//!
//! As a consequence, timestamps are monotonic per document but not per origin. Only the order of
//! writes to one document depends on them.
//!
//! This module records which writers were ahead, by how many writes and until when. The record is
//! stored, shown in the status and bounded by `WRITERS_MAX`. An entry expires when its latest
//! timestamp is reached. A timestamp inherited from the document does not count against its writer.
//! The record is informational only. A timestamp beyond [`Timestamp::LAST`] is a protocol
//! violation, and writes to a document with the maximum timestamp fail with an error.

use std::collections::BTreeMap;

use super::Now;
use super::replica::Replica;
use crate::model::{Delta, Origin, Timestamp, Version};
use crate::storage::{DatedAhead, Reader, StoreError, Writer, dated_ahead, set_dated_ahead};

/// Maximum number of recorded writers. Above it, the entry that would expire first is evicted.
const WRITERS_MAX: usize = 64;

/// The writers whose timestamps were far ahead.
#[derive(Clone, Debug, Default)]
pub(super) struct AheadRecord {
    writers: BTreeMap<Origin, DatedAhead>,
    /// Whether there are unsaved changes.
    dirty: bool,
}

impl AheadRecord {
    pub(super) fn load(reader: &dyn Reader) -> Result<Self, StoreError> {
        let all = dated_ahead(reader)?.into_iter();
        Ok(Self {
            writers: all.map(|one| (one.origin, one)).collect(),
            dirty: false,
        })
    }

    /// Saves the record if it has changed.
    pub(super) fn save(&mut self, writer: &mut dyn Writer) -> Result<(), StoreError> {
        if std::mem::take(&mut self.dirty) {
            set_dated_ahead(writer, self.writers.values())?;
        }
        Ok(())
    }

    pub(super) fn list(&self) -> Vec<DatedAhead> {
        self.writers.values().cloned().collect()
    }

    fn add(&mut self, delta: &Delta) {
        let Version { clock, dot } = delta.write.version;
        let one = self
            .writers
            .entry(dot.origin)
            .or_insert_with(|| DatedAhead {
                origin: dot.origin,
                writes: 0,
                latest: clock,
                key: delta.key.clone(),
            });
        one.writes = one.writes.saturating_add(1);
        if one.latest < clock {
            one.latest = clock;
            one.key = delta.key.clone();
        }
        if self.writers.len() > WRITERS_MAX {
            let first = self.writers.values().min_by_key(|one| one.latest);
            let first = first.map(|one| one.origin);
            if let Some(origin) = first {
                self.writers.remove(&origin);
            }
        }
        self.dirty = true;
    }

    /// Removes the writers whose latest timestamp has been reached. Returns their total number of writes.
    fn expire(&mut self, has_come: impl Fn(Timestamp) -> bool) -> u64 {
        let mut writes = 0;
        self.writers.retain(|_, one| {
            let over = has_come(one.latest);
            if over {
                writes += one.writes;
            }
            !over
        });
        self.dirty |= writes > 0;
        writes
    }
}

impl Replica {
    /// Adopts the timestamp of a remote write, or records that it is far ahead. `over` is the
    /// document's previous timestamp, if any.
    pub(super) fn date(&mut self, now: Now, delta: &Delta, over: Option<Timestamp>) {
        let clock = delta.write.version.clock;
        let bound_ms = self.config.clock_ahead_max_ms;
        let inherited = over.is_some_and(|over| over.successor() == clock);
        if !self.clock.observe(clock, now.wall_ms, bound_ms) {
            self.counters.dated_ahead += 1;
            if !inherited {
                self.ahead.add(delta);
            }
        }
    }

    /// Expires the entries whose timestamps are no longer far ahead.
    pub(super) fn expire_dates(&mut self, now: Now) {
        let bound_ms = self.config.clock_ahead_max_ms;
        let come = self
            .ahead
            .expire(|date| !date.is_ahead(now.wall_ms, bound_ms));
        self.counters.dates_come += come;
        self.changed |= come > 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::document::{Action, Part, PartWrite, Write};
    use crate::model::{Collection, Dot, Epoch, Key, PeerId, ReplicaId};
    use crate::protocol::{
        AckTarget, Config, Input, Message, Operation, Output, RequestId, WriteRefused,
        WriteRequest, commit, replica_status,
    };
    use crate::storage::MemoryStorage;

    fn delta(writer: u8, millis: u64) -> Delta {
        let origin = Origin {
            replica: ReplicaId([writer; 16]),
            epoch: Epoch(1),
        };
        let version = Version {
            clock: Timestamp::from_millis(millis),
            dot: Dot { origin, seq: 1 },
        };
        let root = PartWrite {
            part: Part::Root,
            value: None,
        };
        Delta {
            key: Key::new(Collection::new("users").unwrap(), &format!("at-{millis}")).unwrap(),
            write: Write {
                version,
                parts: vec![root],
            },
        }
    }

    #[test]
    fn the_maximum_timestamp_blocks_one_document_with_an_error() {
        let storage = MemoryStorage::default();
        let now = Now {
            wall_ms: 1_000,
            elapsed: std::time::Duration::ZERO,
        };
        let id = ReplicaId([9; 16]);
        let mut replica = Replica::open(&storage, Config::default(), id, now, 1).unwrap();
        let mut last = delta(1, 0);
        last.write.version.clock = Timestamp::LAST;
        let key = last.key.clone();
        let push = Message::Push {
            changes: vec![last],
        };
        let push = Input::Message(PeerId::new("n1"), push);
        let mut inputs = replica_status::greeting("n1", ReplicaId([1; 16]), now);
        inputs.push(push);
        commit(&mut replica, &storage, now, inputs).unwrap();
        let mut write = |key: Key| {
            let action = Action::Put(b"1".as_slice().into());
            let request = WriteRequest {
                id: RequestId(1),
                operations: vec![Operation::new(key, action)],
                acks: AckTarget::Local,
                acks_timeout: std::time::Duration::ZERO,
            };
            let outputs = commit(&mut replica, &storage, now, vec![Input::Write(request)]);
            match outputs.unwrap().swap_remove(0) {
                Output::Reply(_, result) => result,
                other => panic!("{other:?}"),
            }
        };
        let refused = write(key).unwrap_err();
        assert!(matches!(refused, WriteRefused::Conflict(_)), "{refused}");
        write(delta(1, 7).key).unwrap();
        assert_eq!(replica.status().counters.dated_ahead, 1);
    }

    #[test]
    fn a_writer_is_recorded_until_its_latest_timestamp_has_passed() {
        let mut record = AheadRecord::default();
        for millis in [3_000, 9_000, 5_000] {
            record.add(&delta(1, millis));
        }
        record.add(&delta(2, 4_000));
        let listed = record.list();
        assert_eq!(listed.len(), 2);
        assert_eq!(listed[0].writes, 3);
        assert_eq!(listed[0].key.name(), "at-9000");
        let until = |millis| move |date: Timestamp| date.millis() <= millis;
        assert_eq!(record.expire(until(8_999)), 1);
        assert_eq!(record.expire(until(9_000)), 3);
        assert_eq!(record.list(), []);
    }

    #[test]
    fn the_record_is_bounded_and_keeps_the_latest_timestamps() {
        let mut record = AheadRecord::default();
        for writer in 0..=u8::MAX {
            record.add(&delta(writer, 1_000 * u64::from(writer) + 1));
        }
        assert_eq!(record.list().len(), WRITERS_MAX);
        assert!(
            record
                .list()
                .iter()
                .all(|one| one.latest.millis() > 190_000)
        );
    }
}
