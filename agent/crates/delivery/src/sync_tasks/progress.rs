//! Which targets have a write, and whether the others are worth waiting for.
//!
//! A pure function from peer acknowledgements and membership to one [`Progress`] per target. A task waits for a
//! live but slow target. It does not tie up a worker for a target known to be down. A target that is no longer a
//! member will never confirm.

use basic_membership::{Cluster, Member, MemberState, NodeId};
use basic_sync::model::{Dot, PeerId};

// The released name.
pub use Progress as Standing;

/// Where a target stands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    /// It has the write on its disk.
    Confirmed,
    /// It is there and may confirm any moment.
    Awaited,
    /// It is away, for this reason, and may come back.
    Down(String),
    /// It will not come back.
    Gone(String),
}

/// What is known of a node that is not this one.
#[derive(Debug, Clone)]
pub enum Known {
    /// It is a member.
    Member(Box<Member>),
    /// It was one, and has not been heard since this node started.
    Away,
    /// It is no node of this cluster.
    No,
}

impl Known {
    /// What the cluster knows of a node.
    pub fn of(id: &NodeId, cluster: &Cluster) -> Self {
        match cluster.members().find(id) {
            Some(member) => Self::Member(Box::new(member.clone())),
            None if cluster.roster().iter().any(|entry| entry.id == *id) => Self::Away,
            None => Self::No,
        }
    }

    /// Whether data can be brought to it, now or later.
    pub fn can_be_target(&self) -> bool {
        match self {
            Self::Member(member) => member.state != MemberState::Removed,
            Self::Away => true,
            Self::No => false,
        }
    }

    /// Whether a node that an operator has removed is gone: it runs no longer, and has not joined again.
    pub fn is_gone(&self) -> bool {
        match self {
            Self::Member(member) => member.state == MemberState::Removed && !member.live,
            Self::Away => false,
            Self::No => true,
        }
    }

    /// Where it stands while it has not confirmed.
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

/// Where a target stands that is not this node.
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
    fn only_who_is_there_is_waited_for_and_only_who_is_removed_is_given_up() {
        let awaited = |state, present| by_state(state, present) == Progress::Awaited;
        for state in [
            MemberState::Active,
            MemberState::CatchingUp,
            MemberState::Suspect,
            MemberState::Leaving,
        ] {
            assert!(awaited(state, true), "{state}");
        }
        // Called failed by an operator, and alive.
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
