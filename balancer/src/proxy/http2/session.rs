//! State shared by the requests of one HTTP/2 connection.
//!
//! Requests run as separate tasks. The connection's task reads here whether any are active, whether
//! they make progress, and how many were aborted. Nothing here fails.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll};

use tokio::task::JoinSet;

use crate::proxy::Lifecycle;
use crate::proxy::headers::Client;
use crate::proxy::worker::Worker;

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
}

impl Session {
    pub(super) fn new(worker: Rc<Worker>, client: Client) -> Self {
        Self {
            worker,
            client,
            tasks: Tasks::default(),
            requests: Cell::new(0),
            busy: Cell::new(0),
            has_moved: Cell::new(false),
            cut: Cell::new(0),
        }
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

/// Tracks the delivery of one response. Dropped when it is complete or aborted.
pub(super) struct Delivery {
    session: Rc<Session>,
    /// The whole response was handed to hyper.
    pub(super) is_whole: bool,
}

impl Delivery {
    pub(super) fn new(session: &Rc<Session>) -> Self {
        session.moved();
        Self {
            session: Rc::clone(session),
            is_whole: false,
        }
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
