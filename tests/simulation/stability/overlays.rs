//! Causal stability scenarios in an overlay, where each replica hears only from its neighbours.

use basic_sync::protocol::Mesh;

use super::*;

/// Options for an overlay in which each replica links to only a few others.
pub(crate) fn overlay(replicas: usize) -> Options {
    let mut options = short(replicas);
    options.mesh = Mesh {
        peers_max: 2,
        rings_max: 2,
    };
    options
}

/// A lost status message is repeated beyond a full mesh too.
#[test]
fn on_an_overlay_a_fenced_replica_learns_of_it_despite_lost_messages() {
    let mut world = World::new(16, overlay(5));
    world.run_until(seconds(2));
    put(&mut world, 0, 1, "before");
    world.run_until(seconds(4));
    let before = world.status(4).origin.replica;
    world.mute(0);
    world.give_up(0, 4);
    world.run_until(seconds(6));
    world.heal();
    world.converge();
    assert_ne!(
        world.status(4).origin.replica,
        before,
        "it goes on as another"
    );
    for replica in 0..5 {
        assert_eq!(seen(&world, replica, 1), shown("before"));
    }
    world.check_end();
}

/// Replica 5 misses the deletion.
pub(crate) fn delete_while_one_is_away(world: &mut World) {
    world.run_until(seconds(1));
    put(world, 0, 1, "to be deleted");
    world.run_until(seconds(2));
    world.isolate(&[5]);
    delete(world, 0, 1);
    world.run_until(seconds(300));
    for replica in (0..9).filter(|replica| *replica != 5) {
        let held = held(world, replica, 1);
        let remembered = held.is_some_and(|held| held.is_tombstone(0));
        assert!(remembered, "replica 5 may still send what was deleted");
    }
}

#[test]
fn on_an_overlay_a_tombstone_is_collected_only_when_all_have_it() {
    let mut world = World::new(31, overlay(9));
    delete_while_one_is_away(&mut world);
    world.heal();
    world.run_until(seconds(320));
    for replica in 0..9 {
        assert_eq!(held(&world, replica, 1), None, "replica {replica}");
    }
    world.check_end();
}

#[test]
fn on_an_overlay_a_long_absent_replica_is_fenced_and_resurrects_nothing() {
    let mut world = World::new(32, overlay(9));
    world.run_until(seconds(1));
    for number in 0..10 {
        put(&mut world, 0, number, "from the beginning");
    }
    world.run_until(seconds(3));
    world.isolate(&[4]);
    put(&mut world, 4, 50, "in the dark");
    world.run_until(seconds(4));
    for number in 0..5 {
        delete(&mut world, 1, number);
    }
    world.run_until(seconds(590));
    assert!(held(&world, 0, 1).is_some(), "all wait for replica 4");
    world.run_until(seconds(720));
    for replica in (0..9).filter(|replica| *replica != 4) {
        assert_eq!(held(&world, replica, 1), None, "it was given up");
    }
    let before = world.status(4).origin.replica;
    world.heal();
    world.converge();
    assert_ne!(world.status(4).origin.replica, before, "it is another now");
    for replica in 0..9 {
        assert_eq!(seen(&world, replica, 1), None, "replica {replica}");
        assert_eq!(seen(&world, replica, 7), shown("from the beginning"));
        assert_eq!(seen(&world, replica, 50), None, "it may have been deleted");
    }
    assert_eq!(quarantined(world.disk(4)), [key(50)]);
    world.check_end();
}

#[test]
fn neither_of_two_halves_of_an_overlay_fences_the_other() {
    let mut world = World::new(33, overlay(8));
    world.run_until(seconds(1));
    put(&mut world, 0, 1, "before");
    world.run_until(seconds(2));
    world.isolate(&[4, 5, 6, 7]);
    put(&mut world, 0, 2, "here");
    delete(&mut world, 5, 1);
    put(&mut world, 6, 3, "there");
    world.run_until(seconds(2_000));
    assert!(held(&world, 7, 1).is_some_and(|held| held.is_tombstone(0)));
    world.heal();
    world.converge();
    let counters = world.counters();
    assert_eq!((counters.fencings, counters.exported), (0, 0));
    for replica in 0..8 {
        assert_eq!(seen(&world, replica, 1), None, "replica {replica}");
        assert_eq!(seen(&world, replica, 2), shown("here"));
        assert_eq!(seen(&world, replica, 3), shown("there"));
    }
    world.check_end();
}

/// The delays between the return of replica 5, which all have waited for, and that of replica 7:
/// before the census completes, around that time, and after all have collected garbage.
const DELAYS_MS: [u64; 6] = [0, 20, 60, 150, 400, 3_000];

/// Replica 7 has a document that was deleted later, while replica 5 was away. The census of all
/// others lacks only replica 5.
fn delete_while_one_is_waited_for(world: &mut World) -> MemoryStorage {
    world.run_until(seconds(1));
    for number in 0..10 {
        put(world, 0, number, "from the beginning");
    }
    world.run_until(seconds(3));
    let copy = world.disk(7).fork();
    world.isolate(&[5]);
    for number in 0..5 {
        delete(world, 1, number);
    }
    world.run_until(seconds(300));
    for replica in (0..9).filter(|replica| *replica != 5) {
        assert!(held(world, replica, 1).is_some(), "all wait for replica 5");
    }
    copy
}

/// Replica 5 returns, and replica 7 a little later.
fn come_back_one_after_the_other(world: &mut World, delay: u64) {
    world.isolate(&[5, 7]);
    world.start(7);
    world.run_until(seconds(301));
    put(world, 7, 60, "new");
    world.run_until(seconds(302));
    world.isolate(&[7]);
    world.run_until(seconds(302) + Duration::from_millis(delay));
    world.heal();
    world.converge();
    world.run_until(seconds(500));
    for replica in 0..9 {
        for number in 0..5 {
            assert_eq!(held(world, replica, number), None, "replica {replica}");
        }
        assert_eq!(seen(world, replica, 7), shown("from the beginning"));
        assert_eq!(seen(world, replica, 60), shown("new"));
    }
    world.check_end();
}

/// By the end of the census, the replica has lost writes that it had when it was counted.
#[test]
fn an_old_copy_of_a_disk_that_was_counted_with_a_newer_one_resurrects_nothing() {
    for delay in DELAYS_MS {
        let mut world = World::new(34, overlay(9));
        let copy = delete_while_one_is_waited_for(&mut world);
        world.crash(7);
        world.replace_disk(7, copy);
        come_back_one_after_the_other(&mut world, delay);
    }
}

/// A counted replica is empty by the end of the census, and installs a snapshot from one that
/// collects garbage meanwhile.
#[test]
fn a_snapshot_taken_as_a_census_ends_resurrects_nothing() {
    for delay in DELAYS_MS {
        let mut options = overlay(9);
        options.chunk_changes = 3;
        let mut world = World::new(35, options);
        delete_while_one_is_waited_for(&mut world);
        world.crash(7);
        world.lose_disk(7);
        come_back_one_after_the_other(&mut world, delay);
    }
}
