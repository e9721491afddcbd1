//! Writes pass the gate: they go to the writer only, and their responses are held until they are replicated.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use basic_balancer::{
    Access, Admission, Balancer, Config, EndpointId, GateFuture, Proxy, ProxyConfig, Refusal,
    RouteConfig, WriteGate, WritePermit,
};
use tokio::sync::{RwLock, Semaphore};

use crate::harness::http2::{Http2Client, Http2Server, request, whole};
use crate::harness::{
    Backend, TestProxy, dead_address, endpoints, eventually, get, loopback, soon, with_body,
};

#[derive(Debug, Default)]
struct State {
    writer: Mutex<Option<&'static str>>,
    refuses: AtomicBool,
    lags: AtomicBool,
    /// The writer is fenced, and no standby confirms its writes.
    deposed: AtomicBool,
    /// Replication waits while a test holds this.
    pause: RwLock<()>,
    admitted: AtomicUsize,
    permits: AtomicUsize,
    served_by: Mutex<Vec<String>>,
}

impl State {
    fn served_by(&self) -> Vec<String> {
        self.served_by.lock().unwrap().clone()
    }
}

#[derive(Debug)]
struct Gate(Arc<State>);

struct Permit(Arc<State>, Option<EndpointId>);

impl WriteGate for Gate {
    fn admit(&self) -> GateFuture<'_, Result<Box<dyn WritePermit>, String>> {
        Box::pin(async {
            if self.0.refuses.load(SeqCst) {
                return Err("no majority".to_owned());
            }
            self.0.admitted.fetch_add(1, SeqCst);
            self.0.permits.fetch_add(1, SeqCst);
            let writer = self.0.writer.lock().unwrap().map(EndpointId::from);
            Ok(Box::new(Permit(Arc::clone(&self.0), writer)) as Box<dyn WritePermit>)
        })
    }
}

impl WritePermit for Permit {
    fn writer(&self) -> Option<&EndpointId> {
        self.1.as_ref()
    }

    fn replicated<'a>(&'a self, served_by: &'a EndpointId) -> GateFuture<'a, bool> {
        Box::pin(async move {
            self.0.served_by.lock().unwrap().push(served_by.to_string());
            drop(self.0.pause.read().await);
            !self.0.lags.load(SeqCst)
        })
    }

    fn acknowledged<'a>(&'a self, by: &'a EndpointId) -> GateFuture<'a, Result<bool, String>> {
        Box::pin(async move {
            let replicated = self.replicated(by).await;
            (!self.is_fenced())
                .then_some(replicated)
                .ok_or("deposed".to_owned())
        })
    }

    fn is_fenced(&self) -> bool {
        self.0.deposed.load(SeqCst)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.permits.fetch_sub(1, SeqCst);
    }
}

/// A proxy that allows one request per server and one in its queue.
fn gated(servers: &[SocketAddr], writer: Option<&'static str>) -> (TestProxy, Arc<State>) {
    let state = Arc::new(State {
        writer: Mutex::new(writer),
        ..State::default()
    });
    let balancer = Balancer::new(Config {
        in_flight_max: Some(1),
        ..Config::default()
    });
    balancer.set_endpoints(endpoints(servers));
    let route = |path, access| RouteConfig {
        access: Some(access),
        ..RouteConfig::new(path)
    };
    let mut config = ProxyConfig::new("test");
    config.routes = vec![route("/read", Access::Read), route("/write", Access::Write)];
    config.queue_max = 1;
    let proxy = Proxy::bind(loopback(), balancer.clone(), config).unwrap();
    let running = proxy
        .with_write_gate(Arc::new(Gate(Arc::clone(&state))))
        .run()
        .unwrap();
    (TestProxy { running, balancer }, state)
}

fn post() -> String {
    with_body("POST", "/", "", "row")
}

#[tokio::test]
async fn writes_go_to_the_writer_even_when_it_is_out_of_rotation() {
    let (a, b) = (Backend::answering("a").await, Backend::answering("b").await);
    let (proxy, gate) = gated(&[a.addr, b.addr], Some("n2"));
    let mut all = endpoints(&[a.addr, b.addr]);
    all[1].admission = Admission::Refusing(Refusal::CatchingUp);
    proxy.balancer.set_endpoints(all);
    for (method, path, server) in [
        ("POST", "/", "b"),
        ("PUT", "/", "b"),
        ("DELETE", "/", "b"),
        ("MKCOL", "/", "b"),
        ("GET", "/write/x", "b"),
        ("GET", "/", "a"),
        ("OPTIONS", "/", "a"),
        ("POST", "/read", "a"),
    ] {
        let response = proxy.ask(&with_body(method, path, "", "")).await;
        assert_eq!(response.text(), server, "{method} {path}");
        assert_eq!(response.header("basic-replication"), None);
    }
    assert_eq!(gate.served_by(), ["n2"; 5]);
}

#[tokio::test]
async fn without_a_writer_writes_are_balanced_and_still_held() {
    let (a, b) = (Backend::answering("a").await, Backend::answering("b").await);
    let (proxy, gate) = gated(&[dead_address(), a.addr, b.addr], None);
    for _ in 0..12 {
        assert_eq!(proxy.ask(&post()).await.status, 200);
    }
    assert!(!a.received().is_empty() && !b.received().is_empty());
    assert_eq!(gate.served_by().len(), 12);
}

#[tokio::test]
async fn a_response_is_held_and_marked_if_replication_lags() {
    let app = Backend::sending("HTTP/1.1 500 Oops\r\nContent-Length: 2\r\n\r\nno").await;
    let (proxy, gate) = gated(&[app.addr], Some("n1"));
    let pause = gate.pause.write().await;
    let mut client = proxy.client().await;
    client.send(with_body("POST", "/write", "", "")).await;
    eventually("the hold", || gate.served_by() == ["n1"]).await;
    assert_eq!(gate.permits.load(SeqCst), 1);
    let timed = proxy.running.metrics().routes[1].answers.count();
    assert_eq!(timed, 1, "latency is recorded before the hold");
    gate.lags.store(true, SeqCst);
    drop(pause);
    let response = client.response().await;
    assert_eq!((response.status, &*response.text()), (500, "no"));
    assert_eq!(response.header("basic-replication"), Some("pending"));
    assert_eq!(gate.permits.load(SeqCst), 0);
}

#[tokio::test]
async fn a_held_response_does_not_block_shutdown() {
    let app = Backend::answering("a").await;
    let (proxy, gate) = gated(&[app.addr], Some("n1"));
    let _pause = gate.pause.write().await;
    let mut client = proxy.client().await;
    client.send(post()).await;
    eventually("the hold", || gate.served_by() == ["n1"]).await;
    let drained = soon("shutdown", proxy.running.shutdown(Duration::ZERO)).await;
    assert_eq!((drained.cut, gate.permits.load(SeqCst)), (1, 0));
}

#[tokio::test]
async fn a_refused_write_gets_503_with_the_reason() {
    let app = Backend::answering("a").await;
    let (proxy, gate) = gated(&[app.addr], None);
    gate.refuses.store(true, SeqCst);
    let response = proxy.ask(&post()).await;
    assert_eq!(response.status, 503);
    assert_eq!(response.header("retry-after"), Some("1"));
    assert!(response.text().contains(r#""detail":"no majority""#));
    assert!(app.received().is_empty());
}

#[tokio::test]
async fn a_503_reports_whether_the_write_may_have_taken_effect() {
    let (answering, broken) = (
        Backend::answering("a").await,
        Backend::sending("junk\r\n\r\n").await,
    );
    for (app, refuses, code) in [
        (&answering, true, "not-sent"),
        (&answering, false, "outcome-unknown"),
        (&broken, false, "outcome-unknown"),
    ] {
        let (proxy, gate) = gated(&[app.addr], Some("n1"));
        gate.deposed.store(true, SeqCst);
        gate.refuses.store(refuses, SeqCst);
        let response = proxy.ask(&post()).await;
        let problem: serde_json::Value = serde_json::from_str(&response.text()).unwrap();
        assert_eq!((response.status, &problem["code"]), (503, &code.into()));
        assert_eq!(response.header("retry-after").is_some(), refuses);
        assert_eq!(app.received().is_empty(), refuses);
    }
}

#[tokio::test]
async fn an_unsent_write_survives_a_failover() {
    for writer in ["n1", "unknown"] {
        let app = Backend::answering("b").await;
        let (proxy, gate) = gated(&[dead_address(), app.addr], Some(writer));
        let body = "x".repeat(30_000);
        let mut client = proxy.client().await;
        client.send(with_body("POST", "/", "", &body)).await;
        eventually("many attempts", || gate.admitted.load(SeqCst) > 20).await;
        assert!(app.received().is_empty());
        *gate.writer.lock().unwrap() = Some("n2");
        assert_eq!(client.response().await.text(), "b");
        assert_eq!(app.received()[0].body, body.as_bytes());
        assert_eq!(gate.permits.load(SeqCst), 0);
    }
}

#[tokio::test]
async fn the_wait_for_a_failover_is_bounded() {
    let check = async |writer| {
        let (proxy, _) = gated(&[loopback()], Some(writer));
        let hurried = with_body("POST", "/", "Basic-Timeout: 0.2\r\n", "");
        assert_eq!(proxy.ask(&hurried).await.status, 504);
        let response = proxy.ask(&post()).await;
        assert_eq!(response.status, 503);
        assert!(response.text().contains(writer));
    };
    tokio::join!(check("n1"), check("n9"));
}

#[tokio::test]
async fn a_sent_write_is_repeated_only_if_idempotent_and_only_on_the_writer() {
    let (writer, other) = (Backend::resetting().await, Backend::answering("b").await);
    let (proxy, gate) = gated(&[writer.addr, other.addr], Some("n1"));
    let with_key = with_body("POST", "/", "Idempotency-Key: 1\r\n", "body");
    assert_eq!(proxy.ask(&with_key).await.status, 502);
    assert_eq!(writer.received().len(), 1);
    assert_eq!(proxy.ask(&with_body("PUT", "/", "", "")).await.status, 502);
    assert_eq!(
        (writer.received().len(), gate.admitted.load(SeqCst)),
        (4, 4)
    );
    assert!(other.received().is_empty());
}

#[tokio::test]
async fn writes_queue_for_a_full_writer_while_reads_pass() {
    static RELEASE: Semaphore = Semaphore::const_new(0);
    let writer = Backend::start(|mut connection| async move {
        while connection.request().await.is_some() {
            drop(RELEASE.acquire().await);
            connection.answer("a").await;
        }
    })
    .await;
    let other = Backend::answering("b").await;
    let (proxy, _) = gated(&[writer.addr, other.addr], Some("n1"));
    let (mut first, mut second) = (proxy.client().await, proxy.client().await);
    first.send(post()).await;
    second.send(post()).await;
    eventually("a queue", || proxy.running.metrics().waiting.value() == 1).await;
    assert_eq!(proxy.ask(&get("/")).await.text(), "b");
    RELEASE.add_permits(1);
    assert_eq!(first.response().await.text(), "a");
    assert_eq!(second.response().await.text(), "a");
}

#[tokio::test]
async fn http2_and_grpc_writes_are_pinned_and_held() {
    let plain = Backend::answering("ok").await;
    let grpc = Http2Server::start(|_| async { http::Response::new(whole("ok")) }).await;
    for (kind, writer) in [("text/plain", "n1"), ("application/grpc", "n2")] {
        let (proxy, gate) = gated(&[plain.addr, grpc.addr, dead_address()], Some("n3"));
        gate.lags.store(true, SeqCst);
        let mut write = request("POST", "/a/b").map(|_| whole("row"));
        write
            .headers_mut()
            .insert("content-type", kind.parse().unwrap());
        let mut client = Http2Client::connect(proxy.addr()).await;
        let (response, ()) = tokio::join!(client.ask(write), async {
            eventually("retries", || gate.admitted.load(SeqCst) > 2).await;
            *gate.writer.lock().unwrap() = Some(writer);
        });
        assert_eq!(response.text(), "ok");
        assert_eq!(response.header("basic-replication"), Some("pending"));
        assert_eq!(gate.served_by(), [writer]);
    }
}

#[tokio::test]
async fn an_upgrade_releases_its_permit_after_the_handshake() {
    let app = Backend::sending("HTTP/1.1 101 Go\r\nUpgrade: websocket\r\n\r\n").await;
    let (proxy, gate) = gated(&[app.addr], Some("n1"));
    gate.lags.store(true, SeqCst);
    let mut client = proxy.client().await;
    let upgrade = "Connection: upgrade\r\nUpgrade: websocket\r\n";
    client.send(with_body("GET", "/write", upgrade, "")).await;
    let response = client.response_to_head().await;
    assert_eq!(response.status, 101);
    assert_eq!(response.header("basic-replication"), Some("pending"));
    assert_eq!(gate.permits.load(SeqCst), 0);
}

#[test]
fn a_lagging_endpoint_is_not_picked_by_affinity_or_as_a_last_resort() {
    let balancer = Balancer::new(Config::default());
    let mut all = endpoints(&[loopback(); 2]);
    all[0].admission = Admission::Refusing(Refusal::CatchingUp);
    all[1].admission = Admission::Refusing(Refusal::Unreachable);
    let pick = || {
        balancer.next_attempt(basic_balancer::Ask {
            now: std::time::Instant::now(),
            tried: &[],
            key: None,
            random: 0,
            stay: Some(&all[0].id),
            is_repeatable: true,
            spread: None,
        })
    };
    balancer.set_endpoints(all.clone());
    assert_eq!(pick().unwrap().id().as_str(), "n2");
    balancer.set_endpoints(all[..1].to_vec());
    assert!(pick().is_none());
}
