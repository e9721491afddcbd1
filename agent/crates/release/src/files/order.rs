//! When a node applies a new version of a file, and when its failure takes the version back on all nodes. No IO.
//!
//! The order only decides which node tries a version first. Whether a node may stop for its restart is decided with all
//! other rollouts, when it asks for its turn.

/// How often a trial is repeated that a failover has interrupted. More would mean that the version causes them.
pub const REPEATS_MAX: u32 = 2;

/// When a node restarts with a new version of a file.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Turn {
    /// The app runs only here, so only this node can try the version.
    First,
    /// The app runs on all nodes, which follow one another.
    InOrder,
    /// The app runs on another node.
    AfterAnother,
}

/// Another node that tests what it applies, and to which the same version is released.
#[derive(Clone, Copy, Debug)]
pub struct Witness<'a> {
    /// Its id.
    pub node: &'a str,
    /// Whether it runs the version.
    pub has_applied: bool,
}

/// Whether `node` may apply a new version now. `turn` is `None` for a file that needs no restart.
pub fn may_apply(node: &str, turn: Option<Turn>, others: &[Witness<'_>]) -> bool {
    let is_later = |other: &Witness<'_>| other.node > node;
    match turn {
        None => is_proven(others) || others.iter().all(is_later),
        Some(Turn::First) => true,
        Some(Turn::InOrder) => others
            .iter()
            .all(|other| other.has_applied || is_later(other)),
        Some(Turn::AfterAnother) => is_proven(others),
    }
}

/// Whether another node runs the version.
pub fn is_proven(others: &[Witness<'_>]) -> bool {
    others.iter().any(|other| other.has_applied)
}

/// Whether a failure outweighs the nodes that have applied the version. They may have had no requests, and a standby
/// whose agent starts takes the released version without any trial.
pub fn is_conclusive(turn: Option<Turn>, is_erring: bool) -> bool {
    is_erring || turn == Some(Turn::First)
}

/// Whether a node's failure with a new version aborts it.
pub fn aborts(is_conclusive: bool, others: &[Witness<'_>]) -> bool {
    is_conclusive || !is_proven(others)
}
