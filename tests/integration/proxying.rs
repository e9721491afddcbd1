//! Client requests pass unchanged through each proxy to the three servers.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write as _;

use basic_tests::harness::cluster::Cluster;
use basic_tests::harness::http::{Client, RequestError};
use basic_tests::harness::node::Node;
use basic_tests::harness::wait::wait_until;
use futures_util::future::join_all;
use http::Request;
use serde_json::json;
use tokio::process::Command;

use crate::support::LIMIT;

#[tokio::test]
async fn three_servers_respond_through_one_proxy() {
    let cluster = Cluster::up("three-servers", 3).await.unwrap();
    let client = Client::default();
    let mut ports = BTreeSet::new();
    for _ in 0..3 {
        let answer = client.get(&cluster.proxy(1, "/whoami")).await.unwrap();
        let port = answer.json()["port"].as_u64().unwrap();
        let named = answer.header("basic-node").map(str::to_owned);
        let node = cluster
            .layout()
            .iter()
            .find(|node| u64::from(node.app().port()) == port);
        assert_eq!(
            named,
            node.map(|node| node.id()),
            "the header names the node that answered"
        );
        ports.insert(port);
    }
    assert_eq!(
        ports.len(),
        3,
        "three requests reached the servers at {ports:?}"
    );
}

#[tokio::test]
async fn a_request_and_its_response_pass_unchanged() {
    let cluster = Cluster::up("unchanged", 1).await.unwrap();
    let client = Client::default();
    let body = vec![b'x'; 300_000];
    let request = Request::post(cluster.proxy(1, "/echo?q=%E6%A2%81&r=1"))
        .header("x-custom", "one")
        .header("content-type", "application/octet-stream")
        .body(body.clone().into())
        .unwrap();
    let echo = client.send(request).await.unwrap().json();
    assert_eq!(echo["method"], "POST");
    assert_eq!(echo["target"], "/echo?q=%E6%A2%81&r=1");
    assert_eq!(echo["headers"]["x-custom"][0], "one");
    assert_eq!(echo["body"]["length"], body.len());
    assert_eq!(
        echo["body"]["blake3"],
        blake3::hash(&body).to_hex().as_str()
    );

    let direct = client.get(&cluster.app(1, "/bytes/1000000")).await.unwrap();
    let proxied = client
        .get(&cluster.proxy(1, "/bytes/1000000"))
        .await
        .unwrap();
    assert_eq!(proxied.body, direct.body);
}

#[tokio::test]
async fn an_error_response_is_passed_on_and_not_retried() {
    let cluster = Cluster::up("server-error", 2).await.unwrap();
    let client = Client::default();
    let request = Request::get(cluster.proxy(1, "/count"))
        .header("x-sample-status", "503")
        .header("x-request-id", "only-once")
        .body(Default::default())
        .unwrap();
    assert_eq!(client.send(request).await.unwrap().status, 503);

    let mut seen = 0;
    for node in 1..=2 {
        let answer = client
            .get(&cluster.app(node, "/count/only-once"))
            .await
            .unwrap();
        seen += answer.json()["count"].as_u64().unwrap();
    }
    assert_eq!(seen, 1);
}

/// The nodes that serve a dozen requests through a node's proxy, each for a different tenant.
async fn answering(
    cluster: &Cluster,
    number: u16,
    path: &str,
) -> Result<BTreeSet<String>, RequestError> {
    let client = Client::default();
    let mut nodes = BTreeSet::new();
    for tenant in 0..12 {
        let request = Request::get(cluster.proxy(number, path))
            .header("x-tenant", format!("tenant-{tenant}"))
            .body(Default::default())
            .unwrap();
        let answer = client.send(request).await?;
        nodes.extend(answer.header("basic-node").map(str::to_owned));
    }
    Ok(nodes)
}

/// Sets the balancing strategy of all proxies, as an operator would.
async fn decide(cluster: &Cluster, strategy: &[&str]) {
    let output = order(cluster, &[strategy, &["--why", "a test"]].concat()).await;
    assert!(output.status.success(), "{output:?}");
}

async fn order(cluster: &Cluster, arguments: &[&str]) -> std::process::Output {
    let api = cluster.node(1).api().to_string();
    let mut command = Command::new(cluster.binaries().agent());
    command.arg("strategy").args(arguments);
    command.args(["--api", &api]);
    command.output().await.unwrap()
}

/// Waits until each proxy spreads requests for this path over exactly `nodes` servers.
async fn wait_for_spread(cluster: &Cluster, path: &str, nodes: usize) {
    for number in 1..=3 {
        let awaited = format!("{nodes} servers to answer {path} through node {number}");
        wait_until(awaited, LIMIT, || async {
            let answering = answering(cluster, number, path).await;
            let answering = answering.map_err(|error| error.to_string())?;
            match answering.len() == nodes {
                true => Ok(()),
                false => Err(format!("{answering:?} answer")),
            }
        })
        .await
        .unwrap();
    }
}

#[tokio::test]
async fn one_command_changes_the_strategy_of_all_proxies_while_they_run() {
    let cluster = Cluster::prepare("strategy", 3).unwrap();
    cluster.layout().write().unwrap();
    for node in cluster.layout().iter() {
        let file = File::options().append(true).open(node.config_file());
        let rule = "\n[routes.\"/whoami\"]\nresponse_timeout = \"20s\"\n";
        file.unwrap().write_all(rule.as_bytes()).unwrap();
    }
    let start = |node| Node::start(cluster.binaries(), node).unwrap();
    let _nodes: Vec<Node> = cluster.layout().iter().map(start).collect();
    wait_for_spread(&cluster, "/health", 3).await;

    decide(&cluster, &["ip-hash"]).await;
    wait_for_spread(&cluster, "/health", 1).await;
    wait_for_spread(&cluster, "/whoami", 1).await;
    decide(&cluster, &["round-robin", "--path", "/whoami"]).await;
    wait_for_spread(&cluster, "/whoami", 3).await;
    wait_for_spread(&cluster, "/health", 1).await;
    decide(&cluster, &["default", "--path", "/whoami"]).await;
    wait_for_spread(&cluster, "/whoami", 1).await;

    // No configuration file has a route for this path.
    let by_tenant = ["ip-hash", "--hash", "header:X-Tenant", "--path", "/health"];
    decide(&cluster, &by_tenant).await;
    wait_for_spread(&cluster, "/health", 3).await;
    wait_for_spread(&cluster, "/whoami", 1).await;
    let listed = order(&cluster, &[]).await;
    let listed = String::from_utf8(listed.stdout).unwrap();
    let line = listed.lines().find(|line| line.starts_with("/health"));
    assert!(
        line.is_some_and(|line| line.contains("header:X-Tenant") && line.contains("a test")),
        "{listed}"
    );
    decide(&cluster, &["default", "--path", "/health"]).await;
    wait_for_spread(&cluster, "/health", 1).await;

    decide(&cluster, &["default"]).await;
    wait_for_spread(&cluster, "/health", 3).await;
    decide(&cluster, &["round-robin", "--prefer", "local"]).await;
    wait_for_spread(&cluster, "/health", 1).await;

    let refused = order(&cluster, &["latency", "--hash", "path"]).await;
    let said = String::from_utf8(refused.stderr).unwrap();
    assert!(
        !refused.status.success() && said.contains("ip-hash"),
        "{said}"
    );
}

#[tokio::test]
async fn a_slow_server_gets_few_requests_until_it_recovers() {
    const REQUESTS: u16 = 90;
    let cluster = Cluster::up("slow-server", 3).await.unwrap();
    decide(&cluster, &["latency"]).await;
    let client = Client::default();
    let answer_after = async |delay: &str| {
        let order = json!({ "status": true, "delay": delay });
        let control = cluster.app(2, "/control/health");
        let answer = client.put_json(&control, &order).await.unwrap();
        assert_eq!(answer.status, 204);
    };
    let wait_for_share = async |awaited: &str, is_so: fn(u16) -> bool| {
        wait_until(awaited, LIMIT, || async {
            let url = cluster.proxy(1, "/health");
            let asked = (0..REQUESTS).map(|_| client.get(&url));
            let answers = join_all(asked).await.into_iter().map(Result::unwrap);
            let by_slow = answers.filter(|answer| answer.header("basic-node") == Some("n2"));
            let share = u16::try_from(by_slow.count()).unwrap();
            match is_so(share) {
                true => Ok(()),
                false => Err(format!("{share} of {REQUESTS} requests go there")),
            }
        })
        .await
        .unwrap();
    };
    wait_for_share("an even share", |share| share > REQUESTS / 5).await;
    // Above what a burst takes on a busy machine, and below the probe timeout.
    answer_after("500ms").await;
    wait_for_share("a small share", |share| share < REQUESTS / 9).await;
    answer_after("0s").await;
    wait_for_share("an even share", |share| share > REQUESTS / 5).await;
}
