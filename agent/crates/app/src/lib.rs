//! Supervises the app, its services, its jobs and its containers.
//!
//! On one node:
//! - `service`: one thing that the agent launches, through `basic_os::process`. Its `life_cycle` decides its state.
//! - `supervisor`: runs all of them with one `service::context`, and derives the node's `health`.
//! - `probing`: the requests behind that. `diagnosis` decides whether a failure is the host's.
//! - `jobs`: follows the schedules.
//! - `placement`: keeps the jobs, and whatever has `run_on = "writer"`, on the writer.
//! - `database_server`: runs the server of topology `primary`, under the same reaper as the app. `usual_unit` stands in for
//!   that server's own unit.
//! - `compose`: a Compose project and its engine. `containers` keeps the project in order while the agent runs.
//! - `command`: runs any program as the app, with its `unit_variables` and `server_variables`.
//! - `syntax`: parses the app's settings files, to validate them.
//!
//! Across the nodes:
//! - `apps`: lists and restarts the apps and services of any node.
//! - `proxies`, `connections`: drain an app's requests, and a service's forwarded connections.
//! - `turn`: the calls by which a node is asked to take its turn to stop.
//! - `responses`: the rules by which errors fail a new version. `error_rate` reports a rate of 5xx that lasts.
//!
//! The crate `release` orders the planned restarts, and serves the calls of `turn`. The crate `mirror` implements
//! `placement::CodeReplica`.

pub mod apps;
pub mod command;
pub mod compose;
pub mod connections;
pub mod containers;
pub mod database_server;
mod diagnosis;
pub mod error_rate;
pub mod health;
pub mod jobs;
mod life_cycle;
pub mod placement;
mod probing;
pub mod proxies;
pub mod responses;
mod server_variables;
pub mod service;
pub mod supervisor;
pub mod syntax;
pub mod turn;
mod unit_variables;
pub mod usual_unit;

pub use self::service::context;

/// How long another agent may take to report its state.
pub const CALL_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);
