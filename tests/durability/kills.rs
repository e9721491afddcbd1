//! Agents are killed repeatedly at random times, under load.

use std::time::{Duration, Instant};

use basic_tests::harness::load::quantile;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::world::World;
use crate::writers::{Ledger, Sizes, WRITERS, Writers};

/// The longest time from an agent's first response to the next kill.
const LIFE_MAX: Duration = Duration::from_millis(600);
/// One restart in this many is killed during startup.
const STILLBORN: u32 = 5;
/// The longest delay before a kill during startup.
const BIRTH_MAX: Duration = Duration::from_millis(150);
/// The default number of kills. A cluster gets fewer, because it starts more slowly.
const KILLS: u32 = 20;
const KILLS_OF_CLUSTER: u32 = 4;

#[tokio::test]
async fn acknowledged_writes_survive_kills_under_load() {
    let mut world = World::new("kills", 1);
    let ledger = Ledger::default();
    let (kills, mut random) = (kills(KILLS), random());
    let begin = Instant::now();
    world.start(1);
    world.wait_answering(1).await;
    let writers = Writers::start(&world, &[1], WRITERS, Sizes::Mixed, &ledger);
    let starts = kill_at_random(&mut world, &[1], kills, &ledger, &mut random).await;
    writers.stop().await;
    let lived = begin.elapsed();
    let reckoning = ledger.reckon(&world, 1).await;
    eprintln!("{kills} kills in {:.1} s: {reckoning}", lived.as_secs_f64());
    report(starts);
    let enough = usize::try_from(kills).unwrap_or(usize::MAX) * 10;
    assert!(ledger.acknowledged() > enough, "hardly any load");
}

#[tokio::test]
async fn acknowledged_writes_survive_kills_of_any_node_on_all_nodes() {
    const NODES: [u16; 3] = [1, 2, 3];
    let mut world = World::new("kills-of-three", 3);
    let ledger = Ledger::default();
    let (kills, mut random) = (kills(KILLS_OF_CLUSTER), random());
    for number in NODES {
        world.start(number);
    }
    for number in NODES {
        world.wait_answering(number).await;
    }
    let writers = Writers::start(&world, &NODES, 2, Sizes::Mixed, &ledger);
    let starts = kill_at_random(&mut world, &NODES, kills, &ledger, &mut random).await;
    writers.stop().await;
    let converged = world.wait_converged(&NODES).await;
    for number in NODES {
        let reckoning = ledger.reckon(&world, number).await;
        eprintln!("{kills} kills among three, node {number}: {reckoning}");
    }
    eprintln!("level {converged:.1?} after the last write");
    report(starts);
}

/// Kills a random one of these agents at a random time and restarts it, `kills` times. Returns the
/// time from each restart to its first response.
async fn kill_at_random(
    world: &mut World,
    numbers: &[u16],
    kills: u32,
    ledger: &Ledger,
    random: &mut StdRng,
) -> Vec<Duration> {
    let mut starts = Vec::new();
    for _ in 0..kills {
        let number = numbers[random.random_range(0..numbers.len())];
        tokio::time::sleep(LIFE_MAX.mul_f64(random.random())).await;
        world.kill(number).await;
        world.start(number);
        if random.random_ratio(1, STILLBORN) {
            tokio::time::sleep(BIRTH_MAX.mul_f64(random.random())).await;
            world.kill(number).await;
            world.start(number);
        }
        let start = Instant::now();
        world.wait_answering(number).await;
        starts.push(start.elapsed());
        if let [alone] = numbers {
            // Single node only: in a cluster, the last write may not have been replicated here yet.
            ledger.read_last(world, *alone).await;
        }
    }
    starts
}

fn report(mut starts: Vec<Duration>) {
    starts.sort_unstable();
    eprintln!(
        "from the start to the first answered read: median {:.0?}, at most {:.0?}",
        quantile(&starts, 0.5),
        quantile(&starts, 1.0)
    );
}

/// Scales a test's default number of kills by `CRASH_KILLS` / [`KILLS`].
fn kills(default: u32) -> u32 {
    let asked = std::env::var("CRASH_KILLS").ok();
    let asked: u32 = asked.map_or(KILLS, |asked| {
        asked.parse().expect("CRASH_KILLS is a number")
    });
    (asked * default / KILLS).max(1)
}

/// The random source for the kill times. Its seed is printed, and `CRASH_SEED` sets it.
fn random() -> StdRng {
    let seed = match std::env::var("CRASH_SEED") {
        Ok(seed) => seed.parse().expect("CRASH_SEED is a number"),
        Err(_) => {
            let mut bytes = [0; 8];
            getrandom::fill(&mut bytes).unwrap();
            u64::from_be_bytes(bytes)
        }
    };
    eprintln!("CRASH_SEED={seed}");
    StdRng::seed_from_u64(seed)
}
