//! Errors as problem details (RFC 9457).

use axum::Json;
use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use basic_agent_api_types::problem::{MEDIA_TYPE, ProblemDetails, default_code};
use basic_agent_control::records::RecordError;
use basic_sync::net::{ReadError, WriteError};
use serde::Serialize;
use tokio::task::JoinError;

use super::data;

/// The result of a handler that returns JSON.
pub(super) type Reply<T> = Result<Json<T>, Problem>;

/// An error response.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Problem(Box<ProblemDetails>);

impl Problem {
    /// A problem with the default code of its status.
    pub(super) fn new(status: StatusCode, detail: impl Into<String>) -> Self {
        Self(Box::new(ProblemDetails {
            kind: "about:blank".into(),
            title: status.canonical_reason().unwrap_or("Error").into(),
            status: status.as_u16(),
            code: default_code(status.as_u16()).into(),
            detail: detail.into(),
            next: None,
            operation: None,
        }))
    }

    /// A 409 with a specific code.
    pub(super) fn conflict(code: &str, detail: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, detail).with_code(code)
    }

    /// Sets a specific code. A released code never changes.
    pub(super) fn with_code(mut self, code: impl ToString) -> Self {
        self.0.code = code.to_string();
        self
    }

    /// Sets the next step.
    pub(super) fn with_next(mut self, next: impl Into<String>) -> Self {
        self.0.next = Some(next.into());
        self
    }

    /// Names the batch operation that failed.
    pub(super) fn of_operation(mut self, index: usize, name: &str) -> Self {
        self.0.detail = format!("operations[{index}] ({name}): {}", self.0.detail);
        self.0.operation = Some(index);
        self
    }

    /// The request itself is wrong.
    pub(super) fn bad_request(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, detail)
    }

    /// Something failed that is not the client's fault. The reason goes to the log.
    pub(super) fn internal(error: &dyn std::error::Error) -> Self {
        let mut reason = error.to_string();
        let mut source = error.source();
        while let Some(cause) = source {
            reason = format!("{reason}: {cause}");
            source = cause.source();
        }
        tracing::error!(%reason, "a request failed");
        Self::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "internal error; see the agent's log",
        )
    }
}

impl From<RecordError> for Problem {
    fn from(error: RecordError) -> Self {
        data::record_failed(error)
    }
}

impl From<WriteError> for Problem {
    fn from(error: WriteError) -> Self {
        data::write_failed(error)
    }
}

impl From<ReadError> for Problem {
    fn from(error: ReadError) -> Self {
        Self::internal(&error)
    }
}

impl From<JoinError> for Problem {
    fn from(error: JoinError) -> Self {
        Self::internal(&error)
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let code = StatusCode::from_u16(self.0.status).expect("taken from a StatusCode");
        let mut response = (code, Json(self)).into_response();
        let kind = HeaderValue::from_static(MEDIA_TYPE);
        response.headers_mut().insert(header::CONTENT_TYPE, kind);
        if code == StatusCode::UNAUTHORIZED {
            let challenge = HeaderValue::from_static("Bearer realm=\"basic-agent\"");
            response
                .headers_mut()
                .insert(header::WWW_AUTHENTICATE, challenge);
        }
        if matches!(
            code,
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS
        ) {
            response
                .headers_mut()
                .insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }
}

/// The response for paths that do not exist.
pub(super) async fn no_such_path(request: Request) -> Problem {
    let path: String = request.uri().path().chars().take(200).collect();
    Problem::new(
        StatusCode::NOT_FOUND,
        format!(
            "no route for {path}; the API is at /v1/status, /v1/members, /v1/data and /v1/watch"
        ),
    )
    .with_code("no-route")
}

/// The response for methods that a path does not have.
pub(super) async fn no_such_method(request: Request) -> Problem {
    let path: String = request.uri().path().chars().take(200).collect();
    Problem::new(
        StatusCode::METHOD_NOT_ALLOWED,
        format!("{path} does not support {}", request.method()),
    )
}
