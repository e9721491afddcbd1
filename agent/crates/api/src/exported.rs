//! Lists and resolves quarantined writes.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use basic_agent_cluster::maintenance::{Maintenance, QuarantineError};
use basic_agent_types::quarantine::{ExportedDecision, ExportedList, ResolveExported};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::Api;
use super::caller::Caller;
use super::extract::{JsonBody, Params, page_limit};
use super::problem::{Problem, Reply};

/// Maximum size of a decision request, in bytes.
const BODY_MAX: usize = 1024 * 1024;

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct ListQuery {
    from: Option<u64>,
    #[param(value_type = Option<u32>, maximum = 1000)]
    limit: Option<String>,
}

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new().routes(routes!(list, resolve))
}

/// Lists the writes quarantined on this node.
#[utoipa::path(get, path = "/v1/sync/exported", params(ListQuery), responses((status = 200, body = ExportedList)))]
async fn list(
    State(maintenance): State<Maintenance>,
    Params(query): Params<ListQuery>,
) -> Reply<ExportedList> {
    let limit = page_limit(query.limit.as_deref())?;
    let read = move || maintenance.quarantined(query.from.unwrap_or(0), limit);
    Ok(Json(tokio::task::spawn_blocking(read).await??))
}

/// Reapplies or discards quarantined writes. Continues if the client disconnects.
#[utoipa::path(post, path = "/v1/sync/exported", request_body = ResolveExported,
    responses((status = 200, body = ExportedDecision)))]
async fn resolve(
    State(maintenance): State<Maintenance>,
    caller: Caller,
    JsonBody(request): JsonBody<ResolveExported, BODY_MAX>,
) -> Reply<ExportedDecision> {
    if request.all != request.documents.is_empty() {
        return Err(Problem::bad_request(
            "list \"documents\", each as collection/key, or set \"all\": true",
        ));
    }
    let actor = caller.actor(request.by, request.why)?;
    let wanted = (!request.all).then_some(request.documents);
    let resolving = tokio::spawn(maintenance.resolve(request.action, wanted, actor));
    Ok(Json(resolving.await??))
}

impl From<QuarantineError> for Problem {
    fn from(error: QuarantineError) -> Self {
        match error {
            QuarantineError::NotFound(_) => Self::new(StatusCode::NOT_FOUND, error.to_string())
                .with_next("`basic-agent sync exported` lists them"),
            QuarantineError::Record(error) => error.into(),
            QuarantineError::Write(error) => error.into(),
            QuarantineError::Read(_) | QuarantineError::Join(_) => Self::internal(&error),
        }
    }
}
