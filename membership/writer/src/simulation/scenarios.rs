//! One fault each. Where a safeguard answers it, the scenario also runs without, and must then fail.

use std::collections::BTreeSet;

use super::store::{Kind, Running};
use super::{Harm, Membership, RESUMPTION_MAX, SEEDS, Violation, index, seconds};
use crate::{Register, TICK};

type World = super::World<Running>;

impl World {
    /// No write is acknowledged, and that node names the one that it waits for.
    fn check_waits(&mut self, at: usize, absent: &str) {
        self.run(seconds(2));
        self.run(seconds(8));
        if *self.agent(at).election().waiting_for() != BTreeSet::from([absent.to_owned()]) {
            self.checker.note(Violation::SilentWait);
        }
        assert!(!self.run(seconds(1)) || self.harm.is_some());
    }
}

#[test]
fn random_faults_violate_neither_safety_nor_liveness() {
    World::check_random_faults(300);
}

#[test]
fn random_faults_expose_a_writer_that_does_not_wait_for_a_standby() {
    let found = |seed| {
        World::after_random_faults(seed, Some(Harm::AcknowledgesAlone))
            .checker
            .violation
    };
    assert!((0..100).any(|seed| found(seed) == Some(Violation::LostWrite)));
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let run = || {
        let world = World::after_random_faults(8, None);
        (world.quorum().cloned(), world.checker.written, world.steps)
    };
    assert_eq!(run(), run());
}

#[test]
fn writes_resume_in_every_partition_of_three_that_leaves_a_pair() {
    let links = [(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)];
    for seed in 0..3 * 64 {
        let mut world = World::new(seed, 3);
        let chosen = links.iter().enumerate();
        let chosen = chosen.filter(|(bit, _)| seed & (1 << bit) != 0);
        world.cut = chosen.map(|(_, link)| *link).collect();
        world.run(seconds(2));
        world.check_liveness(RESUMPTION_MAX);
        let cut = world.cut.clone();
        world.recover();
        world.assert_correct((seed, cut));
    }
}

#[test]
fn a_stale_record_does_not_replace_a_writer_that_wrote_alone() {
    World::check_safeguard(
        2,
        Harm::TrustsStaleRecord,
        Violation::LostWrite,
        |world, _| {
            world.kill(1);
            world.run(seconds(5));
            assert!(world.run(seconds(3)) && world.shape() == (1, 0));
            world.lose_record(0);
            world.heal();
            world.hosts[0].store.is_down = true;
            world.check_waits(1, "n0");
            world.heal();
            // The other stores cannot prove that the data is still the writer's.
            match world.kind() {
                Kind::Rows => world.recover(),
                _ => world.check_waits(1, "n0"),
            }
        },
    );
}

#[test]
fn the_jobs_stop_while_the_voter_waits_for_its_disk() {
    let (harm, expected) = (Harm::RenewsFromCachedQuorum, Violation::TwoLeaseHolders);
    World::check_safeguard(3, harm, expected, |world, _| {
        world.hang_disk(0);
        // The voter has to store this change.
        world.hand_over(1);
        world.run(seconds(1));
        world.isolate(0);
        assert!(
            world.run_until(seconds(15), |world| world.hosts[1].runs_jobs(world.now)
                || world.hosts[2].runs_jobs(world.now))
        );
    });
}

#[test]
fn writes_resume_within_ten_seconds_of_any_one_disk_hanging() {
    let (harm, expected) = (Harm::IgnoresHungDisk, Violation::WritesDoNotResume);
    World::check_safeguard(3, harm, expected, |world, victim| {
        world.hang_disk(victim);
        world.check_liveness(RESUMPTION_MAX);
        world.recover();
    });
}

#[test]
fn a_writer_with_a_full_disk_hands_over_even_to_a_drained_node() {
    let (harm, expected) = (Harm::IgnoresFullDisk, Violation::WritesDoNotResume);
    World::check_safeguard(3, harm, expected, |world, _| {
        (1..3).for_each(|at| world.hosts[at].is_drained = true);
        world.run(seconds(1));
        world.hosts[0].disk.is_full = true;
        world.run(seconds(1));
        world.check_liveness(RESUMPTION_MAX);
    });
}

#[test]
fn a_successor_whose_disk_fills_while_it_collects_is_replaced() {
    let (harm, expected) = (Harm::IgnoresFullDisk, Violation::WritesDoNotResume);
    World::check_safeguard(3, harm, expected, |world, _| {
        world.cut.extend([(0, 1), (2, 1)]);
        world.run(seconds(3));
        // The successor stores the takeover, but cannot yet fetch what it has missed.
        world.cut.clear();
        world.hosts[1].store.next_sync = world.now + seconds(5);
        world.run(seconds(1));
        world.take_over(1);
        world.run(seconds(2));
        assert_eq!(world.writer(), 1);
        world.hosts[1].disk.is_full = true;
        world.check_liveness(RESUMPTION_MAX);
    });
}

#[test]
fn a_takeover_does_not_wait_for_a_hung_standby_that_is_ahead() {
    for seed in SEEDS {
        let mut world = World::new(seed, 3);
        let term = world.record().unwrap().version.term;
        world.hand_over(1);
        let has_prepared = |world: &World| world.hosts[1].store.log.last().unwrap().term > term;
        assert!(world.run_until(seconds(5), has_prepared));
        world.hang_disk(1);
        world.agent(1).saving = Some((world.now, Vec::new()));
        // The others must not fetch that entry before the stall is noticed.
        for is_down in [true, false] {
            (world.hosts[0].store.is_down, world.hosts[2].store.is_down) = (is_down, is_down);
            world.run(seconds(7));
        }
        assert!(world.resumes_within(RESUMPTION_MAX), "{seed}");
        world.assert_correct(seed);
    }
}

#[test]
fn a_successor_whose_disk_hangs_is_replaced_by_the_writer_that_wrote_alone() {
    for seed in SEEDS {
        let mut world = World::new(seed, 3);
        (1..3).for_each(|at| world.hosts[at].store.is_down = true);
        world.run(seconds(8));
        assert_eq!(world.shape(), (3, 0));
        world.hosts[1].store.is_down = false;
        world.hosts[1].store.backlog_until = world.now + seconds(3);
        world.take_over(1);
        world.run(seconds(1));
        world.hang_disk(1);
        assert_eq!(world.writer(), 1);
        assert!(world.resumes_within(RESUMPTION_MAX), "{seed}");
        world.assert_correct(seed);
    }
}

#[test]
fn a_writer_is_replaced_only_if_most_voters_have_lost_it() {
    let (harm, expected) = (Harm::AnyNodeVetoesFailover, Violation::WritesDoNotResume);
    World::check_safeguard(5, harm, expected, |world, variant| {
        // The standbys first, so that the writer is left with nodes that are none.
        let standbys = world.record().unwrap().standbys.clone();
        let mut others = Vec::from_iter(1..5);
        others.sort_by_key(|at| !standbys.iter().any(|node| node.name == format!("n{at}")));
        for at in others.into_iter().take(1 + variant) {
            world.cut.extend([(0, at), (at, 0)]);
        }
        world.run(seconds(2));
        world.check_liveness(RESUMPTION_MAX);
        assert!((world.writer() != 0) == (variant == 2) || world.harm.is_some());
    });
}

#[test]
fn any_majority_resumes_after_a_joint_shutdown() {
    let (harm, expected) = (Harm::LeavesOneByOne, Violation::WritesDoNotResume);
    World::check_safeguard(3, harm, expected, |world, absent| {
        world.stop_together();
        (world.all().filter(|at| *at != absent)).for_each(|at| world.start(at));
        world.expect_writes(RESUMPTION_MAX);
    });
}

#[test]
fn a_writer_stops_as_soon_as_its_requests_have_ended() {
    let (harm, expected) = (Harm::WaitsForAbsentRequests, Violation::SlowStop);
    World::check_safeguard(3, harm, expected, |world, _| {
        world.stop(0);
        world.check_liveness(RESUMPTION_MAX);
    });
}

#[test]
fn the_jobs_of_a_writer_that_is_cut_off_during_a_handover_end_before_the_next_begin() {
    for seed in 0..24 {
        let mut world = World::new(seed, 3);
        world.hand_over(1);
        world.run(TICK / 2 * u32::try_from(seed / 2).unwrap());
        world.isolate(0);
        world.run(seconds(10));
        world.assert_correct(seed);
    }
}

#[test]
fn the_loss_of_any_one_host_loses_nothing() {
    for seed in SEEDS {
        let (mut world, victim) = (World::new(seed, 3), usize::try_from(seed / 3).unwrap());
        let old = world.agent(victim).quorum.node.clone();
        world.lose_host(victim);
        world.check_liveness(RESUMPTION_MAX);
        world.recover();
        world.assert_correct(seed);
        assert!(!world.quorum().unwrap().voters.contains(&old), "{seed}");
    }
}

#[test]
fn lost_records_on_any_subset_lose_no_write() {
    for seed in 0..3 * 7 {
        let (mut world, subset) = (World::new(seed, 3), 1 + seed / 3);
        // One standby lacks acknowledged writes.
        world.kill(2);
        world.run(seconds(4));
        world.all().for_each(|at| world.kill(at));
        (world.all().filter(|at| subset & (1 << at) != 0)).for_each(|at| world.lose_record(at));
        world.heal();
        let resumes = world.resumes_within(2 * RESUMPTION_MAX);
        let names_one = |at| !world.agent(at).election().waiting_for().is_empty();
        assert!(resumes || subset == 7 || (0..3).any(names_one), "{seed}");
        world.assert_correct(seed);
    }
}

#[test]
fn the_voters_follow_graceful_stops_down_to_one_node_and_back() {
    let mut world = World::new(1, 5);
    for shape in [(3, 2), (3, 2), (1, 1), (1, 0)] {
        world.stop(world.writer());
        assert!(world.run(seconds(3)));
        assert_eq!(world.shape(), shape);
    }
    world.recover();
    world.assert_correct(());
}

#[test]
fn the_standby_of_a_pair_names_the_writer_and_waits_for_an_operator() {
    let mut world = World::new(1, 2);
    world.kill(0);
    world.check_waits(1, "n0");
    world.override_voters(1);
    assert!(world.run(seconds(5)));
    world.recover();
    world.assert_correct(());
    assert_eq!(world.writer(), 1);
}

#[test]
fn after_most_voters_were_removed_the_cluster_names_the_member_that_it_still_needs() {
    let mut world = World::new(1, 4);
    let voters = world.quorum().unwrap().voters.clone();
    let is_voter = |at: &usize| voters.iter().any(|node| index(&node.name) == *at);
    let other = (1..4).find(|at| !is_voter(at)).unwrap();
    (1..4).for_each(|at| world.kill(at));
    for at in (1..4).filter(is_voter) {
        world.hosts[at].membership = Membership::Removed;
    }
    world.check_waits(0, &format!("n{other}"));
    world.hosts[other].membership = Membership::Removed;
    assert!(world.resumes_within(RESUMPTION_MAX));
    world.assert_correct(());
}

#[test]
fn a_node_that_missed_the_return_of_removed_voters_does_not_replace_them() {
    for seed in SEEDS {
        let mut world = World::new(seed, 5);
        let group = |world: &World| {
            world
                .quorum()
                .unwrap()
                .record
                .as_ref()
                .unwrap()
                .version
                .group
        };
        let before = group(&world);
        world.hosts[0].stale_removals = (2..5).collect();
        world.cut = (2..5).flat_map(|at| [(0, at), (at, 0)]).collect();
        world.run(seconds(10));
        world.hosts[0].stale_removals.clear();
        world.recover();
        world.assert_correct(seed);
        assert_eq!(group(&world), before, "{seed}");
    }
}

#[test]
fn nobody_replaces_a_writer_that_wrote_alone() {
    let mut world = World::new(1, 3);
    world.isolate(1);
    // The second standby still votes, but no longer follows.
    world.hosts[2].store.is_down = true;
    world.run(seconds(8));
    assert_eq!(world.shape(), (3, 0));
    world.heal();
    world.kill(0);
    world.check_waits(1, "n0");
    world.assert_correct(());
}

#[test]
fn a_standby_that_has_replaced_its_data_cannot_stand_in_for_the_writer() {
    let mut world = World::new(1, 3);
    world.isolate(0);
    for host in &mut world.hosts[1..] {
        (host.store.log, host.store.is_intact) = (Vec::new(), false);
    }
    world.check_waits(1, "n0");
    world.recover();
    world.assert_correct(());
}

#[test]
fn a_pair_does_not_wait_for_a_voter_that_has_lost_its_data_too() {
    for seed in SEEDS {
        let mut world = World::new(seed, 2);
        world.lose_host(0);
        world.recover();
        world.assert_correct(seed);
        assert_eq!(world.writer(), 1);
    }
}

#[test]
fn a_record_from_when_its_node_was_the_only_voter_replaces_nothing() {
    for seed in 0..30 {
        let mut world = World::new(seed, 3);
        world.stop(1);
        world.stop(2);
        let (copy, old) = (
            world.hosts[0].disk.record.clone(),
            world.agent(0).quorum.node.clone(),
        );
        world.recover();
        world.stop(0);
        world.hosts[0].disk.record = copy;
        world.recover();
        world.assert_correct(seed);
        assert!(!world.quorum().unwrap().voters.contains(&old), "{seed}");
    }
}

#[test]
fn the_successor_ends_a_handover_that_the_writer_does_not() {
    let mut world = World::new(1, 3);
    world.harm = Some(Harm::WaitsForAbsentRequests);
    world.hosts[0].misses_hung_disk = true;
    world.hand_over(1);
    world.run(seconds(1));
    // The writer's voter stops during the handover, and it does not notice that its disk hangs.
    world.hang_disk(0);
    world.agent(0).saving = Some((world.now, Vec::new()));
    world.run(seconds(30));
    assert_eq!(world.writer(), 0);
    assert!(world.run(seconds(15)) && world.writer() == 1);
    world.assert_correct(());
}

#[test]
fn the_successor_is_a_standby_without_a_backlog() {
    for slow in [1, 2] {
        let mut world = World::new(1, 3);
        world.hosts[slow].store.backlog_until = world.now + seconds(600);
        world.run(seconds(1));
        world.kill(0);
        assert!(world.resumes_within(RESUMPTION_MAX) && world.writer() == 3 - slow);
        world.assert_correct(slow);
    }
}

#[test]
fn a_failed_writer_is_replaced_only_once_a_pause_ends() {
    let mut world = World::new(1, 3);
    world.is_paused = true;
    world.kill(0);
    assert!(!world.run(seconds(10)));
    world.start(0);
    assert!(world.run(seconds(10)) && world.writer() == 0);
    world.kill(0);
    assert!(!world.run(seconds(5)));
    world.is_paused = false;
    assert!(world.run(seconds(5)));
    world.assert_correct(());
}

#[test]
fn corrupt_or_newer_state_is_refused() {
    for state in [&b"{"[..], br#"{"format":2,"id":1,"known":null,"log":{"term":0,"vote":0,"applied":null,"applied_term":0,"entries":[]}}"#] {
        assert!(Register::open("n0", false, Some(state), 1).is_err());
    }
}

#[test]
fn a_pause_that_the_lease_survives_changes_neither_the_term_nor_the_jobs() {
    World::check_safeguard(
        3,
        Harm::ReplacesPausedWriter,
        Violation::NeedlessChange,
        |world, _| {
            world.needs_lease = true;
            world.recover();
            let term = world.record().unwrap().version.term;
            world.hosts[0].is_frozen = true;
            world.run(seconds(2) + 2 * TICK);
            world.hosts[0].is_frozen = false;
            let has_changed = |world: &World| {
                world.record().unwrap().version.term != term || !world.hosts[0].runs_jobs(world.now)
            };
            if world.run_until(seconds(6), has_changed) {
                world.checker.note(Violation::NeedlessChange);
            }
        },
    );
}

#[test]
fn the_jobs_resume_within_five_seconds_of_a_power_loss() {
    World::check_scenario(3, |world, _| {
        world.needs_lease = true;
        world.isolate(0);
        world.kill(0);
        let has_resumed = |world: &World| {
            world.hosts[1..]
                .iter()
                .any(|host| host.runs_jobs(world.now))
        };
        assert!(world.run_until(seconds(5), has_resumed));
    });
}

#[test]
fn a_writer_that_hears_the_others_and_is_not_heard_loses_its_lease_in_time() {
    World::check_safeguard(
        3,
        Harm::RenewsWithoutEchoes,
        Violation::TwoLeaseHolders,
        |world, _| {
            world.needs_lease = true;
            world.recover();
            world.cut.extend([(0, 1), (0, 2)]);
            world.run(seconds(3));
            // Its agent hangs, so only the lease ends its jobs.
            world.hosts[0].is_frozen = true;
            world.run(seconds(6));
            assert!(
                world.hosts[1..]
                    .iter()
                    .any(|host| host.runs_jobs(world.now))
            );
        },
    );
}

#[test]
fn full_standbys_vote_so_that_the_writer_goes_on_alone() {
    World::check_safeguard(
        3,
        Harm::CannotVoteWhenFull,
        Violation::WritesDoNotResume,
        |world, _| {
            world.recover();
            (1..3).for_each(|at| world.hosts[at].disk.is_full = true);
            world.expect_writes(RESUMPTION_MAX);
            assert_eq!(world.writer(), 0);
        },
    );
}

#[test]
fn a_slow_standby_beside_a_full_one_does_not_stop_the_jobs() {
    World::check_scenario(3, |world, variant| {
        world.hosts[1 + variant % 2].disk.is_full = true;
        world.hosts[2 - variant % 2].disk.delay = 7 * TICK;
        assert!(!world.run_until(seconds(15), |world| !world.hosts[0].runs_jobs(world.now)));
        world.expect_writes(RESUMPTION_MAX);
    });
}

#[test]
fn a_symptom_that_all_nodes_share_does_not_move_the_writer() {
    World::check_scenario(3, |world, _| {
        let term = world.record().unwrap().version.term;
        (1..3).for_each(|at| world.hosts[at].is_drained = true);
        world.run(5 * TICK);
        world.hosts[0].is_drained = true;
        assert!(world.run(seconds(20)));
        assert_eq!(world.record().unwrap().version.term, term);
    });
}

#[test]
fn a_starting_writer_hands_over_only_if_it_stays_behind_the_others() {
    World::check_scenario(3, |world, variant| {
        let stays_behind = variant % 2 == 1;
        for at in world.all() {
            world.hosts[at].is_starting = true;
        }
        world.run(seconds(5));
        for at in [2, 1, 0] {
            world.hosts[at].is_starting = at == 0 && stays_behind;
            world.run(seconds(1));
        }
        world.run(seconds(10));
        assert_eq!(world.writer() != 0, stays_behind);
    });
}

#[test]
fn disks_that_fill_up_together_do_not_move_the_writer() {
    World::check_scenario(3, |world, _| {
        let term = world.record().unwrap().version.term;
        for at in world.all() {
            world.hosts[at].disk.is_full = true;
            world.run(seconds(1));
        }
        world.run(seconds(10));
        assert_eq!(world.record().unwrap().version.term, term);
    });
}
