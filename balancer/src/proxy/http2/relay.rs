//! Streams the request and response bodies of a gRPC call.
//!
//! Frames and trailers are forwarded with backpressure: the next frame is read once the receiver
//! has taken the previous one. If the sender fails, the receiver is notified that the body is
//! incomplete.

use std::cell::{Cell, RefCell};
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use http::HeaderMap;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming};

use super::pool::{STREAM_WINDOW, StreamSlot};
use super::record::Record;
use super::session::{Delivery, ExpectedBody, Session};
use crate::balancer::{FailureKind, Outcome, Picked};
use crate::resources::{Claim, ResourceBudget, Share};

/// The approximate overhead of a buffered frame, which matters when frames are tiny.
const FRAME_BYTES: usize = 128;

/// A call's request body. Its start is buffered until the response arrives, so that a call that the
/// endpoint did not process can be retried.
pub(super) struct Upload {
    session: Rc<Session>,
    body: RefCell<Incoming>,
    /// The frames received so far; `None` once they exceed the limit or are no longer needed.
    buffered: RefCell<Option<Vec<BufferedFrame>>>,
    buffered_bytes: Cell<usize>,
    /// For the buffered frames.
    memory: Claim<Arc<ResourceBudget>>,
    /// Held until the whole body has arrived.
    expected: Cell<Option<ExpectedBody>>,
    is_over: Cell<bool>,
    /// The number of the attempt that owns the body.
    attempt: Cell<usize>,
}

#[derive(Clone)]
enum BufferedFrame {
    Data(Bytes),
    Trailers(HeaderMap),
}

impl Upload {
    pub(super) fn new(
        session: &Rc<Session>,
        body: Incoming,
        expected: Option<ExpectedBody>,
    ) -> Rc<Self> {
        Rc::new(Self {
            memory: Claim::memory(Arc::clone(&session.worker.resources)),
            expected: Cell::new(expected),
            session: Rc::clone(session),
            is_over: Cell::new(body.is_end_stream()),
            body: RefCell::new(body),
            buffered: RefCell::new(Some(Vec::new())),
            buffered_bytes: Cell::new(0),
            attempt: Cell::new(0),
        })
    }

    /// Whether the whole body has arrived.
    pub(super) fn is_over(&self) -> bool {
        self.is_over.get()
    }

    /// Whether the body can be replayed for another attempt.
    pub(super) fn is_replayable(&self) -> bool {
        self.buffered.borrow().is_some()
    }

    /// Drops the buffered frames once a response has ruled out retries.
    pub(super) fn forget(&self) {
        self.buffered.replace(None);
        self.memory.set(0);
    }

    /// Replays the body for a new attempt, and aborts the previous attempt's body.
    pub(super) fn body(self: &Rc<Self>) -> CallUpload {
        self.attempt.set(self.attempt.get() + 1);
        CallUpload {
            upload: Rc::clone(self),
            attempt: self.attempt.get(),
            repeated: 0,
        }
    }

    fn keep(&self, frame: &Frame<Bytes>) {
        let mut buffered = self.buffered.borrow_mut();
        let length = FRAME_BYTES + frame.data_ref().map_or(0, Bytes::len);
        self.buffered_bytes.set(self.buffered_bytes.get() + length);
        let bytes = self.buffered_bytes.get();
        if buffered.is_none()
            || bytes > self.session.worker.config.retry.body_bytes_max
            || !self.memory.resize(bytes, Share::NewRequest)
        {
            *buffered = None;
            self.memory.set(0);
        }
        if let Some(buffered) = &mut *buffered {
            buffered.extend(frame.data_ref().cloned().map(BufferedFrame::Data));
            buffered.extend(frame.trailers_ref().cloned().map(BufferedFrame::Trailers));
        }
    }
}

/// The request body of one attempt.
pub(super) struct CallUpload {
    upload: Rc<Upload>,
    attempt: usize,
    /// The number of buffered frames that it has sent.
    repeated: usize,
}

impl Body for CallUpload {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let this = &mut *self;
        let upload = &this.upload;
        if this.attempt != upload.attempt.get() {
            return Poll::Ready(Some(Err(io::ErrorKind::ConnectionAborted.into())));
        }
        let buffered = upload.buffered.borrow();
        if let Some(buffered) = buffered
            .as_ref()
            .and_then(|buffered| buffered.get(this.repeated))
        {
            this.repeated += 1;
            return Poll::Ready(Some(Ok(match buffered.clone() {
                BufferedFrame::Data(data) => Frame::data(data),
                BufferedFrame::Trailers(trailers) => Frame::trailers(trailers),
            })));
        }
        drop(buffered);
        let mut body = upload.body.borrow_mut();
        let frame = ready!(poll_whole_frame(&mut body, cx));
        upload.session.moved();
        upload.is_over.set(ends_with(&frame, &body));
        if upload.is_over() {
            upload.expected.set(None);
        }
        if let Some(Ok(frame)) = &frame {
            upload.keep(frame);
            this.repeated += 1;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        let buffered = self.upload.buffered.borrow();
        let has_more = buffered
            .as_ref()
            .is_some_and(|buffered| self.repeated < buffered.len());
        !has_more && self.upload.body.borrow().is_end_stream()
    }
}

/// The body of an endpoint's response, and the attempt that it belongs to.
pub(super) struct ResponseBody {
    pub(super) body: Incoming,
    pub(super) picked: Picked,
    pub(super) slot: StreamSlot,
    pub(super) sent: Instant,
    pub(super) is_write: bool,
}

type NextFrame = Option<io::Result<Frame<Bytes>>>;

/// A call's response body. Its last frame, which has the call's status, is held like the head.
pub(super) struct CallDownload {
    body: Incoming,
    picked: Picked,
    /// Holds the stream slot on the endpoint's connection until the call ends.
    _slot: StreamSlot,
    sent: Instant,
    is_write: bool,
    /// Yields the last frame once the gate has released it.
    held: Option<Pin<Box<dyn Future<Output = NextFrame>>>>,
    record: Record,
    delivery: Delivery,
}

impl CallDownload {
    pub(super) fn new(response: ResponseBody, record: Record, delivery: Delivery) -> Self {
        let mut this = Self {
            body: response.body,
            picked: response.picked,
            _slot: response.slot,
            sent: response.sent,
            is_write: response.is_write,
            held: None,
            record,
            delivery,
        };
        if this.body.is_end_stream() {
            this.end();
        }
        this
    }

    fn poll_released(&mut self, cx: &mut Context<'_>) -> Poll<NextFrame> {
        loop {
            if let Some(held) = &mut self.held {
                let frame = ready!(held.as_mut().poll(cx));
                self.held = None;
                if let Some(Err(_)) = frame {
                    self.record.session.worker.metrics.responses_cut.add_one();
                }
                return Poll::Ready(frame);
            }
            let frame = ready!(poll_whole_frame(&mut self.body, cx));
            let worker = &self.record.session.worker;
            if let Some(Err(error)) = &frame {
                let error = error.to_string();
                let outcome = Outcome::Failed(FailureKind::CutShort, &error);
                (worker.balancer).record(Instant::now(), &self.picked, outcome);
                worker.metrics.responses_cut.add_one();
            }
            let is_held = |_: &_| !self.delivery.is_whole && ends_with(&frame, &self.body);
            let Some(gate) = worker.response_gate.as_ref().filter(is_held).cloned() else {
                return Poll::Ready(frame);
            };
            let (id, sent, is_write) = (self.picked.id().clone(), self.sent, self.is_write);
            self.held = Some(Box::pin(async move {
                if let Some(held) = gate.hold(&id, sent, is_write)
                    && let Err(detail) = held.await
                {
                    return Some(Err(io::Error::other(detail)));
                }
                frame
            }));
        }
    }

    /// Records that the whole body was handed to hyper.
    fn end(&mut self) {
        self.delivery.is_whole = true;
        self.record.is_whole.set(true);
    }
}

impl Body for CallDownload {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let this = &mut *self;
        let Poll::Ready(mut frame) = this.poll_released(cx) else {
            this.delivery.set_backlog(0)?;
            return Poll::Pending;
        };
        if let Some(Ok(frame)) = &mut frame
            && let Some(data) = frame.data_mut()
        {
            this.delivery.set_backlog(STREAM_WINDOW as usize)?;
            *data = this.delivery.queue(data.clone(), data.len())?;
        }
        let length = frame
            .as_ref()
            .and_then(|frame| frame.as_ref().ok()?.data_ref().map(Bytes::len));
        this.record.sent(length.unwrap_or(0));
        this.delivery.moved();
        if ends_with(&frame, &this.body) {
            this.end();
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.held.is_none() && self.body.is_end_stream()
    }
}

/// Polls the next frame. hyper reports some cancelled bodies as ended, so those become errors here.
fn poll_whole_frame(
    body: &mut Incoming,
    cx: &mut Context<'_>,
) -> Poll<Option<io::Result<Frame<Bytes>>>> {
    let frame = ready!(pin!(body.frame()).poll(cx));
    Poll::Ready(match frame {
        Some(frame) => Some(frame.map_err(io::Error::other)),
        None if body.is_end_stream() => None,
        None => Some(Err(io::ErrorKind::ConnectionAborted.into())),
    })
}

/// Whether nothing comes after this frame.
fn ends_with(frame: &Option<io::Result<Frame<Bytes>>>, body: &Incoming) -> bool {
    match frame {
        None => true,
        Some(Ok(frame)) => frame.is_trailers() || body.is_end_stream(),
        Some(Err(_)) => false,
    }
}
