//! Older versions of documents: `GET /v1/data/{collection}/{key}/history`, and
//! `GET /v1/data/{collection}/{key}?version=V` for one of them.
//!
//! A node retains the versions that it applied while `[collections.NAME] history` was enabled. Other nodes may hold
//! different versions.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use basic_agent_types::data::{HistoryPage, HistoryVersion};
use basic_agent_types::rfc3339_of_ms;
use basic_sync::model::document::Revision;
use basic_sync::model::{Frontier, Key};
use basic_sync::storage::history::Kept;
use basic_sync::storage::state::PAGE_BYTES;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::Api;
use super::caller::Caller;
use super::conditions::etag;
use super::extract::{Named, PAGE_MAX, Params, page_limit, raw, wait_limit};
use super::problem::{Problem, not_found};
use super::sessions::{Session, SessionHeader};
use super::state::Documents;
use super::watch::Effect;

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct HistoryQuery {
    #[param(value_type = Option<u32>, maximum = 1000)]
    limit: Option<String>,
    /// The `next` of the previous page.
    before: Option<String>,
    /// How long to wait, such as `5s`.
    timeout: Option<String>,
}

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new().routes(routes!(list))
}

/// Lists the versions of a document that this node retains.
#[utoipa::path(get, path = "/v1/data/{collection}/{key}/history",
    params(("collection" = String, Path, example = "users"), ("key" = String, Path, example = "u1"), HistoryQuery, SessionHeader),
    responses((status = 200, body = HistoryPage)))]
async fn list(
    State(store): State<Arc<Documents>>,
    caller: Caller,
    Named((collection, name)): Named<(String, String)>,
    Params(query): Params<HistoryQuery>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let key = caller.key(&collection, &name)?;
    let limit = page_limit(query.limit.as_deref())?;
    let before = query.before.as_deref().map(str::parse::<u64>).transpose();
    let before = before.map_err(|_| {
        Problem::bad_request("before must be the number returned as `next` by the previous page")
    })?;
    let timeout = wait_limit(query.timeout.as_deref())?;
    let (mut session, _) = Session::enter(&store, &headers, timeout).await?;
    let response = page(&store, &key, before, limit, session.seen()).await;
    Ok(session.leave(&store, response))
}

async fn page(
    store: &Documents,
    key: &Key,
    before: Option<u64>,
    limit: usize,
    seen: &mut Frontier,
) -> Result<Response, Problem> {
    let mut left = versions(store, key, seen).await?.into_iter().peekable();
    while left
        .next_if(|kept| before.is_some_and(|before| kept.item.position >= before))
        .is_some()
    {}
    let (mut shown, mut bytes, mut last) = (Vec::new(), 0, 0);
    while shown.len() < limit.min(PAGE_MAX) && bytes < PAGE_BYTES {
        let Some(kept) = left.next() else {
            break;
        };
        bytes += kept.item.change.weight();
        last = kept.item.position;
        shown.push(describe(&kept));
    }
    let history = HistoryPage {
        keeps: store.replica.keeps(key.collection()).versions,
        versions: shown,
        next: left.peek().map(|_| last.to_string()),
    };
    Ok(Json(history).into_response())
}

/// One version of a document, as it was.
pub(super) async fn one(
    store: &Documents,
    key: &Key,
    version: &str,
    seen: &mut Frontier,
) -> Result<Response, Problem> {
    let wanted: Revision = version
        .parse()
        .map_err(|error| Problem::bad_request(format!("version: {error}")))?;
    let versions = versions(store, key, seen).await?.into_iter();
    let of_it: Vec<Kept> = versions.filter(|kept| kept.revision() == wanted).collect();
    let missing = |detail: String| Problem::new(StatusCode::NOT_FOUND, detail);
    if of_it.is_empty() {
        let detail = "this node no longer retains that version of the document, or never had it";
        return Err(missing(detail.to_owned()).with_next("/history lists the retained versions"));
    }
    let value = of_it
        .into_iter()
        .find_map(|kept| kept.item.change.entry.value);
    let value = value.ok_or_else(|| missing(format!("version {wanted} is a deletion")))?;
    let headers = [
        (header::CONTENT_TYPE, "application/json".to_owned()),
        etag(&wanted),
    ];
    Ok((headers, value).into_response())
}

async fn versions(store: &Documents, key: &Key, seen: &mut Frontier) -> Result<Vec<Kept>, Problem> {
    let present = store.replica.entry_noting(key, seen)?;
    present.ok_or_else(|| not_found(key))?;
    let (replica, key) = (store.replica.clone(), key.clone());
    let read = tokio::task::spawn_blocking(move || replica.history(&key));
    let read = read.await.map_err(|error| Problem::internal(&error))?;
    read.map_err(|error| Problem::internal(&error))
}

fn describe(kept: &Kept) -> HistoryVersion {
    let Effect { op, reason } = Effect::of(&kept.item);
    let value = kept.item.change.entry.value.as_deref();
    HistoryVersion {
        version: kept.revision().to_string(),
        time: rfc3339_of_ms(kept.since_ms),
        superseded: kept.superseded_ms.map(rfc3339_of_ms),
        op: op.into(),
        reason: reason.map(Into::into),
        value: value.and_then(raw),
    }
}
