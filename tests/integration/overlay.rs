//! A cluster too large for a full mesh, with real processes: each node links to a few others, and
//! writes reach all.

use std::time::Instant;

use basic_tests::harness::cluster::Cluster;
use basic_tests::harness::http::Client;
use basic_tests::harness::wait::wait_until;
use futures_util::future::join_all;
use http::Method;
use serde_json::{Value, json};

use crate::support::{LIMIT, wait_for_document};

/// The smallest cluster that is too large for a full mesh.
const NODES: u16 = 66;

/// A node's peers, and the number that it is linked to.
async fn links(client: &Client, cluster: &Cluster, node: u16) -> (Vec<Value>, usize) {
    let answer = client.get(&cluster.api(node, "/v1/sync/peers")).await;
    let peers = answer.unwrap().json()["peers"].as_array().unwrap().clone();
    let linked = peers.iter().filter(|peer| peer["linked"] == true).count();
    (peers, linked)
}

async fn wait_for_all(client: &Client, cluster: &Cluster, name: &str, but: &[u16]) {
    for node in (1..=NODES).filter(|node| !but.contains(node)) {
        wait_for_document(
            client,
            &cluster.api(node, &format!("/v1/data/users/{name}")),
        )
        .await;
    }
}

/// Retries a write until the node accepts it. While many agents start on few CPUs, message delays
/// can look like clock skew, and nodes refuse writes.
async fn write(client: &Client, cluster: &Cluster, node: u16, path: &str) -> Value {
    let url = cluster.api(node, &format!("/v1/data/users/{path}"));
    wait_until(format!("node {node} to take a write"), LIMIT, || async {
        let answer = client.call(Method::PUT, &url, "{}".into()).await;
        let answer = answer.map_err(|error| error.to_string())?;
        match answer.status.as_u16() {
            200 => Ok(answer.json()),
            status => Err(format!("{status}: {}", answer.text())),
        }
    })
    .await
    .unwrap()
}

/// Submits a task to node 1 for a node that it has no link to, and waits for its completion.
async fn assert_a_task_is_confirmed_from_afar(client: &Client, cluster: &Cluster) {
    let (peers, _) = links(client, cluster, 1).await;
    let far = peers.iter().find(|peer| peer["near"] == false).unwrap();
    let task = json!({
        "task_id": "far", "target_nodes": [far["id"]], "data_type": "user", "data": {"id": "by-task"},
    });
    let url = cluster.api(1, "/v1/sync/tasks");
    wait_until(format!("{} to confirm", far["id"]), LIMIT, || async {
        // Resubmitting a task is idempotent, and the response has its current status.
        let answer = client.post_json(&url, &task).await;
        let answer = answer.map_err(|error| error.to_string())?;
        match answer.json()["status"] == "completed" {
            true => Ok(()),
            false => Err(answer.text()),
        }
    })
    .await
    .unwrap();
}

#[tokio::test]
#[ignore = "long: scripts/soak scale runs it"]
async fn an_overlay_replicates_over_few_links_even_when_nodes_are_killed() {
    let cluster = Cluster::up("overlay", NODES).await.unwrap();
    let client = Client::default();
    for node in [1, 30, NODES] {
        wait_until(format!("node {node} to be linked"), LIMIT, || async {
            let (peers, linked) = links(&client, &cluster, node).await;
            match peers.len() == usize::from(NODES) - 1 && (3..=20).contains(&linked) {
                true => Ok(()),
                false => Err(format!("{linked} of {} are linked", peers.len())),
            }
        })
        .await
        .unwrap();
    }
    write(&client, &cluster, 1, "first").await;
    let began = Instant::now();
    wait_for_all(&client, &cluster, "first", &[]).await;
    println!(
        "{NODES} nodes had a write, asked one after the other, after {:?}",
        began.elapsed()
    );

    // Nodes without a direct link count too.
    let began = Instant::now();
    let answer = write(&client, &cluster, 33, "everywhere?acks=all").await;
    assert_eq!(answer["acks"], NODES - 1, "{answer}");
    println!("all had acknowledged another after {:?}", began.elapsed());
    assert_a_task_is_confirmed_from_afar(&client, &cluster).await;

    // Kill up to three of the peers that forward node 1's writes.
    let (peers, _) = links(&client, &cluster, 1).await;
    let near = peers
        .iter()
        .filter(|peer| peer["linked"] == true && peer["lazy"] == false);
    let near = near.filter_map(|peer| peer["id"].as_str()?.strip_prefix('n')?.parse().ok());
    let killed: Vec<u16> = near.take(3).collect();
    assert!(!killed.is_empty(), "{peers:?}");
    for node in &killed {
        let node = node.to_string();
        cluster.command(&["kill", &node, "--agent"]).await.unwrap();
    }
    write(&client, &cluster, 1, "without-them").await;
    wait_for_all(&client, &cluster, "without-them", &killed).await;

    // Restart them concurrently, or each would wait for the known peers that are still down.
    let restart = async |node: u16| {
        let node = node.to_string();
        cluster.command(&["restart", &node]).await.unwrap();
    };
    join_all(killed.iter().map(|node| restart(*node))).await;
    wait_for_all(&client, &cluster, "without-them", &[]).await;
}
