//! The writer record. These types are stored and sent as JSON.

use std::cmp::{Ordering, Reverse};
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::standbys::STANDBYS_MAX;

/// One node with one data directory. A node that loses its directory gets a new id, and so inherits
/// neither its vote nor its place among the standbys.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Node {
    /// The node's name in the cluster.
    pub name: String,
    /// Not zero, and lower for an older data directory.
    pub id: u64,
}

/// One Raft group. An operator's override founds a new one, which every node prefers to the old.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Group {
    epoch: u64,
    founder: u64,
}

/// Identifies one state of the record. Later states are greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version {
    pub(crate) group: Group,
    pub(crate) revision: u64,
    /// Raised whenever a node begins to take over, even from itself.
    pub term: u64,
}

/// The writer, and the nodes that have every acknowledged write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// A proposal takes effect only if it directly follows the current version.
    pub version: Version,
    /// The node that writes, or is taking over.
    pub writer: Node,
    /// Unless this is empty, each acknowledged write is on at least one of them.
    pub standbys: BTreeSet<Node>,
    /// The current stage of the term.
    pub phase: Phase,
}

/// The stages of a term.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// The writer is collecting the acknowledged writes. The standbys are still those of `former`.
    Fencing {
        /// The last writer that opened.
        former: Node,
    },
    /// The writer accepts writes.
    Open,
    /// Proxies queue new writes, and those in flight finish.
    Draining {
        /// The next writer.
        successor: Node,
    },
    /// The cluster no longer uses the record.
    Retired,
}

/// The state that Raft replicates.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Agreed {
    /// The last log entry that it includes.
    pub(crate) index: u64,
    pub(crate) voters: BTreeSet<Node>,
    pub(crate) record: Record,
}

impl Node {
    /// A node with this name and id.
    pub fn new(name: impl Into<String>, id: u64) -> Self {
        Self {
            name: name.into(),
            id,
        }
    }
}

/// Of two groups that were founded independently, the one from the older data directory wins.
impl Ord for Group {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.epoch, Reverse(self.founder)).cmp(&(other.epoch, Reverse(other.founder)))
    }
}

impl PartialOrd for Group {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Version {
    /// The first version of a group that replaces that of `previous`.
    pub(crate) fn founded(previous: Option<Self>, founder: &Node, term: u64) -> Self {
        Self {
            group: Group {
                epoch: previous.map_or(0, |previous| previous.group.epoch + 1),
                founder: founder.id,
            },
            revision: 0,
            term,
        }
    }

    /// Whether both versions belong to the same term of the same group.
    pub fn same_term(&self, other: &Self) -> bool {
        (self.group, self.term) == (other.group, other.term)
    }

    /// Whether both versions belong to the same Raft group, so that no override lies between them.
    pub fn same_group(&self, other: &Self) -> bool {
        self.group == other.group
    }

    /// Whether this version's group has replaced another, as an override of the voters does.
    pub fn follows_override(&self) -> bool {
        self.group.epoch > 0
    }

    pub(crate) fn follows(&self, other: &Self) -> bool {
        self.group == other.group && self.revision == other.revision + 1
    }
}

impl Record {
    /// The proposal that stops using the record.
    pub fn retired(&self) -> Self {
        self.next(Phase::Retired)
    }

    /// The last writer that opened.
    pub fn last_writer(&self) -> &Node {
        match &self.phase {
            Phase::Fencing { former } => former,
            _ => &self.writer,
        }
    }

    /// The nodes that together have every acknowledged write.
    pub fn holders(&self) -> impl Iterator<Item = &Node> {
        [self.last_writer()].into_iter().chain(&self.standbys)
    }

    /// The node to which the writer is handing over.
    pub fn successor(&self) -> Option<&Node> {
        match &self.phase {
            Phase::Draining { successor } => Some(successor),
            _ => None,
        }
    }

    /// Whether `node` is a holder, or is not needed as one. A rolling restart stops the next
    /// node once this one is ready, so it must be a standby by then.
    pub fn has_placed(&self, node: &Node) -> bool {
        self.holders().any(|holder| holder == node) || self.standbys.len() >= STANDBYS_MAX
    }

    /// Whether `proposer` may propose `next`. These are the invariants of every vote.
    pub(crate) fn allows(&self, next: &Self, proposer: &Node) -> bool {
        let is_valid = match &next.phase {
            // The holders stay until the successor has collected their writes.
            Phase::Fencing { former } => {
                next.version.term > self.version.term
                    && former == self.last_writer()
                    && next.standbys == self.standbys
            }
            _ => {
                next.version.term == self.version.term
                    && next.writer == self.writer
                    && self.writer == *proposer
                    && !next.standbys.contains(&next.writer)
            }
        };
        is_valid && next.version.follows(&self.version)
    }

    pub(crate) fn next(&self, phase: Phase) -> Self {
        let mut next = self.clone();
        next.version.revision += 1;
        next.phase = phase;
        next
    }

    pub(crate) fn draining(&self, successor: Node) -> Self {
        self.next(Phase::Draining { successor })
    }

    pub(crate) fn taken_over(&self, writer: Node, term: u64) -> Self {
        let former = self.last_writer().clone();
        let mut next = self.next(Phase::Fencing { former });
        (next.writer, next.version.term) = (writer, term);
        next
    }
}

impl Agreed {
    pub(crate) fn group(&self) -> Group {
        self.record.version.group
    }

    pub(crate) fn is_newer_than(&self, other: Option<&Self>) -> bool {
        other.is_none_or(|other| (self.group(), self.index) > (other.group(), other.index))
    }
}
