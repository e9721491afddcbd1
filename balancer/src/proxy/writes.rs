//! The waits that a [`WriteGate`] adds to a write: for admission, for a reachable writer, and for replication.

use std::cell::Cell;
use std::future::poll_fn;
use std::task::Poll;
use std::time::{Duration, Instant};

use super::problem::Failure;
use super::recipient::Recipient;
use super::timeouts::{Lane, Timers};
use crate::endpoint::EndpointId;
use crate::gate::{GateFuture, WriteGate, WritePermit};

/// Delay between two attempts of a pinned write.
const BACKOFF: Duration = Duration::from_millis(50);

/// Waits for the [`crate::ResponseGate`], and then for the write's permit. Returns whether replication finished.
pub(super) async fn replicated(
    timers: &Timers,
    held: Option<GateFuture<'_, Result<bool, String>>>,
    write: Option<&Write<'_>>,
    served_by: &EndpointId,
) -> Result<bool, Failure> {
    let mut is_replicated = true;
    if let Some(held) = held {
        let released = timers.within(Lane::Response, Duration::MAX, held).await?;
        is_replicated = released.map_err(Failure::Unacknowledged)?;
    }
    if let Some(write) = write {
        is_replicated &= write.replicated(served_by).await?;
    }
    Ok(is_replicated)
}

/// Waits before a request's next try, and fails if its client has left meanwhile.
pub(super) async fn back_off(
    timers: &Timers,
    client: Option<&mut impl Recipient>,
) -> Result<(), Failure> {
    let delay = Box::pin(tokio::time::sleep(BACKOFF));
    timers.within(Lane::Response, Duration::MAX, delay).await?;
    let Some(client) = client else {
        return Ok(());
    };
    match poll_fn(|cx| Poll::Ready(client.poll_peek(cx))).await {
        Poll::Ready(Ok(0)) => Err(Failure::HalfClosed),
        Poll::Ready(Err(_)) => Err(Failure::ClientLeft),
        Poll::Ready(Ok(_)) | Poll::Pending => Ok(()),
    }
}

/// One write, across all of its attempts.
pub(super) struct Write<'a> {
    gate: &'a dyn WriteGate,
    timers: &'a Timers,
    permit: Cell<Option<Box<dyn WritePermit>>>,
    /// When the writer was first found unreachable.
    unreachable_since: Cell<Option<Instant>>,
    was_sent: Cell<bool>,
    is_fenced: Cell<bool>,
}

impl<'a> Write<'a> {
    pub(super) fn new(gate: &'a dyn WriteGate, timers: &'a Timers) -> Self {
        Self {
            gate,
            timers,
            permit: Cell::new(None),
            unreachable_since: Cell::new(None),
            was_sent: Cell::new(false),
            is_fenced: Cell::new(false),
        }
    }

    /// Obtains the permit for the next attempt, and returns the endpoint that it is pinned to.
    pub(super) async fn admit(
        &self,
        time_left: Option<Duration>,
    ) -> Result<Option<EndpointId>, Failure> {
        // A handover waits for the previous permit.
        self.permit.set(None);
        let limit = time_left.unwrap_or(Duration::MAX);
        let admitted = self.timers.within(Lane::Response, limit, self.gate.admit());
        let permit = admitted
            .await?
            .map_err(|detail| self.conclude(Failure::NoWriter(detail)))?;
        self.is_fenced.set(permit.is_fenced());
        let writer = permit.writer().cloned();
        self.permit.set(Some(permit));
        Ok(writer)
    }

    /// Notes that the writer is unreachable, and returns whether to keep waiting for a failover.
    pub(super) fn awaits_failover(&self, now: Instant) -> bool {
        let since = self.unreachable_since.get().unwrap_or(now);
        self.unreachable_since.set(Some(since));
        now.saturating_duration_since(since) < self.gate.failover_timeout()
    }

    /// Releases the permit and delays the next attempt. Fails if the client has disconnected meanwhile.
    pub(super) async fn back_off(
        &self,
        client: Option<&mut impl Recipient>,
    ) -> Result<(), Failure> {
        self.permit.set(None);
        back_off(self.timers, client).await
    }

    /// Waits for replication and releases the permit. Returns whether replication finished.
    async fn replicated(&self, served_by: &EndpointId) -> Result<bool, Failure> {
        let Some(permit) = self.permit.take() else {
            return Ok(false);
        };
        let acknowledged = permit.acknowledged(served_by);
        let acknowledged = self
            .timers
            .within(Lane::Response, Duration::MAX, acknowledged);
        acknowledged.await?.map_err(Failure::Unacknowledged)
    }

    /// Notes that a failed attempt may have reached the app.
    pub(super) fn record_sent(&self) {
        self.was_sent.set(true);
    }

    /// The failure to report for the whole write, which tells whether it may have taken effect.
    pub(super) fn conclude(&self, failure: Failure) -> Failure {
        let detail = match failure {
            Failure::NoWriter(detail) => detail,
            Failure::Unanswered(_) | Failure::Overload if self.is_fenced.get() => {
                failure.to_string()
            }
            other => return other,
        };
        match self.was_sent.get() {
            true => Failure::Unacknowledged(detail),
            false => Failure::NoWriter(detail),
        }
    }
}
