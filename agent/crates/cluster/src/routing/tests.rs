//! Which member states receive requests.

use std::sync::Arc;
use std::time::SystemTime;

use basic_membership::{Directive, Incarnation, Metadata};

use super::*;

/// A member with this state and announced state, and a healthy app.
pub(super) fn member(state: MemberState, announced: AnnouncedState) -> Member {
    let mut metadata = Metadata::new(1);
    metadata.announced = announced;
    metadata.app.healthy = true;
    Member {
        id: "n1".parse().unwrap(),
        incarnation: Incarnation(1),
        state,
        since: SystemTime::UNIX_EPOCH,
        peer: "10.0.0.1:9400".parse().unwrap(),
        metadata: Arc::new(metadata),
        heartbeat_age: None,
        phi: None,
        is_self: false,
        live: true,
        directive: Directive::default(),
        clock_offset: None,
    }
}

#[test]
fn a_node_takes_requests_according_to_its_state() {
    use Admission::{Accepting, Draining, Refusing};
    use AnnouncedState as A;
    use MemberState as S;
    for (state, announced, expected) in [
        (S::Joining, A::Joining, Some(Refusing(Refusal::CatchingUp))),
        (
            S::CatchingUp,
            A::CatchingUp,
            Some(Refusing(Refusal::CatchingUp)),
        ),
        (S::Active, A::Active, Some(Accepting)),
        (S::Draining, A::Draining, Some(Draining)),
        (S::Leaving, A::Leaving, Some(Draining)),
        (S::Left, A::Left, None),
        (S::Failed, A::Active, Some(Refusing(Refusal::Unreachable))),
        (
            S::Maintenance,
            A::Active,
            Some(Refusing(Refusal::Administrative)),
        ),
        (S::Removed, A::Active, None),
    ] {
        assert_eq!(admission(&member(state, announced)), expected, "{state}");
    }
}

#[test]
fn suspicion_does_not_change_the_routing_to_a_node() {
    use AnnouncedState as A;
    for (announced, expected) in [
        (A::Active, Admission::Accepting),
        (A::Draining, Admission::Draining),
        (A::CatchingUp, Admission::Refusing(Refusal::CatchingUp)),
    ] {
        let suspect = member(MemberState::Suspect, announced);
        assert_eq!(admission(&suspect), Some(expected), "{announced:?}");
    }
}

#[test]
fn an_operator_override_wins_over_the_announced_state() {
    let mut drained = member(MemberState::Draining, AnnouncedState::Active);
    drained.directive.drain = true;
    assert_eq!(admission(&drained), Some(Admission::Draining));
    // Never as a last resort either: its data is old.
    Arc::make_mut(&mut drained.metadata).announced = AnnouncedState::CatchingUp;
    assert_eq!(
        admission(&drained),
        Some(Admission::Refusing(Refusal::CatchingUp))
    );

    // Drained and suspect at once.
    let mut doubted = member(MemberState::Suspect, AnnouncedState::Active);
    doubted.directive.drain = true;
    assert_eq!(admission(&doubted), Some(Admission::Draining));

    let mut failed = member(MemberState::Failed, AnnouncedState::Active);
    failed.directive.failed = true;
    assert_eq!(
        admission(&failed),
        Some(Admission::Refusing(Refusal::Administrative))
    );
}

#[test]
fn an_active_node_needs_a_healthy_app_and_a_weight() {
    let mut unhealthy = member(MemberState::Active, AnnouncedState::Active);
    Arc::make_mut(&mut unhealthy.metadata).app.healthy = false;
    assert_eq!(
        admission(&unhealthy),
        Some(Admission::Refusing(Refusal::Unhealthy))
    );

    let mut idle = member(MemberState::Active, AnnouncedState::Active);
    Arc::make_mut(&mut idle.metadata).weight = 0;
    assert_eq!(
        admission(&idle),
        Some(Admission::Refusing(Refusal::Administrative))
    );
    // The operator's weight overrides the node's own.
    idle.directive.weight = Some(10);
    assert_eq!(admission(&idle), Some(Admission::Accepting));
}

#[test]
fn a_node_in_the_same_zone_is_near() {
    let member = |is_self, zone: Option<&str>| {
        let mut member = member(MemberState::Active, AnnouncedState::Active);
        let zone = zone.map(|zone| ("zone".to_owned(), zone.to_owned()));
        Arc::make_mut(&mut member.metadata).labels = zone.into_iter().collect();
        member.is_self = is_self;
        member
    };
    for (own, other, near) in [
        (Some("a"), Some("a"), true),
        (Some("a"), Some("b"), false),
        (Some("a"), None, false),
        (None, None, false),
    ] {
        let members = [member(false, other), member(true, own)];
        let found = is_near(&members[0].metadata.labels, &members);
        assert_eq!(found, near, "{other:?} seen from {own:?}");
    }
}

#[test]
fn while_run_on_is_being_changed_no_request_is_balanced_to_a_standby() {
    let mut other = member(MemberState::Active, AnnouncedState::Active);
    assert!(!runs_no_app(&other, RunOn::All));
    Arc::make_mut(&mut other.metadata).app.hold = Some(Hold::Start);
    assert!(runs_no_app(&other, RunOn::All));
    assert!(!runs_no_app(&other, RunOn::Writer));
}
