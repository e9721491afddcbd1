//! Sinks: deliver the changes of a table or collection to HTTP services.
//!
//! Changes are not queued. A sink's cursor is a version vector, and the source lists the latest state of what the
//! cursor lacks. A ledger holds a digest of the state last sent for each key: it tells a creation from an update,
//! suppresses repeats, and reveals deletions whose tombstones are gone. Both are replicated, so any node can take over.
//!
//! - `event`, `request`: from a row to an HTTP request.
//! - `source`, `target`, `store`, `ledger`: reading changes, sending requests, and the replicated state.
//! - `ownership`, `worker`, `dispatch`: which node delivers, what is due, and what becomes of each delivery.
//! - `admin`, `service_task`, `verify`, `status`: what the API calls.

mod admin;
mod dispatch;
mod event;
mod ledger;
mod ownership;
mod request;
mod service_task;
mod source;
mod status;
mod store;
mod target;
#[cfg(test)]
mod tests;
mod verify;
mod worker;

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use basic_agent_cluster::instrumentation::spans::DeliveryTracer;
use basic_agent_cluster::operations::AuditLog;
use basic_agent_cluster::records::{RecordError, Records};
use basic_agent_config::Config;
use basic_agent_config::sink::SinkSettings;
use basic_membership::Cluster;
use basic_rows::Database;
use basic_sync::net::Handle;
use serde_json::Value;
use tokio::sync::watch;

use self::request::Renderer;
use self::source::Source;
use self::store::Store;
use self::target::Target;
use crate::links::Links;

type Result<T, E = SinkError> = std::result::Result<T, E>;
type Fields = serde_json::Map<String, serde_json::Value>;

/// The parts of the agent that sinks depend on.
#[derive(Debug)]
pub struct Parts {
    /// The current settings.
    pub settings: watch::Receiver<Arc<Config>>,
    /// The members.
    pub cluster: Cluster,
    /// The documents.
    pub replica: Handle,
    /// The agents' records.
    pub records: Records,
    /// The audit log.
    pub audit: AuditLog,
    /// The app's database.
    pub database: Option<Database>,
    /// The links to other clusters. A standby delivers nothing of the linked data.
    pub links: Arc<Links>,
    /// Creates the spans of deliveries, if tracing is on.
    pub tracer: Option<Arc<dyn DeliveryTracer>>,
}

/// All sinks of this agent. Clones share them.
#[derive(Clone, Debug)]
pub struct Sinks {
    parts: Arc<Parts>,
}

/// Why an operation on a sink failed.
#[derive(Debug, thiserror::Error)]
pub enum SinkError {
    /// The sink, key or dead letter does not exist.
    #[error("there is no {0}")]
    NotFound(String),
    /// The request is wrong.
    #[error("{0}")]
    Invalid(String),
    /// The sink's settings or state do not allow it.
    #[error("{0}")]
    Conflict(String),
    /// The limit on tasks or dead letters is reached.
    #[error("the limit of {0} {1} is reached")]
    Full(usize, &'static str),
    /// The source cannot be read now.
    #[error("the source cannot be read: {0}")]
    Source(String),
    /// The sink's state cannot be read or written.
    #[error(transparent)]
    Record(#[from] RecordError),
}

/// One sink, opened for delivery or for a command.
struct Sink {
    settings: Arc<SinkSettings>,
    source: Source,
    renderer: Renderer,
    target: Target,
    store: Store,
}

impl Sinks {
    /// Checks every sink's credentials. Nothing is delivered until [`Sinks::run`] is polled.
    pub fn new(parts: Parts) -> Result<Self> {
        let sinks = Self {
            parts: Arc::new(parts),
        };
        for name in sinks.config().sinks.keys() {
            sinks.open(name)?;
        }
        Ok(sinks)
    }

    fn config(&self) -> Arc<Config> {
        self.parts.settings.borrow().clone()
    }

    fn node(&self) -> &str {
        self.parts.cluster.identity().id.as_str()
    }

    fn store(&self, name: &str) -> Store {
        Store::new(&self.parts.replica, &self.parts.records, name)
    }

    fn open(&self, name: &str) -> Result<Sink> {
        let config = self.config();
        let settings = Arc::new(config.sinks.get(name).ok_or_else(|| unknown(name))?.clone());
        let unusable = |cause| SinkError::Conflict(format!("[sinks.{name}]: {cause}"));
        let renderer =
            Renderer::new(settings.clone(), config.node.cluster.to_string()).map_err(unusable)?;
        let store = self.store(name);
        Ok(Sink {
            source: Source::new(
                &self.parts.replica,
                self.parts.database.as_ref(),
                settings.clone(),
            )?,
            target: Target::new(
                settings.clone(),
                renderer.base.clone(),
                &store,
                self.parts.tracer.clone(),
            )
            .map_err(unusable)?,
            renderer,
            store,
            settings,
        })
    }
}

fn unknown(name: &str) -> SinkError {
    SinkError::NotFound(format!("sink named {name:?}"))
}

/// A 96-bit hash in hexadecimal. Task ids and record keys depend on it, so it must never change.
fn digest(parts: &[&str]) -> String {
    hex::encode(&basic_agent_cluster::owner::score(parts)[..12])
}

/// Times are microseconds since 1970.
fn now() -> u64 {
    micros(
        SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default(),
    )
}

fn micros(duration: Duration) -> u64 {
    duration.as_micros().try_into().unwrap_or(u64::MAX)
}

fn rfc3339(time: u64) -> String {
    basic_agent_types::rfc3339(UNIX_EPOCH + Duration::from_micros(time))
}

/// A string without its quotes, or any other value as JSON.
fn text(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned)
}
