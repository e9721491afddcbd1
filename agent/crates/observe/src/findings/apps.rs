//! Findings about apps that are unhealthy, misconfigured or unreachable from this node.

use std::time::{Duration, SystemTime};

use basic_agent_types::candidacy::AppCause;
use basic_balancer::probe::AppState;
use basic_balancer::{Admission, EndpointSnapshot, Target};
use basic_membership::{Hold, Member, MemberState};

use super::{Facts, Finding, Kind, heard, status_command};

/// Failed connections in a row after which an app counts as unreachable from here.
const UNREACHABLE_AFTER: u32 = 3;

/// Findings about this node's app and the other nodes' apps.
pub(super) fn findings(facts: &Facts<'_>) -> impl Iterator<Item = Finding> {
    // A witness has no app, and its proxy no endpoints.
    let node = &facts.config.node;
    let has_app =
        |member: &&Member| !node.is_witness() && !node.is_dormant() && !is_witness(member);
    let members = facts.members.iter().filter(has_app);
    let of_member = |member| {
        let unhealthy = unhealthy_elsewhere(facts, member);
        let without = without_endpoint(facts, member);
        let finding = unhealthy.or(without).or_else(|| unreachable(facts, member));
        finding.map(|finding| finding.about(&member.id))
    };
    own(facts).into_iter().chain(members.filter_map(of_member))
}

/// While a deployment is reported, a node that it has taken out of rotation has no fault.
pub(crate) fn excuse_updates(findings: &mut Vec<Finding>, members: &[Member]) {
    let is = |finding: &Finding, kind: Kind| finding.kind == kind.to_string();
    if findings.iter().any(|it| is(it, Kind::DeploymentRunning)) {
        let is_updated = |member: &&Member| member.metadata.app.hold == Some(Hold::Update);
        let updated = Vec::from_iter(members.iter().filter(is_updated).map(|it| it.id.as_str()));
        let is_excused = |finding: &Finding| {
            finding
                .node
                .as_deref()
                .is_some_and(|node| updated.contains(&node))
        };
        findings.retain(|it| !(is(it, Kind::AppUnhealthy) && is_excused(it)));
    }
}

pub(super) fn is_witness(member: &Member) -> bool {
    member
        .metadata
        .labels
        .contains_key(basic_agent_config::WITNESS_LABEL)
}

fn own(facts: &Facts<'_>) -> Option<Finding> {
    if facts.health.state != AppState::Unhealthy {
        return None;
    }
    let app = &facts.config.app;
    let (url, curl) = (
        app.url.at(app.health.as_str()),
        app.url.curl(app.health.as_str()),
    );
    let error = facts.health.description();
    let error = error.as_deref().unwrap_or("it does not respond");
    // The supervisor describes what it launches, with the last output.
    let cause = facts.health.cause;
    let is_mistaken = cause == Some(AppCause::ClientError) && facts.health.hold.is_none();
    let is_supervised =
        !facts.config.launch.command.words().is_empty() || cause == Some(AppCause::Service);
    if is_supervised && !is_mistaken {
        return None;
    }
    let finding = if is_mistaken {
        Finding::error(
            Kind::AppMistaken,
            format!("the server at {url} does not recognise that path: it may not be the app"),
        )
        .cause("another process has taken the app's port, or [app] health names a path that the app does not have")
        .next(format!(
            "basic-agent doctor shows which process holds the port; `{curl}` shows the response; correct [app] url or [app] health"
        ))
        .evidence(format!("it {error}, {} times in a row", facts.health.consecutive_failures))
    } else {
        Finding::error(
            Kind::AppUnhealthy,
            format!(
                "the local app is not healthy; {}",
                consequence(facts, "requests go to the other nodes")
            ),
        )
        .cause(error)
        .evidence(format!(
            "{} consecutive checks of {url} failed",
            facts.health.consecutive_failures
        ))
        .next(format!(
            "start or repair the app; `{curl}` shows what the agent sees"
        ))
    };
    Some(finding.about(facts.own_id).since(facts.health.since))
}

/// With no healthy server left, the proxy uses the unhealthy ones.
fn consequence(facts: &Facts<'_>, usual: &'static str) -> &'static str {
    // A standby is healthy, but runs no app.
    let stands_by = |id: &str| {
        facts
            .members
            .iter()
            .any(|member| member.id.as_str() == id && member.metadata.app.hold.is_some())
    };
    let mut endpoints = facts
        .endpoints
        .iter()
        .map(|known| &known.endpoint)
        .filter(|endpoint| !stands_by(endpoint.id.as_str()));
    if endpoints.any(|endpoint| endpoint.admission == Admission::Accepting && endpoint.weight > 0) {
        usual
    } else {
        "no healthy app is available, so unhealthy ones still get requests"
    }
}

fn unhealthy_elsewhere(facts: &Facts<'_>, member: &Member) -> Option<Finding> {
    let app = &member.metadata.app;
    let counts = takes_requests(member) && !member.is_self && !app.healthy;
    if !counts {
        return None;
    }
    let reason = app.description();
    let finding = Finding::warning(
        Kind::AppUnhealthy,
        format!(
            "the app of {} is not healthy; {}",
            member.id,
            consequence(facts, "it receives no requests")
        ),
    )
    .cause(reason.unwrap_or_else(|| "its agent reports it as unhealthy".into()))
    .evidence("announced by its agent")
    .next(status_command(member));
    let since = SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(app.since_ms));
    Some(match since {
        Some(since) => finding.since(since),
        None => finding,
    })
}

fn without_endpoint(facts: &Facts<'_>, member: &Member) -> Option<Finding> {
    if !takes_requests(member) || endpoint(facts, member).is_some() {
        return None;
    }
    let announced = member.metadata.app.address.as_deref().unwrap_or("none");
    Some(
        Finding::error(
            Kind::NoEndpoint,
            format!(
                "{} gets no requests although it is active",
                facts.named(member)
            ),
        )
        .cause("the address of its app does not resolve, or is not on its own host")
        .evidence(format!(
            "it announces {announced}, its host is {}",
            member.peer.ip()
        ))
        .next(
            "on its host, unset [app] advertise to route requests through its agent, or set it to an address of that host",
        ),
    )
}

/// The member is alive and its agent reports the app as healthy, but connections from this node
/// fail.
fn unreachable(facts: &Facts<'_>, member: &Member) -> Option<Finding> {
    let known = endpoint(facts, member)?;
    let offered = known.endpoint.admission == Admission::Accepting;
    let failing = known.failing >= UNREACHABLE_AFTER || known.ejected_for.is_some();
    if !offered || !failing || known.failing == 0 {
        return None;
    }
    let target = &known.endpoint.target;
    let next = match target {
        Target::Via(_) => format!(
            "basic-agent status on {}; allow TCP to its peer port",
            member.id
        ),
        Target::Tcp(_) | Target::Unix(_) => format!(
            "from this host: `curl -i http://{target}{}`; allow TCP to that port, or correct [app] advertise on {}",
            facts.config.app.health.as_str(),
            member.id
        ),
    };
    let finding = Finding::error(
        Kind::AppUnreachable,
        format!(
            "the app of {} is unreachable from this node, although its agent reports it as healthy",
            facts.named(member)
        ),
    )
    .cause(
        known
            .last_error
            .clone()
            .unwrap_or_else(|| "connections fail".into()),
    )
    .evidence(format!(
        "{} consecutive connections to {target} failed; its agent: {}",
        known.failing,
        if member.is_self {
            "this node".to_owned()
        } else {
            heard(member, facts)
        }
    ))
    .next(next);
    let since = known.failing_for.and_then(|age| facts.now.checked_sub(age));
    Some(match since {
        Some(since) => finding.since(since),
        None => finding,
    })
}

fn takes_requests(member: &Member) -> bool {
    matches!(member.state, MemberState::Active | MemberState::Suspect)
}

fn endpoint<'a>(facts: &'a Facts<'_>, member: &Member) -> Option<&'a EndpointSnapshot> {
    let mut endpoints = facts.endpoints.iter();
    endpoints.find(|known| known.endpoint.id.as_str() == member.id.as_str())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::fixture::Fixture;
    use super::*;

    fn own_app(error: &str) -> Fixture {
        let mut fixture = Fixture::healthy();
        fixture.health.state = AppState::Unhealthy;
        fixture.health.consecutive_failures = 4;
        fixture.health.reason = Some(error.to_owned());
        fixture
    }

    #[test]
    fn a_stopped_app_and_another_service_at_its_address_are_distinguished() {
        let down = own_app("cannot connect").only(Kind::AppUnhealthy);
        assert!(
            down.is_error() && down.evidence.starts_with("4 consecutive checks"),
            "{down:?}"
        );
        let unwell = own_app("answered with status 503 Service Unavailable");
        unwell.only(Kind::AppUnhealthy);
        let mut mistaken = own_app("answered with status 404 Not Found");
        mistaken.health.cause = Some(AppCause::ClientError);
        let mistaken = mistaken.only(Kind::AppMistaken);
        assert!(mistaken.next.contains("basic-agent doctor"), "{mistaken:?}");
    }

    #[test]
    fn an_unhealthy_remote_app_is_a_warning_unless_its_member_is_out_of_rotation() {
        let mut fixture = Fixture::healthy();
        Arc::make_mut(&mut fixture.member("n2").metadata)
            .app
            .healthy = false;
        let found = fixture.only(Kind::AppUnhealthy);
        assert!(
            !found.is_error() && found.node.as_deref() == Some("n2"),
            "{found:?}"
        );
        fixture.member("n2").state = MemberState::CatchingUp;
        assert_eq!(fixture.findings(), []);
    }

    #[test]
    fn an_active_member_without_an_endpoint_is_an_error() {
        let mut fixture = Fixture::healthy();
        fixture
            .endpoints
            .retain(|known| known.endpoint.id.as_str() != "n3");
        let found = fixture.only(Kind::NoEndpoint);
        assert!(found.evidence.contains("10.0.0.3:8080"), "{found:?}");
    }

    #[test]
    fn the_proxys_own_failures_are_reported_despite_healthy_gossip() {
        let mut fixture = Fixture::healthy();
        let known = fixture.endpoint("n2");
        known.failing = UNREACHABLE_AFTER;
        known.failing_for = Some(Duration::from_secs(9));
        known.last_error = Some("connection refused".to_owned());
        let found = fixture.only(Kind::AppUnreachable);
        assert_eq!(found.cause, "connection refused");
        assert!(found.since.is_some() && found.next.contains("curl -i http://10.0.0.2:8080"));
        fixture.endpoint("n2").failing = 1;
        assert_eq!(fixture.findings(), [], "one failure is no evidence");
        let known = fixture.endpoint("n2");
        known.failing = 100;
        known.endpoint.admission = Admission::Draining;
        assert_eq!(fixture.findings(), [], "it is not offered requests anyway");
    }

    #[test]
    fn unhealthy_apps_are_reported_as_serving_when_no_other_can() {
        let mut fixture = own_app("cannot connect");
        assert!(
            fixture
                .only(Kind::AppUnhealthy)
                .fact
                .ends_with("other nodes")
        );
        for known in &mut fixture.endpoints {
            known.endpoint.admission = Admission::Draining;
        }
        assert!(
            fixture
                .only(Kind::AppUnhealthy)
                .fact
                .ends_with("still get requests")
        );
    }
}
