//! Nodes and registered servers as one list of members.

use std::collections::BTreeMap;
use std::time::{Instant, SystemTime};

use basic_agent_cluster::servers::Server;
use basic_agent_types::members::{Addresses, DecisionView, Heartbeat, Member, MemberApp, Members};
use basic_agent_types::{duration_ms, rfc3339, rfc3339_of_ms};
use basic_balancer::EndpointSnapshot;

use super::reachable::reachable;
use crate::monitor::Monitor;

impl Monitor {
    /// All members. A node hides a server with the same id.
    pub fn members(&self) -> Members {
        let sources = self.sources();
        let (nodes, servers) = (sources.cluster.members(), sources.registry.servers());
        let endpoints = sources.balancer.snapshot(Instant::now());
        let servers = servers.iter().map(|one| (&one.id, server(one, &endpoints)));
        let nodes = nodes.iter().map(|one| (&one.id, node(one, &endpoints)));
        let members: BTreeMap<_, _> = servers.chain(nodes).collect();
        Members {
            own_id: sources.cluster.identity().id.to_string(),
            members: members.into_values().collect(),
        }
    }

    /// A registered server as a member.
    pub fn server(&self, registered: &Server) -> Member {
        server(
            registered,
            &self.sources().balancer.snapshot(Instant::now()),
        )
    }
}

/// `endpoints` is what this node's proxy knows.
fn node(member: &basic_membership::Member, endpoints: &[EndpointSnapshot]) -> Member {
    let metadata = &member.metadata;
    let last_ms = member.heartbeat_age.map(duration_ms);
    Member {
        id: member.id.to_string(),
        agent: true,
        state: member.state.as_str().into(),
        live: Some(member.live),
        since: rfc3339(member.since),
        incarnation: Some(member.incarnation.0),
        addresses: Addresses {
            peer: Some(member.peer.to_string()),
            api: metadata.api.map(|api| api.to_string()),
            app: metadata.app.address.clone(),
        },
        labels: metadata.labels.clone(),
        weight: member.weight(),
        decision: DecisionView::of(&member.directive, metadata.joined),
        app: MemberApp {
            healthy: Some(metadata.app.healthy),
            since: Some(rfc3339_of_ms(metadata.app.since_ms)),
            reason: metadata.app.description(),
            ..MemberApp::default()
        },
        last_heartbeat_ms: last_ms,
        phi: member.phi,
        heartbeat: Some(Heartbeat {
            last_ms,
            phi: member.phi,
        }),
        clock_offset_ms: member.clock_offset.map(|offset| offset.0),
        reachable: reachable(member.id.as_str(), endpoints, SystemTime::now()),
    }
}

/// Describes a server as a member. `endpoints` is this node's proxy's view.
fn server(server: &Server, endpoints: &[EndpointSnapshot]) -> Member {
    let registration = &server.registration;
    let verdict = server.verdict();
    Member {
        id: server.id.to_string(),
        agent: false,
        state: server.state().as_str().into(),
        since: rfc3339(server.since),
        addresses: Addresses {
            peer: None,
            api: None,
            app: Some(registration.address.to_string()),
        },
        labels: registration.labels.clone(),
        weight: server.weight(),
        decision: DecisionView::of(&server.directive, server.registered),
        app: MemberApp {
            healthy: verdict.map(|verdict| verdict.healthy),
            since: verdict.map(|verdict| rfc3339(verdict.since())),
            reason: verdict.and_then(|verdict| verdict.reason.clone()),
            latency_ms: verdict.and_then(|verdict| verdict.latency_ms),
            health: Some(registration.health.as_str().to_owned()),
            by: verdict.map(|verdict| verdict.by.to_string()),
        },
        reachable: reachable(server.id.as_str(), endpoints, SystemTime::now()),
        ..Member::default()
    }
}
