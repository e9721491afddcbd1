//! Informational responses: early hints and protocol upgrades.

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::harness::{Backend, Client, TestProxy, eventually, get, soon};

const ASK: &str = "GET /chat HTTP/1.1\r\nHost: a\r\nConnection: keep-alive, Upgrade\r\n\
                   Upgrade: websocket\r\nSec-WebSocket-Key: x\r\n\r\n";

/// A server that switches protocols, and then sends back what it gets until that ends.
async fn echoing() -> Backend {
    Backend::start(|mut connection| async move {
        let Some(request) = connection.request().await else {
            return;
        };
        assert_eq!(request.header("connection"), Some("upgrade"));
        assert_eq!(request.header("upgrade"), Some("websocket"));
        let head = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                    Sec-WebSocket-Accept: y\r\n\r\nhello ";
        connection.send(head).await;
        let mut byte = [0];
        while let Ok(1) = connection.stream.read(&mut byte).await {
            connection.send(byte).await;
        }
        connection.send(" bye").await;
    })
    .await
}

/// Reads until the connection ends.
async fn rest(client: &mut Client) -> String {
    let mut rest = String::new();
    soon("the end", client.stream.read_to_string(&mut rest))
        .await
        .unwrap();
    rest
}

#[tokio::test]
async fn both_sides_speak_freely_after_a_switch_and_end_one_after_the_other() {
    let backend = echoing().await;
    let proxy = TestProxy::over(&[backend.addr]);
    let mut client = proxy.client().await;
    client.send(ASK).await;
    let response = client.response().await;
    assert_eq!(response.status, 101);
    assert_eq!(response.header("upgrade"), Some("websocket"));
    assert_eq!(response.header("connection"), Some("upgrade"));
    assert_eq!(response.header("sec-websocket-accept"), Some("y"));
    let sent = "any\0thing\r\n\r\n".repeat(20_000);
    let (mut reads, mut writes) = tokio::io::split(client.stream);
    let writing = async {
        writes.write_all(sent.as_bytes()).await.unwrap();
        writes.shutdown().await.unwrap();
    };
    let mut got = String::new();
    let (_, read) = soon("everything", async {
        tokio::join!(writing, reads.read_to_string(&mut got))
    })
    .await;
    read.unwrap();
    assert_eq!(got, format!("hello {sent} bye"));
    eventually("the connection is closed", || {
        proxy.running.metrics().connections.value() == 0
    })
    .await;
}

#[tokio::test]
async fn a_server_that_declines_an_upgrade_responds_normally() {
    let backend = Backend::answering("plain").await;
    let proxy = TestProxy::over(&[backend.addr]);
    let mut client = proxy.client().await;
    assert_eq!(client.ask(ASK).await.text(), "plain");
    assert_eq!(client.ask(&get("/")).await.text(), "plain");
}

#[tokio::test]
async fn a_tunnel_without_bytes_ends_in_its_time_and_with_the_proxy() {
    let backend = echoing().await;
    let proxy = TestProxy::with(&[backend.addr], |config| {
        config.timeouts.tunnel_idle = std::time::Duration::from_millis(300);
    });
    let mut client = proxy.client().await;
    client.send(ASK).await;
    assert_eq!(client.response().await.status, 101);
    assert_eq!(rest(&mut client).await, "hello ");

    let proxy = TestProxy::over(&[backend.addr]);
    let mut client = proxy.client().await;
    client.send(ASK).await;
    assert_eq!(client.response().await.status, 101);
    let stopped = proxy
        .running
        .shutdown(std::time::Duration::from_millis(100));
    assert_eq!(soon("shutdown", stopped).await.cut, 1);
}

#[tokio::test]
async fn hints_reach_the_client_before_the_response_and_old_clients_get_none() {
    let backend = Backend::sending(
        "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\n\r\n\
         HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok",
    )
    .await;
    let proxy = TestProxy::over(&[backend.addr]);
    let mut client = proxy.client().await;
    for _ in 0..2 {
        let hints = client.ask(&get("/")).await;
        assert_eq!(
            (hints.status, hints.header("link")),
            (103, Some("</a.css>"))
        );
        let response = client.response().await;
        assert_eq!((response.status, response.text().as_str()), (200, "ok"));
    }
    let old = proxy.ask("GET / HTTP/1.0\r\nHost: a\r\n\r\n").await;
    assert_eq!((old.status, old.text().as_str()), (200, "ok"));
}

#[tokio::test]
async fn a_protocol_switch_counts_as_a_response() {
    let backend = echoing().await;
    let proxy = TestProxy::over(&[backend.addr]);
    let mut clients = Vec::new();
    for _ in 0..10 {
        let mut client = proxy.client().await;
        client.send(ASK).await;
        assert_eq!(client.response().await.status, 101);
        clients.push(client);
    }
    let known = &proxy.balancer.snapshot(std::time::Instant::now())[0];
    assert_eq!((known.answered, known.in_flight), (10, 10));
}
