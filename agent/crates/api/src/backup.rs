//! Backup and restore. A backup is streamed with backpressure, and holds nothing open while it waits.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use axum::Json;
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use basic_agent_backup::schedule::{Contents, FurtherDumps};
use basic_agent_cluster::maintenance::{BadUpload, Maintenance, RestoreError};
use basic_agent_cluster::operations::AuditLog;
use basic_agent_cluster::records::{System, Table, shared_files};
use basic_agent_config::WITNESS_LABEL;
use basic_agent_types::restore::{Restored, RollbackNote, RollbackStage};
use basic_agent_types::{Attribution, BACKUP_TYPE};
use basic_directories::Directories;
use basic_membership::Cluster;
use basic_sync::backup::{About, BackupFailed};
use basic_sync::model::Collection;
use futures_util::{Stream, stream};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::{error, info};
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::Api;
use super::caller::Caller;
use super::database::Admin;
use super::extract::{JsonBody, Params};
use super::limits::transfer;
use super::problem::{Problem, Reply};
use super::state::Documents;

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct BackupQuery {
    /// Only these collections, separated by commas.
    collections: Option<String>,
}

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(backup))
        .routes(routes!(restore))
        .routes(routes!(note_rollback))
}

/// Streams a consistent backup.
#[utoipa::path(get, path = "/v1/backup", params(BackupQuery),
    responses((status = 200, content_type = BACKUP_TYPE, body = String)))]
#[allow(clippy::too_many_arguments, reason = "each is an extractor")]
async fn backup(
    State(api): State<Api>,
    State(store): State<Arc<Documents>>,
    State(cluster): State<Cluster>,
    State(database): State<Option<basic_rows::Database>>,
    State(transfers): State<Arc<Semaphore>>,
    State(directories): State<Option<Directories>>,
    Params(query): Params<BackupQuery>,
    caller: Caller,
    admin: Result<Admin, Problem>,
) -> Result<Response, Problem> {
    let permit = transfer(&transfers)?;
    let mut rows = None;
    let mut further = FurtherDumps::default();
    if database.is_some() && query.collections.is_none() {
        rows = Some(admin?.database.backup().await?);
        further = FurtherDumps::take(&api.0.databases).await;
    }
    let mut files = None;
    if let Some(directories) = directories.filter(|_| query.collections.is_none()) {
        caller.require_verified_admin("backing up the app's files")?;
        let unavailable =
            |error: io::Error| Problem::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string());
        files = Some(directories.archive().map_err(unavailable)?);
    }
    let (redis, mut snapshot) = (api.0.redis.store(), None);
    if let Some(redis) = redis.filter(|_| query.collections.is_none()) {
        caller.require_verified_admin("backing up Redis")?;
        snapshot = Some(redis.snapshot().await);
    }
    let about = About {
        cluster: store.cluster.clone(),
        node: cluster.identity().id.to_string(),
        agent: basic_os::version::current().to_owned(),
        collections: query
            .collections
            .as_deref()
            .map(|names| collections(&caller, names))
            .transpose()?,
    };
    let begun = store.replica.backup(about);
    let backup = begun.map_err(|failed| match failed {
        BackupFailed::Filling => Problem::new(StatusCode::SERVICE_UNAVAILABLE, failed.to_string()),
        other => Problem::internal(&other),
    })?;
    let is_witness = cluster.metadata().labels.contains_key(WITNESS_LABEL);
    let mut contents = Contents::new(backup, rows, files, is_witness)
        .with_redis(snapshot)
        .with_databases(further);
    // The paths of the hosts are not for a tenant.
    if query.collections.is_none() && caller.require_verified_admin("").is_ok() {
        contents.name_unreplicated(&api.records);
    }
    info!("backup started");
    let headers = [
        (header::CONTENT_TYPE, BACKUP_TYPE),
        (header::CACHE_CONTROL, "no-store"),
        (
            header::CONTENT_DISPOSITION,
            "attachment; filename=\"basic-agent.backup\"",
        ),
    ];
    Ok((headers, Body::from_stream(pieces(contents, permit))).into_response())
}

fn collections(caller: &Caller, text: &str) -> Result<BTreeSet<Collection>, Problem> {
    let names = text.split(',').map(|name| {
        // An admin may back up tenants' and features' collections by their stored names, but not the keys.
        if name == System::Keys.name() {
            caller.collection(name)?;
        }
        Collection::new(name).map_err(|error| Problem::bad_request(error.to_string()))
    });
    names.collect()
}

/// Streams the backup on demand. A failure aborts the body, so that the client cannot mistake it
/// for a complete backup.
fn pieces(
    contents: Contents,
    permit: OwnedSemaphorePermit,
) -> impl Stream<Item = Result<Bytes, io::Error>> {
    stream::try_unfold((contents, permit), |(mut contents, permit)| async {
        let read = tokio::task::spawn_blocking(move || (contents.next_bytes(), contents));
        let (bytes, contents) = read.await?;
        match &bytes {
            Ok(Some(_)) => {}
            Ok(None) => info!(writes = contents.writes(), "backup completed"),
            Err(failed) => {
                error!(reason = %failed, source = ?std::error::Error::source(failed), "backup aborted");
            }
        }
        Ok(bytes?.map(|bytes| (bytes, (contents, permit))))
    })
}

/// Merges a backup without overwriting newer data.
#[utoipa::path(post, path = "/v1/restore", params(Attribution),
    request_body(content_type = BACKUP_TYPE, content = String), responses((status = 200, body = Restored)))]
async fn restore(
    State(maintenance): State<Maintenance>,
    State(transfers): State<Arc<Semaphore>>,
    Params(query): Params<Attribution>,
    caller: Caller,
    headers: HeaderMap,
    body: Body,
) -> Reply<Restored> {
    let kind = headers.get(header::CONTENT_TYPE);
    if kind.is_none_or(|kind| kind != BACKUP_TYPE) {
        let detail = format!("send the backup with `content-type: {BACKUP_TYPE}`");
        return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, detail));
    }
    // Shared files include the agents' settings and the app's environment, which `--insecure` does not open.
    let forbidden: &[Table] = match caller.require_verified_admin("restoring shared files") {
        Ok(()) => &[],
        Err(_) => &[shared_files::VERSIONS, shared_files::CONTENTS],
    };
    let actor = caller.actor(query.by, query.why)?;
    let permit = transfer(&transfers)?;
    // Spawned so that the restore finishes and is audited even if the client disconnects.
    let restoring = tokio::spawn(async move {
        let _permit = permit;
        maintenance
            .restore(actor, forbidden, body.into_data_stream())
            .await
    });
    Ok(Json(restoring.await??))
}

/// Records the progress of a rollback in the audit log.
#[utoipa::path(post, path = "/v1/restore/as-new", request_body = RollbackNote,
    responses((status = 200, body = RollbackStage)))]
async fn note_rollback(
    State(audit): State<AuditLog>,
    caller: Caller,
    JsonBody(note): JsonBody<RollbackNote>,
) -> Reply<RollbackStage> {
    let actor = caller.actor(note.by, note.why)?;
    audit
        .note("restore-as-new", &actor, json!(note.stage))
        .await?;
    Ok(Json(note.stage))
}

impl From<RestoreError> for Problem {
    fn from(error: RestoreError) -> Self {
        let next = "retry the restore when this node accepts writes again; data already restored is skipped";
        match error {
            RestoreError::Upload(kind, detail) => match kind {
                BadUpload::TimedOut => Self::new(StatusCode::REQUEST_TIMEOUT, detail),
                BadUpload::Corrupt => Self::bad_request(detail).with_code("corrupt-backup"),
                BadUpload::Forbidden => Self::new(StatusCode::FORBIDDEN, detail),
                BadUpload::TooLarge => Self::new(StatusCode::PAYLOAD_TOO_LARGE, detail),
            },
            RestoreError::Record(error) => error.into(),
            RestoreError::Write(error) => Self::from(error).with_next(next),
        }
    }
}
