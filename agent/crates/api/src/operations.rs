//! Operator decisions about nodes, and the audit log.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use basic_agent_cluster::operations::decision::WEIGHT_MAX;
use basic_agent_cluster::operations::{
    Action, Actor, AuditLog, OperationError, Operations, Outcome,
};
use basic_agent_types::access::Role;
use basic_agent_types::audit::AuditPage;
use basic_agent_types::jobs::refuse_slot_loss;
use basic_agent_types::members::{Decided, Leaving, SetWeight};
use basic_agent_types::{Attribution, duration_ms};
use serde::Deserialize;
use serde_json::Value;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::Api;
use super::caller::Caller;
use super::extract::{JsonBody, Named, Params, page_limit};
use super::problem::{Problem, Reply};
use super::state::Shutdown;

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct DecisionQuery {
    #[serde(default)]
    pub(super) force: bool,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct RemovalQuery {
    #[serde(default)]
    force: bool,
    /// Remove a node even if it may have the only copy of acknowledged writes. Only for administrators.
    #[serde(default)]
    lose_writes: bool,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct AuditQuery {
    #[param(value_type = Option<u32>, maximum = 1000)]
    limit: Option<String>,
    node: Option<String>,
}

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(decide))
        .routes(routes!(weight))
        .routes(routes!(remove))
        .routes(routes!(audit))
}

/// Drains, undrains, fails or revives a member.
#[utoipa::path(post, path = "/v1/members/{id}/{action}",
    params(("id" = String, Path), ("action" = String, Path, pattern = "^(drain|undrain|fail|revive)$"), DecisionQuery),
    request_body = Option<Attribution>, responses((status = 200, body = Decided)))]
async fn decide(
    State(operations): State<Operations>,
    Named((id, action)): Named<(String, String)>,
    Params(query): Params<DecisionQuery>,
    caller: Caller,
    JsonBody(Attribution { by, why }): JsonBody<Attribution>,
) -> Result<Response, Problem> {
    let action = match action.as_str() {
        "drain" => Action::Drain,
        "undrain" => Action::Undrain,
        "fail" => Action::Fail,
        "revive" => Action::Revive,
        _ => {
            let detail = "valid actions are drain, undrain, fail or revive; to set the weight, PUT \
                          /v1/members/{id}/weight";
            return Err(Problem::new(StatusCode::NOT_FOUND, detail));
        }
    };
    let actor = caller.actor(by, why)?;
    execute(&operations, &id, action, &actor, query.force).await
}

/// Sets a member's weight.
#[utoipa::path(put, path = "/v1/members/{id}/weight", params(("id" = String, Path), DecisionQuery),
    request_body = SetWeight, responses((status = 200, body = Decided)))]
async fn weight(
    State(operations): State<Operations>,
    Named(id): Named<String>,
    Params(query): Params<DecisionQuery>,
    caller: Caller,
    JsonBody(request): JsonBody<SetWeight>,
) -> Result<Response, Problem> {
    let weight = match &request.weight {
        Value::Null => None,
        number => Some(share(number)?),
    };
    let actor = caller.actor(request.by, request.why)?;
    execute(
        &operations,
        &id,
        Action::Weight(weight),
        &actor,
        query.force,
    )
    .await
}

/// Removes a member. Given its own id, the agent leaves the cluster and stops.
#[utoipa::path(delete, path = "/v1/members/{id}", params(("id" = String, Path), RemovalQuery),
    request_body = Option<Attribution>, responses((status = 200, body = Decided), (status = 202, body = Leaving)))]
async fn remove(
    State(api): State<Api>,
    State(shutdown): State<Shutdown>,
    State(operations): State<Operations>,
    Named(id): Named<String>,
    Params(query): Params<RemovalQuery>,
    caller: Caller,
    JsonBody(Attribution { by, why }): JsonBody<Attribution>,
) -> Result<Response, Problem> {
    if query.lose_writes {
        // The app's account reaches this route without any role.
        if caller.role() != Role::Admin {
            let detail = "only an administrator may give up acknowledged writes";
            return Err(Problem::new(StatusCode::FORBIDDEN, detail)
                .with_next("run the command with sudo, or pass an admin token"));
        }
        caller.require_verified_admin("giving up acknowledged writes")?;
    }
    let actor = caller.actor(by, why)?;
    if id == api.cluster.identity().id.as_str() {
        operations.record_leave(&actor).await;
        shutdown.stop.send_replace(true);
        let body = Leaving {
            id,
            state: "leaving".into(),
            shutdown_timeout_ms: duration_ms(shutdown.timeout),
        };
        return Ok((StatusCode::ACCEPTED, Json(body)).into_response());
    }
    if query.lose_writes {
        let removed = operations.remove_losing_writes(&id, &actor, query.force);
        return Ok(respond(Action::Remove, &removed.await.map_err(problem)?));
    }
    if let Some(database) = api.database()
        && database.report().writer.as_ref() == Some(&id)
    {
        // The further servers follow this one's writer.
        refuse_slot_loss(&[database.logical_slots(), api.0.databases.logical_slots()].concat())?;
    }
    execute(&operations, &id, Action::Remove, &actor, query.force).await
}

/// Returns the audit log.
#[utoipa::path(get, path = "/v1/audit", params(AuditQuery), responses((status = 200, body = AuditPage)))]
async fn audit(State(log): State<AuditLog>, Params(query): Params<AuditQuery>) -> Reply<AuditPage> {
    let limit = page_limit(query.limit.as_deref())?;
    let read = move || log.newest(query.node.as_deref(), limit);
    let items = tokio::task::spawn_blocking(read).await??;
    Ok(Json(AuditPage { items }))
}

async fn execute(
    operations: &Operations,
    id: &str,
    action: Action,
    actor: &Actor,
    force: bool,
) -> Result<Response, Problem> {
    let decided = operations.decide(id, action, actor, force).await;
    Ok(respond(action, &decided.map_err(problem)?))
}

fn respond(action: Action, outcome: &Outcome) -> Response {
    let body = Decided {
        id: outcome.id.to_string(),
        action: action.as_str().into(),
        result: if outcome.changed { "done" } else { "unchanged" }.into(),
        state: outcome.state.map(|state| state.as_str().into()),
        decision: outcome.decision,
        ended_conflict: outcome.ended_conflict,
    };
    Json(body).into_response()
}

pub(super) fn problem(error: OperationError) -> Problem {
    let detail = error.to_string();
    match error {
        OperationError::Unknown { .. } => Problem::new(StatusCode::NOT_FOUND, detail)
            .with_next("`basic-agent members` lists them"),
        OperationError::Removed { .. } => Problem::conflict("member-removed", detail)
            .with_next("print a token with `basic-agent token` here, and join there"),
        OperationError::LastOne { .. } => Problem::conflict("last-member", detail)
            .with_next("`basic-agent status` shows why the other nodes receive no requests"),
        OperationError::MayLoseWrites { node, .. } => Problem::conflict("may-lose-writes", detail)
            .with_next(format!(
                "let {node} and the other nodes run with their data until `basic-agent status` shows an in-sync standby, and repeat the command. Only if {node} is gone for good, give up those writes with --lose-writes (?lose_writes=true in the API)"
            )),
        OperationError::HasLeft { node } => Problem::conflict("member-left", detail)
            .with_next(format!("`basic-agent remove {node}`")),
        OperationError::NotByOperator { node } => Problem::conflict("member-unreachable", detail)
            .with_next(format!(
                "start the agent on {node}, or `basic-agent remove {node}`"
            )),
        OperationError::RivalHeard(conflict) => Problem::conflict("identity-conflict", detail)
            .with_next(format!(
                "stop the agent at {}, then try again; it counts as gone half a minute after its last heartbeat",
                conflict.rival
            )),
        OperationError::Actor(_) => Problem::bad_request(detail),
        OperationError::Record(error) => error.into(),
    }
}

fn share(number: &Value) -> Result<u32, Problem> {
    let weight = number
        .as_u64()
        .and_then(|weight| u32::try_from(weight).ok());
    weight.filter(|weight| *weight <= WEIGHT_MAX).ok_or_else(|| {
        Problem::bad_request(format!(
            "weight must be an integer from 0 to {WEIGHT_MAX}, or null for the one that the node announces"
        ))
    })
}
