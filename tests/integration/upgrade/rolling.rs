//! A rolling upgrade and rollback under load.
//!
//! `scripts/soak upgrade` sets `RELEASED_AGENT`. Without it, this is a rolling restart of the
//! current build.

use std::cell::Cell;
use std::path::PathBuf;
use std::time::Duration;

use basic_tests::harness::cluster::Cluster;
use basic_tests::harness::http::Client;
use basic_tests::harness::load::Load;
use basic_tests::harness::process::Signal;
use serde_json::json;

use super::{SECRET, cli, prepare, run, start};
use crate::support::{LIMIT, patch, put, wait_for_document, wait_for_state};

const COUNTER: &str = "/v1/data/counters/writes";

async fn counter(cluster: &Cluster, node: u16) -> u64 {
    let response = Client::default().get(&cluster.api(node, COUNTER)).await;
    response.unwrap().json().as_u64().unwrap()
}

#[tokio::test]
async fn replacing_one_agent_at_a_time_loses_no_request_and_no_write() {
    let (cluster, _apps) = prepare("rolling", 3);
    let (current, client) = (cluster.binaries().agent(), Client::default());
    let released = std::env::var_os("RELEASED_AGENT").map(PathBuf::from);
    let mut agents = Vec::new();
    for node in 1..=3 {
        let binary = released.as_ref().unwrap_or(&current);
        agents.push(start(&cluster, node, binary, Some(SECRET)).await);
    }
    let (written, mut requests) = (Cell::new(0), 0);
    for binary in [&current].into_iter().chain(&released) {
        for (node, agent) in (1..=3).zip(&mut agents) {
            let entry = node % 3 + 1;
            wait_for_document(&client, &cluster.proxy(entry, "/whoami")).await;
            let loads = [
                Load::get(&cluster.proxy(entry, "/whoami")).unwrap().start(),
                Load::post(&cluster.proxy(entry, "/count")).unwrap().start(),
            ];
            let done = Cell::new(false);
            let write = async {
                let mut pace = tokio::time::interval(Duration::from_millis(10));
                while !done.get() {
                    patch(&client, &cluster.api(entry, COUNTER), &json!({"add": 1})).await;
                    written.set(written.get() + 1);
                    pace.tick().await;
                }
            };
            let replace = async {
                agent.signal(Signal::TERM).unwrap();
                assert!(agent.exit(LIMIT).await.unwrap().success());
                let before = written.get();
                *agent = start(&cluster, node, binary, Some(SECRET)).await;
                assert!(counter(&cluster, node).await >= before, "ready but stale");
                for observer in 1..=3 {
                    wait_for_state(&cluster, observer, &format!("n{node}"), "active").await;
                }
                done.set(true);
            };
            tokio::join!(write, replace);
            for load in loads {
                let report = load.stop().await;
                assert!(report.failures().is_empty(), "{:?}", report.failures());
                requests += report.outcomes.len();
            }
            // Replication works in every direction, and nothing is left in flight.
            for writer in 1..=3 {
                let url = cluster.api(writer, "/v1/data/users/u1?acks=all&timeout=20s");
                put(&client, &url, &json!({"by": writer})).await;
            }
            for reader in 1..=3 {
                assert_eq!(counter(&cluster, reader).await, written.get());
                // Conditions and the commands' reads call the peers, which may not know those calls.
                let key = format!("{}-{reader}", written.get());
                let operation = json!({"op": "put", "collection": "once", "key": key, "value": 1, "if_absent": true});
                let url = cluster.api(reader, "/v1/data:batch");
                let batch = json!({ "operations": [operation] });
                let answer = client.post_json(&url, &batch).await.unwrap();
                assert_eq!(answer.status, 200, "{}", answer.text());
                run(cli(&cluster, reader, &["data", "get", "once", &key])).await;
            }
            run(cli(&cluster, node, &["sync", "verify", "--deep"])).await;
        }
    }
    eprintln!(
        "none of {requests} requests and {} writes was lost",
        written.get()
    );
}
