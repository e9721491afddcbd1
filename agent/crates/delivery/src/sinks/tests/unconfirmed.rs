//! Creations that were sent, and that the receiver has not confirmed.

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

#[tokio::test]
async fn an_owner_that_lacks_the_sent_version_keeps_the_job_and_deletes_nothing() {
    let mut world = World::new().await;
    interrupt_creation(&mut world, "").await;
    // The former owner had a newer state of `a`, and left a job for it.
    let store = world.store();
    let (id, mut sent) = creations(&store).remove(0);
    sent["version"][1] = json!(1);
    store.put(LEDGER, &id, &sent);
    let job = Job::new(Work::Key {
        key: "a".to_owned(),
        locator: "a".to_owned(),
        repair: None,
    });
    store.put(JOBS, &Job::subject("user", "a"), &job);
    store.flush().await.unwrap();

    let _owner = world.start("n2", NO_ADMINS);
    world.assert_idle().await;
    let is_kept = |store: &Store| {
        store
            .jobs()
            .unwrap()
            .into_keys()
            .eq([Job::subject("user", "a")])
    };
    world.wait("only the key's job is left", is_kept).await;
    world.put("a", json!({ "role": "user" })).await;
    world.accept("created", "a").await;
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
