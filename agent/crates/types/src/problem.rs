//! Errors as problem details (RFC 9457).

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The media type of every error.
pub const MEDIA_TYPE: &str = "application/problem+json";

/// The body of every error response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ProblemDetails {
    /// Always `about:blank`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The reason phrase of the status.
    pub title: String,
    /// The HTTP status.
    pub status: u16,
    /// A stable name for programs, such as `not-found`.
    pub code: String,
    /// What went wrong. The wording may change.
    pub detail: String,
    /// What to do now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// The index of the batch operation that was rejected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operation: Option<usize>,
}

/// The code of an error that has no more specific one.
pub fn default_code(status: u16) -> &'static str {
    match status {
        401 => "unauthorized",
        403 => "forbidden",
        404 => "not-found",
        405 => "method-not-allowed",
        408 => "request-timeout",
        409 => "conflict",
        410 => "gone",
        412 => "precondition-failed",
        413 => "too-large",
        415 => "unsupported-media-type",
        421 => "misdirected-request",
        422 => "unprocessable",
        429 => "too-many-requests",
        502 => "bad-gateway",
        503 => "unavailable",
        504 => "timeout",
        507 => "insufficient-storage",
        500.. => "internal",
        _ => "bad-request",
    }
}
