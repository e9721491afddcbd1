//! Without any option, a write is on two nodes when it is acknowledged, a condition succeeds on only
//! one node, and the commands read their own writes.

use basic_tests::harness::cluster::{Cluster, Output};
use basic_tests::harness::http::{Answer, Client};
use basic_tests::harness::node::Node;
use basic_tests::harness::process::Signal;
use bytes::Bytes;
use futures_util::future::join_all;
use http::Request;
use serde_json::{Value, json};

use crate::support::{assert_problem, put, wait_for_state};

async fn put_if(url: &str, condition: (&str, &str), document: &Value) -> Answer {
    let request = Request::put(url)
        .header("content-type", "application/json")
        .header(condition.0, condition.1)
        .body(Bytes::from(document.to_string()));
    Client::default().send(request.unwrap()).await.unwrap()
}

/// Runs `basic-agent data` against a node.
async fn data(cluster: &Cluster, node: u16, words: &str) -> Output {
    let mut command = tokio::process::Command::new(cluster.binaries().agent());
    command.arg("data").args(words.split(' '));
    command.args(["--api", &cluster.api(node, "")]);
    command.output().await.unwrap().into()
}

/// Sends each kind of write to node 1, and returns the responses.
async fn write_each_kind(cluster: &Cluster, name: &str, query: &str) -> Vec<Answer> {
    let client = Client::default();
    let document = format!("data/users/{name}");
    let operation = json!({"op": "put", "collection": "users", "key": name, "value": {}});
    let task = json!({"task_id": name, "data_type": "note", "data": {"id": name}});
    let mut answers = Vec::new();
    for (method, path, body) in [
        ("PUT", document.as_str(), json!({})),
        ("PATCH", &document, json!({"age": 30})),
        ("DELETE", &document, Value::Null),
        ("POST", "data:batch", json!({ "operations": [operation] })),
        ("POST", "sync/tasks", task),
    ] {
        let url = cluster.api(1, &format!("/v1/{path}?{query}"));
        let answer = client.call(method.parse().unwrap(), &url, body.to_string().into());
        answers.push(answer.await.unwrap());
    }
    answers
}

fn assert_acknowledged(answers: &[Answer]) {
    let statuses = Vec::from_iter(answers.iter().map(|answer| answer.status.as_u16()));
    assert_eq!(statuses, [200, 200, 200, 200, 202], "{answers:?}");
}

fn assert_unavailable(answers: &[Answer], code: &str) {
    for answer in answers {
        assert_problem(answer, 503);
        assert_eq!(answer.json()["code"], code, "{}", answer.text());
    }
}

#[tokio::test]
async fn a_write_needs_a_second_node_for_as_long_as_the_cluster_has_another_member() {
    let cluster = Cluster::up("second-copy", 2).await.unwrap();
    let client = Client::default();
    assert_acknowledged(&write_each_kind(&cluster, "both", "").await);
    for path in ["/v1/data/users/both", "/v1/sync/tasks/both"] {
        let copy = client.get(&cluster.api(2, path)).await.unwrap();
        assert_eq!(copy.status, 200, "{path}: {}", copy.text());
    }

    // The peer's connection stays open, and it confirms nothing.
    cluster.command(&["stop", "2", "--agent"]).await.unwrap();
    let unconfirmed = write_each_kind(&cluster, "paused", "timeout=100ms").await;
    assert_unavailable(&unconfirmed, "outcome-unknown");

    // Neither the peer's failure nor a restart makes this node the only member.
    cluster.command(&["kill", "2", "--agent"]).await.unwrap();
    wait_for_state(&cluster, 1, "n2", "failed").await;
    cluster.command(&["kill", "1", "--agent"]).await.unwrap();
    cluster.command(&["restart", "1"]).await.unwrap();
    let refused = write_each_kind(&cluster, "refused", "timeout=100ms").await;
    assert_unavailable(&refused, "no-peer");
    let read = client.get(&cluster.api(1, "/v1/data/users/refused")).await;
    assert_problem(&read.unwrap(), 404);
    assert_acknowledged(&write_each_kind(&cluster, "local", "acks=local").await);

    let removed = client.delete(&cluster.api(1, "/v1/members/n2")).await;
    assert_eq!(removed.unwrap().status, 200);
    assert_acknowledged(&write_each_kind(&cluster, "removed", "").await);
}

#[tokio::test]
async fn an_operators_change_needs_a_second_node_while_one_is_connected() {
    let cluster = Cluster::up("second-copy-file", 2).await.unwrap();
    let (client, path) = (Client::default(), "/v1/config/web/note.txt");
    let url = cluster.api(1, path);
    let publish = async |text: &'static str| {
        let answer = client.call(http::Method::PUT, &url, text.into());
        answer.await.unwrap()
    };
    assert_acknowledged(&write_each_kind(&cluster, "connected", "").await);
    assert_eq!(publish("both").await.status, 201);
    let copy = client.get(&cluster.api(2, path)).await.unwrap();
    assert_eq!(copy.text(), "both");

    for name in ["both", "paused", "alone"] {
        let invitation = json!({"name": name, "grant": {"collections": ["users"]}});
        let url = cluster.api(1, "/v1/link-invitations");
        let answer = client.call(http::Method::POST, &url, invitation.to_string().into());
        assert_eq!(answer.await.unwrap().status, 200);
    }
    let change_records = async |name: &str| {
        let tenant = format!("tenants/{name}");
        let link = format!("links/{name}");
        let changes = [
            (
                "POST",
                "access/tokens",
                json!({"name": name, "role": "read"}),
            ),
            ("PUT", &tenant, json!({})),
            ("DELETE", &link, Value::Null),
        ];
        let calls = changes.map(async |(method, path, body)| {
            let url = cluster.api(1, &format!("/v1/{path}"));
            let answer = client.call(method.parse().unwrap(), &url, body.to_string().into());
            answer.await.unwrap()
        });
        join_all(calls).await
    };
    let assert_succeeded = |answers: Vec<Answer>| {
        let has_succeeded = |answer: &Answer| answer.status.is_success();
        assert!(answers.iter().all(has_succeeded), "{answers:?}");
    };
    assert_succeeded(change_records("both").await);

    cluster.command(&["stop", "2", "--agent"]).await.unwrap();
    let (file, records) = tokio::join!(publish("paused"), change_records("paused"));
    assert_unavailable(&[file], "outcome-unknown");
    assert_unavailable(&records, "outcome-unknown");

    cluster.command(&["kill", "2", "--agent"]).await.unwrap();
    wait_for_state(&cluster, 1, "n2", "failed").await;
    assert_eq!(publish("alone").await.status, 200);
    assert_succeeded(change_records("alone").await);
}

#[tokio::test]
async fn a_node_writes_alone_after_its_peer_has_left_but_not_before_it_has_joined() {
    let cluster = Cluster::prepare("second-copy-joining", 2).unwrap();
    cluster.layout().write().unwrap();
    let start = |node| Node::start(cluster.binaries(), cluster.node(node)).unwrap();
    let _first = start(1);
    wait_for_state(&cluster, 1, "n1", "active").await;
    let refused = write_each_kind(&cluster, "early", "timeout=100ms").await;
    assert_unavailable(&refused, "no-peer");

    let second = start(2);
    wait_for_state(&cluster, 1, "n2", "active").await;
    assert!(second.agent.signal(Signal::TERM).unwrap());
    wait_for_state(&cluster, 1, "n2", "left").await;
    assert_acknowledged(&write_each_kind(&cluster, "alone", "").await);
}

/// Races the same condition on these nodes, and returns the ETag of the one write that succeeds.
async fn race(cluster: &Cluster, nodes: &[u16], key: &str, condition: (&str, &str)) -> String {
    let writes = nodes.iter().map(|node| async move {
        let url = cluster.api(*node, &format!("/v1/data/users/{key}"));
        put_if(&url, condition, &json!(node)).await
    });
    let answers = join_all(writes).await;
    let (won, lost): (Vec<_>, Vec<_>) = answers.iter().partition(|answer| answer.status == 200);
    lost.iter().for_each(|answer| assert_problem(answer, 412));
    assert_eq!(won.len(), 1, "{key}, {condition:?}: {answers:?}");
    won[0].header("etag").unwrap().to_owned()
}

#[tokio::test]
async fn a_condition_succeeds_on_one_node_whichever_node_is_down() {
    let cluster = Cluster::up("second-copy-conditions", 3).await.unwrap();
    let absent = ("if-none-match", "*");
    let mut tag = race(&cluster, &[1, 2, 3], "swapped", absent).await;
    for round in 0..20 {
        race(&cluster, &[1, 2, 3], &format!("k{round}"), absent).await;
        // A list of tags is evaluated apart from the store's own conditions.
        let tags = [tag.clone(), format!("{tag}, {tag}")];
        let current = ("if-match", tags[round % 2].as_str());
        tag = race(&cluster, &[1, 2, 3], "swapped", current).await;
    }
    for (down, others) in [("1", [2, 3]), ("2", [1, 3]), ("3", [1, 2])] {
        cluster.command(&["kill", down, "--agent"]).await.unwrap();
        race(&cluster, &others, &format!("without-{down}"), absent).await;
        tag = race(&cluster, &others, "swapped", ("if-match", &tag)).await;
        cluster.command(&["restart", down]).await.unwrap();
    }
}

#[tokio::test]
async fn the_commands_read_their_own_writes_on_another_node() {
    let cluster = Cluster::up("second-copy-commands", 3).await.unwrap();
    // Node 3 has this backlog to read before it sees the commands' writes.
    cluster.command(&["stop", "3", "--agent"]).await.unwrap();
    let large = json!("x".repeat(400_000));
    for number in 0..20 {
        let url = cluster.api(1, &format!("/v1/data/large/k{number}"));
        put(&Client::default(), &url, &large).await;
    }
    let written = data(&cluster, 1, r#"put users u1 {"a":1}"#).await;
    assert_eq!(written.code, Some(0), "{written:?}");
    let resume = cluster.command(&["cont", "3", "--agent"]);
    let (patched, resumed) = tokio::join!(data(&cluster, 3, r#"patch users u1 {"b":2}"#), resume);
    resumed.unwrap();
    assert_eq!(patched.code, Some(0), "{patched:?}");
    let read = data(&cluster, 2, "get users u1").await;
    assert_eq!(read.stdout.trim(), r#"{"a":1,"b":2}"#, "{read:?}");

    // A node that reaches no other cannot know what they have acknowledged.
    for node in ["1", "2"] {
        cluster.command(&["kill", node, "--agent"]).await.unwrap();
    }
    let refused = data(&cluster, 3, "get users u1").await;
    assert_eq!(refused.code, Some(1), "{refused:?}");
    let local = data(&cluster, 3, "get users u1 --local").await;
    assert_eq!(local.stdout, read.stdout, "{local:?}");
}
