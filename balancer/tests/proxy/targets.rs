//! Servers behind a Unix socket or a custom connector.

use std::io;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use basic_balancer::probe::{AppState, Probe, ProbeConfig};
use basic_balancer::{Connect, Connecting, ConnectingFlagged, HttpVersion, Stream, Target, Way};
use futures_util::future::join_all;
use http::Response;
use http::header::{CONTENT_TYPE, HeaderValue};
use http_body_util::BodyExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpStream, UnixListener};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use crate::harness::http2::{Http2Client, Http2Server, request, whole};

use crate::harness::{Backend, Request, TestProxy, dead_address, get, soon, with_body};

/// A custom connector over TCP that counts its connections.
struct CountingConnector {
    to: SocketAddr,
    opened: Arc<AtomicUsize>,
}

impl Connect for CountingConnector {
    fn connect(&self, _: HttpVersion) -> Connecting<'_> {
        Box::pin(async {
            let stream = TcpStream::connect(self.to).await?;
            self.opened.fetch_add(1, Ordering::SeqCst);
            Ok(Box::new(stream) as Box<dyn Stream>)
        })
    }
}

/// A target behind a [`CountingConnector`], and how many connections have been opened to it.
fn counting_target(name: &str, to: SocketAddr) -> (Target, Arc<AtomicUsize>) {
    let opened = Arc::new(AtomicUsize::new(0));
    let connect = Arc::new(CountingConnector {
        to,
        opened: Arc::clone(&opened),
    });
    (Target::Via(Way::new(name, connect)), opened)
}

/// Counts only the connections on which it has sent a request early.
struct EarlyConnector(CountingConnector);

impl Connect for EarlyConnector {
    fn connect(&self, _: HttpVersion) -> Connecting<'_> {
        Box::pin(async { Ok(Box::new(TcpStream::connect(self.0.to).await?) as Box<dyn Stream>) })
    }

    fn connect_sending<'c>(&'c self, request: &'c [u8]) -> Option<ConnectingFlagged<'c>> {
        Some(Box::pin(async {
            let mut stream = self.0.connect(HttpVersion::Http1).await?;
            stream.write_all(request).await?;
            Ok((stream, None))
        }))
    }
}

#[tokio::test]
async fn only_a_repeatable_request_is_sent_while_connecting() {
    for (method, early) in [("PUT", 1), ("POST", 0)] {
        let (backend, opened) = (
            Backend::answering("ok").await,
            Arc::<AtomicUsize>::default(),
        );
        let connector = EarlyConnector(CountingConnector {
            to: backend.addr,
            opened: Arc::clone(&opened),
        });
        let target = Target::Via(Way::new("early", Arc::new(connector)));
        let proxy = TestProxy::to(&[target], |_| {});
        let mut client = proxy.client().await;
        for _ in 0..2 {
            let response = client.ask(&with_body(method, "/", "", "body")).await;
            assert_eq!(response.text(), "ok");
        }
        assert_eq!(opened.load(Ordering::SeqCst), early);
        assert_eq!(backend.received().len(), 2);
    }
}

/// Serves a backend on a Unix socket, until the task is aborted.
fn at_file(path: &Path, backend: &Backend) -> (Target, JoinHandle<()>) {
    let listener = UnixListener::bind(path).unwrap();
    let address = backend.addr;
    let task = tokio::spawn(async move {
        loop {
            let (mut accepted, _) = listener.accept().await.unwrap();
            tokio::spawn(async move {
                let mut stream = TcpStream::connect(address).await.unwrap();
                let _ = copy_bidirectional(&mut accepted, &mut stream).await;
            });
        }
    });
    (Target::Unix(path.into()), task)
}

/// Requests with and without a body, more than fits any buffer, on one connection.
async fn serves_as_any_other(target: Target, backend: &Backend) {
    let proxy = TestProxy::to(&[target], |_| {});
    let mut client = proxy.client().await;
    assert_eq!(client.ask(&get("/1")).await.text(), "ok");
    let body = "x".repeat(1_000_000);
    for method in ["PUT", "POST"] {
        let response = client.ask(&with_body(method, "/2", "", &body)).await;
        assert_eq!(response.text(), "ok", "{method}");
    }
    let received = backend.received();
    assert_eq!(received[0].header("host"), Some("app.example"));
    assert!(received[0].header("x-forwarded-for").is_some());
    assert!(
        received[1..]
            .iter()
            .all(|seen| seen.body == body.as_bytes())
    );
    assert_eq!(backend.connections(), 1, "it is used again");
}

#[tokio::test]
async fn a_server_behind_a_socket_file_is_served_and_probed_as_any_other() {
    let backend = Backend::answering("ok").await;
    let directory = tempfile::tempdir().unwrap();
    let (target, task) = at_file(&directory.path().join("app.sock"), &backend);
    serves_as_any_other(target.clone(), &backend).await;

    let mut config = ProbeConfig::new(target, "/health".parse().unwrap());
    config.interval = Duration::from_millis(20);
    let probe = Probe::spawn(config);
    let mut health = probe.watch();
    let well = health.wait_for(|health| health.state == AppState::Healthy);
    soon("a good verdict", well).await.unwrap();
    let seen = backend.received().pop().unwrap();
    assert_eq!(seen.header("host"), Some("localhost"));
    task.abort();
    let gone = health.wait_for(|health| health.state == AppState::Unhealthy);
    let error = soon("a bad verdict", gone)
        .await
        .unwrap()
        .last_error
        .clone();
    assert!(error.unwrap().contains("app.sock"));
}

#[tokio::test]
async fn a_server_behind_a_custom_connector_is_served_as_any_other() {
    let backend = Backend::answering("ok").await;
    let (target, opened) = counting_target("detour", backend.addr);
    serves_as_any_other(target, &backend).await;
    assert_eq!(opened.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn a_long_response_arrives_completely_through_a_connector() {
    let backend = Backend::start(|mut connection| async move {
        while connection.request().await.is_some() {
            connection.answer(&"0123456789".repeat(200_000)).await;
        }
    })
    .await;
    let proxy = TestProxy::to(&[counting_target("detour", backend.addr).0], |_| {});
    let response = proxy.ask(&get("/")).await;
    assert!(response.is_whole && response.body.len() == 2_000_000);
}

#[tokio::test]
async fn an_early_response_arrives_through_a_connector() {
    let backend = Backend::start(|mut connection| async move {
        Request::read_head(&mut connection.stream).await;
        let answer = "HTTP/1.1 413 Too Large\r\nConnection: close\r\nContent-Length: 3\r\n\r\nbig";
        connection.send(answer).await;
        // The unread data makes the close a reset.
    })
    .await;
    let proxy = TestProxy::to(&[counting_target("detour", backend.addr).0], |_| {});
    for _ in 0..20 {
        let response = proxy.send_with_unread_body().await;
        assert_eq!((response.status, response.text().as_str()), (413, "big"));
    }
}

#[tokio::test]
async fn a_post_is_retried_elsewhere_if_the_connector_fails() {
    let good = Backend::answering("ok").await;
    let (lost, _) = counting_target("lost", dead_address());
    let proxy = TestProxy::to(&[lost, good.addr.into()], |_| {});
    for _ in 0..2 {
        let response = proxy.ask(&with_body("POST", "/", "", "once")).await;
        assert_eq!(response.text(), "ok");
    }
    assert_eq!(good.received().len(), 2);
}

/// A connector that never completes.
struct HangingConnector;

impl Connect for HangingConnector {
    fn connect(&self, _: HttpVersion) -> Connecting<'_> {
        Box::pin(std::future::pending::<io::Result<Box<dyn Stream>>>())
    }
}

#[tokio::test]
async fn a_connector_gets_the_connect_timeout() {
    let good = Backend::answering("ok").await;
    let nowhere = Target::Via(Way::new("nowhere", Arc::new(HangingConnector)));
    let proxy = TestProxy::to(&[nowhere, good.addr.into()], |config| {
        config.timeouts.connect = Duration::from_millis(50);
    });
    for _ in 0..2 {
        assert_eq!(proxy.ask(&get("/")).await.text(), "ok");
    }
}

#[tokio::test]
async fn a_close_delimited_response_is_complete_only_after_a_clean_close() {
    for is_reset in [false, true] {
        let is_read = Arc::new(Notify::new());
        let reading = Arc::clone(&is_read);
        let backend = Backend::start(move |mut connection| {
            let is_read = Arc::clone(&reading);
            async move {
                connection.request().await;
                connection.send("HTTP/1.1 200 OK\r\n\r\npart").await;
                is_read.notified().await;
                if is_reset {
                    connection.reset();
                }
            }
        })
        .await;
        let proxy = TestProxy::to(&[counting_target("detour", backend.addr).0], |_| {});
        let mut client = proxy.client().await;
        client
            .send("GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
            .await;
        let mut seen = Vec::new();
        while !seen.ends_with(b"part\r\n") {
            let byte = soon("more of it", client.stream.read_u8()).await.unwrap();
            seen.push(byte);
        }
        is_read.notify_one();
        let mut rest = Vec::new();
        let end = soon("the end", client.stream.read_to_end(&mut rest)).await;
        let has_last_chunk = end.is_ok() && rest.starts_with(b"0\r\n\r\n");
        assert_eq!(has_last_chunk, !is_reset, "{end:?} {rest:?}");
    }
}

#[tokio::test]
async fn a_server_that_closes_after_each_response_fails_no_get_through_a_connector() {
    let closing = Backend::start(|mut connection| async move {
        if connection.request().await.is_some() {
            connection.answer("ok").await;
        }
    })
    .await;
    let proxy = TestProxy::to(&[counting_target("detour", closing.addr).0], |_| {});
    let mut client = proxy.client().await;
    for _ in 0..100 {
        assert_eq!(client.ask(&get("/")).await.status, 200);
    }
}

#[tokio::test]
async fn an_upgraded_connection_lasts_through_a_connector_until_both_sides_end() {
    let backend = Backend::start(|mut connection| async move {
        connection.request().await;
        let switch =
            "HTTP/1.1 101 Switching Protocols\r\nUpgrade: x\r\nConnection: upgrade\r\n\r\n";
        connection.send(switch).await;
        let mut said = Vec::new();
        connection.stream.read_to_end(&mut said).await.unwrap();
        said.reverse();
        connection.send(said).await;
    })
    .await;
    let proxy = TestProxy::to(&[counting_target("detour", backend.addr).0], |_| {});
    let mut client = proxy.client().await;
    let upgrade = "GET / HTTP/1.1\r\nHost: a\r\nUpgrade: x\r\nConnection: upgrade\r\n\r\n";
    assert_eq!(client.ask(upgrade).await.status, 101);
    client.send("abc").await;
    client.stream.shutdown().await.unwrap();
    let mut answer = String::new();
    let read = client.stream.read_to_string(&mut answer);
    soon("the answer", read).await.unwrap();
    assert_eq!(answer, "cba");
}

#[tokio::test]
async fn grpc_calls_share_one_connection_through_a_connector() {
    let server = Http2Server::start(|call| async {
        let body = call.into_body().collect().await.unwrap().to_bytes();
        Response::new(whole(body))
    })
    .await;
    let (target, opened) = counting_target("detour", server.addr);
    let proxy = TestProxy::to(&[target], |config| config.workers = NonZeroUsize::new(1));
    let message = "x".repeat(300_000);
    let call = || async {
        let mut client = Http2Client::connect(proxy.addr()).await;
        let mut call = request("POST", "/pkg.Service/Method").map(|_| whole(message.clone()));
        let kind = HeaderValue::from_static("application/grpc");
        call.headers_mut().insert(CONTENT_TYPE, kind);
        assert_eq!(client.ask(call).await.text(), message);
    };
    join_all((0..10).map(|_| call())).await;
    // Long enough for an abandoned connection to close. This one must stay open.
    tokio::time::sleep(Duration::from_millis(5_200)).await;
    call().await;
    assert_eq!(opened.load(Ordering::SeqCst), 1);
    assert_eq!((server.connections(), server.requests()), (1, 11));
}
