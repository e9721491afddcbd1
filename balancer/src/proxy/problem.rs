//! Error responses for when there is no upstream response to forward.
//!
//! Each is problem+json (RFC 9457) with a `detail` that says what the client can do. For a 5xx
//! status a browser gets a page instead, which names no node. They never replace an app's response,
//! whatever its status.

use std::time::Duration;

use http::StatusCode;
use serde_json::json;

use super::headers;
use super::timeouts::Interrupt;
use super::trace::RequestId;
use crate::balancer::FailureKind;
use crate::endpoint::EndpointId;
use crate::error_page::ErrorPage;
use crate::http1::{BodyRefusal, HeadRefusal};
use crate::metrics::{ProxyMetrics, RefusalReason};
use crate::retry::Refused;

/// The `Retry-After` value for failures that a retry may fix.
const RETRY_AFTER_SECONDS: u16 = 1;
/// The same during maintenance.
const MAINTENANCE_RETRY_AFTER_SECONDS: u16 = 60;

/// The `code` of a response during maintenance.
const MAINTENANCE: &str = "maintenance";

/// gRPC status codes (see its `statuscodes.md`).
const DEADLINE_EXCEEDED: u8 = 4;
const INTERNAL: u8 = 13;
const UNAVAILABLE: u8 = 14;

/// Why a request got no response from an endpoint.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// The request has already passed this proxy.
    #[error("proxy loop detected: an endpoint's address leads back to this proxy")]
    Loop,
    /// An operator has turned the maintenance mode on.
    #[error("the service is down for maintenance; try again later")]
    Maintenance,
    /// No endpoint is available.
    #[error("no server is available: none is known, or all are out of rotation; try again shortly")]
    NoEndpoint,
    /// A write was not sent: the gate refused it, or its writer is unreachable.
    #[error("{0}")]
    NoWriter(String),
    /// A write was sent, and may or may not take effect.
    #[error("{0}")]
    Unacknowledged(String),
    /// The in-flight limit is reached, for the proxy or for every endpoint.
    #[error("all servers are busy: the limit of concurrent requests is reached; try again shortly")]
    Overload,
    /// The budget of memory or descriptors is used up.
    #[error("the proxy has no memory or connections left for this request; try again shortly")]
    Exhausted,
    /// The file with the buffered body cannot be read.
    #[error("the buffered request body cannot be read; send it again")]
    BodyLost,
    /// The client half-closed its connection while the request was queued. Usually it is gone, and
    /// reads no response.
    #[error("the connection was half closed while all servers were busy; try again shortly")]
    HalfClosed,
    /// The client's body stalled or arrived too slowly.
    #[error("the request body stalled or arrived too slowly for {0:?}; send it again")]
    BodyStalled(Duration),
    /// The client's body is malformed.
    #[error("{0}")]
    BodyRefused(#[from] BodyRefusal),
    /// The client disconnected, so no response can be sent.
    #[error("the client disconnected")]
    ClientLeft,
    /// The proxy stopped before there was a response. The connection is aborted.
    #[error("the proxy stopped")]
    Stopped,
    /// The client's own timeout expired.
    #[error("no response arrived before the client's deadline")]
    Deadline,
    /// The last attempt failed.
    #[error("{}", unanswered_detail(.0))]
    Unanswered(Unanswered),
}

impl Failure {
    /// Counts a request that fails this way.
    pub(super) fn count(&self, metrics: &ProxyMetrics) {
        match self {
            Failure::Stopped | Failure::ClientLeft | Failure::HalfClosed | Failure::Maintenance => {
            }
            Failure::Loop => metrics.loops.add_one(),
            Failure::NoEndpoint | Failure::NoWriter(_) => metrics.no_endpoint.add_one(),
            Failure::Overload | Failure::Exhausted => metrics.shed.add_one(),
            Failure::Unanswered(_)
            | Failure::Unacknowledged(_)
            | Failure::Deadline
            | Failure::BodyLost => {
                metrics.failed.add_one();
            }
            Failure::BodyStalled(_) => metrics.refused.add_one(RefusalReason::BodyTimeout),
            Failure::BodyRefused(_) => metrics.refused.add_one(RefusalReason::Body),
        }
    }
}

/// For waits that are limited only by the client's deadline.
impl From<Interrupt> for Failure {
    fn from(interrupt: Interrupt) -> Self {
        match interrupt {
            Interrupt::Overdue => Self::Deadline,
            Interrupt::Lifecycle => Self::Stopped,
        }
    }
}

/// The last failed attempt of a request.
#[derive(Debug)]
pub(super) struct Unanswered {
    pub(super) endpoint: EndpointId,
    pub(super) kind: FailureKind,
    pub(super) error: String,
    /// Why it was not retried; `None` if a retry was allowed but no endpoint was left.
    pub(super) refused: Option<Refused>,
}

fn unanswered_detail(unanswered: &Unanswered) -> String {
    let Unanswered {
        endpoint,
        kind,
        error,
        refused,
    } = unanswered;
    let what = match kind {
        FailureKind::Connect | FailureKind::NoRoom => {
            format!("cannot connect to any server; the last one tried was {endpoint}")
        }
        FailureKind::Reset => format!("{endpoint} sent no response"),
        FailureKind::Timeout => format!("{endpoint} did not respond in time"),
        FailureKind::Malformed => {
            format!("{endpoint} sent a response that is not HTTP/1.1")
        }
        FailureKind::CutShort => format!("{endpoint} sent an incomplete response"),
    };
    let advice = match (kind, refused) {
        (FailureKind::Connect | FailureKind::NoRoom, _) => {
            "Nothing was sent, so it is safe to try again."
        }
        (_, Some(Refused::NotIdempotent)) => {
            "The request may have been processed and was not retried. Repeat it only if that is \
             safe."
        }
        (_, Some(Refused::BodyNotBuffered)) => {
            "The request body was too large to buffer, so the request was not retried. It is safe to repeat."
        }
        (_, Some(Refused::OverBudget)) => {
            "Too many requests are failing, so this one was not retried. Try again shortly."
        }
        (_, Some(Refused::AttemptsExhausted) | None) => "No retries were left. Try again shortly.",
    };
    format!("{what} ({error}). {advice}")
}

/// The properties of a request that affect its error response.
pub(super) struct RequestInfo<'a> {
    /// The client speaks HTTP/1.0.
    pub(super) is_http10: bool,
    /// Whether it is a HEAD request.
    pub(super) is_head: bool,
    /// Whether it is a gRPC call.
    pub(super) is_call: bool,
    /// Whether the connection closes after the response.
    pub(super) closes: bool,
    pub(super) request_id: Option<&'a RequestId>,
    /// The error page, if the client is a browser.
    pub(super) page: Option<&'a ErrorPage>,
}

/// An error response that the proxy generates.
#[derive(Debug)]
pub(super) struct Problem {
    status: StatusCode,
    detail: String,
    retry: bool,
    /// For a write, whether it may have taken effect.
    code: Option<&'static str>,
}

impl Problem {
    /// The head of a request took longer than `allowed`.
    pub(super) fn head_timeout(allowed: Duration) -> Self {
        let detail = format!("the request head did not arrive within {allowed:?}");
        Self {
            status: StatusCode::REQUEST_TIMEOUT,
            detail,
            retry: false,
            code: None,
        }
    }

    pub(super) fn status(&self) -> u16 {
        self.status.as_u16()
    }

    /// Writes the complete response to `out`.
    pub(super) fn write(&self, out: &mut Vec<u8>, to: &RequestInfo<'_>) {
        if to.is_call {
            return self.write_to_call(out, to);
        }
        let reason = self.status.canonical_reason().unwrap_or_default();
        headers::write_status(out, to.is_http10, self.status.as_u16(), reason);
        let body = if let Some(page) = to.page.filter(|_| self.status.is_server_error()) {
            out.extend_from_slice(b"Content-Type: text/html; charset=utf-8\r\n");
            out.extend_from_slice(b"Cache-Control: no-store\r\n");
            self.html(page, to)
        } else {
            out.extend_from_slice(b"Content-Type: application/problem+json\r\n");
            self.body()
        };
        headers::write_length(out, body.len() as u64);
        if self.retry {
            let seconds = match self.code {
                Some(MAINTENANCE) => MAINTENANCE_RETRY_AFTER_SECONDS,
                _ => RETRY_AFTER_SECONDS,
            };
            let line = format!("Retry-After: {seconds}\r\n");
            out.extend_from_slice(line.as_bytes());
        }
        write_id(out, to);
        headers::write_connection(out, to.is_http10, to.closes);
        out.extend_from_slice(b"\r\n");
        if !to.is_head {
            out.extend_from_slice(body.as_bytes());
        }
    }

    /// Writes the response to a gRPC call: a head with a gRPC status, and no body.
    fn write_to_call(&self, out: &mut Vec<u8>, to: &RequestInfo<'_>) {
        let status = match self.status {
            StatusCode::GATEWAY_TIMEOUT => DEADLINE_EXCEEDED,
            StatusCode::BAD_GATEWAY | StatusCode::SERVICE_UNAVAILABLE => UNAVAILABLE,
            _ => INTERNAL,
        };
        headers::write_status(out, to.is_http10, 200, "OK");
        let lines = format!("Content-Type: application/grpc\r\ngrpc-status: {status}\r\n");
        out.extend_from_slice(lines.as_bytes());
        out.extend_from_slice(b"grpc-message: ");
        for byte in self.detail.bytes() {
            match byte {
                b'%' | ..0x20 | 0x7f.. => out.extend_from_slice(format!("%{byte:02X}").as_bytes()),
                _ => out.push(byte),
            }
        }
        out.extend_from_slice(b"\r\n");
        write_id(out, to);
        out.extend_from_slice(b"\r\n");
    }

    fn html(&self, page: &ErrorPage, to: &RequestInfo<'_>) -> String {
        let message = match (self.code, self.retry) {
            (Some(MAINTENANCE), _) => crate::error_page::MAINTENANCE_MESSAGE,
            (_, true) => "This site is temporarily unavailable. Please try again in a moment.",
            (_, false) => {
                "The request did not complete. If you submitted a form, check whether it took \
                 effect before you send it again."
            }
        };
        let title = self.status.canonical_reason().unwrap_or("Error");
        let id = to.request_id.map(RequestId::as_bytes).unwrap_or_default();
        page.render(&[
            ("{{status}}", self.status.as_str()),
            ("{{title}}", title),
            ("{{message}}", message),
            ("{{request_id}}", &String::from_utf8_lossy(id)),
        ])
    }

    fn body(&self) -> String {
        let title = self.status.canonical_reason().unwrap_or("Error");
        let mut body = json!({
            "type": "about:blank",
            "title": title,
            "status": self.status.as_u16(),
            "detail": self.detail,
        });
        if let Some(code) = self.code {
            body["code"] = code.into();
        }
        body.to_string()
    }
}

/// Writes a complete successful response with one of the proxy's own documents.
pub(super) fn write_document(out: &mut Vec<u8>, json: &str, to: &RequestInfo<'_>) {
    headers::write_status(out, to.is_http10, 200, "OK");
    out.extend_from_slice(b"Content-Type: application/json\r\nCache-Control: no-store\r\n");
    headers::write_length(out, json.len() as u64);
    write_id(out, to);
    headers::write_connection(out, to.is_http10, to.closes);
    out.extend_from_slice(b"\r\n");
    if !to.is_head {
        out.extend_from_slice(json.as_bytes());
    }
}

fn write_id(out: &mut Vec<u8>, to: &RequestInfo<'_>) {
    if let Some(id) = to.request_id {
        out.extend_from_slice(b"X-Request-Id: ");
        out.extend_from_slice(id.as_bytes());
        out.extend_from_slice(b"\r\n");
    }
}

/// The metrics label of a refusal.
impl From<HeadRefusal> for RefusalReason {
    fn from(refusal: HeadRefusal) -> Self {
        match refusal {
            HeadRefusal::Malformed | HeadRefusal::BareLf => Self::Malformed,
            HeadRefusal::TooLarge | HeadRefusal::TooManyHeaders => Self::HeaderTooLarge,
            HeadRefusal::Version => Self::Version,
            HeadRefusal::Connect => Self::Method,
            HeadRefusal::Target => Self::Target,
            HeadRefusal::TargetTooLong => Self::UriTooLong,
            HeadRefusal::TargetHost
            | HeadRefusal::HostMissing
            | HeadRefusal::HostRepeated
            | HeadRefusal::HostMalformed => Self::Host,
            HeadRefusal::ContentLength
            | HeadRefusal::ContentLengthRepeated
            | HeadRefusal::LengthAndCoding
            | HeadRefusal::TransferEncoding
            | HeadRefusal::TransferCodingUnknown
            | HeadRefusal::CodingInHttp10 => Self::Framing,
        }
    }
}

impl From<HeadRefusal> for Problem {
    fn from(refusal: HeadRefusal) -> Self {
        Self {
            status: refusal.status(),
            detail: refusal.to_string(),
            retry: false,
            code: None,
        }
    }
}

impl From<Failure> for Problem {
    fn from(failure: Failure) -> Self {
        let (status, retry) = match &failure {
            Failure::Loop => (StatusCode::LOOP_DETECTED, false),
            Failure::NoEndpoint
            | Failure::Maintenance
            | Failure::NoWriter(_)
            | Failure::Overload
            | Failure::Exhausted
            | Failure::BodyLost
            | Failure::HalfClosed
            | Failure::Stopped => (StatusCode::SERVICE_UNAVAILABLE, true),
            Failure::Unacknowledged(_) => (StatusCode::SERVICE_UNAVAILABLE, false),
            Failure::BodyStalled(_) => (StatusCode::REQUEST_TIMEOUT, false),
            Failure::BodyRefused(_) | Failure::ClientLeft => (StatusCode::BAD_REQUEST, false),
            Failure::Deadline => (StatusCode::GATEWAY_TIMEOUT, false),
            Failure::Unanswered(unanswered) => match unanswered.kind {
                FailureKind::Connect | FailureKind::NoRoom => {
                    (StatusCode::SERVICE_UNAVAILABLE, true)
                }
                FailureKind::Timeout => (StatusCode::GATEWAY_TIMEOUT, false),
                FailureKind::Reset | FailureKind::Malformed | FailureKind::CutShort => {
                    (StatusCode::BAD_GATEWAY, false)
                }
            },
        };
        Self {
            status,
            detail: failure.to_string(),
            retry,
            code: match failure {
                Failure::Maintenance => Some(MAINTENANCE),
                Failure::NoWriter(_) => Some("not-sent"),
                Failure::Unacknowledged(_) => Some("outcome-unknown"),
                _ => None,
            },
        }
    }
}
