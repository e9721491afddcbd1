//! Causal stability scenarios: tombstone garbage collection, long absences, disk rollbacks,
//! partitions and snapshots.

pub(crate) mod overlays;
mod reclaim;

use std::time::Duration;

use basic_sync::model::document::{Action, Document};
use basic_sync::model::{Collection, Key, Timestamp, VersionVector};
use basic_sync::protocol::{AckTarget, Trust};
use basic_sync::storage::{MemoryStorage, exported, read, settlement, state, unindexed};
use bytes::Bytes;

use crate::options::Options;
use crate::runs::{document, quiet, text};
use crate::world::{World, key};

/// Tombstones are kept for a minute, and a replica is fenced after ten minutes of absence.
pub(crate) fn short(replicas: usize) -> Options {
    Options {
        tombstone_age: Duration::from_secs(60),
        absent_max: Duration::from_secs(600),
        standing_every: 1,
        ..quiet(replicas)
    }
}

fn put(world: &mut World, replica: usize, number: usize, words: &str) {
    world.write(
        replica,
        vec![(key(number), document(words))],
        AckTarget::Local,
    );
}

fn delete(world: &mut World, replica: usize, number: usize) {
    world.write(
        replica,
        vec![(key(number), Action::Delete)],
        AckTarget::Local,
    );
}

fn seconds(number: u64) -> Duration {
    Duration::from_secs(number)
}

fn held(world: &World, replica: usize, number: usize) -> Option<Document> {
    let held = read(world.disk(replica), |reader| {
        state::entry(reader, &key(number))
    });
    held.unwrap().map(|held| held.document)
}

/// What a reader sees.
fn seen(world: &World, replica: usize, number: usize) -> Option<String> {
    let value = held(world, replica, number)?.value(0)?;
    Some(String::from_utf8(value.to_vec()).unwrap())
}

fn shown(words: &str) -> Option<String> {
    Some(String::from_utf8(text(words).to_vec()).unwrap())
}

fn quarantined(disk: &MemoryStorage) -> Vec<Key> {
    let kept = read(disk, exported).unwrap();
    kept.into_iter().map(|kept| kept.delta.key).collect()
}

#[test]
fn a_tombstone_is_collected_only_when_it_is_old_and_all_have_it() {
    let mut world = World::new(1, short(3));
    world.run_until(seconds(1));
    put(&mut world, 0, 1, "to be deleted");
    world.run_until(seconds(2));
    world.crash(2);
    delete(&mut world, 0, 1);
    world.run_until(seconds(300));
    for replica in 0..2 {
        let held = held(&world, replica, 1);
        assert!(
            held.is_some_and(|held| held.is_tombstone(0)),
            "replica 2 may still send what was deleted"
        );
    }
    world.start(2);
    world.run_until(seconds(310));
    for replica in 0..3 {
        assert_eq!(held(&world, replica, 1), None, "replica {replica}");
    }
    delete(&mut world, 1, 2);
    put(&mut world, 1, 1, "written anew");
    delete(&mut world, 1, 1);
    world.run_until(seconds(320));
    for replica in 0..3 {
        let held = held(&world, replica, 1);
        assert!(held.is_some(), "its time is not up");
    }
    world.run_until(seconds(400));
    for replica in 0..3 {
        assert_eq!(held(&world, replica, 1), None, "replica {replica}");
    }
    world.check_end();
}

#[test]
fn a_removed_field_is_collected_like_a_tombstone() {
    let mut world = World::new(19, short(3));
    let map = Key::new(Collection::new("fields").unwrap(), "jobs").unwrap();
    let patch = |world: &mut World, text: &'static str| {
        let action = Action::Patch(Bytes::from_static(text.as_bytes()));
        world.write(0, vec![(map.clone(), action)], AckTarget::Local);
    };
    let parts = |world: &World, replica: usize| -> usize {
        let held = read(world.disk(replica), |reader| state::entry(reader, &map));
        let document = held.unwrap().unwrap().document;
        let writes = document.writes().iter();
        writes.map(|write| write.parts.len()).sum()
    };
    world.run_until(seconds(1));
    patch(&mut world, r#"{"first":1}"#);
    world.run_until(seconds(2));
    world.crash(2);
    patch(&mut world, r#"{"first":null,"second":1}"#);
    world.run_until(seconds(300));
    for replica in 0..2 {
        assert_eq!(parts(&world, replica), 2, "replica 2 may still send it");
    }
    world.start(2);
    world.run_until(seconds(310));
    for replica in 0..3 {
        assert_eq!(parts(&world, replica), 1, "replica {replica}");
    }
    world.check_end();
}

#[test]
fn a_long_absent_replica_resurrects_nothing_and_its_writes_are_quarantined() {
    let mut world = World::new(2, short(3));
    world.run_until(seconds(1));
    for number in 0..10 {
        put(&mut world, 0, number, "from the beginning");
    }
    world.run_until(seconds(3));
    world.isolate(&[2]);
    put(&mut world, 2, 50, "in the dark");
    world.run_until(seconds(4));
    for number in 0..5 {
        delete(&mut world, 1, number);
    }
    world.run_until(seconds(590));
    assert!(held(&world, 0, 1).is_some(), "all wait for replica 2");
    world.run_until(seconds(700));
    assert_eq!(held(&world, 0, 1), None, "it was given up");
    put(&mut world, 2, 51, "in the dark, of late");
    world.run_until(seconds(701));
    let before = world.status(2).origin.replica;
    world.heal();
    world.converge();
    assert_ne!(world.status(2).origin.replica, before, "it is another now");
    for replica in 0..3 {
        assert_eq!(seen(&world, replica, 1), None, "replica {replica}");
        assert_eq!(seen(&world, replica, 7), shown("from the beginning"));
        assert_eq!(seen(&world, replica, 50), None, "it may have been deleted");
        assert_eq!(seen(&world, replica, 51), shown("in the dark, of late"));
    }
    assert_eq!(quarantined(world.disk(2)), [key(50)]);
    world.check_end();
}

/// Restarts replica 2 with an old copy of its disk, and writes to it.
pub(crate) fn restore_old_copy(world: &mut World) {
    world.run_until(seconds(1));
    for number in 0..10 {
        put(world, 0, number, "from the beginning");
    }
    world.run_until(seconds(3));
    let copy = world.disk(2).fork();
    for number in 0..5 {
        delete(world, 1, number);
    }
    world.run_until(seconds(300));
    assert_eq!(held(world, 0, 1), None);
    world.crash(2);
    world.replace_disk(2, copy);
    world.isolate(&[2]);
    world.start(2);
    world.run_until(seconds(302));
    assert_eq!(seen(world, 2, 1), shown("from the beginning"));
    put(world, 2, 1, "written over what was long deleted");
    put(world, 2, 60, "new");
    world.run_until(seconds(303));
    world.heal();
    world.converge();
}

#[test]
fn an_old_copy_of_a_disk_resurrects_nothing() {
    let mut world = World::new(3, short(3));
    restore_old_copy(&mut world);
    for replica in 0..3 {
        assert_eq!(seen(&world, replica, 2), None, "replica {replica}");
        let new = shown("written over what was long deleted");
        assert_eq!(seen(&world, replica, 1), new, "replica {replica}");
        assert_eq!(seen(&world, replica, 60), shown("new"));
    }
    assert_eq!(world.status(2).counters.snapshots_taken, 1);
    world.check_end();
}

#[test]
fn neither_of_two_halves_fences_the_other() {
    let mut world = World::new(4, short(4));
    world.run_until(seconds(1));
    put(&mut world, 0, 1, "before");
    world.run_until(seconds(2));
    world.isolate(&[2, 3]);
    put(&mut world, 0, 2, "here");
    delete(&mut world, 2, 1);
    put(&mut world, 3, 3, "there");
    world.run_until(seconds(2_000));
    assert!(held(&world, 3, 1).is_some_and(|held| held.is_tombstone(0)));
    world.heal();
    world.converge();
    let counters = world.counters();
    assert_eq!((counters.fencings, counters.exported), (0, 0));
    for replica in 0..4 {
        assert_eq!(seen(&world, replica, 1), None, "replica {replica}");
        assert_eq!(seen(&world, replica, 2), shown("here"));
        assert_eq!(seen(&world, replica, 3), shown("there"));
    }
    world.check_end();
}

/// However the others left, the remaining replicas cannot know that they are not running elsewhere.
#[test]
fn a_minority_collects_garbage_once_an_operator_fences_the_others() {
    let mut world = World::new(53, short(5));
    world.run_until(seconds(1));
    put(&mut world, 0, 1, "to be deleted");
    world.run_until(seconds(2));
    (2..5).for_each(|gone| world.crash(gone));
    delete(&mut world, 0, 1);
    world.run_until(seconds(2_000));
    for replica in 0..2 {
        let held = held(&world, replica, 1);
        assert!(held.is_some_and(|held| held.is_tombstone(0)));
    }
    assert_eq!(world.counters().fencings, 0);
    for gone in 2..5 {
        world.give_up(0, gone);
        world.give_up(1, gone);
    }
    world.run_until(seconds(2_100));
    for replica in 0..2 {
        assert_eq!(held(&world, replica, 1), None, "replica {replica}");
    }
    (2..5).for_each(|gone| world.start(gone));
    world.converge();
    for replica in 0..5 {
        assert_eq!(seen(&world, replica, 1), None, "replica {replica}");
    }
    world.check_end();
}

#[test]
fn a_minority_is_fenced_and_a_cluster_that_was_off_is_not() {
    let mut world = World::new(5, short(5));
    world.run_until(seconds(1));
    put(&mut world, 0, 1, "before");
    world.run_until(seconds(2));
    for replica in 1..5 {
        world.crash(replica);
    }
    world.run_until(seconds(2_000));
    for replica in 1..5 {
        world.start(replica);
    }
    world.run_until(seconds(2_010));
    assert_eq!(world.counters().fencings, 0, "one of five gives nobody up");
    world.isolate(&[3, 4]);
    world.run_until(seconds(2_700));
    let fenced = |world: &World, replica| {
        let roster = world.status(replica).roster;
        roster.iter().filter(|line| line.fenced).count()
    };
    assert_eq!((fenced(&world, 0), fenced(&world, 3)), (2, 0));
    world.heal();
    world.converge();
    let members = world.status(0).roster.len() - fenced(&world, 0);
    assert_eq!(members, 5, "they are back, each as another");
    world.check_end();
}

#[test]
fn an_empty_replica_starts_a_snapshot_at_one_peer_and_resumes_it_at_another() {
    let mut options = short(3);
    options.snapshot_from = 100;
    options.chunk_changes = 7;
    let mut world = World::new(6, options);
    world.run_until(seconds(1));
    world.crash(2);
    for number in 0..300 {
        put(&mut world, number % 2, number, "much");
    }
    world.run_until(seconds(5));
    // Its first snapshot server fails halfway.
    world.start(2);
    let mut moment = Duration::from_secs(5);
    let some = |world: &World| read(world.disk(2), state::dump).unwrap().len();
    while some(&world) < 50 {
        moment += Duration::from_millis(1);
        world.run_until(moment);
    }
    let had = some(&world);
    assert!(had < 250, "it is in the middle: {had}");
    assert!(world.status(2).filling);
    let peers = world.status(2).peers;
    assert!(peers.iter().all(|peer| peer.trust == Trust::Full));
    world.crash(0);
    world.run_until(moment + seconds(60));
    assert_eq!(some(&world), 300);
    let status = world.status(2);
    assert!(!status.filling);
    assert_eq!(status.counters.snapshots_taken, 1);
    assert!(
        status.counters.taken_in < 300 + 50,
        "it goes on where it was: {}",
        status.counters.taken_in
    );
    world.start(0);
    world.converge();
    world.check_end();
}

#[test]
fn clusters_that_each_have_a_history_do_not_mix() {
    let mut options = short(4);
    options.snapshot_from = 1;
    let mut world = World::new(7, options);
    for replica in [2, 3] {
        world.crash(replica);
        world.move_to(1, replica);
    }
    world.run_until(seconds(1));
    world.start(2);
    world.start(3);
    world.run_until(seconds(2));
    put(&mut world, 0, 1, "of the one");
    put(&mut world, 2, 2, "of the other");
    world.run_until(seconds(200));
    world.move_to(0, 2);
    world.move_to(0, 3);
    world.run_until(seconds(220));
    for replica in 0..4 {
        let foreign = world.status(replica).peers;
        let foreign = foreign.iter().filter(|peer| peer.trust == Trust::Foreign);
        assert_eq!(foreign.count(), 2, "replica {replica}");
        assert!(!world.status(replica).filling, "replica {replica}");
    }
    assert_eq!(seen(&world, 0, 2), None);
    assert_eq!(seen(&world, 2, 1), None);
}

#[test]
fn of_two_standalone_replicas_the_younger_joins_the_older() {
    let mut world = World::new(8, short(2));
    world.crash(1);
    world.move_to(1, 1);
    world.run_until(seconds(5));
    put(&mut world, 0, 1, "of the older");
    world.start(1);
    world.run_until(seconds(6));
    put(&mut world, 1, 2, "of the younger");
    world.run_until(seconds(200));
    put(&mut world, 1, 3, "of the younger, of late");
    world.run_until(seconds(201));
    world.move_to(0, 1);
    world.converge();
    for replica in 0..2 {
        assert_eq!(seen(&world, replica, 1), shown("of the older"));
        assert_eq!(seen(&world, replica, 3), shown("of the younger, of late"));
    }
    assert_eq!(quarantined(world.disk(1)), [key(2)]);
    world.check_end();
}

#[test]
fn replicas_that_knew_of_each_other_and_meet_late_lose_nothing() {
    let mut world = World::new(9, short(2));
    world.isolate(&[1]);
    put(&mut world, 0, 1, "here");
    put(&mut world, 1, 2, "there");
    world.run_until(seconds(2_000));
    world.heal();
    world.converge();
    for replica in 0..2 {
        assert_eq!(seen(&world, replica, 1), shown("here"));
        assert_eq!(seen(&world, replica, 2), shown("there"));
    }
    world.check_end();
}

/// Each learns at the same moment that the other has fenced it. If both took new ids, each would
/// wait forever for the other's snapshot.
#[test]
fn of_two_replicas_that_fenced_each_other_one_yields() {
    let mut world = World::new(10, short(2));
    world.run_until(seconds(1));
    put(&mut world, 0, 1, "before");
    world.run_until(seconds(2));
    let before = [0, 1].map(|replica| world.status(replica).origin.replica);
    world.isolate(&[1]);
    world.give_up(0, 1);
    world.give_up(1, 0);
    put(&mut world, 0, 2, "here");
    put(&mut world, 1, 3, "there");
    world.run_until(seconds(3));
    world.heal();
    world.converge();
    let after = [0, 1].map(|replica| world.status(replica).origin.replica);
    let stayed = before
        .iter()
        .zip(&after)
        .filter(|(before, after)| before == after);
    assert_eq!(stayed.count(), 1);
    for replica in 0..2 {
        assert_eq!(seen(&world, replica, 1), shown("before"));
        assert_eq!(seen(&world, replica, 2), shown("here"));
        assert_eq!(seen(&world, replica, 3), shown("there"));
    }
    world.check_end();
}

/// A write that continued a count is quarantined. It had superseded an earlier addition, which a
/// replica other than the snapshot's server still has in full.
#[test]
fn a_write_partly_superseded_by_a_quarantined_one_is_not_kept_in_part() {
    let mut options = short(5);
    options.ttl = 1.0;
    let mut world = World::new(51, options);
    let collection = Collection::new("counter").unwrap();
    let counter = Key::new(collection, "visits").unwrap();
    let write = |world: &mut World, replica: usize, action: Action| {
        let writes = vec![(counter.clone(), action)];
        world.write(replica, writes, AckTarget::Local);
    };
    let add = || Action::Patch(Bytes::from_static(br#"{"add":1}"#));
    world.run_until(seconds(1));
    write(&mut world, 4, Action::Put(Bytes::from_static(b"5")));
    world.run_until(seconds(22));
    world.isolate(&[3, 4]);
    // Besides its count, the write removes the expired parts.
    write(&mut world, 4, add());
    world.run_until(seconds(23));
    world.crash(3);
    world.isolate(&[4]);
    write(&mut world, 4, add());
    world.give_up(0, 4);
    world.run_until(seconds(24));
    let before = world.status(4).origin.replica;
    world.heal();
    world.run_until(seconds(40));
    assert_ne!(world.status(4).origin.replica, before, "it is another now");
    world.start(3);
    world.converge();
    for replica in 0..5 {
        let held = read(world.disk(replica), |reader| state::entry(reader, &counter));
        let value = held.unwrap().and_then(|held| held.document.value(0));
        assert_eq!(value.as_deref(), Some(b"1".as_slice()), "replica {replica}");
    }
    world.check_end();
}

/// A new replica admits the others before they have collected garbage. By the time they hear of it
/// they have, so they cannot admit it the same way.
#[test]
fn a_late_replica_joins_by_a_snapshot() {
    let mut world = World::new(15, short(3));
    world.run_until(seconds(1));
    for number in 0..20 {
        put(&mut world, number % 2, number, "from the beginning");
    }
    world.run_until(seconds(2));
    world.crash(2);
    world.give_up(0, 2);
    world.give_up(1, 2);
    world.lose_disk(2);
    world.mute(2);
    world.start(2);
    world.run_until(seconds(3));
    put(&mut world, 2, 30, "unheard");
    for number in 0..10 {
        delete(&mut world, 0, number);
    }
    world.run_until(seconds(300));
    let born = world.status(2).origin.replica;
    let known = |world: &World, replica: usize| {
        let roster = read(world.disk(replica), settlement).unwrap().roster;
        roster.iter().any(|line| line.replica == born)
    };
    assert!(!known(&world, 0) && !known(&world, 1));
    assert_eq!(held(&world, 0, 1), None, "it is let go of");
    world.heal();
    world.converge();
    assert!(known(&world, 0) && known(&world, 1));
    for replica in 0..3 {
        assert_eq!(seen(&world, replica, 1), None);
        assert_eq!(seen(&world, replica, 11), shown("from the beginning"));
    }
    world.check_end();
}

/// A replica that collected garbage alone does not impose its horizon on a cluster that admitted
/// it.
#[test]
fn an_isolated_replica_joins_the_others_and_not_the_reverse() {
    for replicas in [2, 4] {
        let mut world = World::new(17, short(replicas));
        world.run_until(Duration::from_millis(300));
        for other in 1..replicas {
            world.crash(other);
            world.lose_disk(other);
            world.give_up(0, other);
        }
        world.run_until(seconds(1));
        for other in 1..replicas {
            world.mute(other);
            world.start(other);
        }
        world.run_until(seconds(3));
        world.isolate(&[0]);
        put(&mut world, 0, 1, "alone");
        for other in 1..replicas {
            put(&mut world, other, 10 + other, "together");
        }
        world.run_until(seconds(300));
        world.heal();
        world.converge();
        for replica in 0..replicas {
            assert!(!world.status(replica).filling, "{replica} of {replicas}");
            for other in 1..replicas {
                assert_eq!(seen(&world, replica, 10 + other), shown("together"));
            }
        }
        world.check_end();
    }
}

/// The documents that it installed before its second absence may have been deleted meanwhile.
#[test]
fn a_replica_fenced_during_a_snapshot_restarts_it() {
    let mut options = short(3);
    options.chunk_changes = 5;
    let mut world = World::new(11, options);
    world.run_until(seconds(1));
    for number in 0..200 {
        put(&mut world, number % 2, number, "from the beginning");
    }
    world.run_until(seconds(3));
    world.isolate(&[2]);
    world.give_up(0, 2);
    world.give_up(1, 2);
    world.run_until(seconds(4));
    world.heal();
    let moment = run_until_half_bootstrapped(&mut world, seconds(4));
    assert!(world.status(2).filling, "it is in the middle");
    world.crash(2);
    world.give_up(0, 2);
    world.give_up(1, 2);
    for number in 0..200 {
        delete(&mut world, 0, number);
    }
    world.run_until(moment + seconds(200));
    assert_eq!(held(&world, 0, 1), None, "it is let go of");
    world.start(2);
    world.converge();
    for number in 0..200 {
        assert_eq!(seen(&world, 2, number), None, "{number}");
    }
    world.check_end();
}

/// Regression: a bootstrapping replica's writes are ignored, so it counted as absent between its
/// status messages. If those were further apart than the absence limit, it was fenced again,
/// restarted under a new id and never finished (seeds 300,581 and 300,982).
#[test]
fn a_long_bootstrap_is_not_fenced_again() {
    let mut options = short(3);
    options.absent_max = seconds(4);
    options.standing_every = 10;
    // One document goes out with each commit, so that all take about twenty seconds.
    options.chunk_changes = 1;
    options.commit_max = Duration::from_millis(200);
    let mut world = World::new(52, options);
    world.run_until(seconds(2));
    world.crash(2);
    for number in 0..200 {
        put(&mut world, number % 2, number, "while it was away");
    }
    world.run_until(seconds(20));
    world.start(2);
    world.run_until(seconds(30));
    assert!(world.status(2).filling, "it takes longer than absent_max");
    world.converge();
    let given_up = world.status(2).counters.fenced;
    assert_eq!(given_up, 1, "only for the time that it was away");
    for number in 0..200 {
        assert_eq!(seen(&world, 2, number), shown("while it was away"));
    }
    world.check_end();
}

/// During bootstrap it claims nothing, yet may be the only replica with its earlier writes. The
/// simulation must not destroy its disk until the others have them.
#[test]
fn writes_that_only_a_bootstrapping_replica_has_are_not_lost() {
    let mut world = World::new(18, short(3));
    world.run_until(seconds(1));
    put(&mut world, 0, 1, "from the beginning");
    world.run_until(seconds(2));
    world.isolate(&[2]);
    world.give_up(0, 2);
    world.give_up(1, 2);
    put(&mut world, 2, 2, "in the dark");
    world.run_until(seconds(3));
    world.heal();
    let mut moment = seconds(3);
    while !world.status(2).filling {
        moment += Duration::from_micros(100);
        world.run_until(moment);
        assert!(moment < seconds(30), "it begins");
    }
    assert_eq!(world.status(2).vector, VersionVector::default());
    let disks = |world: &World| world.disks_lost + world.disks_copied;
    world.crash(2);
    world.disk_is_lost(2);
    assert_eq!(disks(&world), 0);
    world.start(2);
    world.converge();
    for replica in 0..3 {
        assert_eq!(seen(&world, replica, 2), shown("in the dark"));
    }
    world.crash(2);
    world.disk_is_lost(2);
    assert_eq!(disks(&world), 1, "now others have all of it");
    world.start(2);
    world.converge();
    world.check_end();
}

/// Its writes during bootstrap must be newer than any garbage-collected tombstone, even after a
/// restart and before any peer has repeated its low watermark.
#[test]
fn a_bootstrapping_replica_writes_above_the_watermarks_it_saw_before_a_restart() {
    let mut options = short(3);
    options.chunk_changes = 5;
    let mut world = World::new(15, options);
    world.run_until(seconds(1));
    for number in 0..200 {
        put(&mut world, number % 2, number, "from the beginning");
    }
    world.run_until(seconds(200));
    let floor = world.status(0).floor;
    assert!(floor > Timestamp::default(), "something was let go of");
    world.crash(2);
    world.lose_disk(2);
    world.set_clock(2, -3_600_000);
    world.start(2);
    let moment = run_until_half_bootstrapped(&mut world, seconds(200));
    world.crash(2);
    world.isolate(&[2]);
    world.start(2);
    world.run_until(moment + seconds(1));
    put(&mut world, 2, 7, "meanwhile");
    world.run_until(moment + seconds(2));
    let written = held(&world, 2, 7).and_then(|document| document.version());
    assert!(written.is_some_and(|version| version.clock > floor));
    world.heal();
    world.set_clock(2, 0);
    world.converge();
    world.check_end();
}

/// Three replicas with small snapshot chunks. The third is down, and its disk is empty.
fn without_the_third(seed: u64) -> World {
    let mut options = short(3);
    options.snapshot_from = 50;
    options.chunk_changes = 5;
    let mut world = World::new(seed, options);
    world.run_until(seconds(1));
    world.crash(2);
    world.replace_disk(2, MemoryStorage::default());
    world
}

/// Two servers with no writes in common each serve a part of a snapshot. Nothing may be claimed
/// from it, even after a crash.
#[test]
fn writes_that_two_snapshot_servers_do_not_share_are_not_claimed() {
    let mut world = without_the_third(14);
    world.isolate(&[1]);
    for number in 0..200 {
        put(&mut world, number % 2, number, "from the beginning");
    }
    world.run_until(seconds(3));
    world.start(2);
    let mut moment = seconds(3);
    let mut run_until = |world: &mut World, is: &dyn Fn(&World) -> bool| {
        while !is(world) {
            moment += Duration::from_millis(1);
            world.run_until(moment);
            assert!(moment < seconds(60), "it comes to that");
        }
    };
    run_until(&mut world, &is_half_bootstrapped);
    world.heal();
    world.isolate(&[0]);
    let claims_nothing = |world: &World| {
        let fill = read(world.disk(2), settlement).unwrap().fill.unwrap();
        fill.done.unwrap().claim == VersionVector::default()
    };
    run_until(&mut world, &claims_nothing);
    world.crash(2);
    world.start(2);
    run_until(&mut world, &|world| !world.status(2).filling);
    world.heal();
    world.converge();
    world.check_end();
}

/// One replica serves the start of a snapshot and loses its disk before any other has its writes. A
/// replica with none of them serves the rest.
#[test]
fn writes_that_only_the_first_snapshot_server_had_are_claimed_and_announced() {
    let mut world = without_the_third(17);
    for number in 0..200 {
        put(&mut world, number % 2, number, "from the beginning");
    }
    world.run_until(seconds(3));
    world.isolate(&[1]);
    put(&mut world, 0, 0, "of the first alone");
    world.run_until(seconds(4));
    world.start(2);
    let moment = run_until_half_bootstrapped(&mut world, seconds(4));
    world.crash(0);
    world.lose_disk(0);
    world.heal();
    world.run_until(moment + seconds(20));
    assert!(!world.status(2).filling);
    world.start(0);
    world.converge();
    for replica in 0..3 {
        assert_eq!(seen(&world, replica, 0), shown("of the first alone"));
    }
    world.check_end();
}

/// A snapshot is indexed once it is complete. Meanwhile its documents are written and deleted, and
/// the process restarts.
#[test]
fn snapshot_data_is_indexed_during_writes_and_after_a_crash() {
    let mut options = short(3);
    options.snapshot_from = 100;
    options.chunk_changes = 5;
    let mut world = World::new(13, options);
    world.run_until(seconds(1));
    for number in 0..300 {
        put(&mut world, number % 2, number, "from the beginning");
    }
    world.run_until(seconds(3));
    world.crash(2);
    world.lose_disk(2);
    world.start(2);
    let unindexed = |world: &World| read(world.disk(2), unindexed).unwrap();
    let mut moment = seconds(3);
    let mut crashes = 0;
    let mut number = 0;
    // It is indexed in steps, whenever enough is buffered.
    while crashes < 3 || unindexed(&world).is_some() {
        moment += Duration::from_millis(1);
        world.run_until(moment);
        assert!(moment < seconds(60), "it comes to an end");
        let after = unindexed(&world).and_then(|one| one.after);
        if after.is_some() && crashes < 3 {
            crashes += 1;
            for _ in 0..20 {
                number = (number + 7) % 300;
                put(&mut world, 2, number, "meanwhile");
                delete(&mut world, 2, (number + 150) % 300);
            }
            world.run_until(moment + Duration::from_micros(300));
            world.crash(2);
            world.start(2);
        }
    }
    world.converge();
    world.check_end();
}

/// Whether replica 2 has received only a part of its snapshot.
fn is_half_bootstrapped(world: &World) -> bool {
    let settlement = read(world.disk(2), settlement).unwrap();
    settlement.fill.is_some_and(|fill| fill.done.is_some())
}

/// Runs until replica 2 is half bootstrapped, after `moment`, and returns that time.
fn run_until_half_bootstrapped(world: &mut World, moment: Duration) -> Duration {
    let mut now = moment;
    while !is_half_bootstrapped(world) {
        now += Duration::from_millis(1);
        world.run_until(now);
        assert!(now < moment + seconds(30), "it begins");
    }
    now
}

#[test]
fn a_brief_clock_jump_causes_no_garbage_collection() {
    let mut options = short(1);
    options.ttl = 1.0;
    let mut world = World::new(12, options);
    world.run_until(seconds(1));
    put(&mut world, 0, 1, "for some seconds");
    world.run_until(seconds(2));
    let floor = world.status(0).floor;
    world.set_clock(0, 365 * 24 * 3_600_000);
    // Exactly one round falls into that time.
    world.run_until(seconds(4));
    world.set_clock(0, 0);
    world.run_until(seconds(5));
    assert_eq!(world.status(0).floor, floor);
    assert_eq!(world.counters().buried, 0);
}
