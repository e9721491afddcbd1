//! Sync tasks and sinks.

pub mod sync_tasks;
