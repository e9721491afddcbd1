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

/// With what a handshake begins: the type of its record (RFC 8446, 5.1). No request does.
pub(super) const HANDSHAKE: u8 = 22;

/// How long a client may take to say that it closes, too.
const FAREWELL: Duration = Duration::from_secs(1);

/// Serves the client behind `stream` by `serve`, which gets a socket in its place, and whether HTTP/2 was
/// agreed on in the handshake (RFC 7301): then nothing else may come (RFC 9113, 3.2).
pub(super) async fn serve(
    worker: Rc<Worker>,
    stream: impl AsyncRead + AsyncWrite + Unpin,
    serve: impl AsyncFnOnce(TcpStream, bool) -> Ended,
) -> Ended {
    let nothing = Ended::default();
    let Some(tls) = &worker.config.tls else {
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
                // Whether it has broken must be known before its socket is seen to close.
                biased;
                ended = &mut served => break ended,
                () = &mut down, if !is_down => is_down = true,
                () = &mut up, if !is_up => is_up = true,
            }
        }
    };
    is_broken.set(ended.is_broken);
    if !is_down {
        // What was written last is still on its way.
        let _ = tokio::time::timeout(timeouts.body_idle, down).await;
    }
    if ended.is_broken {
        return ended;
    }
    // A socket that is closed with unread bytes sends a reset, which may overtake that.
    let mut nowhere = tokio::io::sink();
    let rest = tokio::io::copy(&mut from_client, &mut nowhere);
    let _ = tokio::time::timeout(FAREWELL, rest).await;
    ended
}
