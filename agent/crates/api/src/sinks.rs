//! `/v1/sync/targets` and `/v1/sync/dead-letters`.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use basic_agent_delivery::sinks::{SinkError, Sinks};
use basic_agent_types::Attribution;
use basic_agent_types::sinks::{
    DeadLetter, DeadLetterList, DeadLetterQuery, DeadLetterSelection, SinkCount, SinkList,
    SinkPreview, SinkRepair, SinkReport, SinkTest,
};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::caller::Caller;
use crate::extract::{JsonBody, Named, Params};
use crate::problem::{Problem, Reply};
use crate::verify::limit;

/// A preview and a report contain the values of database rows.
const READING_ROWS: &str = "reading a sink's rows";

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct TimeLimit {
    /// A duration such as `60s`.
    timeout: Option<String>,
}

/// The routes of sinks.
pub fn routes(sinks: Sinks) -> OpenApiRouter {
    OpenApiRouter::new()
        .routes(routes!(list))
        .routes(routes!(forget))
        .routes(routes!(preview))
        .routes(routes!(verify))
        .routes(routes!(repair))
        .routes(routes!(backfill))
        .routes(routes!(dead_letters))
        .routes(routes!(dead_letter))
        .routes(routes!(retry))
        .routes(routes!(discard))
        .with_state(sinks)
}

/// Lists the sinks with their state and statistics.
#[utoipa::path(get, path = "/v1/sync/targets", responses((status = 200, body = SinkList)))]
async fn list(State(sinks): State<Sinks>) -> Reply<SinkList> {
    Ok(Json(SinkList {
        items: sinks.statuses()?,
    }))
}

/// Deletes the state of a sink that is no longer configured.
#[utoipa::path(delete, path = "/v1/sync/targets/{name}", params(("name" = String, Path)),
    request_body = Attribution, responses((status = 200, body = SinkCount)))]
async fn forget(
    State(sinks): State<Sinks>,
    Named(name): Named<String>,
    caller: Caller,
    JsonBody(Attribution { by, why }): JsonBody<Attribution>,
) -> Reply<SinkCount> {
    let count = sinks.forget(&name, &caller.actor(by, why)?).await?;
    Ok(Json(SinkCount { count }))
}

/// Shows the request for one row without sending it.
#[utoipa::path(post, path = "/v1/sync/targets/{name}/test", params(("name" = String, Path)),
    request_body = SinkTest, responses((status = 200, body = SinkPreview)))]
async fn preview(
    State(sinks): State<Sinks>,
    Named(name): Named<String>,
    caller: Caller,
    JsonBody(test): JsonBody<SinkTest>,
) -> Reply<SinkPreview> {
    caller.require_verified_admin(READING_ROWS)?;
    Ok(Json(sinks.preview(&name, test.key.as_deref()).await?))
}

/// Reads every row back from a receiver and lists the differences.
#[utoipa::path(post, path = "/v1/sync/targets/{name}/verify",
    params(("name" = String, Path), TimeLimit), responses((status = 200, body = SinkReport)))]
async fn verify(
    State(sinks): State<Sinks>,
    Named(name): Named<String>,
    Params(query): Params<TimeLimit>,
    caller: Caller,
) -> Reply<SinkReport> {
    caller.require_verified_admin(READING_ROWS)?;
    Ok(Json(
        sinks
            .verify(&name, limit(query.timeout.as_deref())?)
            .await?,
    ))
}

/// Lists the rows that differ, and with `apply` sends them again.
#[utoipa::path(post, path = "/v1/sync/targets/{name}/repair", params(("name" = String, Path), TimeLimit),
    request_body = SinkRepair, responses((status = 200, body = SinkReport)))]
async fn repair(
    State(sinks): State<Sinks>,
    Named(name): Named<String>,
    Params(query): Params<TimeLimit>,
    caller: Caller,
    JsonBody(SinkRepair { apply, by, why }): JsonBody<SinkRepair>,
) -> Reply<SinkReport> {
    caller.require_verified_admin(READING_ROWS)?;
    let limit = limit(query.timeout.as_deref())?;
    Ok(Json(match apply {
        true => sinks.repair(&name, limit, &caller.actor(by, why)?).await?,
        false => sinks.verify(&name, limit).await?,
    }))
}

/// Queues a job that sends every row again.
#[utoipa::path(post, path = "/v1/sync/targets/{name}/backfill", params(("name" = String, Path)),
    request_body = Attribution, responses((status = 200, body = SinkCount)))]
async fn backfill(
    State(sinks): State<Sinks>,
    Named(name): Named<String>,
    caller: Caller,
    JsonBody(Attribution { by, why }): JsonBody<Attribution>,
) -> Reply<SinkCount> {
    sinks.backfill(&name, &caller.actor(by, why)?).await?;
    Ok(Json(SinkCount { count: 1 }))
}

/// Lists the changes and tasks that could not be delivered.
#[utoipa::path(get, path = "/v1/sync/dead-letters", params(DeadLetterQuery),
    responses((status = 200, body = DeadLetterList)))]
async fn dead_letters(
    State(sinks): State<Sinks>,
    Params(query): Params<DeadLetterQuery>,
) -> Reply<DeadLetterList> {
    Ok(Json(sinks.dead_letters(&query)?))
}

/// Returns one dead letter.
#[utoipa::path(get, path = "/v1/sync/dead-letters/{id}", params(("id" = String, Path)),
    responses((status = 200, body = DeadLetter)))]
async fn dead_letter(State(sinks): State<Sinks>, Named(id): Named<String>) -> Reply<DeadLetter> {
    Ok(Json(sinks.dead_letter(&id)?))
}

/// Tries dead letters again, with the current state of their rows.
#[utoipa::path(post, path = "/v1/sync/dead-letters:retry", request_body = DeadLetterSelection,
    responses((status = 200, body = SinkCount)))]
async fn retry(
    State(sinks): State<Sinks>,
    caller: Caller,
    JsonBody(which): JsonBody<DeadLetterSelection>,
) -> Reply<SinkCount> {
    let actor = caller.actor(which.by.as_deref(), which.why.as_deref())?;
    let count = sinks.retry_dead_letters(&which, &actor).await?;
    Ok(Json(SinkCount { count }))
}

/// Discards dead letters.
#[utoipa::path(post, path = "/v1/sync/dead-letters:drop", request_body = DeadLetterSelection,
    responses((status = 200, body = SinkCount)))]
async fn discard(
    State(sinks): State<Sinks>,
    caller: Caller,
    JsonBody(which): JsonBody<DeadLetterSelection>,
) -> Reply<SinkCount> {
    let actor = caller.actor(which.by.as_deref(), which.why.as_deref())?;
    let count = sinks.drop_dead_letters(&which, &actor).await?;
    Ok(Json(SinkCount { count }))
}

impl From<SinkError> for Problem {
    fn from(error: SinkError) -> Self {
        let status = match error {
            SinkError::Record(error) => return error.into(),
            SinkError::NotFound(_) => StatusCode::NOT_FOUND,
            SinkError::Invalid(_) => StatusCode::BAD_REQUEST,
            SinkError::Conflict(_) | SinkError::Source(_) => StatusCode::CONFLICT,
            SinkError::Full(..) => StatusCode::TOO_MANY_REQUESTS,
        };
        Self::new(status, error.to_string())
    }
}
