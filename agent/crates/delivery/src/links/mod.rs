//! Links between clusters: asynchronous replication of chosen data, and primary and standby roles.
//!
//! `basic_sync::link` and `basic_rows` decide what the other cluster lacks. This module adds trust, transport and roles.
//!
//! - `grant`, `token`, `record`, `wire`: what a link may carry, its invitation, its replicated state and its frames.
//! - `registry`: follows the records, and makes a standby refuse writes.
//! - `carrier`: which node connects, and the handshake.
//! - `session`: one connection. `documents`, `rows`, `hold`, `switchover` and `verify` run on it.
//! - `admin`, `status`: what the API calls.

mod admin;
mod carrier;
mod documents;
mod grant;
mod hold;
mod record;
mod registry;
mod rows;
mod session;
mod status;
mod switchover;
mod token;
mod verify;
mod wire;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use basic_agent_cluster::keys::Keys;
use basic_agent_cluster::keys::data::DataKeyError;
use basic_agent_cluster::operations::AuditLog;
use basic_agent_cluster::records::{RecordError, Records};
use basic_agent_cluster::rpc::Rpc;
use basic_agent_config::Config;
use basic_membership::Cluster;
use basic_peer::PeerStream;
use basic_peer::link::LinkKeys;
use basic_rows::Database;
use basic_sync::model::VersionVector;
use basic_sync::net::Handle;
use parking_lot::Mutex;
use tokio::io::WriteHalf;
use tokio::sync::watch;

use self::record::Link;
use self::registry::Carrier;
use self::session::Local;
use self::wire::{Status, Writer};

type Result<T, E = LinkError> = std::result::Result<T, E>;

/// The parts of the agent that links depend on.
#[derive(Debug)]
pub struct Parts {
    /// The settings at startup.
    pub config: Config,
    /// The members.
    pub cluster: Cluster,
    /// The documents.
    pub replica: Handle,
    /// The agents' records.
    pub records: Records,
    /// Calls to other members.
    pub rpc: Rpc,
    /// The cluster's keys, which encrypt the links' secrets.
    pub keys: Keys,
    /// The audit log.
    pub audit: AuditLog,
    /// The app's database, if each node has its own.
    pub database: Option<Database>,
    /// The keys that the peer port accepts.
    pub accepted: LinkKeys,
}

/// All links of this agent.
pub struct Links {
    parts: Parts,
    /// By link id.
    carriers: Mutex<BTreeMap<String, Arc<Carrier>>>,
    /// Set once the monitor exists. It needs the running proxy, and the links must open before that.
    count_errors: OnceLock<Box<dyn Fn() -> usize + Send + Sync>>,
}

struct Session<'a> {
    links: &'a Links,
    carrier: &'a Carrier,
    link: Link,
    id: u64,
    writer: tokio::sync::Mutex<Writer<WriteHalf<PeerStream>>>,
    /// The other cluster's last heartbeat.
    remote: watch::Sender<Status>,
    /// The writes that the other cluster is known to have, until the export task picks them up.
    learned: Mutex<VersionVector>,
    importing: AtomicBool,
    local: Mutex<Local>,
}

/// Why an operation on a link failed.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// There is no such link.
    #[error("there is no link named {0:?}")]
    NotFound(String),
    /// The request is wrong.
    #[error("{0}")]
    Invalid(String),
    /// The state of the link or of a cluster does not allow it.
    #[error("{0}")]
    Refused(String),
    /// The connection is missing or has failed.
    #[error("{0}")]
    Unavailable(String),
    /// The link's state cannot be read or written.
    #[error(transparent)]
    Record(#[from] RecordError),
}

impl Links {
    /// Loads the links, so that a standby refuses writes from the start. The caller spawns [`Links::run`].
    pub fn open(parts: Parts) -> Result<Arc<Self>> {
        let links = Arc::new(Self {
            parts,
            carriers: Mutex::default(),
            count_errors: OnceLock::new(),
        });
        links.refresh()?;
        links.serve(switchover::FENCE, |links, request| async move {
            links.fence(request).await
        });
        links.serve(verify::VERIFY, |links, id| async move {
            links.verify_here(id).await
        });
        Ok(links)
    }

    /// Sets how to count this cluster's errors, for linked clusters. Only the first call counts.
    pub fn count_errors_with(&self, count: impl Fn() -> usize + Send + Sync + 'static) {
        self.count_errors.get_or_init(|| Box::new(count));
    }

    fn node(&self) -> &str {
        self.parts.cluster.identity().id.as_str()
    }

    fn cluster(&self) -> &str {
        self.parts.config.node.cluster.as_str()
    }

    /// The handler holds a weak reference, because `Links` owns the handlers.
    fn serve<Q, R, F>(self: &Arc<Self>, method: &'static str, handler: fn(Arc<Self>, Q) -> F)
    where
        Q: serde::de::DeserializeOwned + 'static,
        R: serde::Serialize,
        F: Future<Output = Result<R>> + Send + 'static,
    {
        let links = Arc::downgrade(self);
        self.parts.rpc.handle(method, move |request| {
            let response = links.upgrade().map(|links| handler(links, request));
            async move {
                let response = response.ok_or("the agent is stopping")?.await;
                response.map_err(|error| error.to_string())
            }
        });
    }
}

impl fmt::Debug for Links {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Links").finish_non_exhaustive()
    }
}

impl From<DataKeyError> for LinkError {
    fn from(error: DataKeyError) -> Self {
        match error {
            DataKeyError::Record(error) => error.into(),
            other => unavailable(format!("the link's secret is unusable: {other}")),
        }
    }
}

fn unavailable(cause: impl ToString) -> LinkError {
    LinkError::Unavailable(cause.to_string())
}

/// Times are milliseconds since 1970.
fn now() -> u64 {
    basic_agent_types::millis(SystemTime::now())
}

/// Waits for a condition that has no signal.
async fn until(mut condition: impl FnMut() -> bool) {
    while !condition() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
