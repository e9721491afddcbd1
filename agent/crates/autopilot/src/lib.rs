//! What runs without an operator: the supervised app, its services and jobs, and scaling advice.
//!
//! [`basic_os::process`] knows nothing of the cluster. A `service` uses it to run the app, a service or a job, and its
//! `life_cycle` decides what state that is in. The [`supervisor`] has all of one node, and derives its `health`.
//! `probing` has the requests behind that, and decides whether a failure is the host's.
//! [`apps`] lists and restarts those of any node, once the `proxies` have drained it. [`jobs`] follows the schedules,
//! and [`placement`] keeps things on the writer. [`database_server`] uses that module too.
//! `rollout` orders every planned restart, so that the site stays up.
//! `deploy` releases a version on all nodes, and `fingerprint` and `error_rate` report a release that went wrong.
//! `ports` forwards the other ports of the app and its services, and `proof` tries the app on each standby.
//! `containers` keeps a Compose project in order. `command` runs any program as the app, with its `unit_variables`
//! and `server_variables`.

pub mod apps;
pub mod command;
pub mod containers;
mod context;
pub mod database_server;
pub mod deploy;
pub mod error_rate;
pub mod fingerprint;
mod health;
pub mod jobs;
mod life_cycle;
pub mod placement;
pub mod ports;
mod probing;
pub mod proof;
mod proxies;
pub mod rollout;
pub mod scaling;
mod server_variables;
mod service;
pub mod supervisor;
mod unit_variables;

/// How long another agent may take to report its state.
const CALL_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);
