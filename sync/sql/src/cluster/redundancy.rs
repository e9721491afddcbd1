//! What the loss of a host would mean now, for operators.

use std::collections::BTreeSet;

use basic_writer::{Node, Phase, Quorum, Record};
use serde::{Deserialize, Serialize};

use super::Database;
use super::view::View;
use crate::error::{Code, Error};

/// The writer record as one node knows it.
#[derive(Clone, Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(default)]
#[non_exhaustive]
#[schema(as = database::Failover)]
pub struct Failover {
    /// Whether the writer is chosen by majority and fenced. Otherwise the other fields are empty.
    pub fenced: bool,
    /// Raised whenever a node takes over.
    pub term: u64,
    /// The in-sync standbys. Without any, the writer writes alone.
    pub standbys: Vec<String>,
    /// The nodes that vote.
    pub voters: Vec<String>,
    /// The connected witnesses.
    pub witnesses: Vec<String>,
    /// The nodes without which this one can neither choose a writer nor become one safely.
    pub waiting_for: Vec<String>,
    /// The writer may have commits that no standby has, as during a migration with topology `per-node`.
    pub has_unreplicated_commits: bool,
}

impl Failover {
    /// Describes a record that is in use.
    pub fn new(record: &Record, quorum: &Quorum, waiting_for: &BTreeSet<String>) -> Self {
        let name = |node: &Node| node.name.clone();
        let is_fencing = matches!(record.phase, Phase::Fencing { .. });
        let standbys = record.standbys.iter().filter(|_| !is_fencing);
        Self {
            fenced: true,
            term: record.version.term,
            standbys: standbys.map(name).collect(),
            voters: quorum.voters.iter().map(name).collect(),
            witnesses: quorum.witnesses.iter().cloned().collect(),
            waiting_for: waiting_for.iter().cloned().collect(),
            has_unreplicated_commits: false,
        }
    }

    /// Why the loss of the writer would need an operator, with this many other databases.
    pub fn warnings(record: &Record, quorum: &Quorum, others: usize) -> Vec<Error> {
        let mut warnings = Vec::new();
        let mut warn = |message: &str, next: &str| {
            warnings.push(Error::new(Code::Redundancy, message).next(next));
        };
        if (others > 0 || quorum.connected.len() > 1)
            && record.standbys.is_empty()
            && record.phase == Phase::Open
        {
            warn(
                &format!(
                    "{} writes alone: no standby is in sync, so no node takes over if it fails",
                    record.writer.name
                ),
                "restore the other nodes; they become standbys once they have caught up",
            );
        }
        if quorum.is_paused {
            warn(
                "automatic failover is paused, so no node takes over if the writer fails",
                "`basic-agent database resume` ends the pause before its time",
            );
        }
        if others == 1 && quorum.voters.len() == 1 && quorum.witnesses.is_empty() {
            warn(
                "two nodes cannot outvote each other, so a failure of the writer needs an operator",
                "add a witness on a third host: `sudo basic-agent token` prints TOKEN here, and `sudo basic-agent join TOKEN --witness --service` joins there",
            );
        }
        warnings
    }

    /// Why no writer can be chosen, if that is so.
    pub fn refusal(quorum: &Quorum, waiting_for: &BTreeSet<String>) -> Option<Error> {
        let nodes = Vec::from_iter(waiting_for.iter().map(String::as_str)).join(", ");
        let cause = match quorum.has_majority() {
            true => "acknowledged writes may exist only on unavailable nodes",
            false => "this node cannot reach a majority of the voters",
        };
        let message = format!("writes are refused because {cause}; waiting for {nodes}");
        Some(Error::new(Code::NoWriter, message)).filter(|_| !nodes.is_empty())
    }

    /// A hung disk or the failure to store the record, which only that node knows of.
    pub fn storage_problem(quorum: &Quorum) -> Option<Error> {
        if let Some(stall) = &quorum.stall {
            let next = "check the disk and the kernel's log; the node resumes by itself once the disk responds";
            return Some(Error::new(Code::Server, stall.clone()).next(next));
        }
        let failure = quorum.failure.as_ref()?;
        let message = format!(
            "it cannot store the writer record, so it neither votes nor takes over: {failure}"
        );
        Some(
            Error::new(Code::Full, message)
                .next("free disk space in its data directory; it resumes by itself"),
        )
    }
}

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
        Failover {
            has_unreplicated_commits: writer
                .is_some_and(|it| it.is_exposed || it.has_unreplicated_rows()),
            ..Failover::new(record, quorum, view.fencing.election.waiting_for())
        }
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
