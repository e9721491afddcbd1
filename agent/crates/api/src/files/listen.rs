//! Reads a shared file: at once, by long poll or as an event stream.

use std::time::Duration;

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use basic_agent_release::files::{FileError, Files, Follower, Released};
use basic_agent_types::files::{FileEvent, FileFormat, FileId, ListenerKind, MASK};
use futures_util::stream;
use serde::Deserialize;
use utoipa::IntoParams;

use super::etag;
use super::request::{File, FilePath, require_write, tags};
use crate::caller::Caller;
use crate::extract::Params;
use crate::limits::{WatchSlot, close_after};
use crate::problem::Problem;

const WAIT_MAX: Duration = Duration::from_secs(300);
/// Shorter than the idle timeout after which clients reconnect.
const KEEP_ALIVE: Duration = Duration::from_secs(10);
/// Characters of a listener's name that are kept.
const NAME_MAX: usize = 100;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct ReadQuery {
    /// By default the version released to this node.
    version: Option<String>,
    /// Return a secret file unmasked. Needs the role that may change it.
    reveal: Option<bool>,
    /// Wait this long, such as `30s`, for a version other than that in `If-None-Match`.
    wait: Option<String>,
    /// The name to list among the listeners while waiting.
    listener: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct WatchQuery {
    /// The name to list among the listeners.
    listener: Option<String>,
}

/// Returns a file byte for byte, with its version as the `ETag`.
#[utoipa::path(get, path = "/v1/config/{namespace}/{name}", params(FilePath, ReadQuery),
    responses((status = 200, content(("text/plain"), ("application/json"), ("application/yaml"), ("application/toml"))), (status = 304)))]
pub(super) async fn read(
    State(files): State<Files>,
    File(id): File,
    caller: Caller,
    Params(query): Params<ReadQuery>,
    slot: WatchSlot,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let known = tags(&headers, header::IF_NONE_MATCH);
    if let Some(wait) = &query.wait {
        let wait = humantime::parse_duration(wait)
            .ok()
            .filter(|wait| *wait <= WAIT_MAX);
        let wait = wait.ok_or_else(|| {
            Problem::bad_request("wait must be a duration of at most 5m, such as 30s")
        })?;
        let _permit = slot.acquire()?;
        let mut follower = listen(&files, id.clone(), query.listener);
        let changed = async {
            while follower
                .next()
                .await
                .map_or(known.is_empty(), |file| known.contains(&file.version))
            {
                follower.acknowledge();
            }
        };
        // On a timeout the response is that of a plain conditional request.
        let _ = tokio::time::timeout(wait, changed).await;
    }
    let respond = || {
        let file = match &query.version {
            Some(version) => files.version(&id, version)?,
            None => files
                .released(&id)?
                .ok_or_else(|| FileError::NotFound(id.clone()))?,
        };
        let body = if known.contains(&file.version) {
            StatusCode::NOT_MODIFIED.into_response()
        } else if file.secret && query.reveal != Some(true) {
            ([("basic-masked", "true")], MASK).into_response()
        } else {
            if file.secret {
                require_write(&caller, &id)?;
            }
            (
                [(header::CONTENT_TYPE, media_type(&file))],
                file.content.clone(),
            )
                .into_response()
        };
        let headers = [
            (header::CACHE_CONTROL, "no-store"),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        ];
        Ok::<_, Problem>((etag(&file.version), headers, body))
    };
    let response = respond().into_response();
    Ok(if query.wait.is_some() {
        close_after(response)
    } else {
        response
    })
}

/// Streams the version released to this node, beginning with the present one. A slow client skips versions.
#[utoipa::path(get, path = "/v1/config/{namespace}/{name}/watch", params(FilePath, WatchQuery),
    responses((status = 200, content_type = "text/event-stream")))]
pub(super) async fn watch(
    State(files): State<Files>,
    File(id): File,
    Params(query): Params<WatchQuery>,
    slot: WatchSlot,
) -> Result<Response, Problem> {
    // An unreadable file must not look like a deleted one.
    files.released(&id)?;
    let state = (slot.acquire()?, listen(&files, id, query.listener));
    let events = stream::unfold(state, |(permit, mut follower)| async {
        let file = follower.next().await;
        follower.acknowledge();
        let event = FileEvent {
            version: file.as_ref().map(|file| file.version.clone()),
            content: file
                .filter(|file| !file.secret)
                .and_then(|file| String::from_utf8(file.content.to_vec()).ok()),
        };
        Some((
            Event::default().event("version").json_data(event),
            (permit, follower),
        ))
    });
    Ok(close_after(
        Sse::new(events)
            .keep_alive(KeepAlive::new().interval(KEEP_ALIVE))
            .into_response(),
    ))
}

fn listen(files: &Files, id: FileId, name: Option<String>) -> Follower {
    let name = name.map_or_else(
        || "unnamed".to_owned(),
        |name| name.chars().take(NAME_MAX).collect(),
    );
    files.listen(id, &name, ListenerKind::Http)
}

fn media_type(file: &Released) -> &'static str {
    match file.format {
        FileFormat::Json => "application/json",
        FileFormat::Yaml => "application/yaml",
        FileFormat::Toml => "application/toml",
        _ if str::from_utf8(&file.content).is_ok() => "text/plain; charset=utf-8",
        _ => "text/plain",
    }
}
