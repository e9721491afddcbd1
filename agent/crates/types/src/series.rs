//! The last hour of traffic, errors, latency and lag.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// A node that gave no result to a cluster-wide query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UnreachableNode {
    /// Its name.
    pub node: String,
    /// What went wrong.
    pub error: String,
}

/// The parameters of `GET /v1/series`.
#[derive(Clone, Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct SeriesQuery {
    /// How far back to go; at most and by default `1h`.
    pub window: Option<String>,
    /// The time per point; `30s` by default. It is rounded up to a multiple of 10 s, and raised in a large cluster.
    pub step: Option<String>,
}

/// One value per step, oldest first; null where there is no data.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct TrafficSeries {
    /// Requests per second that entered the proxy.
    pub requests: Vec<Option<f64>>,
    /// 5xx responses per second, from the app or the proxy.
    pub errors: Vec<Option<f64>>,
    /// The median time to the app's response headers.
    pub latency_p50_ms: Vec<Option<f64>>,
    /// Its 99th percentile.
    pub latency_p99_ms: Vec<Option<f64>>,
    /// The longest replication lag.
    pub lag_seconds: Vec<Option<f64>>,
}

/// The series of every node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ClusterSeries {
    /// The start of the first step, in seconds since 1970.
    pub start: u64,
    /// Seconds per point.
    pub step: u64,
    /// All nodes together.
    pub total: TrafficSeries,
    /// Each node.
    pub nodes: BTreeMap<String, TrafficSeries>,
    /// The nodes whose data is missing.
    pub unreachable: Vec<UnreachableNode>,
}
