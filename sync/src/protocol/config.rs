//! Bounds and intervals of a replica.

use std::collections::BTreeMap;
use std::time::Duration;

use super::overlay::Mesh;
use crate::model::document::Merge;
use crate::model::{Collection, PeerId, VALUE_BYTES_MAX};
use crate::storage::FeedBounds;
use crate::storage::history::Keep;

/// How a collection's documents are written and retained. Nodes should use the same policy, but
/// documents converge even if they do not, because merging does not depend on it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Policy {
    /// The merge rule for client operations.
    pub merge: Merge,
    /// Maximum document size in bytes, excluding replication metadata.
    pub document_bytes_max: usize,
    /// The default time to live, for a put or a patch that creates the document.
    pub ttl: Option<Duration>,
    /// How much history to retain. Each node keeps the versions that it has stored itself.
    pub history: Keep,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            merge: Merge::Lww,
            document_bytes_max: VALUE_BYTES_MAX,
            ttl: None,
            history: Keep::default(),
        }
    }
}

/// The policies of all collections.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Policies {
    /// Policies by collection name. One `*` in a name matches any text without a dot; exact names win.
    pub named: BTreeMap<String, Policy>,
    /// The policy of all other collections.
    pub other: Policy,
}

impl Policies {
    /// The policy of a collection.
    pub fn of(&self, collection: &Collection) -> &Policy {
        let name = collection.as_str();
        let wildcard = || {
            self.named.iter().find_map(|(pattern, policy)| {
                let (before, after) = pattern.split_once('*')?;
                let matched = name.strip_prefix(before)?.strip_suffix(after)?;
                (!matched.contains('.')).then_some(policy)
            })
        };
        self.named
            .get(name)
            .or_else(wildcard)
            .unwrap_or(&self.other)
    }
}

/// Bounds and intervals of a replica. The defaults suit a data centre.
#[derive(Clone, Debug)]
pub struct Config {
    /// How often the replica sends its version vector to peers. Each interval has 20% jitter, so
    /// that replicas do not synchronize.
    pub vector_interval: Duration,
    /// How far a remote timestamp may be ahead of this node's wall clock and still be adopted, in
    /// milliseconds. A timestamp further ahead affects only its own document (`ahead.rs`).
    pub clock_ahead_max_ms: u64,
    /// Maximum number of pulls served concurrently. Further requests get a busy response.
    pub pulls_served_max: usize,
    /// Both sides cancel a pull that makes no progress for this long.
    pub pull_timeout: Duration,
    /// Backoff before pulling from the same peer again after a failure.
    pub pull_backoff: Duration,
    /// Maximum number of unacknowledged chunks in a pull.
    pub pull_window: usize,
    /// A chunk is closed once it holds at least this many bytes.
    pub chunk_bytes: usize,
    /// A chunk is also closed once it holds this many changes.
    pub chunk_changes: usize,
    /// A snapshot splits larger documents into pieces of about this many bytes, each with at least
    /// one write. A whole window of pieces can be in flight.
    pub piece_bytes: usize,
    /// A push is closed when it holds this many bytes or more.
    pub push_bytes: usize,
    /// Maximum number of operations in one write.
    pub operations_max: usize,
    /// Maximum size of one write in bytes, including keys.
    pub write_bytes_max: usize,
    /// Maximum number of writes waiting for acknowledgements. Further ones are refused.
    pub waiting_max: usize,
    /// The name of this node.
    pub name: PeerId,
    /// Minimum time for which a tombstone is kept.
    pub tombstone_age: Duration,
    /// A replica that is absent for longer is fenced, provided that a majority of the roster is present.
    pub absent_max: Duration,
    /// A replica installs a snapshot if it lacks at least this many writes, and more than half of a peer's.
    pub snapshot_from: u64,
    /// Maximum number of unacknowledged chunks in a snapshot; fewer if they exceed the usual 64 KiB.
    pub snapshot_window: usize,
    /// Bytes of memory for buffering a snapshot's dots before they are written to the dot index.
    /// Each flush rewrites nearly all rows written so far.
    pub index_bytes: usize,
    /// Maximum number of dot index rows written per transaction.
    pub index_rows: usize,
    /// How often the replica sends its status, in multiples of `vector_interval`. Beyond a full
    /// mesh it goes to one peer at a time, and less often as the roster grows.
    pub standing_every: u32,
    /// How large a full mesh may be, and how many links a replica has beyond it.
    pub mesh: Mesh,
    /// How long pushes wait for durability after a commit failed whose writes had already been
    /// pushed. Each such failure adds a permanent origin to all vectors, so the backoff doubles
    /// while the disk keeps failing, up to an hour.
    pub early_pause: Duration,
    /// In a tree: the delay before new writes are announced on lazy links. A longer delay lowers
    /// the overhead under heavy writes, but slows repair when the tree is broken.
    pub lazy_interval: Duration,
    /// In a tree: how long to wait for an announced write before requesting it. This should exceed
    /// the propagation time through the tree, with a commit at each hop.
    pub graft_timeout: Duration,
    /// In a tree: the size in bytes of the cache of recent writes, which serves grafts.
    pub recent_bytes: usize,
    /// The policy of each collection.
    pub policies: Policies,
    /// Maximum number of tracked peers. Further peers are ignored.
    pub peers_max: usize,
    /// The retention limits of the feed.
    pub feed: FeedBounds,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            vector_interval: Duration::from_secs(1),
            clock_ahead_max_ms: 500,
            pulls_served_max: 2,
            pull_timeout: Duration::from_secs(5),
            pull_backoff: Duration::from_millis(500),
            pull_window: 4,
            chunk_bytes: 512 * 1024,
            chunk_changes: 1024,
            piece_bytes: 512 * 1024,
            push_bytes: 1024 * 1024,
            operations_max: 256,
            write_bytes_max: 1024 * 1024 + 64 * 1024,
            waiting_max: 16_384,
            name: PeerId::new(""),
            tombstone_age: Duration::from_secs(24 * 3600),
            absent_max: Duration::from_secs(7 * 24 * 3600),
            snapshot_from: 50_000,
            snapshot_window: 128,
            index_bytes: 48 * 1024 * 1024,
            index_rows: 4096,
            standing_every: 10,
            early_pause: Duration::from_secs(60),
            mesh: Mesh::default(),
            lazy_interval: Duration::from_millis(100),
            graft_timeout: Duration::from_millis(500),
            recent_bytes: 4 * 1024 * 1024,
            policies: Policies::default(),
            peers_max: 1024,
            feed: FeedBounds::default(),
        }
    }
}
