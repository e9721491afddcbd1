//! A cluster's startup time, idle memory and idle CPU use.
//!
//! The figures are printed. Memory and wake-ups are checked against their limits. Times depend on the
//! machine and the build, so only a hang or a busy loop fails here, and the benchmarks measure them.

use std::fs;
use std::time::{Duration, Instant};

use basic_tests::harness::cluster::Cluster;
use basic_tests::harness::http::Client;
use basic_tests::harness::process::{ProcessId, Usage};
use basic_tests::harness::wait::wait_until;

use crate::support::{LIMIT, agent};

/// The limit on an idle agent's heap and stacks. It excludes the program's code and tables, which are several times
/// larger in a debug build.
const HEAP_AND_STACKS_MAX: u64 = 20 << 20;
/// An idle agent's timers and heartbeats wake it 70 to 100 times a second.
const WAKE_UPS_MAX: u64 = 150;
/// How long the idle agents are measured.
const WATCHED: Duration = Duration::from_secs(10);

#[tokio::test]
async fn three_nodes_start_quickly_and_use_little_memory_when_idle() {
    let start = Instant::now();
    let cluster = Cluster::up("footprint", 3).await.unwrap();
    let ready = start.elapsed();
    eprintln!("three nodes ready after {:.2} s", ready.as_secs_f64());

    // The first inspection of the app belongs to the start. Later ones are spaced by their cost.
    let client = Client::default();
    for node in 1..=3 {
        let url = cluster.api(node, "/v1/inspection");
        wait_until("the first inspection", LIMIT, || async {
            let response = client.get(&url).await.map_err(|error| error.to_string())?;
            match response.json()["at"].is_string() {
                true => Ok(()),
                false => Err(response.text()),
            }
        })
        .await
        .unwrap();
    }

    let agents: [ProcessId; 3] = [
        agent(&cluster, 1).await,
        agent(&cluster, 2).await,
        agent(&cluster, 3).await,
    ];
    let before: Vec<Usage> = agents.iter().map(|agent| agent.usage().unwrap()).collect();
    let woken = agents.map(wake_ups);
    tokio::time::sleep(WATCHED).await;
    for ((agent, before), woken) in agents.iter().zip(before).zip(woken) {
        let rate = wake_ups(*agent).saturating_sub(woken) / WATCHED.as_secs();
        let now = agent.usage().unwrap();
        let busy = (now.processor - before.processor).as_secs_f64() / WATCHED.as_secs_f64();
        let memory = heap_and_stacks(*agent);
        eprintln!(
            "agent {}: {:.1} MiB resident, {:.1} MiB of heap and stacks, {:.1} % of a core, {rate} wake-ups a second, {} open files",
            agent.pid,
            now.resident as f64 / f64::from(1 << 20),
            memory as f64 / f64::from(1 << 20),
            busy * 100.0,
            now.open_files
        );
        assert!(memory <= HEAP_AND_STACKS_MAX, "{memory} bytes");
        assert!(
            (1..=WAKE_UPS_MAX).contains(&rate),
            "{rate} wake-ups a second"
        );
        // A busy loop never waits, so it has no wake-ups.
        assert!(busy <= 0.25, "{:.1} % of a core at rest", busy * 100.0);
    }
    assert!(ready < Duration::from_secs(30), "ready after {ready:?}");
}

/// The resident bytes of the mappings without a file.
///
/// `RssAnon` also counts the program's tables of pointers, because the loader writes to their pages.
fn heap_and_stacks(process: ProcessId) -> u64 {
    let mappings = fs::read_to_string(format!("/proc/{}/smaps", process.pid)).unwrap();
    let mut has_file = false;
    let mut kibibytes = 0;
    for line in mappings.lines() {
        match Vec::from_iter(line.split_whitespace())[..] {
            ["Anonymous:", size, _] if !has_file => kibibytes += size.parse::<u64>().unwrap(),
            [range, _, _, _, inode, ..] if !range.ends_with(':') => has_file = inode != "0",
            _ => {}
        }
    }
    assert!(kibibytes > 0, "{mappings}");
    kibibytes << 10
}

/// How often the threads that a process has now have waited.
fn wake_ups(process: ProcessId) -> u64 {
    let threads = fs::read_dir(format!("/proc/{}/task", process.pid)).unwrap();
    let count = |thread: fs::DirEntry| {
        let status = fs::read_to_string(thread.path().join("status")).ok()?;
        let (_, rest) = status.split_once("\nvoluntary_ctxt_switches:")?;
        rest.split_whitespace().next()?.parse::<u64>().ok()
    };
    threads.flatten().filter_map(count).sum()
}

#[tokio::test]
async fn the_server_binary_is_unchanged() {
    let prepared = Cluster::prepare("same-file", 2).unwrap();
    let server = prepared.binaries().sample_server();
    let before = blake3::hash(&fs::read(&server).unwrap());
    prepared.start().await.unwrap();
    prepared.command(&["down"]).await.unwrap();
    assert_eq!(blake3::hash(&fs::read(&server).unwrap()), before);
}
