//! HTTP/2 client connections.
//!
//! Serves a connection that starts with the HTTP/2 preface, over any transport, and returns how
//! many requests were aborted when it closed. hyper implements the protocol and enforces the limits
//! below. Each request (`request.rs`) is a task on the same worker, with shared state in
//! `session.rs`. Errors end only this connection and are not propagated.

mod call;
mod heads;
mod pool;
mod record;
mod relay;
mod request;
mod session;
mod stream;

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::{HttpService, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};

pub(super) use self::pool::Http2Pool;
use self::request::Reply;
use self::session::{Session, Tasks};
use super::Lifecycle;
use super::connection::Ended;
use super::headers::Client;
use super::timeouts::{Interrupt, Lane};
use super::worker::Worker;

/// The client connection preface (RFC 9113, 3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Maximum concurrent requests per connection.
const STREAMS_MAX: u32 = 100;

/// The flow-control windows per request and per connection. Stalled requests can block the others
/// on their connection once four of them have filled their windows.
const STREAM_WINDOW: u32 = 256 * 1024;
const CONNECTION_WINDOW: u32 = 1024 * 1024;

/// Bytes of one response that hyper buffers for sending.
const SEND_BUFFER: usize = 32 * 1024;

/// The keep-alive ping interval and timeout. Pings distinguish a client that is waiting for a slow
/// response from one that is gone.
const PING_INTERVAL: Duration = Duration::from_secs(30);
const PING_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a closing connection may stay open after its last request, to flush output and for the
/// client to confirm that no request is in transit.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether `bytes` matches the HTTP/2 preface, as far as it has arrived.
pub(super) fn is_preface(bytes: &[u8]) -> bool {
    let length = bytes.len().min(PREFACE.len());
    bytes[..length] == PREFACE[..length]
}

/// Serves one connection. `io` is left open when hyper finishes.
pub(super) async fn serve(
    worker: Rc<Worker>,
    client: Client,
    io: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> Ended {
    let Some(session) = Session::new(worker, client).map(Rc::new) else {
        return Ended::default();
    };
    let service = service_fn(|request| {
        session.add_request();
        request::serve_request(Rc::clone(&session), request)
    });
    let connection = builder(session.tasks.clone()).serve_connection(TokioIo::new(io), service);
    drive(&session, connection).await;
    // With the connection gone, the request tasks finish promptly.
    session.tasks.ended().await;
    let cut = session.cut.get();
    Ended {
        cut,
        is_broken: cut > 0,
    }
}

/// Drives the connection until it closes, times out or reaches its request limit, or the proxy stops.
async fn drive<I, S>(session: &Session, connection: http2::Connection<I, S, Tasks>)
where
    I: hyper::rt::Read + hyper::rt::Write + Unpin,
    S: HttpService<Incoming, ResBody = Reply, Error = io::Error, Future: 'static>,
{
    let sweep = &session.worker.sweep;
    let timers = sweep.timers();
    let mut connection = pin!(connection);
    let mut is_to_end = false;
    while sweep.lifecycle() != Lifecycle::Stopped {
        is_to_end |= sweep.lifecycle() != Lifecycle::Serving || session.is_used_up();
        if is_to_end {
            // Sends `GOAWAY`. Requests already in transit are still served.
            connection.as_mut().graceful_shutdown();
        }
        let limit = limit(session, is_to_end);
        let turn = poll_fn(|cx| {
            if connection.as_mut().poll(cx).is_ready() {
                return Poll::Ready(Wakeup::End);
            }
            if session.tasks.poll_ended(cx).is_pending() && session.take_moved() {
                timers.restart(Lane::Request);
            }
            if !is_to_end && session.is_used_up() {
                Poll::Ready(Wakeup::LastRequest)
            } else if self::limit(session, is_to_end) == limit {
                Poll::Pending
            } else {
                Poll::Ready(Wakeup::OtherLimit)
            }
        });
        match timers
            .idle(limit, turn)
            .for_client(!session.is_busy())
            .await
        {
            Ok(Wakeup::End) => return,
            Err(Interrupt::Overdue) if is_to_end => return,
            Err(Interrupt::Overdue) => is_to_end = true,
            Ok(Wakeup::LastRequest | Wakeup::OtherLimit) | Err(Interrupt::Lifecycle) => {}
        }
    }
}

/// Why the connection loop woke up.
enum Wakeup {
    End,
    /// The connection reached its request limit.
    LastRequest,
    /// The applicable idle timeout changed.
    OtherLimit,
}

/// The idle timeout for the connection's current state.
fn limit(session: &Session, is_parting: bool) -> Duration {
    let timeouts = &session.worker.timeouts();
    if session.is_busy() {
        // Each of its requests has timers of its own.
        timeouts.tunnel_idle
    } else if !session.tasks.is_empty() {
        timeouts.body_idle
    } else if is_parting {
        CLOSE_TIMEOUT
    } else {
        timeouts.client_idle
    }
}

fn builder(tasks: Tasks) -> http2::Builder<Tasks> {
    let mut builder = http2::Builder::new(tasks);
    builder
        .max_concurrent_streams(STREAMS_MAX)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_send_buf_size(SEND_BUFFER)
        .max_header_list_size(heads::HEAD_BYTES_MAX)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .timer(TokioTimer::new())
        .auto_date_header(false);
    builder
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_preface_is_recognised_by_as_much_of_it_as_is_there() {
        for end in 1..=PREFACE.len() {
            assert!(is_preface(&PREFACE[..end]), "{end}");
        }
        assert!(is_preface(&[PREFACE, b"\0\0\0"].concat()));
        assert!(!is_preface(b"PRI * HTTP/2.1"));
        assert!(!is_preface(b"GET / HTTP/2.0\r\n\r\n"));
    }
}
