//! TLS and plaintext clients on the same address.

use std::sync::Arc;

use basic_balancer::ServerTls;
use rcgen::{CertificateParams, KeyPair};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::{PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::{TlsConnector, rustls};

use crate::harness::{Backend, Response, TestProxy, eventually, get, soon, with_body};

/// A certificate for localhost with its rules, and clients that trust no other.
pub(crate) fn certificate() -> (ServerConfig, ClientConfig) {
    let key = KeyPair::generate().unwrap();
    let parameters = CertificateParams::new(["localhost".to_owned()]).unwrap();
    let certificate = parameters.self_signed(&key).unwrap().der().clone();
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    #[expect(deprecated, reason = "the agent uses ring too")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.clone()], key)
        .unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(certificate).unwrap();
    let client = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    (server, client)
}

async fn connect(proxy: &TestProxy, client: ClientConfig) -> std::io::Result<TlsStream<TcpStream>> {
    let stream = TcpStream::connect(proxy.addr()).await.unwrap();
    let name = ServerName::try_from("localhost").unwrap();
    let connector = TlsConnector::from(Arc::new(client));
    soon("a handshake", connector.connect(name, stream)).await
}

#[tokio::test]
async fn clients_with_and_without_tls_are_served_at_one_address() {
    let backend = Backend::answering("ok").await;
    let (server, client) = certificate();
    let tls = ServerTls::new(server);
    let proxy = TestProxy::with(&[backend.addr], |config| config.tls = Some(tls));
    let mut stream = connect(&proxy, client).await.unwrap();
    let large = "x".repeat(1 << 20);
    for request in [get("/"), with_body("POST", "/", "", &large), get("/")] {
        stream.write_all(request.as_bytes()).await.unwrap();
        let response = soon("an answer", Response::read(&mut stream, false)).await;
        assert_eq!(response.unwrap().text(), "ok");
    }
    assert_eq!(proxy.ask(&get("/")).await.status, 200);
    let received = backend.received();
    let schemes = received.iter().map(|r| r.header("x-forwarded-proto"));
    let schemes: Vec<_> = schemes.map(Option::unwrap).collect();
    assert_eq!(schemes, ["https", "https", "https", "http"]);
    assert_eq!(received[0].header("x-forwarded-for"), Some("127.0.0.1"));
    assert_eq!(received[1].body.len(), large.len());
    // The one in TLS counts once.
    let open = || proxy.running.metrics().connections.value();
    eventually("one connection", || open() == 1).await;
}

#[tokio::test]
async fn a_truncated_response_ends_without_close_notify() {
    let endings = [
        ("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nabc", false),
        (
            "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 3\r\n\r\nabc",
            true,
        ),
    ];
    for (answer, is_whole) in endings {
        let backend = Backend::start(move |mut connection| async move {
            connection.request().await;
            connection.send(answer).await;
        })
        .await;
        let (server, client) = certificate();
        let tls = ServerTls::new(server);
        let proxy = TestProxy::with(&[backend.addr], |config| config.tls = Some(tls));
        let mut stream = connect(&proxy, client).await.unwrap();
        let request = "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = Vec::new();
        let ended = soon("the end", stream.read_to_end(&mut answer)).await;
        assert_eq!(ended.is_ok(), is_whole, "{ended:?}");
        assert!(answer.ends_with(b"abc"));
    }
}

#[tokio::test]
async fn a_client_that_negotiated_http_2_gets_only_http_2() {
    let backend = Backend::answering("ok").await;
    let (server, mut client) = certificate();
    client.alpn_protocols = vec![b"h2".to_vec()];
    let tls = ServerTls::new(server);
    let proxy = TestProxy::with(&[backend.addr], |config| config.tls = Some(tls));
    let mut stream = connect(&proxy, client).await.unwrap();
    stream.write_all(get("/").as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    // However the connection ends.
    let _ = soon("the end", stream.read_to_end(&mut answer)).await;
    assert!(!answer.starts_with(b"HTTP/1"), "{answer:?}");
    assert!(backend.received().is_empty());
}

#[tokio::test]
async fn a_new_certificate_is_used_for_the_next_connection() {
    let backend = Backend::answering("ok").await;
    let ((server, client), (next_server, next_client)) = (certificate(), certificate());
    let tls = ServerTls::new(server);
    let shared = tls.clone();
    let proxy = TestProxy::with(&[backend.addr], |config| config.tls = Some(shared));
    let mut before = connect(&proxy, client.clone()).await.unwrap();
    assert!(connect(&proxy, next_client.clone()).await.is_err());
    tls.replace(next_server);
    assert!(connect(&proxy, next_client).await.is_ok());
    assert!(connect(&proxy, client).await.is_err());
    before.write_all(get("/").as_bytes()).await.unwrap();
    let response = soon("an answer", Response::read(&mut before, false)).await;
    assert_eq!(response.unwrap().status, 200);
}

#[tokio::test]
async fn without_a_certificate_a_handshake_is_refused_at_once() {
    let proxy = TestProxy::over(&[]);
    let (_, client) = certificate();
    assert!(connect(&proxy, client).await.is_err());
    assert_eq!(proxy.running.metrics().refused.value(), 1);
}
