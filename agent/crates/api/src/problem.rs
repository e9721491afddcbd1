//! Errors as problem details (RFC 9457).

use axum::Json;
use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;

/// An error as a client sees it.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Problem {
    #[serde(rename = "type")]
    kind: &'static str,
    title: &'static str,
    status: u16,
    detail: String,
    /// What to do now, where the status does not say it.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
    /// Which of several operations is refused, counted from 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    operation: Option<usize>,
    /// A stable name for programs.
    #[serde(rename = "code", skip_serializing_if = "Option::is_none")]
    name: Option<Box<str>>,
    #[serde(skip)]
    code: StatusCode,
}

impl Problem {
    /// With this status, and a `detail` that says what to do about it.
    pub(super) fn new(code: StatusCode, detail: impl Into<String>) -> Self {
        let title = code.canonical_reason().unwrap_or("Error");
        Self {
            kind: "about:blank",
            title,
            status: code.as_u16(),
            detail: detail.into(),
            next: None,
            operation: None,
            name: None,
            code,
        }
    }

    pub(super) fn with_code(self, code: impl ToString) -> Self {
        Self {
            name: Some(code.to_string().into()),
            ..self
        }
    }

    /// The same with what to do now.
    pub(super) fn with_next(self, next: impl Into<String>) -> Self {
        Self {
            next: Some(next.into()),
            ..self
        }
    }

    /// The same, about one operation of several: `name` begins the detail.
    pub(super) fn of_operation(self, index: usize, name: &str) -> Self {
        Self {
            detail: format!("operations[{index}] ({name}): {}", self.detail),
            operation: Some(index),
            ..self
        }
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

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let code = self.code;
        let mut response = (code, Json(self)).into_response();
        let kind = HeaderValue::from_static("application/problem+json");
        response.headers_mut().insert(header::CONTENT_TYPE, kind);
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

/// Answers for paths that do not exist.
pub(super) async fn no_such_path(request: Request) -> Problem {
    let path: String = request.uri().path().chars().take(200).collect();
    Problem::new(
        StatusCode::NOT_FOUND,
        format!(
            "no route for {path}; the API is at /v1/status, /v1/members, /v1/data and /v1/watch"
        ),
    )
}

/// Answers for methods that a path does not have.
pub(super) async fn no_such_method(request: Request) -> Problem {
    let path: String = request.uri().path().chars().take(200).collect();
    Problem::new(
        StatusCode::METHOD_NOT_ALLOWED,
        format!("{path} does not support {}", request.method()),
    )
}
