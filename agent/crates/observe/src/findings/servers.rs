//! Findings about servers without an agent: probes, health and addresses.

use basic_membership::MemberState;

use super::members::order;
use super::{Facts, Finding, Kind, START_MAX};
use basic_agent_cluster::servers::Server;

/// At most one finding per registered server.
pub(super) fn findings(facts: &Facts<'_>) -> impl Iterator<Item = Finding> {
    facts.servers.iter().filter_map(|server| {
        let finding = match server.state() {
            MemberState::Failed if server.directive.failed => Some(decided(
                facts,
                server,
                Kind::MemberMarkedFailed,
                "marked it as failed",
                "fail",
                "revive",
            )),
            MemberState::Draining | MemberState::Maintenance => Some(decided(
                facts,
                server,
                Kind::MemberDrained,
                "drained it",
                "drain",
                "undrain",
            )),
            MemberState::Failed => unhealthy(server),
            MemberState::Joining => without_verdict(facts, server),
            MemberState::Active => without_endpoint(facts, server),
            _ => None,
        }?;
        Some(finding.about(&server.id))
    })
}

/// A reminder of an operator's decision, whatever the probe reports, with the command that reverts
/// it.
fn decided(
    facts: &Facts<'_>,
    server: &Server,
    kind: Kind,
    done: &str,
    decision: &str,
    undo_command: &str,
) -> Finding {
    let id = &server.id;
    let evidence = match server.verdict() {
        Some(verdict) if verdict.healthy => {
            format!("the agent of {} reports it as healthy", verdict.by)
        }
        Some(verdict) => format!("the agent of {} reports it as unhealthy", verdict.by),
        None => "no agent has probed it yet".to_owned(),
    };
    Finding::warning(
        kind,
        format!("the server {id} receives no new requests: an operator {done}"),
    )
    .cause(order(facts, id, decision))
    .evidence(evidence)
    .next(format!(
        "to return it to service: basic-agent {undo_command} {id}"
    ))
    .since(server.since)
}

fn unhealthy(server: &Server) -> Option<Finding> {
    let verdict = server.verdict()?;
    let (id, address) = (&server.id, &server.registration.address);
    let reason = verdict.reason.clone();
    let finding = Finding::warning(
        Kind::ServerUnhealthy,
        format!("the server {id} is not healthy; it receives no requests"),
    )
    .cause(reason.unwrap_or_else(|| "it does not respond".into()))
    .evidence(format!(
        "the agent of {} probes {address}{}",
        verdict.by,
        server.registration.health.as_str()
    ))
    .next(format!(
        "start or repair it; if it is permanently gone, `basic-agent remove {id}`"
    ));
    Some(finding.since(verdict.since()))
}

fn without_verdict(facts: &Facts<'_>, server: &Server) -> Option<Finding> {
    let waited = facts.now.duration_since(server.since).unwrap_or_default();
    if waited < START_MAX {
        return None;
    }
    let finding = Finding::warning(
        Kind::ServerUnprobed,
        format!(
            "the health of the server {} is not known yet; it receives no requests",
            server.id
        ),
    )
    .cause("no agent is active, or the one that probes it cannot write")
    .evidence("no probe result is recorded for its address")
    .next("`basic-agent members` shows which agents are active");
    Some(finding.since(server.since))
}

fn without_endpoint(facts: &Facts<'_>, server: &Server) -> Option<Finding> {
    let mut endpoints = facts.endpoints.iter();
    if endpoints.any(|known| known.endpoint.id.as_str() == server.id.as_str()) {
        return None;
    }
    let (id, address) = (&server.id, &server.registration.address);
    let finding = Finding::error(
        Kind::ServerUnresolved,
        format!("the server {id} gets no requests from here although it is healthy"),
    )
    .cause("its address does not resolve on this agent or is not allowed for a server, or a node has the same id")
    .evidence(format!("it is registered at {address}"))
    .next(format!(
        "`getent hosts {}` shows what this agent sees; register {id} at an address that is the same everywhere",
        address.host()
    ));
    Some(finding)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use basic_membership::Directive;

    use super::super::fixture::{Fixture, now};
    use super::*;
    use basic_agent_cluster::testing::server;

    fn fixture(healthy: Option<bool>, age: Duration) -> Fixture {
        let mut fixture = Fixture::healthy();
        let mut server = server("s1", healthy);
        server.since = now() - age;
        fixture.servers = vec![server];
        fixture
    }

    #[test]
    fn an_unhealthy_server_is_reported_with_its_prober() {
        let fixture = fixture(Some(false), Duration::ZERO);
        let finding = serde_json::to_value(fixture.only(Kind::ServerUnhealthy)).unwrap();
        assert_eq!(finding["node"], "s1");
        assert_eq!(
            finding["evidence"],
            "the agent of n1 probes 10.0.0.9:8080/health"
        );
    }

    #[test]
    fn an_operator_decision_names_how_to_undo_it_and_is_no_server_fault() {
        let mut fixture = fixture(Some(false), Duration::ZERO);
        fixture.servers[0].directive.failed = true;
        let found = fixture.only(Kind::MemberMarkedFailed);
        assert!(!found.is_error(), "{found:?}");
        assert!(found.next.ends_with("basic-agent revive s1"), "{found:?}");
        fixture.servers[0].directive = Directive {
            drain: true,
            ..Directive::default()
        };
        let found = fixture.only(Kind::MemberDrained);
        assert!(found.next.ends_with("basic-agent undrain s1"), "{found:?}");
    }

    #[test]
    fn a_new_server_has_a_grace_period_for_its_first_probe() {
        assert_eq!(fixture(None, Duration::from_secs(1)).findings(), []);
        fixture(None, START_MAX).only(Kind::ServerUnprobed);
    }

    #[test]
    fn a_healthy_server_without_an_endpoint_is_an_error() {
        let mut fixture = fixture(Some(true), Duration::ZERO);
        assert!(fixture.only(Kind::ServerUnresolved).is_error());
        let mut endpoint = fixture.endpoint("n2").clone();
        endpoint.endpoint.id = "s1".into();
        fixture.endpoints.push(endpoint);
        assert_eq!(fixture.findings(), []);
    }
}
