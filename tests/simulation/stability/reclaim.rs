//! Rosters that are full of fenced replicas.

use basic_sync::model::{PeerId, ReplicaId};
use basic_sync::protocol::ROSTER_MAX;
use basic_sync::storage::{Finish, RosterLine, Storage as _, set_settlement};

use super::overlays::overlay;
use super::*;
use crate::world::wall_ms;

/// A cluster whose roster is full. Every fenced replica is younger than the members.
fn full(options: Options) -> World {
    let mut world = World::new(
        41,
        Options {
            absent_max: seconds(100),
            ..options
        },
    );
    world.run_until(seconds(1));
    put(&mut world, 0, 1, "to be deleted");
    world.run_until(seconds(5));
    world.crash(0);
    let mut state = read(world.disk(0), settlement).unwrap();
    let fenced = (state.roster.len()..ROSTER_MAX).map(|number| RosterLine {
        replica: ReplicaId((number as u128).to_be_bytes()),
        name: PeerId::new("gone"),
        fenced: true,
        born: Timestamp::from_millis(wall_ms(&world)),
        absent_ms: 0,
    });
    state.roster.extend(fenced);
    world
        .disk(0)
        .write(&mut |writer| set_settlement(writer, &state).map(|()| Finish::Commit))
        .unwrap();
    world.start(0);
    world.run_until(seconds(20));
    assert_eq!(world.status(1).roster.len(), ROSTER_MAX);
    world
}

#[test]
fn a_full_roster_frees_slots_for_a_new_replica() {
    for options in [short(3), overlay(5)] {
        let mut world = full(options);
        world.run_until(seconds(100));
        world.crash(2);
        world.lose_disk(2);
        world.start(2);
        world.run_until(seconds(120));
        put(&mut world, 2, 2, "from the new replica");
        delete(&mut world, 2, 1);
        world.run_until(seconds(220));
        for replica in 0..3 {
            assert!(world.status(replica).roster.len() < ROSTER_MAX / 2);
            assert_eq!(seen(&world, replica, 2), shown("from the new replica"));
            assert_eq!(
                held(&world, replica, 1),
                None,
                "tombstones are still collected"
            );
        }
        world.check_end();
    }
}

#[test]
fn a_forgotten_replica_rejoins_by_snapshot_and_resurrects_nothing() {
    for options in [short(3), overlay(5)] {
        let mut world = full(options);
        let absent = world.status(2).origin.replica;
        world.isolate(&[2]);
        put(&mut world, 2, 50, "during the partition");
        delete(&mut world, 0, 1);
        world.run_until(seconds(200));
        assert!(
            world
                .status(0)
                .roster
                .iter()
                .all(|line| line.replica != absent)
        );
        assert_eq!(held(&world, 0, 1), None);
        world.heal();
        world.converge();
        put(&mut world, 2, 51, "after its return");
        world.converge();
        for replica in 0..3 {
            assert_eq!(seen(&world, replica, 1), None);
            assert_eq!(seen(&world, replica, 51), shown("after its return"));
        }
        assert_eq!(quarantined(world.disk(2)), [key(50)]);
        world.check_end();
    }
}
