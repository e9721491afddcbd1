//! The handle through which the API and features read this node's status, findings and metrics.

use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

use basic_agent_cluster::clock::ClockGuard;
use basic_agent_cluster::health::LocalHealth;
use basic_agent_cluster::instrumentation::{Monitored, TaskFigures};
use basic_agent_cluster::operations::{ConflictLatch, Strategies};
use basic_agent_cluster::records::Records;
use basic_agent_cluster::scrub::Scrub;
use basic_agent_cluster::servers::Registry;
use basic_agent_config::Config;
use basic_agent_types::finding::Finding;
use basic_balancer::Balancer;
use basic_balancer::metrics::ProxyMetrics;
use basic_membership::Cluster;
use basic_peer::Statistics;
use basic_rows::Database;
use basic_sync::net::Handle;
use tokio::sync::{Semaphore, watch};

use crate::events::Events;

/// The running parts that are observed.
#[derive(Debug)]
pub struct Sources {
    /// The settings at startup.
    pub config: Config,
    /// The current settings.
    pub settings: watch::Receiver<Arc<Config>>,
    pub cluster: Cluster,
    pub replica: Handle,
    pub database: Option<Database>,
    pub balancer: Balancer,
    pub proxy: Arc<ProxyMetrics>,
    pub proxy_address: SocketAddr,
    pub app_health: watch::Receiver<LocalHealth>,
    pub peer_port: Arc<Statistics>,
    pub events: Events,
    pub records: Records,
    pub latch: ConflictLatch,
    pub strategies: Strategies,
    pub clock: ClockGuard,
    pub scrub: Scrub,
    pub registry: Registry,
    pub sync_tasks: std::sync::Arc<dyn TaskFigures>,
    pub began: Instant,
    /// The API's `watches_max` permits for event streams.
    pub watch_permits: Arc<Semaphore>,
    /// Set when the shutdown timeout has aborted requests.
    pub requests_cut: Arc<AtomicBool>,
}

/// Reads the node's state on demand; nothing runs between calls. Clones share it.
#[derive(Clone, Debug)]
pub struct Monitor {
    sources: Arc<Sources>,
    /// Weak, because a feature may itself hold a monitor.
    features: Arc<OnceLock<Vec<Weak<dyn Monitored>>>>,
}

impl Monitor {
    /// A monitor of the core parts.
    pub fn new(sources: Sources) -> Self {
        Self {
            sources: Arc::new(sources),
            features: Arc::default(),
        }
    }

    /// Includes the findings and metrics of `features` for as long as they live. Only the first call has an effect.
    pub fn include(&self, features: &[Arc<dyn Monitored>]) {
        self.features
            .get_or_init(|| features.iter().map(Arc::downgrade).collect());
    }

    /// The observed parts.
    pub fn sources(&self) -> &Sources {
        &self.sources
    }

    /// Everything that needs attention, the most urgent first. Reads the disk.
    pub fn findings(&self) -> Vec<Finding> {
        self.status().findings
    }

    pub(crate) fn features(&self) -> impl Iterator<Item = Arc<dyn Monitored>> {
        self.features
            .get()
            .into_iter()
            .flatten()
            .filter_map(Weak::upgrade)
    }
}

impl Sources {
    pub(crate) fn watches(&self) -> usize {
        usize::from(self.config.api.watches_max) - self.watch_permits.available_permits()
    }
}
