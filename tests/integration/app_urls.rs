//! Servers that do not use plain HTTP over TCP, or that other hosts cannot reach directly.

use std::fs;
use std::sync::Arc;

use basic_tests::harness::cluster::Cluster;
use basic_tests::harness::http::Client;
use basic_tests::harness::node::Node;
use basic_tests::harness::wait::wait_until;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncRead, AsyncWrite, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;

use crate::support::LIMIT;

/// Starts two nodes, and waits until node 2's server responds through both proxies. That server is
/// at `url`, and `more` is added to its settings.
async fn serves_everywhere(cluster: &Cluster, url: &str, more: &str) -> Vec<Node> {
    let second = cluster.node(2);
    let settings = fs::read_to_string(second.config_file()).unwrap();
    let by_address = format!("\"http://{}\"", second.app());
    assert!(settings.contains(&by_address));
    fs::write(
        second.config_file(),
        settings.replace(&by_address, &format!("\"{url}\"\n{more}")),
    )
    .unwrap();
    let nodes: Vec<Node> = cluster
        .layout()
        .iter()
        .map(|node| Node::start(cluster.binaries(), node).unwrap())
        .collect();
    let client = Client::default();
    for proxy in [1, 2] {
        let url = cluster.proxy(proxy, "/whoami");
        wait_until(format!("n2 to answer through {url}"), LIMIT, || async {
            let answer = client.get(&url).await.map_err(|error| error.to_string())?;
            match answer.header("basic-node") {
                Some("n2") if answer.status == 200 => Ok(()),
                other => Err(format!("{} of {other:?}", answer.status)),
            }
        })
        .await
        .unwrap();
    }
    let status = client.get(&cluster.api(2, "/v1/status")).await.unwrap();
    assert_eq!(status.json()["app"]["url"], url);
    nodes
}

/// A gRPC handler that echoes the message and adds a status trailer.
async fn echo(
    call: Request<Incoming>,
) -> Result<Response<impl hyper::body::Body<Data = Bytes, Error = !>>, !> {
    let body = call.into_body().collect().await.map(|body| body.to_bytes());
    let end = HeaderMap::from_iter([(
        "grpc-status".parse().unwrap(),
        HeaderValue::from_static("0"),
    )]);
    let body = Full::new(body.unwrap_or_default()).with_trailers(async { Some(Ok(end)) });
    Ok(Response::new(body))
}

/// Makes a gRPC call through a proxy. Returns the responding node and the gRPC status.
async fn call(cluster: &Cluster, proxy: u16, message: &'static [u8]) -> [Option<HeaderValue>; 2] {
    let stream = TcpStream::connect(cluster.node(proxy).proxy())
        .await
        .unwrap();
    let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
    let (mut sender, connection) = handshake.await.unwrap();
    tokio::spawn(connection);
    let call = Request::post("http://jobs.example/test.Echo/Unary")
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(Full::new(Bytes::from_static(message)))
        .unwrap();
    let (head, body) = sender.send_request(call).await.unwrap().into_parts();
    let body = body.collect().await.unwrap();
    let status = body
        .trailers()
        .and_then(|end| end.get("grpc-status").cloned());
    if status.is_some() {
        assert_eq!(body.to_bytes(), message);
    }
    [head.headers.get("basic-node").cloned(), status]
}

/// Forwards a connection to node 2's server.
async fn pass(mut accepted: impl AsyncRead + AsyncWrite + Unpin, cluster: &Cluster) {
    let server = TcpStream::connect(cluster.node(2).app()).await;
    if let Ok(mut server) = server {
        // Either side may close the connection at any time.
        let _ = copy_bidirectional(&mut accepted, &mut server).await;
    }
}

#[tokio::test]
async fn a_unix_socket_server_responds_through_every_proxy() {
    let cluster = Arc::new(Cluster::prepare("socket-file", 2).unwrap());
    cluster.layout().write().unwrap();
    let file = cluster.layout().directory().join("app.sock");
    let listener = UnixListener::bind(&file).unwrap();
    tokio::spawn({
        let cluster = Arc::clone(&cluster);
        async move {
            while let Ok((accepted, _)) = listener.accept().await {
                let cluster = Arc::clone(&cluster);
                tokio::spawn(async move { pass(accepted, &cluster).await });
            }
        }
    });
    let _nodes = serves_everywhere(&cluster, &format!("unix:{}", file.display()), "").await;
}

#[tokio::test]
async fn a_tls_server_responds_through_every_proxy() {
    let made = rcgen::generate_simple_self_signed(["jobs.example".to_owned()]).unwrap();
    let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
    let mut config = ServerConfig::builder_with_provider(basic_peer::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], key)
        .unwrap();
    config.alpn_protocols = vec![b"h2".into(), b"http/1.1".into()];
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let cluster = Arc::new(Cluster::prepare("encrypted-app", 2).unwrap());
    cluster.layout().write().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn({
        let cluster = Arc::clone(&cluster);
        async move {
            while let Ok((accepted, _)) = listener.accept().await {
                let (cluster, acceptor) = (Arc::clone(&cluster), acceptor.clone());
                tokio::spawn(async move {
                    let Ok(accepted) = acceptor.accept(accepted).await else {
                        return;
                    };
                    if accepted.get_ref().1.alpn_protocol() != Some(b"h2") {
                        return pass(accepted, &cluster).await;
                    }
                    let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
                    let served = server.serve_connection(TokioIo::new(accepted), service_fn(echo));
                    // The client may close the connection at any time.
                    let _ = served.await;
                });
            }
        }
    });
    let _nodes = serves_everywhere(&cluster, &format!("https://{address}"), "").await;
    for proxy in [1, 2] {
        wait_until(format!("a call of gRPC through {proxy}"), LIMIT, || async {
            match call(&cluster, proxy, b"\0\0\0\0\x01x").await {
                [Some(node), Some(status)] if node == "n2" && status == "0" => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await
        .unwrap();
    }
}

#[tokio::test]
async fn an_http2_only_server_responds_through_every_proxy() {
    let cluster = Cluster::prepare("http2-app", 2).unwrap();
    cluster.layout().write().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((accepted, _)) = listener.accept().await {
            let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            let accepted = TokioIo::new(accepted);
            tokio::spawn(server.serve_connection(accepted, service_fn(echo)));
        }
    });
    let _nodes = serves_everywhere(&cluster, &url, "http2 = true").await;
    let client = Client::default();
    for proxy in [1, 2] {
        let mut answered = 0;
        // Some requests are balanced to the other server.
        while answered < 3 {
            let said = format!("\"{answered} through {proxy}\"");
            let url = cluster.proxy(proxy, "/echo");
            let value = serde_json::from_str(&said).unwrap();
            let answer = client.post_json(&url, &value).await.unwrap();
            if answer.header("basic-node") == Some("n2") {
                assert_eq!(answer.text(), said);
                answered += 1;
            }
        }
    }
}
