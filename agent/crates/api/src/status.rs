//! Probes, status documents and metrics.

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use basic_agent_delivery::sinks::Sinks;
use basic_agent_observe::metrics::Format;
use basic_agent_observe::monitor::Monitor;
use basic_agent_types::jobfirst::{NodesResponse, StatusResponse};
use basic_agent_types::replication::{SyncPeers, SyncStats};
use basic_agent_types::status::{Probe, Status};
use serde_json::Value;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::Api;
use super::access::accounts::owns_agent;
use super::caller::Caller;
use super::problem::{Problem, Reply};

/// The routes that the probe listener also serves.
pub(super) fn probes() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(alive))
        .routes(routes!(ready))
        .routes(routes!(metrics))
}

pub(super) fn routes() -> OpenApiRouter<Api> {
    probes()
        .routes(routes!(status))
        .routes(routes!(peers))
        .routes(routes!(stats))
        .routes(routes!(jobfirst_status))
        .routes(routes!(jobfirst_nodes))
}

/// Succeeds while the agent runs.
#[utoipa::path(get, path = "/healthz", responses((status = 200, body = Probe)))]
async fn alive() -> Json<Probe> {
    Json(Probe {
        status: "ok".into(),
    })
}

/// Succeeds once the node has caught up and accepts traffic.
#[utoipa::path(get, path = "/readyz", responses((status = 200, body = Probe)))]
async fn ready(State(monitor): State<Monitor>) -> Reply<Probe> {
    monitor.readiness().map_err(|reason| {
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, reason).with_code("not-ready")
    })?;
    Ok(Json(Probe {
        status: "ready".into(),
    }))
}

/// Returns this node's health and findings.
#[utoipa::path(get, path = "/v1/status", responses((status = 200, body = Status)))]
async fn status(State(monitor): State<Monitor>, caller: Caller) -> Json<Value> {
    let mut body = serde_json::json!(monitor.status());
    if caller.role.is_none() && !caller.client.user.is_some_and(owns_agent) {
        hide_details(&mut body);
    }
    Json(body)
}

/// Removes the texts that may quote the output of the app or the database, which an ordinary account cannot read.
fn hide_details(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(hide_details),
        Value::Object(fields) => {
            for (name, field) in fields {
                let is_detail = matches!(name.as_str(), "cause" | "evidence" | "message");
                match field {
                    Value::String(text) if is_detail => {
                        *text = "only administrators see this".to_owned();
                    }
                    other => hide_details(other),
                }
            }
        }
        _ => {}
    }
}

/// Returns the metrics as Prometheus or OpenMetrics text.
#[utoipa::path(get, path = "/metrics",
    responses((status = 200, content((String = "text/plain"), (String = "application/openmetrics-text")))))]
async fn metrics(State(monitor): State<Monitor>, headers: HeaderMap) -> Result<Response, Problem> {
    let format = Format::wanted(&headers);
    let text = format
        .write(&monitor.metrics())
        .map_err(|error| Problem::internal(&error))?;
    Ok(([(header::CONTENT_TYPE, format.content_type())], text).into_response())
}

/// Returns the replication lag to and from each peer.
#[utoipa::path(get, path = "/v1/sync/peers", responses((status = 200, body = SyncPeers)))]
async fn peers(State(monitor): State<Monitor>) -> Reply<SyncPeers> {
    Ok(Json(monitor.sync_peers()?))
}

/// Returns replication and task counters.
#[utoipa::path(get, path = "/v1/sync/stats", responses((status = 200, body = SyncStats)))]
async fn stats(
    State(monitor): State<Monitor>,
    State(sinks): State<Option<Sinks>>,
) -> Json<SyncStats> {
    let mut stats = monitor.sync_stats();
    if let Some(sinks) = sinks {
        sinks.add_statistics(&mut stats.statistics);
    }
    Json(stats)
}

/// Returns the cluster in JobFirst's format.
#[utoipa::path(get, path = "/api/v1/cluster/status", responses((status = 200, body = StatusResponse)))]
async fn jobfirst_status(State(monitor): State<Monitor>) -> Json<StatusResponse> {
    Json(StatusResponse {
        enabled: true,
        status: monitor.jobfirst(),
    })
}

/// Returns the nodes in JobFirst's format.
#[utoipa::path(get, path = "/api/v1/cluster/nodes", responses((status = 200, body = NodesResponse)))]
async fn jobfirst_nodes(State(monitor): State<Monitor>) -> Json<NodesResponse> {
    Json(NodesResponse {
        enabled: true,
        nodes: monitor.jobfirst().nodes,
    })
}
