//! Socket reads and writes with timeouts and disconnect detection.
//!
//! All of a connection's waits go through this module, so `timeouts.rs` applies to them. Failures
//! of the remote side are reported as [`TransferError`].

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};

use super::buffer::{Buffer, LARGE};
use super::recipient::Recipient;
use super::timeouts::{Interrupt, Lane, SWEEP_INTERVAL, Timers};
use super::transport::ReadHalf;
use crate::balancer::Picked;
use crate::resources::{Claim, ResourceBudget, Share};
use crate::retry::RetryBudget;

/// How long to wait for response data after the client has closed its write side. A half-close and
/// a disconnect look the same until the next write. Usually the client is gone, and other requests
/// need its slot at the endpoint; nginx, Envoy and HAProxy (since 3.3) do not wait at all.
const HALF_CLOSED: Duration = Duration::from_secs(5);

/// What a custom connector may buffer for a stream that is not read: its flow-control window.
pub(super) const CONNECTOR_BYTES: usize = 256 * 1024;

/// A read of fewer bytes shows that the sender is no longer ahead of the receiver.
const SHORT_READ: usize = 4 * 1024;

/// With more connections than this, a worker's requests hold no buffer while they wait for a response.
const CROWD: usize = 256;

/// The memory that piles up in one direction while its receiver does not read.
pub(super) struct Backlog<'a> {
    claim: Claim<&'a ResourceBudget>,
    /// What the sender's side may buffer, besides the proxy's own buffer.
    behind: Cell<usize>,
    is_to_client: bool,
}

impl<'a> Backlog<'a> {
    #[inline]
    pub(super) fn to_client(budget: &'a ResourceBudget) -> Self {
        Self {
            claim: Claim::memory(budget),
            behind: Cell::new(0),
            is_to_client: true,
        }
    }

    /// A relayed request also fills the connector's send buffer.
    pub(super) fn to_endpoint(budget: &'a ResourceBudget) -> Self {
        Self {
            claim: Claim::memory(budget),
            behind: Cell::new(LARGE),
            is_to_client: false,
        }
    }

    pub(super) fn set_behind(&self, bytes: usize) {
        self.behind.set(bytes);
    }

    /// Claims the memory regardless of the budget, for a wait that must not fail.
    pub(super) fn claim_anyway(&self) {
        self.claim.set(LARGE + self.behind.get());
    }

    /// Releases the claim once the receiver has caught up.
    pub(super) fn record_read(&self, bytes: usize) {
        if bytes < SHORT_READ {
            self.claim.set(0);
        }
    }

    #[cold]
    fn try_claim(&self) -> bool {
        self.claim
            .resize(LARGE + self.behind.get(), Share::InProgress)
    }
}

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
    #[error("the proxy's memory budget is used up")]
    Exhausted,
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

/// Like [`write()`], for a body. It fails if the receiver makes it wait and `backlog` does not fit the budget.
pub(super) async fn write_body(
    timers: &Timers,
    lane: Lane,
    limit: Duration,
    stream: &mut (impl AsyncWrite + Unpin),
    rest: &mut &[u8],
    backlog: &Backlog<'_>,
) -> Result<(), TransferError> {
    while !rest.is_empty() {
        let write = poll_fn(|cx| match Pin::new(&mut *stream).poll_write(cx, rest) {
            Poll::Ready(written) => Poll::Ready(written.map_err(TransferError::Io)),
            Poll::Pending if backlog.try_claim() => Poll::Pending,
            Poll::Pending => Poll::Ready(Err(TransferError::Exhausted)),
        });
        let write = timers.within(lane, limit, write);
        match write.for_client(backlog.is_to_client).await?? {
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
    let read_soon = poll_fn(|cx| {
        let polled = buffer.poll_read(cx, endpoint);
        if polled.is_pending() && timers.connections() > CROWD {
            buffer.rest();
        }
        polled
    });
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
