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

/// One connection, as its requests see it.
pub(super) struct Session {
    pub(super) worker: Rc<Worker>,
    pub(super) client: Client,
    pub(super) tasks: Tasks,
    /// Requests that have come.
    requests: Cell<u64>,
    /// Requests that an endpoint has, or is to have.
    busy: Cell<usize>,
    /// A request came or a part of a response went since this was last looked at.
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

    /// A request has come.
    pub(super) fn add_request(&self) {
        self.requests.set(self.requests.get() + 1);
    }

    /// Whether as many have come as one connection may bring.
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

/// The tasks of one connection. hyper starts one for each request. Those that are left when the
/// connection is gone end with it.
#[derive(Clone, Default)]
pub(super) struct Tasks(Rc<RefCell<JoinSet<()>>>);

impl Tasks {
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.0.borrow_mut().spawn_local(task);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }

    /// Forgets those that have ended. Ready when none is left.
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

/// A request that an endpoint has, or is to have, until dropped.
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

/// The way of one response to its client. Dropped when the client has it, or will not get it.
pub(super) struct Delivery {
    session: Rc<Session>,
    /// All of it is with hyper.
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

    /// A part of it has gone.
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
