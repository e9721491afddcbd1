//! Traffic splits and migrations between two groups of servers.
//!
//! A selector names a group: a label (`version=2`), ids (`n1,n2`), or `!` and either for all other servers.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Starts a gradual migration.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MigrationStart {
    /// The new group: a label such as `version=2`, or ids such as `n1,n2`. A leading `!` selects all others.
    pub to: String,
    /// The old group. By default the one that has all traffic, or else all other servers.
    pub from: Option<String>,
    /// Rising percentages that end with 100. By default 5, 50 and 100.
    pub steps: Option<Vec<u8>>,
    /// The minimum duration of a step. By default one minute.
    pub step_duration_ms: Option<u64>,
    /// Requests that each group must serve before a step passes. By default 50.
    pub requests_min: Option<u64>,
    /// Percentage points by which the new group's error rate may be higher. By default 1.
    pub error_margin_percent: Option<f64>,
    /// By how much the new group's mean latency may be higher. By default 100.
    pub latency_margin_ms: Option<u64>,
    /// Who requests it.
    pub by: Option<String>,
    /// The reason.
    pub why: Option<String>,
}

/// Sets a split that is not judged and does not advance.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MigrationSwitch {
    /// The group that receives the traffic. Required unless `back` is set.
    pub to: Option<String>,
    /// The other group. By default the one that has all traffic, or else all other servers.
    pub from: Option<String>,
    /// The share of `to`. By default 100.
    pub percent: Option<u8>,
    /// Send all traffic to the previous group.
    #[serde(default)]
    pub back: bool,
    /// Who requests it.
    pub by: Option<String>,
    /// The reason.
    pub why: Option<String>,
}

/// Passes the current step without waiting.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MigrationPromote {
    /// Pass all remaining steps.
    #[serde(default)]
    pub full: bool,
    /// Who requests it.
    pub by: Option<String>,
    /// The reason.
    pub why: Option<String>,
}

/// The traffic split of the cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct MigrationStatus {
    /// Null if traffic is not split.
    pub migration: Option<Migration>,
}

/// A split and its progress.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Migration {
    /// Its state.
    pub state: MigrationState,
    /// The share of `to`.
    pub percent: u8,
    /// The shares that it steps through.
    pub steps: Vec<u8>,
    /// What it waits for, or why it was aborted.
    pub message: String,
    /// When it last changed.
    pub since: String,
    /// Who started it.
    pub by: String,
    /// The agent that judges it.
    pub driver: Option<String>,
    /// Running agents that have not confirmed this share.
    pub unconfirmed: Vec<String>,
    /// The old group.
    pub from: MigrationGroup,
    /// The new group.
    pub to: MigrationGroup,
}

/// The state of a split.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum MigrationState {
    /// A step is being observed.
    #[default]
    Running,
    /// The step's time is over, but there is too little evidence to judge it.
    Waiting,
    /// Every step has passed.
    Completed,
    /// Traffic has returned to the old group.
    Aborted,
    /// An operator has set the share.
    Fixed,
}

impl MigrationState {
    /// Whether the share may still change by itself.
    pub fn is_active(self) -> bool {
        matches!(self, Self::Running | Self::Waiting)
    }
}

/// A group, and what all proxies have sent it during the current step.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct MigrationGroup {
    /// What selects its servers.
    pub selector: String,
    /// Their ids.
    pub servers: Vec<String>,
    /// Finished requests.
    pub requests: u64,
    /// Responses with a 5xx status, and failures that were not retried.
    pub errors: u64,
    /// The mean time to the response headers.
    pub latency_ms: f64,
}
