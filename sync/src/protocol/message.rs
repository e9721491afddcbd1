//! Messages between replicas.

use super::bootstrap::SnapshotChunk;
use super::replica_status::Standing;
use super::tree::TreeMessage;
use crate::model::{Delta, Key, Origin, Seq, VersionVector};
use crate::storage::RosterLine;

/// A message to one peer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Message {
    /// New writes of the sender, in the order of their sequence numbers.
    Push {
        /// The writes, all from the sender's current origin.
        changes: Vec<Delta>,
    },
    /// The writes that the sender has on disk. Sent when a link comes up, and periodically.
    Vector {
        /// The origin under which the sender writes now.
        origin: Origin,
        /// The sender's version vector.
        vector: VersionVector,
    },
    /// The sender has all writes of `origin` up to `upto` on disk.
    Ack {
        /// The origin of the writes.
        origin: Origin,
        /// The highest acknowledged sequence number.
        upto: Seq,
    },
    /// Asks for everything that `vector` lacks.
    PullRequest {
        /// Chosen by the requester; all messages of the session carry it.
        session: u64,
        /// The requester's version vector.
        vector: VersionVector,
    },
    /// A chunk of the response to a pull.
    PullChunk(PullChunk),
    /// The requester has processed a chunk and is ready for another.
    PullMore {
        /// The session id.
        session: u64,
    },
    /// The sender cannot serve the session, for example because it is at its limit. Retry later or with another peer.
    Busy {
        /// The id of the refused session.
        session: u64,
    },
    /// Like [`Message::Vector`], with the rest of the sender's replica status. Sent when a link
    /// comes up, when the status changes, and periodically.
    Standing(Box<Standing>),
    /// Asks for a snapshot.
    SnapshotRequest {
        /// Chosen by the requester; all messages of the session carry it.
        session: u64,
        /// Resume after this key; the requester has everything up to it.
        after: Option<Key>,
        /// The requester's roster entry.
        line: RosterLine,
    },
    /// A part of a snapshot.
    SnapshotChunk(Box<SnapshotChunk>),
    /// A broadcast tree message, for clusters beyond a full mesh.
    Tree(TreeMessage),
}

/// A chunk of the response to a pull.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PullChunk {
    /// The session id.
    pub session: u64,
    /// Number of this chunk, from 0. A chunk that is missing ends the session.
    pub index: u64,
    /// Writes that the requester lacks.
    pub changes: Vec<Delta>,
    /// On the last chunk: the vector that the requester may claim once it has applied all chunks of the session.
    pub claim: Option<VersionVector>,
}
