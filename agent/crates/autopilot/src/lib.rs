//! What runs without an operator: the supervised app, scheduled backups and scaling advice.
//!
//! [`process`] knows nothing of the cluster. [`supervisor`] uses it to run this node's app, and [`apps`] drains and
//! restarts the app of any node. [`database_server`] and [`jobs`] use it too, and [`placement`] keeps the jobs
//! and the app on the writer. [`inspection`] reports the app's state that is not replicated.
//! [`backups`] go to a directory or to [`offsite`] storage, as does the [`continuous`] one.
//! A [`drill`] restores them on trial, and [`safety`] sums up how safe the data is.

pub mod apps;
pub mod backups;
pub mod cluster_backups;
pub mod continuous;
pub mod database_server;
pub mod drill;
pub mod inspection;
pub mod jobs;
pub mod offsite;
pub mod placement;
pub mod safety;
pub mod scaling;
pub mod supervisor;

pub use basic_os::{process, systemd};

/// How long another agent may take to report its state.
const CALL_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);
