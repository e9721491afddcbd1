//! Responses of `GET /v1/sync/peers` and `/v1/sync/exported`. Every field is optional.

use serde::Deserialize;
use serde_json::value::RawValue;

use super::responses::Moment;

/// The peers of one agent.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct SyncPeers {
    #[serde(rename = "self")]
    pub own_id: Option<String>,
    pub written: Option<u64>,
    pub peers: Vec<PeerProgress>,
    pub origins: Vec<OriginProgress>,
    pub filling: Option<FillingNode>,
    pub exported: u64,
    pub replicas: Vec<ReplicaLine>,
}

/// The writes of one origin.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct OriginProgress {
    pub origin: String,
    pub node: Option<String>,
    /// How many of them the agent lacks.
    pub lacking: u64,
    pub lacking_ms: Option<u64>,
}

/// A snapshot that the agent takes over.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct FillingNode {
    pub collection: Option<String>,
    pub key: Option<String>,
}

/// A replica of the roster.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct ReplicaLine {
    pub replica: String,
    pub node: String,
    pub own: bool,
    pub fenced: bool,
    pub absent_ms: u64,
}

/// Writes that were kept aside.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct ExportedList {
    pub total: u64,
    pub items: Vec<ExportedWrite>,
    pub next: Option<u64>,
}

/// One of them.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct ExportedWrite {
    pub node: Option<String>,
    pub replica: String,
    pub collection: String,
    pub key: String,
    pub date: String,
    pub op: String,
    pub value: Option<Box<RawValue>>,
}

/// What became of a decision about them.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct ExportedDecision {
    pub written: u64,
    pub dropped: u64,
    pub refused: u64,
    pub refusals: Vec<RefusedWrite>,
    pub left: u64,
}

/// One that could not be made again.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct RefusedWrite {
    pub collection: String,
    pub key: String,
    pub reason: String,
}

/// How far one of them is.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct PeerProgress {
    pub id: Option<String>,
    /// False where this agent does not link to it.
    pub near: Option<bool>,
    pub linked: bool,
    pub since: Option<Moment>,
    pub silent_ms: Option<u64>,
    pub behind: u64,
    pub behind_ms: Option<u64>,
    pub unacknowledged: u64,
    pub unacknowledged_ms: Option<u64>,
    pub queue: Queue,
    pub frames_lost: u64,
    pub trust: Option<String>,
    pub last_error: Option<String>,
}

/// What waits to be sent.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Queue {
    pub messages: u64,
    pub ring_bytes: u64,
}
