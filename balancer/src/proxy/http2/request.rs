//! Dispatches one HTTP/2 request from hyper.
//!
//! The head is validated like any other (`heads.rs`). gRPC calls are forwarded over HTTP/2
//! (`call.rs`). Other requests use HTTP/1 (`stream.rs`), which most servers support. A truncated
//! message is an error and ends the stream.

use std::io;
use std::rc::Rc;

use http::header::CONTENT_LENGTH;
use http::{Method, Request, Response, request};
use http_body_util::Either;
use hyper::body::{Body, Incoming};

use super::call;
use super::heads;
use super::record::Record;
use super::relay::{CallDownload, Upload as CallBody};
use super::session::{Delivery, ExpectedBody, Session};
use super::stream::{self, Download, Upload};
use crate::http1::HeadRefusal;
use crate::proxy::access_log::LogContext;
use crate::proxy::problem::{Failure, Problem, RequestInfo};
use crate::proxy::request::{ClientRequest, RequestProperties};

/// The body of a response, from either kind of server.
pub(super) type Reply = Either<Download, CallDownload>;

/// Serves a request.
pub(super) async fn serve_request(
    session: Rc<Session>,
    request: Request<Incoming>,
) -> io::Result<Response<Reply>> {
    let delivery = Delivery::new(&session)?;
    let (parts, body) = request.into_parts();
    let expected = ExpectedBody::new(&session, &body)?;
    let has_body = !body.is_end_stream();
    let in_chunks = has_body && !parts.headers.contains_key(CONTENT_LENGTH);
    let info = RequestInfo {
        is_http10: false,
        is_head: parts.method == Method::HEAD,
        is_call: call::is_call(&parts.headers),
        closes: false,
        request_id: None,
        page: None,
    };
    let worker = &session.worker;
    let refuse = |refusal: HeadRefusal, seen: &[u8], delivery| {
        worker.metrics.refused.add_one(refusal.into());
        let response_bytes = worker.refuse(&session.client, seen, &refusal.into(), &info);
        reply(&response_bytes, &info, delivery)
    };

    let mut buffer = worker.buffers.small();
    buffer.push(&heads::of_request(&parts, in_chunks));
    drop(parts);
    let mut notes = LogContext::default();
    let mut client_request = ClientRequest::default();
    let taken = worker.take_request(
        &mut client_request,
        &mut buffer,
        &session.client,
        &mut notes,
    );
    match taken {
        Ok(true) => {}
        Ok(false) => return refuse(HeadRefusal::Malformed, buffer.bytes(), delivery),
        Err(refusal) => return refuse(refusal, buffer.bytes(), delivery),
    }
    if info.is_call {
        // The headers that the proxy added can exceed the limit.
        let Some(head) = heads::read_request(client_request.payload.ready(&buffer)) else {
            return refuse(HeadRefusal::TooManyHeaders, buffer.bytes(), delivery);
        };
        let record = Record::new(&session, notes, &client_request.properties.options);
        let body = CallBody::new(&session, body, expected);
        // Boxed, so that this state is freed when the response begins. Calls can be long-lived.
        return Box::pin(serve_call(
            record,
            &client_request.properties,
            head,
            body,
            delivery,
        ))
        .await;
    }
    let (near, far) = stream::pipe();
    let upload = Upload::new(body, in_chunks, expected);
    let exchange = stream::exchange(
        Rc::clone(&session),
        client_request,
        buffer,
        notes,
        upload,
        near,
    );
    session.tasks.spawn(exchange);
    let response = Download::receive(far, info.is_head, delivery).await?;
    Ok(response.map(Either::Left))
}

async fn serve_call(
    record: Record,
    properties: &RequestProperties,
    head: request::Parts,
    body: Rc<CallBody>,
    delivery: Delivery,
) -> io::Result<Response<Reply>> {
    match call::serve(&record, properties, head, body).await {
        Ok(response) => {
            Ok(response.map(|body| Either::Right(CallDownload::new(body, record, delivery))))
        }
        Err(Failure::Stopped) => Err(io::ErrorKind::ConnectionAborted.into()),
        Err(failure) => {
            let worker = &record.session.worker;
            worker.count_failure(&failure, &properties.options);
            let info = RequestInfo {
                is_http10: false,
                is_head: false,
                is_call: true,
                closes: false,
                request_id: Some(record.id()),
                page: None,
            };
            let problem = Problem::from(failure);
            record.record_response(problem.status(), 0);
            record.is_whole.set(true);
            let mut response_bytes = Vec::new();
            problem.write(&mut response_bytes, &info);
            reply(&response_bytes, &info, delivery)
        }
    }
}

/// Converts a serialized proxy response to a hyper response.
fn reply(
    response_bytes: &[u8],
    info: &RequestInfo<'_>,
    delivery: Delivery,
) -> io::Result<Response<Reply>> {
    let response = Download::of(response_bytes, info.is_head || info.is_call, delivery)?;
    Ok(response.map(Either::Left))
}
