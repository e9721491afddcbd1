//! Seeded runs of whole rollouts, with failing calls, failovers and dying nodes.
//!
//! The admission, the candidacy, the machine and the nodes' rules are the product's. `DEPLOY_SEED=N` repeats one run, and
//! `DEPLOY_SEEDS=N` sets how many there are.

mod files;
mod host;
mod kinds;
mod turns;
mod world;

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::Duration;

use basic_agent_types::deploy::DeploymentState;
use rand::RngExt as _;

use self::world::{Coordinator, World};
use super::protocol::Decision;
use crate::deploy::history;

const SEEDS: u64 = 500;
/// The faults last for this many ticks.
const STORMY_TICKS: u32 = 400;
/// No deployment of the model takes longer, once the faults have ended.
const DURATION_MAX: Duration = Duration::from_secs(240);

fn for_each_seed(count: u64, mut run: impl FnMut(&mut World)) {
    let number = |name| Some(std::env::var(name).ok()?.parse::<u64>().unwrap());
    let all = 0..number("DEPLOY_SEEDS").unwrap_or(count);
    for seed in number("DEPLOY_SEED").map_or(all, |seed| seed..seed + 1) {
        let mut world = World::new(seed);
        let running = || {
            run_until(&mut world, DURATION_MAX, is_settled);
            world.outage = Duration::ZERO;
            run(&mut world);
        };
        if let Err(panic) = catch_unwind(AssertUnwindSafe(running)) {
            let records = Vec::from_iter(
                world
                    .coordinators
                    .iter()
                    .map(|coordinator| coordinator.machine.record()),
            );
            println!(
                "DEPLOY_SEED={seed} repeats this run\n{records:#?}\n{:#?}",
                world.hosts
            );
            resume_unwind(panic);
        }
    }
}

#[track_caller]
fn run_until(world: &mut World, limit: Duration, condition: impl Fn(&World) -> bool) {
    let deadline = world.now + limit;
    while !condition(world) {
        assert!(world.now < deadline, "it has not happened within {limit:?}");
        world.tick();
    }
}

/// No deployment is running, every disk has the current version, and that serves wherever it should.
fn is_settled(world: &World) -> bool {
    let current = history::current(&world.store).unwrap();
    let mut hosts = world.hosts.iter();
    let drained = hosts.clone().filter(|host| host.is_drained).count();
    let serving =
        (0..world.hosts.len()).filter(|index| world.serving(*index) == Some(&current.version));
    let expected = if world.is_app_on_writer {
        1
    } else {
        world.hosts.len() - drained
    };
    !world.coordinators.iter().any(Coordinator::is_active)
        && hosts.all(|host| {
            host.is_started
                && !host.is_withdrawn
                && host.delivery.is_done(&world.files)
                && host.disk.as_ref().is_some_and(|code| code.id == current.id)
        })
        && serving.count() == expected
}

/// Deploys on a random host, and returns the outcome.
fn deploy(world: &mut World, version: &str) -> DeploymentState {
    let host = world.rng.random_range(0..world.hosts.len());
    assert!(world.deploy(host, version, false), "it was refused");
    run_until(world, DURATION_MAX, is_settled);
    world.store[0].state
}

fn disturb(world: &mut World) {
    let host = world.rng.random_range(0..world.hosts.len());
    let time = Duration::from_secs(world.rng.random_range(1..45));
    match world.rng.random_range(0..900) {
        0 | 1 => world.kill(host, time),
        2 | 3 => world.elect(),
        4 | 5 => world.links[host].silent_until = Some(world.now + time),
        6 | 7 => world.links[host].blind_until = Some(world.now + time / 4),
        8..12 => world.hosts[host].stop_app(world.now),
        12..40 => world.start_job(time),
        40..80 => {
            let bad = world.bad_versions();
            let choice = world.rng.random_range(0..2 * bad.len());
            let pauses = world.rng.random_bool(0.2);
            world.deploy(host, bad.get(choice).unwrap_or(&"good"), pauses);
        }
        80..120 => end_pauses(world),
        120..124 => {
            let kind = kinds::any(world);
            world.roll_out(host, &kind);
        }
        _ => {}
    }
}

fn end_pauses(world: &mut World) {
    for index in 0..world.coordinators.len() {
        if world.coordinators[index].machine.record().is_paused {
            let by = "operator".to_owned();
            let goes_on = world.rng.random_bool(0.7);
            world.decide(
                index,
                if goes_on {
                    Decision::Continue { by }
                } else {
                    Decision::Rollback { by }
                },
            );
        }
    }
}

#[test]
fn under_faults_every_deployment_ends_with_a_true_message_and_the_next_one_succeeds() {
    let mut outcomes = BTreeSet::new();
    for_each_seed(SEEDS, |world| {
        world.loss = [0.0, 0.01, 0.03][world.rng.random_range(0..3)];
        for _ in 0..STORMY_TICKS {
            disturb(world);
            world.tick();
        }
        world.loss = 0.0;
        // A start that a failover has met is repeated once.
        let deadline = world.now + DURATION_MAX + host::START_TIMEOUT;
        let has_fault = |world: &World| {
            world
                .links
                .iter()
                .any(|link| link.silent_until.or(link.blind_until).is_some())
        };
        while !is_settled(world) || has_fault(world) {
            assert!(world.now < deadline, "the cluster does not settle");
            end_pauses(world);
            world.tick();
        }
        for record in &world.store {
            let is_bad = world.bad_versions().contains(&record.version.as_str());
            assert!(
                !(is_bad && record.state == DeploymentState::Succeeded),
                "{record:?}"
            );
            outcomes.insert(format!("{:?}", record.state));
        }
        assert_eq!(deploy(world, "last"), DeploymentState::Succeeded);
    });
    let expected = ["Failed", "Interrupted", "RolledBack", "Succeeded"];
    assert!(
        std::env::var("DEPLOY_SEED").is_ok() || outcomes.iter().eq(expected),
        "{outcomes:?}"
    );
}

#[test]
fn a_bad_release_is_rolled_back_and_costs_the_visitors_of_a_cluster_seconds() {
    for_each_seed(SEEDS / 10, |world| {
        for version in world.bad_versions() {
            world.outage = Duration::ZERO;
            assert_eq!(
                deploy(world, version),
                DeploymentState::RolledBack,
                "{version}"
            );
            // The only node also has to run two scripts, and visitors wait for a migration on the writer.
            let seconds = if world.hosts.len() == 1 || world.migrates_on_writer() {
                30
            } else {
                15
            };
            assert!(
                world.outage <= Duration::from_secs(seconds),
                "{version}: {:?}",
                world.outage
            );
        }
    });
}

#[test]
fn a_failover_at_any_moment_delays_the_end_by_seconds() {
    for_each_seed(SEEDS / 2, |world| {
        assert!(world.deploy(0, "good", false));
        for _ in 0..world.rng.random_range(0..120) {
            world.tick();
        }
        world.elect();
        run_until(world, Duration::from_secs(45), |world| {
            world.coordinators[0].ended.is_some()
        });
        assert!(world.now - world.coordinators[0].began < Duration::from_secs(60));
    });
}

#[test]
fn a_paused_deployment_leaves_the_other_nodes_alone_until_an_operator_decides() {
    for_each_seed(SEEDS / 10, |world| {
        assert!(world.deploy(0, "good", true));
        run_until(world, DURATION_MAX, |world| world.store[0].is_paused);
        let until = world.now + 2 * DURATION_MAX;
        run_until(world, 2 * DURATION_MAX, |world| world.now >= until);
        let updated = world
            .hosts
            .iter()
            .filter(|host| host.disk.as_ref().unwrap().version == "good");
        assert_eq!(updated.count(), 1);
        assert!(world.store[0].is_paused);
        end_pauses(world);
        run_until(world, DURATION_MAX, is_settled);
        let expected = if world.store[0].is_cancelled {
            DeploymentState::RolledBack
        } else {
            DeploymentState::Succeeded
        };
        assert_eq!(world.store[0].state, expected);
    });
}
