//! A task's stored form, kept in `agent.tasks` under its id, and its displayed form.
//!
//! Other agents and later versions read this format: fields may be added but never changed.

use std::time::SystemTime;

use basic_agent_types::tasks::Told;
use serde::{Deserialize, Serialize};

/// A task's stored record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The task's sequence number, in the order in which the node accepted tasks.
    pub number: u64,
    /// A hash of the task's contents.
    pub fingerprint: String,
    /// The fields that the API shows.
    #[serde(flatten)]
    pub told: Told,
}

/// Formats a time as RFC 3339 with milliseconds.
pub fn moment(time: SystemTime) -> String {
    humantime::format_rfc3339_millis(time).to_string()
}
