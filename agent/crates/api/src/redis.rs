//! `/v1/redis`: restores the snapshot in a backup.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use basic_agent_types::BACKUP_TYPE;
use basic_agent_types::restore::RedisRestored;
use futures_util::{StreamExt as _, stream};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::Api;
use crate::caller::Caller;
use crate::extract::Params;
use crate::limits::transfer;
use crate::problem::{Problem, Reply};

/// The longest pause within an upload.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct Restore {
    /// Refuse if Redis has data, unless `delete_newer` is set.
    #[serde(default)]
    all: bool,
    /// Delete the keys and functions that the snapshot lacks.
    #[serde(default)]
    delete_newer: bool,
    by: Option<String>,
    why: Option<String>,
}

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new().routes(routes!(restore_redis))
}

/// Restores an RDB snapshot of Redis, after saving the current data.
#[utoipa::path(post, path = "/v1/redis/restore", params(Restore),
    request_body(content_type = BACKUP_TYPE, content = String), responses((status = 200, body = RedisRestored)))]
async fn restore_redis(
    State(api): State<Api>,
    State(transfers): State<Arc<Semaphore>>,
    Params(query): Params<Restore>,
    caller: Caller,
    body: Body,
) -> Reply<RedisRestored> {
    let Some(redis) = api.0.redis.store().cloned() else {
        let problem = Problem::conflict("not-configured", "[redis] is not set on this node");
        return Err(problem.with_next("set it and restart the agent, or use another node"));
    };
    caller.require_verified_admin("restoring Redis")?;
    let (actor, permit) = (caller.actor(query.by, query.why)?, transfer(&transfers)?);
    let request = json!({ "delete_newer": query.delete_newer, "all": query.all });
    (api.operations
        .audit()
        .note("redis-restore", &actor, request))
    .await?;
    let chunks = stream::unfold(body.into_data_stream(), |mut body| async {
        let chunk = match timeout(UPLOAD_TIMEOUT, body.next()).await {
            Ok(chunk) => chunk?.map_err(io::Error::other),
            Err(elapsed) => Err(elapsed.into()),
        };
        Some((chunk, body))
    });
    let mode = match (query.all, query.delete_newer) {
        (true, force) => basic_database_types::Restore::All { force },
        (false, delete_newer) => basic_database_types::Restore::RollBack { delete_newer },
    };
    // Spawned so that the restore finishes even if the client disconnects.
    let restoring = tokio::spawn(async move {
        let _permit = permit;
        redis.restore(chunks, mode).await
    });
    let mut restored = RedisRestored::default();
    (restored.keys, restored.saved) = restoring.await??;
    Ok(Json(restored))
}
