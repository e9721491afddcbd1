//! Faults of a cluster of database servers.

use basic_writer::TICK;
use basic_writer::simulation::{Harm, RESUMPTION_MAX, SEEDS, Violation, index, seconds};

use super::server::World;

/// Runs the scenario on three nodes that are in sync, with each seed. It also gets a variant, from 0 to 2.
fn check(scenario: impl Fn(&mut World, usize)) {
    World::check_scenario(3, scenario);
}

#[test]
fn random_faults_violate_neither_safety_nor_liveness() {
    World::check_random_faults(16);
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let run = || {
        let world = World::after_random_faults(0, None);
        (world.record().cloned(), world.hosts[0].store.log.clone())
    };
    assert_eq!(run(), run());
}

/// The commit that hangs is in the writer's position, so its standbys seem to lag. A writer that dropped them could
/// not be replaced.
#[test]
fn a_writer_that_hangs_in_its_binary_log_is_replaced() {
    let expected = Violation::WritesDoNotResume;
    World::check_safeguard(3, Harm::IgnoresSlowSync, expected, |world, writer| {
        // Only a writer that does not lead the voters gets a vote without its own disk.
        world.hand_over(writer);
        assert!(world.run_until(seconds(5), |world| world.writer() == writer));
        world.recover();
        world.hang_disk(writer);
        world.expect_writes(RESUMPTION_MAX);
    });
}

#[test]
fn the_loss_of_any_one_host_loses_nothing() {
    check(|world, victim| {
        world.lose_host(victim);
        world.expect_writes(RESUMPTION_MAX);
    });
}

#[test]
fn a_successor_collects_what_only_the_other_standby_has_confirmed() {
    check(|world, _| {
        world.hosts[2].is_drained = true;
        world.hosts[1].disk.delay = 8 * TICK;
        world.run(seconds(2));
        world.lose_host(0);
        world.hosts[1].disk.delay = seconds(0);
        world.expect_writes(RESUMPTION_MAX);
    });
}

#[test]
fn only_an_in_sync_standby_confirms_a_commit() {
    World::check_scenario(4, |world, _| {
        let standbys = world.record().unwrap().standbys.iter();
        let standbys = Vec::from_iter(standbys.map(|node| index(&node.name)));
        let spare = (1..4).find(|at| !standbys.contains(at)).unwrap();
        world.cut.extend(standbys.iter().map(|at| (0, *at)));
        world.run(8 * TICK);
        world.lose_host(0);
        world.hosts[spare].store.is_down = true;
        world.expect_writes(RESUMPTION_MAX);
    });
}

#[test]
fn a_standby_reports_a_term_only_once_it_has_stopped_confirming_the_last() {
    check(|world, _| {
        world.delay_voter(0, seconds(6));
        world.agent(2).model.is_late = true;
        world.take_over(1);
        world.run(seconds(5));
        assert_eq!(world.writer(), 1);
        world.agent(2).model.is_late = false;
        world.run(seconds(2));
    });
}

#[test]
fn a_deposed_writer_gives_up_the_commits_that_no_standby_has() {
    check(|world, _| {
        world.isolate(0);
        world.run(seconds(2));
        let deposed = world.hosts[0].store.log.clone();
        world.expect_writes(RESUMPTION_MAX);
        world.recover();
        world.run(seconds(1));
        assert!(!world.hosts[0].store.log.starts_with(&deposed));
        world.hand_over(0);
        assert!(world.run_until(seconds(5), |world| world.writer() == 0));
    });
}

#[test]
fn a_writer_that_fails_during_a_handover_loses_nothing() {
    for seed in SEEDS {
        let mut world = World::new(seed, 3);
        world.recover();
        world.hand_over(1);
        world.run(TICK * u32::try_from(seed).unwrap());
        world.isolate(0);
        world.run(seconds(3));
        world.expect_writes(RESUMPTION_MAX);
        world.assert_correct(seed);
    }
}

/// The leader of the voters reveals that a record is out of date, which may be after the server has begun to follow.
#[test]
fn a_standby_whose_voter_takes_a_new_id_gets_a_new_copy() {
    check(|world, _| {
        let stale = world.hosts[2].disk.record.clone();
        world.hand_over(1);
        world.run(seconds(3));
        world.lose_record(2);
        world.hosts[2].disk.record = stale;
        world.cut.insert((0, 2));
        world.start(2);
        world.run(seconds(3));
    });
}
