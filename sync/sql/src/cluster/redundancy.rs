//! What the loss of a host would mean now, for operators.

pub use basic_sql_types::Failover;

use super::Database;
use super::view::View;
use crate::error::{Code, Error};

impl Database {
    /// The writer record.
    pub fn failover(&self) -> Failover {
        if let Some(primary) = self.primary() {
            return primary.failover();
        }
        let view = self.view();
        let Some((record, quorum)) = view.record().zip(view.fencing.quorum.as_ref()) else {
            return Failover::default();
        };
        let writer = view.status(&record.writer.name);
        let mut failover = Failover::new(record, quorum, view.fencing.election.waiting_for());
        failover.has_unreplicated_commits =
            writer.is_some_and(|it| it.is_exposed || it.has_unreplicated_rows());
        failover
    }
}

impl View {
    /// This node's problems with the writer record. Those of the whole cluster are included.
    pub(super) fn redundancy_problems(&self) -> Vec<Error> {
        let Some(quorum) = &self.fencing.quorum else {
            return Vec::new();
        };
        let mut problems = Vec::new();
        let mut warn = |message: String, next: &str| {
            problems.push(Error::new(Code::Redundancy, message).next(next));
        };
        let nodes = |condition: &dyn Fn(Option<bool>) -> bool| {
            let nodes = self
                .nodes()
                .filter(|(_, status)| condition(status.vote.as_ref().map(|vote| vote.required)));
            nodes
                .map(|(node, _)| node.as_str())
                .collect::<Vec<_>>()
                .join(", ")
        };
        let (with, without) = (
            nodes(&|set| set == Some(true)),
            nodes(&|set| set == Some(false)),
        );
        if !with.is_empty() && !without.is_empty() {
            warn(
                format!(
                    "require_majority is set on {with} but not on {without}; it applies to all of them"
                ),
                "give all nodes the same [database] require_majority",
            );
        }
        let others = self
            .membership
            .others
            .values()
            .filter(|member| !member.left)
            .count();
        match self.record() {
            None if self.wants_record() && !self.expects_record() => {
                let old = nodes(&|set| set.is_none());
                let mut missing: Vec<_> = self.absent().map(String::as_str).collect();
                missing.extend(Some(old.as_str()).filter(|old| !old.is_empty()));
                if !missing.is_empty() && self.own.claim.is_some() {
                    warn(
                        format!(
                            "the writer is not fenced yet, so a failover can lose acknowledged writes; waiting for {}",
                            missing.join(", ")
                        ),
                        "upgrade and start those nodes, or remove them",
                    );
                }
            }
            None if !self.wants_record() && self.own.is_ready() && !self.config.writes_anywhere => {
                if !quorum.witnesses.is_empty() && self.absent().next().is_none() {
                    warn(
                        "the witness has no effect, because no node requires a majority".to_owned(),
                        "set [database] require_majority = true on the nodes with a database",
                    );
                } else if others == 1 && self.membership.others.len() == 1 {
                    let message = "both nodes write if the network between them fails, and updates can then be lost";
                    let next = "set [database] require_majority = true, and add a witness on a third host: `sudo basic-agent token` prints TOKEN here, and `sudo basic-agent join TOKEN --witness --service` joins there";
                    problems.push(Error::new(Code::Hint, message).next(next));
                }
            }
            None => {}
            Some(record) => {
                problems.extend(Failover::warnings(record, quorum, others));
                // Without a majority, the refusal of writes is reported already.
                if self.open_writer(record).is_none() && quorum.has_majority() {
                    problems.extend(self.blocked_election());
                }
            }
        }
        problems
    }

    pub(super) fn vote_problem(&self) -> Option<Error> {
        Failover::storage_problem(self.fencing.quorum.as_ref()?)
    }
}
