//! Members and their state machine.
//!
//! A member has the state it announces, unless an operator overrides it or this node no longer
//! hears from it. Transitions have three sources: the node itself, which announces its lifecycle
//! state; the observer's failure detector, so two observers may briefly disagree; and operator
//! directives ([`Directive`]), which every node receives and applies to its own view.
//!
//! ```text
//!   the node itself
//!  ┌─────────┐   ┌─────────────┐   ┌────────┐   ┌──────────┐   ┌─────────┐   ┌──────┐
//!  │ joining │──▶│ catching-up │──▶│ active │◀─▶│ draining │──▶│ leaving │──▶│ left │
//!  └────┬────┘   └──────┬──────┘   └─┬────▲─┘   └────┬─────┘   └────┬────┘   └──────┘
//!       │               │    phi ≥ ¾ │    │ phi < ½  │              │ silent    ▲
//!       │               │          ┌─▼────┴──┐       │              └───────────┘
//!       │               │          │ suspect │       │   the detector
//!       │               │          └────┬────┘       │
//!       └───────────────┴───────┬───────┴────────────┤ silent: phi above the threshold,
//!                               │                    │ for six rounds of gossip, and this
//!                               │                    │ process did not stall itself
//!                          ┌────▼───┐        ┌───────▼─────┐
//!                          │ failed │◀──────▶│ maintenance │   silent while drained by an
//!                          └────────┘        └─────────────┘   operator: away on purpose
//!        heard again, or a new incarnation: back to what it announces
//! ```
//!
//! | to | from | trigger |
//! |---|---|---|
//! | `joining` … `left` | each other | the node, which may skip steps |
//! | `draining` | `active`, `suspect` | an operator drains it; undrain leads back |
//! | `suspect` | `active` | the detector: phi above ¾ of the threshold after two rounds of silence, or silent during a hold or for less than six rounds |
//! | `active` | `suspect` | the detector: phi below ½ of the threshold |
//! | `failed` | any but `left`, `removed` | the detector: silent; an operator: fail |
//! | `maintenance` | any but `left`, `removed` | the detector: silent, and an operator drains it |
//! | `left` | `leaving` | the node; the detector: silent |
//! | what it announces | `failed`, `maintenance` | the detector: heard again; an operator: revive |
//! | `removed` | any | an operator: remove |
//! | what it announces | `removed` | the node: an explicit join; an operator: the removal is revoked |
//!
//! A node that has left returns only with a new incarnation. `failed` only means out of rotation:
//! the node still receives gossip, and two heartbeats restore it unless an operator marked it
//! failed. `suspect` is a local suspicion about an active node, which keeps its traffic; other
//! states have no suspect variant. When a node sees *itself* `removed` ([`Member::is_self`]), its
//! agent leaves gracefully and stops; no other node can force that.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

use crate::clock::ClockOffset;
use crate::directive::Directive;
use crate::identity::Incarnation;
use crate::metadata::{AnnouncedState, Metadata};
use crate::name::NodeId;

/// The local failure detector's verdict on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Liveness {
    /// Heartbeats are arriving.
    Heard,
    /// Heartbeats are overdue, or failure detection is deferred.
    Suspected,
    /// Heartbeats have stopped.
    Silent,
}

/// The state of a member. The module documentation shows the transitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MemberState {
    /// Started, not ready.
    Joining,
    /// Fetching what it missed; takes no traffic.
    CatchingUp,
    /// Takes traffic.
    Active,
    /// Finishing in-flight work, on its own or by operator directive.
    Draining,
    /// About to stop.
    Leaving,
    /// Left gracefully.
    Left,
    /// Active, but suspected by the local failure detector; still takes traffic.
    Suspect,
    /// Its heartbeats stopped without a leave announcement, or an operator marked it failed.
    Failed,
    /// Planned downtime: silent while drained by an operator.
    Maintenance,
    /// Removed by an operator; returns only through an explicit join.
    Removed,
}

impl MemberState {
    /// All states.
    pub const ALL: [Self; 10] = [
        Self::Joining,
        Self::CatchingUp,
        Self::Active,
        Self::Draining,
        Self::Leaving,
        Self::Left,
        Self::Suspect,
        Self::Failed,
        Self::Maintenance,
        Self::Removed,
    ];

    /// Derives the state from the node's metadata, the failure detector and the operator directive.
    pub(crate) fn derived(
        metadata: &Metadata,
        liveness: Liveness,
        directive: &Directive,
    ) -> MemberState {
        if directive.removes(metadata.joined) {
            return MemberState::Removed;
        }
        match (metadata.announced, liveness) {
            (AnnouncedState::Left, _) | (AnnouncedState::Leaving, Liveness::Silent) => {
                MemberState::Left
            }
            _ if directive.failed => MemberState::Failed,
            (_, Liveness::Silent) if directive.drain => MemberState::Maintenance,
            (_, Liveness::Silent) => MemberState::Failed,
            (AnnouncedState::Joining, _) => MemberState::Joining,
            (AnnouncedState::CatchingUp, _) => MemberState::CatchingUp,
            (AnnouncedState::Active, _) if directive.drain => MemberState::Draining,
            (AnnouncedState::Active, Liveness::Suspected) => MemberState::Suspect,
            (AnnouncedState::Active, Liveness::Heard) => MemberState::Active,
            (AnnouncedState::Draining, _) => MemberState::Draining,
            (AnnouncedState::Leaving, _) => MemberState::Leaving,
        }
    }

    /// Whether a node in this state is believed to be running as part of the cluster. A node that
    /// an operator marked failed or removed may still be alive ([`Member::live`]).
    pub fn is_running(self) -> bool {
        match self {
            MemberState::Joining
            | MemberState::CatchingUp
            | MemberState::Active
            | MemberState::Draining
            | MemberState::Leaving
            | MemberState::Suspect => true,
            MemberState::Left
            | MemberState::Failed
            | MemberState::Maintenance
            | MemberState::Removed => false,
        }
    }

    /// The name used in the API, in kebab case.
    pub fn as_str(self) -> &'static str {
        match self {
            MemberState::Joining => "joining",
            MemberState::CatchingUp => "catching-up",
            MemberState::Active => "active",
            MemberState::Draining => "draining",
            MemberState::Leaving => "leaving",
            MemberState::Left => "left",
            MemberState::Suspect => "suspect",
            MemberState::Failed => "failed",
            MemberState::Maintenance => "maintenance",
            MemberState::Removed => "removed",
        }
    }
}

impl fmt::Display for MemberState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// One node as this node sees it.
#[derive(Debug, Clone, PartialEq)]
pub struct Member {
    /// Its id.
    pub id: NodeId,
    /// The effective incarnation: the highest live one, or else the highest known.
    pub incarnation: Incarnation,
    /// Its state.
    pub state: MemberState,
    /// When this node saw the member enter its state, by the local clock.
    pub since: SystemTime,
    /// The address of its peer port.
    pub peer: SocketAddr,
    /// What it announces.
    pub metadata: Arc<Metadata>,
    /// How long ago its heartbeat last advanced here; `None` for this node, and
    /// for one that was never heard.
    pub heartbeat_age: Option<Duration>,
    /// The age in mean heartbeat intervals; `None` where nothing was measured.
    pub phi: Option<f64>,
    /// Whether the local failure detector considers it alive, regardless of its state. Always true
    /// for this node.
    pub live: bool,
    /// The operator directive that applies to it.
    pub directive: Directive,
    /// Its wall clock offset from ours; `None` until measured.
    pub clock_offset: Option<ClockOffset>,
    /// Whether it is this node.
    pub is_self: bool,
}

impl Member {
    /// Its load-balancing weight: the operator's override, or else the announced weight.
    pub fn weight(&self) -> u32 {
        self.directive.weight.unwrap_or(self.metadata.weight)
    }

    /// Whether it should be contacted: it is not known to be dead and has not left. A node that an
    /// operator marked failed or removed is present as long as it is alive.
    pub fn is_present(&self) -> bool {
        match self.state {
            MemberState::Left => false,
            state => self.live || state.is_running(),
        }
    }
}

/// A snapshot of all members, including this node, ordered by id.
///
/// Failed and left nodes remain until their grace period expires.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Members {
    list: Vec<Member>,
}

impl Members {
    /// `list` must be ordered by id, without duplicates.
    pub(crate) fn from_ordered(list: Vec<Member>) -> Members {
        debug_assert!(list.is_sorted_by(|a, b| a.id < b.id));
        Members { list }
    }

    /// The members in the order of their ids.
    pub fn iter(&self) -> std::slice::Iter<'_, Member> {
        self.list.iter()
    }

    /// The number of members, including failed and left ones.
    pub fn len(&self) -> usize {
        self.list.len()
    }

    /// Whether there are no members, which is true only before gossip has started.
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Looks up a member by id.
    pub fn find(&self, id: &NodeId) -> Option<&Member> {
        let index = self
            .list
            .binary_search_by(|member| member.id.cmp(id))
            .ok()?;
        self.list.get(index)
    }
}

impl<'a> IntoIterator for &'a Members {
    type Item = &'a Member;
    type IntoIter = std::slice::Iter<'a, Member>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directive::JoinMark;

    /// The exhaustive match stops compiling when a state is added.
    #[test]
    fn every_state_is_in_the_list() {
        let place = |state| match state {
            MemberState::Joining => 0,
            MemberState::CatchingUp => 1,
            MemberState::Active => 2,
            MemberState::Draining => 3,
            MemberState::Leaving => 4,
            MemberState::Left => 5,
            MemberState::Suspect => 6,
            MemberState::Failed => 7,
            MemberState::Maintenance => 8,
            MemberState::Removed => 9,
        };
        for (index, state) in MemberState::ALL.into_iter().enumerate() {
            assert_eq!(place(state), index);
        }
    }

    #[test]
    fn the_name_of_a_state_is_its_json() {
        for state in MemberState::ALL {
            let json = serde_json::to_string(&state).unwrap();
            assert_eq!(json, format!("\"{state}\""));
        }
    }

    fn derived(announced: AnnouncedState, liveness: Liveness, directive: Directive) -> MemberState {
        let metadata = Metadata {
            announced,
            joined: JoinMark(7),
            ..Metadata::new(1)
        };
        MemberState::derived(&metadata, liveness, &directive)
    }

    #[test]
    fn silence_is_a_failure_unless_leaving_was_announced() {
        use AnnouncedState as A;
        use MemberState as S;
        let undirected = |announced, liveness| derived(announced, liveness, Directive::default());
        assert_eq!(undirected(A::Active, Liveness::Silent), S::Failed);
        assert_eq!(undirected(A::Draining, Liveness::Silent), S::Failed);
        assert_eq!(undirected(A::Leaving, Liveness::Heard), S::Leaving);
        assert_eq!(undirected(A::Leaving, Liveness::Silent), S::Left);
        assert_eq!(undirected(A::Left, Liveness::Heard), S::Left);
    }

    #[test]
    fn only_an_active_node_is_shown_as_suspect() {
        use AnnouncedState as A;
        let doubted = |announced| derived(announced, Liveness::Suspected, Directive::default());
        assert_eq!(doubted(A::Active), MemberState::Suspect);
        assert_eq!(doubted(A::CatchingUp), MemberState::CatchingUp);
        assert_eq!(doubted(A::Draining), MemberState::Draining);
    }

    #[test]
    fn a_drained_node_takes_no_new_requests_and_is_away_on_purpose_when_silent() {
        use AnnouncedState as A;
        let drained = Directive {
            drain: true,
            ..Directive::default()
        };
        for liveness in [Liveness::Heard, Liveness::Suspected] {
            assert_eq!(derived(A::Active, liveness, drained), MemberState::Draining);
        }
        assert_eq!(
            derived(A::CatchingUp, Liveness::Heard, drained),
            MemberState::CatchingUp,
            "its data is old; that it is drained does not make it fit for requests"
        );
        assert_eq!(
            derived(A::Active, Liveness::Silent, drained),
            MemberState::Maintenance
        );
    }

    #[test]
    fn a_removal_outweighs_everything_and_a_later_join_outweighs_the_removal() {
        let removed_at = |mark| Directive {
            drain: true,
            failed: true,
            removed: Some(JoinMark(mark)),
            ..Directive::default()
        };
        for liveness in [Liveness::Heard, Liveness::Suspected, Liveness::Silent] {
            let state = |mark| derived(AnnouncedState::Active, liveness, removed_at(mark));
            assert_eq!(state(7), MemberState::Removed);
            assert_eq!(state(6), MemberState::Failed);
        }
    }
}
