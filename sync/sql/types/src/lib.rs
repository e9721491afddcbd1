//! The errors, URLs and reports of `basic_sql`, which re-exports them.
//! They are apart so that the settings and the API's types need not depend on replication.
//!
//! The settings and the API's types need only these, so a change to replication does not rebuild them.

mod drivers;
mod error;
mod failover;
mod omission;
mod report;
mod url;

pub use error::{Code, Error};
pub use failover::Failover;
pub use omission::{Omission, OmissionKind};
pub use report::{Clash, NodeReport, Report, State, Topology};
pub use url::{DatabaseUrl, Endpoint, Scheme};
