//! Creations that were sent, and that the receiver has not confirmed.

use super::super::micros;
use super::super::store::LEDGER;
use super::*;

const NO_ADMINS: &str = "filter = \"role != 'admin'\"";

fn creations(store: &Store) -> Vec<(String, Value)> {
    let page = store.page(LEDGER, "sent-", &mut None).unwrap();
    page.unwrap_or_default()
}

/// Sends the creation of the admin `a`, and stops before the response.
async fn interrupt_creation(world: &mut World, settings: &str) {
    world.put("a", json!({ "role": "admin" })).await;
    let owner = world.start("n1", settings);
    let _in_flight = world.expect("created", "a").await;
    owner.stop().await;
}

#[tokio::test]
async fn a_new_filter_discloses_no_row_that_was_waiting_to_be_sent() {
    let mut world = World::new().await;
    world.put("a", json!({ "role": "admin" })).await;
    world.put("b", json!({ "role": "admin" })).await;
    let owner = world.start("n1", "concurrency = 1");
    let _in_flight = world.expect("created", "a").await;
    owner.stop().await;

    let _owner = world.start("n1", NO_ADMINS);
    world.accept("deleted", "a").await;
    world.assert_idle().await;
}

#[tokio::test]
async fn a_new_filter_deletes_the_row_even_without_backfill() {
    let mut world = World::new().await;
    interrupt_creation(&mut world, "").await;
    let _owner = world.start("n1", &format!("backfill = false\n{NO_ADMINS}"));
    world.accept("deleted", "a").await;
}

#[tokio::test]
async fn a_delivery_after_a_remap_removes_the_record() {
    let mut world = World::new().await;
    let owner = world.start("n1", NO_ADMINS);
    world.assert_idle().await;
    world.wait_delivered(1).await;
    owner.stop().await;
    interrupt_creation(&mut world, "").await;
    assert_eq!(creations(&world.store()).len(), 1);

    let _owner = world.start("n1", "");
    world.accept("updated", "a").await;
    let is_removed = |store: &Store| creations(store).is_empty();
    world.wait("the record is removed", is_removed).await;
}

/// Leaves a dead letter, due now, for a creation of the admin `a` that is newer than the replica's
/// state. The row was written at `time`.
async fn with_lagging_replica(time: u64) -> World {
    let mut world = World::new().await;
    world.put("a", json!({ "role": "admin" })).await;
    let owner = world.start("n1", "");
    world.expect("created", "a").await.respond(302);
    let has_cursor = |store: &Store| store.load_progress("n1").unwrap().cursor_time > 0;
    world
        .wait("the cursor has passed the row", has_cursor)
        .await;
    owner.stop().await;

    let store = world.store();
    let (id, mut sent) = creations(&store).remove(0);
    sent["version"][1] = json!(1);
    sent["time"] = json!(time);
    store.put(LEDGER, &id, &sent);
    let (id, mut job) = store.jobs().unwrap().pop_first().unwrap();
    job.due = Some(0);
    store.put(JOBS, &id, &job);
    store.flush().await.unwrap();
    world
}

#[tokio::test]
async fn a_lagging_owner_keeps_the_dead_letter_and_deletes_nothing_even_in_a_backfill() {
    let mut world = with_lagging_replica(now()).await;
    world.backfill().await;
    let _owner = world.start("n2", NO_ADMINS);
    let is_waiting = |store: &Store| {
        let jobs: Vec<_> = store.jobs().unwrap().into_values().collect();
        matches!(&jobs[..], [Job { letter: Some(letter), .. }] if letter.error.contains("waits"))
    };
    world.wait("only the letter is left", is_waiting).await;
    world.put("a", json!({ "role": "user" })).await;
    world.accept("created", "a").await;
    world.wait_no_jobs().await;
}

#[tokio::test]
async fn a_state_that_has_not_arrived_after_a_day_is_deleted() {
    let mut world = with_lagging_replica(now() - micros(Duration::from_secs(86_401))).await;
    let _owner = world.start("n2", NO_ADMINS);
    world.accept("deleted", "a").await;
    world.wait_no_jobs().await;
}

#[tokio::test]
async fn an_expired_document_is_deleted_although_its_creation_is_a_dead_letter() {
    let mut world = World::new().await;
    let _owner = world.start("n1", "");
    world.put("a", json!({})).await;
    world.expect("created", "a").await.respond(302);
    let key = Key::new(Collection::new("users").unwrap(), "a").unwrap();
    let mut put = Operation::new(key, Action::Put("{}".into()));
    put.ttl = Some(Duration::from_secs(1));
    let batch = Batch::default().document(put);
    world.records.write(batch).await.unwrap();
    // On a slow machine, the document expires before its second version is read.
    let mut call = timeout(TIMEOUT, world.calls.recv()).await.unwrap().unwrap();
    if call.event["type"] == "user.created" {
        call.respond(302);
        call = world.expect("deleted", "a").await;
    }
    assert_eq!(call.event["type"], "user.deleted");
}
