//! Verification options and results.

use std::time::Duration;

use bytes::Bytes;
use thiserror::Error;

use crate::model::PeerId;
use crate::verify::{Difference, Fault, FaultKind, Reason};

/// What to compare, and whether to repair.
#[derive(Clone, Debug)]
pub struct VerifyOptions {
    /// Also check each node's internal tables and stored digest.
    pub deep: bool,
    /// What to do about differences.
    pub repair: Repair,
    /// The time limit. If it expires, the report is marked as incomplete.
    pub limit: Duration,
}

/// What to do about differences.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Repair {
    /// Only report them.
    No,
    /// Report the planned repairs without applying them.
    Plan,
    /// Repair them, provided that every node participates.
    Apply,
    /// Repair them on the nodes that participate.
    ApplyPartly,
}

/// A comparison could not start or was aborted. Repairs already made remain in effect.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum VerifyError {
    /// This node is already running a comparison.
    #[error("this node is already running a comparison; try again when it is done")]
    UnderWay,
    /// This node's own store cannot be read.
    #[error("this node's own store cannot be compared: {0}")]
    Own(String),
    /// A node is not participating, so nothing is repaired.
    #[error(
        "{node} is not participating ({reason}), and its data may determine which copy is correct; nothing was changed"
    )]
    Incomplete {
        /// The missing node.
        node: PeerId,
        /// Why it is not participating.
        reason: String,
    },
}

/// The result of a comparison.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Report {
    /// All nodes, this one first, then by name.
    pub nodes: Vec<NodeReport>,
    /// Whether the comparison ran to completion.
    pub complete: bool,
    /// The first [`FINDINGS_MAX`] keys that differ; states are in the order of `nodes`.
    pub findings: Vec<Finding>,
    /// How many keys differ.
    pub differing: u64,
    /// The number of differing keys that could not be judged, because the nodes did not catch up in time.
    pub undecided: u64,
    /// The first of them.
    pub undecided_keys: Vec<Bytes>,
    /// The number of keys that differed only because of in-flight writes. These are not faults.
    pub in_flight: u64,
    /// The number of keys repaired.
    pub mended: u64,
    /// How long it took.
    pub took: Duration,
}

/// The maximum number of keys or faults in each list of a report.
pub const FINDINGS_MAX: usize = 1000;

/// One node's results.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeReport {
    /// The node's name.
    pub node: PeerId,
    /// Why it dropped out, if it did.
    pub failed: Option<String>,
    /// The number of its documents compared, excluding tombstones.
    pub documents: u64,
    /// The number of rows checked in its internal tables.
    pub rows: u64,
    /// Whether its stored digest matches its documents. `None` if the check was not requested or
    /// did not finish.
    pub digest_right: Option<bool>,
    /// The first faults found in its internal tables.
    pub faults: Vec<Fault>,
    /// The total number of faults.
    pub faulty: u64,
    /// The number of faults for which a repair was applied.
    pub mended: u64,
}

/// A key that differs, and what to do about it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Finding {
    /// The key and its differing parts.
    pub difference: Difference,
    /// The repair, if a plan or a repair was requested.
    pub remedy: Option<Remedy>,
}

/// The planned or applied repair of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Remedy {
    /// The nodes that must adopt the chosen document, as indexes into the report's `nodes`.
    pub nodes: Vec<usize>,
    /// Why that document was chosen. `None` if no node has a usable copy.
    pub reason: Option<Reason>,
    /// The state of the repair.
    pub outcome: Outcome,
}

/// The state of a repair.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// Only planned.
    Planned,
    /// Repaired: all nodes hold the same document.
    Mended,
    /// Not repaired, because the key kept changing or a node failed. Try again.
    Open,
    /// No node has a readable copy.
    Impossible,
    /// The document may have been deleted, so an operator must decide. Nothing was changed.
    Doubtful,
}

impl Report {
    /// Whether all nodes participated to the end, and the requested checks left no unrepaired problem.
    pub fn is_clean(&self) -> bool {
        let well = |node: &NodeReport| {
            node.failed.is_none() && node.faulty == 0 && node.digest_right != Some(false)
        };
        let settled = self.differing == self.mended && self.undecided == 0;
        self.complete && settled && self.nodes.iter().all(well)
    }
}

impl NodeReport {
    pub(super) fn new(node: PeerId) -> Self {
        Self {
            node,
            failed: None,
            documents: 0,
            rows: 0,
            digest_right: None,
            faults: Vec::new(),
            faulty: 0,
            mended: 0,
        }
    }

    pub(super) fn record(&mut self, faults: &[Fault]) {
        let capacity = FINDINGS_MAX.saturating_sub(self.faults.len());
        self.faults.extend(faults.iter().take(capacity).cloned());
        self.faulty += u64::try_from(faults.len()).unwrap_or(u64::MAX);
        if faults.iter().any(|fault| fault.kind == FaultKind::Digest) {
            self.digest_right = Some(false);
        }
    }
}
