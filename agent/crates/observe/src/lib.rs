//! Observability: events, findings, alerts, metrics, logs and traces.
//!
//! The current state:
//! - `monitor`: collects the state of the agent's components.
//! - `status`, `findings`: the status report, and the problems derived from that state.
//! - `metrics`: the families that `/metrics` serves.
//! - `nodes`: each agent's version and its host's CPU and disk usage.
//! - `builds`: reports nodes that run different builds of the agent.
//! - `scaling`: advises on the number of nodes.
//! - `alerts`: findings and thresholds that persist, with one notification per cluster.
//!
//! History, which each node keeps for itself:
//! - `events`: the event journal and its hooks.
//! - `logs`: the agent's and the app's log lines.
//! - `segments`: the files in which both of these are stored.
//! - `series`: the history of selected metrics.
//! - `traces`: the spans of sampled requests.
//!
//! `fan_out` gathers the results of calls to every node.
//!
//! This crate knows no other feature: they report through `basic_agent_cluster::instrumentation`.
//! The HTTP handlers are not here: the `api` crate calls into these modules.

pub mod alerts;
pub mod builds;
pub mod events;
mod fan_out;
mod findings;
pub mod logs;
pub mod metrics;
pub mod monitor;
pub mod nodes;
pub mod scaling;
mod segments;
pub mod series;
mod status;
pub mod traces;

use std::time::{SystemTime, UNIX_EPOCH};

/// Microseconds since 1970.
fn micros(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    since.as_micros().try_into().unwrap_or(u64::MAX)
}

#[cfg(test)]
fn seeded() -> proptest::test_runner::Config {
    proptest::test_runner::Config {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..Default::default()
    }
}

pub use findings::address::note_own_address;
