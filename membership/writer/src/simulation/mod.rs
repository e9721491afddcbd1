//! The real register, election and lease of each node, with model stores, in simulated time.
//!
//! - `host`: one node's agent, which connects them as the real one does.
//! - `store`: a database that replicates a log.
//! - `checker`: safety, after every step. Liveness is [`World::check_liveness`].
//! - `faults`: seeded sequences of faults. `WRITER_SEEDS` sets their number, and `WRITER_FIRST` the first.
//! - `scenarios`: one fault each, and the proof that the checks notice when a safeguard is missing.

mod checker;
mod faults;
mod host;
mod scenarios;
mod store;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use rand::SeedableRng;
use rand::rngs::StdRng;

use self::checker::{Checker, Violation};
use self::host::{Agent, Host};
pub(crate) use self::store::End;
use self::store::Kind;
use crate::{Message, Quorum, Record, TICK};

const STEPS_PER_TICK: u32 = 2;
/// Writes resume within this time of one fault, if they can, and within twice that of several.
const RESUMPTION_MAX: Duration = Duration::from_secs(10);

/// A safeguard that the simulation withholds, by falsifying its input.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Harm {
    AcknowledgesAlone,
    TrustsStaleRecord,
    RenewsFromCachedQuorum,
    IgnoresHungDisk,
    IgnoresFullDisk,
    AnyNodeVetoesFailover,
    LeavesOneByOne,
    WaitsForAbsentRequests,
}

struct World {
    hosts: Vec<Host>,
    kind: Kind,
    /// The second of each pair hears nothing from the first.
    cut: BTreeSet<(usize, usize)>,
    in_flight: Vec<(usize, usize, Message)>,
    rng: StdRng,
    now: Instant,
    steps: u32,
    next_id: u64,
    is_paused: bool,
    harm: Option<Harm>,
    checker: Checker,
    /// With `WRITER_TRACE`, the last line that was printed for the network and for each host.
    traced: Option<Vec<String>>,
}

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn index(name: &str) -> usize {
    name[1..].parse().unwrap()
}

impl World {
    /// A cluster whose first node is the writer. The seed also chooses the kind of store.
    fn new(seed: u64, size: usize) -> Self {
        let kinds = [Kind::Server, Kind::Pages, Kind::Rows];
        Self::of(kinds[usize::try_from(seed % 3).unwrap()], seed, size)
    }

    fn of(kind: Kind, seed: u64, size: usize) -> Self {
        let now = Instant::now();
        let mut world = Self {
            hosts: (0..size).map(|at| Host::new(at, now)).collect(),
            kind,
            cut: BTreeSet::new(),
            in_flight: Vec::new(),
            rng: StdRng::seed_from_u64(seed),
            now,
            steps: 0,
            next_id: 0,
            is_paused: false,
            harm: None,
            checker: Checker::default(),
            traced: std::env::var_os("WRITER_TRACE").map(|_| Vec::new()),
        };
        world.heal();
        world.hosts[0].store.owner = Some(world.agent(0).register.quorum().node.id);
        world.hosts[0].store.is_intact = true;
        world.run(TICK);
        world.override_voters(0);
        world.run(seconds(4));
        world
    }

    fn all(&self) -> std::ops::Range<usize> {
        0..self.hosts.len()
    }

    fn agent(&mut self, at: usize) -> &mut Agent {
        self.hosts[at].agent.as_mut().unwrap()
    }

    fn hears(&self, listener: usize, speaker: usize) -> bool {
        !self.cut.contains(&(speaker, listener)) && self.hosts[speaker].is_responsive()
    }

    /// The newest state that a running node knows.
    fn quorum(&self) -> Option<&Quorum> {
        let agents = self.hosts.iter().filter_map(|host| host.agent.as_ref());
        Some(&agents.max_by_key(|agent| agent.progress)?.quorum)
    }

    fn record(&self) -> Option<&Record> {
        self.quorum()?.record.as_ref()
    }

    fn writer(&self) -> usize {
        index(&self.record().unwrap().writer.name)
    }

    /// The numbers of voters and standbys.
    fn shape(&self) -> (usize, usize) {
        let standbys = self.record().unwrap().standbys.len();
        (self.quorum().unwrap().voters.len(), standbys)
    }

    /// Advances the simulation by `time`, and returns whether a write was acknowledged.
    fn run(&mut self, time: Duration) -> bool {
        let before = self.checker.acknowledgements;
        self.run_until(time, |_| false);
        self.checker.acknowledgements > before
    }

    /// Returns whether a write that begins from now on is acknowledged in time.
    fn resumes_within(&mut self, time: Duration) -> bool {
        let written = self.checker.written;
        self.run_until(time, |world| world.checker.last_acknowledged > written)
    }

    /// Returns whether the condition came true in time.
    fn run_until(&mut self, time: Duration, condition: impl Fn(&Self) -> bool) -> bool {
        let end = self.now + time;
        while !condition(self) {
            if self.now >= end {
                return false;
            }
            (self.now, self.steps) = (self.now + TICK / STEPS_PER_TICK, self.steps + 1);
            self.all().for_each(|at| self.step(at));
            self.checker.check_leases(&self.hosts, self.now);
            self.trace();
        }
        true
    }

    /// While the faults stay as they are, writes resume if a healthy majority holds the acknowledged ones.
    fn check_liveness(&mut self, time: Duration) {
        if !self.resumes_within(time) && self.has_able_majority() && !self.hides_full_disk() {
            self.checker.note(Violation::WritesDoNotResume);
        }
    }

    /// Whether the writer's disk is full, and its agent is too old to report that.
    fn hides_full_disk(&self) -> bool {
        let writer = &self.hosts[self.writer()];
        writer.is_old && writer.disk.is_full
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
        lines.extend(self.hosts.iter().map(|host| host.describe(self.now)));
        for line in lines.iter().filter(|line| !traced.contains(line)) {
            eprintln!("{:.2?} {line}", TICK / STEPS_PER_TICK * self.steps);
        }
        self.traced = self.checker.violation.is_none().then_some(lines);
    }

    #[track_caller]
    fn assert_correct(&self, case: impl std::fmt::Debug) {
        let violation = self.checker.violation;
        assert_eq!(violation, None, "{case:?}; WRITER_TRACE=1 shows the run");
    }
}
