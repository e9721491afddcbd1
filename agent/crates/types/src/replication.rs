//! `/v1/sync/peers` and `/v1/sync/stats`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::tasks::{Counts, Statistics};

/// Replication progress, by peer and by origin.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct SyncPeers {
    #[serde(rename = "self")]
    pub own_id: String,
    /// The origin of this node's new writes.
    pub origin: String,
    pub written: u64,
    pub peers: Vec<PeerProgress>,
    pub origins: Vec<OriginProgress>,
    /// Including those not listed.
    pub origins_total: usize,
    /// Tombstones up to this time are garbage-collected.
    pub deletions_settled_to: Option<String>,
    pub filling: Option<SnapshotProgress>,
    /// Quarantined writes.
    pub exported: u64,
    pub replicas: Vec<ReplicaLine>,
}

/// The last key received of the snapshot that is being installed.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct SnapshotProgress {
    pub collection: Option<String>,
    pub key: Option<String>,
}

/// A node's current or former store.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ReplicaLine {
    pub replica: String,
    pub node: String,
    pub own: bool,
    pub fenced: bool,
    /// How long it has been unreachable while most others were not.
    pub absent_ms: u64,
}

/// The lag to and from a peer.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct PeerProgress {
    pub id: String,
    /// Whether this node links to it directly. Large clusters are not a full mesh.
    #[serde(default = "crate::yes")]
    pub near: bool,
    pub linked: bool,
    /// It gets announcements instead of pushes, because another path is faster.
    pub lazy: bool,
    /// When the link went up or down.
    pub since: Option<String>,
    /// It has reported its version vector, normally once a second.
    pub heard: bool,
    pub silent_ms: Option<u64>,
    /// This node has caught up with it at least once on this link.
    pub caught_up: bool,
    /// Writes that it has and this node lacks.
    pub behind: u64,
    pub behind_ms: Option<u64>,
    /// Writes of this node that it has not acknowledged.
    pub unacknowledged: u64,
    pub unacknowledged_ms: Option<u64>,
    pub queue: SendQueue,
    /// Frames that it was too slow for, and pulled instead.
    pub frames_lost: u64,
    pub last_error: Option<String>,
    pub origin: Option<String>,
    /// `full`, `unknown`, `fenced`, `stale` or `foreign`.
    pub trust: String,
}

/// What waits to be sent.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct SendQueue {
    pub messages: usize,
    pub ring_bytes: u64,
}

/// Which node has which writes of one origin.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct OriginProgress {
    pub origin: String,
    pub node: Option<String>,
    pub here: Extent,
    /// Writes that a peer has and this node lacks.
    pub lacking: u64,
    pub lacking_ms: Option<u64>,
    pub peers: BTreeMap<String, Extent>,
}

/// The highest sequence numbers, without and with gaps before them.
#[derive(Clone, Debug, Default, PartialEq, Copy, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Extent {
    pub contiguous: u64,
    pub highest: u64,
}

/// Replication and task counters.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct SyncStats {
    #[serde(rename = "self")]
    pub own_id: String,
    pub origin: String,
    pub written: u64,
    pub feed: Feed,
    pub counters: BTreeMap<String, u64>,
    pub frames_lost: u64,
    pub queue: SendQueue,
    pub peers: usize,
    pub peers_linked: usize,
    /// Peers that this node pushes to.
    pub peers_eager: usize,
    pub peers_behind: usize,
    pub peers_ahead: usize,
    #[serde(flatten)]
    pub statistics: Statistics,
    pub tasks: Counts,
    /// Open event streams.
    pub watches: usize,
}

/// A watch can resume at any position from `floor` to `head`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Feed {
    pub floor: u64,
    pub head: u64,
    /// Retained bytes of superseded documents.
    pub past_bytes: u64,
}
