//! Refuses writes after a duplicate node id is detected, until an operator resolves it.
//!
//! A copied data directory or a reused id gives two processes the same write sequence numbers. When membership
//! detects the duplicate, a latch closes in both processes: writes are refused and reads continue. It stays closed
//! if the other process goes silent, because that does not determine which should keep the id. Once the other is
//! gone, `basic-agent revive ID` opens the latch. So does a restart, unless the duplicate is detected again.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::SystemTime;

use basic_membership::{Cluster, NodeId};
use basic_sync::net::Handle;
use parking_lot::Mutex;
use tracing::{error, info};

/// The name under which this latch blocks writes.
const HOLDER: &str = "two nodes with one id";

/// Another process has, or had, the id of this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TwoNodes {
    /// The id.
    pub id: NodeId,
    /// This process's address.
    pub own: SocketAddr,
    /// The other process's last known address.
    pub rival: SocketAddr,
    /// When this node detected the conflict.
    pub since: SystemTime,
}

/// Blocks writes after a duplicate node id is detected. Clones share the state.
#[derive(Debug, Clone)]
pub struct ConflictLatch {
    /// Locked while the latch is opened or closed, so that the latch and the replica always agree.
    closed: Arc<Mutex<Option<TwoNodes>>>,
    replica: Handle,
    cluster: Cluster,
}

impl fmt::Display for TwoNodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, own, rival, .. } = self;
        write!(
            f,
            "two nodes have the id {id}, one at {own} (this one) and one at {rival}, so neither accepts \
             writes; stop the duplicate, then run `basic-agent revive {id}` on the other"
        )
    }
}

impl ConflictLatch {
    /// Creates an open latch. It detects nothing until [`ConflictLatch::watch`] runs.
    pub fn new(cluster: Cluster, replica: Handle) -> Self {
        Self {
            closed: Arc::default(),
            replica,
            cluster,
        }
    }

    /// Closes the latch whenever another process with this node's id is detected. Runs until the
    /// agent stops.
    pub async fn watch(self, own: SocketAddr) {
        let mut conflicts = self.cluster.identity_conflict();
        loop {
            let rival = conflicts
                .borrow_and_update()
                .as_ref()
                .map(|conflict| conflict.address);
            if let Some(rival) = rival {
                self.close(own, rival);
            }
            if conflicts.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// The conflict, if writes are being refused because of one.
    pub fn closed(&self) -> Option<TwoNodes> {
        self.closed.lock().clone()
    }

    /// Opens the latch, and returns the conflict that had closed it, if any.
    ///
    /// # Errors
    /// The conflict, if the other process is still alive; the latch stays closed.
    pub fn open(&self) -> Result<Option<TwoNodes>, TwoNodes> {
        // A duplicate detected before the lock is taken is seen below. One detected later closes
        // the latch again once the lock is released.
        let mut closed = self.closed.lock();
        let Some(conflict) = closed.clone() else {
            return Ok(None);
        };
        if let Some(rival) = self.cluster.identity_conflict().borrow().as_ref() {
            return Err(TwoNodes {
                rival: rival.address,
                ..conflict
            });
        }
        *closed = None;
        self.replica.allow_writes(HOLDER);
        info!(node = %conflict.id, rival = %conflict.rival, "an operator chose this node to keep its id; it accepts writes again");
        Ok(Some(conflict))
    }

    pub(super) fn close(&self, own: SocketAddr, rival: SocketAddr) {
        let conflict = TwoNodes {
            id: self.cluster.identity().id.clone(),
            own,
            rival,
            since: SystemTime::now(),
        };
        let mut closed = self.closed.lock();
        match &mut *closed {
            Some(known) if known.rival == rival => return,
            Some(known) => known.rival = rival,
            None => *closed = Some(conflict.clone()),
        }
        self.replica.refuse_writes(HOLDER, &conflict.to_string());
        error!(node = %conflict.id, %own, %rival, "duplicate node id; this node refuses writes until an operator resolves the conflict");
    }

    /// Closes the latch as it was before [`ConflictLatch::open`], because the decision to open it was not recorded.
    pub(super) fn close_again(&self, conflict: TwoNodes) {
        let mut closed = self.closed.lock();
        // A duplicate detected in the meantime is more recent, so keep that one.
        let conflict = closed.get_or_insert(conflict);
        self.replica.refuse_writes(HOLDER, &conflict.to_string());
        error!(node = %conflict.id, rival = %conflict.rival, "cannot record the decision that this node keeps its id; it still refuses writes");
    }
}
