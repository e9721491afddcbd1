//! Sync tasks: deliver data to named nodes, using the JobFirst-compatible `ClusterSyncTask`.
//!
//! A task is accepted once it is on the local disk, and is queued by priority. A worker writes its data as a
//! replicated document and waits until each target has it on disk. The inputs are requests, the members and peer
//! acknowledgements. The outputs are writes, one record per task in `agent.tasks`, and statistics.
//!
//! - [`task`]: request parsing. [`timestamp`]: its timestamps.
//! - [`queue`]: ordering and capacity. [`progress`]: the status of each
//!   target. [`table`]: the task table. These are pure.
//! - [`record`]: the stored and displayed form. [`handle`]: submit and list. `refusal`: errors. `targets`: target
//!   selection.
//! - `runner`, `attempt`, `confirm`: execution. `takeover`: tasks of removed nodes. `shared`: their common state.
//!
//! **Guarantees.** A task accepted with 202 survives `kill -9`. Its data is staged in `agent.task-data` until one
//! commit writes the document and updates the task's record. It therefore takes effect exactly once, and the agent
//! resumes unfinished tasks after a restart. While this node cannot write, tasks wait without using up retries.
//!
//! **Why data is staged.** Priority cannot affect data that is already replicating. Only `workers` tasks run at a
//! time, which keeps peer links free for urgent ones. Tasks for one document keep their order regardless of
//! priority, or older data would win; earlier tasks inherit a later one's priority.
//!
//! **Failures.** A rejected request changes nothing. If targets time out or are known to be down, the task is
//! retried and eventually fails, but its data is still written and reaches them when they return. A removed target,
//! or data that the store rejects, fails it immediately. Only the accepting node runs a task, or its successor
//! after removal; other nodes just show the record.

mod attempt;
mod confirm;
pub mod handle;
pub mod progress;
pub mod queue;
pub mod record;
mod refusal;
mod runner;
mod shared;
pub mod table;
mod takeover;
mod targets;
pub mod task;
pub mod timestamp;

pub use handle::{Submitted, SyncTasks};
pub use refusal::SubmitError;
pub use task::{Task, TaskError};
