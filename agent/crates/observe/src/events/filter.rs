//! Event filters.

use std::time::SystemTime;

use basic_agent_types::event_kind::Kind;
use basic_membership::NodeId;

use super::record::Record;

/// Selects events. An unset field matches everything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Filter {
    /// Only events about this node.
    pub node: Option<NodeId>,
    /// Only events of these kinds; empty matches all.
    pub kinds: Vec<Kind>,
    /// Only events at or after this time.
    pub since: Option<SystemTime>,
}

impl Filter {
    /// Whether a record matches.
    pub fn passes(&self, record: &Record) -> bool {
        let fact = &record.fact;
        self.node.as_ref().is_none_or(|node| *node == fact.node)
            && (self.kinds.is_empty() || self.kinds.contains(&fact.kind))
            && self.since.is_none_or(|since| fact.at >= since)
    }
}
