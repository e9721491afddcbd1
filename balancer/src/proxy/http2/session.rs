//! State shared by the requests of one HTTP/2 connection.
//!
//! Requests run as separate tasks. The connection's task reads here whether any are active, whether
//! they make progress, and how many were aborted. What hyper buffers for them is claimed here too.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body as _, Incoming};
use tokio::task::JoinSet;

use super::{CONNECTION_WINDOW, STREAM_WINDOW};
use crate::proxy::Lifecycle;
use crate::proxy::headers::Client;
use crate::proxy::worker::Worker;
use crate::resources::{Claim, ResourceBudget, Share};

/// The memory of a connection: hyper's buffers and the header tables.
const SESSION_BYTES: usize = 40 * 1024;
/// The memory of a request: its tasks, and the buffer that its response is read into.
const STREAM_BYTES: usize = 24 * 1024;
/// What a queued frame takes besides its data.
const FRAME_BYTES: usize = 256;

/// The connection state that its requests share.
pub(super) struct Session {
    pub(super) worker: Rc<Worker>,
    pub(super) client: Client,
    pub(super) tasks: Tasks,
    /// The number of requests received.
    requests: Cell<u64>,
    /// Requests that are at an endpoint or waiting for one.
    busy: Cell<usize>,
    /// Whether a request arrived or a response made progress since the last check.
    has_moved: Cell<bool>,
    /// Requests that were in flight when the proxy stopped.
    pub(super) cut: Cell<usize>,
    memory: Claim<Arc<ResourceBudget>>,
    /// The sum of the [`ExpectedBody`]s.
    expected: Cell<usize>,
}

impl Session {
    /// `None` if the memory budget is used up.
    pub(super) fn new(worker: Rc<Worker>, client: Client) -> Option<Self> {
        let memory = Claim::memory(Arc::clone(&worker.resources));
        memory
            .resize(SESSION_BYTES, Share::InProgress)
            .then(|| Self {
                memory,
                expected: Cell::new(0),
                worker,
                client,
                tasks: Tasks::default(),
                requests: Cell::new(0),
                busy: Cell::new(0),
                has_moved: Cell::new(false),
                cut: Cell::new(0),
            })
    }

    /// Claims what the client may send unasked, which the connection's window limits.
    fn set_expected(&self, bytes: usize) -> bool {
        let claimed = SESSION_BYTES + bytes.min(CONNECTION_WINDOW as usize);
        let fits = self.memory.resize(claimed, Share::InProgress);
        if fits {
            self.expected.set(bytes);
        }
        fits
    }

    /// Counts a received request.
    pub(super) fn add_request(&self) {
        self.requests.set(self.requests.get() + 1);
    }

    /// Whether the connection has reached its request limit.
    pub(super) fn is_used_up(&self) -> bool {
        let most = self.worker.config.connection_requests_max;
        most.is_some_and(|most| self.requests.get() >= most)
    }

    pub(super) fn is_busy(&self) -> bool {
        self.busy.get() > 0
    }

    pub(super) fn moved(&self) {
        self.has_moved.set(true);
    }

    pub(super) fn take_moved(&self) -> bool {
        self.has_moved.take()
    }
}

/// The tasks of one connection; hyper spawns one per request. Any that remain are aborted when the
/// set is dropped.
#[derive(Clone, Default)]
pub(super) struct Tasks(Rc<RefCell<JoinSet<()>>>);

impl Tasks {
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.0.borrow_mut().spawn_local(task);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }

    /// Reaps finished tasks. Ready when none is left.
    pub(super) fn poll_ended(&self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            match self.0.borrow_mut().poll_join_next(cx) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(None) => return Poll::Ready(()),
                Poll::Ready(Some(Ok(()))) => {}
                Poll::Ready(Some(Err(error))) => {
                    tracing::error!(%error, "serving a request panicked");
                }
            }
        }
    }

    pub(super) async fn ended(&self) {
        poll_fn(|cx| self.poll_ended(cx)).await;
    }
}

impl<F: Future<Output = ()> + 'static> hyper::rt::Executor<F> for Tasks {
    fn execute(&self, task: F) {
        self.spawn(task);
    }
}

/// Counts a request as at an endpoint, or waiting for one, until dropped.
pub(super) struct Busy(Rc<Session>);

impl Busy {
    pub(super) fn new(session: &Rc<Session>) -> Self {
        session.busy.set(session.busy.get() + 1);
        Self(Rc::clone(session))
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        self.0.busy.set(self.0.busy.get() - 1);
    }
}

/// Claims the flow-control window of a request body, until dropped.
pub(super) struct ExpectedBody {
    session: Rc<Session>,
    bytes: usize,
}

impl ExpectedBody {
    pub(super) fn new(session: &Rc<Session>, body: &Incoming) -> io::Result<Option<Self>> {
        if body.is_end_stream() {
            return Ok(None);
        }
        let length = body.size_hint().upper();
        let length = length.and_then(|length| usize::try_from(length).ok());
        let bytes = length.unwrap_or(usize::MAX).min(STREAM_WINDOW as usize);
        if !session.set_expected(session.expected.get() + bytes) {
            return Err(exhausted(session));
        }
        let session = Rc::clone(session);
        Ok(Some(Self { session, bytes }))
    }
}

impl Drop for ExpectedBody {
    fn drop(&mut self) {
        self.session
            .set_expected(self.session.expected.get() - self.bytes);
    }
}

/// The error that resets a stream. A response would need memory too.
fn exhausted(session: &Session) -> io::Error {
    session.worker.metrics.shed.add_one();
    io::ErrorKind::OutOfMemory.into()
}

/// Data that is claimed until hyper has sent it, which may be long after its request has ended.
struct Queued {
    data: Bytes,
    _memory: Claim<Arc<ResourceBudget>>,
}

impl AsRef<[u8]> for Queued {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

/// Tracks the delivery of one response. Dropped when it is complete or aborted.
pub(super) struct Delivery {
    session: Rc<Session>,
    /// The whole response was handed to hyper.
    pub(super) is_whole: bool,
    memory: Claim<Arc<ResourceBudget>>,
}

impl Delivery {
    pub(super) fn new(session: &Rc<Session>) -> io::Result<Self> {
        session.moved();
        let delivery = Self {
            session: Rc::clone(session),
            is_whole: false,
            memory: Claim::memory(Arc::clone(&session.worker.resources)),
        };
        delivery.set_backlog(0)?;
        Ok(delivery)
    }

    /// Claims what may pile up before the response's next frame is taken.
    pub(super) fn set_backlog(&self, bytes: usize) -> io::Result<()> {
        if self.memory.resize(STREAM_BYTES + bytes, Share::InProgress) {
            Ok(())
        } else {
            Err(exhausted(&self.session))
        }
    }

    /// Ties a claim to `data`, which keeps `allocated` bytes in memory.
    pub(super) fn queue(&self, data: Bytes, allocated: usize) -> io::Result<Bytes> {
        let memory = Claim::memory(Arc::clone(&self.session.worker.resources));
        if !memory.resize(FRAME_BYTES + allocated, Share::InProgress) {
            return Err(exhausted(&self.session));
        }
        Ok(Bytes::from_owner(Queued {
            data,
            _memory: memory,
        }))
    }

    /// Records progress.
    pub(super) fn moved(&self) {
        self.session.moved();
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        let session = &self.session;
        if !self.is_whole && session.worker.sweep.lifecycle() == Lifecycle::Stopped {
            session.cut.set(session.cut.get() + 1);
        }
    }
}
