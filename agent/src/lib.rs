//! Basic Agent: a sidecar beside each server. Together the agents turn single-node servers into a cluster.
//!
//! This crate is the composition root: [`agent`] opens, starts and stops the parts, which live in `agent/crates/`.
//! The re-exports below are the supported public paths; those crates' own paths may change.
//! `agent/docs/concepts/architecture.md` has the map.

#![forbid(unsafe_code)]

pub mod agent;
mod features;

pub use basic_agent_api as api;
pub use basic_agent_cli::{self as cli, doctor};
pub use basic_agent_config::{self as config, durations};
pub use basic_agent_control::{host, keys, operations, records, servers, sessions};
pub use basic_agent_delivery::sync_tasks;
pub use basic_agent_observe::{events, telemetry};
pub use basic_agent_peer as peer_port;
pub use basic_agent_wiring::{self as wiring, error, tasks};
