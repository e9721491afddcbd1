//! Decides whether a database replicates, founds a lineage, joins one, or waits. No IO.

use std::cmp::Reverse;

use basic_database_types::{Member, State};

use super::view::{Isolation, Status, View};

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
        if best.is_none() && self.isolation.is_some() {
            return Course::Wait("a seed".to_owned());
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

    /// Whether every running member has reported its database, or has none.
    pub(super) fn has_heard_all(&self) -> bool {
        let has_reported = |peer: &Status| peer.state != State::Starting || peer.lineage.is_some();
        let mut live = self
            .membership
            .others
            .iter()
            .filter(|(_, member)| member.live);
        live.all(|(node, _)| {
            self.unconfigured.contains(node) || self.peers.get(node).is_some_and(has_reported)
        })
    }

    /// Whether an isolation ends once this node has pulled from the connected peers.
    pub(super) fn may_end_isolation(&self) -> bool {
        let has_source = self
            .peers
            .values()
            .any(|peer| peer.is_source(self.own.lineage));
        let may_end =
            |isolation: &Isolation| has_source || (isolation.released && self.has_heard_all());
        self.isolation.as_ref().is_some_and(may_end)
    }

    /// Whether a waiting node may serve as it did before `[database]` was set. It must, while other
    /// members still lack that setting, or a rolling restart could never enable replication.
    pub(super) fn serves_unreplicated(&self) -> bool {
        let has_rows = self.own.size.is_some_and(|(rows, _)| rows > 0);
        let is_late = |(node, member): (&String, &Member)| match member.live {
            true => self.unconfigured.contains(node),
            false => has_rows && !member.left,
        };
        self.own.claim.is_none() && !self.own.stale && self.membership.others.iter().any(is_late)
    }

    /// Whether the database has caught up, or cannot without help. Only then is the app launched,
    /// because most apps fill an empty database.
    pub(super) fn has_started(&self) -> bool {
        match self.own.state {
            _ if self.config.shared => {
                self.own.stalled || !matches!(self.own.state, State::Starting | State::Copying)
            }
            State::Blocked | State::Paused | State::Uninstalled => true,
            State::Ready => !self.own.stale,
            State::Waiting => self.serves_unreplicated(),
            state => {
                let has_failed = state == State::Unavailable || self.own.stalled;
                has_failed
                    && !self.own.stale
                    && self.lineage().is_none_or(|_| self.own.lineage.is_some())
            }
        }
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
