//! Which nodes count for acknowledgements and reservations, decided without IO.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use basic_agent_cluster::owner::score;
use basic_membership::{MemberState, NodeId};

/// How many members grant reservations. It bounds the cost of a conditional write in a large cluster.
const GRANTORS_MAX: usize = 5;

/// Whether a node is a member. Silence never ends a membership, because the observer may be the one that is cut off.
pub(super) fn belongs(state: MemberState) -> bool {
    !matches!(state, MemberState::Left | MemberState::Removed)
}

/// The members besides `own`. The roster's `remembered` state counts for a node that gossip has forgotten.
pub(super) fn others<'a>(
    own: &NodeId,
    gossiped: impl Iterator<Item = (&'a NodeId, MemberState)>,
    remembered: impl Iterator<Item = (&'a NodeId, MemberState)>,
) -> Vec<NodeId> {
    let states: BTreeMap<_, _> = remembered.chain(gossiped).collect();
    states
        .into_iter()
        .filter(|(id, state)| *id != own && belongs(*state))
        .map(|(id, _)| id.clone())
        .collect()
}

/// The members that grant reservations, in the order in which every node asks them.
pub(super) fn grantors(mut members: Vec<NodeId>) -> Vec<NodeId> {
    members.sort_by_cached_key(|id| Reverse(score(&["conditions", id.as_str()])));
    members.truncate(GRANTORS_MAX);
    members
}

#[cfg(test)]
mod tests {
    use MemberState::{Active, Failed, Left, Maintenance, Removed};

    use super::*;

    fn ids(count: usize) -> Vec<NodeId> {
        let id = |number| format!("n{number}").parse().unwrap();
        (0..count).map(id).collect()
    }

    #[test]
    fn only_a_node_that_left_or_was_removed_is_no_member() {
        let ids = ids(2);
        for (gossiped, remembered, is_member) in [
            (Some(Failed), Active, true),
            (Some(Maintenance), Active, true),
            (None, Active, true),
            (None, Failed, true),
            (Some(Active), Left, true),
            (Some(Left), Active, false),
            (Some(Removed), Active, false),
            (None, Left, false),
        ] {
            let found = others(
                &ids[0],
                gossiped.map(|state| (&ids[1], state)).into_iter(),
                [(&ids[0], Active), (&ids[1], remembered)].into_iter(),
            );
            let expected = if is_member { &ids[1..] } else { &[] };
            assert_eq!(found, expected, "{gossiped:?}, {remembered:?}");
        }
    }

    /// Two nodes that asked in different orders could wait for each other.
    #[test]
    fn nodes_that_know_different_members_ask_them_in_the_same_order() {
        let all = grantors(ids(40));
        assert_eq!(all.len(), GRANTORS_MAX);
        let some = vec![all[4].clone(), all[0].clone(), all[2].clone()];
        let expected = [all[0].clone(), all[2].clone(), all[4].clone()];
        assert_eq!(grantors(some), expected);
    }
}
