//! Submits JobFirst-compatible `ClusterSyncTask`s and `ServiceSyncTask`s, and reports their status.

use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use basic_agent_delivery::sinks::Sinks;
use basic_agent_delivery::sync_tasks::task::collection_of;
use basic_agent_delivery::sync_tasks::{SubmitError, Submitted, SyncTasks, Task, TaskError};
use basic_agent_types::sinks::{AnySyncTask, AnyTaskStatus};
use basic_agent_types::tasks::{Status, TaskAccepted, TaskList};
use basic_sync::model::VALUE_BYTES_MAX;
use serde::Deserialize;
use tokio::time::Instant;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::extract::{Named, Params, WAIT_DEFAULT, collect, decode, page_limit, wait_limit};
use super::problem::Problem;
use super::state::Documents;
use super::{Api, data, sessions};

/// Maximum body size: the largest document, plus the task's other fields.
const BODY_MAX: usize = VALUE_BYTES_MAX + 64 * 1024;

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct ListQuery {
    status: Option<String>,
    #[param(value_type = Option<u32>, maximum = 1000)]
    limit: Option<String>,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct SubmitQuery {
    /// `local` accepts the task once this node has it. By default, a second node must have it on disk too.
    acks: Option<String>,
    /// How long to wait, such as `5s`.
    timeout: Option<String>,
}

/// The field that distinguishes a `ServiceSyncTask` from a `ClusterSyncTask`.
#[derive(Deserialize)]
struct ForService {
    #[serde(rename = "target_service")]
    _target: serde::de::IgnoredAny,
}

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(list, submit))
        .routes(routes!(get))
}

/// Submits a task. Repeating one returns its status with 200.
#[utoipa::path(post, path = "/v1/sync/tasks", params(SubmitQuery), request_body = AnySyncTask,
    responses((status = 200, body = AnyTaskStatus), (status = 202, body = TaskAccepted)))]
async fn submit(
    State(tasks): State<SyncTasks>,
    State(sinks): State<Option<Sinks>>,
    State(store): State<Arc<Documents>>,
    Params(query): Params<SubmitQuery>,
    body: Body,
) -> Result<Response, Problem> {
    let body = collect(body, BODY_MAX).await?;
    let deadline = Instant::now() + wait_limit(query.timeout.as_deref())?;
    let needs_copy = match query.acks.as_deref() {
        None | Some("1") => store.replicas.until_connected(deadline).await?,
        Some("0" | "local") => false,
        Some(_) => {
            return Err(Problem::bad_request(
                "acks must be 1 or \"local\" for a task",
            ));
        }
    };
    let response = store_task(&tasks, sinks, &body).await?;
    // A repeated task waits too, because its first submission may not have been confirmed.
    if needs_copy {
        let copied = store.replicas.until_copied(deadline).await;
        copied
            .map_err(|problem| problem.with_next("submit the task again with the same task_id"))?;
    }
    Ok(response)
}

/// Stores a task on this node's disk.
async fn store_task(
    tasks: &SyncTasks,
    sinks: Option<Sinks>,
    body: &[u8],
) -> Result<Response, Problem> {
    if let Some(sinks) = sinks
        && serde_json::from_slice::<ForService>(body).is_ok()
    {
        return Ok(match sinks.submit(decode(body)?).await? {
            (new, true) => accepted(new.task_id, new.status),
            (known, false) => Json(known).into_response(),
        });
    }
    let task = Task::from_json(body).map_err(|error| malformed(&error))?;
    data::writable(collection_of(&task.data_type))?;
    match tasks.submit(task).await.map_err(refused)? {
        Submitted::Known(view) => Ok(Json(view).into_response()),
        Submitted::New(view) => Ok(accepted(view.task_id, view.told.status.as_str().into())),
    }
}

fn accepted(task_id: String, status: String) -> Response {
    let location = format!(
        "/v1/sync/tasks/{}",
        basic_agent_cluster::outbound::escape(&task_id)
    );
    (
        StatusCode::ACCEPTED,
        [(header::LOCATION, location)],
        Json(TaskAccepted { task_id, status }),
    )
        .into_response()
}

/// Returns one task.
#[utoipa::path(get, path = "/v1/sync/tasks/{id}", params(("id" = String, Path)),
    responses((status = 200, body = AnyTaskStatus)))]
async fn get(
    State(tasks): State<SyncTasks>,
    State(sinks): State<Option<Sinks>>,
    State(store): State<Arc<Documents>>,
    Named(id): Named<String>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    sessions::catch_up(&store, &headers, WAIT_DEFAULT).await?;
    let found = match basic_agent_delivery::sync_tasks::task::is_id(&id) {
        true => tasks.get(&id)?,
        false => None,
    };
    if found.is_none()
        && let Some(sinks) = sinks
        && let Some(task) = sinks.task(&id)?
    {
        return Ok(Json(task).into_response());
    }
    match found {
        Some(view) => Ok(Json(view).into_response()),
        None => Err(Problem::new(
            StatusCode::NOT_FOUND,
            "there is no such task on this node; the newest 1,000 finished tasks are retained for seven days",
        )),
    }
}

/// Lists the tasks that this node has accepted.
#[utoipa::path(get, path = "/v1/sync/tasks", params(ListQuery), responses((status = 200, body = TaskList)))]
async fn list(
    State(tasks): State<SyncTasks>,
    Params(query): Params<ListQuery>,
) -> Result<Response, Problem> {
    let limit = page_limit(query.limit.as_deref())?;
    let status = query.status.as_deref().map(status).transpose()?;
    let items = tasks.list(status, limit);
    Ok(Json(TaskList { items }).into_response())
}

fn status(name: &str) -> Result<Status, Problem> {
    let found = Status::ALL
        .into_iter()
        .find(|status| status.as_str() == name);
    found.ok_or_else(|| {
        Problem::bad_request("status must be queued, running, retrying, completed or failed")
    })
}

fn malformed(error: &TaskError) -> Problem {
    let problem = Problem::bad_request(error.to_string());
    match error {
        TaskError::Malformed(_) | TaskError::Missing(_) | TaskError::NotAnObject => problem.with_next(
            "send \
             {\"task_id\":\"t1\",\"source_node\":\"n1\",\"target_nodes\":[],\"data_type\":\"user\",\"data\":{\"id\":1},\"priority\":0,\"timestamp\":\"2025-09-19T08:15:47Z\"}; \
             only data_type and data are required",
        ),
        _ => problem,
    }
}

fn refused(error: SubmitError) -> Problem {
    let detail = error.to_string();
    match error {
        SubmitError::Unknown { .. } => Problem::bad_request(detail)
            .with_next("`basic-agent members` lists the members; targets must be of kind `node`, since a server stores no data; an empty target_nodes means all nodes"),
        SubmitError::OtherContents(_) => Problem::conflict("task-id-taken", detail),
        SubmitError::Full(_) => Problem::new(StatusCode::TOO_MANY_REQUESTS, detail).with_next(
            "send it again later, with a higher priority, or to another node; GET /v1/sync/tasks?status=retrying shows \
             whether a target is down",
        ),
        SubmitError::Merge { .. } | SubmitError::Task(_) => Problem::bad_request(detail),
        SubmitError::TooLarge { .. } => Problem::new(StatusCode::PAYLOAD_TOO_LARGE, detail),
        SubmitError::Random => Problem::internal(&error),
        SubmitError::Record(error) => error.into(),
    }
}
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_task_status_parses_from_its_name() {
        for known in Status::ALL {
            assert_eq!(status(known.as_str()).ok(), Some(known));
            assert_eq!(serde_json::json!(known), known.as_str());
        }
        assert!(status("done").is_err());
    }
}
