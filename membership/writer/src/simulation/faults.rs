//! Faults, and seeded sequences of them.

use rand::RngExt;
use rand::seq::SliceRandom;

use super::checker::Violation;
use super::host::{Disk, Membership};
use super::store::Store;
use super::{Harm, RESUMPTION_MAX, World, index, seconds};
use crate::{Phase, TICK};

const ROUNDS: usize = 6;

impl World {
    pub(super) fn kill(&mut self, at: usize) {
        (self.hosts[at].agent, self.hosts[at].is_frozen) = (None, false);
    }

    pub(super) fn isolate(&mut self, at: usize) {
        let pairs = self.all().flat_map(|other| [(at, other), (other, at)]);
        self.cut.extend(pairs.filter(|(from, to)| from != to));
    }

    pub(super) fn hang_disk(&mut self, at: usize) {
        self.hosts[at].disk.hung_since.get_or_insert(self.now);
    }

    /// Stops the whole host, and removes the file.
    pub(super) fn lose_record(&mut self, at: usize) {
        self.kill(at);
        (self.hosts[at].disk.record, self.hosts[at].jobs_until) = (None, self.now);
    }

    pub(super) fn lose_host(&mut self, at: usize) {
        self.lose_record(at);
        self.hosts[at].store = Store::empty(self.now);
    }

    /// All nodes are told to stop within a second, the writer last.
    pub(super) fn stop_together(&mut self) {
        let mut order = Vec::from_iter(self.all());
        order.shuffle(&mut self.rng);
        let writer = self.record().map(|record| index(&record.writer.name));
        order.sort_by_key(|at| Some(*at) == writer);
        for at in order {
            self.terminate(at);
            self.run(2 * TICK);
        }
        let has_stopped = |world: &Self| world.hosts.iter().all(|host| !host.is_responsive());
        self.run_until(seconds(20), has_stopped);
    }

    /// An operator's handover, without an override.
    pub(super) fn hand_over(&mut self, at: usize) {
        if let Some(agent) = &mut self.hosts[at].agent {
            let (quorum, record) = (&agent.quorum, agent.quorum.record.as_ref());
            let is_open = record.is_some_and(|record| record.phase == Phase::Open);
            let node = quorum.node.clone();
            (agent.election).designate(node, is_open, false, self.now, quorum, &agent.reports);
        }
    }

    pub(super) fn override_voters(&mut self, at: usize) {
        self.checker.forgive(&self.hosts[at].store.log);
        let (now, agent) = (self.now, self.agent(at));
        let node = agent.quorum.node.clone();
        (agent.election).appoint(node, 0, now, &agent.quorum, &agent.reports);
    }

    /// Ends all faults, and starts all agents.
    pub(super) fn heal(&mut self) {
        self.cut.clear();
        for at in self.all() {
            let host = &mut self.hosts[at];
            host.disk = Disk {
                record: host.disk.record.take(),
                ..Disk::default()
            };
            (host.is_frozen, host.is_drained, host.store.is_down) = (false, false, false);
            self.start(at);
        }
    }

    /// Heals, and waits for all voters and standbys that there can be, and for the jobs.
    pub(super) fn recover(&mut self) {
        self.heal();
        let has_stopped = |world: &Self| {
            let mut agents = world.hosts.iter().flat_map(|host| &host.agent);
            agents.all(|agent| agent.stop.is_none())
        };
        self.run_until(seconds(30), has_stopped);
        self.heal();
        let size = self.hosts.len();
        let shape = ((size - 1 + size % 2).min(5), (size - 1).min(2));
        let is_whole = |world: &Self| {
            let Some((quorum, record)) = world.quorum().zip(world.record()) else {
                return false;
            };
            world.shape() == shape
                && world.hosts[world.writer()].runs_jobs(world.now)
                && quorum.voters.is_subset(&quorum.connected)
                && record.holders().all(|node| quorum.connected.contains(node))
                && world.hosts.iter().all(|host| host.store.is_intact)
        };
        if !self.resumes_within(2 * RESUMPTION_MAX) || !self.run_until(seconds(20), is_whole) {
            self.checker.note(Violation::WritesDoNotResume);
        }
    }

    /// A fault that destroys nothing, on top of the others.
    fn inject(&mut self, victim: usize) {
        let (other, now) = (self.rng.random_range(self.all()), self.now);
        let host = &mut self.hosts[victim];
        match self.rng.random_range(0..16) {
            0 | 1 => self.isolate(victim),
            2 if victim != other => drop(self.cut.insert((victim, other))),
            2 | 3 => {
                let pairs = self
                    .all()
                    .flat_map(|from| self.all().map(move |to| (from, to)));
                let pairs = Vec::from_iter(pairs.filter(|(from, to)| from != to));
                self.cut = (pairs.into_iter().filter(|_| self.rng.random_bool(0.3))).collect();
            }
            4 | 5 => self.kill(victim),
            6 => host.disk.is_full = true,
            7 => host.disk.delay = TICK * self.rng.random_range(1..8),
            // An old agent does not notice it.
            8 if !host.is_old => self.hang_disk(victim),
            8 | 9 => host.is_frozen = host.agent.is_some(),
            10 => host.store.backlog_until = now + TICK * self.rng.random_range(1..30),
            11 => host.store.is_down = true,
            12 => self.terminate(victim),
            13 if other % 2 == 0 => host.is_drained = true,
            13 => self.hand_over(other),
            choice => {
                match choice {
                    14 => self.stop_together(),
                    _ => self.all().for_each(|at| self.kill(at)),
                }
                (self.all().filter(|at| *at != victim)).for_each(|at| self.start(at));
            }
        }
    }

    /// A fault that destroys something. The cluster survives one at a time.
    fn destroy(&mut self, victim: usize) {
        let copy = self.hosts[victim].disk.record.clone();
        self.recover();
        self.run(seconds(2));
        match self.rng.random_range(0..4) {
            0 => self.lose_record(victim),
            1 => {
                self.lose_record(victim);
                self.hosts[victim].disk.record = copy;
            }
            choice => {
                self.lose_host(victim);
                if choice == 2 {
                    self.hosts[victim].membership = Membership::Removed;
                }
                self.check_liveness(RESUMPTION_MAX);
            }
        }
        self.recover();
    }

    fn inject_faults(&mut self) {
        for at in self.all() {
            self.hosts[at].is_old = self.rng.random_bool(0.1);
        }
        for _ in 0..ROUNDS {
            let writer = self.record().map(|record| index(&record.writer.name));
            let victim = writer.filter(|_| self.rng.random());
            let victim = victim.unwrap_or_else(|| self.rng.random_range(self.all()));
            if self.rng.random_bool(0.25) {
                self.heal();
            }
            match self.hosts.len() > 2 && self.rng.random_bool(0.1) {
                true => self.destroy(victim),
                false => self.inject(victim),
            }
            let ticks = self.rng.random_range(0..30);
            self.run(TICK * ticks);
            if self.rng.random_bool(0.2) {
                self.check_liveness(2 * RESUMPTION_MAX);
            }
        }
        self.recover();
    }
}

pub(super) fn seeds() -> std::ops::Range<u64> {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let first = number("WRITER_FIRST", 0);
    first..first + number("WRITER_SEEDS", 300)
}

fn tormented(seed: u64, harm: Option<Harm>) -> World {
    let size = [3, 2, 3, 4, 3, 5, 3, 6][usize::try_from(seed % 8).unwrap()];
    let mut world = World::new(seed, size);
    world.harm = harm;
    world.inject_faults();
    world
}

#[test]
fn random_faults_violate_neither_safety_nor_liveness() {
    let failed = seeds().filter_map(|seed| Some((seed, tormented(seed, None).checker.violation?)));
    let failed = Vec::from_iter(failed);
    assert!(
        failed.is_empty(),
        "repeat with WRITER_TRACE=1 WRITER_SEEDS=1 WRITER_FIRST=N: {failed:?}"
    );
}

#[test]
fn random_faults_expose_a_writer_that_does_not_wait_for_a_standby() {
    let found = |seed| {
        tormented(seed, Some(Harm::AcknowledgesAlone))
            .checker
            .violation
    };
    assert!((0..100).any(|seed| found(seed) == Some(Violation::LostWrite)));
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let run = || {
        let world = tormented(8, None);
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
