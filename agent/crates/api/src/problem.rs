//! Errors as problem details (RFC 9457).

use axum::Json;
use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use basic_agent_cluster::records::RecordError;
use basic_agent_types::access::public_name;
use basic_agent_types::problem::{MEDIA_TYPE, ProblemDetails, default_code};
use basic_os::causes::with_causes;
use basic_sync::model::Key;
use basic_sync::model::document::Revision;
use basic_sync::net::{ReadError, WriteError};
use basic_sync::protocol::WriteRefused;
use serde::Serialize;
use tokio::task::JoinError;

/// The suggested next step when this node refuses writes.
const ELSEWHERE: &str = "write on another node meanwhile; `basic-agent status` shows what is wrong";
/// The suggested next step when a write's outcome is unknown.
pub(super) const READ_AGAIN: &str =
    "read the document again before you repeat the write; `basic-agent status` shows what is wrong";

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

    /// Rewrites the next step, if there is one.
    pub(super) fn map_next(mut self, rewrite: impl FnOnce(&str) -> String) -> Self {
        self.0.next = self.0.next.as_deref().map(rewrite);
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
        let reason = with_causes(error);
        tracing::error!(%reason, "a request failed");
        Self::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "internal error; see the agent's log",
        )
    }
}

impl From<RecordError> for Problem {
    fn from(error: RecordError) -> Self {
        match error {
            RecordError::Key(error) => Self::bad_request(error.to_string()),
            RecordError::Write(error) => error.into(),
            RecordError::Read(_)
            | RecordError::Encode { .. }
            | RecordError::Unintelligible { .. } => Self::internal(&error),
        }
    }
}

impl From<WriteError> for Problem {
    fn from(error: WriteError) -> Self {
        let (status, next) = match &error {
            WriteError::HeldBack(_) | WriteError::DiskStuck(_) => {
                (StatusCode::SERVICE_UNAVAILABLE, Some(ELSEWHERE))
            }
            WriteError::Stopped | WriteError::Unknown => (StatusCode::SERVICE_UNAVAILABLE, None),
            // Not 503, which invites clients to retry a write that may have been applied.
            WriteError::Unanswered(_) => (StatusCode::GATEWAY_TIMEOUT, Some(READ_AGAIN)),
            WriteError::Refused(refused) => match refused {
                WriteRefused::Operation { reason, .. } => {
                    return WriteError::Refused((**reason).clone()).into();
                }
                WriteRefused::NotFound(key) => return not_found(key),
                WriteRefused::ConditionFailed { current, .. } => {
                    return condition_failed(*current);
                }
                WriteRefused::Empty
                | WriteRefused::TooManyOperations { .. }
                | WriteRefused::Unfit(_) => (StatusCode::BAD_REQUEST, None),
                WriteRefused::Conflict(_) => (StatusCode::CONFLICT, None),
                WriteRefused::DocumentTooLarge { .. }
                | WriteRefused::DocumentTooDeep(_)
                | WriteRefused::TooLarge { .. } => (StatusCode::PAYLOAD_TOO_LARGE, None),
                WriteRefused::TooManyWaiting | WriteRefused::Filling => {
                    (StatusCode::SERVICE_UNAVAILABLE, None)
                }
                WriteRefused::NotExported(_) => (StatusCode::CONFLICT, None),
                WriteRefused::DiskFull => (StatusCode::INSUFFICIENT_STORAGE, Some(ELSEWHERE)),
                // The full cause is in the log: the driver logs the first of consecutive failures.
                WriteRefused::Storage(_) => (StatusCode::INTERNAL_SERVER_ERROR, Some(READ_AGAIN)),
            },
        };
        let problem = Self::new(status, error.to_string());
        let problem = match error {
            WriteError::HeldBack(_) | WriteError::DiskStuck(_) => {
                problem.with_code("writes-refused")
            }
            WriteError::Unknown | WriteError::Unanswered(_) => problem.with_code("outcome-unknown"),
            WriteError::Refused(WriteRefused::Filling) => problem.with_code("bootstrapping"),
            _ => problem,
        };
        match next {
            Some(next) => problem.with_next(next),
            None => problem,
        }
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

pub(super) fn not_found(key: &Key) -> Problem {
    Problem::new(
        StatusCode::NOT_FOUND,
        format!(
            "there is no document \"{}\" in the collection \"{}\" on this node",
            key.name(),
            public_name(key.collection().as_str())
        ),
    )
}

pub(super) fn condition_failed(current: Option<Revision>) -> Problem {
    let detail = match current {
        Some(revision) => {
            format!("the document is at version {revision}; read it again and repeat the change")
        }
        None => "there is no such document on this node".to_owned(),
    };
    Problem::new(StatusCode::PRECONDITION_FAILED, detail)
}
