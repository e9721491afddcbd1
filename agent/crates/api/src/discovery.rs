//! Prometheus HTTP service discovery.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use axum::Json;
use axum::extract::State;
use basic_agent_types::autopilot::ScrapeTargets;
use basic_membership::{Cluster, Member, MemberState};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::extract::Params;

/// The route.
pub fn routes(cluster: Cluster) -> OpenApiRouter {
    OpenApiRouter::new()
        .routes(routes!(prometheus))
        .with_state(cluster)
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct DiscoveryQuery {
    /// List this port on each node's advertised address, instead of its API.
    #[param(maximum = 65535)]
    port: Option<u16>,
}

/// Lists the agents as Prometheus targets. Failed ones stay listed, so that `up` reports them.
#[utoipa::path(get, path = "/v1/discovery/prometheus", params(DiscoveryQuery),
    responses((status = 200, body = Vec<ScrapeTargets>)))]
async fn prometheus(
    State(cluster): State<Cluster>,
    Params(query): Params<DiscoveryQuery>,
) -> Json<Vec<ScrapeTargets>> {
    let members = cluster.members();
    let own = members.iter().find(|member| member.is_self);
    let own = own.map(|own| own.peer.ip());
    let current = members
        .iter()
        .filter(|member| !matches!(member.state, MemberState::Left | MemberState::Removed));
    Json(
        current
            .filter_map(|member| targets(member, own, query.port))
            .collect(),
    )
}

fn targets(member: &Member, own: Option<IpAddr>, port: Option<u16>) -> Option<ScrapeTargets> {
    let mut address = member.metadata.api?;
    // Another host's loopback address would lead to the scraper's own agent.
    let is_elsewhere = address.ip().is_loopback() && Some(member.peer.ip()) != own;
    if port.is_some() || address.ip().is_unspecified() || is_elsewhere {
        address = SocketAddr::new(member.peer.ip(), port.unwrap_or(address.port()));
    }
    let mut labels = BTreeMap::from([
        ("instance".to_owned(), member.id.to_string()),
        (
            "__meta_basic_agent_state".to_owned(),
            member.state.to_string(),
        ),
    ]);
    for (name, value) in &member.metadata.labels {
        let name = name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        labels.insert(format!("__meta_basic_agent_label_{name}"), value.clone());
    }
    Some(ScrapeTargets {
        targets: vec![address.to_string()],
        labels,
    })
}
