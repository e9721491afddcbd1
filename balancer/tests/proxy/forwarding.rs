//! Header forwarding in both directions.

use crate::harness::http2::{Http2Client, request};
use crate::harness::{Backend, TestProxy, eventually, get, with_body};

#[tokio::test]
async fn a_server_sees_the_client_and_host_but_no_hop_by_hop_headers() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::over(&[backend.addr]);
    let response = proxy
        .ask(
            "GET http://App.example/a?b=c HTTP/1.1\r\nHost: App.example\r\n\
             Connection: close, X-Secret, Host, X-Forwarded-For\r\nX-Secret: 1\r\n\
             Keep-Alive: 1\r\nTE: gzip\r\nUpgrade: websocket\r\nProxy-Connection: x\r\n\
             X-Forwarded-For: 192.0.2.1\r\nX-Forwarded-Proto: https\r\nVia: 1.0 front\r\n\
             Forwarded: for=192.0.2.1\r\nForwarded: for=\"open\r\n\
             X-Request-Id: client-7\r\n\
             traceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01\r\n\
             X-Kept: kept\r\n\r\n",
        )
        .await;
    assert_eq!(response.header("x-request-id"), Some("client-7"));
    let seen = &backend.received()[0];
    assert_eq!(seen.target, "/a?b=c");
    let expected = [
        ("host", Some("App.example")),
        ("x-kept", Some("kept")),
        ("x-forwarded-for", Some("127.0.0.1")),
        ("x-forwarded-proto", Some("http")),
        ("x-forwarded-host", Some("App.example")),
        (
            "forwarded",
            Some("for=127.0.0.1;host=\"App.example\";proto=http"),
        ),
        ("via", Some("1.0 front, 1.1 basic-agent-test")),
        ("x-request-id", Some("client-7")),
        ("x-secret", None),
        ("connection", None),
        ("keep-alive", None),
        ("te", None),
        ("upgrade", None),
        ("proxy-connection", None),
    ];
    for (name, value) in expected {
        assert_eq!(seen.header(name), value, "{name}");
    }
    let trace = seen.header("traceparent").unwrap();
    assert_eq!(
        trace,
        "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
    );
}

#[tokio::test]
async fn a_request_without_ids_is_given_some_and_the_client_learns_its_id() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::over(&[backend.addr]);
    let first = proxy
        .ask(&get("/"))
        .await
        .header("x-request-id")
        .unwrap()
        .to_owned();
    let second = proxy
        .ask(&get("/"))
        .await
        .header("x-request-id")
        .unwrap()
        .to_owned();
    assert_ne!(first, second);
    assert_eq!(first.len(), 32);
    let seen = backend.received();
    assert_eq!(seen[0].header("x-request-id"), Some(first.as_str()));
    assert_eq!(seen[1].header("traceparent"), None);
}

#[tokio::test]
async fn a_request_that_loops_is_refused() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::over(&[backend.addr]);
    let around = "GET / HTTP/1.1\r\nHost: a\r\nVia: 1.1 basic-agent-test, 1.1 other\r\n\r\n";
    assert_eq!(proxy.ask(around).await.status, 508);
    let other = "GET / HTTP/1.1\r\nHost: a\r\nVia: 1.1 basic-agent-other\r\n\r\n";
    assert_eq!(proxy.ask(other).await.status, 200);
    assert_eq!(backend.received().len(), 1);
}

#[tokio::test]
async fn a_proxy_that_is_its_own_server_notices_the_loop() {
    let proxy = TestProxy::over(&[]);
    proxy
        .balancer
        .set_endpoints(crate::harness::endpoints(&[proxy.addr()]));
    assert_eq!(proxy.ask(&get("/")).await.status, 508);
    eventually("the loop is counted", || {
        proxy.running.metrics().loops.value() == 1
    })
    .await;
}

#[tokio::test]
async fn a_response_loses_the_headers_of_its_hop_and_keeps_all_others() {
    let backend = Backend::sending(
        "HTTP/1.1 200 OK\r\nConnection: keep-alive, X-Hop\r\nX-Hop: 1\r\nKeep-Alive: timeout=5\r\n\
         Set-Cookie: a=1\r\nSet-Cookie: b=2\r\nDate: Thu, 01 Jan 1970 00:00:00 GMT\r\n\
         Content-Length: 2\r\n\r\nok",
    )
    .await;
    let proxy = TestProxy::over(&[backend.addr]);
    let response = proxy.ask(&get("/")).await;
    for name in ["connection", "x-hop", "keep-alive"] {
        assert_eq!(response.header(name), None, "{name}");
    }
    assert_eq!(response.head.all("set-cookie"), ["a=1", "b=2"]);
    assert_eq!(
        response.header("date"),
        Some("Thu, 01 Jan 1970 00:00:00 GMT")
    );
}

#[tokio::test]
async fn a_client_that_asks_to_close_is_closed() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::over(&[backend.addr]);
    let mut client = proxy.client().await;
    let response = client
        .ask("GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
        .await;
    assert_eq!(response.header("connection"), Some("close"));
    assert!(client.sees_end().await);
}

#[tokio::test]
async fn an_old_client_is_served_in_its_own_version() {
    let backend = Backend::sending(
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
    )
    .await;
    let proxy = TestProxy::over(&[backend.addr]);
    let response = proxy.ask("GET / HTTP/1.0\r\nHost: a\r\n\r\n").await;
    assert_eq!(response.head.first, "HTTP/1.0 200 OK");
    assert_eq!(response.header("transfer-encoding"), None);
    assert_eq!((response.text().as_str(), response.is_whole), ("ok", true));
    assert_eq!(
        backend.received()[0].header("via"),
        Some("1.0 basic-agent-test")
    );
}

#[tokio::test]
async fn a_request_without_a_host_gets_this_one() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::over(&[backend.addr]);
    // A typical health check request.
    let response = proxy.ask("OPTIONS / HTTP/1.0\r\n\r\n").await;
    assert_eq!(response.status, 200);
    assert_eq!(backend.received()[0].header("host"), Some("localhost"));
}

#[tokio::test]
async fn a_target_is_encoded_where_a_uri_could_not_have_it() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::over(&[backend.addr]);
    assert_eq!(proxy.ask(&get("/a/职?q=é%20b")).await.status, 200);
    let target = &backend.received()[0].target;
    assert_eq!(target, "/a/%E8%81%8C?q=%C3%A9%20b");
}

#[tokio::test]
async fn a_client_cannot_spoof_its_address() {
    let backend = Backend::answering("ok").await;
    let says = "GET / HTTP/1.1\r\nHost: a\r\nX-Real-IP: 10.9.8.7\r\n\r\n";
    for trusted in [Vec::new(), vec!["127.0.0.0/8".parse().unwrap()]] {
        let proxy = TestProxy::with(&[backend.addr], |config| config.trusted = trusted);
        assert_eq!(proxy.ask(says).await.status, 200);
    }
    let received = backend.received();
    let reported = received.iter().map(|request| request.header("x-real-ip"));
    assert!(reported.eq([Some("127.0.0.1"), Some("10.9.8.7")]));
}

#[tokio::test]
async fn a_target_in_a_legacy_encoding_keeps_its_bytes() {
    let backend = Backend::answering("ok").await;
    let proxy = TestProxy::over(&[backend.addr]);
    let mut client = proxy.client().await;
    client
        .send(b"GET /\xf1?q=\xc4\xe3 HTTP/1.1\r\nHost: a\r\n\r\n")
        .await;
    assert_eq!(client.response().await.status, 200);
    assert_eq!(backend.received()[0].target, "/%F1?q=%C4%E3");
}

#[tokio::test]
async fn a_response_may_set_hundreds_of_cookies() {
    let cookies = "Set-Cookie: a=\r\n".repeat(300);
    let backend = Backend::sending(format!("HTTP/1.1 204 OK\r\n{cookies}\r\n").leak()).await;
    let proxy = TestProxy::over(&[backend.addr]);
    assert_eq!(proxy.ask(&get("/")).await.head.all("set-cookie").len(), 300);
    let mut client = Http2Client::connect(proxy.addr()).await;
    let response = client.ask(request("GET", "/")).await;
    assert_eq!(response.headers.get_all("set-cookie").iter().count(), 300);
}

#[tokio::test]
async fn an_early_response_reaches_a_client_that_uploads_before_it_reads() {
    let backend = Backend::start(|mut connection| async move {
        connection
            .send("HTTP/1.1 401 No\r\nContent-Length: 0\r\n\r\n")
            .await;
        connection.closed().await;
    })
    .await;
    let proxy = TestProxy::over(&[backend.addr]);
    let upload = with_body("POST", "/", "", &"x".repeat(40 << 20));
    assert_eq!(proxy.ask(&upload).await.status, 401);
}
