//! TLS termination, on the same address as plaintext HTTP.
//!
//! A connection whose first byte starts a handshake is wrapped in a socket that encrypts and
//! decrypts transparently, and is then served like any other. The handshake can fail. After a
//! truncated response the proxy sends no closure alert (RFC 8446, 6.1), so the client can detect
//! the truncation.

use std::cell::Cell;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsAcceptor;

use super::bridge;
use super::connection::Ended;
use super::worker::Worker;

/// The first byte of a TLS handshake: its record type (RFC 8446, 5.1). No HTTP request starts with it.
pub(super) const HANDSHAKE: u8 = 22;

/// How long to wait for the client to close its side.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Terminates TLS on `stream` and calls `serve` with a plaintext socket and whether ALPN selected
/// HTTP/2 (RFC 7301), in which case no other protocol may follow (RFC 9113, 3.2).
pub(super) async fn serve(
    worker: Rc<Worker>,
    stream: impl AsyncRead + AsyncWrite + Unpin,
    serve: impl AsyncFnOnce(TcpStream, bool) -> Ended,
) -> Ended {
    let nothing = Ended::default();
    let Some(tls) = worker.tls() else {
        return nothing;
    };
    let timeouts = &worker.timeouts();
    let shaking = TlsAcceptor::from(tls.current()).accept(stream);
    let stream = match tokio::time::timeout(timeouts.client_head, shaking).await {
        Ok(Ok(stream)) => stream,
        failed => {
            worker.metrics.handshakes_failed.add_one();
            let error = failed
                .err()
                .map(|_| io::Error::from(io::ErrorKind::TimedOut));
            tracing::debug!(?error, "TLS handshake with a client failed");
            return nothing;
        }
    };
    let has_chosen_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
    let Ok((near, far)) = bridge::pair() else {
        return nothing;
    };
    let (mut from_client, mut to_client) = tokio::io::split(stream);
    let (mut from_proxy, mut to_proxy) = UnixStream::into_split(far);
    let is_broken = Cell::new(false);
    let mut down = pin!(async {
        let _ = tokio::io::copy(&mut from_proxy, &mut to_client).await;
        if !is_broken.get() {
            let _ = to_client.shutdown().await;
        }
    });
    let mut is_down = false;
    let ended = {
        let mut served = pin!(serve(near, has_chosen_http2));
        let mut up = pin!(async {
            let _ = tokio::io::copy(&mut from_client, &mut to_proxy).await;
            let _ = to_proxy.shutdown().await;
        });
        let mut is_up = false;
        loop {
            tokio::select! {
                // Whether the response was aborted must be known before the socket's close is seen.
                biased;
                ended = &mut served => break ended,
                () = &mut down, if !is_down => is_down = true,
                () = &mut up, if !is_up => is_up = true,
            }
        }
    };
    is_broken.set(ended.is_broken);
    if !is_down {
        // The last bytes written are still being forwarded.
        let _ = tokio::time::timeout(timeouts.body_idle, down).await;
    }
    if ended.is_broken {
        return ended;
    }
    // Closing a socket with unread data sends a reset, which may discard those bytes.
    let mut nowhere = tokio::io::sink();
    let rest = tokio::io::copy(&mut from_client, &mut nowhere);
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, rest).await;
    ended
}
