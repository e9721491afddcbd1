//! What runs without an operator: the supervised app, its jobs and scaling advice.
//!
//! [`process`] knows nothing of the cluster. [`supervisor`] uses it to run this node's app, and [`apps`] drains and
//! restarts the app of any node. [`database_server`] and [`jobs`] use it too, and [`placement`] keeps the jobs
//! and the app on the writer.
//! The re-exports keep the released paths of code that lives in other crates.

pub mod apps;
pub mod database_server;
pub mod jobs;
pub mod placement;
pub mod scaling;
pub mod supervisor;

pub use basic_os::{process, systemd};

pub use basic_agent_backup::{
    continuous, drill, safety, schedule as backups, schedule as cluster_backups, storage as offsite,
};
pub use basic_agent_setup::inspect::periodic as inspection;

/// How long another agent may take to report its state.
const CALL_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);
