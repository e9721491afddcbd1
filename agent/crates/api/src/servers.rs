//! Servers without an agent: registered here, and shown among the members.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use basic_agent_cluster::operations::AuditLog;
use basic_agent_cluster::servers::{RegisterError, Registry, Request};
use basic_agent_observe::monitor::Monitor;
use basic_agent_types::members::Member;
use basic_membership::Cluster;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::Api;
use super::caller::Caller;
use super::extract::{Params, collect};
use super::problem::Problem;

/// Maximum size of a registration request, in bytes.
const BODY_MAX: usize = 64 * 1024;

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct RegisterQuery {
    #[serde(default)]
    replace: bool,
}

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new().routes(routes!(register))
}

/// Registers a server without an agent. JobFirst's `NodeConfig` is also accepted.
#[utoipa::path(post, path = "/v1/members", params(RegisterQuery), request_body = Request,
    responses((status = 200, body = Member), (status = 201, body = Member)))]
async fn register(
    State(registry): State<Registry>,
    State(cluster): State<Cluster>,
    State(audit): State<AuditLog>,
    State(monitor): State<Monitor>,
    Params(query): Params<RegisterQuery>,
    caller: Caller,
    body: Body,
) -> Result<Response, Problem> {
    let body = collect(body, BODY_MAX).await?;
    let request: Request = serde_json::from_slice(&body).map_err(|error| {
        Problem::bad_request(format!("invalid request body: {error}")).with_next(
            "send {\"id\":\"s1\",\"address\":\"10.0.0.9:8080\",\"health\":\"/health\",\"weight\":100}",
        )
    })?;
    let checked = request.check();
    let (id, registration) = checked.map_err(|error| Problem::bad_request(error.to_string()))?;
    let actor = caller.actor(request.by, request.why)?;
    let members = cluster.members();
    let registering = registry.register(id, registration, query.replace, &members, &audit, &actor);
    let registered = registering.await.map_err(problem)?;
    let status = if registered.created {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    Ok((status, Json(monitor.server(&registered.server))).into_response())
}

fn problem(error: RegisterError) -> Problem {
    let detail = error.to_string();
    let conflict = |detail| Problem::new(StatusCode::CONFLICT, detail);
    match error {
        RegisterError::Agent { .. } => {
            conflict(detail).with_next("`basic-agent members` lists the ids that are taken")
        }
        RegisterError::Elsewhere { id, .. } => conflict(detail).with_next(format!(
            "if {id} has moved, repeat with ?replace=true (`basic-agent register --replace`)"
        )),
        RegisterError::Unintelligible { id } => conflict(detail).with_next(format!(
            "update this agent, or register on the node that {id} was registered on; to overwrite it, repeat with \
             ?replace=true (`basic-agent register --replace`)"
        )),
        RegisterError::Taken { id, .. } => conflict(detail).with_next(format!(
            "change the settings of {id}, or `basic-agent remove {id}` first"
        )),
        RegisterError::Full => conflict(detail).with_next(
            "remove unused servers with `basic-agent remove`; `basic-agent members` lists them",
        ),
        RegisterError::Unresolved(_) => {
            Problem::bad_request(detail).with_next("correct the name, or give an address instead")
        }
        RegisterError::Address(_) | RegisterError::Proxy(_) => Problem::bad_request(detail),
        RegisterError::Record(error) => error.into(),
    }
}
