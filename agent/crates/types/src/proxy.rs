//! `/v1/proxy`: load balancing.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::audit::Order;

/// This node's proxy.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Proxy {
    pub listen: String,
    pub requests: u64,
    pub failed: u64,
    pub retried: u64,
    pub strategy: String,
    /// The hash key of ip-hash.
    pub hash: String,
    /// The setting, or `writer` while the proxy prefers the writer's node by default.
    pub prefer: String,
    pub decision: Option<StrategyOverride>,
    pub endpoints: Vec<Endpoint>,
    pub routes: Vec<Route>,
}

impl Proxy {
    /// The value of `prefer` that is not a setting.
    pub const PREFER_WRITER: &str = "writer";
}

/// An operator's choice, which replaces the configured one on all nodes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct StrategyOverride {
    pub strategy: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hash: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefer: Option<String>,
    #[serde(flatten)]
    pub order: Order,
}

/// A path with its own rules. A strategy or hash key of `null` is inherited.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Route {
    pub path: String,
    pub strategy: Option<String>,
    pub hash: Option<String>,
    pub decision: Option<StrategyOverride>,
    /// Responses; `null` unless the path is in this agent's configuration.
    pub answers: Option<u64>,
    /// 5xx responses.
    pub errors: Option<u64>,
}

/// A server that the proxy sends requests to.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Endpoint {
    pub id: String,
    pub target: String,
    pub admission: String,
    pub weight: u32,
    /// Below 100 during slow start.
    pub share_percent: u64,
    pub in_flight: u64,
    pub requests: u64,
    pub failures: u64,
    /// 5xx responses.
    pub errors: u64,
    /// Peak EWMA of the time to the response head.
    pub latency_ms: Option<f64>,
    pub ejected: bool,
    pub ejected_because: Option<String>,
    pub ejected_for_ms: Option<u64>,
    pub last_error: Option<String>,
}

/// Overrides the strategy of all proxies.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetStrategy {
    /// `null` removes the override.
    #[schema(example = "ip-hash")]
    pub strategy: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hash: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefer: Option<String>,
    /// Only for requests to this path and below.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    pub by: Option<String>,
    pub why: Option<String>,
}

/// The strategy that now applies on this node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct StrategySet {
    pub strategy: String,
    /// `done` or `unchanged`.
    pub result: String,
}
