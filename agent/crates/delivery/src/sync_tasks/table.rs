//! The task table: this node's queued, running and finished tasks.
//!
//! Pure: callers pass the time, as text for display and as uptime for the queue. Memory is bounded by [`Queue`] for
//! unfinished tasks and by [`FINISHED_MAX`] for finished ones; task data is stored elsewhere. Each update reflects
//! what is already stored or is about to be.

mod entry;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use basic_agent_types::tasks::statistics::Statistics;
use basic_agent_types::tasks::{Counts, Status, Target, TargetStatus, TaskView};
use basic_sync::model::{Dot, Key};

use super::queue::{Full, Queue};
use super::record::Record;

pub use entry::Job;

use entry::Entry;

/// Maximum number of finished tasks that are retained.
pub const FINISHED_MAX: usize = 1000;

/// The id of a task.
pub type Id = Arc<str>;

/// This node's queued, running and finished tasks.
#[derive(Debug)]
pub struct TaskTable {
    queue: Queue<Key>,
    entries: HashMap<Id, Entry>,
    /// The ids of unfinished tasks, by sequence number.
    numbers: HashMap<u64, Id>,
    /// In order of completion.
    finished: VecDeque<Id>,
    finished_max: usize,
    last: u64,
    refused: u64,
    statistics: Statistics,
}

impl TaskTable {
    /// Creates an empty table that queues `capacity` tasks and retains `finished_max` finished ones.
    pub fn new(capacity: usize, finished_max: usize) -> Self {
        Self {
            queue: Queue::new(capacity),
            entries: HashMap::new(),
            numbers: HashMap::new(),
            finished: VecDeque::new(),
            finished_max,
            last: 0,
            refused: 0,
            statistics: Statistics::default(),
        }
    }

    /// Reserves a slot for a task that is about to be stored, and returns its sequence number.
    ///
    /// # Errors
    /// [`Full`].
    pub fn hold(&mut self, priority: i64) -> Result<u64, Full> {
        self.queue
            .hold(priority)
            .inspect_err(|_| self.refused += 1)?;
        Ok(self.next_number())
    }

    /// Allocates the next sequence number.
    pub fn next_number(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// Releases the slot of a task that was not stored.
    pub fn let_go(&mut self, priority: i64) {
        self.queue.let_go(priority);
    }

    /// Queues a stored task in its reserved slot.
    pub fn accept(&mut self, id: Id, record: Record, document: Key) {
        self.statistics.total_sync_tasks += 1;
        self.queue
            .put(record.number, record.told.priority, Some(document.clone()));
        self.numbers.insert(record.number, id.clone());
        self.entries.insert(id, Entry::new(record, document, None));
    }

    /// Adds a task found in the store, at startup or after its node was removed. Finished tasks
    /// must be added in order of completion.
    pub fn resume(&mut self, id: Id, mut record: Record, document: Key, write: Option<Dot>) {
        self.last = self.last.max(record.number);
        if record.told.status.is_final() {
            self.finished.push_back(id.clone());
            self.entries.insert(id, Entry::new(record, document, write));
            return;
        }
        self.statistics.total_sync_tasks += 1;
        record.told.status = Status::Queued;
        let unwritten = write.is_none().then(|| document.clone());
        self.queue.hold_anyway(record.told.priority);
        self.queue
            .put(record.number, record.told.priority, unwritten);
        self.numbers.insert(record.number, id.clone());
        self.entries.insert(id, Entry::new(record, document, write));
    }

    /// Dequeues the next task and marks it as running.
    pub fn take(&mut self, now: Duration) -> Option<(Id, Job)> {
        let id = self.numbers.get(&self.queue.take(now)?)?.clone();
        let entry = self.entries.get_mut(&id)?;
        entry.record.told.status = Status::Running;
        entry.next_attempt_at = None;
        let Entry {
            record,
            document,
            write,
            ..
        } = entry.clone();
        Some((
            id,
            Job {
                record,
                document,
                write,
            },
        ))
    }

    /// When the next retry is due.
    pub fn next_due(&self) -> Option<Duration> {
        self.queue.next_due()
    }

    /// Records that a task's document is written. The task now waits for its targets.
    pub fn written(&mut self, id: &str, write: Dot, version: Option<String>, at: &str) {
        let Some(entry) = self.entries.get_mut(id) else {
            return;
        };
        entry.write = Some(write);
        entry.write_failures = 0;
        let task = &mut entry.record.told;
        task.version = version.or(task.version.take());
        task.written_at.get_or_insert_with(|| at.to_owned());
        self.queue.written(entry.record.number, &entry.document);
    }

    /// Records a target's confirmation.
    pub fn confirmed(&mut self, id: &str, target: &str, at: &str) {
        let Some(entry) = self.entries.get_mut(id) else {
            return;
        };
        let state = entry.record.told.targets.get_mut(target);
        if let Some(state) = state.filter(|state| state.status != TargetStatus::Confirmed) {
            *state = Target {
                status: TargetStatus::Confirmed,
                at: Some(at.to_owned()),
                reason: None,
            };
            self.statistics.target(target).success += 1;
        }
    }

    /// Records why a target has not confirmed.
    pub fn explain(&mut self, id: &str, target: &str, reason: Option<&str>) {
        let Some(entry) = self.entries.get_mut(id) else {
            return;
        };
        if let Some(state) = entry.record.told.targets.get_mut(target) {
            state.reason = reason.map(str::to_owned);
        }
    }

    /// Schedules a retry at `due` after a failed attempt. Returns the record to persist.
    pub fn retry(
        &mut self,
        id: &str,
        attempts: u32,
        error: &str,
        due: (Duration, String),
    ) -> Option<Record> {
        let entry = self.entries.get_mut(id)?;
        self.statistics.retry_sync_tasks += 1;
        entry.record.told.attempts = attempts;
        Some(entry.put_later(&mut self.queue, error, due))
    }

    /// Delays a task whose local write failed. The targets are not at fault, so no retry is used
    /// up. Returns the number of consecutive write failures.
    pub fn hold_up(&mut self, id: &str, error: &str, due: (Duration, String)) -> u32 {
        let Some(entry) = self.entries.get_mut(id) else {
            return 0;
        };
        entry.write_failures = entry.write_failures.saturating_add(1);
        entry.put_later(&mut self.queue, error, due);
        entry.write_failures
    }

    /// The number of consecutive failures to write a task's document.
    pub fn held_up(&self, id: &str) -> u32 {
        self.entries.get(id).map_or(0, |entry| entry.write_failures)
    }

    /// Finishes a task, successfully or with `error`. Returns the record to persist and the ids of
    /// evicted tasks.
    pub fn finish(
        &mut self,
        id: &Id,
        attempts: u32,
        error: Option<&str>,
        at: &str,
    ) -> Option<(Record, Vec<Id>)> {
        let entry = self.entries.get_mut(id)?;
        self.numbers.remove(&entry.record.number);
        self.queue.written(entry.record.number, &entry.document);
        let task = &mut entry.record.told;
        task.attempts = attempts;
        task.error = error.map(str::to_owned);
        task.finished_at = Some(at.to_owned());
        task.status = match error {
            None => Status::Completed,
            Some(_) => Status::Failed,
        };
        match error {
            None => self.statistics.completed_sync_tasks += 1,
            Some(_) => self.statistics.failed_sync_tasks += 1,
        }
        let late = task.targets.iter_mut();
        for (name, target) in late.filter(|(_, target)| target.status != TargetStatus::Confirmed) {
            target.status = TargetStatus::Failed;
            self.statistics.target(name).failed += 1;
        }
        let record = entry.record.clone();
        self.finished.push_back(id.clone());
        Some((record, self.forget()))
    }

    /// Evicts the oldest finished tasks beyond the limit, and returns their ids.
    pub fn forget(&mut self) -> Vec<Id> {
        let excess = self.finished.len().saturating_sub(self.finished_max);
        let evicted: Vec<Id> = self.finished.drain(..excess).collect();
        for id in &evicted {
            self.entries.remove(id);
        }
        evicted
    }

    /// Removes a task that was never stored or that belongs to another node.
    pub fn drop_task(&mut self, id: &str) {
        if let Some(entry) = self.entries.remove(id) {
            self.numbers.remove(&entry.record.number);
            self.queue.written(entry.record.number, &entry.document);
        }
    }

    /// A task's stored form.
    pub fn record(&self, id: &str) -> Option<&Record> {
        self.entries.get(id).map(|entry| &entry.record)
    }

    /// A task's displayed form.
    pub fn view(&self, id: &str) -> Option<TaskView> {
        self.entries.get(id).map(|entry| entry.view(id))
    }

    /// Up to `limit` tasks, newest first, optionally filtered by status.
    pub fn list(&self, status: Option<Status>, limit: usize) -> Vec<TaskView> {
        let wanted = self
            .entries
            .iter()
            .filter(|(_, entry)| status.is_none_or(|status| entry.record.told.status == status));
        let mut wanted: Vec<_> = wanted.collect();
        wanted.sort_unstable_by_key(|(_, entry)| std::cmp::Reverse(entry.record.number));
        wanted.truncate(limit);
        wanted
            .into_iter()
            .map(|(id, entry)| entry.view(id))
            .collect()
    }

    /// Statistics of all tasks since the agent started.
    pub fn statistics(&self) -> Statistics {
        self.statistics.clone()
    }

    /// The number of tasks in each state.
    pub fn counts(&self) -> Counts {
        let mut counts = Counts {
            refused: self.refused,
            ..Counts::default()
        };
        for id in self.numbers.values() {
            match self.record(id).map(|record| record.told.status) {
                Some(Status::Running) => counts.running += 1,
                Some(Status::Retrying) => counts.retrying += 1,
                _ => counts.queued += 1,
            }
        }
        counts
    }
}

#[cfg(test)]
pub(crate) mod tests;
