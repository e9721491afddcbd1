//! Which targets have a write, and whether the others are worth waiting for.
//!
//! A pure function from peer acknowledgements and membership to one [`Progress`] per target. A task waits for a
//! live but slow target. It does not tie up a worker for a target known to be down. A target that is no longer a
//! member will never confirm.

use basic_membership::{Cluster, Member, MemberState, NodeId};
use basic_sync::model::{Dot, PeerId};

/// A target's progress towards confirming a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    /// The target has the write on disk.
    Confirmed,
    /// The target is up and may confirm at any moment.
    Awaited,
    /// The target is down for this reason, and may return.
    Down(String),
    /// The target will not return.
    Gone(String),
}

/// The membership status of another node.
#[derive(Debug, Clone)]
pub enum Known {
    /// The node is a member.
    Member(Box<Member>),
    /// The node is on the roster but has not been seen since this node started.
    Away,
    /// The node does not belong to this cluster.
    No,
}

impl Known {
    /// Looks a node up among the members and on the roster.
    pub fn of(id: &NodeId, cluster: &Cluster) -> Self {
        match cluster.members().find(id) {
            Some(member) => Self::Member(Box::new(member.clone())),
            None if cluster.roster().iter().any(|entry| entry.id == *id) => Self::Away,
            None => Self::No,
        }
    }

    /// Whether data can reach the node, now or later.
    pub fn can_be_target(&self) -> bool {
        match self {
            Self::Member(member) => member.state != MemberState::Removed,
            Self::Away => true,
            Self::No => false,
        }
    }

    /// Whether a removed node is gone: it has stopped and has not rejoined.
    pub fn is_gone(&self) -> bool {
        match self {
            Self::Member(member) => member.state == MemberState::Removed && !member.live,
            Self::Away => false,
            Self::No => true,
        }
    }

    /// The node's progress while it has not confirmed.
    pub fn unconfirmed(&self) -> Progress {
        match self {
            Self::No => Progress::Gone("it is no longer a member of the cluster".to_owned()),
            Self::Away => {
                Progress::Down("it has not been seen since this agent started".to_owned())
            }
            Self::Member(member) => by_state(member.state, member.is_present()),
        }
    }
}

fn by_state(state: MemberState, present: bool) -> Progress {
    match state {
        MemberState::Removed => Progress::Gone("it was removed from the cluster".to_owned()),
        MemberState::Left => Progress::Down("it has left".to_owned()),
        _ if present => Progress::Awaited,
        state => Progress::Down(format!("it is {state}, its heartbeats have stopped")),
    }
}

/// The progress of a target other than this node.
pub fn of(
    target: &NodeId,
    write: Dot,
    replica: &basic_sync::protocol::Status,
    known: impl FnOnce() -> Known,
) -> Progress {
    match replica.peer_has(&PeerId::new(target.as_str()), write) {
        true => Progress::Confirmed,
        false => known().unconfirmed(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_present_target_is_awaited_and_only_a_removed_one_is_gone() {
        let awaited = |state, present| by_state(state, present) == Progress::Awaited;
        for state in [
            MemberState::Active,
            MemberState::CatchingUp,
            MemberState::Suspect,
            MemberState::Leaving,
        ] {
            assert!(awaited(state, true), "{state}");
        }
        // Marked as failed by an operator, but alive.
        assert!(awaited(MemberState::Failed, true));
        for state in [
            MemberState::Failed,
            MemberState::Maintenance,
            MemberState::Left,
        ] {
            assert!(
                matches!(by_state(state, false), Progress::Down(_)),
                "{state}"
            );
        }
        for present in [true, false] {
            assert!(matches!(
                by_state(MemberState::Removed, present),
                Progress::Gone(_)
            ));
        }
        assert!(matches!(Known::No.unconfirmed(), Progress::Gone(_)));
        assert!(matches!(Known::Away.unconfirmed(), Progress::Down(_)));
        assert!(Known::Away.can_be_target() && !Known::No.can_be_target());
        assert!(Known::No.is_gone() && !Known::Away.is_gone());
    }
}
