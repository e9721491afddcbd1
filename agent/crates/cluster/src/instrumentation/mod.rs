//! The interfaces through which a feature reports findings, metrics and trace spans.
//!
//! The `observe` crate collects and serves these. Features do not depend on each other, so the interfaces live here.
//!
//! - `metrics`: the [`Encoder`] of metrics.
//! - [`spans`]: how deliveries join the traces of the requests that caused them.
//! - [`telemetry`]: the agent's own log output.
//! - [`logs`]: how lines enter the log store.

pub mod logs;
mod metrics;
pub mod spans;
pub mod telemetry;

use std::fmt;

use basic_agent_types::finding::Finding;
use basic_agent_types::tasks::Counts;
use basic_agent_types::tasks::statistics::Statistics;

pub use metrics::Encoder;

/// A feature that reports findings and metrics. Both calls must be cheap and must not wait for the network.
pub trait Monitored: fmt::Debug + Send + Sync {
    /// What needs attention now.
    fn findings(&self) -> Vec<Finding>;

    /// Writes its metric families; the caller adds the prefix `basic_agent_`.
    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result;
}

/// The sync tasks' figures, which `status` and the JobFirst-compatible metrics show.
pub trait TaskFigures: fmt::Debug + Send + Sync {
    /// The statistics of this node's tasks since the agent started.
    fn statistics(&self) -> Statistics;

    /// The tasks in each state now.
    fn counts(&self) -> Counts;
}
