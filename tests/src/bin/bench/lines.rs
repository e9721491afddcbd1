//! Splits a streaming response into lines (our server-sent events) or gRPC messages (etcd's).

use std::io::BufRead;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context;
use bytes::{Buf, Bytes, BytesMut};
use http::{Method, Request};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::handshake;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The timeout for the response head.
const HEAD_MAX: Duration = Duration::from_secs(10);
/// No watch sends a longer line.
const LINE_BYTES_MAX: usize = 1 << 20;

/// The lines of a response body.
pub(crate) struct Lines {
    body: Incoming,
    buffer: BytesMut,
    is_grpc: bool,
}

impl Lines {
    /// Sends a request and waits for the response head. Fails unless the status is 200.
    pub(crate) async fn open(
        address: SocketAddr,
        method: Method,
        target: &str,
        body: String,
    ) -> anyhow::Result<Lines> {
        let request = Request::builder()
            .method(method)
            .uri(target)
            .header("host", address.to_string())
            .header("content-type", "application/json")
            .body(Full::new(Bytes::from(body)))?;
        let answer = timeout(HEAD_MAX, async {
            let stream = TcpStream::connect(address).await?;
            let (mut sender, connection) = handshake(TokioIo::new(stream)).await?;
            // The task exits when the connection closes. Its errors surface through the body.
            tokio::spawn(connection);
            anyhow::Ok(sender.send_request(request).await?)
        });
        let answer = answer
            .await
            .with_context(|| format!("no answer to {target}"))??;
        anyhow::ensure!(
            answer.status() == 200,
            "{target} was answered with {}",
            answer.status()
        );
        Ok(Lines {
            body: answer.into_body(),
            buffer: BytesMut::new(),
            is_grpc: false,
        })
    }

    /// Reads a gRPC response: each "line" is one message.
    pub(crate) fn grpc(body: Incoming) -> Lines {
        Lines {
            body,
            buffer: BytesMut::new(),
            is_grpc: true,
        }
    }

    /// The next line without its newline; `None` at the end of the response.
    pub(crate) async fn next(&mut self) -> anyhow::Result<Option<Bytes>> {
        if self.is_grpc {
            return self.next_message().await;
        }
        let mut searched = 0;
        loop {
            // `skip_until` is faster than a byte-by-byte loop.
            let end = searched + (&self.buffer[searched..]).skip_until(b'\n')?;
            if end > searched && self.buffer[end - 1] == b'\n' {
                let mut line = self.buffer.split_to(end);
                line.truncate(end - 1);
                return Ok(Some(line.freeze()));
            }
            searched = self.buffer.len();
            anyhow::ensure!(
                searched <= LINE_BYTES_MAX,
                "a line of more than {LINE_BYTES_MAX} bytes"
            );
            if !self.read().await? {
                return Ok(None);
            }
        }
    }

    async fn next_message(&mut self) -> anyhow::Result<Option<Bytes>> {
        loop {
            // A compression flag and the length precede each message.
            if let Some((&[_, length @ ..], rest)) = self.buffer.split_first_chunk::<5>() {
                let length = usize::try_from(u32::from_be_bytes(length))?;
                if rest.len() >= length {
                    self.buffer.advance(5);
                    return Ok(Some(self.buffer.split_to(length).freeze()));
                }
            }
            if !self.read().await? {
                return Ok(None);
            }
        }
    }

    /// Appends a frame to the buffer. Returns false at the end of the response.
    async fn read(&mut self) -> anyhow::Result<bool> {
        let Some(frame) = self.body.frame().await else {
            return Ok(false);
        };
        if let Ok(data) = frame?.into_data() {
            self.buffer.extend_from_slice(&data);
        }
        Ok(true)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::net::Ipv4Addr;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// Starts a server that sends one response, with its body written in these pieces.
    pub(crate) async fn answering(status: &'static str, pieces: Vec<String>) -> SocketAddr {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream
                .read_buf(&mut BytesMut::with_capacity(4096))
                .await
                .unwrap();
            let head = format!("HTTP/1.1 {status}\r\nconnection: close\r\n\r\n");
            stream.write_all(head.as_bytes()).await.unwrap();
            for piece in pieces {
                stream.write_all(piece.as_bytes()).await.unwrap();
                tokio::task::yield_now().await;
            }
        });
        address
    }

    async fn open(address: SocketAddr) -> anyhow::Result<Lines> {
        Lines::open(address, Method::GET, "/", String::new()).await
    }

    #[tokio::test]
    async fn lines_do_not_depend_on_chunk_boundaries() {
        let pieces = ["o", "ne\ntw", "o\n\nthr", "ee\nrest"].map(str::to_owned);
        let mut lines = open(answering("200 OK", pieces.to_vec()).await)
            .await
            .unwrap();
        for expected in ["one", "two", "", "three"] {
            assert_eq!(lines.next().await.unwrap().unwrap(), expected);
        }
        assert!(lines.next().await.unwrap().is_none());
    }

    #[tokio::test]
    async fn an_oversized_line_is_an_error() {
        let piece = "x".repeat(LINE_BYTES_MAX + 1);
        let mut lines = open(answering("200 OK", vec![piece]).await).await.unwrap();
        assert!(lines.next().await.is_err());
    }

    #[tokio::test]
    async fn a_status_other_than_200_is_an_error() {
        assert!(open(answering("410 Gone", Vec::new()).await).await.is_err());
    }
}
