//! Findings about members that are failed, suspect, or taken out of rotation by an operator.

use std::time::Duration;

use basic_membership::{Member, MemberState, NodeId};

use super::{Facts, Finding, Kind, heard, status_command};

/// How long a removed node may take to notice, leave gracefully and stop.
const REMOVAL_MAX: Duration = Duration::from_secs(30);

pub(super) fn findings(facts: &Facts<'_>) -> impl Iterator<Item = Finding> {
    facts.members.iter().flat_map(|member| {
        let findings = of_state(facts, member)
            .into_iter()
            .chain(outlasting(facts, member));
        findings.map(|finding| finding.about(&member.id))
    })
}

fn of_state(facts: &Facts<'_>, member: &Member) -> Option<Finding> {
    let finding = match member.state {
        MemberState::Failed if member.directive.failed => called_failed(facts, member),
        MemberState::Failed => failed(facts, member),
        MemberState::Suspect => suspect(facts, member),
        MemberState::Maintenance => maintenance(facts, member),
        MemberState::Draining if member.directive.drain => drained(facts, member),
        MemberState::Removed if member.live => removed(facts, member)?,
        _ => return None,
    };
    Some(finding.since(member.since))
}

/// The operator's decisions that the state does not show. Their alerts must not resolve because of another decision.
fn outlasting(facts: &Facts<'_>, member: &Member) -> Vec<Finding> {
    let directive = &member.directive;
    let is_marked_failed = member.state == MemberState::Failed && directive.failed;
    let is_drained = directive.drain
        && matches!(
            member.state,
            MemberState::Draining | MemberState::Maintenance
        );
    let mut findings = Vec::new();
    if is_marked_failed && directive.drain {
        findings.push(drained(facts, member));
    }
    if directive.weight == Some(0)
        && (member.state == MemberState::Active || is_drained || is_marked_failed)
    {
        findings.push(weightless(facts, member));
    }
    findings
}

fn failed(facts: &Facts<'_>, member: &Member) -> Finding {
    // A node that hears nobody cannot tell who has failed, and may be about to remove the writer.
    let is_alone = facts.others_live().next().is_none();
    let caution = if is_alone {
        "this node hears no other, so first check its own network, and `basic-agent status` on another host. If this host's address has changed, run `sudo basic-agent configure --set peer.advertise=NEW_ADDRESS:PORT`. Otherwise "
    } else {
        ""
    };
    let is_failed = |it: &&Member| it.state == MemberState::Failed;
    // One cut link is likelier than several failures, and an alert about it arrives only after the link has returned.
    let fact = match is_alone && facts.members.iter().filter(is_failed).count() > 1 {
        true => format!(
            "{} cannot reach member {}, nor any other",
            facts.own_id, member.id
        ),
        false => format!("member {} has failed", member.id),
    };
    Finding::error(Kind::MemberFailed, fact)
    .cause("its agent or machine stopped, or the network is partitioned")
    .evidence(heard(member, facts))
    .next(format!(
        "{caution}check the agent on {} and start it if it is down; it catches up and rejoins automatically. If it \
         is permanently gone: basic-agent remove {}",
        member.peer.ip(),
        member.id
    ))
}

fn called_failed(facts: &Facts<'_>, member: &Member) -> Finding {
    let fact = format!(
        "an operator marked {} as failed; it receives no requests",
        facts.named(member)
    );
    let finding = Finding::warning(Kind::MemberMarkedFailed, fact);
    decided(
        facts,
        member,
        finding,
        "fail",
        format!("revive {}", member.id),
    )
}

fn suspect(facts: &Facts<'_>, member: &Member) -> Finding {
    let held = facts.gossip.removals_held;
    let cause = if held {
        "this agent stalled briefly and has suspended failure detection; the member may be healthy"
    } else {
        "its machine or network is slow; it will be marked as failed if it stays silent"
    };
    Finding::warning(
        Kind::MemberSuspect,
        format!(
            "member {} is suspect; it still receives requests",
            member.id
        ),
    )
    .cause(cause)
    .evidence(heard(member, facts))
    .next(if held {
        "check this machine's load; the suspicion resolves automatically within seconds".to_owned()
    } else {
        format!("if this persists: {}", status_command(member))
    })
}

fn maintenance(facts: &Facts<'_>, member: &Member) -> Finding {
    let id = &member.id;
    Finding::warning(
        Kind::MemberInMaintenance,
        format!("member {id} is in maintenance: drained, and its agent is down"),
    )
    .cause(order(facts, &member.id, "drain"))
    .evidence(heard(member, facts))
    .next(format!(
        "when the work is done: start its agent on {}, then basic-agent undrain {id}",
        member.peer.ip()
    ))
}

fn drained(facts: &Facts<'_>, member: &Member) -> Finding {
    let fact = format!(
        "an operator drained {}; it receives no new requests",
        facts.named(member)
    );
    let finding = Finding::warning(Kind::MemberDrained, fact);
    decided(
        facts,
        member,
        finding,
        "drain",
        format!("undrain {}", member.id),
    )
}

fn weightless(facts: &Facts<'_>, member: &Member) -> Finding {
    let fact = format!(
        "an operator set the weight of {} to 0; it receives no requests",
        facts.named(member)
    );
    let undo_command = format!("weight {} default", member.id);
    let finding = Finding::warning(Kind::MemberWeightZero, fact);
    decided(facts, member, finding, "weight", undo_command)
}

/// A reminder of an operator's decision, with the command that reverts it.
fn decided(
    facts: &Facts<'_>,
    member: &Member,
    finding: Finding,
    decision: &str,
    undo_command: String,
) -> Finding {
    finding
        .cause(order(facts, &member.id, decision))
        .evidence(liveness_evidence(facts, member))
        .next(format!(
            "to return it to service: basic-agent {undo_command}"
        ))
}

fn removed(facts: &Facts<'_>, member: &Member) -> Option<Finding> {
    let age = facts.now.duration_since(member.since).unwrap_or_default();
    (age > REMOVAL_MAX).then(|| {
        Finding::warning(
            Kind::RemovedStillRuns,
            format!(
                "{} was removed, but its agent is still running",
                facts.named(member)
            ),
        )
        .cause(order(facts, &member.id, "removed"))
        .evidence(liveness_evidence(facts, member))
        .next(format!(
            "stop the agent on {}: it has not been notified of its removal, or cannot stop",
            member.peer.ip()
        ))
    })
}

fn liveness_evidence(facts: &Facts<'_>, member: &Member) -> String {
    if member.is_self {
        "it is this node".to_owned()
    } else {
        heard(member, facts)
    }
}

/// Who decided it, when and why, as far as that is known here.
pub(super) fn order(facts: &Facts<'_>, id: &NodeId, decision: &str) -> String {
    let key = format!("{id}/{decision}");
    let Some(order) = facts.orders.get(&key) else {
        return "operator decision".to_owned();
    };
    let why = order.why.as_deref().filter(|why| !why.is_empty());
    let why = why.map_or_else(String::new, |why| format!(": {why}"));
    format!(
        "decided by {} on {} at {}{why}",
        order.by, order.on, order.at
    )
}

#[cfg(test)]
mod tests {
    use super::super::fixture::{Fixture, now};
    use super::*;
    use basic_agent_types::audit::Order;

    /// A fixture in which n2 has had this state and decision for `age`.
    fn fixture(state: MemberState, decision: &str, live: bool, age: Duration) -> Fixture {
        let mut fixture = Fixture::healthy();
        let member = fixture.member("n2");
        member.state = state;
        member.live = live;
        member.since = now() - age;
        member.directive.failed = decision == "fail";
        member.directive.drain = decision == "drain";
        if !live {
            member.heartbeat_age = Some(Duration::from_secs(4));
            member.phi = Some(19.5);
        }
        let order = Order {
            by: "ann".to_owned(),
            why: Some("new disk".to_owned()),
            ..Order::default()
        };
        fixture.orders.insert(format!("n2/{decision}"), order);
        fixture
    }

    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn a_failure_is_reported_with_silence_and_phi() {
        let found = fixture(MemberState::Failed, "", false, MINUTE).only(Kind::MemberFailed);
        assert!(found.is_error());
        assert_eq!(found.evidence, "no heartbeat for 4.0s, phi 19.5 (limit 8)");
        assert!(
            found.since.is_some() && found.next.contains("10.0.0.2"),
            "{found:?}"
        );
    }

    #[test]
    fn a_node_that_hears_nobody_does_not_say_that_all_others_have_failed() {
        let mut fixture = fixture(MemberState::Failed, "", false, MINUTE);
        assert_eq!(
            fixture.only(Kind::MemberFailed).fact,
            "member n2 has failed"
        );
        let other = fixture.member("n3");
        (other.state, other.live) = (MemberState::Failed, false);
        let facts = Vec::from_iter(fixture.findings().into_iter().map(|found| found.fact));
        for member in ["n2", "n3"] {
            let expected = format!("n1 cannot reach member {member}, nor any other");
            assert!(facts.contains(&expected), "{facts:?}");
        }
    }

    #[test]
    fn an_operator_decision_is_no_error_and_names_how_to_undo_it() {
        for (kind, state, decision, live, undo_command) in [
            (
                Kind::MemberMarkedFailed,
                MemberState::Failed,
                "fail",
                true,
                "basic-agent revive n2",
            ),
            (
                Kind::MemberInMaintenance,
                MemberState::Maintenance,
                "drain",
                false,
                "basic-agent undrain n2",
            ),
            (
                Kind::MemberDrained,
                MemberState::Draining,
                "drain",
                true,
                "basic-agent undrain n2",
            ),
        ] {
            let found = fixture(state, decision, live, MINUTE).only(kind);
            assert!(!found.is_error(), "{found:?}");
            assert!(found.next.ends_with(undo_command), "{found:?}");
            assert!(found.cause.contains("ann") && found.cause.ends_with("new disk"));
        }
    }

    #[test]
    fn a_node_without_weight_is_reported_and_a_self_draining_one_is_not() {
        let leaving = fixture(MemberState::Draining, "", true, MINUTE);
        assert_eq!(leaving.findings(), []);
        let mut weightless = fixture(MemberState::Active, "weight", true, MINUTE);
        weightless.member("n2").directive.weight = Some(0);
        let found = weightless.only(Kind::MemberWeightZero);
        assert!(
            !found.is_error() && found.cause.contains("ann"),
            "{found:?}"
        );
        assert!(found.next.ends_with("weight n2 default"), "{found:?}");
        assert_eq!(found.since, None);
    }

    #[test]
    fn one_decision_of_an_operator_does_not_hide_another() {
        let kinds = |state, decision| {
            let mut fixture = fixture(state, decision, true, MINUTE);
            let directive = &mut fixture.member("n2").directive;
            directive.drain = true;
            directive.weight = Some(0);
            let mut kinds = Vec::from_iter(fixture.findings().into_iter().map(|it| it.kind));
            kinds.sort();
            kinds
        };
        assert_eq!(
            kinds(MemberState::Draining, "drain"),
            ["member-drained", "member-weight-zero"]
        );
        assert_eq!(
            kinds(MemberState::Failed, "fail"),
            [
                "member-drained",
                "member-marked-failed",
                "member-weight-zero"
            ]
        );
    }

    #[test]
    fn a_removed_node_has_time_to_leave() {
        let fresh = fixture(
            MemberState::Removed,
            "removed",
            true,
            Duration::from_secs(5),
        );
        assert_eq!(fresh.findings(), []);
        let late = fixture(MemberState::Removed, "removed", true, MINUTE);
        let found = late.only(Kind::RemovedStillRuns);
        assert!(found.cause.contains("ann"), "{found:?}");
        let gone = fixture(MemberState::Removed, "removed", false, MINUTE);
        assert_eq!(gone.findings(), []);
    }

    #[test]
    fn a_suspicion_notes_a_possible_local_stall() {
        let mut fixture = fixture(MemberState::Suspect, "", true, MINUTE);
        let doubt = fixture.only(Kind::MemberSuspect);
        assert!(doubt.next.contains("basic-agent status --api"), "{doubt:?}");
        fixture.gossip.removals_held = true;
        let findings = fixture.findings();
        let held = findings.iter().find(|found| found.kind == "member-suspect");
        assert!(held.unwrap().cause.contains("this agent stalled"));
    }
}
