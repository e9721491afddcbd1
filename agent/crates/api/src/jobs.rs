//! Jobs, and the writer on which they run.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use basic_agent_app::jobs::{Jobs, RunError};
use basic_agent_cluster::operations::AuditLog;
use basic_agent_cluster::writer::Writer;
use basic_agent_types::Attribution;
use basic_agent_types::database::SetWriter;
use basic_agent_types::jobs::{JobList, JobStarted, WriterStatus};
use serde_json::json;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::caller::Caller;
use crate::database::WriterQuery;
use crate::extract::{JsonBody, Named, Params};
use crate::problem::{Problem, Reply};

#[derive(Clone)]
struct Parts {
    jobs: Arc<Jobs>,
    writer: Writer,
    audit: AuditLog,
}

/// The routes.
pub fn routes(jobs: Arc<Jobs>, writer: Writer, audit: AuditLog) -> OpenApiRouter {
    OpenApiRouter::new()
        .routes(routes!(list_jobs))
        .routes(routes!(run_job))
        .routes(routes!(show_writer, appoint_writer))
        .with_state(Parts {
            jobs,
            writer,
            audit,
        })
}

/// Lists the jobs in this node's settings, with their last runs on any node.
#[utoipa::path(get, path = "/v1/jobs", responses((status = 200, body = JobList)))]
async fn list_jobs(State(parts): State<Parts>) -> Json<JobList> {
    let mut list = JobList::default();
    list.jobs = parts.jobs.list();
    Json(list)
}

/// Starts a job on the writer now, without waiting for its end.
#[utoipa::path(post, path = "/v1/jobs/{name}/run", params(("name" = String, Path)), request_body = Option<Attribution>,
    responses((status = 200, body = JobStarted)))]
async fn run_job(
    State(parts): State<Parts>,
    Named(name): Named<String>,
    caller: Caller,
    JsonBody(request): JsonBody<Attribution>,
) -> Reply<JobStarted> {
    let (actor, mut started) = (
        caller.actor(request.by, request.why)?,
        JobStarted::default(),
    );
    started.node = parts.jobs.request(&name).await?;
    parts
        .audit
        .note("job-run", &actor, json!({ "job": name }))
        .await?;
    Ok(Json(started))
}

/// Returns the writer, with any topology or none.
#[utoipa::path(get, path = "/v1/writer", responses((status = 200, body = WriterStatus)))]
async fn show_writer(State(parts): State<Parts>) -> Json<WriterStatus> {
    Json(parts.writer.status())
}

/// Hands the writer's role to a node, by a vote unless `lose_writes` is given.
#[utoipa::path(put, path = "/v1/writer", params(WriterQuery), request_body = SetWriter,
    responses((status = 200, body = WriterStatus)))]
async fn appoint_writer(
    State(parts): State<Parts>,
    Params(query): Params<WriterQuery>,
    caller: Caller,
    JsonBody(request): JsonBody<SetWriter>,
) -> Reply<WriterStatus> {
    caller.require_verified_admin("a change of the writer")?;
    let actor = caller.actor(request.by, request.why)?;
    let before = parts.writer.status();
    let writer = before.status.report.writer.as_deref();
    query.check_slots(&before.logical_slots, writer, &request.node)?;
    parts
        .audit
        .note("database-writer", &actor, query.audited(&request.node))
        .await?;
    let changed = parts.writer.appoint(&request.node, query.consent()).await;
    changed.map_err(|error| query.problem(error, &parts.writer.status().status.failover))?;
    Ok(Json(parts.writer.status()))
}

impl From<RunError> for Problem {
    fn from(error: RunError) -> Self {
        let problem = match error {
            RunError::Unknown => Self::new(StatusCode::NOT_FOUND, error.to_string()),
            RunError::Running => Self::conflict("job-running", error.to_string()),
            _ => Self::conflict("no-writer", error.to_string()),
        };
        problem.with_next(
            "`basic-agent jobs` lists the jobs, and `basic-agent database writer` names the writer",
        )
    }
}
