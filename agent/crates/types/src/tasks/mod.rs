//! `/v1/sync/tasks`. Tasks are also stored in this format: fields may be added but never changed.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

pub mod statistics;

pub use statistics::{Statistics, TargetCounts};

/// A JobFirst-compatible task. `data_type` and `data` are required.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, expecting = "a ClusterSyncTask, a JSON object")]
pub struct ClusterSyncTask {
    pub task_id: Option<String>,
    pub source_node: Option<String>,
    /// Empty means all nodes.
    pub target_nodes: Option<Vec<String>>,
    #[schema(example = "user")]
    pub data_type: Option<String>,
    #[schema(example = json!({"id": 1}))]
    #[schema(value_type = Value, required = false)]
    pub data: Option<Box<RawValue>>,
    pub priority: Option<i64>,
    pub timestamp: Option<String>,
}

/// A newly submitted task.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct TaskAccepted {
    pub task_id: String,
    pub status: String,
}

/// The tasks that this node has accepted, newest first.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct TaskList {
    pub items: Vec<TaskView>,
}

/// What has become of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[schema(as = TaskStatus)]
pub enum Status {
    /// It waits for its turn.
    Queued,
    /// It is being carried out.
    Running,
    /// An attempt has failed; it waits for the next.
    Retrying,
    /// Every target has it on disk.
    Completed,
    /// Its retries are exhausted.
    Failed,
}

impl Status {
    /// All of them.
    pub const ALL: [Status; 5] = [
        Self::Queued,
        Self::Running,
        Self::Retrying,
        Self::Completed,
        Self::Failed,
    ];

    /// The name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Queued => "queued",
            Self::Running => "running",
            Self::Retrying => "retrying",
            Self::Completed => "completed",
            Self::Failed => "failed",
        }
    }

    /// Whether nothing more will happen.
    pub fn is_final(self) -> bool {
        matches!(self, Self::Completed | Self::Failed)
    }
}

/// One target's part of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = TaskTarget)]
pub struct Target {
    /// Where it stands.
    pub status: TargetStatus,
    /// When it confirmed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
    /// What keeps it from that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// Where a target stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[schema(as = TaskTargetStatus)]
pub enum TargetStatus {
    /// It has not confirmed yet.
    Waiting,
    /// It has the data on disk.
    Confirmed,
    /// It has not confirmed, and is not waited for any longer.
    Failed,
}

impl Target {
    /// A target that has not confirmed yet.
    pub fn waiting() -> Self {
        Self {
            status: TargetStatus::Waiting,
            at: None,
            reason: None,
        }
    }
}

/// The replicated state of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = TaskDetails)]
pub struct Told {
    /// What has become of it.
    pub status: Status,
    /// The node that carries it out: the one that accepted it, ...
    pub node: String,
    /// ... or one that took it over from this other, which was removed from the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub taken_over_from: Option<String>,
    /// The sender, as submitted.
    pub source_node: Option<String>,
    /// The nodes that it names.
    pub target_nodes: Vec<String>,
    /// The type of data.
    pub data_type: String,
    /// The higher, the sooner.
    pub priority: i64,
    /// The creation time, as submitted.
    pub timestamp: Option<String>,
    /// The collection and ...
    pub collection: String,
    /// ... the key of the document that the data becomes, ...
    pub key: String,
    /// ... and the version that it became; not known before it is written, and not kept until the next change.
    pub version: Option<String>,
    /// Attempts that have ended.
    pub attempts: u32,
    /// When it was accepted, ...
    pub accepted_at: String,
    /// ... became a document, ...
    pub written_at: Option<String>,
    /// ... and came to its end.
    pub finished_at: Option<String>,
    /// Each target's part.
    pub targets: BTreeMap<String, Target>,
    /// Why the last attempt failed.
    pub error: Option<String>,
}

/// A task as it is shown.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TaskView {
    /// Its id.
    pub task_id: String,
    /// Its state.
    #[serde(flatten)]
    pub told: Told,
    /// When it is tried again; known on the node that carries it out.
    pub next_attempt_at: Option<String>,
}

/// How many there are.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = TaskCounts)]
pub struct Counts {
    /// Tasks that wait for their turn.
    pub queued: usize,
    /// Tasks that are being carried out.
    pub running: usize,
    /// Tasks that wait for a retry.
    pub retrying: usize,
    /// Requests that were rejected with 429 since the start.
    pub refused: u64,
}
