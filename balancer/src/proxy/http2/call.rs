//! Proxies a gRPC call up to its response head.
//!
//! The call is forwarded over HTTP/2 and yields the endpoint's response or a failure. Endpoint
//! selection is the same as for other requests. Both bodies are streamed (`relay.rs`) over shared
//! connections (`pool.rs`). A call is retried only if the endpoint indicated, explicitly or
//! implicitly, that it did not process it.

use std::cell::Cell;
use std::error::Error;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use basic_os::causes::with_causes;
use http::header::{CONTENT_TYPE, TE};
use http::{HeaderMap, HeaderValue, Request, Response, Uri, request, response};
use hyper::body::Incoming;
use tokio::io::DuplexStream;

use super::heads;
use super::pool::StreamSlot;
use super::record::Record;
use super::relay::{ResponseBody, Upload};
use crate::balancer::{FailureKind, Picked};
use crate::http1::{self, HeaderSlots, InvalidResponse};
use crate::proxy::attempts::{Attempt, AttemptError, Requester, Via, send_with_retries};
use crate::proxy::headers::{self, Reply};
use crate::proxy::problem::Failure;
use crate::proxy::recipient::Recipient;
use crate::proxy::request::RequestProperties;
use crate::proxy::request_options::RequestOptions;
use crate::proxy::timeouts::{Interrupt, Lane, Timers};
use crate::proxy::writes;
use crate::retry::{self, Failed};

/// The header that carries the client's timeout.
const TIMEOUT: &str = "grpc-timeout";

/// Whether a request is a gRPC call. Excludes `grpc-web`, which also works over HTTP/1.
pub(super) fn is_call(headers: &HeaderMap) -> bool {
    let kind = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes);
    let rest = kind.and_then(|kind| kind.strip_prefix(b"application/grpc"));
    rest.is_some_and(|rest| matches!(rest, [] | [b'+' | b';', ..]))
}

/// Serves a call. `head` has already been rewritten for the endpoint.
pub(super) async fn serve(
    record: &Record,
    properties: &RequestProperties,
    mut head: request::Parts,
    upload: Rc<Upload>,
) -> Result<Response<ResponseBody>, Failure> {
    if properties.is_loop {
        return Err(Failure::Loop);
    }
    let session = &record.session;
    let worker = &session.worker;
    if worker.error_page.is_in_maintenance() {
        return Err(Failure::Maintenance);
    }
    let now = Instant::now();
    worker.budget.borrow_mut().deposit(now);
    // `TE` is hop-by-hop, and gRPC servers require it.
    head.headers
        .insert(TE, HeaderValue::from_static("trailers"));
    let call = Call {
        record,
        timers: worker.sweep.timers(),
        options: RequestOptions {
            timeout: head.headers.get(TIMEOUT).and_then(deadline),
            ..properties.options.clone()
        },
        upload,
        head,
        sent: Cell::new(now),
    };
    let request = retry::Request {
        idempotent: properties.is_idempotent,
        body_buffered: call.upload.is_over(),
    };
    let (timers, options) = (&call.timers, &call.options);
    let mut requester = &call;
    let responded = send_with_retries(worker, timers, options, now, request, &mut requester);
    let ((response, slot), picked) = responded.await?;
    Ok(response.map(|body| ResponseBody {
        body,
        picked,
        slot,
        sent: call.sent.get(),
        is_write: options.is_write(),
    }))
}

struct Call<'a> {
    record: &'a Record,
    timers: Timers,
    options: RequestOptions,
    head: request::Parts,
    upload: Rc<Upload>,
    /// When the last attempt began.
    sent: Cell<Instant>,
}

impl Requester for &Call<'_> {
    type Response = (Response<Incoming>, StreamSlot);

    /// Sends the call to one endpoint, and waits for the head of its response.
    async fn attempt(&mut self, attempt: Attempt<'_>) -> Result<Self::Response, AttemptError> {
        let picked = attempt.picked;
        let worker = &self.record.session.worker;
        self.record.record_attempt(picked);
        self.sent.set(attempt.started);
        let timeouts = worker.timeouts();
        let slot = pin!(worker.http2_pool.slot(picked, &timeouts));
        let left = attempt.time_left.unwrap_or(Duration::MAX);
        let slot = self.timers.within(Lane::Request, left, slot);
        let slot = slot.await.map_err(interrupted)?.map_err(|error| {
            let sent = false;
            failed(FailureKind::Connect, sent, false, error.to_string())
        })?;
        let reused = slot.is_reused && attempt.via == Via::PooledOrNew;
        let response = self.send(&slot, &attempt, reused).await?;
        self.upload.forget();
        let (parts, body) = response.into_parts();
        let mut head = self
            .response_head(&parts, picked)
            .map_err(|unfit| failed(FailureKind::Malformed, true, reused, unfit.to_string()))?;
        let (now, status) = (Instant::now(), parts.status.as_u16());
        worker.record_response(now, picked, attempt.started, &self.options, status);
        let (id, gate) = (picked.id(), worker.response_gate.as_deref());
        let held = gate.and_then(|gate| gate.hold(id, attempt.started, self.options.is_write()));
        if held.is_some() || attempt.write.is_some() {
            let replicated = writes::replicated(&self.timers, held, attempt.write, id).await;
            if !replicated.map_err(AttemptError::Client)? {
                head.headers_mut()
                    .insert("basic-replication", HeaderValue::from_static("pending"));
            }
        }
        Ok((head.map(|()| body), slot))
    }

    /// No disconnect check is needed: hyper drops this future when the client cancels the call.
    fn client(&mut self) -> Option<&mut impl Recipient> {
        None::<&mut DuplexStream>
    }
}

impl Call<'_> {
    async fn send(
        &self,
        slot: &StreamSlot,
        attempt: &Attempt<'_>,
        reused: bool,
    ) -> Result<Response<Incoming>, AttemptError> {
        let mut request = Request::from_parts(self.head.clone(), self.upload.body());
        let mut uri = request.uri().clone().into_parts();
        uri.scheme = Some(attempt.picked.target().scheme());
        if let Ok(uri) = Uri::from_parts(uri) {
            *request.uri_mut() = uri;
        }
        let left = self.options.time_to_forward(attempt.time_left);
        if let Some(left) = left.and_then(timeout) {
            request.headers_mut().insert(TIMEOUT, left);
        }
        let mut sending = pin!(slot.send(request));
        let mut was_over = false;
        let responded = poll_fn(|cx| {
            let polled = sending.as_mut().poll(cx);
            // The response timeout does not run while the client may still be sending.
            let is_over = self.upload.is_over();
            if !(was_over && is_over) {
                self.timers.restart(Lane::Response);
            }
            was_over = is_over;
            polled
        });
        let limit = attempt.limit;
        let responded = self.timers.within(Lane::Response, limit, responded);
        let left = attempt.time_left.unwrap_or(Duration::MAX);
        match self.timers.within(Lane::Request, left, responded).await {
            Ok(Ok(Ok(response))) => Ok(response),
            Ok(Ok(Err(mut error))) => {
                let is_back = error.take_message().is_some();
                let error = error.into_error();
                let is_unseen = is_back || (is_refused(&error) && self.upload.is_replayable());
                let kind = if is_back && !reused {
                    FailureKind::Connect
                } else {
                    FailureKind::Reset
                };
                Err(failed(kind, !is_unseen, reused, with_causes(&error)))
            }
            Ok(Err(Interrupt::Overdue)) => {
                let error = format!("no response in {limit:?}");
                Err(failed(FailureKind::Timeout, true, reused, error))
            }
            Ok(Err(interrupt @ Interrupt::Lifecycle)) | Err(interrupt) => {
                Err(interrupted(interrupt))
            }
        }
    }

    /// Rewrites an endpoint's response head for the client.
    fn response_head(
        &self,
        parts: &response::Parts,
        picked: &Picked,
    ) -> Result<Response<()>, InvalidResponse> {
        let sent = heads::of_response(parts);
        let mut slots = HeaderSlots::new();
        let parsed = http1::Response::parse(&sent, &mut slots, false)?;
        let (response, _) = parsed.ok_or(InvalidResponse::Malformed)?;
        let reply = Reply {
            is_http10: false,
            closes: false,
            node: picked.id().as_str(),
            // gRPC clients do not store cookies.
            affinity: None,
            request_id: self.record.id(),
            date: &self.record.session.worker.date.borrow(),
        };
        let mut ours = Vec::new();
        headers::write_response(&mut ours, &response, &reply);
        let head = heads::read_response(&ours, false)?;
        self.record
            .record_response(parts.status.as_u16(), ours.len());
        head.map(|head| head.response)
            .ok_or(InvalidResponse::Malformed)
    }
}

/// The client's deadline expired, or the proxy is stopping.
fn interrupted(interrupt: Interrupt) -> AttemptError {
    AttemptError::Client(interrupt.into())
}

fn failed(kind: FailureKind, sent: bool, reused: bool, error: String) -> AttemptError {
    let failed = Failed {
        sent,
        ..Failed::after_sending(kind, reused)
    };
    AttemptError::Endpoint(failed, error)
}

/// Whether the endpoint indicated that it did not process the request (RFC 9113, 8.7), with
/// `REFUSED_STREAM` or a `GOAWAY` that names an earlier stream as the last.
fn is_refused(error: &(dyn Error + 'static)) -> bool {
    match error.downcast_ref::<h2::Error>() {
        Some(error) if error.is_reset() => {
            error.is_remote() && error.reason() == Some(h2::Reason::REFUSED_STREAM)
        }
        // Only unprocessed streams fail with the `GOAWAY` error.
        Some(error) => error.is_remote() && error.is_go_away(),
        None => error.source().is_some_and(is_refused),
    }
}

/// Formats the remaining time for `grpc-timeout`. `None` if it is too long to express precisely.
fn timeout(left: Duration) -> Option<HeaderValue> {
    let units = [(left.as_micros(), 'u'), (left.as_millis(), 'm')];
    let (number, unit) = units
        .into_iter()
        .find(|(number, _)| *number < 100_000_000)?;
    HeaderValue::try_from(format!("{number}{unit}")).ok()
}

/// The value of `grpc-timeout`: up to eight digits and a unit.
fn deadline(value: &HeaderValue) -> Option<Duration> {
    let (digits, unit) = value
        .to_str()
        .ok()?
        .split_at_checked(value.len().checked_sub(1)?)?;
    let is_number = (1..=8).contains(&digits.len()) && digits.bytes().all(|c| c.is_ascii_digit());
    let number = digits.parse().ok().filter(|_| is_number)?;
    match unit {
        "H" => Some(Duration::from_secs(number * 3600)),
        "M" => Some(Duration::from_secs(number * 60)),
        "S" => Some(Duration::from_secs(number)),
        "m" => Some(Duration::from_millis(number)),
        "u" => Some(Duration::from_micros(number)),
        "n" => Some(Duration::from_nanos(number)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_is_recognised_by_its_content_type() {
        let is_call = |kind: &'static str| {
            let headers = [(CONTENT_TYPE, HeaderValue::from_static(kind))];
            super::is_call(&headers.into_iter().collect())
        };
        for kind in [
            "application/grpc",
            "application/grpc+proto",
            "application/grpc;x=y",
        ] {
            assert!(is_call(kind), "{kind}");
        }
        for kind in [
            "application/grpc-web",
            "application/grpc-web+proto",
            "application/json",
            "",
        ] {
            assert!(!is_call(kind), "{kind}");
        }
        assert!(!super::is_call(&HeaderMap::new()));
    }

    #[test]
    fn a_deadline_has_up_to_eight_digits_and_a_unit() {
        let read = |value: &'static str| deadline(&HeaderValue::from_static(value));
        assert_eq!(
            read("99999999H"),
            Some(Duration::from_secs(359_999_996_400))
        );
        assert_eq!(read("5S"), Some(Duration::from_secs(5)));
        assert_eq!(read("100m"), Some(Duration::from_millis(100)));
        assert_eq!(read("7u"), Some(Duration::from_micros(7)));
        for left in [Duration::from_micros(1_234), Duration::from_secs(1_000)] {
            assert_eq!(deadline(&timeout(left).unwrap()), Some(left));
        }
        assert_eq!(timeout(Duration::from_secs(100_000)), None);
        for value in ["", "S", "5", "5s", "-5S", "+5S", "123456789S", "5 S"] {
            assert_eq!(read(value), None, "{value}");
        }
    }
}
