//! Online backups of one replica, later merged into any other.
//!
//! The real backup format is used. As in the agent, writes are applied in batches, each after the
//! previous response, followed by the claim. A crash aborts the restore.

use std::collections::VecDeque;
use std::sync::Arc;

use basic_sync::backup::{About, Backup, BackupFailed, Item, Reader};
use basic_sync::model::{Delta, VersionVector};
use basic_sync::protocol::{Input, RequestId, TakeIn, TakenIn, WriteRefused};
use rand::RngExt;

use super::World;

/// Writes per batch.
const PART_WRITES: usize = 8;

/// A restore in progress.
pub(super) struct Restore {
    replica: usize,
    /// The replica's run. A crash ends the restore.
    life: u64,
    parts: VecDeque<(Vec<Delta>, Option<VersionVector>)>,
}

impl World {
    /// Makes a backup of a replica, unless there is one already.
    pub(super) fn some_replica_is_backed_up(&mut self) {
        let replica = self.random.random_range(0..self.nodes.len());
        if self.file.is_none() && self.nodes[replica].replica.is_some() {
            self.file = self.back_up(replica);
        }
    }

    fn back_up(&self, replica: usize) -> Option<Vec<u8>> {
        let storage = Arc::new(self.nodes[replica].disk.fork());
        let now_ms = self.time_of(replica).wall_ms;
        let mut backup = match Backup::begin(storage, About::default(), now_ms) {
            Err(BackupFailed::Filling) => return None,
            begun => begun.expect("memory does not fail"),
        };
        let mut file = Vec::new();
        while let Some(bytes) = backup.next_bytes(now_ms).expect("memory does not fail") {
            file.extend(bytes);
        }
        Some(file)
    }

    /// Starts merging the backup, if there is one, into a random replica.
    pub(super) fn some_replica_is_restored(&mut self) {
        let replica = self.random.random_range(0..self.nodes.len());
        if self.nodes[replica].replica.is_none() {
            return;
        }
        let Some(file) = self.file.take() else {
            return;
        };
        let mut reader = Reader::new(None);
        reader.push(&file);
        let mut parts = VecDeque::new();
        while let Some(piece) = reader.next_piece().expect("a sound backup") {
            match piece.item {
                Item::Writes(writes) => {
                    let some = writes.chunks(PART_WRITES);
                    parts.extend(some.map(|some| (some.to_vec(), None)));
                }
                Item::Claim(claim) => parts.push_back((Vec::new(), Some(claim))),
                Item::Manifest(_) | Item::End(_) => {}
            }
        }
        reader.finish().expect("a whole backup");
        let life = self.nodes[replica].life;
        self.go_on(Restore {
            replica,
            life,
            parts,
        });
    }

    fn go_on(&mut self, mut restore: Restore) {
        let node = &self.nodes[restore.replica];
        if node.replica.is_none() || node.life != restore.life {
            return;
        }
        let Some((changes, claim)) = restore.parts.pop_front() else {
            self.backups_restored += 1;
            return;
        };
        self.next_request += 1;
        let id = RequestId(self.next_request);
        let replica = restore.replica;
        self.restores.insert(id, restore);
        self.input(replica, Input::TakeIn(TakeIn { id, changes, claim }));
    }

    /// Handles the reply to a batch: continues the restore, or ends it.
    pub(super) fn taken_in(&mut self, id: RequestId, answer: Result<TakenIn, WriteRefused>) {
        let restore = self.restores.remove(&id).expect("somebody restores");
        match answer {
            Ok(_) => self.go_on(restore),
            Err(WriteRefused::Filling | WriteRefused::Storage(_)) => {}
            Err(refused) => panic!("a part of a backup was refused: {refused}"),
        }
    }
}
