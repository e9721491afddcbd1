//! `GET /v1/watch`: changes as server-sent events, one event per change.
//!
//! With `from=snapshot`, the current documents come first, as events without an id, so a client that disconnects
//! during the snapshot starts over. A [`SNAPSHOT_END`] event then gives the id to resume from, and changes follow.

use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use basic_agent_types::access::public_name;
use basic_agent_types::data::Change;
use basic_sync::model;
use basic_sync::net::{Cursor, Seen, Snapshot, Watch, WatchError};
use basic_sync::storage::state::FeedItem;
use futures_util::{Stream, StreamExt, stream};
use serde::Deserialize;
use serde_json::json;
use tokio::time::timeout;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::Api;
use super::caller::Caller;
use super::extract::Params;
use super::limits::{self, WatchPermit, WatchSlot};
use super::problem::Problem;
use super::state::Documents;

/// About how many bytes an event takes besides its key and its document.
const HEAD_BYTES: usize = 224;
/// The text that precedes the document in an event.
const VALUE: &[u8] = b",\"value\":";
/// How often an idle watch sends a keep-alive.
const KEEP_ALIVE: Duration = Duration::from_secs(15);
/// The name of the event that separates the snapshot from the changes.
const SNAPSHOT_END: &str = "snapshot-end";

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct WatchQuery {
    collection: Option<String>,
    #[serde(default)]
    prefix: String,
    /// A cursor, `first` for all changes that are still kept, or `snapshot` for all documents.
    from: Option<String>,
}

/// The effect of a change on a document.
pub(super) struct Effect {
    pub(super) op: &'static str,
    /// `expired` if the document's TTL ran out.
    pub(super) reason: Option<&'static str>,
}

impl Effect {
    /// The document was written.
    const PUT: Self = Self {
        op: "put",
        reason: None,
    };

    pub(super) fn of(item: &FeedItem) -> Self {
        let gone = item.change.entry.is_tombstone();
        Self {
            op: if gone { "delete" } else { "put" },
            reason: (gone && item.expired).then_some("expired"),
        }
    }
}

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new().routes(routes!(watch))
}

/// Streams the changes after `from` or `Last-Event-ID`, or from now on.
#[utoipa::path(get, path = "/v1/watch", params(WatchQuery),
    responses((status = 200, content_type = "text/event-stream", body = String)))]
async fn watch(
    State(store): State<Arc<Documents>>,
    caller: Caller,
    Params(query): Params<WatchQuery>,
    headers: HeaderMap,
    slot: WatchSlot,
) -> Result<Response, Problem> {
    let collection = query.collection.as_deref().filter(|name| !name.is_empty());
    let collection = collection.map(|name| caller.collection(name)).transpose()?;
    let last_event = headers.get("last-event-id").and_then(|id| id.to_str().ok());
    let from = last_event
        .or(query.from.as_deref())
        .filter(|from| !from.is_empty());
    let begun = match from {
        Some("snapshot") => {
            let begun = store.replica.snapshot(collection, &query.prefix);
            begun.map(|(snapshot, watch)| (Some(snapshot), watch))
        }
        from => {
            let watch = store
                .replica
                .watch(collection, &query.prefix, place(&store, from)?);
            watch.map(|watch| (None, watch))
        }
    };
    let (snapshot, watch) = begun.map_err(refusal)?;
    let watching = slot.acquire()?;
    let headers = [
        (header::CONTENT_TYPE, "text/event-stream"),
        (header::CACHE_CONTROL, "no-cache"),
    ];
    let body = Body::from_stream(Sending::stream(caller, snapshot, watch, watching));
    Ok(limits::close_after((headers, body).into_response()))
}

/// The cursor at which a watch starts; `None` means now.
fn place(store: &Documents, from: Option<&str>) -> Result<Option<Cursor>, Problem> {
    let cursor = match from {
        None => return Ok(None),
        Some("first") => {
            let first = store.replica.first_cursor();
            first.map_err(|error| Problem::internal(&error))?
        }
        Some(text) => {
            let cursor = text.parse::<Cursor>();
            cursor.map_err(|error| Problem::bad_request(error.to_string()))?
        }
    };
    Ok(Some(cursor))
}

fn refusal(error: WatchError) -> Problem {
    match error {
        WatchError::Gone => Problem::new(StatusCode::GONE, error.to_string())
            .with_next("restart the watch from a snapshot (from=snapshot, --from snapshot), and discard documents that are not in it"),
        WatchError::Stopped => Problem::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
        WatchError::Store(_) => Problem::internal(&error),
    }
}

/// The state of one watch's response stream.
struct Sending {
    caller: Caller,
    /// The initial snapshot, and the number of documents sent from it.
    snapshot: Option<(Snapshot, u64)>,
    watch: Watch,
    _watching: WatchPermit,
}

impl Sending {
    /// If the watch cannot continue, the stream ends. The client then reconnects with its cursor
    /// and gets the error.
    fn stream(
        caller: Caller,
        snapshot: Option<Snapshot>,
        watch: Watch,
        watching: WatchPermit,
    ) -> impl Stream<Item = Result<Bytes, !>> {
        // The first event carries only the cursor, so that a client that sees no change can
        // resume all the same.
        let first = match &snapshot {
            Some(_) => ": documents, then changes\n\n".to_owned(),
            None => format!(": watching\nid: {}\n\n", watch.cursor()),
        };
        let sending = Self {
            caller,
            snapshot: snapshot.map(|snapshot| (snapshot, 0)),
            watch,
            _watching: watching,
        };
        let rest = stream::unfold(sending, |mut sending| async move {
            let sent = sending.next().await?;
            Some((Ok(sent), sending))
        });
        stream::iter([Ok(Bytes::from(first))]).chain(rest)
    }

    async fn next(&mut self) -> Option<Bytes> {
        while let Some((snapshot, count)) = &mut self.snapshot {
            let Some(found) = snapshot.next_documents().ok()? else {
                let end = json!({ "op": SNAPSHOT_END, "documents": count });
                let id = self.watch.cursor();
                self.snapshot = None;
                let event = format!("event: {SNAPSHOT_END}\nid: {id}\ndata: {end}\n\n");
                return Some(event.into());
            };
            let mut text = Vec::new();
            for document in found
                .iter()
                .filter(|found| self.caller.sees(found.key.collection()))
            {
                *count += 1;
                push_event(&mut text, None, document, Effect::PUT);
            }
            if !text.is_empty() {
                return Some(text.into());
            }
            // A long run of non-matching documents must not starve other tasks.
            tokio::task::yield_now().await;
        }
        match timeout(KEEP_ALIVE, self.next_changes()).await {
            Ok(events) => events,
            // The cursor lets a client resume after the changes that did not concern it.
            Err(_) => Some(format!(":\nid: {}\n\n", self.watch.cursor()).into()),
        }
    }

    /// Waits for changes that the caller can see, so that other tenants' changes do not delay the keep-alive.
    async fn next_changes(&mut self) -> Option<Bytes> {
        loop {
            let mut seen = self.watch.next_ready().await.ok()?;
            seen.retain(|seen| self.caller.sees(seen.item.change.key.collection()));
            if !seen.is_empty() {
                return Some(events_of(&seen, self.watch.cursor()));
            }
            tokio::task::yield_now().await;
        }
    }
}

fn events_of(seen: &[Arc<Seen>], cursor: Cursor) -> Bytes {
    let texts = seen
        .iter()
        .map(|seen| seen.text(|item| event(item, cursor)));
    let texts: Vec<&Bytes> = texts.collect();
    if let [only] = texts.as_slice() {
        return Bytes::clone(only);
    }
    let bytes = texts.iter().map(|text| text.len()).sum();
    let mut all: Vec<u8> = Vec::with_capacity(bytes);
    for text in texts {
        all.extend_from_slice(text);
    }
    all.into()
}

fn event(item: &FeedItem, cursor: Cursor) -> Bytes {
    let id = Cursor {
        position: item.position,
        ..cursor
    };
    let mut text = Vec::with_capacity(HEAD_BYTES + item.change.weight());
    push_event(&mut text, Some(&id), &item.change, Effect::of(item));
    text.into()
}

/// Appends a server-sent event (HTML standard, section 9.2.6).
fn push_event(text: &mut Vec<u8>, id: Option<&Cursor>, change: &model::Change, effect: Effect) {
    if let Some(id) = id {
        // Writing to memory cannot fail.
        let _ = writeln!(text, "id: {id}");
    }
    let model::Change { key, entry } = change;
    let head = Change {
        collection: public_name(key.collection().as_str()).into(),
        key: key.name().into(),
        version: entry.revision.to_string(),
        op: effect.op.into(),
        reason: effect.reason.map(Into::into),
        value: None,
    };
    text.extend_from_slice(b"data: ");
    // Serializing strings to memory cannot fail.
    let _ = serde_json::to_writer(&mut *text, &head);
    if let Some(document) = &entry.value {
        // The document was validated as JSON when it was stored, so it is appended verbatim as the
        // last field.
        text.pop();
        text.extend_from_slice(VALUE);
        push_document(text, document);
        text.push(b'}');
    }
    text.extend_from_slice(b"\n\n");
}

/// Appends a document, starting a new `data:` line at each line break. The client joins the lines
/// again.
fn push_document(text: &mut Vec<u8>, document: &[u8]) {
    // Fast path: most documents have one line, and checking that is much cheaper than splitting.
    if !document.contains(&b'\n') && !document.contains(&b'\r') {
        text.extend_from_slice(document);
        return;
    }
    let lines = document.split(|byte| matches!(byte, b'\n' | b'\r'));
    for (at, line) in lines.enumerate() {
        if at > 0 {
            text.extend_from_slice(b"\ndata: ");
        }
        text.extend_from_slice(line);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_document_of_several_lines_is_one_event() {
        let mut text = b"data: ".to_vec();
        push_document(&mut text, b"{\n\"a\":\r\n1}");
        let text = String::from_utf8(text).unwrap();
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines, ["data: {", "data: \"a\":", "data: ", "data: 1}"]);
    }
}
