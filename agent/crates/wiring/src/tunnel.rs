//! Multiplexes byte streams over one HTTP/2 connection between agents.
//!
//! Each stream is opened with CONNECT (RFC 9113, 8.5) and can only target the app. This module provides the HTTP/2
//! client and server, and [`Tunnel`] for reading and writing a stream. Half-close is supported. Dropping a stream
//! before both directions have closed resets it, which the peer sees as an error.
//!
//! A stalled stream does not block others, because the connection window covers all stream windows. Each stalled
//! stream uses up to [`WINDOW`] plus [`SENDING_MAX`] of memory. The exception is tiny frames: h2 bounds their overhead,
//! and closes a connection once about 50,000 of them are unread.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use basic_balancer::HttpVersion;
use bytes::{Buf, Bytes};
use h2::{Reason, RecvStream, SendStream, client, server};
use http::{HeaderValue, Method, Request, Uri};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::OwnedSemaphorePermit;

use super::batching::Batching;

/// Maximum number of streams that the client opens on a connection.
pub(super) const STREAMS: u32 = 100;
/// Maximum number of streams that the server accepts. It is higher because a stream that the client
/// has closed may still be open at the server.
const STREAMS_TAKEN: u32 = 2 * STREAMS;
/// The flow-control window of a stream. It allows 5 MB/s at a round-trip time of 50 ms.
const WINDOW: u32 = 256 * 1024;
/// The largest payload of a frame. With its header and TLS, it fits one 64 KiB TCP segment.
pub(super) const FRAME_BYTES_MAX: u32 = 63 * 1024;
/// The send buffer of a stream. It holds exactly one full frame, because extra space would produce
/// short frames.
const SENDING_MAX: usize = FRAME_BYTES_MAX as usize;
/// The size limit of a request's or response's headers, which only agents write.
const FIELDS_BYTES_MAX: u32 = 4 * 1024;

/// The header that names the tunnelled protocol (RFC 7639), unless it is HTTP/1.1.
const ALPN: &str = "alpn";

/// Performs the client handshake on a new connection. The returned future drives the connection
/// until it closes.
pub(super) async fn open(
    connection: impl AsyncRead + AsyncWrite + Unpin,
) -> Result<(client::SendRequest<Bytes>, impl Future<Output = ()>), h2::Error> {
    let handshake = client::Builder::new()
        .enable_push(false)
        .initial_max_send_streams(STREAMS as usize)
        .initial_window_size(WINDOW)
        .initial_connection_window_size(WINDOW * STREAMS)
        .max_send_buffer_size(SENDING_MAX)
        .max_header_list_size(FIELDS_BYTES_MAX)
        .max_frame_size(FRAME_BYTES_MAX)
        .handshake(Batching::new(connection));
    let (sender, connection) = handshake.await?;
    // Each stream receives the connection's error itself.
    Ok((sender, async { drop(connection.await) }))
}

/// Performs the server handshake.
pub(super) async fn accept<C: AsyncRead + AsyncWrite + Unpin>(
    connection: C,
) -> Result<server::Connection<Batching<C>, Bytes>, h2::Error> {
    server::Builder::new()
        .max_concurrent_streams(STREAMS_TAKEN)
        .initial_window_size(WINDOW)
        .initial_connection_window_size(WINDOW * STREAMS_TAKEN)
        .max_send_buffer_size(SENDING_MAX)
        .max_header_list_size(FIELDS_BYTES_MAX)
        .max_frame_size(FRAME_BYTES_MAX)
        .handshake(Batching::new(connection))
        .await
}

/// The request for a connection to the app that will carry this HTTP version.
pub(super) fn request(version: HttpVersion) -> Request<()> {
    let mut request = Request::new(());
    *request.method_mut() = Method::CONNECT;
    *request.uri_mut() = Uri::from_static("app");
    if version == HttpVersion::Http2 {
        let version = HeaderValue::from_static(version.alpn());
        request.headers_mut().insert(ALPN, version);
    }
    request
}

/// The HTTP version that the requested connection will carry.
pub(super) fn version_of<T>(request: &Request<T>) -> HttpVersion {
    let named = request.headers().get(ALPN);
    if named.is_some_and(|named| named == HttpVersion::Http2.alpn()) {
        HttpVersion::Http2
    } else {
        HttpVersion::Http1
    }
}

/// One stream.
pub(super) struct Tunnel {
    send: SendStream<Bytes>,
    receive: RecvStream,
    /// Bytes received but not yet read.
    unread: Bytes,
    has_ended: bool,
    /// Its slot in the connection's stream limit.
    _place: OwnedSemaphorePermit,
}

impl Tunnel {
    pub(super) fn new(
        send: SendStream<Bytes>,
        receive: RecvStream,
        place: OwnedSemaphorePermit,
    ) -> Self {
        Self {
            send,
            receive,
            unread: Bytes::new(),
            has_ended: false,
            _place: place,
        }
    }
}

impl AsyncRead for Tunnel {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.unread.is_empty() {
            match ready!(self.receive.poll_data(cx)) {
                Some(Ok(data)) => self.unread = data,
                Some(Err(error)) => return Poll::Ready(Err(broken(error))),
                None => return Poll::Ready(Ok(())),
            }
        }
        let length = buffer.remaining().min(self.unread.len());
        buffer.put_slice(&self.unread[..length]);
        self.unread.advance(length);
        let flow = self.receive.flow_control();
        Poll::Ready(flow.release_capacity(length).map_err(broken))
    }
}

impl AsyncWrite for Tunnel {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if bytes.is_empty() {
            return Poll::Ready(Ok(0));
        }
        self.send.reserve_capacity(bytes.len());
        // Loop, because capacity for other streams also wakes this one.
        while self.send.capacity() == 0 {
            match ready!(self.send.poll_capacity(cx)) {
                Some(Ok(_)) => {}
                Some(Err(error)) => return Poll::Ready(Err(broken(error))),
                None => return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
            }
        }
        let length = bytes.len().min(self.send.capacity());
        let data = Bytes::copy_from_slice(&bytes[..length]);
        let sent = self.send.send_data(data, false);
        Poll::Ready(sent.map(|()| length).map_err(broken))
    }

    /// The connection's task sends written data, so there is nothing to flush.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        if std::mem::replace(&mut self.has_ended, true) {
            return Poll::Ready(Ok(()));
        }
        let ended = self.send.send_data(Bytes::new(), true);
        Poll::Ready(ended.map_err(broken))
    }
}

fn broken(error: h2::Error) -> io::Error {
    match error.reason() {
        Some(Reason::CANCEL | Reason::NO_ERROR) => io::ErrorKind::ConnectionReset.into(),
        _ => io::Error::other(error),
    }
}
