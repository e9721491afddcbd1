//! `/v1/status`, `/healthz` and `/readyz`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::finding::Finding;
use crate::proxy::Proxy;

/// A successful liveness or readiness probe.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = status::Probe)]
pub struct Probe {
    /// `ok` or `ready`.
    pub status: String,
}

/// The health of one node, and its view of the cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Status {
    pub cluster: String,
    #[serde(rename = "self")]
    pub own_id: String,
    pub state: String,
    pub ready: bool,
    /// The agent is stopping and has aborted requests.
    pub requests_cut: bool,
    pub version: String,
    pub uptime_seconds: f64,
    /// The number of members in each state, and their `total`.
    pub members: BTreeMap<String, usize>,
    pub app: App,
    pub database: Option<basic_database_types::Report>,
    pub proxy: Proxy,
    pub sync: Replication,
    pub process: Process,
    pub disk: Option<Disk>,
    pub store: Store,
    pub gossip: Gossip,
    pub events: Events,
    /// The installed keys, the one in use first.
    pub keys: Vec<String>,
    /// Why this node refuses writes, if it does.
    pub writes_refused: Option<String>,
    pub identity_conflict: Option<IdentityConflict>,
    /// The most urgent first.
    pub findings: Vec<Finding>,
}

/// The health check of the local app.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = status::App)]
pub struct App {
    pub url: String,
    /// `null` before the first probe.
    pub healthy: Option<bool>,
    pub since: String,
    pub reason: Option<String>,
    /// Why requests for the app must wait, if they must.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting: Option<String>,
    pub latency_ms: Option<f64>,
}

/// A summary of document replication.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = status::Replication)]
pub struct Replication {
    pub caught_up: bool,
    pub origin: String,
    pub written: u64,
    pub digest: String,
    pub peers: Vec<Peer>,
    /// Writes received since startup with timestamps far in the future.
    pub writes_dated_ahead: u64,
    pub dated_ahead: Vec<DatedAhead>,
    /// A snapshot is being installed.
    pub filling: bool,
    /// Quarantined writes.
    pub exported: u64,
}

/// An origin whose writes have timestamps in the future, and its latest such write.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = status::DatedAhead)]
pub struct DatedAhead {
    pub origin: String,
    pub writes: u64,
    pub latest_ms: u64,
    pub collection: String,
    pub key: String,
}

/// The lag to and from a peer. The fields are as in `/v1/sync/peers`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = status::Peer)]
pub struct Peer {
    pub id: String,
    pub connected: bool,
    pub silent_ms: Option<u64>,
    pub behind: u64,
    pub behind_ms: Option<u64>,
    pub unacknowledged: u64,
    pub unacknowledged_ms: Option<u64>,
    pub trust: String,
    pub last_error: Option<String>,
}

/// The agent's process.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = status::Process)]
pub struct Process {
    pub pid: Option<u32>,
    pub open_files: Option<u64>,
    pub open_files_soft: Option<u64>,
    pub open_files_hard: Option<u64>,
}

/// The file system of the data directory.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = status::Disk)]
pub struct Disk {
    pub free_bytes: u64,
    pub total_bytes: u64,
}

/// Whether the store can be written.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = status::Store)]
pub struct Store {
    /// How long the disk has been unresponsive.
    pub stuck_ms: Option<u64>,
    pub failure: Option<StoreFailure>,
}

/// The last write error, until a write succeeds.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = status::StoreFailure)]
pub struct StoreFailure {
    pub full: bool,
    pub reason: String,
    pub since: String,
    pub last: String,
}

/// Gossip and failure detection.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = status::Gossip)]
pub struct Gossip {
    pub advertised: String,
    /// How late this node's last tick ran.
    pub tick_delay_ms: u64,
    pub tick_delay_max_ms: u64,
    /// Failure detection is paused because this node stalled.
    pub removals_held: bool,
    /// Time since another node last started an exchange with this one.
    pub last_inbound_ms: Option<u64>,
    /// The oldest heartbeat among the live members.
    pub heartbeat_age_max_ms: Option<u64>,
    pub phi_max: Option<f64>,
    pub phi_limit: f64,
    /// The other clocks minus this one.
    pub clock_offset_median_ms: Option<i64>,
    pub clock_offset_max_ms: Option<i64>,
    pub silent_seeds: Vec<String>,
    pub unresolved_seeds: BTreeMap<String, String>,
    /// Known nodes, whether live or not.
    pub roster: usize,
    pub restarts: u64,
}

/// The addresses of two processes with this node's id.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = status::IdentityConflict)]
pub struct IdentityConflict {
    pub id: String,
    pub own: String,
    pub rival: String,
    pub since: String,
}

/// The event journal and its hooks.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = status::Events)]
pub struct Events {
    /// All events after this one are retained.
    pub first: u64,
    pub newest: u64,
    /// Why events are kept in memory only, if they are.
    pub failure: Option<String>,
    pub unwritten: u64,
    pub hooks: Vec<Hook>,
}

/// The delivery counters of an event hook.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = status::Hook)]
pub struct Hook {
    pub hook: String,
    pub target: String,
    pub delivered: u64,
    pub failed: u64,
    pub retried: u64,
    pub dropped: u64,
    pub waiting: usize,
    pub last_error: Option<String>,
    pub last_delivered: Option<String>,
    pub last_failed: Option<String>,
    pub last_dropped: Option<String>,
}
