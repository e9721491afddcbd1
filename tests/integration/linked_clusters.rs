//! `scripts/cluster up --clusters 2`.

use basic_tests::harness::cluster::Cluster;
use basic_tests::harness::http::Client;
use basic_tests::harness::link::End;
use serde_json::{Value, json};

#[tokio::test]
async fn a_linked_pair_switches_over_and_keeps_its_roles_across_down_and_up() {
    // The standby's only node has the ports of a second node.
    let cluster = Cluster::prepare("linked-pair", 2).unwrap();
    let base_port = cluster.layout().base_port().to_string();
    let up = [
        "up",
        "--clusters",
        "2",
        "-n",
        "1",
        "--base-port",
        &base_port,
    ];
    let started = cluster.command(&up).await.unwrap();
    assert!(started.stdout.contains("link promote dr"), "{started:?}");

    let env = cluster.command(&["env"]).await.unwrap();
    let client = Client::default();
    let post = async |proxy: &str, action: &str| {
        let url = format!("{}/api/v1/auth/{action}", env.variable(proxy).unwrap());
        let user = json!({"username": "ann", "email": "ann@example.org", "password": "secret"});
        client.post_json(&url, &user).await.unwrap().status
    };
    assert_eq!(post("STANDBY_PROXY_1", "register").await, 503);
    assert!(post("PROXY_1", "register").await.is_success());
    let standby = End::direct(cluster.node(2).api());
    standby.act("promote").await.unwrap();
    assert_eq!(post("STANDBY_PROXY_1", "login").await, 200);

    cluster.command(&["kill", "1", "--standby"]).await.unwrap();
    let status = cluster.attempt(&["status"]).await.unwrap();
    assert!(
        status.stderr.contains("node 1 of the standby is not up"),
        "{status:?}"
    );

    cluster.command(&["down"]).await.unwrap();
    cluster.command(&up).await.unwrap();
    let status = cluster.command(&["status", "--json"]).await.unwrap();
    let status: Value = serde_json::from_str(&status.stdout).unwrap();
    assert_eq!(status["link"]["role"], "standby", "{status}");
    assert_eq!(status["standby"]["link"]["role"], "primary", "{status}");

    cluster.command(&["down", "--kill"]).await.unwrap();
    for node in [1, 2] {
        client.get(&cluster.api(node, "/")).await.unwrap_err();
    }
}
