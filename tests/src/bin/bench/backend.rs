//! A minimal backend for the proxy benchmarks.
//!
//! It responds to every request with as many bytes as its path asks for, `/16384` for example, so
//! that the proxy is what is measured. It reads requests without a body only, which is all that the
//! load and the agents' health probes send.

use std::net::SocketAddr;

use anyhow::Context;
use bytes::{Buf, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// The response body size for a path that does not specify a valid one.
pub(crate) const BODY_BYTES: usize = 1 << 10;
/// No bench requests a larger body.
const BODY_BYTES_MAX: usize = 16 << 20;
/// No bench sends a longer request head. Exceeding it closes the connection.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// A request head that ends with these bytes closes the connection. The header is not recognized in
/// any other position.
pub(crate) const CLOSING: &[u8] = b"\r\nconnection: close\r\n\r\n";

/// A running server; dropping it closes it with all its connections.
pub(crate) struct Backend {
    _connections: JoinSet<()>,
}

impl Backend {
    pub(crate) async fn start(address: SocketAddr) -> anyhow::Result<Backend> {
        let listener = TcpListener::bind(address)
            .await
            .with_context(|| format!("a backend cannot listen on {address}"))?;
        let mut server = JoinSet::new();
        server.spawn(accept(listener));
        Ok(Backend {
            _connections: server,
        })
    }
}

async fn accept(listener: TcpListener) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            Ok((stream, _)) = listener.accept() => {
                connections.spawn(serve(stream));
            }
            Some(_) = connections.join_next() => {}
        }
    }
}

/// Serves requests until the connection closes or fails, or the client sends `connection: close`.
async fn serve(mut stream: TcpStream) {
    let _ = stream.set_nodelay(true);
    let mut buffer = BytesMut::with_capacity(4 << 10);
    // Cached, because the next request usually asks for the same size.
    let mut answer = Answer::default();
    loop {
        while let Some(end) = end_of_head(&buffer) {
            answer.become_one_of(body_bytes(&buffer));
            let is_last = buffer[..end].ends_with(CLOSING);
            buffer.advance(end);
            if stream.write_all(&answer.text).await.is_err() || is_last {
                return;
            }
        }
        match stream.read_buf(&mut buffer).await {
            Ok(1..) if buffer.len() <= HEAD_BYTES_MAX => {}
            _ => return,
        }
    }
}

/// A serialized response with typical headers.
#[derive(Default)]
struct Answer {
    text: Vec<u8>,
    body_bytes: usize,
}

impl Answer {
    fn become_one_of(&mut self, body_bytes: usize) {
        if self.body_bytes == body_bytes && !self.text.is_empty() {
            return;
        }
        let head = format!(
            "HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\ncontent-length: {body_bytes}\r\n\
             date: Thu, 01 Jan 1970 00:00:00 GMT\r\nserver: bench\r\n\r\n"
        );
        self.text = head.into_bytes();
        self.text.resize(self.text.len() + body_bytes, b'x');
        self.body_bytes = body_bytes;
    }
}

/// The response body size that a request asks for.
fn body_bytes(request: &[u8]) -> usize {
    let path = request.strip_prefix(b"GET /").unwrap_or_default();
    let number = path.split(|byte| *byte == b' ').next().unwrap_or_default();
    let number = std::str::from_utf8(number).ok();
    let asked = number.and_then(|number| number.parse().ok());
    asked
        .filter(|bytes| *bytes <= BODY_BYTES_MAX)
        .unwrap_or(BODY_BYTES)
}

/// The offset just past the first message head in `bytes`, if the head is complete.
pub(crate) fn end_of_head(bytes: &[u8]) -> Option<usize> {
    bytes
        .windows(4)
        .position(|window| window == b"\r\n\r\n")
        .map(|start| start + 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_selects_the_response_size() {
        for (request, bytes) in [
            ("GET /16384 HTTP/1.1\r\n\r\n", 16_384),
            ("GET /0 HTTP/1.1\r\n\r\n", 0),
            ("GET / HTTP/1.1\r\n\r\n", BODY_BYTES),
            ("GET /health HTTP/1.1\r\n\r\n", BODY_BYTES),
            ("GET /99999999999 HTTP/1.1\r\n\r\n", BODY_BYTES),
            ("HEAD /16384 HTTP/1.1\r\n\r\n", BODY_BYTES),
        ] {
            assert_eq!(body_bytes(request.as_bytes()), bytes, "{request}");
        }
    }
}
