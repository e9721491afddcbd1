//! Limits: every phase has a timeout and every size has a bound.

use std::net::{SocketAddr, TcpListener};
use std::num::NonZeroUsize;
use std::time::Duration;

use basic_balancer::{Balancer, BindError, Config, Proxy, ProxyConfig};
use futures_util::future::{join, join_all};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::harness::http2::{Http2Client, request};
use crate::harness::{
    Backend, Request, Response, TestProxy, dead_address, eventually, get, loopback, soon,
};

#[tokio::test]
async fn a_head_that_does_not_end_in_time_is_answered_with_408() {
    let proxy = TestProxy::with(&[], |config| {
        config.timeouts.client_head = Duration::from_millis(100);
    });
    let mut client = proxy.client().await;
    client.send("GET / HTTP/1.1\r\nHost:").await;
    assert_eq!(client.response().await.status, 408);
    assert!(client.sees_end().await);
    assert_eq!(proxy.running.metrics().heads_timed_out.value(), 1);
}

#[tokio::test]
async fn a_body_that_stalls_is_answered_with_408_whether_kept_or_streamed() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::with(&[backend.addr], |config| {
        config.timeouts.body_idle = Duration::from_millis(100);
    });
    for method in ["PUT", "POST"] {
        let head = format!("{method} / HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\nabc");
        assert_eq!(proxy.ask(&head).await.status, 408, "{method}");
    }
    assert_eq!(proxy.running.metrics().refused.value(), 2);
    assert_eq!(backend.received().len(), 0);
}

#[tokio::test]
async fn a_slow_upload_is_not_late_as_long_as_it_moves() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::with(&[backend.addr], |config| {
        config.timeouts.response_head = Duration::from_millis(400);
    });
    let mut client = proxy.client().await;
    client
        .send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 12\r\n\r\n")
        .await;
    for _ in 0..12 {
        client.send("x").await;
        tokio::time::sleep(Duration::from_millis(60)).await;
    }
    assert_eq!(client.response().await.status, 200);
}

#[tokio::test]
async fn only_a_body_of_known_length_has_a_minimum_rate() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::with(&[backend.addr], |config| {
        config.timeouts.body_idle = Duration::from_secs(1);
    });
    let drip = async |framing: &str, piece: &str, end: &str| {
        let mut stream = proxy.client().await.stream.into_inner();
        let (mut reads, mut writes) = stream.split();
        let sending = async {
            let head = format!("POST / HTTP/1.1\r\nHost: a\r\n{framing}\r\n\r\n");
            writes.write_all(head.as_bytes()).await.unwrap();
            for _ in 0..60 {
                // The proxy stops reading once it has responded.
                let _ = writes.write_all(piece.as_bytes()).await;
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            let _ = writes.write_all(end.as_bytes()).await;
        };
        let answer = soon("an answer", Response::read(&mut reads, false));
        join(answer, sending).await.0.unwrap().status
    };
    let known = drip("Content-Length: 60", "x", "");
    let unknown = drip("Transfer-Encoding: chunked", "1\r\nx\r\n", "0\r\n\r\n");
    assert_eq!(join(known, unknown).await, (408, 200));
}

#[tokio::test]
async fn the_last_request_of_a_connection_gets_connection_close() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::with(&[backend.addr], |config| {
        config.connection_requests_max = Some(2);
    });
    let mut client = proxy.client().await;
    for reported in [None, Some("close")] {
        let answer = client.ask(&get("/")).await;
        assert_eq!(
            (answer.status, answer.header("connection")),
            (200, reported)
        );
    }
    assert!(client.sees_end().await);
}

#[tokio::test]
async fn a_connection_without_requests_is_closed() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::with(&[backend.addr], |config| {
        config.timeouts.client_idle = Duration::from_millis(100);
    });
    let mut unused = proxy.client().await;
    let mut used = proxy.client().await;
    assert_eq!(used.ask(&get("/")).await.status, 200);
    assert!(unused.sees_end().await);
    assert!(used.sees_end().await);
    eventually("no connection is left", || {
        proxy.running.metrics().connections.value() == 0
    })
    .await;
}

#[tokio::test]
async fn a_client_that_does_not_read_is_disconnected() {
    let backend = Backend::start(|mut connection| async move {
        connection.request().await;
        connection
            .send("HTTP/1.1 200 OK\r\nContent-Length: 1000000000\r\n\r\n")
            .await;
        let block = vec![0; 1 << 20];
        for _ in 0..200 {
            connection.send(&block).await;
        }
    })
    .await;
    let proxy = TestProxy::with(&[backend.addr], |config| {
        config.timeouts.body_idle = Duration::from_millis(200);
    });
    let mut client = proxy.client().await;
    client.send(get("/")).await;
    eventually("the request is given up", || {
        let metrics = proxy.running.metrics();
        metrics.requests.value() == 1 && metrics.connections.value() == 0
    })
    .await;
}

#[tokio::test]
async fn a_head_that_is_too_large_is_answered_with_431() {
    let proxy = TestProxy::over(&[]);
    let long = format!(
        "GET / HTTP/1.1\r\nHost: a\r\nX: {}\r\n\r\n",
        "x".repeat(70_000)
    );
    assert_eq!(proxy.ask(&long).await.status, 431);
    let many = format!(
        "GET / HTTP/1.1\r\nHost: a\r\n{}\r\n",
        "X: 1\r\n".repeat(100)
    );
    assert_eq!(proxy.ask(&many).await.status, 431);
}

/// The buffer is bounded even while it holds no complete line to parse.
#[tokio::test]
async fn a_head_without_a_line_ending_is_refused_when_the_buffer_is_full() {
    let proxy = TestProxy::over(&[]);
    for (begin, status) in [("GET /", 414), ("GET", 431)] {
        let mut client = proxy.client().await;
        client.send(begin).await;
        for _ in 0..9 {
            client.send("a".repeat(8 * 1024)).await;
        }
        assert_eq!(client.response().await.status, status, "{begin}");
    }
}

#[tokio::test]
async fn a_target_that_is_too_long_is_answered_with_414_by_either_version() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::over(&[backend.addr]);
    let mut client = Http2Client::connect(proxy.addr()).await;
    for (length, status) in [(16 * 1024, 200), (16 * 1024 + 1, 414)] {
        let target = "/".repeat(length);
        assert_eq!(proxy.ask(&get(&target)).await.status, status, "{length}");
        let answer = client.ask(request("GET", &target)).await;
        assert_eq!(answer.status, status, "{length}");
    }
    assert_eq!(backend.received().len(), 2);
}

#[tokio::test]
async fn the_largest_head_allowed_is_forwarded() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::over(&[backend.addr]);
    let fill = 64 * 1024 - "GET / HTTP/1.1\r\nHost: a\r\nX: \r\n\r\n".len();
    let largest = format!(
        "GET / HTTP/1.1\r\nHost: a\r\nX: {}\r\n\r\n",
        "x".repeat(fill)
    );
    assert_eq!(proxy.ask(&largest).await.status, 200);
    assert_eq!(backend.received()[0].header("x").unwrap().len(), fill);
}

#[tokio::test]
async fn more_connections_than_allowed_wait_until_one_closes() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::with(&[backend.addr], |config| config.connections_max = 2);
    let mut first = proxy.client().await;
    let mut second = proxy.client().await;
    assert_eq!(first.ask(&get("/")).await.status, 200);
    assert_eq!(second.ask(&get("/")).await.status, 200);
    let mut third = proxy.client().await;
    third.send(get("/")).await;
    eventually("accepting pauses", || {
        proxy.running.metrics().accept_pauses.value() > 0
    })
    .await;
    assert_eq!(proxy.running.metrics().connections.value(), 2);
    drop(first);
    assert_eq!(third.response().await.status, 200);
}

/// A listener with a full accept queue. It completes no handshake while the other returned values
/// are alive.
async fn swallowing() -> (SocketAddr, impl Sized) {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    socket.bind(&loopback().into()).unwrap();
    socket.listen(0).unwrap();
    let listener = TcpListener::from(socket);
    let full = listener.local_addr().unwrap();
    let mut queue = Vec::new();
    while let Ok(Ok(queued)) = tokio::time::timeout(
        Duration::from_millis(200),
        tokio::net::TcpStream::connect(full),
    )
    .await
    {
        queue.push(queued);
    }
    (full, (listener, queue))
}

#[tokio::test]
async fn a_client_timeout_limits_the_wait_for_a_connection() {
    let (full, _queue) = swallowing().await;
    let proxy = TestProxy::with(&[full], |config| {
        config.timeouts.connect = Duration::from_secs(60);
    });
    let request = "GET / HTTP/1.1\r\nHost: a\r\nBasic-Timeout: 0.2\r\n\r\n";
    assert_eq!(proxy.ask(request).await.status, 504);
}

#[tokio::test]
async fn a_server_that_swallows_connections_costs_one_timeout_and_no_request() {
    let (full, _queue) = swallowing().await;
    let good = Backend::answering("ok").await;
    let proxy = TestProxy::with(&[full, good.addr], |config| {
        config.timeouts.connect = Duration::from_millis(100);
    });
    let mut client = proxy.client().await;
    for _ in 0..10 {
        assert_eq!(client.ask(&get("/")).await.status, 200);
    }
    let swallowed = &proxy.balancer.snapshot(std::time::Instant::now())[0];
    assert!(
        swallowed
            .last_error
            .as_ref()
            .unwrap()
            .contains("no connection within")
    );
}

#[tokio::test]
async fn a_response_head_that_is_too_large_is_a_bad_gateway() {
    let backend = Backend::start(|mut connection| async move {
        Request::read(&mut connection.stream).await;
        let long = "x".repeat(100_000);
        connection
            .send(format!("HTTP/1.1 200 OK\r\nX: {long}\r\n\r\n"))
            .await;
        connection.closed().await;
    })
    .await;
    let proxy = TestProxy::over(&[backend.addr]);
    assert_eq!(proxy.ask(&get("/")).await.status, 502);
}

#[tokio::test]
async fn an_address_in_use_is_named() {
    let taken = TcpListener::bind(loopback()).unwrap();
    let address = taken.local_addr().unwrap();
    let bound = Proxy::bind(
        address,
        Balancer::new(Config::default()),
        ProxyConfig::new("x"),
    );
    let error = bound.unwrap_err();
    assert!(matches!(error, BindError::InUse { .. }));
    assert!(error.to_string().contains(&address.to_string()), "{error}");
}

#[tokio::test]
async fn a_bound_proxy_keeps_clients_waiting_until_it_runs() {
    let backend = Backend::answering("ok").await;
    let balancer = Balancer::new(Config::default());
    balancer.set_endpoints(crate::harness::endpoints(&[backend.addr]));
    let proxy = Proxy::bind(loopback(), balancer, ProxyConfig::new("x")).unwrap();
    let mut client = crate::harness::Client::connect(proxy.local_addr()).await;
    client.send(get("/")).await;
    let running = proxy.run().unwrap();
    assert_eq!(client.response().await.status, 200);
    soon("shutdown", running.shutdown(Duration::ZERO)).await;
}

#[tokio::test]
async fn requests_over_the_limit_are_refused_at_once_with_retry_after() {
    let slow = Backend::start(|mut connection| async move {
        connection.request().await;
        connection.closed().await;
    })
    .await;
    let proxy = TestProxy::with(&[slow.addr], |config| config.in_flight_max = 2);
    let mut waiting = Vec::new();
    for count in 1..=2 {
        let mut client = proxy.client().await;
        client.send(get("/")).await;
        eventually("it arrives", || slow.received().len() == count).await;
        waiting.push(client);
    }
    let refused = proxy.ask(&get("/")).await;
    assert_eq!(refused.status, 503);
    assert_eq!(refused.header("retry-after"), Some("1"));
    assert!(refused.text().contains("busy"), "{}", refused.text());
    assert_eq!(proxy.running.metrics().shed.value(), 1);
    drop(waiting);
    eventually("there is room again", || {
        proxy.running.metrics().in_flight.value() == 0
    })
    .await;
}

/// A configuration that limits each endpoint's requests in flight.
fn with_in_flight_max(requests: u64) -> Config {
    Config {
        in_flight_max: Some(requests),
        ..Config::default()
    }
}

/// A server that delays each response by the milliseconds in the request's path.
async fn slow_backend() -> Backend {
    Backend::start(|mut connection| async move {
        while let Some(request) = connection.request().await {
            let time = request.target.trim_matches('/').parse().unwrap();
            tokio::time::sleep(Duration::from_millis(time)).await;
            connection.answer("ok").await;
        }
    })
    .await
}

#[tokio::test]
async fn requests_wait_for_their_turn_while_all_servers_are_full() {
    let backends = [slow_backend().await, slow_backend().await];
    let balancer = with_in_flight_max(2);
    let addresses = backends.each_ref().map(|backend| backend.addr);
    let proxy = TestProxy::balanced(&addresses, balancer, |config| {
        config.workers = NonZeroUsize::new(1);
    });
    let request = get("/20");
    let answers = join_all((0..40).map(|_| proxy.ask(&request))).await;
    assert!(answers.iter().all(|answer| answer.status == 200));
    let metrics = proxy.running.metrics();
    assert!(metrics.queued.value() >= 30, "{}", metrics.queued.value());
    assert_eq!((metrics.waiting.value(), metrics.shed.value()), (0, 0));
    // Exceeding the limit would have opened more connections.
    assert_eq!(backends.each_ref().map(Backend::connections), [2, 2]);
}

#[tokio::test]
async fn a_queue_timeout_is_refused_with_retry_after() {
    let backend = slow_backend().await;
    let balancer = with_in_flight_max(1);
    let proxy = TestProxy::balanced(&[backend.addr], balancer, |config| {
        config.timeouts.queue = Duration::from_secs(1);
    });
    let mut busy = proxy.client().await;
    busy.send(get("/60000")).await;
    eventually("it is busy", || backend.received().len() == 1).await;
    let refused = proxy.ask(&get("/0")).await;
    assert_eq!(
        (refused.status, refused.header("retry-after")),
        (503, Some("1"))
    );
    let with_timeout = "GET /0 HTTP/1.1\r\nHost: a\r\nBasic-Timeout: 0.1\r\n\r\n";
    assert_eq!(proxy.ask(with_timeout).await.status, 504);
    // A client that has disconnected leaves the queue, and its request is not sent.
    let mut left = proxy.client().await;
    left.send(get("/0")).await;
    let metrics = proxy.running.metrics();
    eventually("it waits", || metrics.waiting.value() == 1).await;
    drop(left);
    eventually("it is forgotten", || metrics.waiting.value() == 0).await;
    assert_eq!(backend.received().len(), 1);
    // Closing the busy connection frees a slot.
    let request = get("/0");
    let next = proxy.ask(&request);
    let free = async {
        eventually("the next waits", || metrics.waiting.value() == 1).await;
        let socket = socket2::SockRef::from(busy.stream.get_ref());
        socket.set_linger(Some(Duration::ZERO)).unwrap();
        drop(busy);
    };
    assert_eq!(join(next, free).await.0.status, 200);
}

#[tokio::test]
async fn the_queue_length_is_limited() {
    let backend = slow_backend().await;
    let balancer = with_in_flight_max(1);
    let proxy = TestProxy::balanced(&[backend.addr], balancer, |config| config.queue_max = 2);
    let mut clients = Vec::new();
    for _ in 0..3 {
        let mut client = proxy.client().await;
        client.send(get("/500")).await;
        clients.push(client);
    }
    let metrics = proxy.running.metrics();
    eventually("two wait", || metrics.waiting.value() == 2).await;
    let refused = proxy.ask(&get("/0")).await;
    assert_eq!(
        (refused.status, refused.header("retry-after")),
        (503, Some("1"))
    );
    for mut client in clients {
        assert_eq!(client.response().await.status, 200);
    }
}

#[tokio::test]
async fn a_queued_request_is_not_sent_to_a_server_that_is_down() {
    let backend = slow_backend().await;
    let balancer = with_in_flight_max(1);
    let proxy = TestProxy::balanced(&[backend.addr, dead_address()], balancer, |_| {});
    // One of them finds out.
    for _ in 0..2 {
        assert_eq!(proxy.ask(&get("/0")).await.status, 200);
    }
    let request = get("/50");
    let answers = join_all((0..8).map(|_| proxy.ask(&request))).await;
    assert!(answers.iter().all(|answer| answer.status == 200));
    assert!(proxy.running.metrics().queued.value() >= 6);
}

#[tokio::test]
async fn a_request_whose_server_dies_queues_for_another() {
    let backend = slow_backend().await;
    let mortal = tokio::net::TcpListener::bind(loopback()).await.unwrap();
    let balancer = with_in_flight_max(1);
    let addresses = [mortal.local_addr().unwrap(), backend.addr];
    let proxy = TestProxy::balanced(&addresses, balancer, |_| {});
    let dies = async {
        let (mut connection, _) = mortal.accept().await.unwrap();
        connection.read_u8().await.unwrap();
        eventually("the other is full", || backend.received().len() == 1).await;
        drop((connection, mortal));
    };
    let request = get("/300");
    let answers = join(proxy.ask(&request), proxy.ask(&request));
    let ((one, other), ()) = join(answers, dies).await;
    assert_eq!((one.status, other.status), (200, 200));
    assert_eq!(proxy.running.metrics().queued.value(), 1);
}

#[tokio::test]
async fn a_client_at_its_connection_limit_gets_no_more() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::with(&[backend.addr], |config| {
        config.client_connections_max = Some(2);
    });
    let mut clients = [proxy.client().await, proxy.client().await];
    for client in &mut clients {
        assert_eq!(client.ask(&get("/")).await.status, 200);
    }
    assert!(proxy.client().await.sees_end().await);
    assert_eq!(proxy.running.metrics().clients_over_limit.value(), 1);
    // A client that disconnects frees its slot.
    let [stays, leaves] = clients;
    drop(leaves);
    eventually("one is left", || {
        proxy.running.metrics().connections.value() == 1
    })
    .await;
    assert_eq!(proxy.ask(&get("/")).await.status, 200);
    drop(stays);
}

#[tokio::test]
async fn a_response_head_that_trickles_in_still_times_out() {
    let backend = Backend::start(|mut connection| async move {
        connection.request().await;
        connection.send("HTTP/1.1 200 OK\r\n").await;
        loop {
            connection.send("X: y\r\n").await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    })
    .await;
    let proxy = TestProxy::with(&[backend.addr], |config| {
        config.timeouts.response_head = Duration::from_millis(300);
    });
    assert_eq!(proxy.ask(&get("/")).await.status, 504);
}
