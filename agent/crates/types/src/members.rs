//! `/v1/members`: nodes, registered servers and decisions about them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use basic_membership::{Directive, JoinMark};

/// The members, ordered by id.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Members {
    #[serde(rename = "self")]
    pub own_id: String,
    pub members: Vec<Member>,
}

/// A node, or a server without an agent. Only nodes have heartbeats and clock offsets.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Member {
    pub id: String,
    #[serde(default = "crate::yes")]
    pub agent: bool,
    pub state: String,
    /// Whether this node receives its heartbeats.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub live: Option<bool>,
    /// When this node saw it enter its state.
    pub since: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub incarnation: Option<u64>,
    pub addresses: Addresses,
    pub labels: BTreeMap<String, String>,
    pub weight: u32,
    pub decision: DecisionView,
    pub app: MemberApp,
    pub last_heartbeat_ms: Option<u64>,
    pub phi: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub heartbeat: Option<Heartbeat>,
    /// Its clock minus this node's.
    pub clock_offset_ms: Option<i64>,
    pub reachable: Reachable,
}

/// The age of the last heartbeat, and the resulting suspicion level.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Heartbeat {
    pub last_ms: Option<u64>,
    pub phi: Option<f64>,
}

/// Where a member listens.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Addresses {
    pub peer: Option<String>,
    pub api: Option<String>,
    pub app: Option<String>,
}

/// The health check of a member's app.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct MemberApp {
    pub healthy: Option<bool>,
    pub since: Option<String>,
    pub reason: Option<String>,
    pub latency_ms: Option<f64>,
    /// The health check path of a registered server.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health: Option<String>,
    /// The node that probes a registered server.
    pub by: Option<String>,
}

/// Whether this node's proxy can connect to a member's app.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Reachable {
    /// `null` if it has not tried.
    pub ok: Option<bool>,
    /// When connections began to fail.
    pub since: Option<String>,
    pub last_error: Option<String>,
    /// Consecutive failures.
    pub failures: u32,
}

/// Overrides a member's weight.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetWeight {
    /// From 0 to 65535; `null` removes the override.
    #[schema(value_type = Option<u16>, required)]
    pub weight: Value,
    pub by: Option<String>,
    pub why: Option<String>,
}

/// The result of a decision about a member.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Decided {
    pub id: String,
    pub action: String,
    /// `done` or `unchanged`.
    pub result: String,
    pub state: Option<String>,
    pub decision: DecisionView,
    /// It resolved a duplicate node id.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ended_conflict: bool,
}

/// The agent has begun to leave the cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Leaving {
    pub id: String,
    pub state: String,
    pub shutdown_timeout_ms: u64,
}

/// A decision as the API and the audit record show it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct DecisionView {
    /// No new requests.
    pub drain: bool,
    /// Counts as failed.
    pub failed: bool,
    /// Its share of the load, where it is not the one that it announces.
    pub weight: Option<u32>,
    /// It is removed.
    pub removed: bool,
}

impl DecisionView {
    /// The view of a directive for a node that joined at `joined`.
    pub fn of(directive: &Directive, joined: JoinMark) -> Self {
        Self {
            drain: directive.drain,
            failed: directive.failed,
            weight: directive.weight,
            removed: directive.removes(joined),
        }
    }
}
