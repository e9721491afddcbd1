//! Sync tasks and sinks.

pub mod sinks;
pub mod sync_tasks;
