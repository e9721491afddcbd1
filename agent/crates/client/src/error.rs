//! API client errors.

use std::fmt;
use std::io;
use std::time::Duration;

use http::StatusCode;

use basic_agent_api_types::problem::ProblemDetails;
use basic_agent_config::{HttpUrl, Printable};

use super::sse::EventError;

/// Why there is no response to use.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// Nothing could be connected to, so nothing was changed.
    #[error(
        "no agent responds at {url}: {}. Is it running? Start it with `basic-agent run`, or set its address with --api", plain_cause(.cause)
    )]
    Unreachable {
        /// Where an agent should be.
        url: HttpUrl,
        /// What the operating system says.
        cause: io::Error,
    },
    /// Something accepted the connection and said nothing. What was asked for may have been done all the same.
    #[error(
        "the agent at {url} did not respond within {}{}; it may be stopped or overloaded", humantime::format_duration(*.waited), doubt(*.changes)
    )]
    Silent {
        /// The agent.
        url: HttpUrl,
        /// How long was waited.
        waited: Duration,
        /// Whether something was to be changed.
        changes: bool,
    },
    /// Something refused, and not in the way of an agent.
    #[error(
        "the server at {url} is not an agent API: it returned {status}. Set the address with --api; `basic-agent doctor` shows which processes hold the configured ports"
    )]
    NoAgent {
        /// Where an agent should be.
        url: HttpUrl,
        /// What came instead.
        status: StatusCode,
    },
    /// Something answered, and not by HTTP.
    #[error(
        "the server at {url} does not speak HTTP, so it is not an agent API. Set the address with --api; `basic-agent doctor` shows which processes hold the configured ports"
    )]
    NoHttp {
        /// Where an agent should be.
        url: HttpUrl,
        /// What cannot be read.
        source: hyper::Error,
    },
    /// The connection ended before the response did. What was asked for may have been done all the same.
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
    /// More than any response of ours.
    #[error("the response is larger than {} MiB; narrow the request with --prefix or --limit", .max >> 20)]
    AnswerTooLarge {
        /// The limit in bytes.
        max: usize,
    },
    /// Not what the API answers.
    #[error("unexpected response for an agent of this version; is something else listening there?")]
    Unintelligible(#[source] serde_json::Error),
    /// A response without what is needed to go on.
    #[error("the response has no field \"{field}\"; is the agent a different version?")]
    Incomplete {
        /// The field.
        field: &'static str,
    },
    /// The agent said no.
    #[error("{refusal}")]
    Refused {
        /// What it said.
        refusal: Refusal,
    },
    /// Not a stream of events.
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

/// A refusal, told as problem+json (RFC 9457) or by its status alone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    status: StatusCode,
    problem: Box<ProblemDetails>,
}

impl ClientError {
    /// Whether no agent is there, as far as can be told.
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

    /// Whether the command was wrong: the agent understood it, and it makes no sense.
    pub fn is_wrong_usage(&self) -> bool {
        matches!(self, Self::Refused { refusal } if refusal.status == StatusCode::BAD_REQUEST)
    }

    /// Whether asking again later, unchanged, may go better.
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
    /// A refusal with the body that came with it, whatever that is.
    pub(crate) fn new(status: StatusCode, body: &[u8]) -> Self {
        Self {
            status,
            problem: serde_json::from_slice(body).unwrap_or_default(),
        }
    }

    /// Whether it says nothing of itself, as every refusal of an agent does.
    pub(crate) fn is_silent(&self) -> bool {
        self.problem.detail.is_empty()
            && self.problem.title.is_empty()
            && self.problem.next.is_none()
    }

    /// The status of the response.
    pub fn status(&self) -> StatusCode {
        self.status
    }

    /// The stable error code; empty if the agent is too old to send one.
    pub fn code(&self) -> &str {
        &self.problem.code
    }

    /// What to do about it: the agent's own words, else what the status suggests.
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

/// "connection refused" rather than "Connection refused (os error 111)"; errors that are not the system's own, such as
/// those of name resolution, say what they say.
fn plain_cause(cause: &io::Error) -> String {
    let is_plain = cause.raw_os_error().is_some() || cause.get_ref().is_none();
    if is_plain {
        cause.kind().to_string()
    } else {
        cause.to_string()
    }
}
