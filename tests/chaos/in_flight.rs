//! Requests that are in flight on a node when it is partitioned.

use std::time::Duration;

use basic_tests::harness::http::Client;
use basic_tests::harness::network::Family;
use basic_tests::harness::wait::wait_until;
use http::Request;
use tokio::task::JoinSet;

use crate::world::{LIMIT, World};

const REQUESTS: usize = 50;
/// How long a server takes to respond to each request.
const DELAY: &str = "1500ms";
/// The client timeout: longer than failure detection plus two delays. The partition outlasts it.
const PATIENCE: Duration = Duration::from_secs(20);

#[tokio::test]
async fn gets_in_flight_at_a_partitioned_node_are_retried_elsewhere() {
    let Some(world) = World::up(Family::V4, 5, 5).await else {
        return;
    };
    let mut requests = JoinSet::new();
    for number in 0..REQUESTS {
        let request = Request::get(format!("http://{}/count", world.layout(1).proxy()))
            .header("x-request-id", format!("in-flight-{number}"))
            .header("x-sample-delay", DELAY)
            .body(Default::default())
            .unwrap();
        let client = Client::with_timeout(PATIENCE);
        requests.spawn(async move { client.send(request).await });
    }
    // Node 3 gets about a fifth of the requests. Partition it once some have arrived.
    let at_node = format!("http://{}/counts", world.layout(3).app());
    wait_until("requests to be at node 3", LIMIT, || async {
        let counts = world.client.get(&at_node).await;
        let counts = counts.map_err(|error| error.to_string())?.json();
        match counts["requests"].as_u64() {
            Some(1..) => Ok(()),
            _ => Err(counts.to_string()),
        }
    })
    .await
    .unwrap();
    world.network.isolate(3).unwrap();

    let mut lost = Vec::new();
    while let Some(answer) = requests.join_next().await {
        match answer.unwrap() {
            Ok(answer) if answer.status == 200 => {}
            Ok(answer) => lost.push(format!("{}: {}", answer.status, answer.text())),
            Err(error) => lost.push(error.to_string()),
        }
    }
    eprintln!("{REQUESTS} GETs in flight, {} lost", lost.len());
    assert!(lost.is_empty(), "{lost:?}");
}
