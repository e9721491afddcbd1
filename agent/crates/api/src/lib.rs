//! The HTTP API, with one file of routes per subject.
//!
//! A handler extracts its arguments, makes one call and maps the result. Every error is a `problem::Problem`
//! (RFC 9457) with an actionable `detail`; the cause of a 500 goes only to the log. Before any handler runs, `guard`
//! rejects cross-site and DNS-rebinding requests, and `access` authorizes the request.

mod access;
pub mod alerts;
pub mod autopilot;
mod backup;
mod batch;
mod caller;
mod conditions;
mod dashboard;
mod data;
mod database;
mod databases;
pub mod deploy;
pub mod directories;
pub mod discovery;
mod events;
mod exported;
mod extract;
pub mod files;
mod guard;
pub mod handover;
mod history;
pub mod https;
pub mod jobs;
mod keys;
mod limits;
pub mod links;
mod listeners;
pub mod logs;
mod members;
pub mod migration;
pub mod nodes;
mod openapi;
mod operations;
pub mod pause;
mod problem;
mod proxy;
pub mod public;
mod redis;
mod replicas;
pub mod restores;
pub mod series;
mod server;
mod servers;
mod sessions;
pub mod settings;
pub mod sinks;
mod state;
mod status;
mod sync_tasks;
mod verify;
mod watch;
mod write_timeout;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use axum::Router;
use basic_agent_cluster::health::LocalHealth;
use basic_agent_observe::monitor::Monitor;
use basic_balancer::Balancer;
use basic_balancer::metrics::ProxyMetrics;
use basic_membership::Cluster;
use basic_rows::Database;
use basic_sync::net::Handle;
use futures_util::future::{OptionFuture, join};
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

use basic_agent_cluster::clock::ClockGuard;
use basic_agent_cluster::keys::Keys;
use basic_agent_cluster::operations::{Operations, Strategies};
use basic_agent_cluster::records::Records;
use basic_agent_cluster::scrub::Scrub;
use basic_agent_cluster::servers::Registry;
use basic_agent_cluster::stores::databases::Databases;
use basic_agent_cluster::stores::redis::RedisNode;
use basic_agent_config::Config;
use basic_agent_config::client_certificate::ClientCertificate;
use basic_agent_delivery::sync_tasks::SyncTasks;
use basic_agent_observe::events::Events;
use basic_directories::Directories;
use basic_peer::Statistics;

pub use access::LocalAccess;
pub use listeners::Listeners;
pub use replicas::Replicas;

/// The parts of the agent that the handlers use.
#[derive(Debug)]
pub struct Parts {
    /// The settings.
    pub config: Config,
    /// The membership.
    pub cluster: Cluster,
    /// The document store.
    pub replica: Handle,
    /// The other nodes' document stores.
    pub replicas: Replicas,
    /// The balancer and its endpoints.
    pub balancer: Balancer,
    /// The proxy's counters.
    pub proxy: Arc<ProxyMetrics>,
    /// Where the proxy listens.
    pub proxy_address: SocketAddr,
    /// The result of the app's health probe.
    pub app_health: tokio::sync::watch::Receiver<LocalHealth>,
    /// The peer port's counters.
    pub peer_port: Arc<Statistics>,
    /// The event journal and hooks.
    pub events: Events,
    /// The keys of the cluster.
    pub keys: Keys,
    /// The agents' own records.
    pub records: Records,
    /// Operator decisions about nodes.
    pub operations: Operations,
    /// The load-balancing overrides.
    pub strategies: Strategies,
    /// Refuses writes while this node's clock is ahead.
    pub clock: ClockGuard,
    /// The result of the last scrub.
    pub scrub: Scrub,
    /// The servers without an agent.
    pub registry: Registry,
    /// The sync tasks.
    pub sync_tasks: SyncTasks,
    /// Asks the agent to leave and stop.
    pub stop: tokio::sync::watch::Sender<bool>,
    /// When the agent started.
    pub began: Instant,
    /// Limits concurrent backups and restores.
    pub transfers: Arc<Semaphore>,
}

/// Creates the semaphore that limits concurrent backups and restores.
pub fn transfers() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(limits::TRANSFERS_MAX))
}

/// The state of the API. Clones share it.
#[derive(Clone, Debug)]
pub struct Api(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    parts: Parts,
    watches: limits::Watches,
    access: Arc<access::Access>,
    monitor: Monitor,
    documents: Arc<state::Documents>,
    features: Features,
    directories: Option<Directories>,
    redis: RedisNode,
    databases: Databases,
}

/// What features add to the API.
#[derive(Default)]
pub struct Features {
    /// The replicated database.
    pub database: Option<Database>,
    /// The sinks, which share the routes of sync tasks.
    pub sinks: Option<basic_agent_delivery::sinks::Sinks>,
    /// The tracer, if traces are exported.
    pub traces: Option<Arc<basic_agent_observe::traces::Traces>>,
    /// Sources of findings and metrics.
    pub monitored: Vec<Arc<dyn basic_agent_cluster::instrumentation::Monitored>>,
    /// Routes that carry their own state.
    pub routes: Vec<utoipa_axum::router::OpenApiRouter>,
}

impl std::fmt::Debug for Features {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Features").finish_non_exhaustive()
    }
}

impl Api {
    /// Creates the API. Its backups include `directories`, `redis` and `databases` besides the database of `features`.
    pub fn new(
        parts: Parts,
        monitor: Monitor,
        mut features: Features,
        directories: Option<Directories>,
        redis: RedisNode,
        databases: Databases,
        local: Arc<LocalAccess>,
    ) -> Self {
        let access = Arc::new(access::Access::new(&parts, local));
        features.monitored.push(access.clone());
        features.routes.push(access::routes(access.clone()));
        monitor.include(&features.monitored);
        let documents = Arc::new(state::Documents {
            traces: features.traces.clone(),
            replica: parts.replica.clone(),
            replicas: parts.replicas.clone(),
            cluster: parts.config.node.cluster.to_string(),
        });
        let watches = limits::Watches::new(monitor.sources().watch_permits.clone());
        Self(Arc::new(Shared {
            parts,
            watches,
            access,
            monitor,
            documents,
            features,
            directories,
            redis,
            databases,
        }))
    }

    /// Set when the shutdown timeout has cut off requests.
    pub fn requests_cut(&self) -> &Arc<AtomicBool> {
        &self.0.monitor.sources().requests_cut
    }

    fn database(&self) -> Option<&Database> {
        self.0.features.database.as_ref()
    }

    fn watches(&self) -> &limits::Watches {
        &self.0.watches
    }
}

impl std::ops::Deref for Api {
    type Target = Parts;

    fn deref(&self) -> &Parts {
        &self.0.parts
    }
}

/// Serves the API until `closed` becomes true.
pub async fn serve(
    listener: TcpListener,
    Listeners { tls, probes }: Listeners,
    api: Api,
    closed: tokio::sync::watch::Receiver<bool>,
) {
    let serve = |listener, routes, checks, tls| {
        let server = server::Server {
            routes: TowerToHyperService::new(routes),
            checks,
            tls,
            watches: api.watches().clone(),
        };
        server::serve(listener, server, closed.clone())
    };
    let guard = guard::Guard {
        local_only: api.config.api.listen.ip().is_loopback(),
        hosts: api.config.access.hosts.clone(),
    };
    let checks = Some((guard, api.0.access.clone()));
    let main = serve(
        listener,
        routes(api.clone()),
        checks,
        tls.clone().map(|(_, tls)| tls),
    );
    let probes = probes.map(|listener| {
        serve(
            listener,
            status::probes().with_state(api.clone()).into(),
            None,
            None,
        )
    });
    let renewal = tls.map(|(files, tls)| files.watch_as(ClientCertificate::API, tls));
    tokio::select! {
        // Tokens are loaded before the first connection is accepted.
        biased;
        _ = join(api.0.access.follow(), OptionFuture::from(renewal)) => {}
        _ = join(main, OptionFuture::from(probes)) => {}
    }
}

fn routes(api: Api) -> Router {
    let features = api.0.features.routes.clone();
    let core = status::routes()
        .merge(members::routes())
        .merge(servers::routes())
        .merge(operations::routes())
        .merge(proxy::routes())
        .merge(keys::routes())
        .merge(data::routes())
        .merge(batch::routes())
        .merge(history::routes())
        .merge(watch::routes())
        .merge(events::routes())
        .merge(backup::routes())
        .merge(exported::routes())
        .merge(sync_tasks::routes())
        .merge(verify::routes())
        .merge(database::routes())
        .merge(databases::routes())
        .merge(redis::routes())
        .with_state(api);
    let all = features
        .into_iter()
        .fold(core, utoipa_axum::router::OpenApiRouter::merge);
    openapi::documented(all)
        .merge(dashboard::routes())
        .fallback(problem::no_such_path)
        .method_not_allowed_fallback(problem::no_such_method)
}
