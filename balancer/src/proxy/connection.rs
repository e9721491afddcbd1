//! The lifecycle of one client connection.
//!
//! Serves an accepted socket and returns whether a request was aborted when it closed. Requests are
//! processed sequentially. Pipelined requests wait in the kernel or in the buffer behind the
//! current one. Errors end only this connection and are not propagated.

use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::time::Duration;

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use super::Lifecycle;
use super::acceptor::{Accepted, Permit};
use super::access_log::LogContext;
use super::buffer::Buffer;
use super::exchange::{After, Exchange};
use super::headers::{Client, Protocols};
use super::http2;
use super::problem::{Problem, RequestInfo};
use super::request::{ClientRequest, HeadDetector};
use super::secure;
use super::timeouts::{Interrupt, Lane, Timers};
use super::worker::{Open, Worker};
use crate::http1::HeadRefusal;
use crate::resources::{Claim, Share};

/// The limits on discarding input after the last response (lingering close).
const LINGER_BYTES_MAX: usize = 1024 * 1024;
const LINGER_TIME_MAX: Duration = Duration::from_secs(1);

/// How long the rest of an upload is discarded after an early response: in total, and without a byte arriving.
/// These are nginx's `lingering_time` and `lingering_timeout`.
const DISCARD_TIME_MAX: Duration = Duration::from_secs(30);
const DISCARD_IDLE_MAX: Duration = Duration::from_secs(5);

/// How a connection ended.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Ended {
    /// In-flight requests that were aborted because the proxy stopped.
    pub(super) cut: usize,
    /// The last response is incomplete, and the client must be able to tell.
    pub(super) is_broken: bool,
}

/// Why there is no next request.
enum NoRequest {
    /// The client closed the connection or timed out while idle, or the proxy is stopping.
    Ended,
    /// The client sent the HTTP/2 preface.
    Http2,
    /// The client started a TLS handshake.
    Tls,
    /// The request head is invalid.
    Refused(HeadRefusal),
    /// The request head timed out.
    Late,
}

/// Serves one connection, which counts as open until this returns.
///
/// The futures awaited here add to every connection's memory, even an idle one's.
pub(super) async fn serve(worker: Rc<Worker>, accepted: Accepted, open: Open) {
    let permit = accepted.permit;
    let protocols = Protocols {
        http_port: accepted.http_port,
        ..Protocols::default()
    };
    let address = accepted.peer.ip();
    let ended = serve_as(worker, accepted.stream, address, protocols, Some(&permit)).await;
    open.count_cut(ended.cut);
}

/// Serves the client at `address` over the protocols that `protocols` describes. `undecided` is the
/// permit of a connection that may yet begin TLS.
async fn serve_as(
    worker: Rc<Worker>,
    mut stream: TcpStream,
    address: IpAddr,
    protocols: Protocols,
    mut undecided: Option<&Permit>,
) -> Ended {
    let client = worker.hop.client(address, protocols);
    let timers = worker.sweep.timers();
    let mut buffer = worker.buffers.small();
    let mut notes = LogContext::default();
    let mut client_request = ClientRequest::default();
    let mut requests = 0;
    loop {
        let next = next_request(
            &worker,
            &timers,
            &mut stream,
            &client,
            &mut notes,
            &mut buffer,
            &mut client_request,
        );
        let next = next.await;
        if let Some(permit) = undecided.take() {
            permit.set_tls(matches!(next, Err(NoRequest::Tls)));
        }
        match next {
            Ok(()) => {}
            Err(NoRequest::Http2) => {
                // Boxed, so that this rarely used future does not enlarge every connection.
                return Box::pin(serve_http2(worker, stream, buffer, address, protocols)).await;
            }
            Err(NoRequest::Tls) if !protocols.is_secure && worker.tls().is_some() => {
                return serve_tls(worker, stream, buffer, address).await;
            }
            Err(why) => {
                let response_bytes = refuse(&worker, &client, buffer.bytes(), &why);
                drop(buffer);
                if let Some(response_bytes) = response_bytes {
                    respond_and_close(&worker, stream, response_bytes).await;
                }
                return Ended::default();
            }
        }
        requests += 1;
        let is_last = Some(requests) == worker.config.connection_requests_max;
        client_request.properties.closes |= is_last;
        let (from_client, to_client) = stream.split();
        let mut exchange = Exchange {
            worker: &worker,
            timers: &timers,
            from_client,
            to_client,
            notes: &notes,
            properties: &client_request.properties,
            payload: &mut client_request.payload,
            buffer: &mut buffer,
        };
        match exchange.run().await {
            After::Next => {}
            // If the client did not request the close, it may have pipelined another request.
            After::Close { lingers: false } if !is_last => return Ended::default(),
            After::Close { .. } => {
                if !client_request.payload.is_whole() {
                    discard_upload(&timers, &mut stream, worker.buffers.large()).await;
                }
                lingering_close(stream, worker.buffers.small()).await;
                return Ended::default();
            }
            After::Reset => {
                reset(&stream);
                let is_broken = true;
                return Ended { cut: 0, is_broken };
            }
            After::Cut => {
                reset(&stream);
                let is_broken = true;
                return Ended { cut: 1, is_broken };
            }
        }
    }
}

/// Reads the next request into `client_request`.
async fn next_request(
    worker: &Worker,
    timers: &Timers,
    stream: &mut TcpStream,
    client: &Client,
    notes: &mut LogContext,
    buffer: &mut Buffer,
    client_request: &mut ClientRequest,
) -> Result<(), NoRequest> {
    if buffer.is_empty() {
        await_bytes(worker, timers, stream, buffer).await?;
    }
    // Most heads arrive in one read and need no timer.
    let mut detector = HeadDetector::default();
    if parse_head(worker, client, notes, buffer, client_request, &mut detector)? {
        return Ok(());
    }
    let limit = worker.timeouts().client_head;
    let rest = async {
        let memory = Claim::memory(&*worker.resources);
        loop {
            if !memory.resize(buffer.capacity(), Share::InProgress) {
                return Err(NoRequest::Ended);
            }
            match poll_fn(|cx| buffer.poll_read(cx, stream)).await {
                Ok(1..) => {}
                Ok(0) | Err(_) => return Err(NoRequest::Ended),
            }
            if parse_head(worker, client, notes, buffer, client_request, &mut detector)? {
                return Ok(());
            }
        }
    };
    match timers
        .within(Lane::Request, limit, pin!(rest))
        .for_client(true)
        .await
    {
        Ok(found) => found,
        Err(Interrupt::Overdue) => Err(NoRequest::Late),
        Err(Interrupt::Lifecycle) => Err(NoRequest::Ended),
    }
}

/// Waits on an idle connection for the first bytes of a request.
async fn await_bytes(
    worker: &Worker,
    timers: &Timers,
    stream: &mut TcpStream,
    buffer: &mut Buffer,
) -> Result<(), NoRequest> {
    loop {
        let limit = match worker.sweep.lifecycle() {
            Lifecycle::Serving => worker.timeouts().client_idle,
            // A request that is already in transit still gets a response.
            Lifecycle::Draining => worker.config.drain_idle,
            Lifecycle::Stopped => return Err(NoRequest::Ended),
        };
        let read = poll_fn(|cx| {
            let polled = buffer.poll_read(cx, stream);
            if polled.is_pending() {
                buffer.rest();
            }
            polled
        });
        match timers.idle(limit, read).for_client(true).await {
            Ok(Ok(1..)) => return Ok(()),
            Ok(Ok(0) | Err(_)) | Err(Interrupt::Overdue) => return Err(NoRequest::Ended),
            Err(Interrupt::Lifecycle) => {}
        }
    }
}

/// Parses the request at the front of `buffer`. Returns whether its head is complete.
fn parse_head(
    worker: &Worker,
    client: &Client,
    notes: &mut LogContext,
    buffer: &mut Buffer,
    client_request: &mut ClientRequest,
    detector: &mut HeadDetector,
) -> Result<bool, NoRequest> {
    let is_first = notes.id.as_bytes().is_empty();
    if is_first && buffer.bytes().first() == Some(&secure::HANDSHAKE) {
        return Err(NoRequest::Tls);
    }
    if !detector.may_be_complete(buffer) {
        return Ok(false);
    }
    worker
        .take_request(client_request, buffer, client, notes)
        .map_err(|refusal| match refusal {
            HeadRefusal::Version if is_first && http2::is_preface(buffer.bytes()) => {
                NoRequest::Http2
            }
            refusal => NoRequest::Refused(refusal),
        })
}

/// Serves an HTTP/2 client. `buffer` holds the bytes already read.
async fn serve_http2(
    worker: Rc<Worker>,
    stream: TcpStream,
    buffer: Buffer,
    address: IpAddr,
    protocols: Protocols,
) -> Ended {
    let protocols = Protocols {
        is_http2: true,
        ..protocols
    };
    let client = worker.hop.client(address, protocols);
    let mut stream = with_first(stream, buffer);
    let ended = http2::serve(Rc::clone(&worker), client, &mut stream).await;
    if worker.sweep.lifecycle() != Lifecycle::Stopped {
        lingering_close(stream, worker.buffers.small()).await;
    }
    ended
}

/// Serves a TLS client. `buffer` holds the start of its handshake.
fn serve_tls(
    worker: Rc<Worker>,
    stream: TcpStream,
    buffer: Buffer,
    address: IpAddr,
) -> Pin<Box<dyn Future<Output = Ended>>> {
    Box::pin(async move {
        let protocols = Protocols {
            is_secure: true,
            ..Protocols::default()
        };
        let stream = with_first(stream, buffer);
        let within = async |near, has_chosen_http2| {
            let worker = Rc::clone(&worker);
            if has_chosen_http2 {
                let nothing = worker.buffers.small();
                serve_http2(worker, near, nothing, address, protocols).await
            } else {
                serve_as(worker, near, address, protocols, None).await
            }
        };
        secure::serve(Rc::clone(&worker), stream, within).await
    })
}

/// Prepends the bytes already read to the stream.
fn with_first(stream: TcpStream, buffer: Buffer) -> impl AsyncRead + AsyncWrite + Unpin {
    let first = io::Cursor::new(buffer.bytes().to_vec());
    let (reads, writes) = stream.into_split();
    tokio::io::join(first.chain(reads), writes)
}

/// The error response for a client that sent `seen` instead of a request, if one is needed.
fn refuse(worker: &Worker, client: &Client, seen: &[u8], why: &NoRequest) -> Option<Vec<u8>> {
    let refused = |refusal: HeadRefusal| {
        worker.metrics.refused.add_one(refusal.into());
        Problem::from(refusal)
    };
    let problem = match why {
        NoRequest::Ended | NoRequest::Http2 => return None,
        // A TLS client cannot read this response, but it helps anyone who inspects the traffic.
        NoRequest::Tls => refused(HeadRefusal::Malformed),
        NoRequest::Refused(refusal) => refused(*refusal),
        NoRequest::Late => {
            worker.metrics.heads_timed_out.add_one();
            Problem::head_timeout(worker.timeouts().client_head)
        }
    };
    let info = RequestInfo {
        is_http10: false,
        is_head: false,
        is_call: false,
        closes: true,
        request_id: None,
        page: None,
    };
    Some(worker.refuse(client, seen, &problem, &info))
}

/// Sends a final response and closes the connection.
async fn respond_and_close(worker: &Worker, mut stream: TcpStream, response_bytes: Vec<u8>) {
    // Ignore errors: the client is gone or is not reading.
    let _ = tokio::time::timeout(LINGER_TIME_MAX, stream.write_all(&response_bytes)).await;
    lingering_close(stream, worker.buffers.small()).await;
}

/// Discards the rest of an upload, because many clients read the response only after sending all of it.
async fn discard_upload(timers: &Timers, stream: &mut TcpStream, mut buffer: Buffer) {
    // If the client is gone, the first read fails too.
    let _ = stream.shutdown().await;
    let deadline = timers.now() + DISCARD_TIME_MAX;
    while timers.now() < deadline {
        let read = poll_fn(|cx| {
            let polled = buffer.poll_read(cx, stream);
            if polled.is_pending() {
                buffer.rest();
            }
            polled
        });
        match timers.idle(DISCARD_IDLE_MAX, read).await {
            Ok(Ok(length @ 1..)) => buffer.consume(length),
            _ => return,
        }
    }
}

/// Performs a lingering close, so that the last response is not lost.
///
/// Closing a socket with unread data sends a reset, which may discard the response. This shuts down
/// the write side first and then discards a bounded amount of input.
async fn lingering_close(mut stream: impl AsyncRead + AsyncWrite + Unpin, mut buffer: Buffer) {
    let drained = async {
        stream.shutdown().await?;
        let mut dropped = 0;
        while dropped < LINGER_BYTES_MAX {
            buffer.consume(buffer.len());
            match poll_fn(|cx| buffer.poll_read(cx, &mut stream)).await? {
                0 => break,
                read => dropped += read,
            }
        }
        io::Result::Ok(())
    };
    // The socket is closed regardless of the result.
    let _ = tokio::time::timeout(LINGER_TIME_MAX, drained).await;
}

/// Makes the socket send a reset when dropped, so that the client cannot mistake a partial response
/// for a complete one.
fn reset(stream: &TcpStream) {
    // If it fails the connection is gone already.
    let _ = SockRef::from(stream).set_linger(Some(Duration::ZERO));
}
