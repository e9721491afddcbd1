//! The public face of the cluster: certificates from an ACME authority (RFC 8555), and the maintenance mode.
//!
//! Each domain has its own certificate, so that a domain that fails holds up no other. The account, the
//! certificates, the challenges and the backoff are replicated records (`store`). Every node serves them
//! (`resolver`). When one is due (`schedule`), the nodes agree on who orders it (`duty`), and that node talks to the
//! authority (`order`, `transport`), which may advise another time (`renewal`). Domains come from a node's settings or
//! from a command (`domains`, after `checks`), and need two ports (`ports`) on every node (`survey`).
//! `adopted` has the certificates of the site's web server. `report` has the status, findings and metrics, also of certificates from files.
//!
//! The HTTP handlers are not here: the `api` crate calls into this one.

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

use std::time::Duration;

pub use adopted::Adopted;
pub use checks::ChangedSettings;
pub use domains::DomainError;
pub use duty::Acme;
pub use maintenance::MaintenanceMode;
pub use ports::PublicPorts;
pub use report::Certificates;
pub use resolver::Resolver;
pub use store::StoreError;
pub use transport::{Authority, AuthorityError};

/// How long another agent may take to respond, or to receive a record.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
