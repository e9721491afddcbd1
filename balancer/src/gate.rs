//! The interfaces through which replication routes writes and holds responses.

use std::fmt::Debug;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Instant;

use crate::endpoint::EndpointId;

/// A future returned by a gate or a permit. It is polled on a proxy worker and may be dropped at any time.
pub type GateFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Holds the response to any request, whether or not there is a [`WriteGate`].
pub trait ResponseGate: Debug + Send + Sync {
    /// The bounded wait for the head of a response, or `None` to release it at once. The request was sent to
    /// `served_by` at `sent` or later. A [`WritePermit`] is asked afterwards.
    ///
    /// On `false` the response gets the header `Basic-Replication: pending`. An error becomes the `detail` of a 503
    /// response with the code `outcome-unknown`.
    ///
    /// It is called again before the last bytes of a body that did not arrive with its head. An error then aborts the
    /// response. It is not called while the connection has a [`ChangeFlag`] that is not raised.
    fn hold<'a>(
        &'a self,
        served_by: &'a EndpointId,
        sent: Instant,
        is_write: bool,
    ) -> Option<GateFuture<'a, Result<bool, String>>>;
}

/// Lets the server's end of a connection release responses, which saves the [`ResponseGate`] a round trip.
///
/// The connection raises it before it returns bytes that may follow a change that is not replicated. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct ChangeFlag(Arc<AtomicBool>);

impl ChangeFlag {
    /// Makes the proxy ask the gate before it releases the next head or end of a response.
    pub fn raise(&self) {
        self.0.store(true, Relaxed);
    }

    /// Lowers it, and returns whether it was raised.
    pub fn take(&self) -> bool {
        self.0.swap(false, Relaxed)
    }
}

/// Decides when and where a write may run. See [`crate::Access`] for which requests are writes.
pub trait WriteGate: Debug + Send + Sync {
    /// Admits one attempt of a write. It may wait, for example during a handover, but must bound that wait.
    ///
    /// An error becomes the `detail` of a 503 response with the code `not-sent`.
    fn admit(&self) -> GateFuture<'_, Result<Box<dyn WritePermit>, String>>;

    /// Whether every request passes the gate, as if it were a write.
    fn covers_reads(&self) -> bool {
        false
    }

    /// Why a request must not be sent to this writer yet. It then waits as it does for an unreachable one.
    fn delay(&self, writer: &EndpointId) -> Option<String> {
        let _ = writer;
        None
    }

    /// How long a request that was not sent waits for a reachable writer.
    fn failover_timeout(&self) -> std::time::Duration {
        std::time::Duration::from_secs(10)
    }
}

/// Permission for one attempt of a write.
///
/// The proxy drops it once [`WritePermit::replicated`] returns, the attempt fails or the client disconnects.
pub trait WritePermit: Send + Sync {
    /// The only endpoint that may receive the write, whatever its health. `None` balances as usual.
    fn writer(&self) -> Option<&EndpointId>;

    /// Waits, for a bounded time, until the commits of `served_by` are readable on every serving node.
    ///
    /// The response head is held meanwhile. On `false` it gets the header `Basic-Replication: pending`.
    fn replicated<'a>(&'a self, served_by: &'a EndpointId) -> GateFuture<'a, bool>;

    /// Like [`WritePermit::replicated`], which it calls by default, but may withhold the response.
    ///
    /// An error becomes the `detail` of a 503 response with the code `outcome-unknown`.
    fn acknowledged<'a>(
        &'a self,
        served_by: &'a EndpointId,
    ) -> GateFuture<'a, Result<bool, String>> {
        Box::pin(async move { Ok(self.replicated(served_by).await) })
    }

    /// Whether a writer that fails to respond also gives that 503, instead of a 502 or 504.
    fn is_fenced(&self) -> bool {
        false
    }
}
