//! HTTP/2 requests are forwarded to HTTP/1 servers under the usual rules.

use futures_util::TryStreamExt;
use futures_util::future::join_all;
use http::Request;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;

use crate::harness::http2::{Http2Client, request, whole};
use crate::harness::{Backend, TestProxy, dead_address, soon};

#[tokio::test]
async fn a_server_sees_an_http_1_request_with_forwarding_headers() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::over(&[backend.addr]);
    let mut client = Http2Client::connect(proxy.addr()).await;
    let mut request = request("GET", "/a?b=c");
    for (name, value) in [
        ("x-request-id", "client-7"),
        ("x-kept", "kept"),
        ("te", "trailers"),
        ("cookie", "a=1"),
        ("cookie", "b=2"),
    ] {
        request.headers_mut().append(name, value.parse().unwrap());
    }
    let answer = client.ask(request).await;
    assert_eq!((answer.status, answer.text()), (200, "ok"));
    assert_eq!(answer.header("basic-node"), Some("n1"));
    assert_eq!(answer.header("x-request-id"), Some("client-7"));
    assert_eq!(answer.header("content-length"), Some("2"));
    assert!(answer.headers.contains_key("date"));
    let seen = &backend.received()[0];
    assert_eq!(
        (seen.method.as_str(), seen.target.as_str()),
        ("GET", "/a?b=c")
    );
    let expected = [
        ("host", Some("app.example")),
        ("x-kept", Some("kept")),
        ("cookie", Some("a=1; b=2")),
        ("x-forwarded-for", Some("127.0.0.1")),
        ("x-forwarded-proto", Some("http")),
        ("x-forwarded-host", Some("app.example")),
        (
            "forwarded",
            Some("for=127.0.0.1;host=\"app.example\";proto=http"),
        ),
        ("via", Some("2.0 basic-agent-test")),
        ("te", Some("trailers")),
        ("transfer-encoding", None),
        ("content-length", None),
    ];
    for (name, value) in expected {
        assert_eq!(seen.header(name), value, "{name}");
    }
    assert_eq!(seen.header("traceparent"), None);
}

#[tokio::test]
async fn many_requests_share_a_connection_and_are_spread() {
    let backends = [Backend::answering("1").await, Backend::answering("2").await];
    let proxy = TestProxy::over(&backends.each_ref().map(|backend| backend.addr));
    let client = Http2Client::connect(proxy.addr()).await;
    let answers = join_all((0..300).map(|_| {
        let mut client = client.clone();
        async move { client.ask(request("GET", "/")).await.status }
    }));
    assert_eq!(answers.await, [200; 300]);
    assert_eq!(
        backends.each_ref().map(|backend| backend.received().len()),
        [150, 150]
    );
    assert_eq!(proxy.running.metrics().accepted.value(), 1);
    assert_eq!(proxy.running.metrics().requests.value(), 300);
}

#[tokio::test]
async fn bodies_arrive_whole_with_and_without_a_length() {
    let backend = Backend::start(|mut connection| async move {
        while let Some(request) = connection.request().await {
            let body = String::from_utf8(request.body).unwrap();
            if request.target == "/chunked" {
                let head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
                let size = body.len();
                connection
                    .send(format!("{head}{size:x}\r\n{body}\r\n0\r\n\r\n"))
                    .await;
            } else {
                connection.answer(&body).await;
            }
        }
    })
    .await;
    let proxy = TestProxy::over(&[backend.addr]);
    let mut client = Http2Client::connect(proxy.addr()).await;
    for length in [1, 10_000, 3_000_000] {
        for (method, path) in [("POST", "/"), ("PUT", "/chunked")] {
            let sent = "x".repeat(length);
            let uri = format!("http://app.example{path}");
            let known = Request::builder()
                .method(method)
                .uri(&uri)
                .body(whole(sent.clone()));
            let frames = sent
                .as_bytes()
                .chunks(7_000)
                .map(|part| Ok(Frame::data(part.to_vec().into())));
            let frames = futures_util::stream::iter(frames.collect::<Vec<_>>());
            let unknown = Request::builder()
                .method(method)
                .uri(&uri)
                .body(StreamBody::new(frames).boxed_unsync());
            for request in [known, unknown] {
                let answer = client.ask(request.unwrap()).await;
                assert_eq!(answer.status, 200);
                assert!(answer.body == sent, "{length} bytes by {method}");
            }
        }
    }
    let framings: Vec<_> = backend
        .received()
        .iter()
        .map(|seen| seen.header("content-length").is_some())
        .collect();
    assert_eq!(framings, [true, false].repeat(6));
}

#[tokio::test]
async fn trailers_go_both_ways_between_the_versions() {
    let backend = Backend::start(|mut connection| async move {
        while let Some(request) = connection.request().await {
            let head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n";
            let trailers = request.trailers.concat();
            connection
                .send(format!("{head}{trailers}\r\nHost: evil\r\n\r\n"))
                .await;
        }
    })
    .await;
    let proxy = TestProxy::over(&[backend.addr]);
    let mut client = Http2Client::connect(proxy.addr()).await;
    for length in [2, 100_000] {
        let trailers = [("x-sum", "7"), ("x-forwarded-for", "10.0.0.1")];
        let trailers = trailers.map(|(name, value)| {
            let value = http::HeaderValue::from_static(value);
            (http::HeaderName::from_static(name), value)
        });
        // The length must be unknown, because HTTP/1 has no trailers after a body of known length.
        let data = http_body_util::Full::from("x".repeat(length));
        let body = StreamBody::new(data.into_data_stream().map_ok(Frame::data));
        let body = body.with_trailers(async { Some(Ok(trailers.into_iter().collect())) });
        let mut request = request("POST", "/");
        *request.body_mut() = body.boxed_unsync();
        let answer = client.ask(request).await;
        assert_eq!((answer.text(), answer.trailer("x-sum")), ("ok", Some("7")));
        assert_eq!(answer.trailers.unwrap().len(), 1);
        assert_eq!(backend.received().pop().unwrap().body.len(), length);
    }
}

#[tokio::test]
async fn answers_without_a_body_have_none() {
    let backend = Backend::start(|mut connection| async move {
        while let Some(request) = connection.request().await {
            let answer = match request.target.as_str() {
                "/204" => "HTTP/1.1 204 No Content\r\n\r\n",
                "/304" => "HTTP/1.1 304 Not Modified\r\nETag: \"x\"\r\n\r\n",
                "/hints" => "HTTP/1.1 103 Early Hints\r\nLink: a\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n",
                _ => "HTTP/1.1 200 OK\r\nContent-Length: 1234\r\n\r\n",
            };
            connection.send(answer).await;
        }
    })
    .await;
    let proxy = TestProxy::over(&[backend.addr]);
    let mut client = Http2Client::connect(proxy.addr()).await;
    for (method, path, status, length) in [
        ("HEAD", "/", 200, Some("1234")),
        ("GET", "/204", 204, None),
        ("GET", "/304", 304, None),
        ("GET", "/hints", 200, Some("0")),
    ] {
        let answer = client.ask(request(method, path)).await;
        assert_eq!(
            (answer.status, answer.header("content-length")),
            (status, length),
            "{path}"
        );
        assert!(answer.body.is_empty());
    }
}

#[tokio::test]
async fn failures_follow_the_same_retry_rules() {
    for (method, statuses) in [("GET", [200, 200]), ("POST", [200, 502])] {
        let (bad, good) = (Backend::resetting().await, Backend::answering("ok").await);
        let proxy = TestProxy::over(&[bad.addr, good.addr]);
        let mut client = Http2Client::connect(proxy.addr()).await;
        let mut answers = Vec::new();
        for _ in 0..2 {
            answers.push(client.ask(request(method, "/")).await);
        }
        answers.sort_by_key(|answer| answer.status);
        assert_eq!(
            answers
                .iter()
                .map(|answer| answer.status)
                .collect::<Vec<_>>(),
            statuses
        );
        let received = (bad.received().len(), good.received().len());
        assert_eq!(received, if method == "GET" { (1, 2) } else { (1, 1) });
        if method == "POST" {
            assert_eq!(
                answers[1].header("content-type"),
                Some("application/problem+json")
            );
            assert!(answers[1].text().contains("may have been processed"));
        }
    }
}

#[tokio::test]
async fn a_server_that_cannot_be_connected_to_costs_no_request() {
    let good = Backend::answering("ok").await;
    let proxy = TestProxy::over(&[dead_address(), good.addr]);
    let mut client = Http2Client::connect(proxy.addr()).await;
    for _ in 0..10 {
        assert_eq!(client.ask(request("POST", "/")).await.status, 200);
    }
    proxy.balancer.set_endpoints(Vec::new());
    assert_eq!(client.ask(request("GET", "/")).await.status, 503);
}

#[tokio::test]
async fn a_truncated_response_affects_only_its_own_stream() {
    let backend = Backend::start(|mut connection| async move {
        while let Some(request) = connection.request().await {
            if request.target == "/cut" {
                connection
                    .send("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nabc")
                    .await;
                return;
            }
            connection.answer("ok").await;
        }
    })
    .await;
    let proxy = TestProxy::over(&[backend.addr]);
    let mut client = Http2Client::connect(proxy.addr()).await;
    assert!(client.try_ask(request("GET", "/cut")).await.is_err());
    assert_eq!(client.ask(request("GET", "/")).await.text(), "ok");
}

#[tokio::test]
async fn a_client_that_cancels_its_request_frees_the_server() {
    let backend = Backend::start(|mut connection| async move {
        connection.request().await;
        connection.closed().await;
        connection.request().await;
    })
    .await;
    let proxy = TestProxy::over(&[backend.addr]);
    let mut client = Http2Client::connect(proxy.addr()).await;
    let given_up = client.sender.send_request(request("GET", "/"));
    let given_up = tokio::time::timeout(std::time::Duration::from_millis(200), given_up);
    assert!(given_up.await.is_err());
    let freed = crate::harness::eventually("it is no longer in flight", || {
        proxy.running.metrics().in_flight.value() == 0
    });
    soon("the end", freed).await;
}
