//! Certificates from an ACME authority (RFC 8555), and the maintenance mode.
//!
//! Each domain has its own certificate, so that a domain that fails holds up no other.
//!
//! - `store`: the account, the certificates, the challenges and the backoff, as replicated records.
//! - `resolver`: serves the certificates on every node.
//! - `schedule`, `renewal`: when a certificate is due, and the time that the authority advises.
//! - `duty`: the nodes agree on who orders it. `order` and `transport` talk to the authority.
//! - `domains`, `checks`: the domains that a command adds to those of a node's settings.
//! - `ports`, `survey`: the two ports that a domain needs on every node, and which nodes serve it.
//! - `adopted`: the certificates of the site's web server, for the maintenance page and the reports of their expiry.
//! - `maintenance`: the record that makes every proxy respond with 503.
//! - `report`: the status, findings and metrics, also of certificates from files.
//!
//! The HTTP handlers are not here: the `api` crate calls into this module.

mod adopted;
mod checks;
mod domains;
mod duty;
mod maintenance;
mod order;
mod ports;
mod renewal;
mod report;
mod resolver;
mod schedule;
mod store;
mod survey;
mod transport;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use basic_agent_cluster::rpc::Rpc;
use basic_agent_config::HttpsConfig;
use basic_membership::Cluster;
use parking_lot::Mutex;
use tokio::sync::watch;

use self::duty::State;
use self::renewal::Advice;
use self::store::{Added, Issued, Store};
use self::survey::Survey;

pub use adopted::Adopted;
pub use checks::ChangedSettings;
pub use domains::DomainError;
pub use maintenance::MaintenanceMode;
pub use ports::PublicPorts;
pub use report::Certificates;
pub use resolver::Resolver;
pub use store::StoreError;
pub use transport::{Authority, AuthorityError};

/// How long another agent may take to respond, or to receive a record.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// This node's part in obtaining and serving the certificates.
pub struct Acme {
    config: HttpsConfig,
    authority: Authority,
    resolver: Arc<Resolver>,
    store: Store,
    this: Weak<Self>,
    ports: PublicPorts,
    survey: Mutex<Survey>,
    /// By domain.
    advice: Mutex<HashMap<String, Advice>>,
    rpc: Rpc,
    cluster: Cluster,
    added: watch::Sender<BTreeMap<String, Added>>,
    state: Mutex<State>,
    /// By domain, the record that is being served, or why the stored one is not.
    loaded: Mutex<HashMap<String, Result<Issued, String>>>,
}
