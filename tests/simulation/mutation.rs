//! Mutation tests for the invariant checks.
//!
//! A harness that always passes proves nothing. These tests remove one safeguard at a time through
//! existing interfaces, the store and the messages, with no test switches in the replicas. Each
//! [`Mutation`] must be detected by the invariant that it breaks ([`assert_detected`]) within a
//! limited number of seeds.

use std::panic::{AssertUnwindSafe, catch_unwind};

use basic_sync::model::VersionVector;
use basic_sync::protocol::{Message, TreeMessage};
use basic_sync::storage::{
    Finish, MemoryStorage, Reader, Storage, StoreError, Table, Visit, Writer, records,
};

use crate::options::Options;
use crate::stability::{self, overlays};
use crate::world::World;

/// The safeguard that is disabled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mutation {
    /// The fsync: a crash rolls a disk back to an earlier commit.
    NoSync,
    /// The tombstone check: incoming writes are merged as if a deleted key had never existed.
    NoTombstones,
    /// The claim rule of pulls: the first chunk claims everything.
    EarlyClaims,
    /// The horizon: an old copy of a disk does not learn that it missed garbage-collected
    /// deletions.
    NoHorizon,
    /// The census count: a census is reported as complete even if replicas are missing.
    CountedAll,
}

/// A store whose lookups hide tombstones.
pub(crate) struct Forgetful<'d>(pub(crate) &'d MemoryStorage);

impl Storage for Forgetful<'_> {
    fn read(
        &self,
        work: &mut dyn FnMut(&dyn Reader) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        self.0.read(work)
    }

    fn write(
        &self,
        work: &mut dyn FnMut(&mut dyn Writer) -> Result<Finish, StoreError>,
    ) -> Result<(), StoreError> {
        self.0.write(&mut |writer| work(&mut Forgetting(writer)))
    }
}

struct Forgetting<'w>(&'w mut dyn Writer);

impl Reader for Forgetting<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let held = self.0.get(table, key)?;
        let deleted = |bytes: &Vec<u8>| {
            let entry = records::decode_entry(bytes);
            table == Table::Entries && entry.is_ok_and(|entry| entry.document.is_tombstone(0))
        };
        Ok(held.filter(|bytes| !deleted(bytes)))
    }

    fn scan(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        self.0.scan(table, from, to, visit)
    }
}

impl Writer for Forgetting<'_> {
    fn insert(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        self.0.insert(table, key, value)
    }

    fn remove(&mut self, table: Table, key: &[u8]) -> Result<(), StoreError> {
        self.0.remove(table, key)
    }
}

/// Makes a chunk claim its sender's entire vector, although more chunks follow.
pub(crate) fn claimed_early(message: Message, vector: &VersionVector) -> Message {
    match message {
        Message::PullChunk(mut chunk) => {
            chunk.claim = Some(vector.clone());
            Message::PullChunk(chunk)
        }
        other => other,
    }
}

/// Makes a census claim that every replica was counted.
pub(crate) fn counted_all(message: Message) -> Message {
    match message {
        Message::Tree(TreeMessage::Census(mut census)) => {
            for line in census.lines.values_mut() {
                line.counted = true;
            }
            Message::Tree(TreeMessage::Census(census))
        }
        other => other,
    }
}

/// Makes a status look as if its replica had never collected garbage.
pub(crate) fn without_horizon(message: Message) -> Message {
    match message {
        Message::Standing(mut standing) => {
            standing.horizon = VersionVector::default();
            Message::Standing(standing)
        }
        other => other,
    }
}

/// The number of seeds within which a mutation must be detected.
const SEEDS: u64 = 60;

/// Runs seeds with the mutation until a check of this invariant fails.
fn assert_detected(mutation: Mutation, invariant: &str) {
    let mut others = Vec::new();
    for seed in 0..SEEDS {
        let run = || World::mutated(seed, Options::draw(seed), mutation).run_whole();
        let Err(panic) = catch_unwind(AssertUnwindSafe(run)) else {
            continue;
        };
        let text = panic.downcast_ref::<String>().map_or("", String::as_str);
        if text.starts_with(invariant) {
            eprintln!("{mutation:?}: seed {seed} shows it: {text}");
            return;
        }
        others.push(text.chars().take(100).collect::<String>());
    }
    panic!("of {SEEDS} seeds with {mutation:?} none fails in the name of {invariant}: {others:#?}");
}

#[test]
fn without_the_sync_the_checker_finds_a_lost_write() {
    assert_detected(Mutation::NoSync, "invariant 1");
}

#[test]
fn without_the_tombstone_check_the_checker_finds_a_resurrected_key() {
    assert_detected(Mutation::NoTombstones, "invariant 3");
}

#[test]
fn without_the_claim_rule_the_checker_finds_differing_replicas() {
    assert_detected(Mutation::EarlyClaims, "invariant 2");
}

/// Random seeds rarely restore an old copy that misses a deletion, so this test uses a fixed
/// scenario.
#[test]
fn without_the_horizon_the_checker_finds_that_an_old_copy_resurrects_a_key() {
    let run = || {
        let mut world = World::mutated(3, stability::short(3), Mutation::NoHorizon);
        stability::restore_old_copy(&mut world);
        world.check_end();
    };
    let panic = catch_unwind(AssertUnwindSafe(run)).expect_err("nothing is noticed");
    let text = panic.downcast_ref::<String>().map_or("", String::as_str);
    assert!(text.starts_with("invariant 3"), "{text}");
}

/// The horizon still prevents resurrection, so this test checks what is garbage-collected.
#[test]
fn without_the_census_count_the_checker_finds_a_tombstone_collected_too_early() {
    let run = || {
        let mut world = World::mutated(31, overlays::overlay(9), Mutation::CountedAll);
        overlays::delete_while_one_is_away(&mut world);
    };
    let panic = catch_unwind(AssertUnwindSafe(run)).expect_err("nothing is noticed");
    let text = panic.downcast_ref::<&str>().copied().unwrap_or_default();
    assert!(text.starts_with("replica 5 may still send"), "{text}");
}
