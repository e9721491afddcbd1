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
use super::relay::CallDownload;
use super::session::{Delivery, Session};
use super::stream::{self, Download, Upload};
use crate::http1::HeadRefusal;
use crate::proxy::access_log::Notes;
use crate::proxy::problem::{Asked, Failure, Problem};
use crate::proxy::request::{ClientRequest, Terms};

/// The body of a response, from either kind of server.
pub(super) type Reply = Either<Download, CallDownload>;

/// Serves a request.
pub(super) async fn answer(
    session: Rc<Session>,
    request: Request<Incoming>,
) -> io::Result<Response<Reply>> {
    let delivery = Delivery::new(&session);
    let (parts, body) = request.into_parts();
    let has_body = !body.is_end_stream();
    let in_chunks = has_body && !parts.headers.contains_key(CONTENT_LENGTH);
    let asked = Asked {
        is_http10: false,
        is_head: parts.method == Method::HEAD,
        is_call: call::is_call(&parts.headers),
        closes: false,
        request_id: None,
    };
    let worker = &session.worker;
    let refuse = |refusal: HeadRefusal, seen: &[u8], delivery| {
        worker.metrics.refused.add_one(refusal.into());
        let answer = worker.refuse(&session.client, seen, &refusal.into(), &asked);
        reply(&answer, &asked, delivery)
    };

    let mut buffer = worker.buffers.small();
    buffer.push(&heads::of_request(&parts, in_chunks));
    drop(parts);
    let mut notes = Notes::default();
    let mut order = ClientRequest::default();
    let taken = worker.take_order(&mut order, &mut buffer, &session.client, &mut notes);
    match taken {
        Ok(true) => {}
        Ok(false) => return refuse(HeadRefusal::Malformed, buffer.bytes(), delivery),
        Err(refusal) => return refuse(refusal, buffer.bytes(), delivery),
    }
    if asked.is_call {
        // The headers that the proxy added can exceed the limit.
        let Some(head) = heads::read_request(order.payload.ready(&buffer)) else {
            return refuse(HeadRefusal::TooManyHeaders, buffer.bytes(), delivery);
        };
        let record = Record::new(&session, notes, &order.terms.options);
        // Boxed, so that this state is freed when the response begins. Calls can be long-lived.
        return Box::pin(answer_call(record, &order.terms, head, body, delivery)).await;
    }
    let (near, far) = stream::pipe();
    let upload = Upload::new(body, in_chunks);
    let exchange = stream::exchange(Rc::clone(&session), order, buffer, notes, upload, near);
    session.tasks.spawn(exchange);
    let response = Download::receive(far, asked.is_head, delivery).await?;
    Ok(response.map(Either::Left))
}

async fn answer_call(
    record: Record,
    terms: &Terms,
    head: request::Parts,
    body: Incoming,
    delivery: Delivery,
) -> io::Result<Response<Reply>> {
    match call::serve(&record, terms, head, body).await {
        Ok(response) => Ok(response.map(|(body, picked, place)| {
            Either::Right(CallDownload::new(body, picked, place, record, delivery))
        })),
        Err(Failure::Stopped) => Err(io::ErrorKind::ConnectionAborted.into()),
        Err(failure) => {
            let worker = &record.session.worker;
            worker.count_failure(&failure, &terms.options);
            let asked = Asked {
                is_http10: false,
                is_head: false,
                is_call: true,
                closes: false,
                request_id: Some(record.id()),
            };
            let problem = Problem::from(failure);
            record.answered(problem.status(), 0);
            record.is_whole.set(true);
            let mut answer = Vec::new();
            problem.write(&mut answer, &asked);
            reply(&answer, &asked, delivery)
        }
    }
}

/// Converts a serialized proxy response to a hyper response.
fn reply(answer: &[u8], asked: &Asked<'_>, delivery: Delivery) -> io::Result<Response<Reply>> {
    let response = Download::of(answer, asked.is_head || asked.is_call, delivery)?;
    Ok(response.map(Either::Left))
}
