//! Documents are read back as written: with full numeric precision, and despite a corrupt store.

use std::fs;
use std::process::Command;

use basic_sync::storage::JournaledStorage;
use basic_tests::harness::cluster::Cluster;
use basic_tests::harness::http::Client;
use basic_tests::harness::node::{Service, agent_command};
use basic_tests::harness::wait::wait_until;
use serde_json::json;

use crate::support::{LIMIT, put, wait_for_document};

fn cli(cluster: &Cluster, arguments: &[&str]) -> Result<String, String> {
    let mut command = Command::new(cluster.binaries().agent());
    command.args(arguments).args(["--api", &cluster.api(1, "")]);
    let output = command.output().unwrap();
    match output.status.success() {
        true => Ok(String::from_utf8(output.stdout).unwrap()),
        false => Err(format!("{output:?}")),
    }
}

#[tokio::test]
async fn long_numbers_survive_merging_printing_and_restoring() {
    let cluster = Cluster::up("digits", 1).await.unwrap();
    let run = |arguments: &[&str]| cli(&cluster, arguments).unwrap();
    for (collection, exact) in [
        ("users", "0.10000000000000000001"),
        ("profiles", r#"{"n":100000000000000000001}"#),
        ("sets", "[100000000000000000001]"),
    ] {
        let near = exact.replace("01", "02");
        let file = cluster.node(1).data_directory().join(collection);
        let file = file.to_str().unwrap();
        run(&["data", "put", collection, "k", &near]);
        run(&["data", "put", collection, "k", exact]);
        for printed in [
            run(&["data", "list", collection]),
            run(&["data", "watch", collection, "--from=first", "--count=2"]),
        ] {
            assert!(printed.contains(exact), "{printed}");
        }
        run(&["backup", "--output", file]);
        run(&["data", "put", collection, "k", &near]);
        run(&["restore", file, "--as-new"]);
        assert_eq!(run(&["data", "get", collection, "k"]).trim(), exact);
    }
}

#[tokio::test]
async fn corrupt_documents_are_withheld_and_replaced_from_a_peer() {
    let cluster = Cluster::up("corruption", 2).await.unwrap();
    let client = Client::default();
    let url = |node, key: &str| cluster.api(node, &format!("/v1/data/users/{key}"));
    for key in ["kept?acks=all", "changed?acks=all"] {
        put(&client, &url(2, key), &json!("needle")).await;
    }
    cluster.command(&["kill", "2", "--agent"]).await.unwrap();
    let directory = cluster.node(2).data_directory();
    let store = wait_until("the agent to be gone", LIMIT, || async {
        JournaledStorage::open(&directory, 1 << 20).map_err(|error| error.to_string())
    });
    store.await.unwrap().checkpoint().unwrap();
    let path = directory.join("store.redb");
    let mut bytes = fs::read(&path).unwrap();
    while let Some(at) = bytes.windows(6).position(|text| text == b"needle") {
        bytes[at] = b'w';
    }
    assert!(bytes != fs::read(&path).unwrap());
    fs::write(path, bytes).unwrap();
    put(&client, &url(1, "changed?acks=local"), &json!("newer")).await;

    cluster.command(&["kill", "1", "--agent"]).await.unwrap();
    let _agent = Service::start(
        &mut agent_command(cluster.binaries(), &cluster.node(2)),
        cluster.node(2).agent_log(),
    )
    .unwrap();
    let is_reported = |expected: bool| {
        let cluster = &cluster;
        let (client, url) = (&client, &url);
        move || async move {
            let _ = client.get(&url(2, "kept")).await;
            let status = client.get(&cluster.api(2, "/v1/status")).await;
            let status = status
                .map_err(|error| error.to_string())?
                .json()
                .to_string();
            (status.contains("store-corrupt") == expected)
                .then_some(())
                .ok_or(status)
        }
    };
    wait_until("the finding", LIMIT, is_reported(true))
        .await
        .unwrap();

    cluster.command(&["restart", "1"]).await.unwrap();
    for (key, value) in [("kept", "needle"), ("changed", "newer")] {
        assert_eq!(wait_for_document(&client, &url(2, key)).await.json(), value);
    }
    let verify = || async { cli(&cluster, &["sync", "verify", "--deep"]) };
    wait_until("equal stores", LIMIT, verify).await.unwrap();
    wait_until("no finding", LIMIT, is_reported(false))
        .await
        .unwrap();
}
