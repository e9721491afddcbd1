//! The pause of automatic failover.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use basic_agent_cluster::operations::AuditLog;
use basic_agent_cluster::records::Records;
use basic_agent_cluster::stores::pause::{self, PAUSE_MAX};
use basic_agent_types::database::PauseFailover;
use serde_json::json;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::caller::Caller;
use crate::extract::JsonBody;
use crate::problem::{Problem, Reply};

/// The route.
pub fn routes(records: Records, audit: AuditLog) -> OpenApiRouter {
    OpenApiRouter::new()
        .routes(routes!(pause_failover))
        .with_state((records, audit))
}

/// Pauses automatic failover on all nodes for some time, or ends the pause.
#[utoipa::path(put, path = "/v1/writer/pause", request_body = PauseFailover, responses((status = 200, body = PauseFailover)))]
async fn pause_failover(
    State((records, audit)): State<(Records, AuditLog)>,
    caller: Caller,
    JsonBody(request): JsonBody<PauseFailover>,
) -> Reply<PauseFailover> {
    caller.require_verified_admin("a pause of failover")?;
    let actor = caller.actor(request.by.clone(), request.why.clone())?;
    let time = Duration::from_secs(request.seconds.into());
    if time > PAUSE_MAX {
        let message = "a pause lasts at most a day; repeat it to extend it";
        return Err(Problem::new(StatusCode::BAD_REQUEST, message));
    }
    let details = json!({ "seconds": request.seconds });
    audit.note("failover-pause", &actor, details).await?;
    pause::set(&records, time).await?;
    Ok(Json(request))
}
