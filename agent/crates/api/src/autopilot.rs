//! Supervised apps, scheduled backups and scaling advice.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use basic_agent_app::apps::{Apps, RestartError};
use basic_agent_backup::drill::{DrillError, Drills};
use basic_agent_backup::safety::SafetyMonitor;
use basic_agent_backup::service::CurrentBackups;
use basic_agent_mirror::coverage::periodic::Inspections;
use basic_agent_observe::scaling::Advisor;
use basic_agent_types::autopilot::{AppList, AppProcess, AppRestart, BackupReport, ScalingAdvice};
use basic_agent_types::inspection::Inspection;
use basic_agent_types::safety::{Drill, Safety};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::caller::Caller;
use crate::extract::{JsonBody, Named};
use crate::problem::{Problem, Reply};

const RESTART_TIMEOUT_MS: u32 = 60_000;

/// The routes. Those of a feature that is `None` respond with 409.
pub fn routes(
    apps: Arc<Apps>,
    backups: CurrentBackups,
    advisor: Option<Arc<Advisor>>,
) -> OpenApiRouter {
    OpenApiRouter::new()
        .routes(routes!(list_apps))
        .routes(routes!(restart))
        .with_state(apps)
        .routes(routes!(list_backups))
        .with_state(backups)
        .routes(routes!(scaling))
        .with_state(advisor)
}

/// The route of the app's inspection.
pub fn inspection_routes(inspections: Arc<Inspections>) -> OpenApiRouter {
    OpenApiRouter::new()
        .routes(routes!(inspection))
        .with_state(inspections)
}

/// Returns the state of this node's app that is not replicated, or why the app cannot be inspected.
#[utoipa::path(get, path = "/v1/inspection", responses((status = 200, body = Inspection)))]
async fn inspection(State(inspections): State<Arc<Inspections>>) -> Json<Inspection> {
    Json(inspections.report())
}

/// The route of the data's safety.
pub fn safety_routes(monitor: Arc<SafetyMonitor>) -> OpenApiRouter {
    OpenApiRouter::new()
        .routes(routes!(safety))
        .with_state(monitor)
}

/// Returns how many hosts may fail now, the cluster's newest backup, the last drill and the last change of writer.
#[utoipa::path(get, path = "/v1/safety", responses((status = 200, body = Safety)))]
async fn safety(State(monitor): State<Arc<SafetyMonitor>>) -> Json<Safety> {
    Json(monitor.report())
}

/// The route of the backup drill.
pub fn drill_routes(drills: Arc<Drills>) -> OpenApiRouter {
    OpenApiRouter::new()
        .routes(routes!(drill))
        .with_state(drills)
}

/// Restores the newest backup on trial, on a standby if there is one. A drill that fails has an `error`.
#[utoipa::path(post, path = "/v1/backups/drill", responses((status = 200, body = Drill)))]
async fn drill(State(drills): State<Arc<Drills>>, caller: Caller) -> Reply<Drill> {
    caller.require_verified_admin("a backup drill")?;
    let refusal = |error: DrillError| match error {
        DrillError::NoBackup => Problem::conflict("not-configured", error.to_string()),
        _ => Problem::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    };
    Ok(Json(drills.request().await.map_err(refusal)?))
}

/// Lists the app, the services and the jobs of every node.
#[utoipa::path(get, path = "/v1/apps", responses((status = 200, body = AppList)))]
async fn list_apps(State(apps): State<Arc<Apps>>) -> Json<AppList> {
    Json(apps.list_all().await)
}

/// Takes a node's app out of rotation, restarts it with its services and workers, and waits until it serves again.
#[utoipa::path(post, path = "/v1/apps/{node}/restart", params(("node" = String, Path)), request_body = AppRestart,
    responses((status = 200, body = AppProcess)))]
async fn restart(
    State(apps): State<Arc<Apps>>,
    Named(node): Named<String>,
    caller: Caller,
    JsonBody(request): JsonBody<AppRestart>,
) -> Reply<AppProcess> {
    let actor = caller.actor(
        request.by.as_deref(),
        request.why.as_deref().or(Some("app restart")),
    )?;
    let limit = Duration::from_millis(request.timeout_ms.unwrap_or(RESTART_TIMEOUT_MS).into());
    // A client that disconnects must not leave the node out of rotation.
    let restarting =
        tokio::spawn(async move { apps.restart(&node, &actor, limit, request.force).await });
    Ok(Json(restarting.await??))
}

/// Lists this node's scheduled backups.
#[utoipa::path(get, path = "/v1/backups", responses((status = 200, body = BackupReport)))]
async fn list_backups(State(backups): State<CurrentBackups>) -> Reply<BackupReport> {
    Ok(Json(
        backups.get().ok_or_else(|| unset("[backup] dir"))?.report(),
    ))
}

/// Returns the recommended node count.
#[utoipa::path(get, path = "/v1/scaling", responses((status = 200, body = ScalingAdvice)))]
async fn scaling(State(advisor): State<Option<Arc<Advisor>>>) -> Reply<ScalingAdvice> {
    Ok(Json(
        advisor
            .ok_or_else(|| unset("[scaling] concurrency"))?
            .advice(),
    ))
}

fn unset(key: &str) -> Problem {
    Problem::conflict("not-configured", format!("{key} is not set on this node"))
}

impl From<RestartError> for Problem {
    fn from(error: RestartError) -> Self {
        let detail = error.to_string();
        match error {
            RestartError::Unknown(_) => Self::new(StatusCode::NOT_FOUND, detail)
                .with_next("`basic-agent apps` lists the nodes"),
            RestartError::Unsupervised(_) => Self::conflict("not-configured", detail),
            RestartError::NotReady(..) => Self::conflict("member-unreachable", detail),
            RestartError::Busy => Self::conflict("restart-in-progress", detail),
            RestartError::Failed(..) => Self::conflict("restart-failed", detail)
                .with_next("see `basic-agent logs --all`, fix the app and restart it again"),
            RestartError::Operation(error) => crate::operations::problem(error),
        }
    }
}
