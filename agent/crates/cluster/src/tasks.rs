//! The background tasks of the agent, by name.
//!
//! Tasks run for the life of the agent. An early exit or panic is a bug: the agent reports the task and shuts down
//! gracefully rather than continuing without it.

use std::collections::HashMap;
use std::future::Future;

use basic_os::meter;
use tokio::runtime::Handle;
use tokio::task::{Id, JoinError, JoinSet};

/// A task ended while the agent was still running.
#[derive(Debug, thiserror::Error)]
pub enum TaskEnded {
    /// It returned.
    #[error("the background task \"{0}\" exited unexpectedly; this is a bug, please report it")]
    Returned(&'static str),
    /// It panicked.
    #[error("the background task \"{name}\" failed; this is a bug, please report it")]
    Panicked {
        /// Which task.
        name: &'static str,
        /// The panic.
        source: JoinError,
    },
}

/// The running tasks. Dropping this aborts them.
#[derive(Debug, Default)]
pub struct Tasks {
    running: JoinSet<()>,
    names: HashMap<Id, &'static str>,
}

impl Tasks {
    /// Starts a task.
    pub fn spawn(&mut self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        let id = self.running.spawn(meter::named(name, task)).id();
        self.names.insert(id, name);
    }

    /// Starts a task on another runtime, with which it may end.
    pub fn spawn_on(
        &mut self,
        runtime: &Handle,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let id = self
            .running
            .spawn_on(meter::named(name, task), runtime)
            .id();
        self.names.insert(id, name);
    }

    /// Waits until a task has ended. Without tasks it waits forever.
    pub async fn ended(&mut self) -> TaskEnded {
        let Some(ended) = self.running.join_next_with_id().await else {
            return std::future::pending().await;
        };
        let id = ended.as_ref().map_or_else(JoinError::id, |(id, ())| *id);
        let name = self.names.remove(&id).unwrap_or("unknown");
        match ended {
            Ok(_) => TaskEnded::Returned(name),
            // Its runtime has ended.
            Err(error) if error.is_cancelled() => TaskEnded::Returned(name),
            Err(source) => TaskEnded::Panicked { name, source },
        }
    }

    /// Waits until the task with this name has ended; others may end before it.
    pub async fn until_ended(&mut self, name: &'static str) {
        while self.names.values().any(|running| *running == name) {
            self.ended().await;
        }
    }

    /// Aborts all tasks and waits for them to finish.
    pub async fn stop(&mut self) {
        self.running.shutdown().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_task_that_ends_or_panics_is_named() {
        let mut tasks = Tasks::default();
        tasks.spawn("forever", std::future::pending());
        tasks.spawn("short", async {});
        assert!(matches!(tasks.ended().await, TaskEnded::Returned("short")));
        tasks.spawn("broken", async { panic!("on purpose") });
        assert!(matches!(
            tasks.ended().await,
            TaskEnded::Panicked { name: "broken", .. }
        ));
        tasks.spawn("second", async {});
        tasks.until_ended("second").await;
        tasks.stop().await;
    }
}
