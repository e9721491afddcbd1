//! Invariants of the replicas and their disks.

use basic_sync::model::document::Document;
use basic_sync::model::{Key, VersionVector};
use basic_sync::protocol::{Replica, WriteReceipt};
use basic_sync::storage::history::{self, Keep};
use basic_sync::storage::{self, MemoryStorage, read, settlement, state};
use basic_sync::verify::indexes::{self, Place};

use super::{HISTORY, World};
use crate::history::Clock;

impl World {
    /// Whether every replica claims every write that any of them has.
    pub(super) fn are_level(&self) -> bool {
        let vectors = self.nodes.iter().map(|node| {
            let settlement = read(&node.disk, settlement).expect("memory does not fail");
            let ends = settlement.fill.is_none() && settlement.unindexed.is_none();
            ends.then(|| read(&node.disk, state::vector).expect("memory does not fail"))
        });
        let vectors: Vec<_> = vectors.collect();
        vectors
            .iter()
            .all(|one| one.is_some() && *one == vectors[0])
    }

    /// Checks that the replicas have converged to what clients were promised.
    pub(crate) fn check_end(&mut self) {
        for replica in 0..self.nodes.len() {
            self.watch(replica);
        }
        let dumps: Vec<Vec<(Key, Document)>> = self
            .nodes
            .iter()
            .map(|node| read(&node.disk, state::dump).expect("memory does not fail"))
            .collect();
        let clocks: Vec<Clock> = (0..self.nodes.len())
            .map(|replica| Clock {
                now_ms: self.time_of(replica).wall_ms,
                latest_ms: self.nodes[replica].latest_ms,
            })
            .collect();
        let mut held = VersionVector::default();
        for node in &self.nodes {
            held.merge(&read(&node.disk, state::vector).expect("memory does not fail"));
        }
        self.history.forget_lost(&held);
        self.history.check_end(&dumps, &clocks);
        for (replica, node) in self.nodes.iter().enumerate() {
            check_tables(replica, &node.disk);
            check_older(replica, &node.disk, clocks[replica].now_ms);
        }
        let status: Vec<_> = self
            .nodes
            .iter()
            .flat_map(|node| &node.replica)
            .map(Replica::status)
            .collect();
        // The last status of a peer without a link may predate the loss of its disk.
        for one in &status {
            assert!(
                one.peers
                    .iter()
                    .all(|peer| peer.behind == 0 || !peer.linked),
                "{:?}",
                one.peers
            );
        }
    }

    /// Checks that a write is on as many peers' disks as its acknowledgement reported.
    pub(super) fn check_acks(&self, writer: usize, receipt: &WriteReceipt) {
        if self.mutation.is_some() || receipt.acks == 0 {
            return;
        }
        // A replica that lost its disk or was fenced no longer has what it acknowledged.
        let disks = self.disks_lost + self.disks_restored + self.disks_copied;
        if disks + self.counters().fenced > 0 {
            return;
        }
        let others = (0..self.nodes.len()).filter(|other| *other != writer);
        let has_all = |other: &usize| {
            let vector = read(&self.nodes[*other].disk, state::vector);
            let vector = vector.expect("memory does not fail");
            let mut written = receipt.revisions.iter();
            written.all(|revision| vector.contains(revision.version.dot))
        };
        let held = others.filter(has_all).count();
        assert!(
            held >= receipt.acks,
            "invariant 1: {held} others have what {} acknowledged: {receipt:?}",
            receipt.acks
        );
    }

    /// Polls a replica's watcher, unless it is paused. After a disk replacement, it resumes when
    /// the feed has regained its former length. Its position then exists, and only the cursor's
    /// epoch shows that it may refer to a different change.
    pub(super) fn watch_on(&mut self, replica: usize) {
        let ends = read(&self.nodes[replica].disk, state::feed_ends);
        if ends.expect("memory does not fail").head >= self.history.watched_to(replica) {
            self.watch(replica);
        }
    }

    /// Reads a replica's feed from its watcher's cursor, or from the start if that is refused.
    fn watch(&mut self, replica: usize) {
        if self.history.unseen {
            return;
        }
        let disk = &self.nodes[replica].disk;
        let feed = read(disk, |reader| {
            Ok((storage::feed_epochs(reader)?, state::feed_ends(reader)?))
        });
        let (epochs, ends) = feed.expect("memory does not fail");
        let after = self.history.resume(replica, &epochs, ends.head);
        let items = read(disk, |reader| {
            state::feed_after(reader, after, usize::MAX, usize::MAX)
        });
        self.history
            .watch(replica, &items.expect("memory does not fail"));
    }
}

/// Checks that a store's dot index, vector and feed match its documents.
fn check_tables(replica: usize, disk: &MemoryStorage) {
    let mut place = Some(Place::default());
    while let Some(from) = place {
        let checked = read(disk, |reader| indexes::check(reader, &from));
        let checked = checked.expect("memory does not fail");
        assert!(
            checked.faults.is_empty(),
            "the tables of replica {replica} contradict each other: {:?}",
            checked.faults
        );
        place = checked.next;
    }
    let unindexed = read(disk, storage::unindexed).expect("memory does not fail");
    assert_eq!(unindexed, None, "replica {replica}");
}

/// Checks that each document's history is bounded and ordered by version.
fn check_older(replica: usize, disk: &MemoryStorage, now_ms: u64) {
    let dump = read(disk, state::dump).expect("memory does not fail");
    let all_there = Keep {
        versions: usize::MAX,
        age: None,
    };
    for (key, _) in dump {
        let versions = read(disk, |reader| {
            history::versions(reader, &key, all_there, now_ms)
        });
        let versions = versions.expect("memory does not fail");
        assert!(versions.len() <= HISTORY.versions + 1, "{replica}: {key:?}");
        let positions = versions.iter().map(|kept| kept.item.position);
        assert!(
            positions.is_sorted_by(|newer, older| newer > older),
            "{replica}: the versions of {key:?} are {versions:?}"
        );
    }
}
