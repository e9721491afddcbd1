//! Servers without an agent become endpoints of the balancer.
//!
//! As with a node, routing depends on the probe result and operator decisions. A server without a result receives
//! no requests, even as a last resort.

use std::net::SocketAddr;

use basic_balancer::{Admission, Endpoint, EndpointId, Refusal};
use basic_membership::{MemberState, Members};

use super::targets::Targets;
use crate::routing::is_near;
use crate::servers::{Registry, Server, Servers};

/// The endpoints of all servers, except those whose id belongs to a node with an agent.
pub(super) fn endpoints(
    servers: &Servers,
    members: &Members,
    registry: &Registry,
    targets: &mut Targets,
) -> Vec<Endpoint> {
    let without_agent = servers
        .iter()
        .filter(|server| members.find(&server.id).is_none());
    without_agent
        .filter_map(|server| {
            let admission = admission(server)?;
            let target = targets.of_server(server, |target| registry.judge(target, members))?;
            let near = is_near(&server.registration.labels, members.iter().as_slice());
            Some(endpoint(server, target, near, admission))
        })
        .collect()
}

fn endpoint(server: &Server, target: SocketAddr, near: bool, admission: Admission) -> Endpoint {
    Endpoint {
        id: EndpointId::new(server.id.as_str()),
        target: target.into(),
        weight: server.weight(),
        local: false,
        near,
        admission,
    }
}

/// Whether a server accepts requests; `None` if it must not be an endpoint at all.
fn admission(server: &Server) -> Option<Admission> {
    Some(match server.state() {
        MemberState::Active if server.weight() == 0 => Admission::Refusing(Refusal::Administrative),
        MemberState::Active => Admission::Accepting,
        MemberState::Draining => Admission::Draining,
        MemberState::Failed if server.directive.failed => {
            Admission::Refusing(Refusal::Administrative)
        }
        MemberState::Failed => Admission::Refusing(Refusal::Unhealthy),
        MemberState::Maintenance => Admission::Refusing(Refusal::Administrative),
        MemberState::Removed => return None,
        // Except for `joining`, these states occur only for nodes with an agent.
        MemberState::Joining
        | MemberState::CatchingUp
        | MemberState::Suspect
        | MemberState::Leaving
        | MemberState::Left => Admission::Refusing(Refusal::CatchingUp),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::server;

    #[test]
    fn only_a_healthy_server_with_a_weight_takes_requests() {
        let refusing = |refusal| Some(Admission::Refusing(refusal));
        assert_eq!(
            admission(&server("s1", Some(true))),
            Some(Admission::Accepting)
        );
        assert_eq!(
            admission(&server("s1", Some(false))),
            refusing(Refusal::Unhealthy)
        );
        assert_eq!(
            admission(&server("s1", None)),
            refusing(Refusal::CatchingUp)
        );
        let mut idle = server("s1", Some(true));
        idle.directive.weight = Some(0);
        assert_eq!(admission(&idle), refusing(Refusal::Administrative));
    }

    #[test]
    fn an_operator_override_wins_over_the_verdict() {
        let mut drained = server("s1", Some(true));
        drained.directive.drain = true;
        assert_eq!(admission(&drained), Some(Admission::Draining));
        let mut failed = server("s1", Some(true));
        failed.directive.failed = true;
        assert_eq!(
            admission(&failed),
            Some(Admission::Refusing(Refusal::Administrative))
        );
        let mut removed = server("s1", Some(true));
        removed.directive.removed = Some(removed.registered);
        assert_eq!(admission(&removed), None);
    }
}
