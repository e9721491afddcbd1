//! Extractors that report invalid input as a [`Problem`], and the conversions that several routes share.

use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::{FromRequest, FromRequestParts, Path, Query, Request};
use axum::http::StatusCode;
use axum::http::request::Parts;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use tokio::time::timeout;

use super::problem::Problem;

/// How long a body may take to arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// The default and maximum page size of a list.
const PAGE_DEFAULT: usize = 100;
pub(super) const PAGE_MAX: usize = 1000;
/// The default and maximum time that a request waits for other nodes: for its session's
/// dependencies, and for peers to acknowledge a write.
pub(super) const WAIT_DEFAULT: Duration = Duration::from_secs(5);
const WAIT_MAX: Duration = Duration::from_secs(60);

/// A JSON body of at most `MAX` bytes. An empty body reads as `{}`.
pub(super) struct JsonBody<T, const MAX: usize = 16_384>(pub(super) T);

/// The parts of the path, decoded.
pub(super) struct Named<T>(pub(super) T);

/// The query parameters. Unknown ones are rejected, because a misspelt one would otherwise be
/// silently ignored.
pub(super) struct Params<T>(pub(super) T);

impl<S: Send + Sync, T: DeserializeOwned + Send> FromRequestParts<S> for Named<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        match Path::from_request_parts(parts, state).await {
            Ok(Path(named)) => Ok(Self(named)),
            Err(rejection) => Err(Problem::bad_request(rejection.body_text())),
        }
    }
}

impl<S: Send + Sync, T: DeserializeOwned> FromRequestParts<S> for Params<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        match Query::from_request_parts(parts, state).await {
            Ok(Query(params)) => Ok(Self(params)),
            Err(rejection) => Err(Problem::bad_request(rejection.body_text())),
        }
    }
}

impl<S: Send + Sync, T: DeserializeOwned, const MAX: usize> FromRequest<S> for JsonBody<T, MAX> {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &S) -> Result<Self, Problem> {
        let bytes = collect(request.into_body(), MAX).await?;
        decode(if bytes.is_empty() { b"{}" } else { &bytes }).map(Self)
    }
}

/// Reads a whole body of at most `most` bytes.
pub(super) async fn collect(body: Body, most: usize) -> Result<Bytes, Problem> {
    let collecting = Limited::new(body, most).collect();
    let collected = timeout(BODY_TIMEOUT, collecting)
        .await
        .map_err(|_| Problem::new(StatusCode::REQUEST_TIMEOUT, "timed out receiving the body"))?;
    match collected {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => Err(Problem::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            format!(
                "the body exceeds the limit of {most} bytes; split it, or store a reference to the large content"
            ),
        )),
        Err(_) => Err(Problem::bad_request(
            "the body ended before it was complete",
        )),
    }
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Problem> {
    serde_json::from_slice(bytes)
        .map_err(|error| Problem::bad_request(format!("invalid request body: {error}")))
}

/// Parses the `limit` query parameter.
pub(super) fn page_limit(text: Option<&str>) -> Result<usize, Problem> {
    let Some(text) = text else {
        return Ok(PAGE_DEFAULT);
    };
    let limit = text.parse().ok();
    let limit = limit.filter(|limit| (1..=PAGE_MAX).contains(limit));
    limit
        .ok_or_else(|| Problem::bad_request(format!("limit must be a number from 1 to {PAGE_MAX}")))
}

/// Parses the `timeout` query parameter.
pub(super) fn wait_limit(text: Option<&str>) -> Result<Duration, Problem> {
    let Some(text) = text else {
        return Ok(WAIT_DEFAULT);
    };
    let limit = basic_agent_config::durations::parse_duration(text).ok();
    limit
        .filter(|limit| *limit <= WAIT_MAX)
        .ok_or_else(|| Problem::bad_request("timeout must be a duration up to 60s, such as 500ms"))
}

/// Wraps a stored document so that it can be embedded in JSON verbatim.
pub(super) fn raw(document: &[u8]) -> Option<Box<RawValue>> {
    // Checked to be JSON before it was stored.
    RawValue::from_string(String::from_utf8(document.to_vec()).ok()?).ok()
}
