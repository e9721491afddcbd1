//! Many clients and requests: their distribution and their cost to the proxy.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use basic_tests::harness::cluster::Cluster;
use basic_tests::harness::http::Client;
use basic_tests::harness::process::ProcessId;
use basic_tests::harness::wait::wait_until;
use futures_util::future::{join_all, try_join_all};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::interval;

use crate::support::{LIMIT, agent};

/// Sends requests through node 1's proxy, and counts the responses from each node.
async fn spread(cluster: &Cluster, requests: u32) -> BTreeMap<String, u32> {
    const CLIENTS: usize = 50;
    let url = cluster.proxy(1, "/whoami");
    let (client, left) = (Client::default(), AtomicU32::new(requests));
    let ask = async || {
        let mut answering: BTreeMap<String, u32> = BTreeMap::new();
        while left
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |left| {
                left.checked_sub(1)
            })
            .is_ok()
        {
            let answer = client.get(&url).await.unwrap();
            assert_eq!(answer.status, 200);
            let node = answer.header("basic-node").unwrap().to_owned();
            *answering.entry(node).or_default() += 1;
        }
        answering
    };
    let mut all = BTreeMap::new();
    for (node, count) in join_all((0..CLIENTS).map(|_| ask()))
        .await
        .into_iter()
        .flatten()
    {
        *all.entry(node).or_default() += count;
    }
    all
}

/// The largest deviation of any node's share from its weighted share, in percent of the latter.
fn furthest_off(answering: &BTreeMap<String, u32>, weights: [u32; 3]) -> f64 {
    let requests: u32 = answering.values().sum();
    let all: u32 = weights.iter().sum();
    let off = ["n1", "n2", "n3"]
        .iter()
        .zip(weights)
        .map(|(node, weight)| {
            let ideal = f64::from(requests) * f64::from(weight) / f64::from(all);
            let count = f64::from(answering.get(*node).copied().unwrap_or_default());
            (count - ideal).abs() * 100.0 / ideal
        });
    off.fold(0.0, f64::max)
}

/// Asserts that 50,000 requests are distributed by weight. It first waits until a sample is,
/// because a new server gets less traffic during slow start.
async fn assert_spread(cluster: &Cluster, weights: [u32; 3]) {
    wait_until(
        format!("the weights {weights:?} to count"),
        LIMIT,
        || async {
            let some = spread(cluster, 900).await;
            match furthest_off(&some, weights) {
                ..=5.0 => Ok(()),
                off => Err(format!("{some:?}: {off} % off")),
            }
        },
    )
    .await
    .unwrap();
    let answering = spread(cluster, 50_000).await;
    let off = furthest_off(&answering, weights);
    eprintln!("weights {weights:?}: {answering:?}, {off:.3} % from ideal at most");
    assert!(off <= 1.0, "{answering:?}: {off} % off");
}

#[tokio::test]
async fn a_hundred_thousand_requests_are_spread_by_weight() {
    let cluster = Cluster::up("spread", 3).await.unwrap();
    assert_spread(&cluster, [100, 100, 100]).await;
    let url = cluster.api(2, "/v1/members/n3/weight");
    let order = json!({ "weight": 25, "by": "liang" });
    let answer = Client::default().put_json(&url, &order).await;
    assert_eq!(answer.unwrap().status, 200);
    assert_spread(&cluster, [100, 100, 25]).await;
}

fn resident(agent: ProcessId) -> u64 {
    agent.usage().unwrap().resident
}

fn mebibytes(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// Reads the response to a GET of `/health`, which has a short body of known length.
async fn read_response(stream: &mut TcpStream) -> String {
    let mut response = Vec::new();
    loop {
        let text = String::from_utf8_lossy(&response);
        if let Some((head, body)) = text.split_once("\r\n\r\n") {
            let mut lines = head.lines().map(str::to_ascii_lowercase);
            let length = lines.find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            if body.len() >= length.expect("a length") {
                return text.into_owned();
            }
        }
        let read = stream.read_buf(&mut response).await.unwrap();
        assert!(read > 0, "the response broke off: {response:?}");
    }
}

#[tokio::test]
async fn ten_thousand_open_connections_cost_little_memory() {
    const CLIENTS: usize = 10_000;
    let cluster = Cluster::up("many-clients", 1).await.unwrap();
    let (agent, proxy) = (agent(&cluster, 1).await, cluster.node(1).proxy());
    let before = resident(agent);
    let connect = async |proxy: SocketAddr| {
        let mut stream = TcpStream::connect(proxy).await?;
        let request = b"GET /health HTTP/1.1\r\nHost: app.example\r\n\r\n";
        stream.write_all(request).await?;
        let response = read_response(&mut stream).await;
        assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
        std::io::Result::Ok(stream)
    };
    let mut clients = Vec::new();
    while clients.len() < CLIENTS {
        let some = (0..100).map(|_| connect(proxy));
        clients.extend(try_join_all(some).await.unwrap());
    }
    let with_clients = resident(agent);
    eprintln!(
        "{:.1} MiB resident with {CLIENTS} clients, {:.1} MiB without",
        mebibytes(with_clients),
        mebibytes(before)
    );
    // The total also counts the program's code, whose size depends on the build.
    let growth = with_clients.saturating_sub(before);
    assert!(growth <= 80 << 20, "{growth} bytes");
    // The connections still work.
    for client in clients.iter_mut().step_by(100) {
        let request = b"GET /health HTTP/1.1\r\nHost: app.example\r\n\r\n";
        client.write_all(request).await.unwrap();
        assert!(read_response(client).await.starts_with("HTTP/1.1 200 "));
    }
}

#[tokio::test]
async fn slow_uploads_pass_through_at_constant_memory() {
    const CLIENTS: usize = 100;
    const PIECES: usize = 60;
    /// The chunk that each client sends ten times a second: 48 MB/s in total.
    const PIECE: usize = 48_000;
    /// The minimum throughput in MB/s. It is half of the offered rate, to allow for a busy machine.
    const RATE_MIN: f64 = 24.0;
    /// The limit on the agent's memory growth while it proxies hundreds of megabytes.
    const GROWTH_MAX: u64 = 16 << 20;
    let cluster = Cluster::up("uploads", 1).await.unwrap();
    let (agent, proxy) = (agent(&cluster, 1).await, cluster.node(1).proxy());
    let piece = vec![b'x'; PIECE];
    let mut hasher = blake3::Hasher::new();
    for _ in 0..PIECES {
        hasher.update(&piece);
    }
    let hash = hasher.finalize().to_hex();
    let upload = async || {
        let mut stream = TcpStream::connect(proxy).await.unwrap();
        let length = PIECE * PIECES;
        let head =
            format!("POST /echo HTTP/1.1\r\nHost: app.example\r\nContent-Length: {length}\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        // Missed ticks fire in a burst, so a delayed client catches up.
        let mut pace = interval(Duration::from_millis(100));
        for _ in 0..PIECES {
            pace.tick().await;
            stream.write_all(&piece).await.unwrap();
        }
        let answer = read_response(&mut stream).await;
        assert!(answer.contains(hash.as_str()), "{answer}");
    };
    let watch = async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        let begun = resident(agent);
        let mut most = begun;
        for _ in 0..30 {
            tokio::time::sleep(Duration::from_millis(100)).await;
            most = most.max(resident(agent));
        }
        (begun, most)
    };
    let start = Instant::now();
    let uploads = join_all((0..CLIENTS).map(|_| upload()));
    let ((begun, most), _) = futures_util::future::join(watch, uploads).await;
    eprintln!(
        "{:.1} MiB resident with {CLIENTS} uploads under way, {:.1} MiB at most 3 s later",
        mebibytes(begun),
        mebibytes(most)
    );
    assert!(most - begun <= GROWTH_MAX, "{begun} to {most} bytes");
    let rate = (CLIENTS * PIECES * PIECE) as f64 / start.elapsed().as_secs_f64() / 1e6;
    eprintln!("{rate:.1} MB/s");
    assert!(rate >= RATE_MIN, "the proxy held them up: {rate:.1} MB/s");
}
