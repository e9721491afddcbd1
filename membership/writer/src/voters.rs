//! Which nodes vote, and the next step from the current voters to those.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::record::{Agreed, Node};

const VOTERS_MAX: usize = 5;

/// A node that could vote.
pub(crate) struct Candidate {
    pub(crate) node: Node,
    pub(crate) connected: bool,
    pub(crate) witness: bool,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Step {
    Add(Node),
    Remove(Node),
    /// Make this voter the Raft leader.
    Transfer(u64),
}

/// The largest odd number of candidates. The writer comes first, so it is the one voter of a pair.
fn wanted(agreed: &Agreed, candidates: &[Candidate]) -> BTreeSet<Node> {
    let mut ranked: Vec<_> = candidates.iter().collect();
    ranked.sort_by_key(|candidate| {
        let node = &candidate.node;
        let merits = [
            candidate.connected,
            *node == agreed.record.writer,
            agreed.voters.contains(node),
            candidate.witness,
        ];
        (Reverse(merits), node)
    });
    ranked.truncate(VOTERS_MAX);
    if ranked.len() % 2 == 0 {
        ranked.pop();
    }
    let nodes = ranked.into_iter().map(|candidate| candidate.node.clone());
    nodes.collect()
}

/// The Raft leader's next change to the voters. Raft changes one voter at a time.
pub(crate) fn next_step(agreed: &Agreed, leader: &Node, candidates: &[Candidate]) -> Option<Step> {
    let (voters, wanted) = (&agreed.voters, wanted(agreed, candidates));
    let is_connected = |node: &&Node| {
        let mut connected = candidates.iter().filter(|candidate| candidate.connected);
        connected.any(|candidate| candidate.node == **node)
    };
    // A step is taken only if the voters after it have a connected majority.
    if 2 * wanted.iter().filter(is_connected).count() <= wanted.len() {
        return None;
    }
    let mut surplus = voters.difference(&wanted).filter(|node| *node != leader);
    // Absent voters go first, because a larger group needs a larger majority.
    if let Some(absent) = surplus.clone().find(|node| !is_connected(node)) {
        return Some(Step::Remove(absent.clone()));
    }
    if let Some(new) = wanted.difference(voters).next() {
        return Some(Step::Add(new.clone()));
    }
    // With the leader on another node, the loss of the writer needs no Raft election.
    if (!wanted.contains(leader) || *leader == agreed.record.writer)
        && let Some(other) = (wanted.iter().filter(is_connected)).find(|node| *node != leader)
    {
        return Some(Step::Transfer(other.id));
    }
    surplus.next().cloned().map(Step::Remove)
}
