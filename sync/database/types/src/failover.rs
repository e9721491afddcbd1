//! The writer record, for operators.

use std::collections::BTreeSet;

use basic_writer::{Node, Phase, Quorum, Record};
use serde::{Deserialize, Serialize};

use crate::error::{Code, Error};

/// The writer record as one node knows it.
#[derive(Clone, Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(default)]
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
                "add a witness on a third host: `sudo basic-agent token` prints a token here, and `sudo basic-agent join - --witness --service` joins there",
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
        (!nodes.is_empty()).then(|| Error::new(Code::NoWriter, message))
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
