//! A cluster too large for a full mesh. Measures how far writes travel, their cost, and the cost of
//! many simultaneous crashes, and checks that these do not grow with the cluster.
//!
//! `SIMULATION_SIZE=n` sets the number of replicas; `scripts/soak simulation` uses 1,000 for the
//! first test.

mod cluster;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use basic_sync::model::Dot;
use basic_sync::model::document::Action;
use basic_sync::protocol::{AckTarget, Config, Mesh};

use self::cluster::{Cluster, Propagation};
use crate::runs::from_environment;

/// The default number of replicas. `SIMULATION_SIZE` overrides it.
const SIZE: u64 = 300;
/// The default number of replicas in the census test.
const COUNTED: u64 = 100;
/// Writes per phase.
const WRITES: u32 = 20;
const WRITE_INTERVAL: Duration = Duration::from_millis(100);

/// The results of one phase of a run.
struct Figures {
    hops: Spread<u32>,
    to_all: Spread<Duration>,
    /// Duplicate pushes per useful push.
    duplicates: f64,
    /// Bytes sent per replica and write: the mean, and the highest of any replica.
    bytes: f64,
    bytes_max: f64,
    /// Writes delivered by a pull.
    pulls: u64,
}

#[derive(Debug)]
struct Spread<T> {
    median: T,
    most: T,
}

impl<T: Ord + Copy> Spread<T> {
    fn of(values: impl Iterator<Item = T>) -> Self {
        let mut all: Vec<T> = values.collect();
        all.sort_unstable();
        Self {
            median: all[all.len() / 2],
            most: all[all.len() - 1],
        }
    }
}

/// Runs one phase: some replicas write in turn, and the propagation is measured.
fn part(cluster: &mut Cluster, title: &str, during: impl FnOnce(&mut Cluster)) -> Figures {
    cluster.forget_traffic();
    cluster.propagations.clear();
    let pulls = cluster.count(|counters| counters.pulls_completed);
    during(cluster);
    for _ in 0..WRITES {
        let writer = cluster.random_live_replica();
        cluster.write(writer, AckTarget::Local);
        cluster.run_for(WRITE_INTERVAL);
    }
    // A write that the tree does not deliver is requested within a second.
    cluster.run_for(Duration::from_millis(1_500));
    let live_replicas = cluster.live_replicas();
    let propagations: Vec<(&Dot, &Propagation)> = cluster.propagations.iter().collect();
    assert_eq!(propagations.len(), WRITES as usize);
    for (dot, propagation) in &propagations {
        let lacking = live_replicas.iter();
        let lacking = lacking.filter(|own| !propagation.arrived.contains_key(own));
        assert_eq!(lacking.count(), 0, "{title}: replicas lack {dot:?}");
    }
    let arrivals = || {
        let all = propagations.iter();
        let arrived = all.flat_map(|(_, propagation)| propagation.arrived.iter());
        arrived.filter(|(own, _)| live_replicas.contains(own))
    };
    let last = |propagation: &Propagation| {
        let arrived = propagation.arrived.values().map(|(_, took)| *took);
        arrived.max().expect("the writer has it")
    };
    let traffic = &cluster.traffic;
    let writes = f64::from(WRITES);
    let figures = Figures {
        hops: Spread::of(arrivals().map(|(_, (hops, _))| *hops)),
        to_all: Spread::of(
            propagations
                .iter()
                .map(|(_, propagation)| last(propagation)),
        ),
        duplicates: traffic.duplicates as f64 / (traffic.pushed - traffic.duplicates) as f64,
        bytes: traffic.bytes.iter().sum::<u64>() as f64 / live_replicas.len() as f64 / writes,
        bytes_max: traffic.bytes.iter().max().map_or(0.0, |most| *most as f64) / writes,
        pulls: cluster.count(|counters| counters.pulls_completed) - pulls,
    };
    let median = Spread::of(arrivals().map(|(_, (_, took))| *took)).median;
    eprintln!(
        "{title}: hops {} (most {}); to one {median:.0?}, to all {:.0?} (most {:.0?}); {:.3} \
         duplicates a delivery; {:.0} bytes a replica and write (most {:.0}); {} pulls; {}",
        figures.hops.median,
        figures.hops.most,
        figures.to_all.median,
        figures.to_all.most,
        figures.duplicates,
        figures.bytes,
        figures.bytes_max,
        figures.pulls,
        kinds(cluster),
    );
    figures
}

fn kinds(cluster: &Cluster) -> String {
    let kinds = cluster.traffic.kinds.iter();
    let kinds = kinds.map(|(kind, (count, bytes))| format!("{kind} {count} ({bytes} bytes)"));
    kinds.collect::<Vec<_>>().join(", ")
}

/// The results of a run.
struct Run {
    tree: Figures,
    crash: Figures,
    repaired: Figures,
    /// Bytes that an idle replica sends per second.
    idle: f64,
    /// The latency of a write that waits for all replicas.
    all: Duration,
}

fn run(size: usize, grafts_lost: bool) -> Run {
    eprintln!("--- {size} replicas");
    let mut cluster = Cluster::new(size, &Config::default(), grafts_lost);
    cluster.run_for(Duration::from_secs(1));
    let links = Spread::of((0..size).map(|own| cluster.links_of(own)));
    eprintln!("links: {links:?}");
    part(&mut cluster, "while the tree forms", |_| {});
    let tree = part(&mut cluster, "when it has formed", |_| {});
    cluster.forget_traffic();
    cluster.run_for(Duration::from_secs(2));
    let idle = cluster.traffic.bytes.iter().sum::<u64>() as f64 / size as f64 / 2.0;
    eprintln!("idle: {idle:.0} bytes a replica and second");

    cluster.forget_traffic();
    let (began, writer) = (cluster.now, cluster.random_live_replica());
    let id = cluster.write(writer, AckTarget::All);
    cluster.run_for(Duration::from_secs(1));
    let receipt = cluster.receipts.iter().find(|(of, ..)| *of == id);
    let (_, answered, receipt) = receipt.expect("it was answered");
    let all = *answered - began;
    eprintln!(
        "acks=all: {} of {} after {all:.0?}; {}",
        receipt.acks,
        size - 1,
        kinds(&cluster)
    );
    assert!(receipt.complete && receipt.acks == size - 1, "{receipt:?}");

    let crash = part(&mut cluster, "a tenth crashes", |cluster| {
        for _ in 0..size / 10 {
            let victim = cluster.random_live_replica();
            cluster.crash(victim);
        }
    });
    part(&mut cluster, "while it mends", |_| {});
    let repaired = part(&mut cluster, "afterwards", |_| {});
    let live_replicas = cluster.live_replicas();
    let first = cluster.status(live_replicas[0]);
    for own in live_replicas {
        let status = cluster.status(own);
        assert_eq!(status.vector, first.vector, "replica {own} differs");
        assert_eq!(status.digest, first.digest, "replica {own} differs");
    }
    let count = |of| cluster.count(of);
    eprintln!(
        "forwarded {}, pruned {}, grafted {}",
        count(|counters| counters.forwarded),
        count(|counters| counters.pruned),
        count(|counters| counters.grafted)
    );
    Run {
        tree,
        crash,
        repaired,
        idle,
        all,
    }
}

/// The cost of the same load in a full mesh, in bytes per replica and write.
fn full_mesh(size: usize) -> f64 {
    eprintln!("--- {size} replicas, a full mesh");
    let config = Config {
        mesh: Mesh {
            peers_max: size,
            ..Mesh::default()
        },
        ..Config::default()
    };
    let mut cluster = Cluster::new(size, &config, false);
    cluster.run_for(Duration::from_secs(1));
    part(&mut cluster, "in a full mesh", |_| {}).bytes
}

fn check(run: &Run) {
    let most = |what: &Figures, to_all: u64, hops: u32| {
        assert!(what.hops.most <= hops, "{:?} hops", what.hops);
        let to_all = Duration::from_millis(to_all);
        assert!(what.to_all.most <= to_all, "to all in {:?}", what.to_all);
    };
    most(&run.tree, 300, 24);
    // Paths are longer where many links were grafted at once.
    most(&run.crash, 3_000, 48);
    // An unused path is repaired only by the first write that needs it. Among 1,000 replicas, some
    // remain after dozens of writes.
    most(&run.repaired, 1_000, 48);
    for what in [&run.tree, &run.repaired] {
        assert!(what.duplicates < 0.05, "{} duplicates", what.duplicates);
        assert_eq!(what.pulls, 0, "what comes by the tree is not pulled");
    }
    assert!(run.all < Duration::from_secs(1), "{:?}", run.all);
}

#[test]
#[ignore = "long: scripts/soak simulation runs it"]
fn a_write_reaches_hundreds_of_replicas_at_a_constant_cost_for_each() {
    let size = from_environment("SIMULATION_SIZE").unwrap_or(SIZE);
    let mesh = full_mesh(128);
    let small = run(128, false);
    check(&small);
    let size = usize::try_from(size).expect("a size");
    let large = run(size, false);
    check(&large);
    // Only the number of links grows: 20 instead of 14 among 1,000.
    assert!(large.tree.bytes < 1.8 * small.tree.bytes);
    assert!(large.idle < 1.8 * small.idle);
    assert!(small.tree.bytes < mesh / 5.0);
}

/// Garbage collection works in a large cluster, where the census spreads each replica's status. All
/// replicas have written, so a vector has an entry for each.
#[test]
#[ignore = "long: scripts/soak simulation runs it"]
fn deletions_on_many_replicas_are_garbage_collected_by_all() {
    let size = from_environment("SIMULATION_SIZE").unwrap_or(COUNTED);
    let size = usize::try_from(size).expect("a size");
    let config = Config {
        tombstone_age: Duration::from_secs(30),
        ..Config::default()
    };
    let mut cluster = Cluster::new(size, &config, false);
    cluster.run_for(Duration::from_secs(1));
    for replica in 0..size {
        cluster.write(replica, AckTarget::Local);
        cluster.run_for(Duration::from_millis(5));
    }
    cluster.run_for(Duration::from_secs(1));
    for number in 1..=size / 2 {
        let replica = cluster.random_live_replica();
        cluster.act(replica, number, Action::Delete, AckTarget::Local);
        cluster.run_for(Duration::from_millis(5));
    }
    let deleted = cluster.now;
    cluster.run_for(config.tombstone_age - Duration::from_secs(5));
    assert_eq!(cluster.holds(0), size, "their time is not up");
    cluster.forget_traffic();
    let left = size - size / 2;
    let forgotten = |cluster: &Cluster| (0..size).all(|own| cluster.holds(own) == left);
    while !forgotten(&cluster) {
        cluster.run_for(Duration::from_secs(1));
        let took = cluster.now - deleted;
        assert!(took < 2 * config.tombstone_age, "they are still remembered");
    }
    let passed = cluster.now - deleted - config.tombstone_age + Duration::from_secs(5);
    let (count, bytes) = cluster.traffic.kinds["census"];
    eprintln!(
        "{size} replicas: forgotten {:.0?} after the last deletion; in {passed:.0?} {:.1} tellings \
         of a census a replica, of {} bytes, {:.0} bytes a second",
        cluster.now - deleted,
        count as f64 / size as f64,
        bytes / count,
        bytes as f64 / size as f64 / passed.as_secs_f64(),
    );
    assert_eq!(cluster.count(|counters| counters.fencings), 0);
}

/// Tests the checks. Without grafts, only pulls repair a wrong prune or a crash, and the scenario
/// must detect that.
#[test]
fn without_grafts_the_scenario_fails() {
    let mutated = || check(&run(128, true));
    assert!(catch_unwind(AssertUnwindSafe(mutated)).is_err());
}
