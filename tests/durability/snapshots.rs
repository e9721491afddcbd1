//! A node is killed, or its disk fills up, while it installs a snapshot.

use std::fs;

use basic_tests::harness::http::Client;
use serde_json::{Value, json};

use crate::syncs::kill_at;
use crate::world::{LIMIT, World, small_disk, sync_faults};

/// Enough documents that an empty node installs a snapshot, in a dozen transactions or more.
const DOCUMENTS: u64 = 200 * BATCH;
const BATCH: u64 = 256;
const VALUE_BYTES: usize = 800;

#[tokio::test]
async fn a_snapshot_resumes_after_a_kill_at_either_sync_of_a_transaction() {
    if !sync_faults() {
        return;
    }
    let mut world = with_documents(World::new("snapshot-syncs", 2)).await;
    let store = world.layout(2).data_directory().join("store.redb");
    for nth in [11, 12] {
        world.erase(2);
        let fault = kill_at(nth, Some(store.clone()));
        world.start_by(2, |command| fault.around(&command));
        world.ended(2).await;
        world.start(2);
        let taken_in = has_it_all(&world).await;
        eprintln!("killed at sync {nth}; then {taken_in} of {DOCUMENTS} documents were to come");
        assert!(taken_in < DOCUMENTS, "it began anew");
        world.kill(2).await;
    }
}

#[tokio::test]
async fn a_snapshot_reports_a_full_disk_and_completes_once_there_is_space() {
    let world = World::new("snapshot-full", 2);
    let Some(disk) = small_disk(&world, 2, 256 << 20) else {
        return;
    };
    let mut world = with_documents(world).await;
    let ballast = disk.path().join("ballast");
    fs::write(&ballast, vec![1; 228 << 20]).unwrap();
    world.start(2);
    world.wait_for_finding(2, "disk-full", true).await;
    fs::remove_file(ballast).unwrap();
    has_it_all(&world).await;
    world.wait_for_finding(2, "disk-full", false).await;
}

/// Starts node 1 and writes the documents to it.
async fn with_documents(mut world: World) -> World {
    world.start(1);
    world.wait_answering(1).await;
    let url = format!("{}/v1/data:batch?acks=local", world.api(1));
    let value = "x".repeat(VALUE_BYTES);
    for batch in 0..DOCUMENTS / BATCH {
        let keys = (0..BATCH).map(|number| format!("{number}-{batch}"));
        let put = |key| json!({ "op": "put", "collection": "many", "key": key, "value": value });
        let body = json!({ "operations": keys.map(put).collect::<Value>() });
        let answer = world.client.post_json(&url, &body).await.unwrap();
        assert_eq!(answer.status, 200, "{}", answer.text());
    }
    world
}

/// Waits until node 2 has installed a snapshot, and checks its documents and indexes. Returns the
/// number of documents that it has received since it started.
async fn has_it_all(world: &World) -> u64 {
    let url = format!("{}/v1/sync/stats", world.api(2));
    let ended = world.wait(2, "the end of the snapshot", || async {
        let answer = world.client.get(&url).await.map_err(|e| e.to_string())?;
        let counters = &answer.json()["counters"];
        let taken_in = counters["taken_in"].as_u64();
        let taken_in = taken_in.filter(|_| counters["snapshots_taken"] == 1);
        taken_in.ok_or_else(|| counters.to_string())
    });
    let taken_in = ended.await;
    world.wait_converged(&[1, 2]).await;
    let url = format!("{}/v1/sync/verify?deep=true", world.api(2));
    // It reads every document, which takes seconds.
    let client = Client::with_timeout(LIMIT);
    let report = client.post_json(&url, &json!({})).await.unwrap();
    let report = report.json();
    assert_eq!(report["differing"], 0, "{report}");
    let nodes = report["nodes"].as_array().unwrap().iter();
    let sound = nodes.filter(|node| node["faulty"] == 0);
    assert_eq!(sound.count(), 2, "{report}");
    taken_in
}
