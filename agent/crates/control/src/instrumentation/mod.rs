//! The interfaces through which a feature reports findings, metrics and trace spans.
//!
//! The `observe` crate collects and serves these. It depends on the features, so the interfaces live below both.

mod metrics;
pub mod spans;

use std::fmt;

use basic_agent_api_types::exact;
use basic_agent_api_types::finding::Finding;

pub use metrics::Encoder;

/// A feature that reports findings and metrics. Both calls must be cheap and must not wait for the network.
pub trait Monitored: fmt::Debug + Send + Sync {
    /// What needs attention now. A feature must implement this method or `exact_findings`.
    fn findings(&self) -> Vec<Finding> {
        exact::Finding::strip(self.exact_findings())
    }

    /// The findings with their kinds.
    fn exact_findings(&self) -> Vec<exact::Finding> {
        self.findings().into_iter().map(Into::into).collect()
    }

    /// Writes its metric families; the caller adds the prefix `basic_agent_`.
    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result;
}
