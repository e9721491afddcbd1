//! A replica's inputs and outputs.

use std::time::Duration;

use thiserror::Error;

use super::Message;
use crate::model::document::{Action, Revision};
use crate::model::{Delta, Dot, Key, PeerId, VersionVector};
use crate::storage::StoreError;
use crate::storage::repair::{Mend, Mended};

/// The current time, supplied by the driver.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Now {
    /// Milliseconds since 1970; may step in either direction.
    pub wall_ms: u64,
    /// Time since some fixed moment; never runs backwards. For deadlines.
    pub elapsed: Duration,
}

/// Number by which a caller recognises the reply to its write.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct RequestId(pub u64);

/// An event for a replica to handle.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Input {
    /// A client's write.
    Write(WriteRequest),
    /// Writes restored from a backup.
    TakeIn(TakeIn),
    /// The connection to this peer is up.
    LinkUp(PeerId),
    /// The connection to this peer is down; messages to it are dropped.
    LinkDown(PeerId),
    /// The complete list of peers.
    Peers(Vec<PeerId>),
    /// A message from a peer.
    Message(PeerId, Message),
    /// Repairs to the store, applied in order.
    Mend(RequestId, Vec<Mend>),
    /// An operator's resolution of quarantined writes.
    Decide(Decide),
    /// An operator has removed this node. Its replicas are fenced immediately.
    GiveUp(PeerId),
    /// Asks which peers have this write on disk ([`Status::peer_has`](super::Status::peer_has)).
    /// This queries the peers without a direct link, which do not report on their own.
    CallRoll(Dot),
    /// Time has passed.
    Tick,
    /// The replica is shutting down. Waiting writes get a reply with the acknowledgements received so far.
    Settle,
}

/// A client's write: operations that take effect together or not at all.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WriteRequest {
    /// Returned with the reply.
    pub id: RequestId,
    /// What to write, at least one.
    pub operations: Vec<Operation>,
    /// How many peers must have the write on disk before the reply.
    pub acks: AckTarget,
    /// The maximum wait for those acknowledgements.
    pub acks_timeout: Duration,
}

/// A part of a backup, applied as if a peer had sent it. Every write keeps its version, so nothing
/// newer is overwritten.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TakeIn {
    /// Returned with the reply.
    pub id: RequestId,
    /// The writes.
    pub changes: Vec<Delta>,
    /// On the last part: the vector that the replica may claim once all parts are applied.
    pub claim: Option<VersionVector>,
}

/// Resolves quarantined writes ([`storage::exported`](crate::storage::exported)) atomically.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Decide {
    /// Returned with the reply.
    pub id: RequestId,
    /// The numbers of the quarantined writes.
    pub numbers: Vec<u64>,
    /// Whether to reapply them as new writes before they are removed from quarantine.
    pub write: bool,
}

/// The durable result of restoring a part of a backup, as counts of writes.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct TakenIn {
    /// Writes that were new and were applied.
    pub taken_in: u64,
    /// Writes that were new but already superseded.
    pub superseded: u64,
    /// Writes that were already present, or whose successors were.
    pub repeated: u64,
    /// The repeated writes whose documents have since been deleted. Those documents stay deleted.
    pub deleted: u64,
    /// Writes that were quarantined. They come from a fenced replica and are at or below the low
    /// watermark, so they may have been deleted since.
    pub exported: u64,
}

/// One operation of a write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Operation {
    /// The document's key.
    pub key: Key,
    /// The action to perform.
    pub action: Action,
    /// The precondition.
    pub condition: Condition,
    /// The time to live from now; `None` uses the collection's policy.
    pub ttl: Option<Duration>,
}

impl Operation {
    /// An operation without a condition.
    pub fn new(key: Key, action: Action) -> Self {
        Self {
            key,
            action,
            condition: Condition::Always,
            ttl: None,
        }
    }

    /// The size of its body and key in bytes.
    pub fn weight(&self) -> usize {
        let body = match &self.action {
            Action::Put(body) | Action::Patch(body) => body.len(),
            Action::Delete => 0,
        };
        self.key.name().len() + body
    }
}

/// A condition on what this node holds for a key before the write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Condition {
    /// No condition.
    Always,
    /// The document is at this revision (`If-Match`).
    Is(Revision),
    /// There is a document (`If-Match: *`).
    Exists,
    /// There is no document (`If-None-Match: *`).
    Absent,
}

/// On how many peers' disks a write must be before it is acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AckTarget {
    /// On this node's disk alone.
    Local,
    /// And on those of this many peers.
    Peers(usize),
    /// Durable on every peer that is known when the write arrives. Beyond a full mesh, peers
    /// without a direct link are queried (`tree/calls.rs`).
    All,
}

/// An action for the driver to perform. Its contents are already durable, except for the outputs of
/// [`stage`](super::stage).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Output {
    /// The reply to a write.
    Reply(RequestId, Result<WriteReceipt, WriteRefused>),
    /// The results of repairs.
    Mended(RequestId, Vec<Mended>),
    /// The reply to [`Input::TakeIn`].
    TakenIn(RequestId, Result<TakenIn, WriteRefused>),
    /// Send to one peer.
    Send(PeerId, Message),
    /// Send to every linked peer.
    Broadcast(Message),
    /// Send to these peers, if any.
    Multicast(Vec<PeerId>, Message),
}

/// A write is durable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WriteReceipt {
    /// The revision of the document after each operation, in their order.
    pub revisions: Vec<Revision>,
    /// How many peers had it on disk when the reply was given.
    pub acks: usize,
    /// Whether the requested number of acknowledgements was reached.
    pub complete: bool,
}

/// A write was refused; nothing of it took effect.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum WriteRefused {
    /// No operation.
    #[error("the write contains no operation")]
    Empty,
    /// Too many operations.
    #[error("the write contains {count} operations; at most {most} are allowed per write")]
    TooManyOperations {
        /// The number of operations.
        count: usize,
        /// The limit.
        most: usize,
    },
    /// A document is or would become too large.
    #[error("the document has {bytes} bytes; at most {most} are allowed")]
    DocumentTooLarge {
        /// The document's size in bytes.
        bytes: usize,
        /// The collection's limit in bytes.
        most: usize,
    },
    /// A document's lists and objects nest too deep. The message includes advice.
    #[error("{0}")]
    DocumentTooDeep(String),
    /// The operation is invalid under the collection's merge rule. The message says what to send instead.
    #[error("{0}")]
    Unfit(String),
    /// The operation conflicts with the key's current value. The message includes advice.
    #[error("{0}")]
    Conflict(String),
    /// The operations together are too large.
    #[error("the write totals {bytes} bytes; at most {most} are allowed per write")]
    TooLarge {
        /// The write's size in bytes.
        bytes: usize,
        /// The limit in bytes.
        most: usize,
    },
    /// One of several operations is refused, and the others with it.
    #[error("operation {index}: {reason}")]
    Operation {
        /// The operation's index, from 0.
        index: usize,
        /// Why it was refused.
        reason: Box<WriteRefused>,
    },
    /// There is nothing to delete.
    #[error("there is no document {0:?}")]
    NotFound(Key),
    /// The condition does not hold.
    #[error("the document {key:?} does not meet the precondition")]
    ConditionFailed {
        /// The document's key.
        key: Key,
        /// Its revision, if there is one.
        current: Option<Revision>,
    },
    /// Too many writes are waiting for peers.
    #[error(
        "too many writes are waiting for other nodes; try again shortly, or write without acks"
    )]
    TooManyWaiting,
    /// A backup cannot be restored while this node installs a snapshot.
    #[error(
        "this node is installing a snapshot and does not know yet what was deleted; restore on another node, or when it is done"
    )]
    Filling,
    /// The write is not quarantined; it may have been resolved in the meantime.
    #[error("write {0} is not quarantined; list the quarantined writes again")]
    NotExported(u64),
    /// The disk is full.
    #[error("the disk of this node is full; free some space to resume writes")]
    DiskFull,
    /// The store failed during the commit. The write may or may not be durable.
    #[error("this node's disk failed; the write may or may not have been applied: {0}")]
    Storage(String),
}

impl WriteRefused {
    /// The underlying reason, without the index of the operation.
    pub fn reason(&self) -> &WriteRefused {
        match self {
            Self::Operation { reason, .. } => reason.reason(),
            other => other,
        }
    }

    /// Attributes the refusal to the operation at `index`.
    pub(super) fn of_operation(self, index: usize) -> Self {
        match self {
            // This limit applies to the whole write.
            Self::TooLarge { .. } => self,
            reason => Self::Operation {
                index,
                reason: Box::new(reason),
            },
        }
    }
}

impl From<&StoreError> for WriteRefused {
    fn from(error: &StoreError) -> Self {
        match error {
            StoreError::Full(_) => Self::DiskFull,
            other => Self::Storage(other.to_string()),
        }
    }
}
