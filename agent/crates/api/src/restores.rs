//! The agent's part in restores of the continuous backup: the rollback of a server, and a standby site.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use basic_agent_backup::standby::StandbySite;
use basic_agent_backup::unfinished::Unfinished;
use basic_agent_cluster::operations::AuditLog;
use basic_agent_types::restore::{self, Promotion, RestoreBegun, RestoreProgress, ServerRollback};
use basic_database::Primary;
use serde_json::json;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::caller::Caller;
use crate::extract::{JsonBody, Params};
use crate::problem::{Problem, Reply};

const SOURCE_CHARS_MAX: usize = 200;

#[derive(serde::Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct Ending {
    /// An operator keeps the data as it is, which the audit log records.
    #[serde(default)]
    dismiss: bool,
    by: Option<String>,
    why: Option<String>,
}

#[derive(Clone)]
struct ProgressParts {
    unfinished: Unfinished,
    audit: AuditLog,
}

#[derive(Clone)]
struct Parts {
    primary: Option<Primary>,
    site: Option<Arc<StandbySite>>,
    audit: AuditLog,
}

/// The routes. Those of a part that is `None` respond with 409.
pub fn routes(
    primary: Option<Primary>,
    site: Option<Arc<StandbySite>>,
    audit: AuditLog,
) -> OpenApiRouter {
    OpenApiRouter::new()
        .routes(routes!(roll_back))
        .routes(routes!(standby_site))
        .routes(routes!(promote_site))
        .with_state(Parts {
            primary,
            site,
            audit,
        })
}

/// The routes with which a restore marks its beginning and its end.
pub fn progress_routes(unfinished: Unfinished, audit: AuditLog) -> OpenApiRouter {
    OpenApiRouter::new()
        .routes(routes!(begin_restore, end_restore))
        .with_state(ProgressParts { unfinished, audit })
}

/// Records that a restore begins. That is a finding until it ends.
#[utoipa::path(put, path = "/v1/restore/unfinished", request_body = RestoreBegun, responses((status = 200, body = RestoreProgress)))]
async fn begin_restore(
    State(parts): State<ProgressParts>,
    JsonBody(request): JsonBody<RestoreBegun>,
) -> Reply<RestoreProgress> {
    Ok(Json(RestoreProgress {
        was_unfinished: parts
            .unfinished
            .begin(request.source.chars().take(SOURCE_CHARS_MAX).collect())
            .await?,
    }))
}

/// Records that a restore has finished, or that an operator keeps the data as an interrupted one has left it.
#[utoipa::path(delete, path = "/v1/restore/unfinished", params(Ending), responses((status = 200, body = RestoreProgress)))]
async fn end_restore(
    State(parts): State<ProgressParts>,
    caller: Caller,
    Params(ending): Params<Ending>,
) -> Reply<RestoreProgress> {
    let progress = RestoreProgress {
        was_unfinished: parts.unfinished.end().await?,
    };
    if ending.dismiss && progress.was_unfinished {
        let actor = caller.actor(ending.by, ending.why)?;
        parts
            .audit
            .note("restore-dismiss", &actor, json!({}))
            .await?;
    }
    Ok(Json(progress))
}

/// Replaces the database server's data with a directory that `restore --at` has replayed on this host.
#[utoipa::path(post, path = "/v1/database/rollback", request_body = ServerRollback,
    responses((status = 200, body = basic_database_types::Restored)))]
async fn roll_back(
    State(parts): State<Parts>,
    caller: Caller,
    JsonBody(request): JsonBody<ServerRollback>,
) -> Reply<basic_database_types::Restored> {
    caller.require_verified_admin("a rollback of the database")?;
    let missing = || Problem::conflict("not-configured", "this agent runs no database server");
    let primary = parts.primary.ok_or_else(missing)?;
    primary.check_rollback(&request.replay)?;
    let mut restored = basic_database_types::Restored::default();
    if !request.dry_run {
        let actor = caller.actor(request.by, request.why)?;
        let what = json!({ "moment": request.moment });
        parts.audit.note("database-restore", &actor, what).await?;
        restored.saved = Some(primary.roll_back(&request.replay).await?);
    }
    Ok(Json(restored))
}

/// Returns how far this standby site has followed the other site's backup.
#[utoipa::path(get, path = "/v1/backups/standby", responses((status = 200, body = restore::StandbySite)))]
async fn standby_site(State(parts): State<Parts>) -> Reply<restore::StandbySite> {
    Ok(Json(parts.site()?.report()))
}

/// Makes this standby site the cluster. After the response, the agent restarts with the app.
#[utoipa::path(post, path = "/v1/backups/promote", request_body = Promotion,
    responses((status = 200, body = restore::StandbySite)))]
async fn promote_site(
    State(parts): State<Parts>,
    caller: Caller,
    JsonBody(request): JsonBody<Promotion>,
) -> Reply<restore::StandbySite> {
    caller.require_verified_admin("promoting a standby site")?;
    let site = parts.site()?;
    let actor = caller.actor(request.by, request.why)?;
    let what = json!({ "force": request.force });
    parts.audit.note("backup-promote", &actor, what).await?;
    let promoted = site.promote(request.force).await;
    let promoted = promoted.map_err(|refusal| {
        Problem::conflict("promotion-refused", refusal.to_string()).with_next(refusal.next)
    });
    Ok(Json(promoted?))
}

impl Parts {
    fn site(&self) -> Result<&StandbySite, Problem> {
        self.site.as_deref().ok_or_else(|| {
            Problem::conflict("not-configured", "this node is not a standby site").with_next(
                "run the command on the host that was set up with `init --recover --follow`",
            )
        })
    }
}
