use std::net::Ipv4Addr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::super::relay::Relay;
use super::super::relay::tests::{app, https, soon};
use super::*;
use basic_peer::{Credentials, Limits, PeerKeys, PeerPort, Routes, Statistics};

fn credentials(secret: &str, node: &str) -> Credentials {
    Credentials::from_keys(&[PeerKeys::derive(secret.as_bytes())], "c1", node).unwrap()
}

/// A tunnel from an agent with this secret to the app of node `of`, which is expected at `peer`.
fn client(secret: &str, of: &str, peer: SocketAddr) -> TunnelClient {
    TunnelClient {
        connector: Connector::new(&credentials(secret, "n1"), Duration::from_secs(20)),
        runtime: Handle::current(),
        node: of.parse().unwrap(),
        peer,
        local: Default::default(),
        shared: Mutex::default(),
        is_tls: AtomicBool::default(),
        opening: parking_lot::Mutex::default(),
    }
}

/// The agent of n2 and its app.
struct Agent {
    peer: SocketAddr,
    app: TcpListener,
    statistics: Arc<Statistics>,
    stop: watch::Sender<bool>,
    tasks: [JoinHandle<()>; 2],
}

impl Agent {
    async fn start() -> Self {
        let (app, relay, stop) = app().await;
        let relay = Arc::into_inner(relay).unwrap();
        Self::listen((Ipv4Addr::LOCALHOST, 0).into(), app, relay, stop)
    }

    fn listen(at: SocketAddr, app: TcpListener, relay: Relay, stop: watch::Sender<bool>) -> Self {
        let mut routes = Routes::new();
        let incoming = routes.serve(Protocol::App, 4);
        let (_, listener) = PeerPort::bind(at).unwrap().into_parts();
        let peer = listener.address();
        let statistics: Arc<Statistics> = Arc::default();
        let counting = Arc::clone(&statistics);
        let serving = async move {
            let credentials = credentials("one", "n2");
            let forever = std::future::pending();
            let served = listener.serve(&credentials, routes, Limits::default(), counting, forever);
            served.await.unwrap();
        };
        Self {
            peer,
            app,
            statistics,
            stop,
            tasks: [tokio::spawn(serving), tokio::spawn(relay.serve(incoming))],
        }
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

#[tokio::test]
async fn the_scheme_is_that_of_the_app_behind_the_agent() {
    let (app, _, stop) = app().await;
    let target = https(app.local_addr().unwrap());
    let relay = Relay::new(target, Duration::from_secs(20), stop.subscribe());
    let tls = Agent::listen((Ipv4Addr::LOCALHOST, 0).into(), app, relay, stop);
    for (agent, scheme) in [(tls, Scheme::HTTPS), (Agent::start().await, Scheme::HTTP)] {
        let client = client("one", "n2", agent.peer);
        soon(client.connect(HttpVersion::Http2)).await.unwrap();
        assert_eq!(client.scheme(), scheme);
    }
}

#[tokio::test]
async fn only_a_cluster_member_reaches_the_app_and_only_that_of_the_intended_node() {
    let agent = Agent::start().await;
    let foreign = soon(client("two", "n2", agent.peer).connect(HttpVersion::Http1)).await;
    assert!(foreign.err().unwrap().to_string().contains("secret"));
    let mistaken = soon(client("one", "n3", agent.peer).connect(HttpVersion::Http1)).await;
    assert!(mistaken.err().unwrap().to_string().contains("is \"n2\""));
    let client = client("one", "n2", agent.peer);
    let mut stream = soon(client.connect(HttpVersion::Http1)).await.unwrap();
    stream.write_all(b"question").await.unwrap();
    let (mut accepted, _) = soon(agent.app.accept()).await.unwrap();
    let mut received = [0; 8];
    soon(accepted.read_exact(&mut received)).await.unwrap();
    assert_eq!(&received, b"question");
}

#[tokio::test]
async fn an_early_request_arrives_once_and_a_refusal_keeps_its_reason() {
    let mut agent = Agent::start().await;
    let client = client("one", "n2", agent.peer);
    assert!(client.connect_sending(&[0; EARLY_BYTES_MAX + 1]).is_none());
    let (mut stream, _) = soon(client.connect_sending(b"early").unwrap())
        .await
        .unwrap();
    stream.write_all(b", late").await.unwrap();
    stream.shutdown().await.unwrap();
    let (mut accepted, _) = soon(agent.app.accept()).await.unwrap();
    let mut received = String::new();
    soon(accepted.read_to_string(&mut received)).await.unwrap();
    assert_eq!(received, "early, late");

    agent.app = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    // More than the stream errors after which h2 would close the connection.
    for _ in 0..1_100 {
        let refused = soon(client.connect_sending(b"early").unwrap()).await;
        let error = refused.err().unwrap().to_string();
        assert!(error.contains("cannot connect to its app"), "{error}");
    }
}

#[tokio::test]
async fn many_app_connections_share_a_few_tunnel_connections() {
    let agent = Agent::start().await;
    let client = Arc::new(client("one", "n2", agent.peer));
    let connecting: Vec<_> = (0..250)
        .map(|_| {
            let client = Arc::clone(&client);
            tokio::spawn(async move { client.connect(HttpVersion::Http1).await })
        })
        .collect();
    let mut served = Vec::new();
    let mut streams = Vec::new();
    for _ in 0..250 {
        served.push(soon(agent.app.accept()).await.unwrap());
    }
    for connecting in connecting {
        streams.push(soon(connecting).await.unwrap().unwrap());
    }
    assert_eq!(agent.statistics.snapshot().admitted, 3);
    drop(streams);
    // Connections that no stream needs any more are closed.
    while client.local[0]
        .1
        .lock()
        .await
        .iter()
        .any(|pooled| !pooled.is_idle())
    {
        soon(tokio::task::yield_now()).await;
    }
    let _one = soon(client.connect(HttpVersion::Http1)).await.unwrap();
    assert_eq!(client.local[0].1.lock().await.len(), 1);
}

#[tokio::test]
async fn a_burst_waits_at_its_own_node_and_delays_no_other_port() {
    const BUSY_PORT: u16 = 80;
    let (app, relay, stop) = app().await;
    let (attempts, gate) = (watch::Sender::new(0), watch::Sender::new(false));
    let (counting, opening) = (attempts.clone(), gate.clone());
    let relay = Arc::into_inner(relay).unwrap();
    let relay = relay.with_ports(Arc::new(move |port, _| {
        let mut gate = opening.subscribe();
        counting.send_modify(|count| *count += usize::from(port == BUSY_PORT));
        Box::pin(async move {
            drop(gate.wait_for(|is_open| *is_open || port != BUSY_PORT).await);
            Ok(Box::new(tokio::io::duplex(1).0) as Box<dyn Stream>)
        })
    }));
    let agent = Agent::listen((Ipv4Addr::LOCALHOST, 0).into(), app, relay, stop);
    let client = client("one", "n2", agent.peer);
    let connect = |port| client.connect_port(port, Ipv4Addr::LOCALHOST.into());
    let burst =
        futures_util::future::try_join_all((0..2 * OPENING_MAX).map(|_| connect(BUSY_PORT)));
    let watching = async {
        let mut attempts = attempts.subscribe();
        drop(attempts.wait_for(|count| *count >= OPENING_MAX).await);
        // Without a limit, this one would follow the whole burst.
        connect(22).await.unwrap();
        assert_eq!(*attempts.borrow(), OPENING_MAX);
        gate.send_replace(true);
    };
    let (streams, ()) = soon(async { tokio::join!(burst, watching) }).await;
    assert_eq!(streams.unwrap().len(), 2 * OPENING_MAX);
}

#[tokio::test]
async fn a_stalled_client_blocks_no_other() {
    let agent = Agent::start().await;
    let client = client("one", "n2", agent.peer);
    for _ in 0..2 {
        let _unread = soon(client.connect(HttpVersion::Http1)).await.unwrap();
        let (mut flooding, _) = soon(agent.app.accept()).await.unwrap();
        let mut sent = 0_u64;
        let filling = async {
            while let Ok(more) = flooding.write(&[7; 64 * 1024]).await {
                sent += more as u64;
            }
        };
        // Write until backpressure stops progress.
        let _ = tokio::time::timeout(Duration::from_millis(300), filling).await;
        assert!(sent > 0);
        let mut other = soon(client.connect(HttpVersion::Http1)).await.unwrap();
        let (mut responder, _) = soon(agent.app.accept()).await.unwrap();
        other.write_all(&[1; 100_000]).await.unwrap();
        soon(responder.read_exact(&mut [0; 100_000])).await.unwrap();
        responder.write_all(b"answer").await.unwrap();
        soon(other.read_exact(&mut [0; 6])).await.unwrap();
    }
}

#[tokio::test]
async fn the_tunnel_reconnects_to_a_restarted_agent() {
    let agent = Agent::start().await;
    let client = client("one", "n2", agent.peer);
    let mut pending = soon(client.connect(HttpVersion::Http1)).await.unwrap();
    pending.write_all(b"question").await.unwrap();
    let (mut responder, _) = soon(agent.app.accept()).await.unwrap();
    soon(responder.read_exact(&mut [0; 8])).await.unwrap();
    agent.stop.send_replace(true);
    responder.write_all(b"answer").await.unwrap();
    soon(pending.read_exact(&mut [0; 6])).await.unwrap();
    let peer = agent.peer;
    drop((agent, responder));
    assert!(soon(client.connect(HttpVersion::Http1)).await.is_err());

    let (app, relay, stop) = app().await;
    let relay = Arc::into_inner(relay).unwrap();
    let back = Agent::listen(peer, app, relay, stop);
    let mut stream = soon(client.connect(HttpVersion::Http1)).await.unwrap();
    stream.write_all(b"again").await.unwrap();
    let (mut accepted, _) = soon(back.app.accept()).await.unwrap();
    soon(accepted.read_exact(&mut [0; 5])).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_beyond_the_local_pools_share_a_connection_that_outlives_them() {
    let agent = Agent::start().await;
    let client = Arc::new(client("one", "n2", agent.peer));
    for _ in 0..LOCAL_POOLS + 3 {
        let client = Arc::clone(&client);
        let worker = tokio::task::spawn_blocking(move || {
            let mut runtime = runtime::Builder::new_current_thread();
            let runtime = runtime.enable_all().build().unwrap();
            runtime.block_on(async { soon(client.connect(HttpVersion::Http1)).await.map(drop) })
        });
        worker.await.unwrap().unwrap();
    }
    let connections = agent.statistics.snapshot().admitted;
    assert_eq!(connections, LOCAL_POOLS as u64 + 1);
}
