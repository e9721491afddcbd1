//! Each kind of rollout with its undo, beside drained, unfit and faulty nodes, and beside another rollout.

use std::time::Duration;

use basic_agent_types::candidacy::ConditionKind;
use basic_agent_types::deploy::DeploymentState;
use rand::RngExt as _;

use super::world::{TICK, World};
use super::{DURATION_MAX, SEEDS, deploy, for_each_seed, is_settled, run_until};
use crate::rollout::Kind;

/// The scripts, the migration and the restarts of two rollouts, or of one and its undo.
const WAITS_MAX: Duration = Duration::from_secs(20);

/// A random kind other than a deployment.
pub(super) fn any(world: &mut World) -> Kind {
    let writer = world.writer.map(|(host, _)| world.hosts[host].name.clone());
    match (world.rng.random_range(0..4), writer) {
        (0, Some(writer)) => Kind::Test { writer },
        (1, writer) => Kind::Settings { writer },
        (2, _) => Kind::File,
        _ => Kind::Restart,
    }
}

/// Drains a standby or makes it unfit as the writer, if two nodes remain.
fn spoil_one(world: &mut World) {
    let count = world.hosts.len();
    if count > 2 {
        let standby = (world.writer.unwrap().0 + world.rng.random_range(1..count)) % count;
        let standby = &mut world.hosts[standby];
        match world.rng.random_range(0..4) {
            0 => standby.unfitness = Some(ConditionKind::DiskFull),
            1 => standby.unfitness = Some(ConditionKind::PacketLoss),
            _ => standby.is_drained = true,
        }
    }
}

fn break_one(world: &mut World) {
    let host = world.rng.random_range(0..world.hosts.len());
    world.hosts[host].is_faulty = true;
}

/// Visitors wait for the restarts of an app on the writer, and of the only node.
#[track_caller]
fn assert_no_outage(world: &World) {
    let may_wait = world.is_app_on_writer || world.hosts.len() == 1;
    let limit = if may_wait { WAITS_MAX } else { Duration::ZERO };
    assert!(
        world.outage <= limit,
        "no node has served for {:?}",
        world.outage
    );
}

#[test]
fn a_deployment_passes_over_a_drained_or_unfit_node() {
    for_each_seed(SEEDS / 5, |world| {
        spoil_one(world);
        assert_eq!(deploy(world, "good"), DeploymentState::Succeeded);
        assert_no_outage(world);
    });
}

#[test]
fn the_nodes_return_in_turn_after_a_script_has_failed_on_any_of_them() {
    for_each_seed(SEEDS / 5, |world| {
        spoil_one(world);
        break_one(world);
        assert_eq!(deploy(world, "good"), DeploymentState::RolledBack);
        assert_no_outage(world);
    });
}

#[test]
fn the_nodes_return_in_turn_without_a_coordinator() {
    for_each_seed(SEEDS / 5, |world| {
        assert!(world.deploy(0, "good", false));
        (0..world.rng.random_range(0..100)).for_each(|_| world.tick());
        if world.store[0].state.is_active() {
            world.coordinators[0].is_dead = true;
            world.store[0].state = DeploymentState::Interrupted;
        }
        run_until(world, DURATION_MAX, is_settled);
        assert_no_outage(world);
    });
}

#[test]
fn a_change_of_the_settings_reaches_all_nodes_or_none() {
    for_each_seed(SEEDS / 5, |world| {
        spoil_one(world);
        let succeeds = world.rng.random_bool(0.3);
        if !succeeds {
            break_one(world);
        }
        world.roll_out(0, &Kind::Settings { writer: None });
        run_until(world, DURATION_MAX, is_settled);
        assert_eq!(
            world.coordinators[0].machine.record().error.is_none(),
            succeeds
        );
        assert!(
            world
                .hosts
                .iter()
                .all(|host| host.settings == i32::from(succeeds))
        );
        assert_no_outage(world);
    });
}

#[test]
fn a_shared_file_reaches_all_nodes_or_is_taken_back_in_turn() {
    for_each_seed(SEEDS / 5, |world| {
        spoil_one(world);
        // Only a host with visitors shows errors. The last of them gets the file after the others have applied it.
        let last = (0..world.hosts.len()).rfind(|host| world.serving(*host).is_some());
        world.hosts[last.unwrap()].is_faulty = true;
        for fault in [
            None,
            Some("exits"),
            Some("errors"),
            Some("errors-if-faulty"),
        ] {
            let before = world.files.released;
            world.outage = Duration::ZERO;
            world.release_file(fault);
            run_until(world, DURATION_MAX, is_settled);
            let released = world.files.released;
            assert_eq!(released == before, fault.is_some(), "{fault:?}");
            assert!(
                world
                    .hosts
                    .iter()
                    .all(|host| host.delivery.on_disk == released)
            );
            assert_no_outage(world);
        }
    });
}

#[test]
fn a_file_that_stops_the_app_is_taken_back_although_a_standby_dies() {
    for_each_seed(SEEDS / 5, |world| {
        let count = world.hosts.len();
        if count < 3 {
            return;
        }
        let before = world.files.released;
        world.release_file(Some("exits"));
        (0..world.rng.random_range(0..8)).for_each(|_| world.tick());
        let standby = (world.writer.unwrap().0 + world.rng.random_range(1..count)) % count;
        let time = TICK * world.rng.random_range(1..12);
        world.kill(standby, time);
        run_until(world, DURATION_MAX, is_settled);
        assert_eq!(world.files.released, before);
        assert!(
            world
                .hosts
                .iter()
                .all(|host| host.delivery.on_disk == before)
        );
        assert_no_outage(world);
    });
}

#[test]
fn two_rollouts_at_once_keep_a_node_serving_and_do_not_fail_each_other() {
    for_each_seed(SEEDS, |world| {
        spoil_one(world);
        let writer = world.writer.unwrap().0;
        let deploys = world.rng.random_bool(0.4) && world.deploy(0, "good", false);
        for _ in usize::from(deploys)..2 {
            let kind = any(world);
            world.roll_out(0, &kind);
        }
        run_until(world, DURATION_MAX, is_settled);
        assert_no_outage(world);
        assert!(
            deploys || world.writer.unwrap().0 == writer,
            "the role was not given back"
        );
        assert!(world.files.is_newest_released(), "a good file was aborted");
        // On the writer, a handover cuts a file's trial short, and the delivery repeats it.
        for coordinator in world
            .coordinators
            .iter()
            .filter(|_| !world.is_app_on_writer)
        {
            assert_eq!(coordinator.machine.record().error, None);
        }
    });
}

#[test]
fn a_failover_during_the_trial_is_not_held_against_the_version() {
    for_each_seed(SEEDS / 5, |world| {
        assert!(world.deploy(0, "good", false));
        run_until(world, DURATION_MAX, |world| {
            world.store[0]
                .steps
                .iter()
                .any(|step| step.text.starts_with("watching"))
        });
        let until = world.now + Duration::from_secs(world.rng.random_range(0..4));
        run_until(world, DURATION_MAX, |world| world.now >= until);
        world.elect();
        run_until(world, DURATION_MAX, is_settled);
        assert_eq!(world.store[0].state, DeploymentState::Succeeded);
    });
}
