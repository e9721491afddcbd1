//! Events, findings, alerts, metrics, logs and traces.

pub mod events;
mod findings;
pub mod metrics;
pub mod monitor;
mod status;
pub mod telemetry;
