//! HTTP/2 connection lifecycle: setup, idling, draining and close.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http_body_util::BodyExt;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::Notify;

use crate::harness::http2::{
    DATA, END_HEADERS, END_STREAM, Frames, GOAWAY, HEADERS, Http2Client, PREFACE, SETTINGS, block,
    request,
};
use crate::harness::{Backend, TIMEOUT, TestProxy, eventually, get, soon};

const GET: [(&str, &str); 4] = [
    (":method", "GET"),
    (":scheme", "http"),
    (":authority", "a"),
    (":path", "/"),
];

#[tokio::test]
async fn a_preface_in_pieces_is_recognised() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::over(&[backend.addr]);
    for piece in [1, 3, 12, 16, 20] {
        let mut stream = TcpStream::connect(proxy.addr()).await.unwrap();
        stream.set_nodelay(true).unwrap();
        for part in PREFACE.chunks(piece) {
            stream.write_all(part).await.unwrap();
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let mut frames = Frames { stream };
        frames.send(SETTINGS, 0, 0, b"").await;
        frames
            .send(HEADERS, END_HEADERS | END_STREAM, 1, &block(&GET))
            .await;
        let data = frames.next_of(&[DATA, GOAWAY]).await.unwrap();
        assert_eq!(
            (data.kind, &data.payload[..]),
            (DATA, &b"ok"[..]),
            "pieces of {piece}"
        );
    }
}

#[tokio::test]
async fn only_a_connection_with_the_preface_uses_http_2() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::over(&[backend.addr]);
    let mut client = proxy.client().await;
    assert_eq!(client.ask(&get("/")).await.status, 200);
    client.send(PREFACE).await;
    assert_eq!(client.response().await.status, 505);
}

#[tokio::test]
async fn a_connection_without_requests_is_closed() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::with(&[backend.addr], |config| {
        config.timeouts.client_idle = Duration::from_millis(300);
    });
    let (mut client, end) = Http2Client::connect_watched(proxy.addr()).await;
    for _ in 0..4 {
        assert_eq!(client.ask(request("GET", "/")).await.status, 200);
        tokio::time::sleep(Duration::from_millis(150)).await;
    }
    soon("the end", end).await.unwrap();
    assert!(client.try_ask(request("GET", "/")).await.is_err());
    eventually("it is gone", || {
        proxy.running.metrics().connections.value() == 0
    })
    .await;
}

#[tokio::test]
async fn a_connection_ends_after_its_request_limit() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::with(&[backend.addr], |config| {
        config.connection_requests_max = Some(3);
    });
    let (mut client, end) = Http2Client::connect_watched(proxy.addr()).await;
    for _ in 0..3 {
        assert_eq!(client.ask(request("GET", "/")).await.status, 200);
    }
    soon("the end", end).await.unwrap();
}

#[tokio::test]
async fn requests_in_flight_are_finished_while_it_drains() {
    let release = Arc::new(Notify::new());
    let released = Arc::clone(&release);
    let backend = Backend::start(move |mut connection| {
        let released = Arc::clone(&released);
        async move {
            connection.request().await;
            connection
                .send("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nla")
                .await;
            released.notified().await;
            connection.send("te").await;
        }
    })
    .await;
    let proxy = TestProxy::over(&[backend.addr]);
    let (mut client, end) = Http2Client::connect_watched(proxy.addr()).await;
    let response = client.begin(request("POST", "/")).await.unwrap();
    let address = proxy.addr();
    let shutdown = tokio::spawn(proxy.running.shutdown(TIMEOUT));
    eventually("new clients are refused", || {
        std::net::TcpStream::connect(address).is_err()
    })
    .await;
    tokio::time::sleep(Duration::from_millis(200)).await;
    release.notify_one();
    let body = soon("the body", response.into_body().collect())
        .await
        .unwrap();
    assert_eq!(body.to_bytes(), "late");
    assert_eq!(soon("shutdown", shutdown).await.unwrap().cut, 0);
    soon("the end", end).await.unwrap();
}

#[tokio::test]
async fn what_does_not_end_in_time_is_cut_and_counted() {
    let backend = Backend::start(|mut connection| async move {
        let request = connection.request().await;
        if request.is_some_and(|request| request.target == "/begun") {
            connection
                .send("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nla")
                .await;
        }
        connection.closed().await;
    })
    .await;
    let proxy = TestProxy::over(&[backend.addr]);
    let client = Http2Client::connect(proxy.addr()).await;
    let _idle = Http2Client::connect(proxy.addr()).await;
    let asked = ["/", "/", "/begun"].map(|path| {
        let mut client = client.clone();
        tokio::spawn(async move { client.try_ask(request("GET", path)).await })
    });
    eventually("the requests arrive", || backend.received().len() == 3).await;
    let drained = proxy.running.shutdown(Duration::from_millis(300));
    assert_eq!(soon("shutdown", drained).await.cut, 3);
    for asked in asked {
        assert!(soon("an end", asked).await.unwrap().is_err());
    }
}

#[tokio::test]
async fn idle_connections_do_not_hold_up_a_shutdown() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::over(&[backend.addr]);
    let mut client = Http2Client::connect(proxy.addr()).await;
    client.ask(request("GET", "/")).await;
    let _unused = Http2Client::connect(proxy.addr()).await;
    let started = Instant::now();
    let drained = soon("shutdown", proxy.running.shutdown(TIMEOUT)).await;
    assert_eq!(drained.cut, 0);
    assert!(
        started.elapsed() < Duration::from_secs(4),
        "{:?}",
        started.elapsed()
    );
}

#[tokio::test]
async fn a_client_that_does_not_read_frees_the_server_and_blocks_no_other() {
    let backend = Backend::start(|mut connection| async move {
        while let Some(request) = connection.request().await {
            if request.target == "/long" {
                connection
                    .send("HTTP/1.1 200 OK\r\nContent-Length: 100000000\r\n\r\n")
                    .await;
                connection.send(vec![0; 100_000_000]).await;
                return;
            }
            connection.answer("ok").await;
        }
    })
    .await;
    let proxy = TestProxy::with(&[backend.addr], |config| {
        config.timeouts.body_idle = Duration::from_millis(200);
    });
    let mut client = Http2Client::connect(proxy.addr()).await;
    let untaken = client.begin(request("GET", "/long")).await.unwrap();
    assert_eq!(client.ask(request("GET", "/")).await.text(), "ok");
    eventually("it is given up", || {
        proxy.running.metrics().in_flight.value() == 0
    })
    .await;
    assert_eq!(client.ask(request("GET", "/")).await.text(), "ok");
    assert!(
        soon("the end", untaken.into_body().collect())
            .await
            .is_err()
    );
}

#[tokio::test]
async fn a_head_may_be_as_large_as_with_http_1() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::over(&[backend.addr]);
    let mut client = Http2Client::connect(proxy.addr()).await;
    for (length, status) in [(60_000, 200), (66_000, 431)] {
        let mut request = request("GET", "/");
        request
            .headers_mut()
            .insert("x", "x".repeat(length).parse().unwrap());
        assert_eq!(client.ask(request).await.status, status, "{length}");
    }
    let mut many = request("GET", "/");
    for _ in 0..100 {
        many.headers_mut().append("x", "1".parse().unwrap());
    }
    assert_eq!(client.ask(many).await.status, 431);
    assert_eq!(backend.received().len(), 1);
}
