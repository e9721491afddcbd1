//! Multiplexes byte streams over one HTTP/2 connection between agents.
//!
//! Each stream is opened with CONNECT (RFC 9113, 8.5). It can only target the app, or a port in the node's own settings.
//!
//! A stalled stream does not block others, because the connection window covers all stream windows. Each stalled
//! stream uses up to [`WINDOW`] plus [`SEND_BUFFER_BYTES`] of data.
//!
//! h2 defends against hostile peers by closing a connection that has too many small frames or reset streams. Those
//! limits are off here. The peer is an authenticated agent, which only passes on what its clients do, so a few clients
//! could otherwise end the streams of all others. [`super::stream`] bounds the memory of small frames instead.

use basic_balancer::HttpVersion;
use bytes::Bytes;
use h2::{client, server};
use http::{HeaderValue, Method, Request, Uri};
use tokio::io::{AsyncRead, AsyncWrite};

use super::batching::Batching;

/// Maximum number of streams that the client opens on a connection.
pub(super) const STREAMS: u32 = 100;
/// Maximum number of streams that the server accepts. It is higher because a stream that the client
/// has closed may still be open at the server.
const STREAMS_ACCEPTED: u32 = 2 * STREAMS;
/// The flow-control window of a stream. It allows 5 MB/s at a round-trip time of 50 ms.
pub(super) const WINDOW: u32 = 256 * 1024;
/// The largest payload of a frame. With its header and TLS, it fits one 64 KiB TCP segment.
pub(super) const FRAME_BYTES_MAX: u32 = 63 * 1024;
/// The send buffer of a stream. It holds exactly one full frame, because extra space would produce
/// short frames.
const SEND_BUFFER_BYTES: usize = FRAME_BYTES_MAX as usize;
/// The size limit of a request's or response's headers, which only agents write.
const HEADER_BYTES_MAX: u32 = 4 * 1024;

/// The header that names the tunnelled protocol (RFC 7639), unless it is HTTP/1.1.
const ALPN: &str = "alpn";
/// A response header that is present if the app speaks TLS.
pub(super) const APP_TLS: &str = "app-tls";
/// A request header that accepts [`super::marks`], and a response header that announces them.
pub(super) const MARKS: &str = "marks";
/// Upgrade from 0.2.0: a node that has missed the change from `--public=proxy` to passthrough sends its visitors with this
/// request header. They must be refused, because the web server would take them for local clients.
pub(super) const ENTRANCE: &str = "entrance";
/// A request header that asks for a forwarded port in place of the app.
pub(super) const PORT: &str = "port";
/// With [`PORT`]: the address of the client, from which the peer connects if it passes that port through.
pub(super) const CLIENT: &str = "client";
/// The response header that explains why the app is unreachable.
pub(super) const REASON: &str = "reason";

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
        .max_send_buffer_size(SEND_BUFFER_BYTES)
        .max_header_list_size(HEADER_BYTES_MAX)
        .max_frame_size(FRAME_BYTES_MAX)
        .data_frame_budget(usize::MAX)
        .max_local_error_reset_streams(None)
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
        .max_concurrent_streams(STREAMS_ACCEPTED)
        .max_pending_accept_reset_streams(usize::MAX)
        .initial_window_size(WINDOW)
        .initial_connection_window_size(WINDOW * STREAMS_ACCEPTED)
        .max_send_buffer_size(SEND_BUFFER_BYTES)
        .max_header_list_size(HEADER_BYTES_MAX)
        .max_frame_size(FRAME_BYTES_MAX)
        .data_frame_budget(usize::MAX)
        .max_local_error_reset_streams(None)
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
