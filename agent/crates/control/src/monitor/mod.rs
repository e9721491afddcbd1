//! How a feature contributes to `status` and `/metrics`.

mod encoder;

use std::fmt;

use basic_agent_api_types::finding::Finding;

pub use encoder::Encoder;

/// A feature that reports findings and metrics. Both calls must be cheap and must not wait for the network.
pub trait Monitored: fmt::Debug + Send + Sync {
    /// What needs attention now.
    fn findings(&self) -> Vec<Finding>;

    /// Writes its metric families; the caller adds the prefix `basic_agent_`.
    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result;
}
