//! gRPC calls are forwarded over HTTP/2, with bidirectional streaming and trailers.

use std::time::{Duration, Instant};

use basic_balancer::{Connect, Connecting, HttpVersion, RouteConfig, Target, Way};
use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc;

use crate::harness::http2::{
    Body, DATA, END_HEADERS, END_STREAM, Frames, GOAWAY, HEADERS, Http2Client, Http2Server,
    PREFACE, RST_STREAM, SETTINGS, block, whole,
};
use crate::harness::{Backend, Connection, TIMEOUT, TestProxy, dead_address, eventually, soon};

/// A call with this body.
fn call(path: &str, body: Body) -> Request<Body> {
    Request::post(format!("http://app.example{path}"))
        .header("content-type", "application/grpc+proto")
        .header("te", "trailers")
        .body(body)
        .unwrap()
}

fn fields(fields: &[(&'static str, &'static str)]) -> HeaderMap {
    let field =
        |(name, value): &(&'static str, &str)| (name.parse().unwrap(), value.parse().unwrap());
    fields.iter().map(field).collect()
}

/// A response with this body and these trailers.
fn answer(body: Body, trailers: HeaderMap) -> Response<Body> {
    let body = body.with_trailers(async { Some(Ok(trailers)) });
    Response::new(body.boxed_unsync())
}

/// A server that echoes each message immediately, and then the trailers.
async fn echoing() -> Http2Server {
    let echo = |request: Request<Incoming>| async {
        let body = request
            .into_body()
            .map_err(|error| panic!("the client left: {error}"));
        Response::new(body.boxed_unsync())
    };
    Http2Server::start(echo).await
}

/// A body that the test streams through a channel.
fn open_body() -> (mpsc::Sender<Frame<Bytes>>, Body) {
    let (sender, frames) = mpsc::channel(1);
    let frames = stream::unfold(frames, |mut frames| async {
        Some((Ok(frames.recv().await?), frames))
    });
    (sender, StreamBody::new(frames).boxed_unsync())
}

#[tokio::test]
async fn a_call_and_its_response_arrive_with_all_metadata() {
    let server = Http2Server::start(|request| async move {
        let expected = [
            ("te", "trailers"),
            ("content-type", "application/grpc+proto"),
            ("grpc-timeout", "5S"),
            ("via", "2.0 basic-agent-test"),
            ("x-forwarded-for", "127.0.0.1"),
            ("x-request-id", "call-1"),
        ];
        for (name, value) in expected {
            assert_eq!(request.headers()[name], value, "{name}");
        }
        assert_eq!(request.uri(), "http://app.example/pkg.Service/Method");
        assert!(!request.headers().contains_key("transfer-encoding"));
        let collected = request.into_body().collect().await.unwrap();
        assert_eq!(collected.trailers().unwrap()["x-sum"], "7");
        let body = collected.to_bytes();
        answer(
            whole(body),
            fields(&[("grpc-status", "0"), ("x-kept", "kept")]),
        )
    })
    .await;
    let proxy = TestProxy::over(&[server.addr]);
    let mut client = Http2Client::connect(proxy.addr()).await;
    let body = whole("message").with_trailers(async { Some(Ok(fields(&[("x-sum", "7")]))) });
    let mut request = call("/pkg.Service/Method", body.boxed_unsync());
    request.headers_mut().extend(fields(&[
        ("grpc-timeout", "5S"),
        ("x-request-id", "call-1"),
    ]));
    let answer = client.ask(request).await;
    assert_eq!((answer.status, answer.text()), (200, "message"));
    assert_eq!(answer.header("basic-node"), Some("n1"));
    assert_eq!(answer.header("x-request-id"), Some("call-1"));
    assert_eq!(
        (answer.trailer("grpc-status"), answer.trailer("x-kept")),
        (Some("0"), Some("kept"))
    );
    assert_eq!(
        proxy.balancer.snapshot(std::time::Instant::now())[0].in_flight,
        0
    );
}

#[tokio::test]
async fn bidirectional_streams_are_not_buffered() {
    let server = echoing().await;
    let proxy = TestProxy::over(&[server.addr]);
    let mut client = Http2Client::connect(proxy.addr()).await;
    let (sender, body) = open_body();
    let response = client.begin(call("/", body)).await.unwrap();
    let mut body = response.into_body();
    for round in 0..20 {
        let message = Bytes::from(format!("message {round}"));
        sender.send(Frame::data(message.clone())).await.unwrap();
        let echoed = soon("an echo", body.frame()).await.unwrap().unwrap();
        assert_eq!(echoed.into_data().unwrap(), message);
    }
    assert_eq!(proxy.running.metrics().in_flight.value(), 1);
    sender
        .send(Frame::trailers(fields(&[("grpc-status", "0")])))
        .await
        .unwrap();
    let trailers = soon("trailers", body.frame()).await.unwrap().unwrap();
    assert_eq!(trailers.into_trailers().unwrap()["grpc-status"], "0");
    eventually("it has ended", || {
        proxy.running.metrics().in_flight.value() == 0
    })
    .await;
}

#[tokio::test]
async fn many_calls_share_few_connections() {
    let server = echoing().await;
    let proxy = TestProxy::with(&[server.addr], |config| config.workers = 1.try_into().ok());
    let clients = join_all((0..3).map(|_| Http2Client::connect(proxy.addr()))).await;
    for _ in 0..3 {
        let calls = clients.iter().flat_map(|client| vec![client.clone(); 80]);
        let calls = calls.map(|mut client| async move {
            let message = "x".repeat(100_000);
            client.ask(call("/", whole(message.clone()))).await.body == message
        });
        assert_eq!(join_all(calls).await, [true; 240]);
    }
    assert_eq!(server.requests(), 720);
    assert!(server.connections() <= 3, "{}", server.connections());
}

#[tokio::test]
async fn a_call_is_counted_by_its_rule_and_the_connection_that_it_leaves_by_its_server() {
    let server = echoing().await;
    let proxy = TestProxy::with(&[server.addr], |config| {
        config.routes = vec![RouteConfig::new("/pkg.Service")];
    });
    let in_flight = || proxy.running.metrics().routes[0].in_flight.value();
    let idle = || proxy.balancer.snapshot(Instant::now())[0].idle;
    let mut client = Http2Client::connect(proxy.addr()).await;
    let (sender, body) = open_body();
    let response = client.begin(call("/pkg.Service/Method", body)).await;
    assert_eq!((in_flight(), idle()), (1, 0));
    drop(sender);
    let body = response.unwrap().into_body();
    soon("the end", body.collect()).await.unwrap();
    eventually("both are counted", || (in_flight(), idle()) == (0, 1)).await;
}

#[tokio::test]
async fn a_client_that_does_not_read_blocks_no_other() {
    let server = Http2Server::start(|request| async move {
        let length = if request.uri().path() == "/long" {
            10_000_000
        } else {
            1
        };
        answer(whole(vec![b'x'; length]), fields(&[("grpc-status", "0")]))
    })
    .await;
    let proxy = TestProxy::with(&[server.addr], |config| config.workers = 1.try_into().ok());
    let mut idler = Http2Client::connect(proxy.addr()).await;
    let mut untaken = Vec::new();
    for _ in 0..90 {
        untaken.push(idler.begin(call("/long", whole(""))).await.unwrap());
    }
    let mut client = Http2Client::connect(proxy.addr()).await;
    for _ in 0..5 {
        assert_eq!(
            client
                .ask(call("/", whole("")))
                .await
                .trailer("grpc-status"),
            Some("0")
        );
    }
    assert_eq!(server.connections(), 1);
    let taken = untaken.swap_remove(0);
    drop(untaken);
    let taken = soon("a long answer", taken.collect()).await.unwrap();
    assert_eq!(taken.to_bytes().len(), 10_000_000);
}

#[tokio::test]
async fn a_stalled_stream_of_small_frames_ends_no_other_call() {
    let backend = Backend::start(|connection| async move {
        let mut frames = accept(connection).await;
        let head = block(&[(":status", "200"), ("grpc-status", "0")]);
        let stalled = frames.next_of(&[HEADERS]).await.unwrap().stream;
        frames.send(HEADERS, END_HEADERS, stalled, &head).await;
        let other = frames.next_of(&[HEADERS]).await.unwrap().stream;
        for _ in 0..30_000 {
            frames.send(DATA, 0, stalled, b"x").await;
        }
        frames
            .send(HEADERS, END_HEADERS | END_STREAM, other, &head)
            .await;
        while frames.next().await.is_some() {}
    })
    .await;
    let proxy = TestProxy::with(&[backend.addr], |config| config.workers = 1.try_into().ok());
    let mut stalled = Frames::connect(proxy.addr()).await;
    // SETTINGS_INITIAL_WINDOW_SIZE = 0
    stalled.send(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0]).await;
    let head = block(&[
        (":method", "POST"),
        (":scheme", "http"),
        (":authority", "a"),
        (":path", "/"),
        ("content-type", "application/grpc"),
    ]);
    stalled
        .send(HEADERS, END_HEADERS | END_STREAM, 1, &head)
        .await;
    stalled.next_of(&[HEADERS]).await.unwrap();

    let mut client = Http2Client::connect(proxy.addr()).await;
    let response = client.ask(call("/", whole(""))).await;
    assert_eq!(response.header("grpc-status"), Some("0"), "{response:?}");
    assert_eq!(backend.connections(), 1);
}

#[tokio::test]
async fn a_call_that_nobody_can_take_gets_a_status_of_grpc() {
    let resetting = Backend::start(|mut connection| async move {
        connection.closed().await;
    })
    .await;
    for (targets, reported) in [
        (vec![], "no server is available"),
        (
            vec![dead_address(), dead_address()],
            "cannot connect to any server",
        ),
        (
            vec![Backend::answering("HTTP/1").await.addr],
            "sent no response",
        ),
        (vec![resetting.addr], "did not respond in time"),
    ] {
        let proxy = TestProxy::with(&targets, |config| {
            config.timeouts.response_head = Duration::from_millis(300);
        });
        let mut client = Http2Client::connect(proxy.addr()).await;
        let answer = client.ask(call("/", whole("x"))).await;
        assert_eq!(
            (answer.status, answer.header("content-type")),
            (200, Some("application/grpc"))
        );
        let status = if reported.contains("in time") {
            "4"
        } else {
            "14"
        };
        assert_eq!(answer.header("grpc-status"), Some(status), "{reported}");
        let message = answer.header("grpc-message").unwrap();
        assert!(message.contains(reported), "{message}");
        assert!(answer.headers.contains_key("x-request-id"));
        assert!(answer.body.is_empty());
    }
}

#[tokio::test]
async fn a_server_that_is_gone_costs_no_call_that_had_not_reached_it() {
    let (gone, other) = (echoing().await, echoing().await);
    let proxy = TestProxy::over(&[gone.addr, other.addr]);
    let mut client = Http2Client::connect(proxy.addr()).await;
    for _ in 0..4 {
        assert_eq!(client.ask(call("/", whole("x"))).await.text(), "x");
    }
    assert_eq!((gone.requests(), other.requests()), (2, 2));
    drop(gone);
    // The server's connections close, which the proxy notices at its next poll.
    tokio::time::sleep(Duration::from_millis(100)).await;
    for _ in 0..6 {
        assert_eq!(client.ask(call("/", whole("x"))).await.text(), "x");
    }
}

/// The server's side of the HTTP/2 handshake.
async fn accept(connection: Connection) -> Frames {
    let mut stream = connection.stream.into_inner();
    stream.read_exact(&mut [0; PREFACE.len()]).await.unwrap();
    let mut frames = Frames { stream };
    frames.send(SETTINGS, 0, 0, b"").await;
    frames
}

/// A server that reads a call and its message, and sends this frame instead of a response.
async fn refusing(kind: u8, payload: &'static [u8]) -> Backend {
    Backend::start(move |connection| async move {
        let mut frames = accept(connection).await;
        while let Some(data) = frames.next_of(&[DATA]).await {
            let stream = if kind == GOAWAY { 0 } else { data.stream };
            frames.send(kind, 0, stream, payload).await;
        }
    })
    .await
}

#[tokio::test]
async fn a_call_is_retried_only_if_the_server_refused_it_unprocessed() {
    const REFUSED: &[u8] = &[0, 0, 0, 7];
    const INTERNAL: &[u8] = &[0, 0, 0, 2];
    const NO_STREAM: &[u8] = &[0; 8];
    for (kind, payload, length, failures) in [
        (RST_STREAM, REFUSED, 9, 0),
        (GOAWAY, NO_STREAM, 9, 0),
        (RST_STREAM, INTERNAL, 9, 1),
        // Larger than the retry buffer.
        (RST_STREAM, REFUSED, 5_000, 1),
    ] {
        let (refusing, other) = (refusing(kind, payload).await, echoing().await);
        let proxy = TestProxy::with(&[refusing.addr, other.addr], |config| {
            config.retry.body_bytes_max = 1_000;
        });
        let mut client = Http2Client::connect(proxy.addr()).await;
        let message = "x".repeat(length);
        let mut failed = 0;
        for _ in 0..2 {
            let answer = client.ask(call("/", whole(message.clone()))).await;
            match answer.header("grpc-status") {
                Some(status) => {
                    assert_eq!(status, "14");
                    failed += 1;
                }
                None => assert!(answer.body == message),
            }
        }
        assert_eq!(
            (failed, other.requests()),
            (failures, 2 - failures),
            "{payload:?}"
        );
    }
}

#[tokio::test]
async fn a_call_ends_at_its_own_deadline() {
    let server = Http2Server::start(|_| std::future::pending()).await;
    let proxy = TestProxy::over(&[server.addr]);
    let mut client = Http2Client::connect(proxy.addr()).await;
    let mut request = call("/", whole("x"));
    request
        .headers_mut()
        .extend(fields(&[("grpc-timeout", "200m")]));
    let answer = client.ask(request).await;
    assert_eq!(answer.header("grpc-status"), Some("4"));
    let snapshot = &proxy.balancer.snapshot(std::time::Instant::now())[0];
    assert_eq!(
        (snapshot.in_flight, snapshot.last_error.as_deref()),
        (0, None)
    );
}

#[tokio::test]
async fn a_call_that_its_client_cancels_ends_at_the_server() {
    let (ended, mut ends) = mpsc::channel(1);
    let server = Http2Server::start(move |request| {
        let ended = ended.clone();
        async move {
            let outcome = request.into_body().collect().await;
            ended.send(outcome.is_err()).await.unwrap();
            std::future::pending().await
        }
    })
    .await;
    let proxy = TestProxy::over(&[server.addr]);
    let mut client = Http2Client::connect(proxy.addr()).await;
    let (sender, body) = open_body();
    let asked = client.sender.send_request(call("/", body));
    let asked = tokio::spawn(asked);
    sender.send(Frame::data(Bytes::from("x"))).await.unwrap();
    eventually("it has arrived", || server.requests() == 1).await;
    asked.abort();
    assert_eq!(soon("the end", ends.recv()).await, Some(true));
    eventually("it has ended", || {
        proxy.running.metrics().in_flight.value() == 0
    })
    .await;
}

#[tokio::test]
async fn calls_are_finished_while_it_drains_or_cut_and_counted() {
    for (grace, cut) in [(TIMEOUT, 0), (Duration::from_millis(300), 1)] {
        let server = echoing().await;
        let proxy = TestProxy::over(&[server.addr]);
        let address = proxy.addr();
        let mut client = Http2Client::connect(address).await;
        let (sender, body) = open_body();
        let response = client.begin(call("/", body)).await.unwrap();
        let shutdown = tokio::spawn(proxy.running.shutdown(grace));
        eventually("it drains", || {
            std::net::TcpStream::connect(address).is_err()
        })
        .await;
        if cut == 0 {
            sender.send(Frame::data(Bytes::from("late"))).await.unwrap();
            drop(sender);
            let body = soon("the body", response.into_body().collect())
                .await
                .unwrap();
            assert_eq!(body.to_bytes(), "late");
        } else {
            assert!(
                soon("an end", response.into_body().collect())
                    .await
                    .is_err()
            );
        }
        assert_eq!(soon("shutdown", shutdown).await.unwrap().cut, cut);
    }
}

#[tokio::test]
async fn a_call_to_a_tls_app_has_the_scheme_https() {
    struct Direct(Target);
    impl Connect for Direct {
        fn connect(&self, version: HttpVersion) -> Connecting<'_> {
            Box::pin(self.0.connect(version))
        }

        fn scheme(&self) -> http::uri::Scheme {
            http::uri::Scheme::HTTPS
        }
    }
    let server =
        Http2Server::start(
            |request| async move { Response::new(whole(request.uri().to_string())) },
        )
        .await;
    let way = Way::new("app", std::sync::Arc::new(Direct(server.addr.into())));
    let proxy = TestProxy::to(&[Target::Via(way)], |_| {});
    let mut client = Http2Client::connect(proxy.addr()).await;
    let response = client.ask(call("/a/b", whole(""))).await;
    assert_eq!(response.text(), "https://app.example/a/b");
}
