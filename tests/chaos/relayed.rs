//! A server that listens only on its host's loopback. Its agent relays requests to it.

use std::time::Duration;

use basic_tests::harness::http::Client;
use basic_tests::harness::load::{Load, Report};
use basic_tests::harness::network::Family;
use basic_tests::harness::process::Signal;
use basic_tests::harness::wait::wait_until;
use http::Request;
use tokio::task::JoinSet;

use crate::world::{LIMIT, World, assert_none_lost};

/// How long the load runs before and after the fault.
const BEFORE: Duration = Duration::from_secs(2);
const AFTER: Duration = Duration::from_secs(5);

/// Starts three nodes, with node 2's server on loopback, and waits until node 1 routes to all.
async fn world() -> Option<World> {
    let mut world = World::up(Family::V4, 0, 3).await?;
    world.hide_app(2);
    for number in 1..=3 {
        world.start(number);
    }
    world.wait_all_active(&[1, 2, 3]).await;
    let known = || async {
        let status = world.status(1).await?;
        let endpoints = status["proxy"]["endpoints"].to_string();
        match endpoints.matches("\"accepting\"").count() {
            3 => Ok(()),
            _ => Err(endpoints),
        }
    };
    wait_until("node 1 to send requests to all", LIMIT, known)
        .await
        .unwrap();
    Some(world)
}

/// Sends GETs and POSTs through node 1 before, during and after `happens`.
async fn requests_around(world: &World, happens: impl FnOnce()) -> [Report; 2] {
    let posts = format!("http://{}/count", world.layout(1).proxy());
    let gets = world.gets(1, 100);
    let posts = Load::post(&posts).unwrap().per_second(50).start();
    tokio::time::sleep(BEFORE).await;
    happens();
    tokio::time::sleep(AFTER).await;
    let (gets, posts) = tokio::join!(gets.stop(), posts.stop());
    for report in [&gets, &posts] {
        eprintln!("{report}");
        assert!(report.answers_by_node().contains_key("n2"), "{report}");
    }
    [gets, posts]
}

#[tokio::test]
async fn a_loopback_only_server_takes_requests_until_it_dies() {
    let Some(world) = world().await else {
        return;
    };
    let status = world.status(1).await.unwrap();
    let endpoints = status["proxy"]["endpoints"].to_string();
    let expected = format!("the agent of n2 at {}", world.layout(2).peer());
    assert!(endpoints.contains(&expected), "{endpoints}");
    // These describe the machine that runs the test.
    let ignored = [
        "stalled",
        "disk-nearly-full",
        "file-limit",
        "file-limit-low",
    ];
    for finding in status["findings"].as_array().unwrap() {
        let code = finding["code"].as_str().unwrap();
        assert!(ignored.contains(&code), "{finding}");
    }

    let [gets, posts] = requests_around(&world, || world.kill_app(2)).await;
    assert_none_lost("GET", &gets);
    for outcome in &posts.outcomes {
        let mut count = 0;
        for number in [1, 3] {
            let url = format!("http://{}/count/{}", world.layout(number).app(), outcome.id);
            let answer = world.client.get(&url).await.unwrap().json();
            count += answer["count"].as_u64().unwrap();
        }
        let has_answered =
            |node| matches!(&outcome.reply, Ok(reply) if reply.node.as_deref() == Some(node));
        // The dead server cannot be queried, so only its successful responses can be counted.
        let count = count + u64::from(outcome.is_success() && has_answered("n2"));
        assert!(count <= 1, "{outcome:?} came {count} times");
    }
}

#[tokio::test]
async fn a_stopping_agent_finishes_the_tunnelled_requests() {
    let Some(world) = world().await else {
        return;
    };
    let stop = || world.signal_agent(2, Signal::TERM);
    let [gets, posts] = requests_around(&world, stop).await;
    assert_none_lost("GET", &gets);
    assert_none_lost("POST", &posts);
    world.wait_for_state(1, 2, "left").await;
}

#[tokio::test]
async fn gets_in_flight_at_a_partitioned_tunnelled_server_are_retried_elsewhere() {
    let Some(world) = world().await else {
        return;
    };
    let mut requests = JoinSet::new();
    for _ in 0..30 {
        let request = Request::get(format!("http://{}/count", world.layout(1).proxy()))
            .header("x-sample-delay", "1500ms")
            .body(Default::default())
            .unwrap();
        let client = Client::with_timeout(Duration::from_secs(20));
        requests.spawn(async move { client.send(request).await });
    }
    wait_until("requests to be at node 2", LIMIT, || async {
        let status = world.status(1).await?;
        let endpoints = status["proxy"]["endpoints"]
            .as_array()
            .into_iter()
            .flatten();
        let mut second = endpoints.filter(|endpoint| endpoint["id"] == "n2");
        match second
            .next()
            .and_then(|second| second["in_flight"].as_u64())
        {
            Some(1..) => Ok(()),
            _ => Err(status["proxy"].to_string()),
        }
    })
    .await
    .unwrap();
    world.network.isolate(2).unwrap();
    while let Some(answer) = requests.join_next().await {
        let answer = answer.unwrap().unwrap();
        assert_eq!(answer.status, 200, "{}", answer.text());
    }
}
