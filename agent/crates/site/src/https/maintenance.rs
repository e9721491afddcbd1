//! The maintenance mode: a replicated record that makes every proxy respond with 503.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_cluster::records::{RecordError, Records, Table};
use basic_agent_cluster::rpc::Rpc;
use basic_agent_types::finding::{Finding, Kind};
use basic_agent_types::https::MaintenanceSet;
use basic_agent_types::millis;
use basic_balancer::ErrorPage;
use tokio::sync::watch;
use tracing::{info, warn};

use crate::https::CALL_TIMEOUT;

/// A restore leaves it alone, so that the site stays closed during one.
const TABLE: Table = Table::new("agent.state.maintenance");
/// Its value is the start of the maintenance in milliseconds since 1970, or null.
const KEY: &str = "since";
const AWAIT: &str = "maintenance.await.1";

/// Sets and follows the maintenance mode.
pub struct MaintenanceMode {
    records: Records,
    rpc: Rpc,
    page: ErrorPage,
    /// The value that this node's proxy follows.
    since: watch::Sender<Option<u64>>,
}

impl MaintenanceMode {
    /// Applies the stored mode to `page`. The caller spawns [`MaintenanceMode::follow`].
    pub fn open(records: Records, rpc: Rpc, page: ErrorPage) -> Arc<Self> {
        let (since, applied) = watch::channel(None);
        rpc.handle(AWAIT, move |is_on: bool| {
            let mut applied = applied.clone();
            async move {
                let reached = applied.wait_for(|since| since.is_some() == is_on).await;
                reached.map(drop).map_err(|error| error.to_string())
            }
        });
        let mode = Self {
            records,
            rpc,
            page,
            since,
        };
        mode.apply();
        Arc::new(mode)
    }

    /// Since when the mode is on, as this node follows it.
    pub fn since(&self) -> watch::Receiver<Option<u64>> {
        self.since.subscribe()
    }

    /// Applies each change. Never returns.
    pub async fn follow(self: Arc<Self>) {
        let mut changes = self.records.changes(TABLE);
        loop {
            self.apply();
            changes.changed().await;
        }
    }

    /// Changes the mode, and waits until the nodes have applied it.
    pub async fn set(&self, is_on: bool) -> Result<MaintenanceSet, RecordError> {
        let since = self.since.borrow().unwrap_or(millis(SystemTime::now()));
        // Null instead of a deletion, which would do nothing on a node that has missed the start.
        self.records
            .put(TABLE, KEY, &is_on.then_some(since))
            .await?;
        let responses = self.rpc.call_all::<()>(AWAIT, &is_on, CALL_TIMEOUT).await;
        let silent = responses
            .into_iter()
            .filter(|(_, response)| response.is_err());
        Ok(MaintenanceSet {
            enabled: is_on,
            unconfirmed: silent.map(|(node, _)| node.to_string()).collect(),
        })
    }

    fn apply(&self) {
        let since = match self.records.get::<Option<u64>>(TABLE, KEY) {
            Ok(since) => since.flatten(),
            Err(error) => return warn!(%error, "cannot read the maintenance mode"),
        };
        self.page.set_maintenance(since.is_some());
        if self.since.send_replace(since).is_some() != since.is_some() {
            info!(
                enabled = since.is_some(),
                "the maintenance mode has changed"
            );
        }
    }
}

impl Monitored for MaintenanceMode {
    fn findings(&self) -> Vec<Finding> {
        let finding = |since| {
            Finding::warning(Kind::MaintenanceMode, "the site is in maintenance mode")
                .subject("maintenance")
                .since(UNIX_EPOCH + Duration::from_millis(since))
                .cause("an operator has turned it on; `basic-agent audit` shows who and why")
                .evidence("the proxy responds to every request with 503")
                .next("`basic-agent maintenance off` ends it")
        };
        Vec::from_iter(self.since.borrow().map(finding))
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let help = "Whether the proxy is in maintenance mode.";
        encoder.flag("proxy_maintenance", help, self.page.is_in_maintenance())
    }
}

impl fmt::Debug for MaintenanceMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MaintenanceMode").finish_non_exhaustive()
    }
}
