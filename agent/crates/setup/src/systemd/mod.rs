//! The agent's own systemd unit, and the units that it takes over.
//!
//! - `service`: the unit's drop-in for a new node, and its start. `failure` finds out why that has failed.
//! - `installation`, `server_package`: the other files that the service needs, each a `host_file`.
//! - `trial`: runs a scratch database server in the unit, before the real one stops.
//! - `update`: brings those files up to date on an existing node.

pub(crate) mod failure;
pub(crate) mod host_file;
pub(crate) mod installation;
pub mod server_package;
pub mod service;
pub(crate) mod trial;
pub mod update;

pub(crate) use basic_os::host::units;
mod user_manager;
