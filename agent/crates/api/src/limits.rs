//! Separate limits for requests, watches and backup transfers.
//!
//! A watch holds its connection for hours, so under a shared limit watches would eventually starve requests. A
//! connection takes a request permit when it is accepted. When it becomes a watch, it exchanges that permit for one
//! from [`Watches`]; if none is free, the client is asked to retry. The connection closes when the watch ends,
//! because it no longer holds a permit.
//!
//! [`Connections`] issues permits to new connections, and [`WatchSlot`] upgrades them to watches. Only the acceptor ever
//! waits.

use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::problem::Problem;

/// Maximum concurrent backups and restores. Each uses a few megabytes of memory.
pub(super) const TRANSFERS_MAX: usize = 2;
/// Maximum concurrent request connections. Further clients wait in the kernel's backlog.
const REQUESTS_MAX: usize = 4096;

/// The permits for connections that are not watches.
pub(super) struct Connections(Arc<Semaphore>);

impl Connections {
    pub(super) fn new() -> Self {
        Self(Arc::new(Semaphore::new(REQUESTS_MAX)))
    }

    /// Waits for a permit.
    pub(super) async fn next(&self) -> ConnectionPermit {
        // Never closed.
        let permit = self.0.clone().acquire_owned().await.ok();
        ConnectionPermit(Arc::new(Mutex::new(permit)))
    }
}

/// The permit of a connection; an extension of each of its requests.
#[derive(Clone, Debug)]
pub(super) struct ConnectionPermit(Arc<Mutex<Option<OwnedSemaphorePermit>>>);

impl ConnectionPermit {
    /// Frees the permit for another connection.
    fn release(&self) {
        self.0.lock().take();
    }
}

/// The permits for watches.
#[derive(Clone, Debug)]
pub(super) struct Watches {
    permits: Arc<Semaphore>,
    max: usize,
}

impl Watches {
    pub(super) fn new(permits: Arc<Semaphore>) -> Self {
        let max = permits.available_permits();
        Self { permits, max }
    }
}

/// Lets a request upgrade its connection to a watch.
pub(super) struct WatchSlot {
    watches: Watches,
    permit: Option<ConnectionPermit>,
}

impl<S: Send + Sync> FromRequestParts<S> for WatchSlot {
    type Rejection = !;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, !> {
        Ok(Self {
            watches: parts
                .extensions
                .get()
                .cloned()
                .expect("set for every request"),
            permit: parts.extensions.get().cloned(),
        })
    }
}

/// Counts as one watch until it is dropped.
#[derive(Debug)]
pub(super) struct WatchPermit(#[expect(dead_code, reason = "held, not read")] OwnedSemaphorePermit);

impl WatchSlot {
    /// Upgrades the connection to a watch, or fails if the limit is reached.
    pub(super) fn acquire(self) -> Result<WatchPermit, Problem> {
        let Watches { permits, max } = self.watches;
        let permit = permits.try_acquire_owned().map_err(|_| {
            Problem::new(
                StatusCode::SERVICE_UNAVAILABLE,
                format!("limit of {max} watches reached on this node ([api] watches_max)"),
            )
            .with_code("too-many-watches")
            .with_next("watch on another node, or raise [api] watches_max")
        })?;
        if let Some(permit) = self.permit {
            permit.release();
        }
        Ok(WatchPermit(permit))
    }
}

/// Marks a watch's response so that the connection closes after it.
pub(super) fn close_after(mut response: Response) -> Response {
    let close = HeaderValue::from_static("close");
    response.headers_mut().insert(header::CONNECTION, close);
    response
}

/// Acquires one of the transfer permits.
pub(super) fn transfer(transfers: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit, Problem> {
    transfers.clone().try_acquire_owned().map_err(|_| {
        let detail =
            format!("{TRANSFERS_MAX} backups or restores are already running on this node");
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail)
            .with_code("too-many-transfers")
            .with_next("wait for one to finish, or use another node")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_watch_swaps_its_request_permit_for_a_watch_permit() {
        let permits = Connections::new();
        let watches = Watches::new(Arc::new(Semaphore::new(1)));
        let permit = permits.next().await;
        assert_eq!(permits.0.available_permits(), REQUESTS_MAX - 1);
        let slot = |permit: &ConnectionPermit| WatchSlot {
            watches: watches.clone(),
            permit: Some(permit.clone()),
        };
        let watching = slot(&permit).acquire().unwrap();
        assert_eq!(permits.0.available_permits(), REQUESTS_MAX);
        assert_eq!(watches.permits.available_permits(), 0);
        // A rejected connection keeps its request permit.
        let other = permits.next().await;
        assert!(slot(&other).acquire().is_err());
        assert_eq!(permits.0.available_permits(), REQUESTS_MAX - 1);
        drop(watching);
        assert_eq!(watches.permits.available_permits(), 1);
        slot(&other).acquire().unwrap();
    }
}
