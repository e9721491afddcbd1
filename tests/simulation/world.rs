//! Virtual time, disks and crashes.
//!
//! This is a discrete-event simulation. Like the driver, a replica commits all pending inputs at
//! once when its disk is idle. Pushes and snapshot chunks are sent before the commit is durable,
//! and other outputs after. A crash loses the inbox and unsent outputs. It keeps the disk, except
//! possibly a commit that was not yet durable. A commit can also fail without a crash, before or
//! after its pushes are sent.

mod chaos;
mod checks;
mod commits;
mod network;
mod restores;

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use basic_sync::model::document::{Action, Merge};
use basic_sync::model::{Collection, Delta, Key, ReplicaId};
use basic_sync::protocol::{
    AckTarget, Config, Counters, Input, Message, Now, Operation, Output, Policies, Policy, Replica,
    RequestId, Status, WriteRefused, WriteRequest,
};
use basic_sync::storage::history::Keep;
use basic_sync::storage::{self, MemoryStorage, read};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

pub(crate) use self::commits::Commit;
use self::network::{links, mesh_of};
pub(crate) use self::network::{name, number};
use self::restores::Restore;
use crate::history::History;
use crate::mutation::Mutation;
use crate::options::Options;

/// The total time that replicas may take to converge.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(300);

/// Wall-clock time at which every run begins, in milliseconds since 1970.
const BEGIN_MS: u64 = 1_700_000_000_000;

/// The fraction of commits that reach a disk that does not sync, before a crash.
const SYNCED: f64 = 0.02;

/// The retention of document history.
const HISTORY: Keep = Keep {
    versions: 3,
    age: None,
};

/// A scheduled event.
#[derive(Debug)]
enum Event {
    /// A message arrives.
    Deliver {
        from: usize,
        to: usize,
        message: Message,
    },
    /// A replica's disk is free, and it processes its inbox. Ignored if it has crashed since.
    Commit { replica: usize, life: u64 },
    /// A replica's deadline. Ignored if it has crashed since.
    Tick { replica: usize, life: u64 },
    /// A client writes.
    Write,
    /// Some replica crashes.
    Crash,
    /// A crashed replica starts again.
    Start { replica: usize },
    /// A replica has connected to another. Ignored if either has crashed since.
    LinkUp { from: usize, to: usize, link: u64 },
    /// Some replicas are cut off from the others.
    Partition,
    /// All partitions heal.
    Heal,
    /// A faulty clock jumps, or is corrected.
    ClockStep,
}

struct Node {
    disk: MemoryStorage,
    /// How often its disk was replaced by an empty one.
    disks: u8,
    /// Its cluster. It knows only the replicas of the same cluster.
    cluster: u8,
    /// An old copy of the disk.
    backup: Option<MemoryStorage>,
    /// The number of this disk's quarantined writes that were already checked.
    exported: usize,
    /// The contents that survive a crash if the disk does not sync.
    synced: MemoryStorage,
    /// `None` while it is down.
    replica: Option<Replica>,
    /// The number of times that it has started.
    life: u64,
    inbox: Vec<Input>,
    committing: bool,
    next_tick: Duration,
    /// Its wall clock's offset from the beginning of the run, in milliseconds.
    clock_offset: i64,
    /// The additional offset while the clock is wrong.
    clock_error: i64,
    /// Its highest clock reading, in milliseconds since 1970.
    latest_ms: u64,
}

/// One run.
pub(crate) struct World {
    options: Options,
    random: StdRng,
    now: Duration,
    events: BinaryHeap<Reverse<(Duration, u64)>>,
    pending: HashMap<u64, Event>,
    next_event: u64,
    nodes: Vec<Node>,
    /// The neighbours of each replica.
    links: Vec<BTreeSet<usize>>,
    /// `connections[a][b]`: the number of the latest connection from a to b, and whether it is
    /// up.
    connections: Vec<Vec<(u64, bool)>>,
    /// `cut[a][b]`: messages from a to b are lost.
    cut: Vec<Vec<bool>>,
    /// `last_arrival[a][b]`: when the latest message from a arrives at b.
    last_arrival: Vec<Vec<Duration>>,
    chaos: bool,
    /// Every commit fails.
    pub(crate) disks_fail: bool,
    /// The safeguard that is disabled in the replicas or their disks.
    mutation: Option<Mutation>,
    next_request: u64,
    /// The highest low watermark that any replica has had, in milliseconds since 1970.
    watermark_ms: u64,
    pub(crate) history: History,
    /// Enabled only on request, because it takes a fifth of a run's time.
    trace: Option<DefaultHasher>,
    /// Counters of replicas that have crashed.
    past: Counters,
    pub(crate) commits_failed: u64,
    pub(crate) messages_lost: u64,
    pub(crate) clock_steps: u64,
    pub(crate) disks_lost: u64,
    pub(crate) disks_restored: u64,
    /// Disks that were a copy of another replica's.
    pub(crate) disks_copied: u64,
    /// The bytes of a backup.
    file: Option<Vec<u8>>,
    /// Restores that wait for the reply to a batch.
    restores: HashMap<RequestId, Restore>,
    pub(crate) backups_restored: u64,
    /// Writes whose condition did not hold.
    pub(crate) conditions_failed: u64,
}

impl World {
    pub(crate) fn new(seed: u64, options: Options) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let spread = i64::try_from(options.clock_spread.as_millis()).unwrap_or(0);
        let nodes = (0..options.replicas)
            .map(|_| Node {
                disk: MemoryStorage::default(),
                disks: 0,
                cluster: 0,
                backup: None,
                exported: 0,
                synced: MemoryStorage::default(),
                replica: None,
                life: 0,
                inbox: Vec::new(),
                committing: false,
                next_tick: Duration::MAX,
                clock_offset: random.random_range(0..=spread),
                clock_error: 0,
                latest_ms: 0,
            })
            .collect();
        let cut = vec![vec![false; options.replicas]; options.replicas];
        let last_arrival = vec![vec![Duration::ZERO; options.replicas]; options.replicas];
        let mut world = Self {
            random,
            now: Duration::ZERO,
            events: BinaryHeap::new(),
            pending: HashMap::new(),
            next_event: 0,
            nodes,
            links: links(&options),
            connections: vec![vec![(0, false); options.replicas]; options.replicas],
            cut,
            last_arrival,
            chaos: true,
            disks_fail: false,
            mutation: None,
            next_request: 0,
            watermark_ms: 0,
            history: History::default(),
            trace: None,
            past: Counters::default(),
            commits_failed: 0,
            messages_lost: 0,
            clock_steps: 0,
            disks_lost: 0,
            disks_restored: 0,
            disks_copied: 0,
            file: None,
            restores: HashMap::new(),
            backups_restored: 0,
            conditions_failed: 0,
            options,
        };
        for replica in 0..world.nodes.len() {
            world.start(replica);
        }
        world
    }

    /// A world in which a safeguard that the invariants depend on is disabled.
    pub(crate) fn mutated(seed: u64, options: Options, mutation: Mutation) -> Self {
        let mut world = Self::new(seed, options);
        world.mutation = Some(mutation);
        world.history.unseen = true;
        world
    }

    /// Runs the chaos phase, heals all faults, and checks the final state.
    pub(crate) fn run_whole(&mut self) {
        // The cluster must form first. Replicas that run without contact for longer than the
        // tombstone retention count as separate clusters.
        self.chaos = false;
        self.run_until(Duration::from_secs(1) + self.options.link_delay);
        self.chaos = true;
        self.at(self.now, Event::Write);
        self.after_about(self.options.crash_interval, Event::Crash);
        self.after_about(self.options.partition_interval, Event::Partition);
        self.at(self.now, Event::ClockStep);
        self.run_until(self.now + self.options.chaos);
        self.end_faults();
        self.converge();
        self.check_end();
    }

    /// Ends all faults: every replica runs and reaches every other.
    pub(crate) fn end_faults(&mut self) {
        self.chaos = false;
        self.heal();
        if !self.options.clocks_stay_wrong {
            self.nodes.iter_mut().for_each(|node| node.clock_error = 0);
        }
        for replica in 0..self.nodes.len() {
            if self.nodes[replica].replica.is_none() {
                self.start(replica);
            }
        }
    }

    /// Runs until all replicas have the same writes, or the timeout expires.
    pub(crate) fn converge(&mut self) {
        let latest = self.now + CONVERGENCE_TIMEOUT;
        self.run_until(self.now + Duration::from_secs(10));
        // Slow links and small chunks take longer. A mutated replica may never converge.
        while self.mutation.is_none() && self.now < latest && !self.are_level() {
            self.run_until(self.now + Duration::from_secs(2));
        }
        // The deletion of an expired document is an ordinary write.
        let mut buried = None;
        while buried != Some(self.counters().buried) {
            buried = Some(self.counters().buried);
            self.run_until(self.now + Duration::from_secs(2));
        }
    }

    /// The counters of all replicas, summed over all their runs.
    pub(crate) fn counters(&self) -> Counters {
        let live_replicas = self.nodes.iter().flat_map(|node| &node.replica);
        live_replicas.fold(self.past, |sum, replica| sum + replica.counters())
    }

    /// Runs to the end, and returns a fingerprint of all events.
    pub(crate) fn trace(mut self) -> u64 {
        self.trace = Some(DefaultHasher::new());
        self.run_whole();
        self.trace.map_or(0, |trace| trace.finish())
    }

    pub(crate) fn disk(&self, replica: usize) -> &MemoryStorage {
        &self.nodes[replica].disk
    }

    /// Replaces the disk of a stopped replica.
    pub(crate) fn replace_disk(&mut self, replica: usize, disk: MemoryStorage) {
        assert!(
            self.nodes[replica].replica.is_none(),
            "only a stopped replica's disk is replaced"
        );
        self.nodes[replica].disk = disk;
        self.history.replace_disk(replica);
    }

    /// Gives a stopped replica an empty disk, and therefore a new identity.
    pub(crate) fn lose_disk(&mut self, replica: usize) {
        self.replace_disk(replica, MemoryStorage::default());
        self.nodes[replica].disks += 1;
    }

    /// Crashes a replica, which loses whatever it had not yet committed or sent.
    pub(crate) fn crash(&mut self, replica: usize) {
        let node = &mut self.nodes[replica];
        if let Some(gone) = node.replica.take() {
            self.past = self.past + gone.counters();
        }
        node.inbox.clear();
        node.committing = false;
        if self.mutation == Some(Mutation::NoSync) {
            node.disk = node.synced.fork();
        }
    }

    /// Starts a replica from its disk.
    pub(crate) fn start(&mut self, replica: usize) {
        if self.random.random_bool(self.options.clock_steps_back) {
            self.nodes[replica].clock_offset -= self.random.random_range(0..2_000);
        }
        let mut config = Config {
            chunk_changes: self.options.chunk_changes,
            name: name(replica),
            tombstone_age: self.options.tombstone_age,
            absent_max: self.options.absent_max,
            snapshot_from: self.options.snapshot_from,
            snapshot_window: 32,
            index_bytes: 1_000,
            index_rows: self.options.chunk_changes.div_ceil(2),
            // Some documents are larger, with several writes.
            piece_bytes: 200,
            standing_every: self.options.standing_every,
            early_pause: Duration::from_secs(1),
            mesh: mesh_of(&self.options, replica),
            ..Config::default()
        };
        // Replica 0 may lack the merge policies.
        if !(self.options.disagreement && replica == 0) {
            config.policies = policies();
        }
        let seed = self.random.random();
        let mut identity = [u8::try_from(replica).expect("few replicas") + 1; 16];
        identity[15] = self.nodes[replica].disks;
        let identity = ReplicaId(identity);
        let now = self.time_of(replica);
        let node = &mut self.nodes[replica];
        let opened = Replica::open(&node.disk, config, identity, now, seed);
        node.replica = Some(opened.expect("memory does not fail"));
        node.life += 1;
        node.next_tick = Duration::MAX;
        self.set_peers(replica);
        for peer in self.linked_from(replica) {
            self.connect(replica, peer);
        }
        for peer in (0..self.nodes.len()).filter(|peer| *peer != replica) {
            if self.linked_from(peer).contains(&replica) && self.nodes[peer].replica.is_some() {
                self.input(peer, Input::LinkDown(name(replica)));
                self.connect(peer, replica);
            }
        }
    }

    /// An operator fences `replica`, through the replica `on`.
    pub(crate) fn give_up(&mut self, on: usize, replica: usize) {
        self.input(on, Input::GiveUp(name(replica)));
    }

    /// Submits a client's write to a replica, and returns the request id.
    pub(crate) fn write(
        &mut self,
        replica: usize,
        writes: Vec<(Key, Action)>,
        acks: AckTarget,
    ) -> RequestId {
        let operations = writes.into_iter();
        let operations = operations.map(|(key, action)| Operation::new(key, action));
        self.ask(replica, operations.collect(), acks)
    }

    /// Submits operations that may have conditions. Some get a time to live.
    fn ask(
        &mut self,
        replica: usize,
        mut operations: Vec<Operation>,
        acks: AckTarget,
    ) -> RequestId {
        self.next_request += 1;
        let id = RequestId(self.next_request);
        self.history.attempt(id, replica, &operations);
        for operation in &mut operations {
            let puts = matches!(operation.action, Action::Put(_));
            if puts && self.random.random_bool(self.options.ttl) {
                operation.ttl = Some(Duration::from_secs(self.random.random_range(1..20)));
            }
        }
        let acks_timeout = Duration::from_secs(2);
        self.input(
            replica,
            Input::Write(WriteRequest {
                id,
                operations,
                acks,
                acks_timeout,
            }),
        );
        id
    }

    /// Sets a replica's clock error in milliseconds; 0 corrects the clock.
    pub(crate) fn set_clock(&mut self, replica: usize, error: i64) {
        self.nodes[replica].clock_error = error;
    }

    /// The status of a running replica.
    pub(crate) fn status(&self, replica: usize) -> Status {
        self.running(replica).status()
    }

    fn running(&self, replica: usize) -> &Replica {
        let running = self.nodes[replica].replica.as_ref();
        running.expect("it runs")
    }

    /// Processes events until `end`.
    pub(crate) fn run_until(&mut self, end: Duration) {
        while let Some(Reverse((at, id))) = self.events.peek().copied() {
            if at > end {
                break;
            }
            self.events.pop();
            self.now = at;
            if let Some(event) = self.pending.remove(&id) {
                self.handle_event(event);
            }
        }
        self.now = end;
    }

    fn handle_event(&mut self, event: Event) {
        if let Some(trace) = &mut self.trace {
            (self.now.as_micros(), format!("{event:?}")).hash(trace);
        }
        match event {
            Event::Deliver { from, to, message } => {
                if !self.cut[from][to] {
                    self.input(to, Input::Message(name(from), message));
                }
            }
            Event::Commit { replica, life } if self.nodes[replica].life == life => {
                self.commit(replica, Commit::Whole);
            }
            Event::Tick { replica, life } if self.nodes[replica].life == life => {
                self.nodes[replica].next_tick = Duration::MAX;
                self.input(replica, Input::Tick);
            }
            Event::Commit { .. } | Event::Tick { .. } => {}
            Event::Write if self.chaos => {
                self.client_writes();
                self.after_about(self.options.write_interval, Event::Write);
            }
            Event::Crash if self.chaos => {
                self.some_replica_crashes();
                self.after_about(self.options.crash_interval, Event::Crash);
            }
            Event::Partition if self.chaos => {
                let replica = self.random.random_range(0..self.nodes.len());
                let node = &mut self.nodes[replica];
                node.backup.get_or_insert_with(|| node.disk.fork());
                let island: Vec<usize> = (0..self.nodes.len())
                    .filter(|_| self.random.random_bool(0.4))
                    .collect();
                self.isolate(&island);
                self.some_replica_is_backed_up();
                // Some partitions are one-way.
                if self.random.random_bool(0.3) {
                    for a in 0..self.nodes.len() {
                        self.cut[a][..a].fill(false);
                    }
                }
                self.after_about(self.options.partition_interval / 2, Event::Heal);
            }
            Event::Heal if self.chaos => {
                self.heal();
                if self.random.random_bool(0.5) {
                    self.some_replica_is_restored();
                }
                self.after_about(self.options.partition_interval, Event::Partition);
            }
            Event::LinkUp { from, to, link } => self.is_connected(from, to, link),
            Event::Start { replica } => {
                if self.nodes[replica].replica.is_none() {
                    self.start(replica);
                }
            }
            Event::ClockStep if self.chaos => {
                self.some_clock_steps();
                self.after_about(self.options.clock_step_interval, Event::ClockStep);
            }
            Event::Write | Event::Crash | Event::Partition | Event::Heal | Event::ClockStep => {}
        }
    }

    /// Queues an input for a replica, which processes it when its disk is free.
    fn input(&mut self, replica: usize, input: Input) {
        let node = &mut self.nodes[replica];
        if node.replica.is_none() {
            return;
        }
        node.inbox.push(input);
        if !node.committing {
            node.committing = true;
            let life = node.life;
            let micros = u64::try_from(self.options.commit_max.as_micros()).unwrap_or(1);
            let pause = Duration::from_micros(self.random.random_range(0..micros));
            self.at(self.now + pause, Event::Commit { replica, life });
        }
    }

    fn output(&mut self, replica: usize, output: Output) {
        match output {
            Output::Reply(id, Ok(receipt)) => {
                self.check_acks(replica, &receipt);
                self.history.acknowledge(id, &receipt);
            }
            Output::Reply(id, Err(refused)) => match refused.reason() {
                WriteRefused::NotFound(_) => {}
                WriteRefused::ConditionFailed { .. } => self.conditions_failed += 1,
                // For example, an increment of a value that a node with another merge rule wrote.
                WriteRefused::Conflict(_) => {}
                _ => panic!("{id:?} was refused: {refused}"),
            },
            Output::Mended(id, _) => panic!("{id:?}: nobody asked for mending"),
            Output::TakenIn(id, answer) => self.taken_in(id, answer),
            Output::Send(peer, message) => {
                self.send(replica, number(&peer), message);
            }
            Output::Broadcast(message) => {
                for to in self.linked_from(replica) {
                    self.send(replica, to, message.clone());
                }
            }
            Output::Multicast(peers, message) => {
                for peer in peers {
                    self.send(replica, number(&peer), message.clone());
                }
            }
        }
    }

    fn time_of(&self, replica: usize) -> Now {
        let elapsed_ms = u64::try_from(self.now.as_millis()).unwrap_or(u64::MAX);
        let node = &self.nodes[replica];
        let offset = node.clock_offset.saturating_add(node.clock_error);
        let wall_ms = (BEGIN_MS + elapsed_ms).saturating_add_signed(offset);
        Now {
            wall_ms,
            elapsed: self.now,
        }
    }

    fn at(&mut self, when: Duration, event: Event) {
        self.next_event += 1;
        self.pending.insert(self.next_event, event);
        self.events.push(Reverse((when, self.next_event)));
    }

    fn after_about(&mut self, pause: Duration, event: Event) {
        let factor = self.random.random_range(0.1..2.0);
        self.at(self.now + pause.mul_f64(factor), event);
    }
}

/// The correct wall-clock time, in a run without clock skew.
pub(crate) fn wall_ms(world: &World) -> u64 {
    let elapsed_ms = u64::try_from(world.now.as_millis()).unwrap_or(u64::MAX);
    BEGIN_MS + elapsed_ms
}

/// The quarantined writes of a disk.
fn exported(disk: &MemoryStorage) -> Vec<Delta> {
    let all = read(disk, storage::exported).expect("memory does not fail");
    all.into_iter().map(|one| one.delta).collect()
}

/// How the collections of a run are merged.
fn policies() -> Policies {
    let policy = |merge| Policy {
        merge,
        history: HISTORY,
        ..Policy::default()
    };
    let named = [Merge::Lww, Merge::Fields, Merge::Counter, Merge::Set];
    let named = named.map(|merge| (merge.to_string(), policy(merge)));
    Policies {
        named: named.into(),
        other: Policy::default(),
    }
}

pub(crate) fn key(number: usize) -> Key {
    let collection = Collection::new("users").expect("a sound name");
    Key::new(collection, &format!("k{number}")).expect("a sound name")
}
