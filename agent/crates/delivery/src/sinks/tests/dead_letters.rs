//! Deliveries that the receiver rejects.

use super::*;

/// Waits for the dead letter of the key `a`.
async fn dead_letter(world: &World) -> Job {
    let failed = |store: &Store| store.total_counts().unwrap().failed == 1;
    world.wait("a delivery has failed", failed).await;
    let job = world.store().get(JOBS, &Job::subject("user", "a"));
    job.unwrap().expect("the dead letter is saved first")
}

/// Has the receiver reject the row `a` for good.
async fn reject(world: &mut World) -> (Value, Job) {
    world.put("a", json!({ "n": 1 })).await;
    let event = world.expect("created", "a").await.respond(400);
    (event, dead_letter(world).await)
}

#[tokio::test]
async fn a_rejected_change_waits_for_an_operator_even_after_a_handover() {
    let mut world = World::new().await;
    let first = world.start("n1", "");
    let (event, job) = reject(&mut world).await;
    let letter = job.letter.as_ref().unwrap();
    assert_eq!(
        (letter.key.as_str(), letter.attempts, job.due),
        ("a", 1, None)
    );
    assert!(letter.error.contains("400"), "{}", letter.error);
    first.hand_over().await;

    let _second = world.start("n2", "");
    world.assert_idle().await;
    let store = world.store();
    let due = Job {
        due: Some(0),
        ..job
    };
    store.put(JOBS, &Job::subject("user", "a"), &due);
    store.flush().await.unwrap();
    assert_eq!(world.accept("created", "a").await, event);
    world.wait_no_jobs().await;
}

#[tokio::test]
async fn a_later_delivery_of_the_key_removes_its_dead_letter() {
    let mut world = World::new().await;
    let _owner = world.start("n1", "");
    reject(&mut world).await;
    world.put("a", json!({ "n": 2 })).await;
    // The receiver never had the row, so this is no update.
    assert_eq!(world.accept("created", "a").await["data"]["n"], 2);
    world.wait_no_jobs().await;
}

#[tokio::test]
async fn a_server_error_becomes_a_dead_letter_that_is_retried_with_the_current_state() {
    let mut world = World::new().await;
    // After the first pass, only the retry can send the second state.
    world.put("a", json!({ "n": 1 })).await;
    let _owner = world.start("n1", "retries = 0\nmode = 'near-realtime'\ninterval = '1h'");
    let call = world.expect("created", "a").await;
    world.put("a", json!({ "n": 2 })).await;
    call.respond(500);
    assert!(dead_letter(&world).await.due.is_some());

    assert_eq!(world.accept("created", "a").await["data"]["n"], 2);
    world.wait_no_jobs().await;
}

#[tokio::test]
async fn an_outage_makes_no_dead_letter() {
    let mut world = World::new().await;
    let _owner = world.start("n1", "retries = 0");
    world.put("a", json!({})).await;
    for status in [401, 429, 502, 503, 200] {
        world.expect("created", "a").await.respond(status);
    }
    world.wait_delivered(1).await;
    let counts = world.store().total_counts().unwrap();
    assert_eq!((counts.failed, counts.retries), (0, 4));
}

#[tokio::test]
async fn a_failed_task_is_abandoned_once_a_later_one_is_delivered() {
    let mut world = World::new().await;
    world.submit("t1", 0).await;
    world.submit("t2", 0).await;
    let _owner = world.start("n1", "");
    assert_eq!(world.expect("updated", "a").await.respond(400)["id"], "t1");
    assert_eq!(world.accept("updated", "a").await["id"], "t2");
    world.wait_no_jobs().await;

    let record: Value = world.store().get(TASKS, "t1").unwrap().unwrap();
    assert_eq!(record["target"]["reason"], "superseded by newer data");
}
