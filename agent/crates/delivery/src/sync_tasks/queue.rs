//! Task ordering and queue capacity.
//!
//! A pure queue of sequence numbers, assigned in order of acceptance. The highest priority goes first, then the
//! lowest number, with two exceptions:
//! - every [`AGED_EVERY`]th pick takes the oldest task, to prevent starvation;
//! - tasks for one document stay in order until they are [`written`](Queue::written): a task picked by priority
//!   yields to the earliest task for its document.
//!
//! **Capacity.** A task is rejected if queued tasks of equal or higher priority fill the capacity. An extra tenth
//! lets urgent tasks enter a full queue, and is the hard limit. A task holds a slot from before it is stored until
//! it is dequeued, and again while it waits for a retry.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;
use std::time::Duration;

/// One in this many picks takes the oldest waiting task.
pub const AGED_EVERY: u64 = 8;

/// The queue has no capacity for a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{waiting} tasks are already queued, {before} of them with this priority or a higher one")]
pub struct Full {
    /// The number of waiting tasks.
    pub waiting: usize,
    /// How many of them would run first.
    pub before: usize,
}

/// The waiting tasks. `D` identifies a document.
#[derive(Debug)]
pub struct Queue<D> {
    capacity: usize,
    /// The number of reserved slots, by priority.
    reserved: BTreeMap<i64, usize>,
    /// Tasks that are ready to run, by age.
    ready: BTreeMap<u64, Waiting<D>>,
    /// The ready tasks, by priority.
    order: BTreeSet<(Reverse<i64>, u64)>,
    /// Delayed tasks, by due time.
    delayed: BTreeMap<(Duration, u64), Waiting<D>>,
    /// Tasks that have not written their document yet, by document. Includes running tasks.
    unwritten: HashMap<D, BTreeSet<u64>>,
    taken: u64,
}

#[derive(Debug, Clone)]
struct Waiting<D> {
    priority: i64,
    /// `None` once the document is written.
    document: Option<D>,
}

impl<D: Clone + Eq + Hash> Queue<D> {
    /// Creates an empty queue for `capacity` tasks.
    pub fn new(capacity: usize) -> Self {
        Self {
            capacity,
            reserved: BTreeMap::new(),
            ready: BTreeMap::new(),
            order: BTreeSet::new(),
            delayed: BTreeMap::new(),
            unwritten: HashMap::new(),
            taken: 0,
        }
    }

    /// The number of reserved slots: tasks that are waiting or about to be queued.
    pub fn waiting(&self) -> usize {
        self.reserved.values().sum()
    }

    /// Reserves a slot for a task.
    ///
    /// # Errors
    /// [`Full`].
    pub fn hold(&mut self, priority: i64) -> Result<(), Full> {
        let waiting = self.waiting();
        let before = self
            .reserved
            .range(priority..)
            .map(|(_, reserved)| reserved)
            .sum();
        if before >= self.capacity || waiting >= self.capacity + self.capacity.div_ceil(10) {
            return Err(Full { waiting, before });
        }
        self.hold_anyway(priority);
        Ok(())
    }

    /// Reserves a slot even if the queue is full.
    pub fn hold_anyway(&mut self, priority: i64) {
        *self.reserved.entry(priority).or_default() += 1;
    }

    /// Releases a slot.
    pub fn let_go(&mut self, priority: i64) {
        if let Some(reserved) = self.reserved.get_mut(&priority) {
            *reserved -= 1;
            if *reserved == 0 {
                self.reserved.remove(&priority);
            }
        }
    }

    /// Enqueues a task in its reserved slot, ready to run. `document` is the document that it will
    /// write.
    pub fn put(&mut self, number: u64, priority: i64, document: Option<D>) {
        if let Some(document) = &document {
            self.unwritten
                .entry(document.clone())
                .or_default()
                .insert(number);
        }
        self.order.insert((Reverse(priority), number));
        self.ready.insert(number, Waiting { priority, document });
    }

    /// Requeues a task to run at `due`. `document` is the document that it has yet to write.
    pub fn put_later(&mut self, number: u64, priority: i64, document: Option<D>, due: Duration) {
        self.hold_anyway(priority);
        self.delayed
            .insert((due, number), Waiting { priority, document });
    }

    /// Records that a dequeued task has written its document, or never will.
    pub fn written(&mut self, number: u64, document: &D) {
        if let Some(numbers) = self.unwritten.get_mut(document) {
            numbers.remove(&number);
            if numbers.is_empty() {
                self.unwritten.remove(document);
            }
        }
    }

    /// When the next delayed task is due.
    pub fn next_due(&self) -> Option<Duration> {
        self.delayed.keys().next().map(|(due, _)| *due)
    }

    /// Dequeues the next task and releases its slot.
    pub fn take(&mut self, now: Duration) -> Option<u64> {
        self.wake(now);
        let aged = self.taken % AGED_EVERY == AGED_EVERY - 1;
        let mut by_age = self.ready.keys().copied();
        let mut by_priority = self.order.iter().map(|(_, number)| *number);
        let next = match aged {
            true => by_age.find_map(|number| self.head(number)),
            false => by_priority.find_map(|number| self.head(number)),
        }?;
        let Waiting { priority, .. } = self.ready.remove(&next)?;
        self.order.remove(&(Reverse(priority), next));
        self.let_go(priority);
        self.taken += 1;
        Some(next)
    }

    fn wake(&mut self, now: Duration) {
        while let Some(first) = self
            .delayed
            .first_entry()
            .filter(|first| first.key().0 <= now)
        {
            let ((_, number), waiting) = first.remove_entry();
            self.order.insert((Reverse(waiting.priority), number));
            self.ready.insert(number, waiting);
        }
    }

    /// The task to run when `number` is picked: the earliest one for the same document. `None`
    /// while that task is running or delayed.
    fn head(&self, number: u64) -> Option<u64> {
        let Some(document) = self.ready.get(&number)?.document.as_ref() else {
            return Some(number);
        };
        let head = self.unwritten.get(document)?.first()?;
        self.ready.contains_key(head).then_some(*head)
    }
}

#[cfg(test)]
mod tests;
