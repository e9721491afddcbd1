//! The order of one key's changes and tasks.

use super::*;

#[tokio::test]
async fn later_changes_wait_for_a_retried_request_and_only_the_latest_is_sent() {
    let mut world = World::new().await;
    let _owner = world.start("n1", "");
    world.put("a", json!({ "n": 1 })).await;
    let call = world.expect("created", "a").await;
    world.put("a", json!({ "n": 2 })).await;
    world.put("a", json!({ "n": 3 })).await;
    let first = call.respond(503);

    assert_eq!(world.accept("created", "a").await, first);
    let latest = world.accept("updated", "a").await;
    assert_eq!(latest["data"], json!({ "n": 3 }));
    assert!(latest["version"].as_str() > first["version"].as_str());
    world.assert_idle().await;
}

#[tokio::test]
async fn backfills_requested_during_another_run_once_after_it() {
    let mut world = World::new().await;
    let _owner = world.start("n1", "");
    world.put("a", json!({ "n": 1 })).await;
    world.accept("created", "a").await;
    world.backfill().await;
    let in_flight = world.expect("created", "a").await;
    world.backfill().await;
    world.backfill().await;
    let first = in_flight.respond(200);

    assert_ne!(world.accept("created", "a").await["id"], first["id"]);
    world.wait_no_jobs().await;
    world.assert_idle().await;
}

#[tokio::test]
async fn a_deletion_follows_the_creation_that_was_in_flight() {
    let mut world = World::new().await;
    let _owner = world.start("n1", "");
    world.put("a", json!({ "username": "ann", "n": 1 })).await;
    let call = world.expect("created", "a").await;
    world.write("a", Action::Delete).await;
    let created = call.respond(200);

    let deleted = world.accept("deleted", "a").await;
    assert_eq!(deleted["data"], json!({ "username": "ann" }));
    assert!(deleted["version"].as_str() > created["version"].as_str());
}

#[tokio::test]
async fn different_keys_are_sent_concurrently() {
    let mut world = World::new().await;
    world.put("a", json!({})).await;
    world.put("b", json!({})).await;
    let _owner = world.start("n1", "");
    let mut calls = Vec::new();
    for _ in 0..2 {
        calls.push(timeout(TIMEOUT, world.calls.recv()).await.unwrap().unwrap());
    }
    let mut keys: Vec<_> = calls
        .iter()
        .map(|call| call.event["subject"].as_str())
        .collect();
    keys.sort_unstable();
    assert_eq!(keys, [Some("a"), Some("b")]);
}

#[tokio::test]
async fn a_task_follows_an_earlier_one_for_its_key_that_is_not_due_yet() {
    let mut world = World::new().await;
    world.submit("t1", now() + 3_600_000_000).await;
    world.submit("t2", 0).await;
    let _owner = world.start("n1", "");
    assert_eq!(world.accept("updated", "a").await["id"], "t1");
    assert_eq!(world.accept("updated", "a").await["id"], "t2");
    world.wait_no_jobs().await;
}
