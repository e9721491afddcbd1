//! Socket reads and writes with timeouts and disconnect detection.
//!
//! All of a connection's waits go through this module, so `timeouts.rs` applies to them. Failures
//! of the remote side are reported as [`Trouble`].

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};

use super::buffer::Buffer;
use super::recipient::Recipient;
use super::timeouts::{Interrupt, LOOK, Lane, Timers};
use super::transport::ReadHalf;
use crate::balancer::Picked;
use crate::retry::RetryBudget;

/// How long a client that sends nothing more is still answered, if nothing comes to be sent to it.
/// It may have closed one direction only, or be gone: that is told by the next byte sent to it, and until then the
/// kernel does not know either. Mostly it is gone, and others need its place at the endpoint: nginx, Envoy and, since
/// 3.3, HAProxy do not wait at all.
const HALF_CLOSED: Duration = Duration::from_secs(5);

/// Why bytes did not move.
#[derive(Debug, thiserror::Error)]
pub(super) enum Trouble {
    #[error("the transfer timed out")]
    Overdue,
    #[error("the proxy stopped")]
    Stopped,
    #[error("the client disconnected")]
    ClientLeft,
    /// Whoever waits goes elsewhere, and has paid for that.
    #[error("it stopped responding while other endpoints still respond")]
    Forsaken,
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<Interrupt> for Trouble {
    fn from(interrupt: Interrupt) -> Self {
        match interrupt {
            Interrupt::Overdue => Trouble::Overdue,
            Interrupt::Lifecycle => Trouble::Stopped,
        }
    }
}

/// Reads once into `buffer`: how many bytes, zero at the end.
pub(super) async fn read(
    timers: &Timers,
    lane: Lane,
    limit: Duration,
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut Buffer,
) -> Result<usize, Trouble> {
    let read = poll_fn(|cx| {
        let polled = buffer.poll_read(cx, stream);
        if polled.is_pending() {
            buffer.rest();
        }
        polled
    });
    Ok(timers.within(lane, limit, read).await??)
}

/// Writes all of `rest`, which is what has not been taken yet. `limit` is for each time that nothing is.
pub(super) async fn write(
    timers: &Timers,
    lane: Lane,
    limit: Duration,
    stream: &mut (impl AsyncWrite + Unpin),
    rest: &mut &[u8],
) -> Result<(), Trouble> {
    while !rest.is_empty() {
        let write = poll_fn(|cx| Pin::new(&mut *stream).poll_write(cx, rest));
        match timers.within(lane, limit, write).await?? {
            0 => return Err(io::Error::from(io::ErrorKind::WriteZero).into()),
            written => *rest = &rest[written..],
        }
    }
    Ok(())
}

/// How a request that waits for its answer leaves an endpoint that has been given up meanwhile: at the
/// expense of the budget for repeats. While that is spent, it waits on.
#[derive(Clone, Copy)]
pub(super) struct WayOut<'a> {
    pub(super) picked: &'a Picked,
    /// Whether a stalled app is reason enough to leave. Otherwise its node must have failed.
    pub(super) retry_stalled: bool,
    pub(super) budget: &'a RefCell<RetryBudget>,
}

/// Reads once from `endpoint`: how many bytes, zero at its end. `client` is who waits for it; where it
/// is given, its leaving ends the wait. So does the end of all hope, where there is a way out.
pub(super) async fn hear(
    timers: &Timers,
    limit: Duration,
    endpoint: &mut ReadHalf<'_>,
    client: Option<&mut impl Recipient>,
    way_out: Option<WayOut<'_>>,
    buffer: &mut Buffer,
) -> Result<usize, Trouble> {
    // Most answers come before it is worth giving back the buffer and looking after the client.
    let read_soon = poll_fn(|cx| buffer.poll_read(cx, endpoint));
    match timers
        .within(Lane::Response, limit.min(LOOK), read_soon)
        .await
    {
        Err(Interrupt::Overdue) if limit > LOOK => buffer.rest(),
        outcome => return Ok(outcome??),
    }
    match await_either(timers, limit - LOOK, endpoint, client, way_out).await? {
        Heard::Endpoint => read(timers, Lane::Response, limit, endpoint, buffer).await,
        Heard::LossOfClient => Err(Trouble::ClientLeft),
        Heard::LossOfHope => Err(Trouble::Forsaken),
        Heard::EndOfClient => {
            let limit = limit.min(HALF_CLOSED);
            match read(timers, Lane::Response, limit, endpoint, buffer).await {
                Err(Trouble::Overdue) => Err(Trouble::ClientLeft),
                outcome => outcome,
            }
        }
    }
}

/// Waits until the endpoint has something to read, the client is seen to leave, or there is no use in
/// waiting.
async fn await_either(
    timers: &Timers,
    limit: Duration,
    endpoint: &ReadHalf<'_>,
    mut client: Option<&mut impl Recipient>,
    way_out: Option<WayOut<'_>>,
) -> Result<Heard, Trouble> {
    let way_out = way_out.map(|way_out| (timers.watch(way_out.picked.prospect()), way_out));
    let either = poll_fn(|cx| {
        if let Poll::Ready(ready) = endpoint.poll_read_ready(cx) {
            return Poll::Ready(ready.map(|()| Heard::Endpoint));
        }
        if let Some(waiting) = &mut client {
            match waiting.poll_heard(cx) {
                Poll::Pending => {}
                // The next request, for which there is time later.
                Poll::Ready(Ok(1..)) => client = None,
                Poll::Ready(Ok(0)) => return Poll::Ready(Ok(Heard::EndOfClient)),
                Poll::Ready(Err(_)) => return Poll::Ready(Ok(Heard::LossOfClient)),
            }
        }
        if let Some((watch, way_out)) = &way_out
            && watch.is_lost()
            && (way_out.retry_stalled || way_out.picked.prospect().has_failed())
            && way_out.budget.borrow_mut().withdraw(timers.now())
        {
            return Poll::Ready(Ok(Heard::LossOfHope));
        }
        Poll::Pending
    });
    Ok(timers.within(Lane::Response, limit, either).await??)
}

/// Who was heard of while an endpoint was waited for.
enum Heard {
    Endpoint,
    /// The client sends nothing more.
    EndOfClient,
    /// The connection to it is broken.
    LossOfClient,
    /// The endpoint has been given up.
    LossOfHope,
}
