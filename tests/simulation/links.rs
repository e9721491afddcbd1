//! Three linked clusters in a ring, with outages that outlast tombstones, partitions and crashing
//! carriers.
//!
//! Time advances in fixed steps, and a message takes one. `SIMULATION_FIRST` and `SIMULATION_SEEDS`
//! choose the seeds.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use basic_sync::link::{Batch, Checkpoint, Export, Filter, HOLDS, Hold, Spread};
use basic_sync::model::document::{Action, Merge};
use basic_sync::model::{Collection, Key, ReplicaId};
use basic_sync::protocol::{
    AckTarget, Config, Input, Now, Operation, Output, Policy, Replica, RequestId, TakeIn,
    WriteRequest, commit,
};
use basic_sync::storage::{MemoryStorage, read, state};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::world::{name, number};

const STEP: Duration = Duration::from_millis(250);
const TOMBSTONE_AGE_MS: u64 = 6000;
/// Nodes 0 and 1 are the first cluster, and so on.
const NODES: usize = 6;
const LINKED: [&str; 4] = ["users", "hits", "tags", "forms"];

struct Node {
    disk: MemoryStorage,
    replica: Replica,
    inbox: Vec<Input>,
}

/// One end of a two-way link's connection.
struct End {
    node: usize,
    export: Export,
    /// Batches in flight to this end, each with the time up to which it completes the data.
    arriving: VecDeque<(Batch, Option<u64>)>,
    pass_began: u64,
    received_until: u64,
    candidate: Checkpoint,
    spread: Spread,
}

#[derive(Default)]
struct ClusterLink {
    session: Option<[End; 2]>,
    down_until: u64,
}

struct World {
    random: StdRng,
    elapsed: Duration,
    nodes: Vec<Node>,
    /// Link `n` joins the clusters `n` and `n + 1`.
    links: [ClusterLink; 3],
    /// Until when each cluster's nodes cannot reach each other.
    split_until: [u64; 3],
    holds: bool,
    shipped: usize,
    hits: i64,
    users: Vec<Key>,
    deleted: BTreeSet<Key>,
}

fn key(collection: &str, name: impl ToString) -> Key {
    Key::new(Collection::new(collection).unwrap(), &name.to_string()).unwrap()
}

fn filter() -> Filter {
    Filter(LINKED.map(str::to_owned).into())
}

fn at(elapsed: Duration) -> Now {
    let wall_ms = 1_700_000_000_000 + u64::try_from(elapsed.as_millis()).unwrap();
    Now { wall_ms, elapsed }
}

fn open(disk: MemoryStorage, node: usize, now: Now, seed: u64) -> Node {
    let mut config = Config {
        name: name(node),
        tombstone_age: Duration::from_millis(TOMBSTONE_AGE_MS),
        standing_every: 1,
        ..Config::default()
    };
    for (name, merge) in [
        ("hits", Merge::Counter),
        ("tags", Merge::Set),
        ("forms", Merge::Fields),
    ] {
        let policy = Policy {
            merge,
            ..Policy::default()
        };
        config.policies.named.insert(name.to_owned(), policy);
    }
    let id = ReplicaId([u8::try_from(node).unwrap() + 1; 16]);
    let peer = name(node ^ 1);
    Node {
        replica: Replica::open(&disk, config, id, now, seed).unwrap(),
        inbox: vec![Input::Peers(vec![peer.clone()]), Input::LinkUp(peer)],
        disk,
    }
}

impl World {
    fn new(seed: u64, holds: bool) -> Self {
        let open = |node| {
            open(
                MemoryStorage::default(),
                node,
                at(Duration::ZERO),
                seed + node as u64,
            )
        };
        let mut world = Self {
            random: StdRng::seed_from_u64(seed),
            elapsed: Duration::ZERO,
            nodes: (0..NODES).map(open).collect(),
            links: Default::default(),
            split_until: [0; 3],
            holds,
            shipped: 0,
            hits: 0,
            users: Vec::new(),
            deleted: BTreeSet::new(),
        };
        for link in 0..3 {
            for cluster in [link, (link + 1) % 3] {
                world.store_hold(2 * cluster, link, &Hold::new(filter()));
            }
        }
        (0..8).for_each(|_| world.step());
        world
    }

    fn now_ms(&self) -> u64 {
        at(self.elapsed).wall_ms
    }

    /// Returns whether every write and import among the inputs succeeded.
    fn commit(&mut self, node: usize, inputs: Vec<Input>) -> bool {
        let Node { disk, replica, .. } = &mut self.nodes[node];
        let mut succeeded = true;
        for output in commit(replica, disk, at(self.elapsed), inputs).unwrap() {
            let message = match output {
                Output::Send(peer, message) if number(&peer) == node ^ 1 => message,
                Output::Broadcast(message) => message,
                Output::Reply(_, Err(_)) | Output::TakenIn(_, Err(_)) => {
                    succeeded = false;
                    continue;
                }
                _ => continue,
            };
            if self.split_until[node / 2] <= self.now_ms() {
                self.nodes[node ^ 1]
                    .inbox
                    .push(Input::Message(name(node), message));
            }
        }
        succeeded
    }

    fn write(&mut self, node: usize, key: Key, action: Action) -> bool {
        let request = WriteRequest {
            id: RequestId(1),
            operations: vec![Operation::new(key, action)],
            acks: AckTarget::Local,
            acks_timeout: Duration::ZERO,
        };
        self.commit(node, vec![Input::Write(request)])
    }

    fn value(&self, node: usize, key: &Key) -> Option<String> {
        let record = read(&self.nodes[node].disk, |reader| state::entry(reader, key)).unwrap();
        Some(String::from_utf8(record?.document.value(0)?.to_vec()).unwrap())
    }

    fn store_hold(&mut self, node: usize, link: usize, hold: &Hold) {
        if self.holds {
            let json = serde_json::to_vec(hold).unwrap();
            self.write(node, key(HOLDS, link), Action::Put(json.into()));
        }
    }

    fn checkpoint(&self, node: usize) -> Checkpoint {
        Checkpoint {
            vector: self.nodes[node].replica.vector().clone(),
            at_ms: self.now_ms(),
        }
    }

    fn step(&mut self) {
        self.elapsed += STEP;
        for node in 0..NODES {
            let mut inputs = std::mem::take(&mut self.nodes[node].inbox);
            inputs.push(Input::Tick);
            self.commit(node, inputs);
        }
        for link in 0..3 {
            if self.links[link].down_until <= self.now_ms() {
                let session = self.links[link].session.take();
                let session = session.unwrap_or_else(|| self.connect(link));
                self.links[link].session = self.exchange(link, session);
            }
        }
    }

    fn connect(&mut self, link: usize) -> [End; 2] {
        let nodes =
            [link, (link + 1) % 3].map(|cluster| 2 * cluster + self.random.random_range(0..2));
        [0, 1].map(|side| End {
            node: nodes[side],
            export: Export::new(filter(), self.checkpoint(nodes[1 - side]).vector),
            arriving: VecDeque::new(),
            pass_began: 0,
            received_until: 0,
            spread: Spread::default(),
            candidate: self.checkpoint(nodes[side]),
        })
    }

    /// Runs one exchange, as the agent's session does. Returns `None` if it fails.
    fn exchange(&mut self, link: usize, mut ends: [End; 2]) -> Option<[End; 2]> {
        for end in &mut ends {
            while let Some((batch, mark)) = end.arriving.pop_front() {
                batch.check(&filter()).unwrap();
                end.export.learn(&batch.claim);
                let import = Input::TakeIn(TakeIn {
                    id: RequestId(2),
                    changes: batch.changes,
                    claim: Some(batch.claim),
                });
                self.commit(end.node, vec![import]).then_some(())?;
                end.received_until = mark.unwrap_or(end.received_until);
            }
        }
        let synced = ends[0].received_until.min(ends[1].received_until);
        let spread = ends.each_mut().map(|end| {
            end.spread
                .update(&self.nodes[end.node].disk, end.received_until)
                .unwrap()
        });
        for side in 0..2 {
            let end = &mut ends[side];
            if let Some(hold) = self.value(end.node, &key(HOLDS, link)) {
                let mut hold: Hold = serde_json::from_str(&hold).unwrap();
                if hold.advance(&end.candidate, synced, spread[1 - side], TOMBSTONE_AGE_MS) {
                    self.store_hold(end.node, link, &hold);
                    end.candidate = self.checkpoint(end.node);
                }
            }
            if end.export.is_between_passes() {
                end.pass_began = self.now_ms();
            }
            // Small batches let faults strike in the middle of a pass.
            let batch = end.export.next(&self.nodes[end.node].disk, 600).unwrap()?;
            let mark = end.export.is_between_passes().then_some(end.pass_began);
            self.shipped += batch.changes.len();
            ends[1 - side].arriving.push_back((batch, mark));
        }
        Some(ends)
    }

    fn client_writes(&mut self) {
        let (node, small) = (
            self.random.random_range(0..NODES),
            self.random.random_range(0..4),
        );
        let patch = |text: String| Action::Patch(text.into());
        match self.random.random_range(0..7) {
            0 => {
                self.users.push(key("users", self.users.len()));
                self.write(
                    node,
                    self.users[self.users.len() - 1].clone(),
                    Action::Put("1".into()),
                );
            }
            1 | 2 if !self.users.is_empty() => {
                let recent = self.users.len().saturating_sub(8)..self.users.len();
                let user = self.users[self.random.random_range(recent)].clone();
                // An update is always older than the key's deletion, which must therefore win.
                if small > 1 && !self.deleted.contains(&user) {
                    self.write(node, user, Action::Put(node.to_string().into()));
                } else if self.write(node, user.clone(), Action::Delete) {
                    self.deleted.insert(user);
                }
            }
            3 => {
                self.hits +=
                    i64::from(self.write(node, key("hits", 0), patch(r#"{"add":1}"#.into())));
            }
            4 => {
                let verb = ["add", "remove"][node % 2];
                self.write(
                    node,
                    key("tags", 0),
                    patch(format!(r#"{{"{verb}":[{small}]}}"#)),
                );
            }
            5 => drop(self.write(
                node,
                key("forms", 0),
                patch(format!(r#"{{"f{small}":{node}}}"#)),
            )),
            _ => drop(self.write(node, key("private", node / 2), Action::Put("1".into()))),
        }
    }

    fn fault(&mut self) {
        let which = self.random.random_range(0..3);
        let until = self.now_ms() + self.random.random_range(0..5 * TOMBSTONE_AGE_MS);
        match self.random.random_range(0..100) {
            0 => {
                self.links[which] = ClusterLink {
                    session: None,
                    down_until: until,
                }
            }
            // A whole cluster is cut off.
            1 => {
                for link in [which, (which + 2) % 3] {
                    self.links[link] = ClusterLink {
                        session: None,
                        down_until: until,
                    };
                }
            }
            2 => self.split_until[which] = until,
            3..6 => {
                let node = self.links[which]
                    .session
                    .as_ref()
                    .map_or(which, |ends| ends[0].node);
                for link in &mut self.links {
                    link.session
                        .take_if(|ends| ends.iter().any(|end| end.node == node));
                }
                let disk = std::mem::take(&mut self.nodes[node].disk);
                self.nodes[node] = open(disk, node, at(self.elapsed), self.random.random());
                self.nodes[node ^ 1]
                    .inbox
                    .extend([Input::LinkDown(name(node)), Input::LinkUp(name(node))]);
            }
            _ => {}
        }
    }

    fn run(mut self) -> Result<(), String> {
        for _ in 0..400 {
            self.fault();
            self.client_writes();
            self.step();
        }
        // The last outage ends, then the holds are released and the tombstones collected.
        (0..400).for_each(|_| self.step());
        let shipped = self.shipped;
        (0..20).for_each(|_| self.step());
        if self.shipped != shipped {
            return Err("writes are still being sent around".to_owned());
        }
        for node in 0..NODES {
            self.check(node)
                .map_err(|error| format!("node {node}: {error}"))?;
        }
        Ok(())
    }

    fn check(&self, node: usize) -> Result<(), String> {
        let disk = &self.nodes[node].disk;
        for user in &self.users {
            let stored = read(disk, |reader| state::entry(reader, user)).unwrap();
            match (self.deleted.contains(user), self.value(node, user)) {
                (true, Some(_)) => return Err(format!("{user:?} is back")),
                (true, None) if stored.is_some() => {
                    return Err(format!("{user:?} keeps its tombstone"));
                }
                (false, None) => return Err(format!("{user:?} is lost")),
                _ => {}
            }
        }
        if self.value(node, &key("hits", 0)) != Some(self.hits.to_string()) {
            return Err(format!("the counter is not {}", self.hits));
        }
        if self
            .value(node, &key("private", (node / 2 + 1) % 3))
            .is_some()
        {
            return Err("it has data outside the filter".to_owned());
        }
        for name in LINKED {
            let collection = Collection::new(name).unwrap();
            let list = |disk| {
                read(disk, |reader| {
                    state::documents(reader, &collection, "", None, 1000, 0)
                })
            };
            let [own, first] =
                [disk, &self.nodes[0].disk].map(|disk| list(disk).unwrap().documents);
            if own != first {
                return Err(format!("{name} differs from node 0: {own:?} and {first:?}"));
            }
        }
        Ok(())
    }
}

/// In seed 6, a node that was cut off from its cluster carries a link and sends a write from before
/// a deletion.
#[test]
fn three_clusters_converge_and_no_deletion_comes_back() {
    let setting = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let first = setting("SIMULATION_FIRST", 0);
    for seed in first..first + setting("SIMULATION_SEEDS", 8) {
        World::new(seed, true)
            .run()
            .unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
}

#[test]
fn without_holds_the_checker_finds_a_resurrected_key() {
    let mut errors = (0..20).filter_map(|seed| World::new(seed, false).run().err());
    assert!(errors.any(|error| error.contains("is back")));
}
