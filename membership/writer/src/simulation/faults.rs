//! Faults, and seeded sequences of them.

use std::time::Duration;

use rand::RngExt;
use rand::seq::SliceRandom;

use super::checker::Violation;
use super::host::{Disk, Membership};
use super::{Data, Harm, Model, RESUMPTION_MAX, World, index, seconds};
use crate::{Phase, Store, TICK};

/// The seeds on which a named scenario runs.
pub const SEEDS: std::ops::Range<u64> = 0..9;
const ROUNDS: usize = 6;

impl<M: Model> World<M> {
    /// Checks safety and liveness on as many seeds as `WRITER_SEEDS` says, and otherwise on `count`.
    pub fn check_random_faults(count: u64) {
        let number = |name, default| std::env::var(name).map_or(default, |it| it.parse().unwrap());
        let first = number("WRITER_FIRST", 0);
        let seeds = first..first + number("WRITER_SEEDS", count);
        let violation = |seed| {
            Some((
                seed,
                Self::after_random_faults(seed, None).checker.violation?,
            ))
        };
        let failed = Vec::from_iter(seeds.filter_map(violation));
        assert!(
            failed.is_empty(),
            "repeat with WRITER_TRACE=1 WRITER_SEEDS=1 WRITER_FIRST=N: {failed:?}"
        );
    }

    /// Checks on every seed that a whole cluster survives the scenario, and recovers from it. The scenario also gets
    /// a variant, from 0 to 2.
    #[track_caller]
    pub fn check_scenario(size: usize, scenario: impl Fn(&mut Self, usize)) {
        for seed in SEEDS {
            let mut world = Self::new(seed, size);
            world.recover();
            scenario(&mut world, usize::try_from(seed / 3).unwrap());
            world.recover();
            world.assert_correct(seed);
        }
    }

    /// Checks that the scenario passes on every seed, and that `harm` causes the expected violation on some seed.
    /// The scenario also gets a variant, from 0 to 2.
    #[track_caller]
    pub fn check_safeguard(
        size: usize,
        harm: Harm,
        expected: Violation,
        scenario: impl Fn(&mut Self, usize),
    ) {
        let run = |seed, harm| {
            let mut world = Self::new(seed, size);
            world.harm = harm;
            scenario(&mut world, usize::try_from(seed / 3).unwrap());
            world
        };
        SEEDS.for_each(|seed| run(seed, None).assert_correct(seed));
        let is_found = SEEDS
            .into_iter()
            .any(|seed| run(seed, Some(harm)).checker.violation == Some(expected));
        assert!(is_found, "{harm:?} has not caused {expected:?}");
    }

    /// The seed chooses the size of the cluster, and the faults.
    pub fn after_random_faults(seed: u64, harm: Option<Harm>) -> Self {
        let size = [3, 2, 3, 4, 3, 5, 3, 6][usize::try_from(seed % 8).unwrap()];
        let mut world = Self::new(seed, size);
        world.harm = harm;
        world.needs_lease = seed % 5 < 2;
        world.inject_faults();
        world
    }

    pub fn kill(&mut self, at: usize) {
        (self.hosts[at].agent, self.hosts[at].is_frozen) = (None, false);
    }

    pub fn isolate(&mut self, at: usize) {
        let pairs = self.all().flat_map(|other| [(at, other), (other, at)]);
        self.cut.extend(pairs.filter(|(from, to)| from != to));
    }

    pub fn hang_disk(&mut self, at: usize) {
        self.hosts[at].disk.hung_since.get_or_insert(self.now);
    }

    /// Stops the whole host, and removes the file.
    pub fn lose_record(&mut self, at: usize) {
        self.kill(at);
        (self.hosts[at].disk.record, self.hosts[at].jobs_until) = (None, self.now);
    }

    pub fn lose_host(&mut self, at: usize) {
        self.lose_record(at);
        self.hosts[at].store = Data::empty(self.now);
        self.hosts[at].files = M::Files::default();
    }

    /// All nodes are told to stop within a second, the writer last.
    pub fn stop_together(&mut self) {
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
    pub fn hand_over(&mut self, at: usize) {
        if let Some(agent) = &mut self.hosts[at].agent {
            let reports = agent.view.observe(self.now);
            let (election, quorum) = agent.view.election().unwrap();
            let is_open = (quorum.record.as_ref()).is_some_and(|it| it.phase == Phase::Open);
            election.designate(
                quorum.node.clone(),
                is_open,
                false,
                self.now,
                quorum,
                &reports,
            );
        }
    }

    /// Makes the node `at` propose itself, whatever the writer's state.
    pub fn take_over(&mut self, at: usize) {
        let now = self.now;
        let agent = self.agent(at);
        let record = agent.quorum.record.as_ref().unwrap();
        let takeover = record.taken_over(agent.quorum.node.clone(), record.version.term + 1);
        agent.election().submit(takeover, now);
    }

    /// The node's voter waits for its disk, so its view learns of no change to the record.
    pub fn delay_voter(&mut self, at: usize, time: Duration) {
        self.agent(at).saving = Some((self.now + time, Vec::new()));
    }

    pub fn override_voters(&mut self, at: usize) {
        self.checker.forgive(&self.hosts[at].store.log);
        let now = self.now;
        let view = &mut self.agent(at).view;
        let reports = view.observe(now);
        let (election, quorum) = view.election().unwrap();
        election.appoint(quorum.node.clone(), 0, now, quorum, &reports);
    }

    /// Ends all faults, and starts all agents.
    pub fn heal(&mut self) {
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
    pub fn recover(&mut self) {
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
            8 => self.hang_disk(victim),
            9 => host.is_frozen = host.agent.is_some(),
            10 => host.store.backlog_until = now + TICK * self.rng.random_range(1..30),
            11 => host.store.is_down = true,
            12 => self.terminate(victim),
            // A symptom that all nodes share leaves none of them preferred.
            13 if other == victim => self
                .hosts
                .iter_mut()
                .for_each(|host| host.is_drained = true),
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
