//! The state of the sync tasks on this node.

use std::collections::BTreeMap;
use std::time::Instant;

use basic_agent_cluster::records::Records;
use basic_agent_config::{CollectionSettings, SyncConfig};
use basic_membership::{Cluster, NodeId};
use basic_sync::net::Handle;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::table::TaskTable;

/// State shared by the handle and the workers.
pub(super) struct Shared {
    pub(super) records: Records,
    pub(super) replica: Handle,
    pub(super) cluster: Cluster,
    pub(super) own: NodeId,
    pub(super) config: SyncConfig,
    pub(super) collections: BTreeMap<String, CollectionSettings>,
    pub(super) began: Instant,
    pub(super) table: Mutex<TaskTable>,
    /// Wakes the dispatcher when a task may be ready.
    pub(super) wake: Notify,
}

impl Shared {
    pub(super) fn table(&self) -> MutexGuard<'_, TaskTable> {
        self.table.lock()
    }
}
