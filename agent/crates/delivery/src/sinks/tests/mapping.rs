//! Row settings that change while rows are in flight.

use super::*;

const GUESTS: &str = "roles = { '*' = 'guest' }";
const NO_ADMINS: &str = "filter = \"role != 'admin'\"";

/// A sink without row settings that has delivered the admin `a`, and has stopped.
async fn with_admin() -> (World, Value) {
    let mut world = World::new().await;
    world.put("a", json!({ "role": "admin" })).await;
    let owner = world.start("n1", "");
    let event = world.accept("created", "a").await;
    world.wait_delivered(1).await;
    owner.stop().await;
    (world, event)
}

#[tokio::test]
async fn a_row_in_flight_is_restored_when_the_mapping_is_reverted() {
    let (mut world, original) = with_admin().await;
    let owner = world.start("n1", GUESTS);
    let in_flight = world.expect("updated", "a").await;
    assert_eq!(in_flight.event["data"]["role"], "guest");
    owner.stop().await;

    let _owner = world.start("n1", "");
    let restored = world.accept("updated", "a").await;
    assert_eq!(restored["data"], original["data"]);
    assert_ne!(restored["id"], original["id"]);
}

#[tokio::test]
async fn a_deletion_in_flight_is_undone_when_the_filter_is_removed_after_a_crash() {
    let (mut world, original) = with_admin().await;
    let owner = world.start("n1", NO_ADMINS);
    let _in_flight = world.expect("deleted", "a").await;
    owner.worker.abort();
    assert!(owner.worker.await.unwrap_err().is_cancelled());

    let _owner = world.start("n1", "");
    assert_eq!(world.accept("updated", "a").await["data"], original["data"]);
}

#[tokio::test]
async fn a_creation_in_flight_is_undone_when_the_filter_returns() {
    let mut world = World::new().await;
    world.put("a", json!({ "role": "admin" })).await;
    let owner = world.start("n1", NO_ADMINS);
    world.assert_idle().await;
    world.wait_delivered(1).await;
    owner.stop().await;
    let owner = world.start("n1", "");
    let _in_flight = world.expect("created", "a").await;
    owner.stop().await;

    let _owner = world.start("n1", NO_ADMINS);
    world.accept("deleted", "a").await;
}

#[tokio::test]
async fn a_new_filter_deletes_a_row_whose_creation_was_in_flight() {
    let mut world = World::new().await;
    world
        .put("a", json!({ "role": "admin", "status": "new" }))
        .await;
    let owner = world.start("n1", "");
    let _in_flight = world.expect("created", "a").await;
    owner.stop().await;
    // The receiver has never heard of this row, and must not learn its key.
    world.put("b", json!({ "role": "admin" })).await;

    let owner = world.start("n1", NO_ADMINS);
    let _in_flight = world.expect("deleted", "a").await;
    owner.stop().await;
    let _owner = world.start("n1", NO_ADMINS);
    assert_eq!(world.accept("deleted", "a").await["data"]["status"], "new");
    world.put("a", json!({ "role": "admin" })).await;
    world.assert_idle().await;
}

#[tokio::test]
async fn a_row_in_flight_is_deleted_when_it_no_longer_passes_the_filter() {
    let mut world = World::new().await;
    world.put("a", json!({ "role": "user" })).await;
    let owner = world.start("n1", NO_ADMINS);
    let _in_flight = world.expect("created", "a").await;
    owner.stop().await;
    world.put("a", json!({ "role": "admin" })).await;

    let _owner = world.start("n1", NO_ADMINS);
    world.accept("deleted", "a").await;
}

#[tokio::test]
async fn reverting_the_mapping_during_the_first_pass_repeats_no_task_id() {
    let mut world = World::new().await;
    world.put("a", json!({ "role": "admin" })).await;
    // This row is never accepted, so the cursor does not move.
    world.put("b", json!({})).await;
    let mut ids = Vec::new();
    for (kind, settings) in [("created", ""), ("updated", GUESTS), ("updated", "")] {
        let owner = world.start("n1", &format!("concurrency = 1\n{settings}"));
        ids.push(world.accept(kind, "a").await["id"].clone());
        let next = timeout(TIMEOUT, world.calls.recv()).await.unwrap().unwrap();
        assert_eq!(next.event["subject"], "b");
        owner.stop().await;
    }
    assert_ne!(ids[0], ids[2]);
}
