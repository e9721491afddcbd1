//! Responses of `GET /v1/sync/peers` and `/v1/sync/exported`. Every field is optional.

use serde::Deserialize;
use serde_json::value::RawValue;

use super::answers::Moment;

/// The peers of one agent.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct SyncPeers {
    #[serde(rename = "self")]
    pub(crate) own_id: Option<String>,
    pub(crate) written: Option<u64>,
    pub(crate) peers: Vec<PeerProgress>,
    pub(crate) origins: Vec<OriginProgress>,
    pub(crate) filling: Option<FillingNode>,
    pub(crate) exported: u64,
    pub(crate) replicas: Vec<ReplicaLine>,
}

/// The writes of one origin.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct OriginProgress {
    pub(crate) origin: String,
    pub(crate) node: Option<String>,
    /// How many of them the agent lacks.
    pub(crate) lacking: u64,
    pub(crate) lacking_ms: Option<u64>,
}

/// A snapshot that the agent takes over.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct FillingNode {
    pub(crate) collection: Option<String>,
    pub(crate) key: Option<String>,
}

/// A replica of the roster.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ReplicaLine {
    pub(crate) replica: String,
    pub(crate) node: String,
    pub(crate) own: bool,
    pub(crate) fenced: bool,
    pub(crate) absent_ms: u64,
}

/// Writes that were kept aside.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ExportedList {
    pub(crate) total: u64,
    pub(crate) items: Vec<ExportedWrite>,
    pub(crate) next: Option<u64>,
}

/// One of them.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ExportedWrite {
    pub(crate) node: Option<String>,
    pub(crate) replica: String,
    pub(crate) collection: String,
    pub(crate) key: String,
    pub(crate) date: String,
    pub(crate) op: String,
    pub(crate) value: Option<Box<RawValue>>,
}

/// What became of a decision about them.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ExportedDecision {
    pub(crate) written: u64,
    pub(crate) dropped: u64,
    pub(crate) refused: u64,
    pub(crate) refusals: Vec<RefusedWrite>,
    pub(crate) left: u64,
}

/// One that could not be made again.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct RefusedWrite {
    pub(crate) collection: String,
    pub(crate) key: String,
    pub(crate) reason: String,
}

/// How far one of them is.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct PeerProgress {
    pub(crate) id: Option<String>,
    /// False where this agent does not link to it.
    pub(crate) near: Option<bool>,
    pub(crate) linked: bool,
    pub(crate) since: Option<Moment>,
    pub(crate) silent_ms: Option<u64>,
    pub(crate) behind: u64,
    pub(crate) behind_ms: Option<u64>,
    pub(crate) unacknowledged: u64,
    pub(crate) unacknowledged_ms: Option<u64>,
    pub(crate) queue: Queue,
    pub(crate) frames_lost: u64,
    pub(crate) trust: Option<String>,
    pub(crate) last_error: Option<String>,
}

/// What waits to be sent.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Queue {
    pub(crate) messages: u64,
    pub(crate) ring_bytes: u64,
}
