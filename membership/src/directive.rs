//! Operator directives about a node.
//!
//! Directives are stored outside gossip, in the agent's replicated documents. The agent passes the
//! complete set to [`Cluster::set_directives`](crate::Cluster::set_directives), and every node
//! applies it to its own view. Gossip cannot create or lift a directive. A removal applies up to a
//! [`JoinMark`], so only an explicit join brings the node back.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use crate::name::NodeId;

/// When a node last explicitly joined its cluster, in milliseconds since the Unix epoch on that
/// node's clock. The mark is created with the identity and survives restarts. Every further join
/// increases it, even if the clock has gone back.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct JoinMark(pub u64);

impl JoinMark {
    /// Larger values are rejected, from disk and from peers; see
    /// [`Incarnation::MAX`](crate::Incarnation::MAX).
    pub const MAX: JoinMark = JoinMark((1 << 48) - 1);

    /// The mark of a join at `now`, greater than the last one.
    pub(crate) fn next(last: Option<JoinMark>, now: SystemTime) -> JoinMark {
        let now_ms = now
            .duration_since(UNIX_EPOCH)
            .map_or(0, |since| since.as_millis());
        let now_ms = u64::try_from(now_ms).unwrap_or(u64::MAX);
        let next = last.map_or(now_ms, |last| now_ms.max(last.0.saturating_add(1)));
        JoinMark(next.min(Self::MAX.0))
    }
}

impl fmt::Display for JoinMark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// The operator directives for one node. The default overrides nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Directive {
    /// The node gets no new requests. While silent, it is in maintenance rather than failed.
    pub drain: bool,
    /// The node is treated as failed regardless of its heartbeats.
    pub failed: bool,
    /// Overrides the load-balancing weight that the node announces.
    pub weight: Option<u32>,
    /// The node is removed unless it joined after this mark.
    pub removed: Option<JoinMark>,
}

impl Directive {
    /// Whether a node that joined at `joined` is removed.
    pub fn removes(&self, joined: JoinMark) -> bool {
        self.removed.is_some_and(|mark| joined <= mark)
    }
}

/// The directives by node. A node without an entry has none.
pub type Directives = BTreeMap<NodeId, Directive>;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_removal_holds_until_a_later_join() {
        let removal = Directive {
            removed: Some(JoinMark(7)),
            ..Directive::default()
        };
        assert!(removal.removes(JoinMark(6)) && removal.removes(JoinMark(7)));
        assert!(!removal.removes(JoinMark(8)));
        assert!(!Directive::default().removes(JoinMark(0)));
    }

    #[test]
    fn a_join_raises_the_mark_though_the_clock_went_back() {
        let at = |ms| UNIX_EPOCH + Duration::from_millis(ms);
        let first = JoinMark::next(None, at(5000));
        assert_eq!(first, JoinMark(5000));
        assert_eq!(JoinMark::next(Some(first), at(10)), JoinMark(5001));
        assert_eq!(JoinMark::next(Some(first), at(6000)), JoinMark(6000));
        assert_eq!(
            JoinMark::next(None, UNIX_EPOCH - Duration::from_secs(1)),
            JoinMark(0)
        );
    }
}
