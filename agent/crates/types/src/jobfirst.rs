//! `/api/v1/cluster`: JobFirst-compatible responses.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The cluster and its nodes.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = jobfirst::StatusResponse)]
pub struct StatusResponse {
    pub enabled: bool,
    pub status: Cluster,
}

/// The nodes, by id.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = jobfirst::NodesResponse)]
pub struct NodesResponse {
    pub enabled: bool,
    pub nodes: BTreeMap<String, Node>,
}

/// Totals. Requests are those of this agent's proxy.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = jobfirst::Cluster)]
pub struct Cluster {
    pub cluster_id: String,
    pub total_nodes: usize,
    pub active_nodes: usize,
    pub failed_nodes: usize,
    pub total_requests: u64,
    pub successful_requests: u64,
    /// Requests that no app responded to.
    pub failed_requests: u64,
    /// Nanoseconds to the response head.
    pub average_response_time: u64,
    pub last_updated: String,
    pub nodes: BTreeMap<String, Node>,
}

/// A member and its traffic.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = jobfirst::Node)]
pub struct Node {
    pub config: NodeConfig,
    /// Its last heartbeat; for a server without an agent, its last change of state.
    pub last_seen: String,
    /// Requests in flight.
    pub connections: u64,
    /// Mean nanoseconds to the response head.
    pub response_time: u64,
    /// The fraction of requests that got a response; 1 if there were none.
    pub success_rate: f64,
}

/// A member's settings and state.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = jobfirst::NodeConfig)]
pub struct NodeConfig {
    pub node_id: String,
    pub host: String,
    pub port: u16,
    pub weight: u32,
    pub status: Status,
    /// Its labels.
    pub metadata: BTreeMap<String, String>,
    /// When it joined or was registered.
    pub created_at: String,
    /// When it entered its state.
    pub updated_at: String,
}

/// JobFirst's states.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = jobfirst::Status)]
pub enum Status {
    /// It takes requests.
    Active,
    /// It is there and takes none: it starts, it drains, it leaves, or its app is not well.
    #[default]
    Inactive,
    /// Its heartbeats have stopped, or an operator called it failed.
    Failed,
    /// It is away on purpose.
    Maintenance,
}
