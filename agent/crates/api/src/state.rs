//! The parts of [`Api`] that a handler can ask for with `State<T>`.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::FromRef;
use basic_agent_cluster::keys::Keys;
use basic_agent_cluster::maintenance::Maintenance;
use basic_agent_cluster::operations::{AuditLog, Operations, Strategies};
use basic_agent_cluster::servers::Registry;
use basic_agent_config::Config;
use basic_agent_delivery::sinks::Sinks;
use basic_agent_delivery::sync_tasks::SyncTasks;
use basic_agent_observe::events::Journal;
use basic_agent_observe::monitor::{Monitor, Sources};
use basic_balancer::Balancer;
use basic_directories::Directories;
use basic_membership::Cluster;
use basic_rows::Database;
use basic_sync::net::Handle;
use tokio::sync::{Semaphore, watch};

use super::{Api, Parts, Replicas};

/// The state of the data routes.
#[derive(Debug)]
pub(super) struct Documents {
    pub(super) replica: Handle,
    pub(super) replicas: Replicas,
    /// The cluster's name, which session tokens and backups carry.
    pub(super) cluster: String,
    pub(super) traces: Option<Arc<basic_agent_observe::traces::Traces>>,
}

/// Asks the agent to leave and stop.
pub(super) struct Shutdown {
    pub(super) stop: watch::Sender<bool>,
    pub(super) timeout: Duration,
}

macro_rules! substates {
    ($api:ident: $($state:ty = $value:expr;)*) => {$(
        impl FromRef<Api> for $state {
            fn from_ref($api: &Api) -> Self {
                $value
            }
        }
    )*};
}

substates! { api:
    Arc<Documents> = api.0.documents.clone();
    Arc<Semaphore> = api.transfers.clone();
    AuditLog = api.operations.audit().clone();
    Balancer = api.balancer.clone();
    Cluster = api.cluster.clone();
    Journal = api.events.journal().clone();
    Keys = api.keys.clone();
    Maintenance = Self::new(api.replica.clone(), AuditLog::from_ref(api), api.scrub.clone());
    Monitor = api.0.monitor.clone();
    Operations = api.operations.clone();
    Option<Database> = api.database().cloned();
    Option<Directories> = api.0.directories.clone();
    Option<Sinks> = api.0.features.sinks.clone();
    Registry = api.registry.clone();
    Shutdown = Self { stop: api.stop.clone(), timeout: api.0.monitor.sources().settings.borrow().shutdown_timeout() };
    Strategies = api.strategies.clone();
    SyncTasks = api.sync_tasks.clone();
}

impl Parts {
    /// A monitor of these parts, for features and [`Api::with_features`].
    pub fn monitor(
        &self,
        database: Option<Database>,
        settings: tokio::sync::watch::Receiver<Arc<Config>>,
    ) -> Monitor {
        Monitor::new(Sources {
            config: self.config.clone(),
            settings,
            cluster: self.cluster.clone(),
            replica: self.replica.clone(),
            balancer: self.balancer.clone(),
            proxy: self.proxy.clone(),
            app_health: self.app_health.clone(),
            peer_port: self.peer_port.clone(),
            events: self.events.clone(),
            records: self.records.clone(),
            strategies: self.strategies.clone(),
            clock: self.clock.clone(),
            scrub: self.scrub.clone(),
            registry: self.registry.clone(),
            sync_tasks: std::sync::Arc::new(self.sync_tasks.clone()),
            database,
            latch: self.operations.latch().clone(),
            proxy_address: self.proxy_address,
            began: self.began,
            watch_permits: Arc::new(Semaphore::new(self.config.api.watches_max.into())),
            requests_cut: Arc::default(),
        })
    }
}
