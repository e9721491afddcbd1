//! The agent's own systemd unit, and the units that it takes over.

pub mod service;
pub(crate) mod units;
