//! Keeps one slow node from delaying the responses and the queries of all others.
//!
//! A file survives the loss of a host once an in-sync standby has it. From then on, the remaining nodes get only
//! [`crate::Config::lag_max`]. A node that takes longer *lags*: nothing waits for it until it has caught up. A node
//! that loses packets gets no time at all, because it would use most of it for every file and never exceed it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::warn;

use crate::hold::{Follower, Progress};
use crate::tree::Tree;
use crate::{Directories, Members};

/// A slow node catches up in every pause, and would then delay the next response again. So for this long after it has
/// lagged, it gets only a part of the usual time.
const PROBATION: Duration = Duration::from_secs(30);
const PROBATION_DIVISOR: u32 = 6;
const PROBATION_WAIT_MIN: Duration = Duration::from_millis(500);

/// One wait for the other nodes to reach a position of this node's feed.
pub(crate) struct CopyWait {
    position: u64,
    /// When the change began. A node that has failed to store something since then may lack it.
    since: Instant,
    /// When the change first had the copy that its durability needs.
    secured: Option<Instant>,
}

impl CopyWait {
    pub(crate) fn new(position: u64, since: Instant) -> Self {
        Self {
            position,
            since,
            secured: None,
        }
    }

    /// Stops waiting for the nodes that have had their time. Call it before each look at the progress.
    pub(crate) fn advance(&mut self, tree: &Tree, members: &Members) {
        let is_secured = self.is_secured(&tree.progress.borrow(), members);
        if !is_secured {
            return;
        }
        let waited = self.secured.get_or_insert_with(Instant::now).elapsed();
        let is_lossy = |node: &str| members.get(node).is_some_and(|member| member.is_lossy);
        if waited >= tree.lag_max {
            tree.stop_awaiting(self.position);
        } else if waited >= PROBATION_WAIT_MIN.max(tree.lag_max / PROBATION_DIVISOR) {
            tree.stop_awaiting_if(self.position, |node, it| it.is_slow() || is_lossy(node));
        } else if members.values().any(|member| member.is_lossy) {
            tree.stop_awaiting_if(self.position, |node, _| is_lossy(node));
        }
    }

    /// A writer without standbys needs no copy.
    fn is_secured(&self, progress: &Progress, members: &Members) -> bool {
        let mut standbys = members
            .iter()
            .filter(|(_, member)| member.is_in_sync)
            .peekable();
        standbys.peek().is_none()
            || standbys.any(|(node, _)| progress.has_copy(node, self.position, self.since))
    }
}

impl Follower {
    /// Whether it has lagged lately.
    pub(crate) fn is_slow(&self) -> bool {
        self.lagged.is_some_and(|time| time.elapsed() < PROBATION)
    }
}

impl Tree {
    /// Makes the nodes that have not reached `position` lag.
    pub(crate) fn stop_awaiting(&self, position: u64) {
        self.stop_awaiting_if(position, |_, _| true);
    }

    pub(crate) fn stop_awaiting_if(
        &self,
        position: u64,
        is_meant: impl Fn(&str, &Follower) -> bool,
    ) {
        self.progress.send_if_modified(|progress| {
            let mut has_changed = false;
            for (node, follower) in &mut progress.followers {
                if follower.applied < position
                    && is_meant(node, follower)
                    && std::mem::take(&mut follower.is_awaited)
                {
                    if !follower.is_slow() {
                        warn!(
                            directory = self.name,
                            node, "responses no longer wait for a slow node"
                        );
                    }
                    follower.lagged = Some(Instant::now());
                    has_changed = true;
                }
            }
            has_changed
        });
        self.lag_changed.notify_one();
        // The sessions that wait for a claim check it again.
        self.fetching.send_modify(|_| {});
    }
}

impl Directories {
    /// The live nodes that lack changes of this node, for which its responses have not waited.
    pub fn lagging(&self) -> BTreeSet<String> {
        let members = self.0.members.borrow().clone();
        let mut lagging = BTreeSet::new();
        for tree in self.trees().iter() {
            let progress = tree.progress.borrow();
            let position = progress.own_change.map_or(0, |(position, _)| position);
            for (node, follower) in &progress.followers {
                let is_live = members.get(node).is_some_and(|member| member.is_live)
                    && !progress.lacking.contains(node);
                let released = if follower.is_awaited {
                    follower.unawaited_until
                } else {
                    position
                };
                if is_live && follower.applied < released {
                    lagging.insert(node.clone());
                }
            }
        }
        lagging
    }

    /// Waits until a node may have begun to lag. Only one task may call it.
    pub async fn lag_begins(&self) {
        let signal = |tree: Arc<Tree>| async move { tree.lag_changed.notified().await };
        self.for_each_tree(signal).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Member;

    #[test]
    fn only_the_copy_of_an_in_sync_standby_ends_the_wait_for_the_others() {
        let since = Instant::now();
        let mut progress = Progress::default();
        progress
            .followers
            .entry("quick".to_owned())
            .or_default()
            .applied = 5;
        let is_secured = |progress: &Progress, in_sync: &[&str]| {
            let member = |node: &str| Member {
                is_in_sync: in_sync.contains(&node),
                ..Member::new(([127, 0, 0, 1], 0).into())
            };
            let members = ["quick", "slow"].map(|node| (node.to_owned(), member(node)));
            CopyWait::new(5, since).is_secured(progress, &members.into())
        };
        assert!(is_secured(&progress, &["quick", "slow"]));
        assert!(!is_secured(&progress, &["slow"]));
        assert!(is_secured(&progress, &[]));
        progress.followers.get_mut("quick").unwrap().failed = Some(since);
        assert!(!is_secured(&progress, &["quick", "slow"]));
    }
}
