//! One entry of the task table, and its reported status.

use std::time::Duration;

use basic_agent_types::tasks::{Status, TaskView};
use basic_sync::model::{Dot, Key};

use super::super::queue::Queue;
use super::super::record::Record;

#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub(super) record: Record,
    pub(super) document: Key,
    /// The dot of the document write.
    pub(super) write: Option<Dot>,
    pub(super) next_attempt_at: Option<String>,
    /// Consecutive failures to write the document.
    pub(super) write_failures: u32,
}

/// What a worker needs to run a task.
#[derive(Debug, Clone)]
pub struct Job {
    /// The task's record.
    pub record: Record,
    /// The key of the document to write.
    pub document: Key,
    /// The dot of the document write, once it is done.
    pub write: Option<Dot>,
}

impl Entry {
    pub(super) fn new(record: Record, document: Key, write: Option<Dot>) -> Self {
        Self {
            record,
            document,
            write,
            next_attempt_at: None,
            write_failures: 0,
        }
    }

    /// Schedules the next attempt, and returns the record to persist.
    pub(super) fn put_later(
        &mut self,
        queue: &mut Queue<Key>,
        error: &str,
        (due, due_at): (Duration, String),
    ) -> Record {
        let task = &mut self.record.told;
        task.status = Status::Retrying;
        task.error = Some(error.to_owned());
        self.next_attempt_at = Some(due_at);
        let unwritten = self.write.is_none().then(|| self.document.clone());
        queue.put_later(self.record.number, task.priority, unwritten, due);
        self.record.clone()
    }

    pub(super) fn view(&self, id: &str) -> TaskView {
        TaskView {
            task_id: id.to_owned(),
            told: self.record.told.clone(),
            next_attempt_at: self.next_attempt_at.clone(),
        }
    }
}
