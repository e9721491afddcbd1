//! The interfaces through which a feature reports findings, metrics and trace spans.
//!
//! The `observe` crate collects and serves these. It depends on the features, so the interfaces live below both.

mod metrics;
pub mod spans;

use std::fmt;

use basic_agent_api_types::finding::Finding;

pub use metrics::Encoder;

/// A feature that reports findings and metrics. Both calls must be cheap and must not wait for the network.
pub trait Monitored: fmt::Debug + Send + Sync {
    /// What needs attention now.
    fn findings(&self) -> Vec<Finding>;

    /// Writes its metric families; the caller adds the prefix `basic_agent_`.
    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result;
}
