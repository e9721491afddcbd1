//! `/v1/config`: shared configuration files.

mod listen;
mod request;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use basic_agent_cluster::keys::data::DataKeyError;
use basic_agent_release::files::{FileError, Files};
use basic_agent_types::files::{
    FileDiff, FileHistory, FileList, FileListeners, FileRestore, FileRollback, FileStatus,
    FileVersion, FileVersionName, ReleaseAction,
};
use tokio::task::spawn_blocking;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::caller::Caller;
use crate::extract::{JsonBody, Params};
use crate::problem::{Problem, Reply};
use request::{DiffQuery, EditQuery, File, FilePath, ListQuery, PublishQuery, precondition};

const PAGE_MAX: usize = 1000;
/// Enough for the full history of the largest file.
const RESTORE_MAX: usize = 80 << 20;

/// The routes.
pub fn routes(files: Files) -> OpenApiRouter {
    OpenApiRouter::new()
        .routes(routes!(listen::read, publish, delete))
        .routes(routes!(rollback))
        .routes(routes!(status, decide))
        .routes(routes!(restore))
        .routes(routes!(list))
        .routes(routes!(listen::watch))
        .routes(routes!(history))
        .routes(routes!(diff, preview))
        .routes(routes!(listeners))
        .with_state(files)
}

/// Lists the tenant's shared files.
#[utoipa::path(get, path = "/v1/config", params(ListQuery), responses((status = 200, body = FileList)))]
async fn list(
    State(files): State<Files>,
    caller: Caller,
    Params(query): Params<ListQuery>,
) -> Reply<FileList> {
    let tenant = caller.tenant();
    let prefix = query.namespace.map_or(format!("{tenant}/"), |namespace| {
        format!("{tenant}/{namespace}/")
    });
    let after = query
        .after
        .map(|after| format!("{tenant}/{after}").parse())
        .transpose()?;
    let limit = query.limit.unwrap_or(PAGE_MAX).clamp(1, PAGE_MAX);
    Ok(Json(
        spawn_blocking(move || files.list(&prefix, after, limit, query.deleted)).await??,
    ))
}

/// Validates and publishes a file, to all nodes or as a gray release. Honours `If-Match` and `If-None-Match: *`.
#[utoipa::path(put, path = "/v1/config/{namespace}/{name}", params(FilePath, PublishQuery), request_body = String,
    responses((status = 200, body = FileVersion), (status = 201, body = FileVersion)))]
async fn publish(
    State(files): State<Files>,
    File(id): File,
    caller: Caller,
    Params(query): Params<PublishQuery>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let draft = query.draft(&headers, body).await?;
    caller.admit_file(draft.content.len()).await?;
    let audience = query.audience()?;
    let actor = caller.actor(query.by, query.message)?;
    let (version, is_new) = files
        .publish(
            &id,
            draft,
            &audience,
            &precondition(query.base, &headers)?,
            &actor,
        )
        .await?;
    let status = if is_new {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    Ok((status, etag(&version.version), Json(version)).into_response())
}

/// Deletes a file and keeps its history.
#[utoipa::path(delete, path = "/v1/config/{namespace}/{name}", params(FilePath, EditQuery), responses((status = 200, body = FileVersion)))]
async fn delete(
    State(files): State<Files>,
    File(id): File,
    caller: Caller,
    Params(query): Params<EditQuery>,
    headers: HeaderMap,
) -> Reply<FileVersion> {
    let actor = caller.actor(query.by, query.message)?;
    Ok(Json(
        files
            .delete(&id, &precondition(query.base, &headers)?, &actor)
            .await?,
    ))
}

/// Lists a file's versions.
#[utoipa::path(get, path = "/v1/config/{namespace}/{name}/history", params(FilePath), responses((status = 200, body = FileHistory)))]
async fn history(State(files): State<Files>, File(id): File) -> Reply<FileHistory> {
    Ok(Json(files.history(&id)?))
}

/// Compares two versions.
#[utoipa::path(get, path = "/v1/config/{namespace}/{name}/diff", params(FilePath, DiffQuery), responses((status = 200, body = FileDiff)))]
async fn diff(
    State(files): State<Files>,
    File(id): File,
    Params(query): Params<DiffQuery>,
) -> Reply<FileDiff> {
    Ok(Json(
        spawn_blocking(move || files.diff(&id, query.from.as_deref(), query.to.as_deref()))
            .await??,
    ))
}

/// Validates content and compares it with the current version, without storing it.
#[utoipa::path(post, path = "/v1/config/{namespace}/{name}/diff", params(FilePath, PublishQuery), request_body = String,
    responses((status = 200, body = FileDiff)))]
async fn preview(
    State(files): State<Files>,
    File(id): File,
    Params(query): Params<PublishQuery>,
    headers: HeaderMap,
    body: Body,
) -> Reply<FileDiff> {
    let draft = query.draft(&headers, body).await?;
    Ok(Json(
        spawn_blocking(move || files.preview(&id, &draft)).await??,
    ))
}

/// Publishes an earlier version again.
#[utoipa::path(post, path = "/v1/config/{namespace}/{name}/rollback", params(FilePath, EditQuery), request_body = FileRollback,
    responses((status = 200, body = FileVersion)))]
async fn rollback(
    State(files): State<Files>,
    File(id): File,
    caller: Caller,
    Params(query): Params<EditQuery>,
    headers: HeaderMap,
    JsonBody(request): JsonBody<FileRollback>,
) -> Reply<FileVersion> {
    let to = request.version.map(|version| match version {
        FileVersionName::Full(version) => version,
        FileVersionName::Number(number) => number.to_string(),
    });
    caller
        .admit_file(files.rollback_size(&id, to.as_deref())?)
        .await?;
    let actor = caller.actor(query.by, query.message)?;
    Ok(Json(
        files
            .rollback(
                &id,
                to.as_deref(),
                &precondition(query.base, &headers)?,
                &actor,
            )
            .await?,
    ))
}

/// Shows the current version and the gray release.
#[utoipa::path(get, path = "/v1/config/{namespace}/{name}/release", params(FilePath), responses((status = 200, body = FileStatus)))]
async fn status(State(files): State<Files>, File(id): File) -> Reply<FileStatus> {
    Ok(Json(files.status(&id)?))
}

/// Promotes, aborts or widens the gray release. `base` names the gray version.
#[utoipa::path(post, path = "/v1/config/{namespace}/{name}/release", params(FilePath, EditQuery), request_body = ReleaseAction,
    responses((status = 200, body = FileVersion)))]
async fn decide(
    State(files): State<Files>,
    File(id): File,
    caller: Caller,
    Params(query): Params<EditQuery>,
    JsonBody(action): JsonBody<ReleaseAction>,
) -> Reply<FileVersion> {
    let actor = caller.actor(query.by, query.message)?;
    Ok(Json(
        files
            .decide(&id, &action, query.base.as_deref(), &actor)
            .await?,
    ))
}

/// Shows who runs which version, on all nodes.
#[utoipa::path(get, path = "/v1/config/{namespace}/{name}/listeners", params(FilePath), responses((status = 200, body = FileListeners)))]
async fn listeners(State(files): State<Files>, File(id): File) -> Json<FileListeners> {
    Json(files.listeners(&id).await)
}

/// Carries out a step of `restore --as-new` for the shared files of all tenants.
#[utoipa::path(post, path = "/v1/restore/config", params(("by" = Option<String>, Query), ("why" = Option<String>, Query)),
    request_body = FileRestore, responses((status = 204)))]
async fn restore(
    State(files): State<Files>,
    caller: Caller,
    Params(query): Params<basic_agent_types::Attribution>,
    JsonBody(step): JsonBody<FileRestore, RESTORE_MAX>,
) -> Result<StatusCode, Problem> {
    caller.require_verified_admin("restoring shared files")?;
    files
        .restore(step, &caller.actor(query.by, query.why)?)
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

fn etag(version: &str) -> [(header::HeaderName, String); 1] {
    [(header::ETAG, format!("\"{version}\""))]
}

impl From<FileError> for Problem {
    fn from(error: FileError) -> Self {
        let (status, code) = match error {
            FileError::NotFound(_) | FileError::NoVersion(_) => {
                (StatusCode::NOT_FOUND, "not-found")
            }
            FileError::Stale => (StatusCode::PRECONDITION_FAILED, "precondition-failed"),
            FileError::Releasing(_) => (StatusCode::CONFLICT, "release-in-progress"),
            FileError::NoRelease => (StatusCode::CONFLICT, "no-release"),
            FileError::Syntax(_) => (StatusCode::UNPROCESSABLE_ENTITY, "invalid-syntax"),
            FileError::Schema(..) => (StatusCode::UNPROCESSABLE_ENTITY, "schema-violation"),
            FileError::Rejected(_) => (StatusCode::UNPROCESSABLE_ENTITY, "content-rejected"),
            FileError::Audience(_) => (StatusCode::UNPROCESSABLE_ENTITY, "invalid-audience"),
            FileError::Incomplete(_) => (StatusCode::CONFLICT, "content-missing"),
            FileError::Secret(DataKeyError::Missing) => (StatusCode::CONFLICT, "key-missing"),
            FileError::Secret(DataKeyError::Random(error)) => return Self::internal(&error),
            FileError::Secret(DataKeyError::Record(error)) | FileError::Record(error) => {
                return error.into();
            }
        };
        Self::new(status, error.to_string()).with_code(code)
    }
}
