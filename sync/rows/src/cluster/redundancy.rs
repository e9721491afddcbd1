//! What the loss of a host would mean now, for operators.

use basic_database_types::{Code, Error, Failover};

use super::Database;
use super::view::View;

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
        let others = self
            .membership
            .others
            .values()
            .filter(|member| !member.left)
            .count();
        match self.record() {
            None if self.wants_record() && !self.expects_record() => {
                let starting = self.nodes().filter(|(_, status)| status.vote.is_none());
                let missing = self.absent().chain(starting.map(|(node, _)| node));
                let missing = Vec::from_iter(missing.map(String::as_str));
                if !missing.is_empty() && self.own.claim.is_some() {
                    warn(
                        format!(
                            "the writer is not fenced yet, so a failover can lose acknowledged writes; waiting for {}",
                            missing.join(", ")
                        ),
                        "start those nodes, or remove them",
                    );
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
