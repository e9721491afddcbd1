//! Basic Agent: a sidecar beside each server. Together the agents turn single-node servers into a cluster.
//!
//! This crate is the composition root: [`agent`] opens, starts and stops the parts, which live in `agent/crates/`.
//! `agent/docs/concepts/architecture.md` has the map.

#![forbid(unsafe_code)]

pub mod agent;
mod features;
