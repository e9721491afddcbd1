//! API client errors.

use std::fmt;
use std::io;
use std::time::Duration;

use http::StatusCode;

use basic_agent_config::{HttpUrl, Printable};
use basic_agent_types::problem::ProblemDetails;

use super::sse::EventError;

/// Why a request gave no usable response.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The connection failed, so nothing was changed.
    #[error(
        "no agent responds at {url}: {}. Is it running? Start it with `sudo systemctl start basic-agent` if it is a service, or else with `basic-agent run`. If it has another address, give that with --api", plain_cause(.cause)
    )]
    Unreachable {
        /// The agent's expected address.
        url: HttpUrl,
        /// The IO error.
        cause: io::Error,
    },
    /// The server accepted the connection but did not respond. The request may still have been
    /// applied.
    #[error(
        "the agent at {url} did not respond within {}{}; it may be stopped or overloaded", humantime::format_duration(*.waited), doubt(*.changes)
    )]
    Silent {
        /// The agent.
        url: HttpUrl,
        /// The timeout that expired.
        waited: Duration,
        /// Whether the request would change something.
        changes: bool,
    },
    /// The server returned an error response that is not an agent's.
    #[error(
        "the server at {url} is not an agent API: it returned {status}. Set the address with --api; `basic-agent doctor` shows which processes hold the configured ports"
    )]
    NoAgent {
        /// The agent's expected address.
        url: HttpUrl,
        /// The status received.
        status: StatusCode,
    },
    /// The server responded, but not with HTTP.
    #[error(
        "the server at {url} does not speak HTTP, so it is not an agent API. Set the address with --api; `basic-agent doctor` shows which processes hold the configured ports"
    )]
    NoHttp {
        /// The agent's expected address.
        url: HttpUrl,
        /// The parse error.
        source: hyper::Error,
    },
    /// The connection closed before the response was complete. The request may still have been
    /// applied.
    #[error(
        "the response from {url} was interrupted; if it is an agent, the request may or may not have been applied"
    )]
    Broken {
        /// The agent.
        url: HttpUrl,
        /// What went wrong.
        source: hyper::Error,
    },
    /// The request cannot be written as HTTP; nothing was sent.
    #[error("the request cannot be sent")]
    Request(#[source] http::Error),
    /// The response exceeds the size limit.
    #[error("the response is larger than {} MiB; narrow the request with --prefix or --limit", .max >> 20)]
    AnswerTooLarge {
        /// The limit in bytes.
        max: usize,
    },
    /// The response body cannot be parsed.
    #[error("unexpected response for an agent of this version; is something else listening there?")]
    Unintelligible(#[source] serde_json::Error),
    /// The response lacks a required field.
    #[error("the response has no field \"{field}\"; is the agent a different version?")]
    Incomplete {
        /// The field.
        field: &'static str,
    },
    /// The agent rejected the request.
    #[error("{refusal}")]
    Refused {
        /// The error response.
        refusal: Refusal,
    },
    /// The event stream is malformed.
    #[error("the agent's change stream cannot be read")]
    Events(#[from] EventError),
    /// The TLS handshake failed; nothing was sent.
    #[error(
        "the TLS handshake with {url} failed; check the address, and --ca-file for a private CA"
    )]
    Tls {
        /// The agent.
        url: HttpUrl,
        /// What went wrong.
        source: Box<rustls::Error>,
    },
}

/// An error response: problem+json (RFC 9457), or only a status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    status: StatusCode,
    problem: Box<ProblemDetails>,
}

impl ClientError {
    /// Whether no agent appears to be running at the address.
    pub fn is_unreachable(&self) -> bool {
        match self {
            Self::Unreachable { .. }
            | Self::Silent { .. }
            | Self::NoAgent { .. }
            | Self::Tls { .. }
            | Self::NoHttp { .. } => true,
            Self::Request(_)
            | Self::Broken { .. }
            | Self::AnswerTooLarge { .. }
            | Self::Unintelligible(_)
            | Self::Incomplete { .. }
            | Self::Refused { .. }
            | Self::Events(_) => false,
        }
    }

    /// Whether the agent rejected the request as invalid, which indicates a usage error.
    pub fn is_wrong_usage(&self) -> bool {
        matches!(self, Self::Refused { refusal } if refusal.status == StatusCode::BAD_REQUEST)
    }

    /// Whether the error is transient, so that the same request may succeed later.
    pub fn is_passing(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::Silent { .. } | Self::Broken { .. } => true,
            Self::Refused { refusal } => {
                refusal.status.is_server_error() || refusal.status == StatusCode::TOO_MANY_REQUESTS
            }
            Self::Request(_)
            | Self::NoAgent { .. }
            | Self::Tls { .. }
            | Self::NoHttp { .. }
            | Self::AnswerTooLarge { .. }
            | Self::Unintelligible(_)
            | Self::Incomplete { .. }
            | Self::Events(_) => false,
        }
    }
}

impl Refusal {
    /// Parses an error response. A body that is not problem+json is ignored.
    pub(crate) fn new(status: StatusCode, body: &[u8]) -> Self {
        Self {
            status,
            problem: serde_json::from_slice(body).unwrap_or_default(),
        }
    }

    /// Whether the response lacks the details that an agent always includes.
    pub(crate) fn is_silent(&self) -> bool {
        self.problem.detail.is_empty()
            && self.problem.title.is_empty()
            && self.problem.next.is_none()
    }

    /// The status of the response.
    pub fn status(&self) -> StatusCode {
        self.status
    }

    /// The stable error code; empty if the response has none.
    pub fn code(&self) -> &str {
        &self.problem.code
    }

    /// The suggested next step: the agent's own, or else one based on the status.
    pub fn next_step(&self) -> Option<String> {
        if let Some(next) = &self.problem.next {
            return Some(Printable::plain(next).to_string());
        }
        let step = match self.status.as_u16() {
            401 | 403 => "ask an administrator of the cluster for a token that allows it",
            412 => "read the document again, and base the write on its current version",
            410 => {
                "restart the watch with --from snapshot, and discard documents that are not in the snapshot"
            }
            413 => "split the document into several",
            429 | 503 => "try again in a moment; `basic-agent status` shows why",
            500..=599 => "see `basic-agent status` and the agent's log",
            _ => return None,
        };
        Some(step.to_owned())
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let texts = [&self.problem.detail, &self.problem.title];
        match texts.into_iter().find(|text| !text.is_empty()) {
            Some(text) => write!(f, "{}", Printable::plain(text)),
            None => write!(f, "the agent returned {}", self.status),
        }
    }
}

fn doubt(changes: bool) -> &'static str {
    if changes {
        ", so the request may or may not have been applied"
    } else {
        ""
    }
}

/// Gives "connection refused" rather than "Connection refused (os error 111)". Other errors, such
/// as those of name resolution, keep their message.
fn plain_cause(cause: &io::Error) -> String {
    let is_plain = cause.raw_os_error().is_some() || cause.get_ref().is_none();
    if is_plain {
        cause.kind().to_string()
    } else {
        cause.to_string()
    }
}
