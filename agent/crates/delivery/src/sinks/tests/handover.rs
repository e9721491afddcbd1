//! A sink that moves between nodes, or briefly has two owners.

use super::*;
use crate::sinks::store::{Counts, PROGRESS, STATUS};

#[tokio::test]
async fn the_next_owner_repeats_only_the_request_that_was_in_flight() {
    let mut world = World::new().await;
    let first = world.start("n1", "");
    world.put("a", json!({ "n": 1 })).await;
    world.accept("created", "a").await;
    world.put("b", json!({})).await;
    let in_flight = world.expect("created", "b").await;
    first.hand_over().await;

    let _second = world.start("n2", "");
    assert_eq!(world.accept("created", "b").await, in_flight.event);
    world.wait_no_jobs().await;
    world.put("a", json!({ "n": 2 })).await;
    assert_eq!(world.accept("updated", "a").await["data"]["n"], 2);
    world.wait_delivered(3).await;
}

#[tokio::test]
async fn the_latest_state_is_sent_again_if_the_former_owner_overwrote_it() {
    let mut world = World::new().await;
    let first = world.start("n1", "");
    world.put("a", json!({ "n": 1 })).await;
    let older = world.expect("created", "a").await;
    world.put("a", json!({ "n": 2 })).await;
    let _second = world.start("n2", "");
    let newer = world.accept("created", "a").await;
    world.wait_delivered(1).await;
    older.respond(200);
    let _in_flight = world.expect("updated", "a").await;
    world.wait_delivered(2).await;
    first.hand_over().await;

    let repeated = world.accept("updated", "a").await;
    assert_eq!(
        (&repeated["id"], &repeated["data"]),
        (&newer["id"], &newer["data"])
    );
}

#[tokio::test]
async fn the_statistics_include_both_of_two_overlapping_owners() {
    let mut world = World::new().await;
    let (first, second) = (world.start("n1", ""), world.start("n2", ""));
    world.put("a", json!({})).await;
    for call in [
        world.expect("created", "a").await,
        world.expect("created", "a").await,
    ] {
        call.respond(503);
    }
    for call in [
        world.expect("created", "a").await,
        world.expect("created", "a").await,
    ] {
        call.respond(200);
    }
    world.wait_delivered(2).await;
    first.hand_over().await;
    second.hand_over().await;

    // A returning owner continues its own count.
    let _first = world.start("n1", "");
    world.assert_idle().await;
    world.wait_delivered(3).await;
    assert_eq!(world.store().total_counts().unwrap().retries, 2);
}

#[tokio::test]
async fn the_statistics_of_an_older_agent_are_kept_where_it_reads_them() {
    let mut world = World::new().await;
    let store = world.store();
    store.put(
        STATUS,
        PROGRESS,
        &json!({ "success": 7, "failed": 2, "retries": 4 }),
    );
    store.flush().await.unwrap();
    let _owner = world.start("n1", "");
    world.assert_idle().await;
    world.wait_delivered(8).await;

    let expected = Counts {
        success: 8,
        failed: 2,
        retries: 4,
    };
    assert_eq!(store.total_counts().unwrap(), expected);
    let progress: Value = store.get(STATUS, PROGRESS).unwrap().unwrap();
    assert_eq!(
        (&progress["node"], &progress["success"]),
        (&json!("n1"), &json!(7))
    );
}
