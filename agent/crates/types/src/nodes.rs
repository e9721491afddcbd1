//! `/v1/nodes`: each agent's version and its host's resources.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::series::UnreachableNode;
use crate::status::Disk;

/// What the agents report about themselves.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct NodeList {
    pub nodes: Vec<NodeResources>,
    /// The nodes that are down, or whose version lacks this report.
    pub unreachable: Vec<UnreachableNode>,
}

/// One agent and its host. A value that the system does not provide is null.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct NodeResources {
    pub node: String,
    /// The agent's version.
    pub version: String,
    /// The time since the agent started.
    pub uptime_seconds: f64,
    /// The host's CPUs. A container's limits are not considered.
    pub cpus: Option<usize>,
    /// The share of their time, from 0 to 1, that was not idle during the request.
    pub cpu_usage: Option<f64>,
    /// The agent's resident memory.
    pub agent_memory_bytes: Option<u64>,
    /// The file system of the data directory.
    pub disk: Option<Disk>,
    /// Whether its free space is below the threshold of the finding `disk-nearly-full`.
    pub disk_nearly_full: bool,
}
