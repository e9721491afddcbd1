//! A minimal gRPC client: one HTTP/2 connection that carries all calls, as in etcd's own client.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context;
use bytes::{BufMut, Bytes};
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::lines::Lines;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Channel {
    pub(super) address: SocketAddr,
    sender: SendRequest<Full<Bytes>>,
}

impl Channel {
    pub(super) async fn open(address: SocketAddr) -> anyhow::Result<Channel> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let (sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        // Its errors are reported by the calls.
        tokio::spawn(connection);
        Ok(Channel { address, sender })
    }

    /// Makes a unary call, and fails unless its status is OK.
    pub(super) async fn call(&self, path: &str, message: &impl Message) -> anyhow::Result<()> {
        let call = async {
            let (head, body) = self.send(path, message).await?.into_parts();
            let body = body.collect().await?;
            // An early error has its status in the head.
            let status = body.trailers().unwrap_or(&head.headers);
            let is_ok = status.get("grpc-status").is_some_and(|code| code == "0");
            anyhow::ensure!(is_ok, "{path} failed: {status:?}");
            Ok(())
        };
        timeout(RESPONSE_TIMEOUT, call)
            .await
            .context("no response in time")?
    }

    /// Makes a streaming call. Returns the first message and the stream of the others.
    pub(super) async fn stream(
        &self,
        path: &str,
        message: &impl Message,
    ) -> anyhow::Result<(Bytes, Lines)> {
        let call = async {
            let mut messages = Lines::grpc(self.send(path, message).await?.into_body());
            let first = messages.next().await?.context("the stream is empty")?;
            Ok((first, messages))
        };
        timeout(RESPONSE_TIMEOUT, call)
            .await
            .context("no response in time")?
    }

    async fn send(&self, path: &str, message: &impl Message) -> anyhow::Result<Response<Incoming>> {
        let length = message.encoded_len();
        let mut body = Vec::with_capacity(5 + length);
        body.put_u8(0); // Not compressed.
        body.put_u32(length.try_into()?);
        message.encode(&mut body)?;
        let request = Request::post(format!("http://{}{path}", self.address))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(Full::from(body))?;
        Ok(self.sender.clone().send_request(request).await?)
    }
}
