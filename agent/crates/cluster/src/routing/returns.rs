//! Tracks nodes that return with stale data.
//!
//! A starting node announces that it is catching up. A node that was paused or partitioned does not, because it
//! never restarted, yet it would serve stale data for a second or two. Other nodes are preferred until it has
//! caught up. It remains a last resort, since stale data is better than none.
//!
//! Each node uses its own view. A node that saw a peer fail waits until the peer has everything that the node had
//! at the peer's return. A node cut off from the majority treats itself as stale. After an even split, each half
//! uses its own nodes and waits for the other.
//!
//! The members and replication progress determine which nodes are behind. The wait lasts until they have caught up,
//! but at most [`WAIT_MAX`] if a node is disconnected or catching up is impossible.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use basic_membership::{Member, MemberState, NodeId};
use basic_sync::model::VersionVector;
use basic_sync::protocol::{Status, Trust};

use crate::members::readiness;

/// How long a returning node counts as behind while its progress is unknown.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The nodes that have returned and are still behind.
#[derive(Debug, Default)]
pub(super) struct Returns {
    /// The members that are currently unreachable.
    away: HashSet<NodeId>,
    /// This node is cut off from the majority.
    alone: bool,
    behind: HashMap<NodeId, Wait>,
}

/// The wait for one node to catch up.
#[derive(Debug)]
struct Wait {
    /// When the node's progress was last known.
    since: Instant,
    /// The writes that it must have. `None` for this node itself, which must catch up with the
    /// others.
    goal: Option<VersionVector>,
}

/// Replication progress. `None` means unknown.
pub(super) trait Data {
    /// This node's version vector.
    fn vector(&self) -> &VersionVector;
    /// Whether a peer has every write in `goal`.
    fn has(&self, id: &NodeId, goal: &VersionVector) -> Option<bool>;
    /// Whether this node has caught up with the others.
    fn has_caught_up(&self, members: &[Member]) -> Option<bool>;
}

impl Data for Status {
    fn vector(&self) -> &VersionVector {
        &self.vector
    }

    fn has(&self, id: &NodeId, goal: &VersionVector) -> Option<bool> {
        let mut peers = self.peers.iter();
        let peer = peers.find(|peer| peer.peer.as_str() == id.as_str());
        // Peers without a direct link report no progress, so do not wait for them.
        let Some(peer) = peer.filter(|peer| peer.near) else {
            return Some(true);
        };
        let vector = peer.progress.vector.as_ref();
        let has = vector.is_some_and(|vector| vector.covers(goal));
        let takes = matches!(peer.trust, Trust::Full | Trust::Fenced);
        (has || peer.linked && peer.heard && takes).then_some(has)
    }

    fn has_caught_up(&self, members: &[Member]) -> Option<bool> {
        readiness::has_all(members, self)
    }
}

impl Returns {
    /// Updates the state from the members and their replication progress.
    pub(super) fn look(&mut self, now: Instant, members: &[Member], data: &impl Data) {
        let was_alone = std::mem::replace(&mut self.alone, is_alone(members));
        for member in members.iter().filter(|member| !member.is_self) {
            if is_away(member) {
                self.away.insert(member.id.clone());
                self.behind.remove(&member.id);
            } else if self.away.remove(&member.id) && member.state.is_running() && !was_alone {
                let goal = Some(data.vector().clone());
                let wait = Wait { since: now, goal };
                self.behind.insert(member.id.clone(), wait);
            }
        }
        let own = members.iter().find(|member| member.is_self);
        if let Some(own) = own.filter(|_| was_alone && !self.alone) {
            let wait = Wait {
                since: now,
                goal: None,
            };
            self.behind.insert(own.id.clone(), wait);
        }
        let is_known = |id: &NodeId| members.iter().any(|member| member.id == *id);
        self.away.retain(is_known);
        self.behind.retain(|id, wait| {
            let has = match &wait.goal {
                None => data.has_caught_up(members),
                Some(goal) => data.has(id, goal),
            };
            if has.is_some() {
                wait.since = now;
            }
            is_known(id) && has != Some(true) && now - wait.since < WAIT_MAX
        });
    }

    /// Whether a member has returned and not caught up yet.
    pub(super) fn is_behind(&self, member: &Member) -> bool {
        self.behind.contains_key(&member.id)
    }

    /// Whether any node is still behind.
    pub(super) fn is_waiting(&self) -> bool {
        !self.behind.is_empty()
    }
}

fn is_away(member: &Member) -> bool {
    member.state == MemberState::Failed && !member.directive.failed
}

/// Whether fewer than half of all nodes are reachable, counting this one.
fn is_alone(members: &[Member]) -> bool {
    let counted =
        |member: &&Member| !matches!(member.state, MemberState::Left | MemberState::Removed);
    let all = members.iter().filter(counted).count();
    let away = members.iter().filter(|member| is_away(member)).count();
    2 * (all - away) < all
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use MemberState::{Active, Failed, Left};

    use super::super::tests::member;
    use super::*;

    /// A node's vector, and whether the others or the node itself have caught up.
    #[derive(Default)]
    struct Known {
        vector: VersionVector,
        others: Cell<Option<bool>>,
        own: Cell<Option<bool>>,
    }

    impl Data for Known {
        fn vector(&self) -> &VersionVector {
            &self.vector
        }

        fn has(&self, _: &NodeId, _: &VersionVector) -> Option<bool> {
            self.others.get()
        }

        fn has_caught_up(&self, _: &[Member]) -> Option<bool> {
            self.own.get()
        }
    }

    /// Members n1, n2 and so on, in these states. n1 is the local node.
    fn members(states: &[MemberState]) -> Vec<Member> {
        let announced = basic_membership::AnnouncedState::Active;
        let numbered = states.iter().enumerate();
        let members = numbered.map(|(index, state)| Member {
            id: format!("n{}", index + 1).parse().unwrap(),
            is_self: index == 0,
            ..member(*state, announced)
        });
        members.collect()
    }

    fn behind(returns: &Returns, members: &[Member]) -> Vec<String> {
        let behind = members.iter().filter(|member| returns.is_behind(member));
        behind.map(|member| member.id.to_string()).collect()
    }

    /// The nodes that are behind after this sequence of membership views.
    fn after(views: &[&[MemberState]]) -> Vec<String> {
        let (mut returns, data) = (Returns::default(), Known::default());
        for states in views {
            returns.look(Instant::now(), &members(states), &data);
        }
        behind(&returns, &members(views[views.len() - 1]))
    }

    #[test]
    fn a_node_that_returns_from_a_failure_is_behind_until_it_has_caught_up() {
        let (mut returns, data) = (Returns::default(), Known::default());
        let (all, two) = (members(&[Active; 3]), members(&[Active, Active, Failed]));
        let now = Instant::now();
        for view in [&all, &two] {
            returns.look(now, view, &data);
            assert!(!returns.is_waiting(), "nobody was away, or is back");
        }
        returns.look(now, &all, &data);
        assert_eq!(behind(&returns, &all), ["n3"]);
        data.others.set(Some(true));
        returns.look(now, &all, &data);
        assert!(!returns.is_waiting());
        data.others.set(Some(false));
        returns.look(now, &all, &data);
        assert!(!returns.is_waiting(), "it was not away again");
    }

    #[test]
    fn the_wait_for_a_node_without_progress_is_bounded() {
        let (mut returns, data) = (Returns::default(), Known::default());
        let all = members(&[Active; 3]);
        let now = Instant::now();
        returns.look(now, &members(&[Active, Active, Failed]), &data);
        returns.look(now, &all, &data);
        data.others.set(Some(false));
        returns.look(now + 3 * WAIT_MAX, &all, &data);
        assert!(returns.is_waiting(), "there is much to catch up with");
        data.others.set(None);
        returns.look(now + 3 * WAIT_MAX + WAIT_MAX / 2, &all, &data);
        assert!(returns.is_waiting());
        returns.look(now + 4 * WAIT_MAX, &all, &data);
        assert!(!returns.is_waiting());
    }

    #[test]
    fn a_node_cut_off_from_the_majority_marks_only_itself_as_behind() {
        let (mut returns, data) = (Returns::default(), Known::default());
        let all = members(&[Active; 3]);
        returns.look(Instant::now(), &members(&[Active, Failed, Failed]), &data);
        returns.look(Instant::now(), &all, &data);
        assert_eq!(behind(&returns, &all), ["n1"]);
        data.own.set(Some(true));
        returns.look(Instant::now(), &all, &data);
        assert!(!returns.is_waiting());
    }

    #[test]
    fn after_an_even_split_each_half_waits_for_the_other() {
        assert_eq!(after(&[&[Active, Failed], &[Active; 2]]), ["n2"]);
        let halves = [Active, Active, Failed, Failed];
        assert_eq!(after(&[&halves, &[Active; 4]]), ["n3", "n4"]);
    }

    #[test]
    fn a_node_that_left_counts_neither_as_absent_nor_as_a_member() {
        let four = [Active, Active, Left, Left, Failed];
        assert_eq!(after(&[&four, &[Active; 5]]), ["n5"]);
    }
}
