//! The current build against what the released binary wrote (`tests/fixtures/record.py`).

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine};
use basic_agent_cluster::keys::token::{Credential, JoinToken};
use basic_sync::codec::{self, LENGTH_BYTES};
use basic_tests::harness::cluster::Cluster;
use basic_tests::harness::http::Client;
use basic_tests::harness::wait::wait_until;
use bytes::Bytes;
use http::Request;
use serde::Deserialize;
use serde_json::Value;

use super::{SECRET, cli, fixture, prepare, run, start};
use crate::support::LIMIT;

#[derive(Deserialize)]
struct Exchange {
    method: String,
    path: String,
    body: Option<Value>,
    status: u16,
    response: Value,
}

fn read(name: &str) -> String {
    fs::read_to_string(fixture(name)).unwrap()
}

fn exchanges() -> Vec<Exchange> {
    let parse = |line: &str| serde_json::from_str(line).unwrap();
    read("api.jsonl").lines().map(parse).collect()
}

fn token(name: &str) -> String {
    let tokens: Value = serde_json::from_str(&read("tokens.json")).unwrap();
    tokens[name].as_str().unwrap().to_owned()
}

/// The recording starts with reads of every document. Values and versions must be the same.
async fn assert_documents(cluster: &Cluster, node: u16) {
    let mut reads = exchanges();
    reads.truncate(reads.iter().position(|read| read.status != 200).unwrap());
    assert!(!reads.is_empty());
    for read in reads {
        let response = Client::default().get(&cluster.api(node, &read.path)).await;
        assert_eq!(response.unwrap().json(), read.response, "{}", read.path);
    }
}

/// The path of every field, and its type unless it is null.
fn shape(path: &str, value: &Value) -> BTreeSet<String> {
    let mut found = BTreeSet::from([path.to_owned()]);
    let kind = match value {
        Value::Null => return found,
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(items) => {
            found.extend(
                items
                    .iter()
                    .flat_map(|item| shape(&format!("{path}[]"), item)),
            );
            "array"
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                found.extend(shape(&format!("{path}.{name}"), field));
            }
            "object"
        }
    };
    found.insert(format!("{path}: {kind}"));
    found
}

/// Fields may be added, but must not disappear or change their type.
async fn replay(cluster: &Cluster, recorded: &Exchange) -> Result<(), String> {
    let (method, url) = (
        recorded.method.parse().unwrap(),
        cluster.api(1, &recorded.path),
    );
    let body = recorded
        .body
        .as_ref()
        .map(Value::to_string)
        .unwrap_or_default();
    let response = Client::default()
        .call(method, &url, body.into())
        .await
        .unwrap();
    let missing = &shape("", &recorded.response) - &shape("", &response.json());
    match response.status == recorded.status && missing.is_empty() {
        true => Ok(()),
        false => Err(format!("status {}, missing {missing:?}", response.status)),
    }
}

#[tokio::test]
async fn a_released_data_directory_keeps_its_documents_tokens_and_api() {
    let (cluster, _apps) = prepare("released-data", 2);
    let (agent, client) = (cluster.binaries().agent(), Client::default());
    let data = cluster.node(1).data_directory();
    fs::create_dir_all(&data).unwrap();
    let mut tar = Command::new("tar");
    tar.arg("-xzf")
        .arg(fixture("data.tar.gz"))
        .current_dir(data);
    run(tar).await;
    let _first = start(&cluster, 1, &agent, None).await;
    assert_documents(&cluster, 1).await;

    let join: JoinToken = token("join").parse().unwrap();
    assert_eq!(join.cluster().as_str(), "fixture");
    let Credential::Secret(secret) = join.credential() else {
        panic!("that release's token holds the secret");
    };
    let _second = start(&cluster, 2, &agent, Some(secret.expose())).await;
    let request = Request::get(cluster.api(2, "/v1/data/sets/s1"))
        .header("basic-session", token("session"))
        .body(Bytes::new());
    assert_eq!(
        client.send(request.unwrap()).await.unwrap().text(),
        r#"["b"]"#
    );
    assert_documents(&cluster, 2).await;

    for recorded in exchanges() {
        // Some fields are null until a probe or a heartbeat has been measured.
        wait_until(&recorded.path, LIMIT, || replay(&cluster, &recorded))
            .await
            .unwrap();
    }
    let metrics = client
        .get(&cluster.api(1, "/metrics"))
        .await
        .unwrap()
        .text();
    for line in read("metrics.txt").lines() {
        assert!(metrics.contains(line), "missing: {line}");
    }
}

#[tokio::test]
async fn released_backups_are_restored() {
    for name in ["plain.backup", "encrypted.backup"] {
        let (cluster, _apps) = prepare(name, 1);
        let _agent = start(&cluster, 1, &cluster.binaries().agent(), Some(SECRET)).await;
        let mut restore = cli(&cluster, 1, &["restore", "--by", "operator"]);
        restore.arg(fixture(name));
        if name == "encrypted.backup" {
            // Git does not keep the mode of a key file.
            let key = cluster.layout().directory().join("backup.key");
            fs::copy(fixture("backup.key"), &key).unwrap();
            fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
            restore.arg("--key-file").arg(key);
        }
        run(restore).await;
        assert_documents(&cluster, 1).await;
    }
}

#[test]
fn released_frames_decode_and_encode_to_the_same_bytes() {
    for line in read("frames.txt").lines() {
        let (kind, frame) = line.split_once(' ').unwrap();
        let frame = BASE64_STANDARD.decode(frame).unwrap();
        let body = &frame[LENGTH_BYTES..];
        let encoded = match kind {
            "hello" => codec::encode_hello(&codec::decode_hello(body).unwrap()),
            "request" => codec::encode_request(&codec::decode_request(body).unwrap()),
            "answer" => codec::encode_answer(&codec::decode_answer(body).unwrap()),
            _ => codec::encode_message(&codec::decode_message(body).unwrap()).unwrap(),
        };
        assert_eq!(encoded, frame, "{line}");
    }
}
