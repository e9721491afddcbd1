//! What a store reports to the state machine.

use std::collections::BTreeMap;

use crate::record::{Node, Record, Version};
use crate::standbys::Confirmation;

/// How much data a node holds durably.
pub trait Position: Clone {
    /// Whether this position includes everything in `other`.
    fn covers(&self, other: &Self) -> bool;
}

/// The roles that a node's data allows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Health {
    /// The node can take no role at the moment.
    #[default]
    Down,
    /// The node can remain the writer, but no other node can follow it.
    Alone,
    /// The node can write or follow.
    Ready,
}

/// One snapshot of a node. `version` and `position` must have been read together.
#[derive(Clone, Debug, Default)]
#[cfg_attr(test, derive(PartialEq))]
pub struct Report<P> {
    /// The node's voter id, unless it cannot store the record.
    pub id: Option<u64>,
    /// The newest record that it knows.
    pub version: Option<Version>,
    /// The roles that its data allows.
    pub health: Health,
    /// The node's position, if that is known and includes every write that it has acknowledged.
    pub position: Option<P>,
    /// The node is known to have no data, so it reports no position.
    pub is_empty: bool,
    /// The node has none of the data that it had as a member, as after the loss of its disk.
    pub has_lost_data: bool,
    /// The newest term whose writer has accepted all of its data, and whose writes it had then.
    /// Zero from the time its data is replaced until that holds again.
    pub data_term: u64,
    /// Grows with its position.
    pub size: u64,
    /// The node is healthy and not drained.
    pub preferred: bool,
    /// The node is not preferred, but would serve the site, unlike other nodes that are not.
    pub is_second_choice: bool,
    /// As the writer, the node serves nobody until the former writer's lease has run out.
    pub needs_lease: bool,
    /// The node fails to store the app's files, so it must not count as a standby.
    pub lacks_storage: bool,
    /// The node's app cannot create files.
    pub is_unwritable: bool,
    /// The store's disk is full, so its commits may block indefinitely.
    pub is_full: bool,
    /// The node would need seconds to apply its backlog before it could accept writes.
    pub has_backlog: bool,
    /// As the writer, the node has data that a successor would lack, so it calls every handover off.
    pub keeps_role: bool,
    /// The node's agent has not caught up since its start. Only the node's own report says so.
    pub is_starting: bool,
    /// The node is stopping.
    pub leaving: bool,
    /// The node has a new copy, and has not yet streamed from the writer. While nothing is written its position is the
    /// writer's, which shows nothing about its replication.
    pub has_never_followed: bool,
    /// The node has requests in flight that a handover must wait for.
    pub busy: bool,
    /// The node receives the writer's reports.
    pub sees_writer: bool,
    /// The node's store is the writer's in the term of `version`.
    pub is_leading: bool,
    /// The node's data is being replaced by a copy, so it has no position.
    pub is_copying: bool,
    /// The node's [`crate::Election::waiting_for`] is not empty.
    pub waiting: bool,
    /// The confirmation that its writes have required since before `position` was read. Only the
    /// writer's is used.
    pub confirmation: Confirmation,
}

/// The reports of this node and the connected ones, by name.
pub type Reports<P> = BTreeMap<String, Report<P>>;

impl<P> Report<P> {
    /// Whether the node can be expected to learn of a change to the record.
    pub(crate) fn follows_record(&self) -> bool {
        self.id.is_some() && !self.waiting
    }

    /// Whether the node could take over.
    pub(crate) fn is_able(&self) -> bool {
        self.follows_record() && self.health == Health::Ready && !self.leaving
    }

    /// Whether the node could take over, and has the space to write.
    pub(crate) fn can_commit(&self) -> bool {
        self.is_able() && !self.is_full
    }

    /// The reported position, if the report is from `node` and that has entered the record's term.
    pub(crate) fn fenced(&self, node: &Node, record: &Record) -> Option<&P> {
        let is_fenced = self.id == Some(node.id) && self.version?.same_term(&record.version);
        self.position.as_ref().filter(|_| is_fenced)
    }
}
