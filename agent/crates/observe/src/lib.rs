//! Events, findings, alerts, metrics, logs and traces.

pub mod events;
pub mod telemetry;
