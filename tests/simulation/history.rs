//! The history of client operations, and its invariants.
//!
//! Invariants: 1 an acknowledged write is never lost; 2
//! replicas converge, to the merge of all writes; 3 no deleted key comes back; 4 numbers of one
//! origin only grow, as do its versions of one key, and a number is never given to two writes; 5
//! what one replica shows never goes back in time, and what is written there is newer than what was
//! shown; and a watcher sees each change once, in order, across restarts, and across a disk
//! replacement unless it is told to resynchronize. A timestamp far ahead of its writer's clock
//! continues the timestamp of an earlier write of the same key. A watcher is notified of each
//! expiry once, when the replica's clock reaches it.

use std::collections::{BTreeMap, BTreeSet};

use basic_sync::model::document::{Document, Revision};
use basic_sync::model::{Delta, Dot, Epoch, Key, Origin, Seq, Timestamp, Version, VersionVector};
use basic_sync::protocol::{Condition, Config, Operation, RequestId, WriteReceipt};
use basic_sync::storage::FeedEpochs;
use basic_sync::storage::state::FeedItem;

/// All requests, acknowledgements and reads of a run.
#[derive(Default)]
pub(crate) struct History {
    /// The revision that each operation of each write must replace, if it is conditional.
    attempts: BTreeMap<RequestId, Vec<Option<Replaced>>>,
    /// The revisions that conditional writes replaced on each replica.
    replaced: BTreeMap<(usize, Key), Vec<Revision>>,
    acknowledged: BTreeSet<Dot>,
    /// Every committed write, whether or not it was pushed.
    written: BTreeMap<Dot, Delta>,
    /// The writes that were pushed but not made durable at their origin.
    in_doubt: BTreeSet<Dot>,
    /// The keys with a quarantined write.
    exported: BTreeSet<Key>,
    /// The replicas and keys with a quarantined write, where reads may go back in time.
    excused: BTreeSet<(usize, Key)>,
    last_of_origin: BTreeMap<Origin, Seq>,
    last_of_key: BTreeMap<(Origin, Key), Timestamp>,
    /// The timestamps of all writes of each key.
    dates: BTreeSet<(Key, Timestamp)>,
    /// The newest version that each replica has shown for each key.
    shown: BTreeMap<(usize, Key), Version>,
    /// Each replica's watcher.
    watched: BTreeMap<usize, Watcher>,
    /// How often a watcher resumed on a different feed that had already reached its position.
    pub(crate) cursors_refused: u64,
    /// The number of expiry events that watchers received.
    pub(crate) expiries_reported: u64,
    pub(crate) writes_acknowledged: u64,
    /// Disables reads and watches, so that a fault shows only in the final data. Otherwise the read
    /// checks would detect most mutations first, whatever happened to the data.
    pub(crate) unseen: bool,
}

/// A revision that a conditional write replaces on a replica.
type Replaced = (usize, Key, Revision);

/// A watcher of one replica, from its first change on.
#[derive(Default)]
struct Watcher {
    /// The epoch of its cursor, if it has one yet.
    epoch: Option<Epoch>,
    /// The last change that it has seen.
    position: u64,
    /// The last event that it received for each key.
    seen: BTreeMap<Key, Reported>,
    /// Whether the replica's disk was replaced since the last read.
    disk_replaced: bool,
}

/// The last event that a watcher received for a key.
#[derive(Clone, Copy, Debug)]
struct Reported {
    revision: Revision,
    /// Whether the document exists.
    there: bool,
    /// Whether it was reported as expired.
    expired: bool,
}

/// A replica's clock at the end, and its highest reading, in milliseconds since 1970.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    pub(crate) now_ms: u64,
    pub(crate) latest_ms: u64,
}

impl History {
    /// Records a client's write request.
    pub(crate) fn attempt(&mut self, id: RequestId, replica: usize, operations: &[Operation]) {
        let replaced = operations
            .iter()
            .map(|operation| match operation.condition {
                Condition::Is(revision) => Some((replica, operation.key.clone(), revision)),
                _ => None,
            });
        self.attempts.insert(id, replaced.collect());
    }

    /// Records that a write was acknowledged as durable.
    pub(crate) fn acknowledge(&mut self, id: RequestId, receipt: &WriteReceipt) {
        let replaced = self.attempts[&id].clone();
        assert_eq!(
            replaced.len(),
            receipt.revisions.len(),
            "one revision an operation"
        );
        for (replaced, revision) in replaced.into_iter().zip(&receipt.revisions) {
            self.check_replaced(replaced, *revision);
        }
        self.writes_acknowledged += 1;
        let dots = receipt.revisions.iter();
        self.acknowledged
            .extend(dots.map(|revision| revision.version.dot));
    }

    /// Checks that at most one conditional write replaces a revision on one replica.
    fn check_replaced(&mut self, replaced: Option<Replaced>, revision: Revision) {
        let Some((replica, key, before)) = replaced.filter(|replaced| replaced.2 != revision)
        else {
            return;
        };
        let is_excused = self.excused.contains(&(replica, key.clone()));
        let all = self.replaced.entry((replica, key)).or_default();
        assert!(
            self.unseen || is_excused || !all.contains(&before),
            "replica {replica} replaced {before:?} twice, last by {revision:?}"
        );
        all.push(before);
    }

    /// A replica whose clock shows `wall_ms` has committed its own writes.
    pub(crate) fn commit(&mut self, replica: usize, wall_ms: u64, changes: &[Delta]) {
        for delta in changes {
            let Version { clock, dot } = delta.write.version;
            if let Some(before) = self.written.insert(dot, delta.clone()) {
                assert_eq!(
                    &before, delta,
                    "invariant 4: {dot:?} was given to two writes"
                );
            }
            let before = self.last_of_origin.insert(dot.origin, dot.seq);
            assert!(
                before.is_none_or(|before| before < dot.seq),
                "invariant 4: {dot:?} follows {before:?}"
            );
            let place = (dot.origin, delta.key.clone());
            let before = self.last_of_key.insert(place, clock);
            assert!(
                before.is_none_or(|before| before < clock),
                "invariant 4: {delta:?} follows {before:?}"
            );
            let excused = self.excused.contains(&(replica, delta.key.clone()));
            let shown = self.shown.get(&(replica, delta.key.clone()));
            assert!(
                excused || shown.is_none_or(|shown| *shown < delta.write.version),
                "invariant 5: replica {replica} showed {shown:?} and then wrote {delta:?}"
            );
            self.check_date(delta, wall_ms);
            self.dates.insert((delta.key.clone(), clock));
        }
    }

    /// Checks that a timestamp far ahead of its writer's clock affects only its own key.
    fn check_date(&self, delta: &Delta, wall_ms: u64) {
        let clock = delta.write.version.clock;
        // The counter may carry into the next millisecond.
        let bound_ms = Config::default().clock_ahead_max_ms + 1;
        if clock.is_ahead(wall_ms, bound_ms) {
            let over = Timestamp(clock.0 - 1);
            assert!(
                self.dates.contains(&(delta.key.clone(), over)),
                "{delta:?} was written at {wall_ms} and continues the date of no other"
            );
        }
    }

    /// Records local writes that were pushed but not made durable. They are lost unless a peer
    /// received them.
    pub(crate) fn undo(&mut self, changes: &[Delta]) {
        self.in_doubt.extend(changes.iter().map(Delta::dot));
    }

    /// Drops the writes that were not durable at their origin and reached no peer. `held` is the
    /// union of all replicas' vectors.
    pub(crate) fn forget_lost(&mut self, held: &VersionVector) {
        for dot in std::mem::take(&mut self.in_doubt) {
            if !held.contains(dot) {
                self.written.remove(&dot);
            }
        }
    }

    /// Records that a replica quarantined a write.
    pub(crate) fn export(&mut self, replica: usize, delta: &Delta) {
        self.exported.insert(delta.key.clone());
        self.excused.insert((replica, delta.key.clone()));
    }

    /// A client reads a key on a replica.
    pub(crate) fn read(&mut self, replica: usize, key: &Key, version: Option<Version>) {
        if self.unseen {
            return;
        }
        let Some(version) = version else {
            // Deleted and garbage-collected.
            self.shown.remove(&(replica, key.clone()));
            return;
        };
        let shown = self.shown.get(&(replica, key.clone()));
        let excused = self.excused.contains(&(replica, key.clone()));
        assert!(
            excused || Some(&version) >= shown,
            "invariant 5: replica {replica} showed {key:?} at {shown:?} and now at {version:?}"
        );
        self.shown.insert((replica, key.clone()), version);
    }

    /// Resumes a replica's watcher on a feed that ends at `head`, and returns the position to
    /// continue after. If its cursor is refused, it starts over.
    pub(crate) fn resume(&mut self, replica: usize, epochs: &FeedEpochs, head: u64) -> u64 {
        let watcher = self.watched.entry(replica).or_default();
        let position = watcher.position;
        let is_lost = |epoch| !epochs.include(epoch, position);
        if position > head || watcher.epoch.is_some_and(is_lost) {
            assert!(
                watcher.disk_replaced,
                "a watcher of {replica} is refused at {position}, and the disk is the same"
            );
            self.cursors_refused += u64::from(position <= head);
            *watcher = Watcher::default();
        }
        watcher.epoch = Some(epochs.present);
        watcher.disk_replaced = false;
        watcher.position
    }

    /// A watcher of a replica receives changes.
    pub(crate) fn watch(&mut self, replica: usize, items: &[FeedItem]) {
        let Watcher { position, seen, .. } = self.watched.entry(replica).or_default();
        for item in items {
            assert_eq!(
                item.position,
                *position + 1,
                "the feed of {replica} has a gap"
            );
            *position = item.position;
            let reported = Reported {
                revision: item.change.entry.revision,
                there: item.change.entry.value.is_some(),
                expired: item.expired,
            };
            let gone = item.change.entry.is_tombstone();
            let excused = self.excused.contains(&(replica, item.change.key.clone()));
            let before = seen.insert(item.change.key.clone(), reported);
            let expires = before.is_some_and(|before| before.revision == reported.revision);
            assert!(
                excused
                    || before.is_none_or(|before| match expires {
                        true => gone || reported.expired && !before.expired && before.there,
                        false => before.revision.version <= reported.revision.version,
                    }),
                "the feed of {replica} goes back or repeats: {:?} after {before:?}",
                item.change
            );
            self.expiries_reported += u64::from(expires);
        }
    }

    /// Records a disk replacement: reads may go back in time, and the watcher's cursor may be
    /// refused.
    pub(crate) fn replace_disk(&mut self, replica: usize) {
        if let Some(watcher) = self.watched.get_mut(&replica) {
            watcher.disk_replaced = true;
        }
        self.shown.retain(|(shown_by, _), _| *shown_by != replica);
        self.replaced.retain(|(held_by, _), _| *held_by != replica);
    }

    /// The position of a replica's watcher.
    pub(crate) fn watched_to(&self, replica: usize) -> u64 {
        let watcher = self.watched.get(&replica);
        watcher.map_or(0, |watcher| watcher.position)
    }

    /// Checks the final state, when all replicas are idle and connected. Each must hold the merge
    /// of all writes.
    pub(crate) fn check_end(&self, dumps: &[Vec<(Key, Document)>], clocks: &[Clock]) {
        for dot in &self.acknowledged {
            assert!(
                self.written.contains_key(dot),
                "{dot:?} was acknowledged and never written"
            );
        }
        // The timing of garbage collection must make no difference.
        let raw = dumps;
        let dumps: Vec<Vec<(Key, Document)>> = dumps.iter().map(|dump| settled(dump)).collect();
        let expected = self.expected();
        let maps: Vec<BTreeMap<&Key, &Document>> = dumps
            .iter()
            .map(|dump| dump.iter().map(|(key, document)| (key, document)).collect())
            .collect();
        // Parts of a quarantined write may have been replicated before.
        let whole = |key: &Key| !self.exported.contains(key);
        let held = |key| maps.iter().map(move |held| held.get(key).copied());
        for (key, document) in expected.iter().filter(|(key, _)| whole(key)) {
            check_deleted(key, document, &held(key).collect::<Vec<_>>());
        }
        let raw_expected: Vec<(Key, Document)> = expected
            .iter()
            .map(|(key, document)| (key.clone(), document.clone()))
            .collect();
        let mut expected = settled(&raw_expected);
        expected.retain(|(key, _)| whole(key));
        for (key, document) in &expected {
            self.check_kept(key, document, &held(key).collect::<Vec<_>>());
        }
        let first = &dumps[0];
        for (replica, dump) in dumps.iter().enumerate() {
            assert!(
                dump == first,
                "invariant 2: {}",
                difference(replica, first, dump)
            );
            self.check_watched(replica, &raw[replica], clocks[replica]);
        }
        let mut held = first.clone();
        held.retain(|(key, _)| whole(key));
        assert!(
            expected == held,
            "invariant 2: the documents are not what their writes come to: {}",
            difference(0, &expected, &held)
        );
    }

    /// The merge of all writes.
    fn expected(&self) -> BTreeMap<Key, Document> {
        let mut expected: BTreeMap<Key, Document> = BTreeMap::new();
        for Delta { key, write } in self.written.values() {
            expected.entry(key.clone()).or_default().merge(write);
        }
        expected
    }

    /// Checks that every acknowledged write that is not superseded is on at least one replica.
    fn check_kept(&self, key: &Key, expected: &Document, held: &[Option<&Document>]) {
        for write in expected.writes() {
            let dot = write.version.dot;
            let has = |held: &&Document| held.writes().iter().any(|own| own.version.dot == dot);
            let kept = held.iter().flatten().any(has);
            assert!(
                kept || !self.acknowledged.contains(&dot),
                "invariant 1: the acknowledged write {dot:?} of {key:?} is lost"
            );
        }
    }

    /// Checks that the replica's watcher has received everything that the replica holds.
    fn check_watched(&self, replica: usize, dump: &[(Key, Document)], clock: Clock) {
        if self.unseen {
            return;
        }
        let watcher = self.watched.get(&replica);
        for (key, document) in dump {
            let reported = watcher.and_then(|watcher| watcher.seen.get(key)).copied();
            let revision = reported.map(|reported| reported.revision);
            assert_eq!(revision, document.revision(), "{replica}: watch of {key:?}");
            let reported = reported.expect("a revision was told");
            check_expiry(reported, document, clock);
        }
    }
}

/// Checks that no replica has a deleted document.
fn check_deleted(key: &Key, expected: &Document, held: &[Option<&Document>]) {
    // Evaluate at time 0, so that nothing has expired.
    let is_there = |held: &Option<&Document>| held.is_some_and(|held| !held.is_tombstone(0));
    let back = held.iter().position(is_there);
    if let Some(replica) = back.filter(|_| expected.is_tombstone(0)) {
        panic!(
            "invariant 3: the deleted key {key:?} is there on replica {replica}: {:?}",
            held[replica]
        );
    }
}

/// Checks that a watcher's last event matches what a reader sees.
fn check_expiry(reported: Reported, document: &Document, clock: Clock) {
    // An expiry that has only just passed may still be waiting for the disk.
    const SLACK_MS: u64 = 100;
    let what = || format!("{reported:?} was told of {document:?} at {clock:?}");
    if reported.there {
        let now_ms = clock.now_ms - SLACK_MS;
        assert!(!document.is_tombstone(now_ms), "too late: {}", what());
    } else {
        // Since then the clock may have been set back.
        assert!(
            document.is_tombstone(clock.latest_ms),
            "too early: {}",
            what()
        );
    }
}

/// A dump after all writes are causally stable and garbage-collected.
fn settled(dump: &[(Key, Document)]) -> Vec<(Key, Document)> {
    let mut dump = dump.to_vec();
    for (_, document) in &mut dump {
        document.collect(Timestamp::LAST, &|_| true);
    }
    dump.retain(|(_, document)| !document.is_empty());
    dump
}

/// The first difference between two dumps.
fn difference(replica: usize, first: &[(Key, Document)], other: &[(Key, Document)]) -> String {
    let lacking = first.iter().find(|change| !other.contains(change));
    let extra = other.iter().find(|change| !first.contains(change));
    format!("replica {replica} differs from replica 0: it lacks {lacking:?}, it has {extra:?}")
}
