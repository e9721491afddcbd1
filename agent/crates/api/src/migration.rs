//! Traffic splits and migrations.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use basic_agent_release::splits::{SplitError, Splits};
use basic_agent_types::Attribution;
use basic_agent_types::migration::{
    MigrationPromote, MigrationStart, MigrationStatus, MigrationSwitch,
};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::caller::Caller;
use crate::extract::JsonBody;
use crate::problem::{Problem, Reply};

/// The routes below `/v1/migration`.
pub fn routes(splits: Arc<Splits>) -> OpenApiRouter {
    OpenApiRouter::new()
        .routes(routes!(status, start))
        .routes(routes!(promote))
        .routes(routes!(abort))
        .routes(routes!(switch))
        .routes(routes!(clear))
        .with_state(splits)
}

/// Shows the traffic split and the progress of a migration.
#[utoipa::path(get, path = "/v1/migration", responses((status = 200, body = MigrationStatus)))]
async fn status(State(splits): State<Arc<Splits>>) -> Json<MigrationStatus> {
    Json(splits.status().await)
}

/// Starts a gradual migration.
#[utoipa::path(post, path = "/v1/migration", request_body = MigrationStart, responses((status = 200, body = MigrationStatus)))]
async fn start(
    State(splits): State<Arc<Splits>>,
    caller: Caller,
    JsonBody(body): JsonBody<MigrationStart>,
) -> Reply<MigrationStatus> {
    let actor = caller.actor(body.by.as_deref(), body.why.as_deref())?;
    splits.start(&body, &actor).await?;
    Ok(Json(splits.confirmed().await))
}

/// Passes the current step, or all steps.
#[utoipa::path(post, path = "/v1/migration/promote", request_body = MigrationPromote, responses((status = 200, body = MigrationStatus)))]
async fn promote(
    State(splits): State<Arc<Splits>>,
    caller: Caller,
    JsonBody(body): JsonBody<MigrationPromote>,
) -> Reply<MigrationStatus> {
    let actor = caller.actor(body.by.as_deref(), body.why.as_deref())?;
    splits.promote(body.full, &actor).await?;
    Ok(Json(splits.confirmed().await))
}

/// Ends the migration and returns all traffic to the old group.
#[utoipa::path(post, path = "/v1/migration/abort", request_body = Attribution, responses((status = 200, body = MigrationStatus)))]
async fn abort(
    State(splits): State<Arc<Splits>>,
    caller: Caller,
    JsonBody(body): JsonBody<Attribution>,
) -> Reply<MigrationStatus> {
    let actor = caller.actor(body.by.as_deref(), body.why.as_deref())?;
    splits.abort(&actor).await?;
    Ok(Json(splits.confirmed().await))
}

/// Switches traffic to a group, or back.
#[utoipa::path(post, path = "/v1/migration/switch", request_body = MigrationSwitch, responses((status = 200, body = MigrationStatus)))]
async fn switch(
    State(splits): State<Arc<Splits>>,
    caller: Caller,
    JsonBody(body): JsonBody<MigrationSwitch>,
) -> Reply<MigrationStatus> {
    let actor = caller.actor(body.by.as_deref(), body.why.as_deref())?;
    splits.switch(&body, &actor).await?;
    Ok(Json(splits.confirmed().await))
}

/// Removes the split, so that all servers receive traffic.
#[utoipa::path(post, path = "/v1/migration/clear", request_body = Attribution, responses((status = 200, body = MigrationStatus)))]
async fn clear(
    State(splits): State<Arc<Splits>>,
    caller: Caller,
    JsonBody(body): JsonBody<Attribution>,
) -> Reply<MigrationStatus> {
    let actor = caller.actor(body.by.as_deref(), body.why.as_deref())?;
    splits.clear(&actor).await?;
    Ok(Json(splits.confirmed().await))
}

impl From<SplitError> for Problem {
    fn from(error: SplitError) -> Self {
        let code = match error {
            SplitError::Record(error) => return error.into(),
            SplitError::Invalid(rule) => return Self::bad_request(rule),
            SplitError::InProgress => "migration-in-progress",
            SplitError::NotRunning | SplitError::NothingToRevert => "no-migration",
            SplitError::AlreadyServing(_) => "already-migrated",
            SplitError::Unhealthy(_) => "group-unhealthy",
            SplitError::Unsupported(_) => "agent-unavailable",
        };
        Self::conflict(code, error.to_string()).with_next(
            "`basic-agent migrate status` shows the split, and `basic-agent members` the servers",
        )
    }
}
