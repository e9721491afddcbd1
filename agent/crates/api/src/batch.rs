//! `POST /v1/data:batch`: applies several operations atomically.

use std::sync::Arc;

use axum::Json;
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::{IntoResponse, Response};
use basic_agent_types::access::public_name;
use basic_agent_types::data::{Batch, BatchOperation, BatchReceipt, BatchResult, Op};
use basic_sync::model::VALUE_BYTES_MAX;
use basic_sync::model::document::Action;
use basic_sync::net::WriteError;
use basic_sync::protocol::{Condition, Operation, WriteReceipt, WriteRefused};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::Api;
use super::caller::Caller;
use super::data::{self, Wait, Write};
use super::extract::{Params, collect};
use super::problem::Problem;
use super::sessions::SessionHeader;
use super::state::Documents;

/// Maximum body size: the document limit of one write, plus keys and JSON overhead.
const BODY_MAX: usize = VALUE_BYTES_MAX + 512 * 1024;

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct BatchQuery {
    /// Peers that must have the write on disk: a number, `all` or `local`. By default one, if the cluster has another member.
    acks: Option<String>,
    /// How long to wait, such as `5s`.
    timeout: Option<String>,
}

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new().routes(routes!(write))
}

/// Applies several writes atomically.
#[utoipa::path(post, path = "/v1/data:batch", params(BatchQuery, SessionHeader), request_body = Batch,
    responses((status = 200, body = BatchReceipt), (status = 202, body = BatchReceipt, description = "Too few acks in time.")))]
async fn write(
    State(store): State<Arc<Documents>>,
    caller: Caller,
    Params(query): Params<BatchQuery>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let wait = Wait::of(query.acks.as_deref(), query.timeout.as_deref())?;
    let operations = operations(&caller, &collect(body, BODY_MAX).await?)?;
    let names: Vec<String> = operations.iter().map(name).collect();
    let failed = |error| failed(error, &names);
    let write = Write {
        operations,
        preconditions: None,
        wait,
    };
    data::execute(&store, &caller, &headers, write, failed, |receipt| {
        Some(Json(written(receipt)).into_response())
    })
    .await
}

fn operations(caller: &Caller, body: &Bytes) -> Result<Vec<Operation>, Problem> {
    let batch: Batch = serde_json::from_slice(body).map_err(|error| {
        Problem::bad_request(format!("the body is not a batch: {error}")).with_next(
            "send \
             {\"operations\":[{\"op\":\"put\",\"collection\":\"users\",\"key\":\"u1\",\"value\":{}}]}; op \
             is put, patch or delete, and ttl, if_match or if_absent are optional",
        )
    })?;
    let orders = batch.operations.into_iter().enumerate();
    let operations = orders.map(|(index, order)| {
        let name = format!("{}/{}", order.collection, order.key);
        operation(caller, order).map_err(|problem| problem.of_operation(index, &name))
    });
    operations.collect()
}

/// Converts a write error, naming the operation that caused it if there is one.
fn failed(error: WriteError, names: &[String]) -> Problem {
    let index = match (&error, names.len()) {
        (WriteError::Refused(WriteRefused::Operation { index, .. }), _) => Some(*index),
        // For a single operation, the replica reports no index.
        (
            WriteError::Refused(
                WriteRefused::ConditionFailed { .. }
                | WriteRefused::NotFound(_)
                | WriteRefused::Unfit(_)
                | WriteRefused::Conflict(_)
                | WriteRefused::DocumentTooLarge { .. }
                | WriteRefused::DocumentTooDeep(_),
            ),
            1,
        ) => Some(0),
        _ => None,
    };
    let problem = Problem::from(error);
    match index.and_then(|index| Some((index, names.get(index)?))) {
        Some((index, name)) => problem.of_operation(index, name),
        None => problem,
    }
}

fn name(operation: &Operation) -> String {
    let key = &operation.key;
    format!("{}/{}", public_name(key.collection().as_str()), key.name())
}

#[cfg(test)]
mod tests;

fn operation(caller: &Caller, request: BatchOperation) -> Result<Operation, Problem> {
    data::writable(&request.collection)?;
    Ok(Operation {
        key: caller.key(&request.collection, &request.key)?,
        condition: condition(&request)?,
        ttl: match (request.op, request.ttl.as_deref()) {
            (Op::Delete, Some(_)) => {
                return Err(Problem::bad_request("a delete does not accept \"ttl\""));
            }
            (_, ttl) => data::ttl(ttl)?,
        },
        action: action(request)?,
    })
}

fn condition(request: &BatchOperation) -> Result<Condition, Problem> {
    match (request.if_match.as_deref(), request.if_absent) {
        (None, false) => Ok(Condition::Always),
        (None, true) => Ok(Condition::Absent),
        (Some("*"), false) => Ok(Condition::Exists),
        (Some(version), false) => match version.trim_matches('"').parse() {
            Ok(revision) => Ok(Condition::Is(revision)),
            Err(error) => Err(Problem::bad_request(format!("if_match: {error}"))),
        },
        (Some(_), true) => Err(Problem::bad_request(
            "give \"if_match\" or \"if_absent\", not both",
        )),
    }
}

fn action(request: BatchOperation) -> Result<Action, Problem> {
    let value = request.value.map(|value| {
        let text: Box<str> = value.into();
        Bytes::from(String::from(text))
    });
    match (request.op, value) {
        (Op::Put, Some(value)) => Ok(Action::Put(value)),
        (Op::Patch, Some(value)) => Ok(Action::Patch(value)),
        (Op::Delete, None) => Ok(Action::Delete),
        (Op::Put, None) => Err(Problem::bad_request(
            "a put needs a \"value\": the document",
        )),
        (Op::Patch, None) => Err(Problem::bad_request(
            "a patch needs a \"value\": the change",
        )),
        (Op::Delete, Some(_)) => Err(Problem::bad_request("a delete does not accept \"value\"")),
    }
}

fn written(receipt: &WriteReceipt) -> BatchReceipt {
    let results = receipt.revisions.iter().map(|revision| BatchResult {
        version: revision.to_string(),
    });
    BatchReceipt {
        results: results.collect(),
        acks: receipt.acks,
    }
}
