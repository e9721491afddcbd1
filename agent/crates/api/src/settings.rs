//! Reloads the agent's own settings.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use basic_agent_cluster::settings::reload::{ReloadError, Reloader};
use basic_agent_types::Attribution;
use basic_agent_types::settings::SettingsStatus;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::caller::Caller;
use crate::extract::JsonBody;
use crate::problem::{Problem, Reply};

/// The routes below `/v1/settings`.
pub fn routes(reloader: Arc<Reloader>) -> OpenApiRouter {
    OpenApiRouter::new()
        .routes(routes!(status))
        .routes(routes!(reload))
        .with_state(reloader)
}

/// Shows the outcome of the last reload.
#[utoipa::path(get, path = "/v1/settings", responses((status = 200, body = SettingsStatus)))]
async fn status(State(reloader): State<Arc<Reloader>>) -> Json<SettingsStatus> {
    Json(reloader.status())
}

/// Reads this agent's configuration file again and applies it.
#[utoipa::path(post, path = "/v1/settings/reload", request_body = Attribution, responses((status = 200, body = SettingsStatus)))]
async fn reload(
    State(reloader): State<Arc<Reloader>>,
    caller: Caller,
    JsonBody(body): JsonBody<Attribution>,
) -> Reply<SettingsStatus> {
    let actor = caller.actor(body.by.as_deref(), body.why.as_deref())?;
    reloader.reload(actor).await.map(Json).map_err(|error| {
        let status = match error {
            ReloadError::Invalid(_) => StatusCode::UNPROCESSABLE_ENTITY,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Problem::new(status, format!("nothing was changed: {error}"))
            .with_code("settings-rejected")
            .with_next("correct the configuration file and reload again")
    })
}
