//! A task as it is kept in `agent.tasks` under its id, and as it is shown.
//!
//! Other agents and later versions read this format: fields may be added but never changed.

use std::time::SystemTime;

pub use basic_agent_api_types::tasks::{Status, Target, TargetStatus, TaskView, Told};
use serde::{Deserialize, Serialize};

/// A task as it is kept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Its place in the order in which the node accepted tasks.
    pub number: u64,
    /// The same for tasks that say the same.
    pub fingerprint: String,
    /// What is shown.
    #[serde(flatten)]
    pub told: Told,
}

/// A moment as text.
pub fn moment(time: SystemTime) -> String {
    humantime::format_rfc3339_millis(time).to_string()
}
