//! One node's view of the register, and what follows from it alone. No IO.

use std::collections::BTreeSet;

use crate::record::{Node, Phase, Record, Version};

/// What one node knows about the record and its voters.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Quorum {
    /// This node.
    pub node: Node,
    /// The newest record that this node knows.
    pub record: Option<Record>,
    /// The current voters.
    pub voters: BTreeSet<Node>,
    /// This node and its connected peers.
    pub connected: BTreeSet<Node>,
    /// The witnesses among those.
    pub witnesses: BTreeSet<String>,
    /// The expected members that are not connected.
    pub(crate) unheard: BTreeSet<String>,
    /// How many of the connected nodes are not stopping.
    pub(crate) staying: usize,
    /// The nodes that an operator has removed.
    pub removed: BTreeSet<String>,
    /// Why it cannot store its state. Until it can, it neither votes nor counts as fenced.
    pub failure: Option<String>,
    /// Which of its disks completes no syncs.
    pub stall: Option<String>,
    /// A sync has taken seconds, but not yet long enough for `stall`.
    pub(crate) may_stall: bool,
    /// An operator has paused automatic failover.
    pub is_paused: bool,
    /// All nodes are stopping together, so the record stays as it is.
    pub(crate) is_frozen: bool,
    /// The nodes that no other has heard for longer than their leases can last.
    pub(crate) expired: BTreeSet<String>,
}

impl Quorum {
    /// The id for this node's [`crate::Report`]. It has none while its disk cannot take writes,
    /// unless it is a writer that no other node could replace.
    pub fn id(&self) -> Option<u64> {
        let is_irreplaceable = self.record.as_ref().is_some_and(|record| {
            let is_only_holder = record.holders().all(|holder| *holder == self.node);
            record.writer == self.node
                && (is_only_holder || self.voters.len() == 1 || self.is_paused)
        });
        let is_able = self.failure.is_none() && (self.stall.is_none() || is_irreplaceable);
        is_able.then_some(self.node.id)
    }

    /// Whether most voters are connected.
    pub fn has_majority(&self) -> bool {
        2 * self.voters.intersection(&self.connected).count() > self.voters.len()
    }

    /// The record, unless the cluster no longer uses it.
    pub fn record_in_use(&self) -> Option<&Record> {
        (self.record.as_ref()).filter(|record| record.phase != Phase::Retired)
    }

    /// Whether this node is the writer that has opened in `term`, and reaches a majority.
    pub fn leads(&self, term: &Version) -> bool {
        self.has_majority()
            && self.record.as_ref().is_some_and(|record| {
                record.writer == self.node
                    && record.version.same_term(term)
                    && matches!(record.phase, Phase::Open | Phase::Draining { .. })
            })
    }

    /// Whether this node must refuse writes, because it can neither get one confirmed nor get a vote. `hears` returns
    /// whether the named peer's reports arrive.
    pub fn is_cut_off(&self, hears: impl Fn(&str) -> bool) -> bool {
        let can_confirm = |record: &Record| match record.writer == self.node {
            true => record.standbys.iter().any(|node| hears(&node.name)),
            false => hears(&record.writer.name),
        };
        !self.has_majority() && !self.record.as_ref().is_some_and(can_confirm)
    }

    /// Whether a leaving node need no longer wait: its vote has moved, or cannot. If all nodes are
    /// stopping, it waits for the writer instead, whose last writes need their standbys.
    pub(crate) fn has_left(&self) -> bool {
        match &self.record {
            Some(Record { writer, .. }) if self.is_frozen => {
                *writer == self.node || !self.connected.contains(writer)
            }
            _ => !self.voters.contains(&self.node) || !self.has_majority() || self.staying == 0,
        }
    }
}
