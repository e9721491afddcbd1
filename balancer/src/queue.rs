//! The queue of requests that wait while all endpoints are at capacity.
//!
//! The queue is FIFO. When a request completes, the first waiter wakes and looks for capacity. It
//! wakes the next when it leaves, with or without an endpoint. No request therefore waits while
//! there is capacity, and new requests cannot overtake. A retried request cannot use every
//! endpoint, so it is woken together with the waiter behind it and keeps its position.
//!
//! Queueing absorbs bursts. Under sustained overload it only delays every response and keeps
//! endpoints busy with abandoned requests. The queue timeout therefore depends on whether the queue
//! was recently empty (controlled delay, as in B. Maurer, "Fail at Scale", ACM Queue 13(8), 2015).
//! The proxy's request limit bounds the queue's length. Nothing here can fail.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering, fence};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

#[derive(Debug)]
struct Waiting {
    needs: Needs,
    waker: Option<Waker>,
}

/// Which endpoints a queued request can use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Needs {
    Any,
    /// Only some endpoints.
    Some,
}

/// The timeout is divided by this while there is a standing queue.
const STANDING_QUEUE_DIVISOR: u32 = 10;

/// The requests that are waiting for capacity at any endpoint.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    /// The queue length. Usually it is all that a completing request needs to read.
    length: AtomicUsize,
    waiters: Mutex<Waiters>,
}

#[derive(Debug, Default)]
struct Waiters {
    /// In arrival order.
    waiting: BTreeMap<u64, Waiting>,
    next: u64,
    /// Since when the queue has been non-empty.
    since: Option<Instant>,
}

impl Queue {
    /// Whether no request is waiting.
    pub(crate) fn is_empty(&self) -> bool {
        self.length.load(Ordering::Relaxed) == 0
    }

    /// Wakes the head of the queue, because capacity may be available.
    pub(crate) fn wake_head(&self) {
        // Pairs with the fence in `join`: either this sees the new waiter, or the waiter sees the capacity.
        fence(Ordering::SeqCst);
        if !self.is_empty() {
            self.waiters.lock().wake_first();
        }
    }

    /// Wakes all waiters after the endpoints changed, because some may have no endpoint left to wait for.
    pub(crate) fn wake_all(&self) {
        fence(Ordering::SeqCst);
        if !self.is_empty() {
            let mut waiters = self.waiters.lock();
            let wakers = waiters.waiting.values_mut().map(|one| one.waker.take());
            wakers.flatten().for_each(Waker::wake);
        }
    }

    /// Joins the back of the queue at `now`.
    pub(crate) fn join(&self, now: Instant, needs: Needs) -> Ticket<'_> {
        let mut waiters = self.waiters.lock();
        let place = waiters.next;
        waiters.next += 1;
        let waker = None;
        waiters.waiting.insert(place, Waiting { needs, waker });
        let since = *waiters.since.get_or_insert(now);
        self.length.store(waiters.waiting.len(), Ordering::Relaxed);
        drop(waiters);
        fence(Ordering::SeqCst);
        Ticket {
            queue: self,
            place,
            standing: now.saturating_duration_since(since),
        }
    }
}

impl Waiters {
    /// Wakes the first waiter that can use any endpoint, and all waiters before it.
    fn wake_first(&mut self) {
        for waiting in self.waiting.values_mut() {
            if let Some(waker) = waiting.waker.take() {
                waker.wake();
            }
            if waiting.needs == Needs::Any {
                return;
            }
        }
    }
}

/// A position in the queue, released on drop.
#[derive(Debug)]
pub(crate) struct Ticket<'a> {
    queue: &'a Queue,
    place: u64,
    /// How long the queue had been non-empty when this request joined.
    standing: Duration,
}

impl Ticket<'_> {
    /// The queue timeout for this request, given the timeout `limit` for a burst.
    pub(crate) fn timeout_for(&self, limit: Duration) -> Duration {
        if self.standing < limit {
            limit
        } else {
            limit / STANDING_QUEUE_DIVISOR
        }
    }

    /// Ready while no earlier waiter can use every endpoint. The task is woken when that becomes
    /// true, and whenever capacity may be available.
    pub(crate) fn poll_first(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut waiters = self.queue.waiters.lock();
        if let Some(waiting) = waiters.waiting.get_mut(&self.place) {
            waiting.waker = Some(cx.waker().clone());
        }
        let mut before = waiters.waiting.range(..self.place);
        if before.any(|(_, waiting)| waiting.needs == Needs::Any) {
            Poll::Pending
        } else {
            Poll::Ready(())
        }
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let mut waiters = self.queue.waiters.lock();
        waiters.waiting.remove(&self.place);
        waiters.wake_first();
        if waiters.waiting.is_empty() {
            waiters.since = None;
        }
        self.queue
            .length
            .store(waiters.waiting.len(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicBool;
    use std::task::Wake;

    use super::*;

    /// Records that it was woken.
    #[derive(Default)]
    struct WakeFlag(AtomicBool);

    impl Wake for WakeFlag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    impl WakeFlag {
        fn is_first(self: &Arc<Self>, turn: &Ticket<'_>) -> bool {
            let waker = Waker::from(Arc::clone(self));
            turn.poll_first(&mut Context::from_waker(&waker)).is_ready()
        }

        fn was_woken(&self) -> bool {
            self.0.swap(false, Ordering::Relaxed)
        }
    }

    #[test]
    fn waiters_are_woken_in_order_and_wake_the_next_on_leaving() {
        let (queue, now) = (Queue::default(), Instant::now());
        let alarms: [Arc<WakeFlag>; 3] = Default::default();
        let mut turns: Vec<Ticket<'_>> =
            alarms.iter().map(|_| queue.join(now, Needs::Any)).collect();
        let first = alarms
            .iter()
            .zip(&turns)
            .map(|(alarm, turn)| alarm.is_first(turn));
        assert_eq!(first.collect::<Vec<_>>(), [true, false, false]);
        let was_woken = || alarms.each_ref().map(|alarm| alarm.was_woken());
        queue.wake_head();
        assert_eq!(was_woken(), [true, false, false]);
        turns.remove(0);
        assert_eq!(was_woken(), [false, true, false]);
        // A waiter that leaves from the middle wakes the first spuriously, so no wakeup is lost.
        assert!(alarms[1].is_first(&turns[0]));
        turns.remove(1);
        assert_eq!(was_woken(), [false, true, false]);
        turns.clear();
        assert!(queue.is_empty());
    }

    #[test]
    fn a_waiter_that_takes_no_capacity_blocks_no_other() {
        let (queue, now) = (Queue::default(), Instant::now());
        let alarms: [Arc<WakeFlag>; 4] = Default::default();
        let needs = [Needs::Some, Needs::Some, Needs::Any, Needs::Any];
        let turns = needs.map(|needs| queue.join(now, needs));
        let first = alarms
            .iter()
            .zip(&turns)
            .map(|(alarm, turn)| alarm.is_first(turn));
        assert_eq!(first.collect::<Vec<_>>(), [true, true, true, false]);
        queue.wake_head();
        let was_woken = alarms.each_ref().map(|alarm| alarm.was_woken());
        assert_eq!(was_woken, [true, true, true, false]);
    }

    #[test]
    fn the_timeout_is_short_while_there_is_a_standing_queue() {
        let (queue, now) = (Queue::default(), Instant::now());
        let limit = Duration::from_secs(5);
        let first = queue.join(now, Needs::Any);
        assert_eq!(first.timeout_for(limit), limit);
        assert_eq!(
            queue.join(now + limit / 2, Needs::Any).timeout_for(limit),
            limit
        );
        let late = queue.join(now + limit, Needs::Any);
        assert_eq!(late.timeout_for(limit), limit / 10);
        drop(first);
        assert_eq!(
            queue.join(now + limit, Needs::Any).timeout_for(limit),
            limit / 10
        );
        drop(late);
        assert_eq!(
            queue.join(now + limit, Needs::Any).timeout_for(limit),
            limit
        );
    }
}
