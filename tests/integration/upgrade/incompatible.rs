//! An agent next to a mock member from a far later release.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::SystemTime;

use basic_membership::{AnnouncedState, Cluster, Config, Identity, Keyring, Metadata};
use basic_peer::{Credentials, Incoming, Limits, PeerKeys, PeerPort, Protocol, Routes};
use basic_sync::codec::{self, Hello, Lane};
use basic_tests::harness::http::Client;
use basic_tests::harness::layout::NodeLayout;
use basic_tests::harness::wait::wait_until;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{SECRET, prepare, spawn};
use crate::support::{LIMIT, assert_problem, wait_for_document};

const VERSION: u16 = 999;
/// With backoff, this many attempts outlast the 10 s for which an unreachable peer is waited for.
const ATTEMPTS: usize = 20;

async fn mock_member(node: NodeLayout, attempts: Arc<AtomicUsize>) -> Cluster {
    let keys = [PeerKeys::derive(SECRET.as_bytes())];
    let credentials = Credentials::from_keys(&keys, "fixture", &node.id()).unwrap();
    let (udp, listener) = PeerPort::bind(node.peer()).unwrap().into_parts();
    let mut routes = Routes::new();
    let mut incoming = routes.serve(Protocol::Sync, 4);
    tokio::spawn(async move {
        listener
            .serve(
                &credentials,
                routes,
                Limits::default(),
                Arc::default(),
                pending(),
            )
            .await
    });
    let hello = codec::encode_hello(&Hello {
        protocol: VERSION,
        cluster: "fixture".to_owned(),
        node: node.id(),
        lane: Lane::Live,
    });
    tokio::spawn(async move {
        while let Some(Incoming { mut stream, .. }) = incoming.recv().await {
            stream.write_all(&hello).await.unwrap();
            stream.flush().await.unwrap();
            // The agent closes the connection without a TLS shutdown.
            let _ = stream.read_to_end(&mut Vec::new()).await;
            attempts.fetch_add(1, Ordering::Relaxed);
        }
    });
    let id = node.id().parse().ok();
    let identity = Identity::load_or_create(node.directory(), id, SystemTime::now()).unwrap();
    let config = Config::new("fixture".parse().unwrap(), identity, node.peer());
    let mut metadata = Metadata::new(VERSION);
    metadata.announced = AnnouncedState::Active;
    let keyring = Keyring::new(keys[0].gossip_key());
    Cluster::join(config, keyring, udp, metadata, None)
        .await
        .unwrap()
}

#[tokio::test]
async fn a_node_is_not_ready_while_a_member_without_a_common_version_runs() {
    let (cluster, _apps) = prepare("incompatible", 2);
    let (attempts, client) = (Arc::new(AtomicUsize::new(0)), Client::default());
    let member = mock_member(cluster.node(1), attempts.clone()).await;
    let agent = spawn(&cluster, 2, &cluster.binaries().agent(), Some(SECRET));
    wait_until("the agent to keep trying", LIMIT, || async {
        let made = attempts.load(Ordering::Relaxed);
        (made >= ATTEMPTS).then_some(()).ok_or(made)
    })
    .await
    .unwrap();

    assert_problem(&client.get(&cluster.api(2, "/readyz")).await.unwrap(), 503);
    let status = client
        .get(&cluster.api(2, "/v1/status"))
        .await
        .unwrap()
        .json();
    assert_eq!(status["sync"]["caught_up"], false);
    let reason = "no common replication protocol version: n1 needs at least 999";
    for code in ["versions-incompatible", "catching-up"] {
        let mut findings = status["findings"].as_array().unwrap().iter();
        let finding = findings
            .find(|finding| finding["code"] == code)
            .expect(code);
        assert!(finding["cause"].to_string().contains(reason), "{finding}");
        assert!(
            finding["next"].to_string().contains("releases"),
            "{finding}"
        );
    }
    assert!(agent.output().contains(reason));

    member.leave().await.unwrap();
    wait_for_document(&client, &cluster.api(2, "/readyz")).await;
}
