//! When a cluster may replicate tables without a key, and which node starts to. No IO.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Status, View};

/// What a status says about multisets.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::cluster) struct Multisets {
    /// Upgrade from 0.2.0: always true, or that release replicates no new table without a key.
    pub(in crate::cluster) is_known: bool,
    /// Upgrade from 0.2.0: the same, in a cluster with a link.
    pub(in crate::cluster) is_known_to_link: bool,
    /// The tables that are not replicated only because they have no key.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(in crate::cluster) waiting: BTreeSet<String>,
}

impl View {
    /// Whether the cluster has a fenced writer, or is about to elect one.
    pub(in crate::cluster) fn expects_fence(&self) -> bool {
        // The status has no vote until the writer record is loaded.
        let is_required = self.config.require_majority && !self.config.writes_anywhere;
        is_required || self.wants_record() || self.record().is_some()
    }

    /// The waiting tables whose rows this node makes the cluster's. The writer does that, unless only
    /// one other node has rows in the table.
    pub(in crate::cluster) fn multisets_to_start(&self) -> BTreeSet<String> {
        let is_ready = |node| self.peers.get(node).is_some_and(Status::is_ready);
        let members = self.membership.others.iter();
        let mut present = members.filter(|(_, member)| !member.left);
        if self.own.standby || !present.all(|(node, _)| is_ready(node)) {
            return BTreeSet::new();
        }
        let starts = |label: &&String| {
            let has_rows = |status: &Status| status.unreplicated.get(*label) == Some(&true);
            // This node's table may be the plain copy of a partitioned one, for example.
            let has_other_cause = |peer: &Status| {
                peer.unreplicated.contains_key(*label) && !peer.multisets.waiting.contains(*label)
            };
            let is_source = match self.peers.values().any(has_rows) {
                true => self.own.open && has_rows(&self.own),
                false => self.own.open || has_rows(&self.own),
            };
            is_source && !self.peers.values().any(has_other_cause)
        };
        let waiting = self.own.multisets.waiting.iter();
        waiting.filter(starts).cloned().collect()
    }
}
