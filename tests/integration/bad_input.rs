//! Malformed and oversized client input.
//!
//! Each input gets a specific error, changes nothing, and leaves the agent responsive with bounded
//! memory. Semantic errors are tested in `documents`.

use basic_tests::harness::cluster::Cluster;
use basic_tests::harness::http::{Answer, Client};
use basic_tests::harness::node::Node;
use bytes::Bytes;
use futures_util::future::join_all;
use http::Method;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::support::{LIMIT, assert_problem, put, wait_for_state};

/// The maximum document size and key length, in bytes.
const DOCUMENT_MAX: usize = 1 << 20;
const KEY_MAX: usize = 512;
/// The maximum nesting depth of arrays and objects.
const DEPTH_MAX: usize = 127;
/// The limit on the agent's memory growth during a test.
const GROWTH_MAX: u64 = 48 << 20;

struct Scene {
    cluster: Cluster,
    node: Node,
    client: Client,
}

impl Scene {
    async fn new(name: &str) -> Self {
        let cluster = Cluster::prepare(name, 1).unwrap();
        cluster.layout().write().unwrap();
        let node = Node::start(cluster.binaries(), cluster.node(1)).unwrap();
        wait_for_state(&cluster, 1, "n1", "active").await;
        let client = Client::default();
        Self {
            cluster,
            node,
            client,
        }
    }

    async fn put(&self, path: &str, body: impl Into<Bytes>) -> Answer {
        let url = self.cluster.api(1, path);
        let answer = self.client.call(Method::PUT, &url, body.into()).await;
        answer.unwrap()
    }

    /// Asserts that no bad input was stored, that writes work, and that memory is bounded.
    async fn assert_well(&self, before: u64) {
        let url = self.cluster.api(1, "/v1/data/bad");
        let list = self.client.get(&url).await.unwrap().json();
        assert_eq!(list["items"], json!([]));
        put(
            &self.client,
            &self.cluster.api(1, "/v1/data/good/1"),
            &json!({}),
        )
        .await;
        let now = self.resident();
        eprintln!("{} MiB resident, before {} MiB", now >> 20, before >> 20);
        assert!(now < before + GROWTH_MAX, "{now} bytes after {before}");
    }

    fn resident(&self) -> u64 {
        self.node.agent.id().usage().unwrap().resident
    }

    /// Sends raw bytes and returns everything received until the agent closes the connection.
    async fn raw(&self, request: &[u8]) -> String {
        let mut stream = TcpStream::connect(self.cluster.node(1).api())
            .await
            .unwrap();
        // The agent may respond and close the connection before it has read everything.
        let _ = stream.write_all(request).await;
        let _ = stream.shutdown().await;
        let mut answer = Vec::new();
        let read = stream.read_to_end(&mut answer);
        // A reset after the response counts as the end of the stream.
        let _ = timeout(LIMIT, read).await.unwrap();
        String::from_utf8_lossy(&answer).into_owned()
    }
}

/// A document of exactly `length` bytes.
fn document(length: usize) -> String {
    format!("\"{}\"", "x".repeat(length - 2))
}

fn detail(answer: &Answer) -> String {
    answer.json()["detail"].to_string()
}

#[tokio::test]
async fn documents_and_keys_are_accepted_up_to_their_limits_and_refused_beyond() {
    let scene = Scene::new("bounds").await;
    let before = scene.resident();
    let longest = "k".repeat(KEY_MAX);
    let taken = scene
        .put(&format!("/v1/data/good/{longest}"), document(DOCUMENT_MAX))
        .await;
    assert!(taken.status.is_success(), "{}", taken.text());
    let too_large = scene
        .put("/v1/data/bad/1", document(DOCUMENT_MAX + 1))
        .await;
    assert_problem(&too_large, 413);
    assert!(
        detail(&too_large).contains("1048576"),
        "{}",
        detail(&too_large)
    );
    let too_long = scene.put(&format!("/v1/data/bad/{longest}k"), "{}").await;
    assert_problem(&too_long, 400);
    assert!(detail(&too_long).contains("512"), "{}", detail(&too_long));
    let endless = scene
        .raw(
            format!(
                "GET /v1/data/bad/{} HTTP/1.1\r\nhost: localhost\r\n\r\n",
                "k".repeat(1 << 20)
            )
            .as_bytes(),
        )
        .await;
    let refused = endless.starts_with("HTTP/1.1 4") || endless.is_empty();
    assert!(refused, "{endless}");
    scene.assert_well(before).await;
}

#[tokio::test]
async fn invalid_utf_8_is_refused() {
    let scene = Scene::new("not-text").await;
    let before = scene.resident();
    for body in [
        &b"{\"name\":\"\xff\xfe\"}"[..],
        b"\xff",
        b"{\"name\":\"\xc3\x28\"}",
        b"{\"name\":\"\xed\xa0\x80\"}",
        br#"{"name":"\ud800"}"#,
        b"{\"name\":\"\0\"}",
        b"{}{}",
        b" ",
        b"nul",
        b"1e999",
    ] {
        let refused = scene.put("/v1/data/bad/1", Bytes::from_static(body)).await;
        assert_problem(&refused, 400);
    }
    for path in ["%ff", "%c3%28", "%ed%a0%80", "%00", "a%0ab"] {
        let path = format!("/v1/data/bad/{path}");
        assert_problem(&scene.put(&path, "{}").await, 400);
    }
    scene.assert_well(before).await;
}

#[tokio::test]
async fn json_is_accepted_up_to_the_nesting_limit() {
    let scene = Scene::new("deep-json").await;
    let before = scene.resident();
    let lists = |depth: usize| format!("{}{}", "[".repeat(depth), "]".repeat(depth));
    let objects = |depth: usize| format!("{}1{}", "{\"a\":".repeat(depth), "}".repeat(depth));
    for deepest in [lists(DEPTH_MAX), objects(DEPTH_MAX)] {
        let taken = scene.put("/v1/data/good/deep", deepest.clone()).await;
        assert!(taken.status.is_success(), "{}", taken.text());
        let url = scene.cluster.api(1, "/v1/data/good/deep");
        assert_eq!(scene.client.get(&url).await.unwrap().text(), deepest);
    }
    for too_deep in [
        lists(DEPTH_MAX + 1),
        objects(DEPTH_MAX + 1),
        "[".repeat(500_000),
    ] {
        let refused = scene.put("/v1/data/bad/1", too_deep).await;
        assert_problem(&refused, 413);
        let detail = detail(&refused);
        let said = format!("nest too deep; at most {DEPTH_MAX} levels are allowed");
        assert!(detail.contains(&said), "{detail}");
    }
    scene.assert_well(before).await;
}

#[tokio::test]
async fn many_oversized_or_endless_bodies_take_bounded_memory() {
    let scene = Scene::new("large-bodies").await;
    let before = scene.resident();
    let body = Bytes::from(vec![b'1'; 8 << 20]);
    let refusals = (0..32).map(|number| {
        let path = format!("/v1/data/bad/{number}");
        let (scene, body) = (&scene, body.clone());
        // The agent may close the connection while the body is still being sent.
        async move {
            let url = scene.cluster.api(1, &path);
            let answer = scene.client.call(Method::PUT, &url, body).await;
            answer.map(|answer| answer.status.as_u16()).unwrap_or(413)
        }
    });
    assert_eq!(join_all(refusals).await, [413; 32]);

    let head =
        "PUT /v1/data/bad/1 HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n";
    let chunk = format!("10000\r\n{}\r\n", "1".repeat(0x10000));
    let chunks = format!(
        "{head}transfer-encoding: chunked\r\n\r\n{}",
        chunk.repeat(64)
    );
    let answer = scene.raw(chunks.as_bytes()).await;
    assert!(
        answer.is_empty() || answer.starts_with("HTTP/1.1 413"),
        "{answer}"
    );
    let short = format!("{head}content-length: 100\r\n\r\n{{\"cut\":");
    let answer = scene.raw(short.as_bytes()).await;
    assert!(
        answer.is_empty() || answer.starts_with("HTTP/1.1 400"),
        "{answer}"
    );
    scene.assert_well(before).await;
}
