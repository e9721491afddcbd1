//! Decides whether a database replicates, founds a lineage, joins one, or waits. No IO.

use std::cmp::Reverse;

use super::view::{Status, View};

#[derive(Debug, PartialEq)]
pub(super) enum Course {
    Replicate,
    Found,
    /// Copy from this node.
    Join(String),
    /// Wait to hear from this node.
    Wait(String),
}

impl View {
    pub(super) fn course(&self) -> Course {
        let (best, remembered) = (
            self.lineage(),
            self.membership
                .remembered
                .as_ref()
                .map(|remembered| remembered.lineage),
        );
        let reported = |status: &Status| status.lineage.is_some() || status.size.is_some();
        // Once the cluster has had data, a node that has left may hold the only copy.
        let mut expected = self
            .membership
            .others
            .iter()
            .filter(|(_, member)| !member.left || remembered.is_some());
        let silent = expected.find(|(node, _)| !self.peers.get(*node).is_some_and(reported));
        let wait = silent.map(|(node, _)| Course::Wait(node.clone()));
        let missing = remembered.is_some_and(|known| {
            best.is_none_or(|best| best.id != known.id && best.rank() < known.rank())
        });
        if missing && let Some(wait) = wait {
            return wait;
        }
        if self.own.has_lineage(best) {
            return Course::Replicate;
        }
        // Rows are not given up for a lineage that has never had any.
        let has_rows =
            self.own.lineage.is_none() && self.own.size.is_some_and(|(rows, _)| rows > 0);
        if best.is_some_and(|best| best.populated.is_some() || best.priority > 0 || !has_rows) {
            let holder = self
                .peers
                .iter()
                .find(|(_, peer)| peer.has_lineage(best))
                .map(|(node, _)| node.clone());
            return self
                .source()
                .map_or_else(|| Course::Wait(holder.unwrap_or_default()), Course::Join);
        }
        let founder = self
            .nodes()
            .max_by_key(|(node, status)| (status.size, Reverse(*node)))
            .map(|(node, _)| node);
        let other = founder.filter(|node| **node != self.config.node).cloned();
        wait.or(other.map(Course::Wait)).unwrap_or(Course::Found)
    }

    /// The most caught-up peer of the best lineage.
    pub(super) fn source(&self) -> Option<String> {
        let sources = self
            .peers
            .iter()
            .filter(|(_, peer)| peer.is_source(self.lineage()));
        sources
            .max_by_key(|(_, peer)| (peer.is_ready(), peer.vector.total()))
            .map(|(node, _)| node.clone())
    }
}
