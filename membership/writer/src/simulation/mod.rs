//! The real register, election and lease of each node, and a store's view, in simulated time.
//!
//! - `host`: one node's agent, which connects them as the real one does.
//! - `model`: the [`Model`] trait, through which a store supplies its view and what lies behind it.
//! - `checker`: safety, after every step. Liveness is [`World::check_liveness`].
//! - `faults`: seeded sequences of faults. `WRITER_SEEDS` sets their number, and `WRITER_FIRST` the first.
//! - `store`: the model for this crate's tests, a database that replicates a log.
//! - `scenarios`: one fault each, and the proof that the checks notice when a safeguard is missing.
//!
//! The tests of other crates run their own views here. A cargo feature would make a build with tests compile every
//! dependent crate a second time. Instead the simulator is generic, so it is not part of a program that has no model.

mod checker;
mod faults;
mod host;
mod model;
#[cfg(test)]
mod scenarios;
#[cfg(test)]
mod store;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

pub use self::checker::{Checker, Violation};
pub use self::faults::SEEDS;
pub use self::host::{Agent, Disk, Host, Membership};
pub use self::model::{Data, Entry, Model};
#[cfg(test)]
pub(crate) use self::store::End;
use crate::{Message, Quorum, Record, TICK};

const STEPS_PER_TICK: u32 = 2;
/// Writes resume within this time of one fault, if they can, and within twice that of several.
pub const RESUMPTION_MAX: Duration = Duration::from_secs(10);

/// A safeguard that the simulation withholds, by falsifying its input.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Harm {
    AcknowledgesAlone,
    TrustsStaleRecord,
    RenewsFromCachedQuorum,
    RenewsWithoutEchoes,
    ReplacesPausedWriter,
    CannotVoteWhenFull,
    IgnoresHungDisk,
    IgnoresSlowSync,
    IgnoresFullDisk,
    AnyNodeVetoesFailover,
    LeavesOneByOne,
    WaitsForAbsentRequests,
}

pub struct World<M: Model> {
    pub hosts: Vec<Host<M>>,
    seed: u64,
    /// The second of each pair hears nothing from the first.
    pub cut: BTreeSet<(usize, usize)>,
    in_flight: Vec<(usize, usize, Message)>,
    rng: StdRng,
    pub now: Instant,
    steps: u32,
    next_id: u64,
    is_paused: bool,
    /// The app runs only on the writer, so a successor serves nobody before it has the lease.
    pub needs_lease: bool,
    harm: Option<Harm>,
    pub checker: Checker,
    /// With `WRITER_TRACE`, the last line that was printed for the network and for each host.
    traced: Option<Vec<String>>,
}

pub fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// The position in [`World::hosts`] of the named node.
pub fn index(name: &str) -> usize {
    name[1..].parse().unwrap()
}

impl<M: Model> World<M> {
    /// A cluster whose first node is the writer.
    pub fn new(seed: u64, size: usize) -> Self {
        let now = Instant::now();
        let mut world = Self {
            hosts: (0..size).map(|at| Host::new(at, now)).collect(),
            seed,
            cut: BTreeSet::new(),
            in_flight: Vec::new(),
            rng: StdRng::seed_from_u64(seed),
            now,
            steps: 0,
            next_id: 0,
            is_paused: false,
            needs_lease: false,
            harm: None,
            checker: Checker::default(),
            traced: std::env::var_os("WRITER_TRACE").map(|_| Vec::new()),
        };
        world.heal();
        M::found(&mut world);
        world.run(seconds(4));
        world
    }

    pub fn all(&self) -> std::ops::Range<usize> {
        0..self.hosts.len()
    }

    /// Returns true with that probability.
    pub fn chance(&mut self, probability: f64) -> bool {
        self.rng.random_bool(probability)
    }

    pub fn random(&mut self) -> u64 {
        self.rng.random()
    }

    /// Returns whether the disk has completed the last sync, and if so begins the next.
    pub fn sync(&mut self, at: usize) -> bool {
        let host = &mut self.hosts[at];
        let is_free = self.now >= host.store.next_sync && host.disk.takes_writes();
        if is_free {
            host.store.next_sync = self.now + host.disk.delay;
        }
        is_free
    }

    /// Appends some of what the log of `source` has beyond the length of this one. Like an engine, it does not
    /// compare the entries that both have.
    pub fn replicate(&mut self, at: usize, source: usize) {
        let [own, theirs] = self.hosts.get_disjoint_mut([at, source]).unwrap();
        let lacking = theirs
            .store
            .log
            .get(own.store.log.len()..)
            .unwrap_or_default();
        let count = self.rng.random_range(0..=lacking.len() + 3);
        own.store.log.extend(lacking.iter().take(count));
    }

    pub fn agent(&mut self, at: usize) -> &mut Agent<M> {
        self.hosts[at].agent.as_mut().unwrap()
    }

    pub fn hears(&self, listener: usize, speaker: usize) -> bool {
        !self.cut.contains(&(speaker, listener)) && self.hosts[speaker].is_responsive()
    }

    /// The newest state that a running node knows.
    fn quorum(&self) -> Option<&Quorum> {
        let agents = self.hosts.iter().filter_map(|host| host.agent.as_ref());
        Some(&agents.max_by_key(|agent| agent.progress)?.quorum)
    }

    pub fn record(&self) -> Option<&Record> {
        self.quorum()?.record.as_ref()
    }

    pub fn writer(&self) -> usize {
        index(&self.record().unwrap().writer.name)
    }

    /// The numbers of voters and standbys.
    pub fn shape(&self) -> (usize, usize) {
        let standbys = self.record().unwrap().standbys.len();
        (self.quorum().unwrap().voters.len(), standbys)
    }

    /// Advances the simulation by `time`, and returns whether a write was acknowledged.
    pub fn run(&mut self, time: Duration) -> bool {
        let before = self.checker.acknowledgements;
        self.run_until(time, |_| false);
        self.checker.acknowledgements > before
    }

    /// Returns whether a write that begins from now on is acknowledged in time.
    pub fn resumes_within(&mut self, time: Duration) -> bool {
        let written = self.checker.written;
        self.run_until(time, |world| world.checker.last_acknowledged > written)
    }

    /// Returns whether the condition came true in time.
    pub fn run_until(&mut self, time: Duration, condition: impl Fn(&Self) -> bool) -> bool {
        let end = self.now + time;
        while !condition(self) {
            if self.now >= end {
                return false;
            }
            self.now += TICK / STEPS_PER_TICK;
            self.steps += 1;
            self.all().for_each(|at| self.step(at));
            self.checker.check_leases(&self.hosts, self.now);
            self.trace();
        }
        true
    }

    /// While the faults stay as they are, writes resume if a healthy majority holds the acknowledged ones.
    pub fn check_liveness(&mut self, time: Duration) {
        if !self.resumes_within(time) && self.has_able_majority() {
            self.checker.note(Violation::WritesDoNotResume);
        }
    }

    /// Writes must resume in time, whatever the record has become.
    pub fn expect_writes(&mut self, time: Duration) {
        if !self.resumes_within(time) {
            self.checker.note(Violation::WritesDoNotResume);
        }
    }

    /// Whether most voters are healthy, hear each other, and include the last writer or all standbys.
    fn has_able_majority(&self) -> bool {
        let Some((quorum, record)) = self.quorum().zip(self.record()) else {
            return false;
        };
        let healthy = Vec::from_iter(self.all().filter(|at| self.hosts[*at].is_healthy(self.now)));
        (0..1_u32 << healthy.len()).any(|subset| {
            let chosen = healthy.iter().enumerate();
            let chosen = chosen.filter(|(bit, _)| subset & (1 << bit) != 0);
            let group = Vec::from_iter(chosen.map(|(_, at)| *at));
            let member = |node: &crate::Node| {
                let at = group.iter().find(|at| **at == index(&node.name))?;
                let host = &self.hosts[*at];
                (host.agent.as_ref()?.quorum.node == *node).then_some(host)
            };
            let holds = |node: &crate::Node| member(node).is_some_and(|host| host.store.is_intact);
            let voters = Vec::from_iter(quorum.voters.iter().filter_map(member));
            // A change of the voters is incomplete while only its leader has applied it.
            let mut agents = voters.iter().flat_map(|host| &host.agent);
            let has_applied =
                agents.any(|agent| agent.register.applied_voters() == Some(&quorum.voters));
            (group.iter()).all(|one| group.iter().all(|other| self.hears(*one, *other)))
                && has_applied
                && 2 * voters.len() > quorum.voters.len()
                && (holds(record.last_writer())
                    || !record.standbys.is_empty() && record.standbys.iter().all(holds))
        })
    }

    /// Prints what has changed, up to the first violation.
    fn trace(&mut self) {
        let Some(traced) = self.traced.take() else {
            return;
        };
        let mut lines = vec![format!("cut {:?}, {:?}", self.cut, self.checker.violation)];
        lines.extend(self.hosts.iter_mut().map(|host| host.describe(self.now)));
        for line in lines.iter().filter(|line| !traced.contains(line)) {
            eprintln!("{:.2?} {line}", TICK / STEPS_PER_TICK * self.steps);
        }
        self.traced = self.checker.violation.is_none().then_some(lines);
    }

    #[track_caller]
    pub fn assert_correct(&self, case: impl std::fmt::Debug) {
        let violation = self.checker.violation;
        assert_eq!(violation, None, "{case:?}; WRITER_TRACE=1 shows the run");
    }
}

/// Names the seed when an assertion fails, also one in the code under test.
impl<M: Model> Drop for World<M> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the simulation failed with seed {}", self.seed);
        }
    }
}
