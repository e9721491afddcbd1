use std::net::SocketAddr;
use std::time::Duration;

use http_body_util::{BodyExt, Full};
use hyper::server::conn::http2 as server;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::timeout;

use super::*;
use crate::tunnel::relay::tests::https;

/// Responds with a summary of the request.
async fn echo(request: Request<Incoming>) -> Result<Response<Full<bytes::Bytes>>, !> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    let said = format!(
        "{} {} {:?} {}",
        head.method,
        head.uri,
        head.version,
        body.len()
    );
    let mut response = Response::new(Full::from(said));
    response
        .headers_mut()
        .insert("x-app", "here".parse().unwrap());
    Ok(response)
}

/// An HTTP/2-only app that serves `connections` connections in sequence.
async fn app(connections: usize) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        for _ in 0..connections {
            let (accepted, _) = listener.accept().await.unwrap();
            let builder = server::Builder::new(TokioExecutor::new());
            let serving = builder.serve_connection(TokioIo::new(accepted), service_fn(echo));
            // The app closes each connection after a fixed time.
            let _ = timeout(Duration::from_millis(500), serving).await;
        }
    });
    address
}

async fn read_until(stream: &mut Box<dyn Stream>, end: &str) -> String {
    let mut read = Vec::new();
    let reading = async {
        while !read.ends_with(end.as_bytes()) {
            assert_ne!(stream.read_buf(&mut read).await.unwrap(), 0);
        }
    };
    timeout(Duration::from_secs(20), reading).await.unwrap();
    String::from_utf8(read).unwrap()
}

#[tokio::test]
async fn http1_requests_reach_an_http2_only_app() {
    let target = target(app(1).await.into());
    let mut stream = target.connect(HttpVersion::Http1).await.unwrap();
    let plain = "GET /a?b=c HTTP/1.1\r\nhost: jobs.example\r\n\r\n";
    stream.write_all(plain.as_bytes()).await.unwrap();
    let said = "GET http://jobs.example/a?b=c HTTP/2.0 0";
    let response = read_until(&mut stream, said).await;
    assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
    assert!(response.contains("x-app: here\r\n"), "{response}");
    let in_chunks = "POST / HTTP/1.1\r\nhost: jobs.example\r\ntransfer-encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n";
    stream.write_all(in_chunks.as_bytes()).await.unwrap();
    read_until(&mut stream, "POST http://jobs.example/ HTTP/2.0 3").await;
    // The app closes its connection, and this one goes with it.
    let end = timeout(Duration::from_secs(20), stream.read(&mut [0])).await;
    assert_eq!(end.unwrap().unwrap(), 0);
}

#[tokio::test]
async fn a_client_that_stalls_loses_none_of_many_small_frames() {
    const FRAMES: usize = 30_000;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = target(listener.local_addr().unwrap().into());
    let mut stream = target.connect(HttpVersion::Http1).await.unwrap();
    stream
        .write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
        .await
        .unwrap();
    let (accepted, _) = listener.accept().await.unwrap();
    let mut connection = h2::server::handshake(accepted).await.unwrap();
    let (_, mut respond) = connection.accept().await.unwrap().unwrap();
    let mut body = respond.send_response(Response::new(()), false).unwrap();
    for left in (0..FRAMES).rev() {
        body.send_data("!".into(), left == 0).unwrap();
    }
    // The connection ends when all frames are sent.
    connection.graceful_shutdown();
    let end = timeout(Duration::from_secs(20), connection.accept()).await;
    assert!(end.unwrap().is_none());

    let response = read_until(&mut stream, "\r\n0\r\n\r\n").await;
    assert_eq!(response.matches('!').count(), FRAMES);
}

#[tokio::test]
async fn connecting_fails_if_the_app_refuses() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    drop(listener);
    let target = target(address.into());
    assert!(target.connect(HttpVersion::Http1).await.is_err());
}

#[tokio::test]
async fn posts_run_once_despite_goaway_and_refused_streams() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = target(listener.local_addr().unwrap().into());
    tokio::spawn(async move {
        let mut served = 0;
        for number in 0..100 {
            let (stream, _) = listener.accept().await.unwrap();
            stream.set_nodelay(true).unwrap();
            let mut connection = h2::server::handshake(stream).await.unwrap();
            let (request, mut respond) = connection.accept().await.unwrap().unwrap();
            connection.graceful_shutdown();
            tokio::spawn(async move {
                while let Some(Ok((_, mut late))) = connection.accept().await {
                    late.send_reset(Reason::REFUSED_STREAM);
                }
            });
            let mut body = request.into_body();
            assert_eq!(body.data().await.unwrap().unwrap(), "abc");
            if number % 3 == 0 {
                respond.send_reset(Reason::REFUSED_STREAM);
                continue;
            }
            served += 1;
            let head = Response::builder()
                .header("content-length", 4)
                .body(())
                .unwrap();
            let mut sending = respond.send_response(head, false).unwrap();
            sending
                .send_data(format!("#{served:03}").into(), true)
                .unwrap();
        }
    });
    let mut stream = target.connect(HttpVersion::Http1).await.unwrap();
    for number in 1..=20 {
        let post = b"POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 3\r\n\r\nabc";
        stream.write_all(post).await.unwrap();
        read_until(&mut stream, &format!("#{number:03}")).await;
    }
}

#[tokio::test]
async fn the_scheme_is_https_for_a_tls_app() {
    let mut stream = target(https(app(1).await))
        .connect(HttpVersion::Http1)
        .await
        .unwrap();
    stream
        .write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
        .await
        .unwrap();
    read_until(&mut stream, "GET https://a/ HTTP/2.0 0").await;
}
