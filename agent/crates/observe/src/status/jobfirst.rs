//! JobFirst-compatible routes for existing Basic Server pages and scripts: `/api/v1/cluster/status` and
//! `/api/v1/cluster/nodes`.
//!
//! Field names and types are JobFirst's. Request counts and response times
//! come from this agent's proxy and differ between agents; everything else converges. Our ten states map to
//! JobFirst's four ([`Status`]). Nodes that left or were removed are omitted.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use basic_agent_cluster::servers::Server;
use basic_agent_config::RouteResponse;
use basic_agent_types::jobfirst::{
    Cluster, Node, NodeConfig, NodesResponse, Status, StatusResponse,
};
use basic_agent_types::{rfc3339, rfc3339_of_ms};
use basic_balancer::EndpointSnapshot;
use basic_balancer::metrics::ProxyMetrics;
use basic_membership::{Member, MemberState};

use crate::monitor::{Monitor, Sources};

impl Monitor {
    /// The JSON with which the proxy responds to a route.
    pub fn jobfirst_document(&self, response: RouteResponse) -> String {
        let enabled = true;
        let status = self.jobfirst();
        let document = match response {
            RouteResponse::ClusterStatus => serde_json::json!(StatusResponse { enabled, status }),
            RouteResponse::ClusterNodes => serde_json::json!(NodesResponse {
                enabled,
                nodes: status.nodes
            }),
        };
        document.to_string()
    }

    /// The cluster in JobFirst's format.
    pub fn jobfirst(&self) -> Cluster {
        let sources = self.sources();
        let endpoints = sources.balancer.snapshot(Instant::now());
        let nodes = nodes(sources, &endpoints);
        let answered = endpoints.iter().map(|known| known.answered).sum();
        let waited = endpoints.iter().map(|known| known.waited).sum();
        let (total_requests, failed_requests) = requests(&sources.proxy);
        Cluster {
            cluster_id: sources.config.node.cluster.to_string(),
            total_nodes: nodes.len(),
            active_nodes: with(&nodes, Status::Active),
            failed_nodes: with(&nodes, Status::Failed),
            total_requests,
            successful_requests: total_requests.saturating_sub(failed_requests),
            failed_requests,
            average_response_time: average(waited, answered),
            last_updated: rfc3339(SystemTime::now()),
            nodes,
        }
    }
}

/// Node counts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeCounts {
    pub(crate) total: usize,
    /// Those that take requests.
    pub(crate) active: usize,
}

/// As in `/api/v1/cluster/status`.
pub(crate) fn node_counts(sources: &Sources, endpoints: &[EndpointSnapshot]) -> NodeCounts {
    let nodes = nodes(sources, endpoints);
    NodeCounts {
        total: nodes.len(),
        active: with(&nodes, Status::Active),
    }
}

fn with(nodes: &BTreeMap<String, Node>, status: Status) -> usize {
    let of_status = nodes.values().filter(|node| node.config.status == status);
    of_status.count()
}

fn nodes(sources: &Sources, endpoints: &[EndpointSnapshot]) -> BTreeMap<String, Node> {
    let now = SystemTime::now();
    let servers = sources.registry.servers();
    let servers = servers
        .iter()
        .filter_map(|server| of_server(server, endpoints));
    let members = sources.cluster.members();
    let members = members
        .iter()
        .filter_map(|member| of_member(member, endpoints, now));
    // A node hides a server with the same id.
    let nodes = servers.chain(members);
    nodes
        .map(|node| (node.config.node_id.clone(), node))
        .collect()
}

/// The number of valid requests, and how many of them got no response from an app.
fn requests(proxy: &ProxyMetrics) -> (u64, u64) {
    let failed = proxy.failed.value() + proxy.no_endpoint.value() + proxy.loops.value();
    (proxy.requests.value(), failed)
}

/// The mean in nanoseconds; 0 if there were no responses.
fn average(waited: Duration, answered: u64) -> u64 {
    let nanoseconds = waited.as_nanos().checked_div(answered.into());
    nanoseconds.map_or(0, |average| u64::try_from(average).unwrap_or(u64::MAX))
}

fn host_and_port(address: &str) -> (String, u16) {
    let parsed = address
        .rsplit_once(':')
        .and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let (host, port) = parsed.unwrap_or((address, 0));
    (host.trim_matches(['[', ']']).to_owned(), port)
}

/// `None` for a node that no longer belongs to the cluster.
fn status_of(state: MemberState, healthy: bool) -> Option<Status> {
    match state {
        MemberState::Active | MemberState::Suspect if healthy => Some(Status::Active),
        MemberState::Active
        | MemberState::Suspect
        | MemberState::Joining
        | MemberState::CatchingUp
        | MemberState::Draining
        | MemberState::Leaving => Some(Status::Inactive),
        MemberState::Failed => Some(Status::Failed),
        MemberState::Maintenance => Some(Status::Maintenance),
        MemberState::Left | MemberState::Removed => None,
    }
}

fn of_member(member: &Member, endpoints: &[EndpointSnapshot], now: SystemTime) -> Option<Node> {
    let app = &member.metadata.app;
    let status = status_of(member.state, app.healthy)?;
    // An app without an address of its own is reached through its agent.
    let address = app.address.clone();
    let (host, port) = host_and_port(&address.unwrap_or_else(|| member.peer.to_string()));
    let config = NodeConfig {
        node_id: member.id.to_string(),
        host,
        port,
        weight: member.weight(),
        status,
        metadata: member.metadata.labels.clone(),
        created_at: rfc3339_of_ms(member.metadata.joined.0),
        updated_at: rfc3339(member.since),
    };
    let age = member.heartbeat_age.unwrap_or_default();
    let last_seen = now.checked_sub(age).unwrap_or(UNIX_EPOCH);
    Some(node(config, last_seen, endpoints))
}

fn of_server(server: &Server, endpoints: &[EndpointSnapshot]) -> Option<Node> {
    let registration = &server.registration;
    let healthy = server.verdict().is_some_and(|verdict| verdict.healthy);
    let status = status_of(server.state(), healthy)?;
    let config = NodeConfig {
        node_id: server.id.to_string(),
        host: registration.address.host().to_owned(),
        port: registration.address.port(),
        weight: server.weight(),
        status,
        metadata: registration.labels.clone(),
        created_at: rfc3339_of_ms(server.registered.0),
        updated_at: rfc3339(server.since),
    };
    Some(node(config, server.since, endpoints))
}

fn node(config: NodeConfig, last_seen: SystemTime, endpoints: &[EndpointSnapshot]) -> Node {
    let mut endpoints = endpoints.iter();
    let known = endpoints.find(|known| known.endpoint.id.as_str() == config.node_id);
    let sent = known.map_or(0, |known| known.answered + known.failures);
    Node {
        config,
        last_seen: rfc3339(last_seen),
        connections: known.map_or(0, |known| known.in_flight),
        response_time: known.map_or(0, |known| average(known.waited, known.answered)),
        success_rate: match (known, sent) {
            (None, _) | (_, 0) => 1.0,
            #[allow(clippy::cast_precision_loss)] // a rate, to be looked at
            (Some(known), sent) => known.answered as f64 / sent as f64,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_state_maps_to_a_jobfirst_state_or_none() {
        use MemberState as S;
        let reported = |state| status_of(state, true);
        for state in [S::Active, S::Suspect] {
            assert_eq!(reported(state), Some(Status::Active));
            assert_eq!(status_of(state, false), Some(Status::Inactive));
        }
        for state in [S::Joining, S::CatchingUp, S::Draining, S::Leaving] {
            assert_eq!(reported(state), Some(Status::Inactive));
        }
        assert_eq!(reported(S::Failed), Some(Status::Failed));
        assert_eq!(reported(S::Maintenance), Some(Status::Maintenance));
        assert_eq!((reported(S::Left), reported(S::Removed)), (None, None));
    }

    #[test]
    fn ipv4_and_ipv6_addresses_are_split_into_host_and_port() {
        assert_eq!(
            host_and_port("10.0.0.1:8080"),
            ("10.0.0.1".to_owned(), 8080)
        );
        assert_eq!(host_and_port("[fd77::1]:80"), ("fd77::1".to_owned(), 80));
        assert_eq!(host_and_port(""), (String::new(), 0));
    }

    #[test]
    fn the_mean_response_time_without_requests_is_zero() {
        assert_eq!(average(Duration::ZERO, 0), 0);
        assert_eq!(average(Duration::from_micros(9), 2), 4500);
    }
}
