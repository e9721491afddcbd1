//! Ambiguous requests never reach a server.

use basic_balancer::metrics::RefusalReason;

use crate::harness::{Backend, TestProxy, get};

/// Malformed or ambiguous requests, and the one right status to each.
const CASES: &[(&str, u16)] = &[
    ("GET / HTTP/1.1\r\n\r\n", 400),
    ("GET / HTTP/1.1\r\nHost: a\r\nHost: a\r\n\r\n", 400),
    ("GET / HTTP/1.1\r\nHost: a\r\nhost: b\r\n\r\n", 400),
    ("GET / HTTP/1.1\r\nHost: a b\r\n\r\n", 400),
    ("GET / HTTP/1.1\r\nHost: a@b\r\n\r\n", 400),
    ("GET / HTTP/1.1\r\nHost: a, b\r\n\r\n", 400),
    ("GET / HTTP/1.1\r\nHost:\r\n\r\n", 400),
    ("GET / HTTP/1.1\r\nHost : a\r\n\r\n", 400),
    ("GET http://b/ HTTP/1.1\r\nHost: a\r\n\r\n", 400),
    ("GET https://a/ HTTP/1.1\r\nHost: a\r\n\r\n", 400),
    ("GET a HTTP/1.1\r\nHost: a\r\n\r\n", 400),
    ("GET * HTTP/1.1\r\nHost: a\r\n\r\n", 400),
    ("GET / HTTP/1.1\nHost: a\n\n", 400),
    ("GET / HTTP/1.1\r\nHost: a\nX: b\r\n\r\n", 400),
    ("GET / HTTP/1.1\r\nHost: a\r\nX: b\r\n c\r\n\r\n", 400),
    ("GET / HTTP/1.1\r\nHost: a\r\nX: b\0c\r\n\r\n", 400),
    ("GET / HTTP/1.1\r\nHost: a\r\nX: b\rc\r\n\r\n", 400),
    ("GET / HTTP/1.1\r\nHost: a\r\n: b\r\n\r\n", 400),
    ("GET / HTTP/3.0\r\nHost: a\r\n\r\n", 505),
    ("GET / HTTP/1.2\r\nHost: a\r\n\r\n", 505),
    ("GET / http/1.1\r\nHost: a\r\n\r\n", 505),
    ("GET  / HTTP/1.1\r\nHost: a\r\n\r\n", 400),
    ("GET /a b HTTP/1.1\r\nHost: a\r\n\r\n", 400),
    ("GET / HTTP/1.1 \r\nHost: a\r\n\r\n", 400),
    ("GET /\t HTTP/1.1\r\nHost: a\r\n\r\n", 400),
    ("GET /a#b HTTP/1.1\r\nHost: a\r\n\r\n", 400),
    ("GET ftp://a/ HTTP/1.1\r\nHost: a\r\n\r\n", 400),
    ("GET http://u@a/ HTTP/1.1\r\nHost: a\r\n\r\n", 400),
    ("G(T / HTTP/1.1\r\nHost: a\r\n\r\n", 400),
    ("GET / HTTP/1.1\r\n Host: a\r\n\r\n", 400),
    ("GET / HTTP/1.1\r\nHost: a:b\r\n\r\n", 400),
    ("GET / HTTP/1.1\r\nHost: a:65536\r\n\r\n", 400),
    ("GET / HTTP/1.1\r\nHost: [::1\r\n\r\n", 400),
    ("GET / HTTP/1.1\r\nHost: a\r\nX(: b\r\n\r\n", 400),
    ("GET / HTTP/1.1\r\nHost: a\r\nX: \x7f\r\n\r\n", 400),
    ("GET /\r\n\r\n", 400),
    ("\u{16}\u{3}\u{1}\u{2}", 400),
    ("CONNECT a:80 HTTP/1.1\r\nHost: a:80\r\n\r\n", 501),
    (
        "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        400,
    ),
    (
        "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nContent-Length: 3\r\n\r\n0\r\n\r\n",
        400,
    ),
    (
        "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\nContent-Length: 3\r\n\r\nabc",
        400,
    ),
    (
        "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\nContent-Length: 4\r\n\r\nabcd",
        400,
    ),
    (
        "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 3, 3\r\n\r\nabc",
        400,
    ),
    (
        "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: +3\r\n\r\nabc",
        400,
    ),
    (
        "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 3 \t4\r\n\r\nabc",
        400,
    ),
    (
        "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 99999999999999999999\r\n\r\nabc",
        400,
    ),
    (
        "POST / HTTP/1.0\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        400,
    ),
    (
        "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n",
        501,
    ),
    (
        "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked, identity\r\n\r\n0\r\n\r\n",
        400,
    ),
    (
        "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: \"chunked\"\r\n\r\n0\r\n\r\n",
        400,
    ),
    (
        "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding: x\r\n\r\n0\r\n\r\n",
        400,
    ),
    (
        "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding : chunked\r\n\r\n0\r\n\r\n",
        400,
    ),
];

/// Bodies that break the chunked coding.
const CHUNKS: &[&str] = &[
    "zz\r\n",
    "0x3\r\nabc\r\n0\r\n\r\n",
    "3\nabc\r\n0\r\n\r\n",
    "3\r\nabcd\r\n0\r\n\r\n",
    "3\r\nabc\n0\r\n\r\n",
    "fffffffffffffffff\r\nabc",
    "3;a\nb\r\nabc\r\n0\r\n\r\n",
    "0\r\nX: y\nZ: w\r\n\r\n",
];

#[tokio::test]
async fn an_ambiguous_request_is_refused_and_reaches_no_server() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::over(&[backend.addr]);
    for (bytes, status) in CASES {
        let mut client = proxy.client().await;
        // The following bytes must not be parsed as a request either.
        client.send(format!("{bytes}{}", get("/smuggled"))).await;
        let response = client.response().await;
        assert_eq!(response.status, *status, "{bytes:?}: {}", response.text());
        assert_eq!(
            response.header("content-type"),
            Some("application/problem+json"),
            "{bytes:?}"
        );
        assert!(response.text().contains("\"detail\""), "{bytes:?}");
        assert!(client.sees_end().await, "{bytes:?}");
    }
    assert_eq!(backend.received().len(), 0);
    assert_eq!(proxy.running.metrics().refused.value(), CASES.len() as u64);
}

#[tokio::test]
async fn refusals_are_counted_by_reason() {
    use RefusalReason as R;
    let proxy = TestProxy::over(&[]);
    let long = format!("GET /{} HTTP/1.1\r\nHost: a\r\n\r\n", "a".repeat(20_000));
    let many = "X: y\r\n".repeat(100);
    let many = format!("GET / HTTP/1.1\r\nHost: a\r\n{many}\r\n");
    let chunks = "PUT / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\nx\r\n";
    let length = "PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: x\r\n\r\n";
    let connect = "CONNECT a:80 HTTP/1.1\r\nHost: a:80\r\n\r\n";
    let cases = [
        ("GET / HTTP/1.1\r\nHost : a\r\n\r\n", 400, R::Malformed),
        ("GET / HTTP/3.0\r\nHost: a\r\n\r\n", 505, R::Version),
        (connect, 501, R::Method),
        ("GET a HTTP/1.1\r\nHost: a\r\n\r\n", 400, R::Target),
        (long.as_str(), 414, R::UriTooLong),
        ("GET / HTTP/1.1\r\n\r\n", 400, R::Host),
        (many.as_str(), 431, R::HeaderTooLarge),
        (length, 400, R::Framing),
        (chunks, 400, R::Body),
    ];
    let refused = &proxy.running.metrics().refused;
    for (index, (request, status, reason)) in cases.into_iter().enumerate() {
        assert_eq!(proxy.ask(request).await.status, status, "{reason}");
        let counted = refused.by_reason();
        assert!(counted.contains(&(reason, 1)), "{reason}: {counted:?}");
        assert_eq!(refused.value(), index as u64 + 1, "{reason}");
    }
}

#[tokio::test]
async fn a_body_with_broken_chunks_is_never_received_whole() {
    for method in ["POST", "PUT"] {
        let backend = Backend::answering("ok").await;
        let proxy = TestProxy::over(&[backend.addr]);
        for chunks in CHUNKS {
            let mut client = proxy.client().await;
            let head =
                format!("{method} / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n");
            client
                .send(format!("{head}{chunks}{}", get("/smuggled")))
                .await;
            let response = client.response().await;
            assert_eq!(
                response.status,
                400,
                "{method} {chunks:?}: {}",
                response.text()
            );
            assert!(client.sees_end().await, "{chunks:?}");
        }
        assert_eq!(backend.received().len(), 0, "{method}");
    }
}

#[tokio::test]
async fn a_bad_request_behind_a_good_one_does_not_harm_the_good_one() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::over(&[backend.addr]);
    let mut client = proxy.client().await;
    client
        .send(get("/good") + "GET /bad HTTP/1.1\r\n\r\n")
        .await;
    assert_eq!(client.response().await.status, 200);
    assert_eq!(client.response().await.status, 400);
    assert!(client.sees_end().await);
}

#[tokio::test]
async fn requests_that_are_merely_unusual_are_served() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::over(&[backend.addr]);
    let unusual = [
        "\r\nGET / HTTP/1.1\r\nHost: a\r\n\r\n",
        "OPTIONS * HTTP/1.1\r\nHost: a\r\n\r\n",
        "GET http://a/x HTTP/1.1\r\nHost: A\r\n\r\n",
        "PROPFIND / HTTP/1.1\r\nHost: [::1]:80\r\n\r\n",
        "GET / HTTP/1.1\r\nHost: a_b.example\r\n\r\n",
        "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n",
        "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: CHUNKED\r\n\r\n0\r\n\r\n",
        "GET / HTTP/1.1\r\nHost: a\r\nX-Tab:\ta\tb \r\nX-Empty:\r\n\r\n",
    ];
    for request in unusual {
        assert_eq!(proxy.ask(request).await.status, 200, "{request:?}");
    }
    assert_eq!(backend.received()[1].target, "*");
}
