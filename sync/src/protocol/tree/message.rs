//! Broadcast tree messages.

use super::Census;
use crate::model::{Delta, Origin, PeerId, Seq, VersionVector};

/// A message along a link of the overlay.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TreeMessage {
    /// Forwarded writes of any origin. Those of one origin are in order.
    Forward {
        /// The writes.
        changes: Vec<Delta>,
    },
    /// Announces the changes to the sender's durable version vector.
    Have(Have),
    /// Makes the link lazy, because the receiver's pushes arrive sooner by another path.
    Prune,
    /// Makes the link eager, and requests writes from the receiver's cache.
    Graft {
        /// Which writes the sender lacks.
        wanted: VersionVector,
    },
    /// Some of the requested writes are no longer cached, and must be pulled.
    Gone,
    /// Queries which replicas have all writes of `origin` up to `upto` on disk.
    RollCall {
        /// The origin of the writes: the querying replica's, or one that is no longer in use.
        origin: Origin,
        /// The highest sequence number in question.
        upto: Seq,
        /// The query's round number. A higher round replaces a lower one for the same origin.
        round: u64,
    },
    /// The response to a roll call: how far replicas have the writes of `origin` on disk.
    Present {
        /// The queried origin.
        origin: Origin,
        /// The sender's highest contiguous sequence number.
        own: Option<Seq>,
        /// The same for other replicas, as reported to the sender.
        others: Vec<(PeerId, Seq)>,
    },
    /// The aggregated status of the replicas that the sender has counted.
    Census(Box<Census>),
}

/// An announcement: the vector entries of the origins that have changed since the last one on this link.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Have {
    /// The origin under which the sender writes now.
    pub origin: Origin,
    /// A random id of the sender's run. Change numbers restart with each run.
    pub life: u64,
    /// The announcement covers the sender's changes after this number. Changes are numbered from 1,
    /// and 0 means that it holds the whole vector.
    pub after: u64,
    /// The number of the last change covered.
    pub upto: u64,
    /// Acknowledges all of the receiver's changes up to this number.
    pub heard: u64,
    /// The sender's complete vector entry for each included origin.
    pub vector: VersionVector,
}
