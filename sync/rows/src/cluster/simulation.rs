//! Real workers on SQLite, with their views and the writer record, in one thread and simulated time.
//!
//! The seed decides the faults, the requests and who runs next. `SQL_SEEDS` sets the number of seeds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use basic_database_types::Member;
use basic_writer::{Members, Message, Register, TICK, Version};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rusqlite::Connection;
use tempfile::TempDir;

use super::peers::unreachable;
use super::worker::Worker;
use super::{Database, Membership};
use crate::engine::HasDialect;
use crate::replica::{Delta, Loss, export};
use crate::vector::Vector;
use crate::{Config, engine};

const NAMES: [&str; 3] = ["a", "b", "c"];
const SCHEMA: &str =
    "CREATE TABLE counter (id INT PRIMARY KEY NOT NULL, n INT); INSERT INTO counter VALUES (1, 0);
    CREATE TABLE tickets (id INT PRIMARY KEY NOT NULL, number INT UNIQUE);
    CREATE TABLE pairs (id INT PRIMARY KEY NOT NULL, a INT, b INT);
    CREATE TABLE notes (id INT PRIMARY KEY NOT NULL)";

#[derive(Default)]
struct Network {
    running: BTreeMap<usize, Database>,
    cut: BTreeSet<(usize, usize)>,
}

struct Agent {
    database: Database,
    worker: Worker,
    register: Register,
    /// Responses that wait for their acknowledgement.
    held: Vec<Held>,
}

struct Held {
    id: u32,
    term: Option<Version>,
    ticket: u64,
    write: Option<Vector>,
}

struct World {
    directory: TempDir,
    require_majority: bool,
    apps: Vec<Connection>,
    agents: [Option<Agent>; 3],
    records: [Option<Vec<u8>>; 3],
    network: Arc<Mutex<Network>>,
    in_flight: Vec<(usize, usize, Message)>,
    clock: Arc<Mutex<Instant>>,
    rng: StdRng,
    requests: u32,
    acknowledged: Vec<u32>,
}

impl Network {
    fn reach(&self, from: usize, to: usize) -> Option<Database> {
        self.running
            .get(&to)
            .filter(|_| !self.cut.contains(&(from, to)))
            .cloned()
    }
}

fn index(name: &str) -> usize {
    NAMES.iter().position(|known| *known == name).unwrap()
}

impl World {
    fn new(seed: u64, require_majority: bool) -> Self {
        let directory = tempfile::tempdir_in("/dev/shm")
            .or_else(|_| tempfile::tempdir())
            .unwrap();
        let open = |name| Connection::open(directory.path().join(format!("{name}.db"))).unwrap();
        let apps = Vec::from(NAMES.map(open));
        apps[0].execute_batch(SCHEMA).unwrap();
        if require_majority {
            apps[0]
                .execute_batch("CREATE TABLE sales (kind INT)")
                .unwrap();
        }
        let mut world = Self {
            directory,
            require_majority,
            apps,
            agents: Default::default(),
            records: Default::default(),
            network: Arc::default(),
            in_flight: Vec::new(),
            clock: Arc::new(Mutex::new(Instant::now())),
            rng: StdRng::seed_from_u64(seed),
            requests: 0,
            acknowledged: Vec::new(),
        };
        world.heal();
        world.run(50, false);
        world
    }

    fn start(&mut self, at: usize) {
        let path = self.directory.path().join(NAMES[at]);
        let config = Config {
            node: NAMES[at].to_owned(),
            require_majority: self.require_majority,
            ..crate::tests::config(&format!("sqlite:{}.db", path.display()), &path)
        };
        let (clock, network) = (self.clock.clone(), self.network.clone());
        let connect = Box::new(|_, _| unreachable!("the simulation carries all messages"));
        let (database, _) =
            Database::with_clock(config, connect, None, None, Box::new(move || *clock.lock()));
        let member = Member {
            address: ([127, 0, 0, 1], 1).into(),
            live: true,
            left: false,
        };
        let others = NAMES
            .iter()
            .filter(|name| **name != NAMES[at])
            .map(|name| (*name).to_owned());
        let members = Members {
            expected: others.clone().collect(),
            ..Members::default()
        };
        database.set_membership(Membership {
            others: others.map(|name| (name, member.clone())).collect(),
            healthy: true,
            accepting: true,
            id_offset: Some(1 + u32::try_from(at).unwrap()),
            remembered: None,
        });
        let fetch = move |node: &str, base: Vector| {
            let peer = network
                .lock()
                .reach(at, index(node))
                .ok_or_else(|| unreachable(node))?;
            let config = &peer.0.config;
            let recent = peer.0.recent.lock().export(config, &base)?;
            let file = recent.map_or_else(
                || export(&mut *engine::connect(&config.url)?, config, &base, None),
                Ok,
            );
            Delta::open(file.map_err(|_| unreachable(node))?, config.url.dialect())
        };
        let id = self.rng.random_range(1..1 << 60);
        let mut register =
            Register::open(NAMES[at], false, self.records[at].as_deref(), id).unwrap();
        register.set_members(members);
        database.update(|view| view.fencing.quorum = Some(register.quorum().into()));
        self.network.lock().running.insert(at, database.clone());
        self.agents[at] = Some(Agent {
            worker: Worker::new(database.clone(), Box::new(fetch)),
            database,
            register,
            held: Vec::new(),
        });
    }

    fn kill(&mut self, at: usize) {
        self.network.lock().running.remove(&at);
        self.agents[at] = None;
    }

    fn cut(&mut self, one: usize, other: usize) {
        self.network.lock().cut.extend([(one, other), (other, one)]);
    }

    fn isolate(&mut self, at: usize) {
        (1..3).for_each(|step| self.cut(at, (at + step) % 3));
    }

    fn heal(&mut self) {
        self.network.lock().cut.clear();
        for at in 0..3 {
            if self.agents[at].is_none() {
                self.start(at);
            }
        }
    }

    fn writer(&self) -> Option<usize> {
        let claims = self
            .agents
            .iter()
            .flatten()
            .filter_map(|agent| agent.database.view().own.claim.clone());
        claims.max().map(|claim| index(&claim.node))
    }

    fn run(&mut self, ticks: usize, load: bool) {
        for round in 0..2 * ticks {
            *self.clock.lock() += TICK / 2;
            for at in 0..3 {
                if let Some(mut agent) = self.agents[at].take() {
                    self.vote(at, &mut agent, round % 2 == 0);
                    self.hear(at, &agent.database);
                    if self.rng.random_bool(0.7) {
                        agent.worker.step(false);
                    }
                    self.release(&mut agent);
                    if load && self.rng.random_bool(0.2) {
                        self.request(at, &mut agent);
                    }
                    self.agents[at] = Some(agent);
                }
            }
        }
    }

    fn vote(&mut self, at: usize, agent: &mut Agent, tick: bool) {
        let now = *self.clock.lock();
        for (from, _, message) in self.in_flight.extract_if(.., |(_, to, _)| *to == at) {
            agent.register.receive(NAMES[from], message, now);
        }
        agent.register.propose(agent.database.0.mesh.proposal());
        if tick {
            agent.register.tick(now);
        }
        let record = &mut self.records[at];
        for (name, message) in agent.register.flush(|state| {
            *record = Some(state.to_vec());
            Ok(())
        }) {
            if self.network.lock().reach(at, index(&name)).is_some() {
                self.in_flight.push((at, index(&name), message));
            }
        }
        agent
            .database
            .update(|view| view.fencing.quorum = Some(agent.register.quorum().into()));
    }

    /// A status may be late, and outlives its connection for a while.
    fn hear(&mut self, at: usize, database: &Database) {
        for other in (0..3).filter(|other| *other != at) {
            let (name, peer) = (
                NAMES[other].to_owned(),
                self.network.lock().reach(at, other),
            );
            match peer.map(|peer| peer.view().own.clone()) {
                Some(status) if self.rng.random_bool(0.8) => {
                    drop(database.update(|view| view.peers.insert(name, status)));
                }
                None if self.rng.random_bool(0.1) => {
                    drop(database.update(|view| view.peers.remove(&name)));
                }
                _ => {}
            }
        }
    }

    /// A client of this host buys a ticket, if the host is the writer in its own view.
    fn request(&mut self, at: usize, agent: &mut Agent) {
        let view = agent.database.view();
        if view.route_write() != Some(Ok(Some(NAMES[at].to_owned()))) {
            return;
        }
        let term = view.record().map(|record| record.version);
        drop(view);
        let id = self.buy(at);
        agent.held.push(Held {
            id,
            term,
            ticket: agent.database.request_capture(),
            write: None,
        });
    }

    fn buy(&mut self, at: usize) -> u32 {
        self.requests += 1;
        let id = self.requests;
        let sale = match self.require_majority {
            true => "INSERT INTO sales SELECT n % 3 FROM counter;",
            false => "",
        };
        let sql = format!(
            "BEGIN; UPDATE counter SET n = n + 1; INSERT OR REPLACE INTO tickets SELECT {id}, n FROM counter; {sale} COMMIT"
        );
        self.apps[at].execute_batch(&sql).unwrap();
        id
    }

    fn release(&mut self, agent: &mut Agent) {
        let view = agent.database.view();
        agent.held.retain_mut(|held| {
            if view.captured < held.ticket {
                return true;
            }
            let write = held.write.get_or_insert_with(|| view.own.vector.clone());
            let verdict = held
                .term
                .map_or(Some(Ok(())), |term| view.verdict(&term, Some(write)));
            self.acknowledged
                .extend((verdict == Some(Ok(()))).then_some(held.id));
            verdict.is_none()
        });
    }

    fn column(&self, at: usize, sql: &str) -> Vec<u32> {
        let mut statement = self.apps[at].prepare(sql).unwrap();
        let rows = statement.query_map([], |row| row.get(0)).unwrap();
        rows.map(Result::unwrap).collect()
    }

    /// Whether every node has every acknowledged ticket, and counted each ticket once.
    fn is_consistent(&self) -> bool {
        let tickets = |at| self.column(at, "SELECT id FROM tickets ORDER BY number");
        let first = tickets(0);
        let is_right = |at| {
            tickets(at) == first
                && (!self.require_majority
                    || self.column(at, "SELECT kind FROM sales ORDER BY 1")
                        == self.column(at, "SELECT number % 3 FROM tickets ORDER BY 1"))
                && self.column(at, "SELECT n FROM counter") == [u32::try_from(first.len()).unwrap()]
        };
        (0..3).all(is_right) && self.acknowledged.iter().all(|id| first.contains(id))
    }

    fn losses(&self) -> BTreeSet<(String, Loss)> {
        let items = self
            .agents
            .iter()
            .flatten()
            .flat_map(|agent| agent.worker.journal.list().unwrap().0);
        items.map(|item| (item.table, item.reason)).collect()
    }

    fn torment(&mut self) {
        for _ in 0..8 {
            let other = self.rng.random_range(0..3);
            let victim = self
                .writer()
                .filter(|_| self.rng.random_bool(0.7))
                .unwrap_or(other);
            match self.rng.random_range(0..7) {
                0 | 1 => self.isolate(victim),
                2 => self.cut(victim, other),
                3 => self.kill(victim),
                4 => (0..3).for_each(|at| self.kill(at)),
                _ => self.heal(),
            }
            let ticks = self.rng.random_range(1..50);
            self.run(ticks, true);
        }
        self.heal();
        self.run(80, true);
        self.run(20, false);
    }
}

#[test]
fn acknowledged_writes_survive_partitions_and_crashes() {
    for seed in 0..std::env::var("SQL_SEEDS").map_or(12, |count| count.parse().unwrap()) {
        let mut world = World::new(seed, true);
        world.torment();
        assert!(world.is_consistent(), "seed {seed}: {:?}", world.losses());
        let before = world.acknowledged.len();
        world.run(30, true);
        assert!(
            world.acknowledged.len() > before,
            "seed {seed}: writes did not resume"
        );
    }
}

#[test]
fn a_deposed_writer_does_not_roll_back_its_successors_writes() {
    let mut world = World::new(39, true);
    world.torment();
    assert!(world.is_consistent());
}

#[test]
fn without_a_majority_updates_are_lost_and_reported() {
    let mut world = World::new(1, false);
    world.isolate(world.writer().unwrap());
    world.run(50, true);
    world.heal();
    world.run(30, false);
    assert!(!world.is_consistent());
    assert_eq!(
        world.losses(),
        [("counter".to_owned(), Loss::Concurrent)].into()
    );
}

#[test]
fn only_updates_of_one_column_or_of_a_deleted_row_count_as_overwritten() {
    for (first, second, is_lost) in [
        ("UPDATE pairs SET a = 2", "UPDATE pairs SET b = 2", false),
        (
            "UPDATE pairs SET a = a + 1",
            "UPDATE pairs SET a = a + 1",
            true,
        ),
        ("UPDATE pairs SET a = 2", "DELETE FROM pairs", true),
        ("DELETE FROM pairs", "DELETE FROM pairs", false),
    ] {
        let mut world = World::new(1, false);
        for sql in [
            "INSERT INTO pairs VALUES (1, 0, 0)",
            "UPDATE pairs SET a = 1, b = 1",
        ] {
            world.apps[2].execute_batch(sql).unwrap();
            world.run(10, false);
        }
        world.isolate(0);
        world.apps[0].execute_batch(first).unwrap();
        world.apps[1].execute_batch(second).unwrap();
        world.run(10, false);
        world.heal();
        world.run(30, false);
        assert_eq!(!world.losses().is_empty(), is_lost, "{first}; {second}");
    }
}

#[test]
fn a_deposed_writers_commits_merge_unless_one_of_them_collides() {
    for collides in [false, true] {
        let mut world = World::new(1, true);
        let old = world.writer().unwrap();
        world.kill(old);
        world.run(50, true);
        world.apps[old]
            .execute_batch("INSERT INTO notes VALUES (1)")
            .unwrap();
        if collides {
            world.buy(old);
        }
        world.heal();
        world.run(30, true);
        world.run(20, false);
        assert!(world.is_consistent());
        for at in 0..3 {
            assert_eq!(
                world.column(at, "SELECT id FROM notes").is_empty(),
                collides
            );
        }
        let lost = ["counter", "notes", "sales", "tickets"]
            .map(|table| (table.to_owned(), Loss::Unacknowledged));
        assert_eq!(
            world.losses(),
            lost.into_iter().filter(|_| collides).collect()
        );
    }
}

#[test]
fn a_request_that_commits_after_the_deposed_writer_has_caught_up_overrides_nothing() {
    for seed in 0..4 {
        let mut world = World::new(seed, true);
        let old = world.writer().unwrap();
        world.isolate(old);
        world.run(50, true);
        world.heal();
        world.run(30, true);
        let new = world.writer().unwrap();
        let id = world.buy(new);
        world.acknowledged.push(id);
        world.buy(old);
        world.run(20, false);
        assert!(new != old && world.is_consistent(), "seed {seed}");
    }
}

#[test]
fn a_handover_waits_for_the_writers_id_counters() {
    let mut world = World::new(1, true);
    let old = world.writer().unwrap();
    let create =
        "CREATE TABLE orders (id INTEGER PRIMARY KEY AUTOINCREMENT); INSERT INTO orders VALUES (1)";
    world.apps[old].execute_batch(create).unwrap();
    world.run(20, false);
    let restart = "UPDATE sqlite_sequence SET seq = 9";
    world.apps[old].execute_batch(restart).unwrap();
    let (new, now) = ((old + 1) % 3, *world.clock.lock());
    let database = &world.agents[old].as_ref().unwrap().database;
    database
        .update(|view| view.appoint(NAMES[new], basic_database_types::Consent::Vote, now))
        .unwrap();
    world.run(30, false);
    assert_eq!(world.writer(), Some(new));
    assert_eq!(world.column(new, "SELECT seq FROM sqlite_sequence"), [9]);
}

#[test]
fn a_write_to_a_table_without_a_key_on_another_node_is_merged_and_reported() {
    let mut world = World::new(1, true);
    let other = (world.writer().unwrap() + 1) % 3;
    let sql = "INSERT INTO sales VALUES (7)";
    world.apps[other].execute_batch(sql).unwrap();
    world.run(10, false);
    for at in 0..3 {
        assert_eq!(world.column(at, "SELECT * FROM sales"), [7]);
        let view = world.agents[at].as_ref().unwrap().database.view();
        let mut problems = view.own.problems.iter();
        let is_reported = problems.any(|problem| problem.message.ends_with(": sales"));
        assert_eq!(is_reported, at == other);
    }
}
