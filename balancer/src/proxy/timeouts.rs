//! Coarse connection timeouts, without a timer for each wait.
//!
//! While it has connections, a worker scans them ten times per second ([`Sweep::sweep`]). It wakes those past
//! their deadline, and all of them when the proxy starts draining or stops. A wait therefore only
//! stores a deadline. It may expire up to [`SWEEP_INTERVAL`] late, but never early. The sweep also caches the
//! time, so waiting reads no clock.
//!
//! The same scan wakes requests whose endpoint has since been declared unresponsive.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use slab::Slab;

use super::Lifecycle;
use crate::balancer::EndpointWatch;

/// The interval between sweeps.
pub(super) const SWEEP_INTERVAL: Duration = Duration::from_millis(100);

/// The timeout of a wait for the client while a resource budget is full.
const CLIENT_TIMEOUT_WHEN_FULL: Duration = Duration::from_secs(2);

/// The deadlines of all of a worker's connections.
#[derive(Debug)]
pub(super) struct Sweep {
    now: Cell<Instant>,
    lifecycle: Cell<Lifecycle>,
    connections: RefCell<Slab<Rc<Waiting>>>,
}

/// What one connection waits for.
#[derive(Debug, Default)]
struct Waiting {
    /// The deadline of each lane.
    deadlines: [Cell<Option<Instant>>; LANES],
    /// When the wait of each lane began, if it is for the client. Valid while the lane has a deadline.
    awaits_client_since: [Cell<Option<Instant>>; LANES],
    /// The endpoint being awaited, if the request may be retried elsewhere.
    endpoint_watch: RefCell<Option<EndpointWatch>>,
    waker: RefCell<Option<Waker>>,
}

/// A connection can have two concurrent waits: one for the request and one for the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    Request,
    Response,
}

const LANES: usize = 2;

/// Why a wait was interrupted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Interrupt {
    Overdue,
    /// The proxy reached the shutdown phase that ends [`Timers::idle`] or [`Timers::within`].
    Lifecycle,
}

impl Sweep {
    pub(super) fn new() -> Self {
        Self {
            now: Cell::new(Instant::now()),
            lifecycle: Cell::new(Lifecycle::Serving),
            connections: RefCell::default(),
        }
    }

    /// The time of the last sweep.
    pub(super) fn now(&self) -> Instant {
        self.now.get()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.connections.borrow().is_empty()
    }

    pub(super) fn lifecycle(&self) -> Lifecycle {
        self.lifecycle.get()
    }

    /// Wakes connections that have timed out or whose endpoint is presumed lost.
    pub(super) fn sweep(&self, now: Instant) {
        self.now.set(now);
        for (_, connection) in &*self.connections.borrow() {
            if connection.is_overdue(now) || connection.is_abandoned() {
                connection.wake();
            }
        }
    }

    /// Makes the longer waits for clients overdue, so that their resources serve others.
    pub(super) fn expire_clients(&self, now: Instant) {
        for (_, connection) in &*self.connections.borrow() {
            let lanes = connection
                .deadlines
                .iter()
                .zip(&connection.awaits_client_since);
            for (deadline, since) in lanes {
                let is_long = |since: Instant| since + CLIENT_TIMEOUT_WHEN_FULL < now;
                if deadline.get().is_some() && since.get().is_some_and(is_long) {
                    deadline.set(Some(now));
                }
            }
        }
    }

    /// Sets the shutdown phase and wakes all connections.
    pub(super) fn enter(&self, lifecycle: Lifecycle) {
        self.lifecycle.set(lifecycle);
        for (_, connection) in &*self.connections.borrow() {
            connection.wake();
        }
    }

    /// The timers of a new connection.
    pub(super) fn timers(self: &Rc<Self>) -> Timers {
        let waiting = Rc::new(Waiting::default());
        let key = self.connections.borrow_mut().insert(Rc::clone(&waiting));
        Timers {
            sweep: Rc::clone(self),
            waiting,
            key,
        }
    }
}

impl Waiting {
    fn is_overdue(&self, now: Instant) -> bool {
        let mut deadlines = self.deadlines.iter().filter_map(Cell::get);
        deadlines.any(|deadline| deadline <= now)
    }

    fn is_abandoned(&self) -> bool {
        let endpoint_watch = self.endpoint_watch.borrow();
        endpoint_watch.as_ref().is_some_and(EndpointWatch::is_lost)
    }

    fn wake(&self) {
        if let Some(waker) = &*self.waker.borrow() {
            waker.wake_by_ref();
        }
    }

    /// Registers the waker. A connection keeps the same task for its lifetime.
    fn remember(&self, waker: &Waker) {
        let mut known = self.waker.borrow_mut();
        if !known.as_ref().is_some_and(|known| known.will_wake(waker)) {
            *known = Some(waker.clone());
        }
    }
}

/// The timeouts of one connection.
#[derive(Debug)]
pub(super) struct Timers {
    sweep: Rc<Sweep>,
    waiting: Rc<Waiting>,
    key: usize,
}

impl Timers {
    /// Waits for `future` until `limit` expires or the proxy stops.
    pub(super) fn within<F>(&self, lane: Lane, limit: Duration, future: F) -> Wait<'_, F> {
        self.until(lane, limit, Lifecycle::Stopped, future)
    }

    /// Waits for `future` on an idle connection, until `limit` expires or the proxy enters its next
    /// shutdown phase.
    pub(super) fn idle<F>(&self, limit: Duration, future: F) -> Wait<'_, F> {
        let next = match self.sweep.lifecycle() {
            Lifecycle::Serving => Lifecycle::Draining,
            Lifecycle::Draining | Lifecycle::Stopped => Lifecycle::Stopped,
        };
        self.until(Lane::Request, limit, next, future)
    }

    /// Restarts the timeout in this lane.
    pub(super) fn restart(&self, lane: Lane) {
        self.waiting.deadlines[lane as usize].set(None);
    }

    /// Also wakes this connection when `endpoint_watch` is lost, and on every sweep after that.
    pub(super) fn watch(&self, endpoint_watch: EndpointWatch) -> Watch<'_> {
        self.waiting.endpoint_watch.replace(Some(endpoint_watch));
        Watch(&self.waiting)
    }

    /// The time of the last sweep.
    pub(super) fn now(&self) -> Instant {
        self.sweep.now()
    }

    /// The number of connections and HTTP/2 requests that the worker has.
    pub(super) fn connections(&self) -> usize {
        self.sweep.connections.borrow().len()
    }

    fn until<F>(&self, lane: Lane, limit: Duration, end: Lifecycle, future: F) -> Wait<'_, F> {
        self.restart(lane);
        Wait {
            timers: self,
            lane,
            limit,
            end,
            is_for_client: false,
            future,
        }
    }
}

/// A future with a timeout. The caller pins the inner future if necessary: most waits wrap a single
/// system call, and moving a large wrapper future would cost more than the wait.
#[derive(Debug)]
#[must_use]
pub(super) struct Wait<'p, F> {
    timers: &'p Timers,
    lane: Lane,
    limit: Duration,
    /// The shutdown phase that interrupts the wait.
    end: Lifecycle,
    is_for_client: bool,
    future: F,
}

impl<F: Future + Unpin> Future for Wait<'_, F> {
    type Output = Result<F::Output, Interrupt>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let outcome = match Pin::new(&mut self.future).poll(cx) {
            Poll::Ready(output) => Ok(output),
            Poll::Pending => match self.interrupt(cx) {
                Some(interrupt) => Err(interrupt),
                None => return Poll::Pending,
            },
        };
        self.timers.restart(self.lane);
        Poll::Ready(outcome)
    }
}

impl<F> Wait<'_, F> {
    /// Marks a wait that only the client prolongs. It expires early while a resource budget is full.
    #[inline]
    pub(super) fn for_client(mut self, is_for_client: bool) -> Self {
        self.is_for_client = is_for_client;
        self
    }

    /// Why the wait is over, if it is.
    fn interrupt(&self, cx: &Context<'_>) -> Option<Interrupt> {
        let Timers { sweep, waiting, .. } = self.timers;
        if sweep.lifecycle() >= self.end {
            return Some(Interrupt::Lifecycle);
        }
        let deadline = &waiting.deadlines[self.lane as usize];
        let now = sweep.now();
        if let Some(deadline) = deadline.get() {
            return (deadline <= now).then_some(Interrupt::Overdue);
        }
        waiting.remember(cx.waker());
        waiting.awaits_client_since[self.lane as usize].set(self.is_for_client.then_some(now));
        // The cached time may be almost a whole interval old.
        deadline.set(now.checked_add(self.limit.saturating_add(SWEEP_INTERVAL)));
        None
    }
}

/// Watches an endpoint's prospect until dropped.
#[derive(Debug)]
pub(super) struct Watch<'a>(&'a Waiting);

impl Watch<'_> {
    pub(super) fn is_lost(&self) -> bool {
        self.0.is_abandoned()
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        self.0.endpoint_watch.replace(None);
    }
}

impl Drop for Timers {
    fn drop(&mut self) {
        self.sweep.connections.borrow_mut().try_remove(self.key);
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, poll_fn};
    use std::pin::pin;
    use std::task::Context;

    use super::*;

    /// Polls once, as a task would that is woken by `waker`.
    fn poll<F: Future>(future: &mut std::pin::Pin<&mut F>) -> Poll<F::Output> {
        future
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
    }

    const LIMIT: Duration = Duration::from_secs(1);

    #[test]
    fn a_wait_ends_between_its_limit_and_the_second_sweep_after_it() {
        let sweep = Rc::new(Sweep::new());
        let begin = sweep.now();
        let timers = sweep.timers();
        let mut wait = pin!(timers.within(Lane::Response, LIMIT, pending::<()>()));
        assert!(poll(&mut wait).is_pending());
        sweep.sweep(begin + LIMIT);
        assert!(
            poll(&mut wait).is_pending(),
            "it may have begun after the look before"
        );
        sweep.sweep(begin + LIMIT + SWEEP_INTERVAL);
        assert_eq!(poll(&mut wait), Poll::Ready(Err(Interrupt::Overdue)));
    }

    #[test]
    fn a_result_that_is_ready_in_time_is_taken_even_if_polled_late() {
        let sweep = Rc::new(Sweep::new());
        let begin = sweep.now();
        let timers = sweep.timers();
        let is_there = Cell::new(false);
        let future = poll_fn(|_| {
            if is_there.get() {
                Poll::Ready(7)
            } else {
                Poll::Pending
            }
        });
        let mut wait = pin!(timers.within(Lane::Request, LIMIT, future));
        assert!(poll(&mut wait).is_pending());
        is_there.set(true);
        sweep.sweep(begin + 10 * LIMIT);
        assert_eq!(poll(&mut wait), Poll::Ready(Ok(7)));
    }

    #[test]
    fn draining_ends_idleness_and_stopping_ends_everything() {
        let sweep = Rc::new(Sweep::new());
        let (one, other) = (sweep.timers(), sweep.timers());
        let mut busy = pin!(one.within(Lane::Response, LIMIT, pending::<()>()));
        let mut idle = pin!(other.idle(LIMIT, pending::<()>()));
        assert!(poll(&mut busy).is_pending() && poll(&mut idle).is_pending());
        sweep.enter(Lifecycle::Draining);
        assert!(poll(&mut busy).is_pending());
        assert_eq!(poll(&mut idle), Poll::Ready(Err(Interrupt::Lifecycle)));
        let mut idle = pin!(other.idle(LIMIT, pending::<()>()));
        assert!(poll(&mut idle).is_pending(), "one more request may come");
        sweep.enter(Lifecycle::Stopped);
        assert_eq!(poll(&mut busy), Poll::Ready(Err(Interrupt::Lifecycle)));
        assert_eq!(poll(&mut idle), Poll::Ready(Err(Interrupt::Lifecycle)));
    }

    #[test]
    fn two_waits_of_one_connection_do_not_shorten_each_other() {
        let sweep = Rc::new(Sweep::new());
        let begin = sweep.now();
        let timers = sweep.timers();
        let mut short = pin!(timers.within(Lane::Request, LIMIT, pending::<()>()));
        let mut long = pin!(timers.within(Lane::Response, 5 * LIMIT, pending::<()>()));
        assert!(poll(&mut short).is_pending() && poll(&mut long).is_pending());
        sweep.sweep(begin + 2 * LIMIT);
        assert!(poll(&mut long).is_pending());
        assert_eq!(poll(&mut short), Poll::Ready(Err(Interrupt::Overdue)));
    }

    #[test]
    fn a_connection_that_has_ended_is_forgotten() {
        let sweep = Rc::new(Sweep::new());
        let timers = sweep.timers();
        assert_eq!(sweep.connections.borrow().len(), 1);
        drop(timers);
        assert!(sweep.connections.borrow().is_empty());
    }
}
