//! Documents: get, put, patch, delete, list.
//!
//! `Caller` maps names to the tenant's collections. Only commands write to the reserved collections (`agent.…`).

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};
use basic_agent_cluster::records::System;
use basic_agent_types::RESERVED_PREFIX;
use basic_agent_types::access::public_name;
use basic_agent_types::data::{CollectionLine, Collections, DataItem, DataPage, Written};
use basic_sync::model::document::Action;
use basic_sync::model::{Collection, Frontier, Key, VALUE_BYTES_MAX};
use basic_sync::net::{ReadError, WriteError};
use basic_sync::protocol::{AckTarget, Condition, Operation, WriteReceipt, WriteRefused};
use basic_sync::storage::state::Page;
use serde::Deserialize;
use tokio::time::Instant;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::caller::Caller;
use super::conditions::{Preconditions, etag};
use super::extract::{Named, Params, WAIT_DEFAULT, collect, page_limit, raw, wait_limit};
use super::problem::{Problem, condition_failed, not_found};
use super::sessions::{self, Session, SessionHeader};
use super::state::Documents;
use super::{Api, history, replicas};

/// The allowed range of a document's TTL.
const TTL_MIN: Duration = Duration::from_secs(1);
const TTL_MAX: Duration = Duration::from_secs(10 * 366 * 24 * 3600);

/// The only patch format that is supported.
const MERGE_PATCH: &str = "application/merge-patch+json";

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct WriteQuery {
    /// Peers that must have the write on disk: a number, `all` or `local`. By default one, if the cluster has another member.
    acks: Option<String>,
    /// How long to wait, such as `5s`.
    timeout: Option<String>,
    /// Time to live, such as `30m`.
    ttl: Option<String>,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct ReadQuery {
    /// An older version.
    version: Option<String>,
    /// How long to wait, such as `5s`.
    timeout: Option<String>,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct ListQuery {
    #[serde(default)]
    prefix: String,
    /// The `next` of the previous page.
    after: Option<String>,
    #[param(value_type = Option<u32>, maximum = 1000)]
    limit: Option<String>,
    /// How long to wait, such as `5s`.
    timeout: Option<String>,
}

/// Describes the conditional headers of a request for one document.
#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
#[expect(dead_code, reason = "only for the OpenAPI document")]
struct Conditions {
    /// `*` or quoted versions, of which the document must have one.
    #[param(rename = "If-Match", nullable = false)]
    if_match: Option<String>,
    /// `*` or quoted versions, of which the document must have none.
    #[param(rename = "If-None-Match", nullable = false)]
    if_none_match: Option<String>,
}

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(collections))
        .routes(routes!(list))
        .routes(routes!(get, put, patch, delete))
}

/// Returns a document, with its version as the ETag.
#[utoipa::path(get, path = "/v1/data/{collection}/{key}",
    params(("collection" = String, Path, example = "users"), ("key" = String, Path, example = "u1"), ReadQuery,
        Conditions, SessionHeader), responses((status = 200, body = Value), (status = 304)))]
async fn get(
    State(store): State<Arc<Documents>>,
    caller: Caller,
    Named((collection, name)): Named<(String, String)>,
    Params(query): Params<ReadQuery>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let key = caller.key(&collection, &name)?;
    let limit = wait_limit(query.timeout.as_deref())?;
    let (mut session, _) = Session::enter(&store, &headers, limit).await?;
    let reply = match &query.version {
        Some(version) => history::one(&store, &key, version, session.seen()).await,
        None => document(&store, &key, &headers, session.seen()),
    };
    Ok(session.leave(&store, reply))
}

/// Reads a document. A 404 also advances the session token, to the tombstone's version.
fn document(
    store: &Documents,
    key: &Key,
    asked: &HeaderMap,
    seen: &mut Frontier,
) -> Result<Response, Problem> {
    let entry = store.replica.entry_noting(key, seen)?;
    let found = entry.and_then(|entry| Some((entry.value?, entry.revision)));
    let (value, revision) = found.ok_or_else(|| not_found(key))?;
    if !Preconditions::of_read(asked)?.hold(Some(revision)) {
        return Err(condition_failed(Some(revision)));
    }
    let tag = etag(&revision);
    if is_known(asked, &tag) {
        return Ok((StatusCode::NOT_MODIFIED, [tag]).into_response());
    }
    let headers = [(header::CONTENT_TYPE, "application/json".to_owned()), tag];
    Ok((headers, value).into_response())
}

/// Creates or replaces a document.
#[utoipa::path(put, path = "/v1/data/{collection}/{key}",
    params(("collection" = String, Path, example = "users"), ("key" = String, Path, example = "u1"), WriteQuery,
        Conditions, SessionHeader), request_body = Value,
    responses((status = 200, body = Written), (status = 202, body = Written, description = "Too few acks in time.")))]
async fn put(
    State(store): State<Arc<Documents>>,
    caller: Caller,
    Named(name): Named<(String, String)>,
    Params(query): Params<WriteQuery>,
    request: Request,
) -> Result<Response, Problem> {
    let (Parts { headers, .. }, body) = request.into_parts();
    write(
        &store,
        &caller,
        name,
        &query,
        &headers,
        Some(body),
        Action::Put,
    )
    .await
}

/// Applies a JSON Merge Patch (RFC 7396), or changes a counter or set.
#[utoipa::path(patch, path = "/v1/data/{collection}/{key}",
    params(("collection" = String, Path, example = "users"), ("key" = String, Path, example = "u1"), WriteQuery,
        Conditions, SessionHeader),
    request_body(content((Value = "application/merge-patch+json"), (Value = "application/json"))),
    responses((status = 200, body = Written), (status = 202, body = Written, description = "Too few acks in time.")))]
async fn patch(
    State(store): State<Arc<Documents>>,
    caller: Caller,
    Named(name): Named<(String, String)>,
    Params(query): Params<WriteQuery>,
    request: Request,
) -> Result<Response, Problem> {
    let (Parts { headers, .. }, body) = request.into_parts();
    if is_other_patch_format(&headers) {
        let problem = Problem::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            format!(
                "this patch format is not supported; send a JSON Merge Patch (RFC 7396) as {MERGE_PATCH}"
            ),
        );
        return Ok(([("accept-patch", MERGE_PATCH)], problem).into_response());
    }
    write(
        &store,
        &caller,
        name,
        &query,
        &headers,
        Some(body),
        Action::Patch,
    )
    .await
}

/// Read as a merge patch, a JSON Patch (RFC 6902) would replace the document with its list of operations.
fn is_other_patch_format(headers: &HeaderMap) -> bool {
    headers.get(header::CONTENT_TYPE).is_some_and(|value| {
        let value = String::from_utf8_lossy(value.as_bytes()).to_ascii_lowercase();
        let media_type = value.split(';').next().unwrap_or_default().trim();
        media_type.contains("patch") && media_type != MERGE_PATCH
    })
}

/// Deletes a document.
#[utoipa::path(delete, path = "/v1/data/{collection}/{key}",
    params(("collection" = String, Path, example = "users"), ("key" = String, Path, example = "u1"), WriteQuery,
        Conditions, SessionHeader),
    responses((status = 200, body = Written), (status = 202, body = Written, description = "Too few acks in time.")))]
async fn delete(
    State(store): State<Arc<Documents>>,
    caller: Caller,
    Named(name): Named<(String, String)>,
    Params(query): Params<WriteQuery>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    write(&store, &caller, name, &query, &headers, None, |_| {
        Action::Delete
    })
    .await
}

/// Lists the collections.
#[utoipa::path(get, path = "/v1/data", responses((status = 200, body = Collections)))]
async fn collections(
    State(store): State<Arc<Documents>>,
    caller: Caller,
    headers: HeaderMap,
) -> Result<Json<Collections>, Problem> {
    sessions::catch_up(&store, &headers, WAIT_DEFAULT).await?;
    let replica = store.replica.clone();
    let reading = tokio::task::spawn_blocking(move || {
        let names = replica.collections()?;
        let names = names
            .into_iter()
            .filter(|name| caller.tenant().owns(name.as_str()));
        let line = |name: Collection| {
            Ok(CollectionLine {
                documents: !replica.documents(&name, "", None, 1)?.documents.is_empty(),
                name: public_name(name.as_str()).to_owned(),
            })
        };
        names.map(line).collect::<Result<_, ReadError>>()
    });
    let items = reading.await??;
    Ok(Json(Collections { items }))
}

/// Lists the documents of a collection.
#[utoipa::path(get, path = "/v1/data/{collection}",
    params(("collection" = String, Path, example = "users"), ListQuery, SessionHeader),
    responses((status = 200, body = DataPage)))]
async fn list(
    State(store): State<Arc<Documents>>,
    caller: Caller,
    Named(collection): Named<String>,
    Params(query): Params<ListQuery>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let collection = caller.collection(&collection)?;
    let limit = page_limit(query.limit.as_deref())?;
    let timeout = wait_limit(query.timeout.as_deref())?;
    let (mut session, _) = Session::enter(&store, &headers, timeout).await?;
    let replica = store.replica.clone();
    let page = tokio::task::spawn_blocking(move || {
        let after = query.after.as_deref();
        replica.documents(&collection, &query.prefix, after, limit)
    });
    let page = page.await??;
    session.seen().merge(&page.seen);
    Ok(session.leave(&store, Ok(Json(listing(page)).into_response())))
}

async fn write(
    store: &Documents,
    caller: &Caller,
    (collection, name): (String, String),
    query: &WriteQuery,
    headers: &HeaderMap,
    body: Option<Body>,
    action: impl FnOnce(Bytes) -> Action,
) -> Result<Response, Problem> {
    writable(&collection)?;
    let key = caller.key(&collection, &name)?;
    let preconditions = Preconditions::of_write(headers)?;
    let ttl = ttl(query.ttl.as_deref())?;
    let body = match body {
        Some(body) => collect(body, VALUE_BYTES_MAX).await?,
        None => Bytes::new(),
    };
    let simple = preconditions.simple();
    let operation = Operation {
        key,
        action: action(body),
        condition: simple.unwrap_or(Condition::Always),
        ttl,
    };
    let write = Write {
        operations: vec![operation],
        preconditions: simple.is_none().then_some(preconditions),
        wait: Wait::of(query.acks.as_deref(), query.timeout.as_deref())?,
    };
    execute(store, caller, headers, write, Problem::from, |receipt| {
        let revision = receipt.revisions.first()?;
        let body = Json(Written {
            version: revision.to_string(),
            acks: receipt.acks,
        });
        Some(([etag(revision)], body).into_response())
    })
    .await
}

/// A request to write.
pub(super) struct Write {
    pub(super) operations: Vec<Operation>,
    /// The preconditions of a single operation, if no [`Condition`] of the store expresses them.
    pub(super) preconditions: Option<Preconditions>,
    pub(super) wait: Wait,
}

impl Write {
    /// The documents to reserve: all of a write that has a condition. With `acks=local`, this node decides alone.
    fn contested(&self) -> Option<Vec<Key>> {
        let operations = self.operations.iter();
        let is_conditional = self.preconditions.is_some()
            || operations
                .clone()
                .any(|operation| operation.condition != Condition::Always);
        (is_conditional && self.wait.acks != Some(AckTarget::Local))
            .then(|| operations.map(|operation| operation.key.clone()).collect())
    }
}

/// Which acknowledgements a write waits for, and its timeout.
pub(super) struct Wait {
    /// `None` is the default: one peer if the cluster has another member, and 503 if none confirms the write.
    acks: Option<AckTarget>,
    limit: Duration,
}

impl Wait {
    /// Parses the `acks` and `timeout` query parameters.
    pub(super) fn of(acks_text: Option<&str>, timeout: Option<&str>) -> Result<Self, Problem> {
        let acks = acks_text.map(acks).transpose()?;
        let limit = wait_limit(timeout)?;
        Ok(Self { acks, limit })
    }
}

/// Performs a write within the request's session. `written` builds the response from the receipt,
/// and `failed` maps an error.
pub(super) async fn execute(
    store: &Documents,
    caller: &Caller,
    headers: &HeaderMap,
    write: Write,
    failed: impl FnOnce(WriteError) -> Problem,
    written: impl FnOnce(&WriteReceipt) -> Option<Response>,
) -> Result<Response, Problem> {
    let contested = write.contested();
    let Write {
        mut operations,
        preconditions,
        wait,
    } = write;
    let (mut session, left) = Session::enter(store, headers, wait.limit).await?;
    let deadline = Instant::now() + left;
    let acks = match wait.acks {
        Some(acks) => acks,
        None if store.replicas.until_connected(deadline).await? => AckTarget::Peers(1),
        None => AckTarget::Local,
    };
    let reservation = match contested {
        // Boxed, so that writes without a condition do not pay for this future's size.
        Some(keys) if !store.replicas.is_alone() => {
            Some(Box::pin(store.replicas.reserve(&keys, deadline)).await?)
        }
        _ => None,
    };
    if let (Some(preconditions), [operation]) = (preconditions, operations.as_mut_slice()) {
        // Evaluate them here, and let the store check that the document has not changed since.
        let entry = store.replica.entry_noting(&operation.key, session.seen())?;
        let current = entry.and_then(|entry| entry.value.and(Some(entry.revision)));
        if !preconditions.hold(current) {
            return Ok(session.leave(store, Err(condition_failed(current))));
        }
        operation.condition = current.map_or(Condition::Absent, Condition::Is);
    }
    let _quota = caller.reserve(&operations).await?;
    let span = store
        .traces
        .as_ref()
        .and_then(|traces| traces.write(headers));
    let left = deadline.saturating_duration_since(Instant::now());
    let result = store.replica.write(operations, acks, left).await;
    if let Some(end) = span {
        end(&result);
    }
    let reply = match result {
        Ok(receipt) => {
            for revision in &receipt.revisions {
                session.observe(revision);
            }
            let confirmed = match reservation {
                // The last peer may have left while the write was waiting for it.
                _ if store.replicas.is_alone() => Ok(()),
                _ if wait.acks.is_none() && !receipt.complete => Err(replicas::unconfirmed()),
                Some(reservation) => Box::pin(reservation.confirm(&receipt)).await,
                None => Ok(()),
            };
            let reply = confirmed.and_then(|()| {
                written(&receipt).ok_or_else(|| Problem::internal(&WriteRefused::Empty))
            });
            reply.map(|mut response| {
                if wait.acks.is_some() && !receipt.complete {
                    *response.status_mut() = StatusCode::ACCEPTED;
                }
                response
            })
        }
        Err(error) => {
            // The error reveals the current version, so the session now depends on it.
            if let WriteError::Refused(refused) = &error
                && let WriteRefused::ConditionFailed {
                    key,
                    current: Some(_),
                } = refused.reason()
            {
                store.replica.entry_noting(key, session.seen())?;
            }
            Err(failed(error))
        }
    };
    Ok(session.leave(store, reply))
}

/// Rejects writes to the reserved collections.
pub(super) fn writable(collection: &str) -> Result<(), Problem> {
    if !collection.starts_with(RESERVED_PREFIX) {
        return Ok(());
    }
    let next = match System::named(collection) {
        Some(System::Members) => {
            "manage nodes with `basic-agent drain|undrain|fail|revive|weight|remove NODE`"
        }
        Some(System::Proxy) => "change the strategy with `basic-agent strategy NAME`",
        Some(System::Keys) => "change keys with `basic-agent keys rotate|retire`",
        Some(System::Tasks | System::TaskData) => "submit tasks with POST /v1/sync/tasks",
        Some(System::Audit | System::Probes | System::Probers | System::Database) => {
            "no action is needed: the agents maintain it themselves"
        }
        None => "choose a name that does not begin with \"agent.\"",
    };
    let detail = format!(
        "the collection \"{collection}\" is reserved for the agents and is read-only in the data API"
    );
    Err(Problem::new(StatusCode::FORBIDDEN, detail)
        .with_code("reserved-collection")
        .with_next(next))
}

/// Whether a read's `If-None-Match` lists the document's entity tag (RFC 9110, section 13.1.2).
/// Malformed values match nothing.
fn is_known(headers: &HeaderMap, (_, tag): &(HeaderName, String)) -> bool {
    let lines = headers.get_all(header::IF_NONE_MATCH).iter();
    let mut known = lines
        .filter_map(|line| line.to_str().ok())
        .flat_map(|line| line.split(','))
        .map(str::trim);
    known.any(|known| known == "*" || known.strip_prefix("W/").unwrap_or(known) == tag)
}

fn acks(text: &str) -> Result<AckTarget, Problem> {
    match text {
        "0" | "local" => Ok(AckTarget::Local),
        "all" => Ok(AckTarget::All),
        text => match text.parse() {
            Ok(count) => Ok(AckTarget::Peers(count)),
            Err(_) => Err(Problem::bad_request(
                "acks must be a number of peers, \"all\" or \"local\"",
            )),
        },
    }
}

/// Parses the `ttl` query parameter.
pub(super) fn ttl(text: Option<&str>) -> Result<Option<Duration>, Problem> {
    let Some(text) = text else { return Ok(None) };
    let ttl = basic_agent_config::durations::parse_duration(text).ok();
    let ttl = ttl.filter(|ttl| (TTL_MIN..=TTL_MAX).contains(ttl));
    ttl.map(Some).ok_or_else(|| {
        Problem::bad_request("ttl must be a duration from 1s to 10 years, such as 30m or 7d")
    })
}

fn listing(page: Page) -> DataPage {
    let Page {
        documents, more, ..
    } = page;
    let next = documents
        .last()
        .filter(|_| more)
        .map(|last| last.key.name().to_owned());
    let items = documents.into_iter().filter_map(|change| {
        Some(DataItem {
            key: change.key.name().to_owned(),
            version: change.entry.revision.to_string(),
            value: raw(&change.entry.value?)?,
        })
    });
    let items = items.collect();
    DataPage { items, next }
}
