//! Socket reads and writes with timeouts and disconnect detection.
//!
//! All of a connection's waits go through this module, so `timeouts.rs` applies to them. Failures
//! of the remote side are reported as [`TransferError`].

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};

use super::buffer::Buffer;
use super::recipient::Recipient;
use super::timeouts::{Interrupt, Lane, SWEEP_INTERVAL, Timers};
use super::transport::ReadHalf;
use crate::balancer::Picked;
use crate::retry::RetryBudget;

/// How long to wait for response data after the client has closed its write side. A half-close and
/// a disconnect look the same until the next write. Usually the client is gone, and other requests
/// need its slot at the endpoint; nginx, Envoy and HAProxy (since 3.3) do not wait at all.
const HALF_CLOSED: Duration = Duration::from_secs(5);

/// Why a read or write failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum TransferError {
    #[error("the transfer timed out")]
    Overdue,
    #[error("the proxy stopped")]
    Stopped,
    #[error("the client disconnected")]
    ClientLeft,
    /// The endpoint was abandoned for a retry, which has been charged to the budget.
    #[error("it stopped responding while other endpoints still respond")]
    Abandoned,
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<Interrupt> for TransferError {
    fn from(interrupt: Interrupt) -> Self {
        match interrupt {
            Interrupt::Overdue => TransferError::Overdue,
            Interrupt::Lifecycle => TransferError::Stopped,
        }
    }
}

/// Reads once into `buffer` and returns the byte count, zero at EOF.
pub(super) async fn read(
    timers: &Timers,
    lane: Lane,
    limit: Duration,
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut Buffer,
) -> Result<usize, TransferError> {
    let read = poll_fn(|cx| {
        let polled = buffer.poll_read(cx, stream);
        if polled.is_pending() {
            buffer.rest();
        }
        polled
    });
    Ok(timers.within(lane, limit, read).await??)
}

/// Writes all of `rest`, advancing it past the bytes written. `limit` is an idle timeout that
/// applies to each write.
pub(super) async fn write(
    timers: &Timers,
    lane: Lane,
    limit: Duration,
    stream: &mut (impl AsyncWrite + Unpin),
    rest: &mut &[u8],
) -> Result<(), TransferError> {
    while !rest.is_empty() {
        let write = poll_fn(|cx| Pin::new(&mut *stream).poll_write(cx, rest));
        match timers.within(lane, limit, write).await?? {
            0 => return Err(io::Error::from(io::ErrorKind::WriteZero).into()),
            written => *rest = &rest[written..],
        }
    }
    Ok(())
}

/// Lets a waiting request abandon an endpoint that is presumed lost, at the cost of one retry from
/// the budget. While the budget is exhausted, the request keeps waiting.
#[derive(Clone, Copy)]
pub(super) struct Failover<'a> {
    pub(super) picked: &'a Picked,
    /// Whether a stalled app is reason enough to leave. Otherwise its node must have failed.
    pub(super) retry_stalled: bool,
    pub(super) budget: &'a RefCell<RetryBudget>,
}

/// Reads once from `endpoint` and returns the byte count, zero at EOF. With `client`, a disconnect
/// ends the wait. With `failover`, so does the loss of the endpoint.
pub(super) async fn read_upstream(
    timers: &Timers,
    limit: Duration,
    endpoint: &mut ReadHalf<'_>,
    client: Option<&mut impl Recipient>,
    failover: Option<Failover<'_>>,
    buffer: &mut Buffer,
) -> Result<usize, TransferError> {
    // Most responses arrive before it is worth releasing the buffer and watching the client.
    let read_soon = poll_fn(|cx| buffer.poll_read(cx, endpoint));
    match timers
        .within(Lane::Response, limit.min(SWEEP_INTERVAL), read_soon)
        .await
    {
        Err(Interrupt::Overdue) if limit > SWEEP_INTERVAL => buffer.rest(),
        outcome => return Ok(outcome??),
    }
    match await_either(timers, limit - SWEEP_INTERVAL, endpoint, client, failover).await? {
        ReadEvent::Endpoint => read(timers, Lane::Response, limit, endpoint, buffer).await,
        ReadEvent::LossOfClient => Err(TransferError::ClientLeft),
        ReadEvent::Abandoned => Err(TransferError::Abandoned),
        ReadEvent::EndOfClient => {
            let limit = limit.min(HALF_CLOSED);
            match read(timers, Lane::Response, limit, endpoint, buffer).await {
                Err(TransferError::Overdue) => Err(TransferError::ClientLeft),
                outcome => outcome,
            }
        }
    }
}

/// Waits until the endpoint is readable, the client closes, or the endpoint is abandoned.
async fn await_either(
    timers: &Timers,
    limit: Duration,
    endpoint: &ReadHalf<'_>,
    mut client: Option<&mut impl Recipient>,
    failover: Option<Failover<'_>>,
) -> Result<ReadEvent, TransferError> {
    let failover =
        failover.map(|failover| (timers.watch(failover.picked.endpoint_watch()), failover));
    let either = poll_fn(|cx| {
        if let Poll::Ready(ready) = endpoint.poll_read_ready(cx) {
            return Poll::Ready(ready.map(|()| ReadEvent::Endpoint));
        }
        if let Some(waiting) = &mut client {
            match waiting.poll_peek(cx) {
                Poll::Pending => {}
                // A pipelined request, which is handled later.
                Poll::Ready(Ok(1..)) => client = None,
                Poll::Ready(Ok(0)) => return Poll::Ready(Ok(ReadEvent::EndOfClient)),
                Poll::Ready(Err(_)) => return Poll::Ready(Ok(ReadEvent::LossOfClient)),
            }
        }
        if let Some((watch, failover)) = &failover
            && watch.is_lost()
            && (failover.retry_stalled || failover.picked.endpoint_watch().has_failed())
            && failover.budget.borrow_mut().withdraw(timers.now())
        {
            return Poll::Ready(Ok(ReadEvent::Abandoned));
        }
        Poll::Pending
    });
    Ok(timers.within(Lane::Response, limit, either).await??)
}

/// The event that ended the wait for an endpoint.
enum ReadEvent {
    Endpoint,
    /// The client closed its write side.
    EndOfClient,
    /// The client's connection is broken.
    LossOfClient,
    /// The endpoint was abandoned.
    Abandoned,
}
