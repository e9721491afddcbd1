//! Whose data starts a cluster, and why a node's does not. No IO.

use std::cmp::Reverse;
use std::time::Instant;

use basic_database_types::{Code, Error};
use basic_writer::{Phase, Reports};

use crate::engine::Contents;
use crate::state::status::Status;
use crate::state::view::{Goal, View};

impl View {
    /// Starts a new record with this node as the only holder of the data.
    pub(crate) fn found(&mut self, now: Instant) {
        let term = self.reports.values().map(|report| report.data_term).max();
        let node = self.quorum.node.clone();
        self.election
            .appoint(node, term.unwrap_or(0), now, &self.quorum, &Reports::new());
    }

    /// Whether no node's data is a cluster's, and this node's is the best to start one with.
    pub(crate) fn may_found(&self) -> bool {
        let rank = |status: &Status| {
            let merit = (status.former, status.contents?, !status.disposable);
            Some((merit, Reverse(status.id?)))
        };
        let Some(own) = rank(&self.own).filter(|_| self.isolation.is_none() && !self.leaving)
        else {
            return false;
        };
        let yields = |node: &String| {
            let peer = self.peers.get(node).filter(|peer| peer.lineage.is_none());
            peer.is_some_and(|peer| match self.record() {
                Some(_) => peer.contents.is_some(),
                None => peer.version.is_none() && rank(peer).is_some_and(|theirs| theirs < own),
            })
        };
        // After another topology, a start by hand or the loss of all records, only the last writer can have all rows.
        let is_entitled = match self.record() {
            Some(record) => {
                let has_data = self.own.contents == Some(Contents::Tables)
                    || self.local.was_uninstalled && self.expected().next().is_none()
                    || record.version.term == 1 && record.phase != Phase::Open;
                self.member().is_none() && record.writer == self.quorum.node && has_data
            }
            None => {
                self.own.former.is_none_or(|former| former.was_writer)
                    || self.expected().next().is_none()
            }
        };
        is_entitled && self.expected().all(yields)
    }

    /// Why this node's data is not part of a cluster, if there is no writer to copy from.
    pub(crate) fn why_not_founded(&self) -> Option<Error> {
        let contents = self
            .local
            .contents
            .filter(|_| self.member().is_none() && self.goal() == Goal::Wait)?;
        let mut next = "start the other nodes with topology \"primary\", and check [peer] seeds and the firewall, for TCP and UDP".to_owned();
        // A joining node has only what its own app had seeded, and that must not replace the cluster's data.
        let is_joining = self.config.is_disposable && self.record().is_none();
        if contents == Contents::Tables && !is_joining {
            next +=
                "; `basic-agent database adopt --as-source` makes this node's data the cluster's";
        }
        let missing = Vec::from_iter(
            self.expected()
                .filter(|node| !self.peers.contains_key(*node))
                .map(String::as_str),
        );
        let message = match (&self.isolation, self.record()) {
            (Some(reason), None) => reason.clone(),
            _ if !missing.is_empty() => format!("waiting for {}, to decide whose data is the cluster's", missing.join(", ")),
            _ if self.own.former.is_some() => return Some(self.lost_record()),
            (_, None) => return None,
            (_, Some(_)) if contents == Contents::Tables => "this node's data directory is not part of the cluster, or a server has run on it without the agent".to_owned(),
            (_, Some(_)) => "this node's data directory has no tables, and no writer can provide a copy".to_owned(),
        };
        Some(Error::new(Code::Isolated, message).next(next))
    }

    pub(crate) fn lost_record(&self) -> Error {
        let message = "the data of a node that has lost its writer record does not count, and the others may lack acknowledged writes";
        let next = match self.last_writer_without_record() {
            Some(node) => format!(
                "{node} was the last writer, so `basic-agent database adopt --as-source` on {node} loses nothing; then run `basic-agent database adopt` on the others"
            ),
            None if self.local.contents != Some(Contents::Tables) => "restore the last writer's host; this node has no tables, so it cannot be the source".to_owned(),
            None => "restore the last writer's host. Without it, `basic-agent database adopt --as-source` makes this node's data the cluster's, and may lose acknowledged writes".to_owned(),
        };
        Error::new(Code::Isolated, message).next(next)
    }

    /// The node whose data was the writer's in the last term that any node knows of, if it has lost the record.
    pub(crate) fn last_writer_without_record(&self) -> Option<&String> {
        let nodes = || self.peers.iter().chain([(&self.config.node, &self.own)]);
        let formers = nodes().filter_map(|(node, status)| Some((status.former?, node)));
        let (former, node) = formers.max()?;
        let mut terms = nodes().filter_map(|(_, status)| status.lineage.as_ref()?.last_term());
        let is_known = self.expected().all(|node| self.peers.contains_key(node));
        (is_known && former.was_writer && terms.all(|term| term <= former.term)).then_some(node)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use basic_writer::{Node, Quorum};

    use basic_writer::Store as _;

    use super::*;
    use crate::Config;
    use crate::data::directory::Member;
    use crate::data::history::{Lineage, Log};

    /// The term of a node's data and whether it was the writer's, if it was a cluster's.
    type Data = Option<(u64, bool)>;

    /// The views of nodes that have lost their records.
    fn views(data: [Data; 3]) -> Vec<View> {
        let names = ["a", "b", "c"];
        let now = Instant::now();
        let view = |id: u8| {
            let name = names[usize::from(id - 1)];
            let data = data[usize::from(id - 1)];
            let id = u64::from(id);
            let mut quorum = Quorum::default();
            quorum.node = Node::new(name, id);
            let mut view = View::new(Arc::new(Config::new(name, None, "/".into())), quorum, now);
            view.local.contents = Some(Contents::Tables);
            view.local.member = data.map(|(term, led)| {
                let mut member = Member::new(100 + id, Lineage::default());
                member.lineage.begin(term, term, Log::default());
                member.led = led;
                member
            });
            view.settle(now);
            view
        };
        let mut views = Vec::from_iter((1..=3).map(view));
        let statuses = Vec::from_iter(views.iter().map(|view| view.own.clone()));
        for view in &mut views {
            let others = names.into_iter().zip(&statuses);
            for (name, status) in others.filter(|(name, _)| *name != view.config.node) {
                let member = basic_database_types::Member {
                    address: ([127, 0, 0, 1], 1).into(),
                    live: true,
                    left: false,
                };
                view.membership.others.insert(name.to_owned(), member);
                view.peers.insert(name.to_owned(), status.clone());
            }
            view.settle(now);
        }
        views
    }

    fn founders(views: &[View]) -> Vec<&str> {
        let founding = views.iter().filter(|view| view.goal() == Goal::Found);
        founding.map(|view| view.config.node.as_str()).collect()
    }

    #[test]
    fn the_oldest_node_founds_a_new_cluster() {
        assert_eq!(founders(&views([None; 3])), ["a"]);
    }

    #[test]
    fn without_any_record_the_last_writer_founds_the_cluster() {
        let deposed_standby_writer = [Some((1, true)), Some((2, false)), Some((2, true))];
        assert_eq!(founders(&views(deposed_standby_writer)), ["c"]);
    }

    #[test]
    fn without_any_record_and_the_last_writers_data_all_wait() {
        let views = views([Some((1, true)), Some((2, false)), None]);
        assert!(founders(&views).is_empty());
        let next = views[1].why_not_founded().unwrap().next;
        assert!(next.contains("may lose acknowledged writes"), "{next}");
    }
}
