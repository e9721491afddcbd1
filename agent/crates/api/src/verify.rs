//! Verifies and repairs the replicas of all nodes.
//!
//! Both routes respond on completion, or after `timeout` with a partial report that states what is missing.
//! `GET /v1/sync/verify` shows the progress. Data changes only with `dry_run=false`; the audit log then records the
//! request beforehand and the result afterwards.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use basic_agent_cluster::maintenance::{Maintenance, RepairError};
use basic_agent_config::durations::parse_duration;
use basic_agent_types::Attribution;
use basic_agent_types::verify::{Verification, VerificationProgress};
use basic_sync::net::{Repair, VerifyError, VerifyOptions};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::Api;
use super::caller::Caller;
use super::extract::{JsonBody, Params};
use super::problem::{Problem, Reply};
use super::state::Documents;

/// The default timeout.
const LIMIT_DEFAULT: Duration = Duration::from_secs(60);

const LIMIT_MAX: Duration = Duration::from_secs(3600);

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct VerifyQuery {
    /// Also check each node's indexes and digest.
    #[serde(default)]
    deep: bool,
    /// How long to wait, such as `5s`.
    timeout: Option<String>,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct RepairQuery {
    #[serde(default = "yes")]
    dry_run: bool,
    /// Proceed even if some nodes are unavailable.
    #[serde(default)]
    partial: bool,
    /// How long to wait, such as `5s`.
    timeout: Option<String>,
}

fn yes() -> bool {
    true
}

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(progress, verify))
        .routes(routes!(repair))
}

/// Returns the progress of the running comparison.
#[utoipa::path(get, path = "/v1/sync/verify", responses((status = 200, body = VerificationProgress)))]
async fn progress(State(store): State<Arc<Documents>>) -> Json<VerificationProgress> {
    let progress = store.replica.verify_progress();
    Json(VerificationProgress {
        under_way: progress.is_some(),
        documents: progress.map(|progress| progress.documents),
        differing: progress.map(|progress| progress.differing),
    })
}

/// Compares the documents of all nodes.
#[utoipa::path(post, path = "/v1/sync/verify", params(VerifyQuery), responses((status = 200, body = Verification)))]
async fn verify(
    State(maintenance): State<Maintenance>,
    Params(query): Params<VerifyQuery>,
) -> Reply<Verification> {
    let options = VerifyOptions {
        deep: query.deep,
        repair: Repair::No,
        limit: limit(query.timeout.as_deref())?,
    };
    maintenance.verify(options).await.map(Json).map_err(problem)
}

/// Plans a repair, or applies it with `dry_run=false`.
#[utoipa::path(post, path = "/v1/sync/repair", params(RepairQuery), request_body = Option<Attribution>,
    responses((status = 200, body = Verification)))]
async fn repair(
    State(maintenance): State<Maintenance>,
    Params(query): Params<RepairQuery>,
    caller: Caller,
    JsonBody(Attribution { by, why }): JsonBody<Attribution>,
) -> Reply<Verification> {
    let actor = caller.actor(by, why)?;
    let repair = match (query.dry_run, query.partial) {
        (true, _) => Repair::Plan,
        (false, true) => Repair::ApplyPartly,
        (false, false) => Repair::Apply,
    };
    let options = VerifyOptions {
        deep: true,
        repair,
        limit: limit(query.timeout.as_deref())?,
    };
    if query.dry_run {
        return maintenance.verify(options).await.map(Json).map_err(problem);
    }
    // Spawned so that the repair finishes and is audited even if the client disconnects.
    match tokio::spawn(maintenance.repair(options, actor)).await? {
        Ok(report) => Ok(Json(report)),
        Err(RepairError::Record(error)) => Err(error.into()),
        Err(RepairError::Verify(error)) => Err(problem(error)),
    }
}

pub(super) fn limit(text: Option<&str>) -> Result<Duration, Problem> {
    let Some(text) = text else {
        return Ok(LIMIT_DEFAULT);
    };
    let limit = parse_duration(text).map_err(|error| {
        Problem::bad_request(format!("timeout must be a duration such as 60s: {error}"))
    })?;
    Ok(limit.min(LIMIT_MAX))
}

fn problem(error: VerifyError) -> Problem {
    let detail = error.to_string();
    match error {
        VerifyError::UnderWay => Problem::conflict("in-progress", detail)
            .with_next("`curl /v1/sync/verify` on this agent shows the progress"),
        VerifyError::Incomplete { .. } => Problem::conflict("members-away", detail).with_next(
            "bring it back or remove it with `basic-agent remove`, then retry; or use only the available nodes (--partial, or ?partial=true in the API)",
        ),
        VerifyError::Own(_) => Problem::new(StatusCode::INTERNAL_SERVER_ERROR, detail),
    }
}
