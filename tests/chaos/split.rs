//! The cluster is partitioned, both sides keep working, and the partition heals.

use std::time::{Duration, Instant};

use basic_tests::harness::network::Family;
use serde_json::json;

use crate::world::World;

/// How long writes continue after each side has declared the other failed.
const APART: Duration = Duration::from_secs(3);
/// The delay between rounds of writes, which keeps the keys to check in the hundreds.
const WRITE_PAUSE: Duration = Duration::from_millis(20);

#[tokio::test]
async fn writes_on_both_sides_of_a_partition_reach_all_nodes_after_it_heals() {
    let Some(world) = World::up(Family::V4, 5, 5).await else {
        return;
    };
    let all = world.numbers();
    let (minority, majority) = ([1, 2], [3, 4, 5]);
    let split = Instant::now();
    world.network.split(&minority, &majority).unwrap();
    for (side, other) in [(&minority[..], &majority[..]), (&majority, &minority)] {
        for (observer, member) in side.iter().flat_map(|o| other.iter().map(move |m| (o, m))) {
            world.wait_for_state(*observer, *member, "failed").await;
        }
    }
    eprintln!(
        "both sides have declared each other failed after {:.2?}",
        split.elapsed()
    );

    // Both sides can store two copies, but only the majority decides a condition.
    let operation =
        json!({"op": "put", "collection": "chaos", "key": "once", "value": 1, "if_absent": true});
    let batch = json!({ "operations": [operation] });
    for (number, status) in [(1, 503), (3, 200), (5, 412)] {
        let url = format!("{}/v1/data:batch", world.api(number));
        let answer = world.client.post_json(&url, &batch).await.unwrap();
        assert_eq!(answer.status, status, "node {number}: {}", answer.text());
    }

    let mut keys = Vec::new();
    let until = Instant::now() + APART;
    while Instant::now() < until {
        for number in &all {
            let key = format!("n{number}-{}", keys.len());
            world.write(*number, &key).await;
            keys.push(key);
        }
        tokio::time::sleep(WRITE_PAUSE).await;
    }
    // The partition also blocks replication: neither side has the other's writes.
    for (key, number) in [(&keys[0], 3), (&keys[2], 1)] {
        let url = format!("{}/v1/data/chaos/{key}", world.api(number));
        assert_eq!(world.client.get(&url).await.unwrap().status, 404, "{url}");
    }

    world.network.heal().unwrap();
    let active = world.wait_all_active(&all).await;
    let converged = world.wait_converged(&all, &keys).await;
    eprintln!(
        "{} writes; after the heal all active in {active:.2?}, and equal {converged:.2?} later",
        keys.len()
    );
}
