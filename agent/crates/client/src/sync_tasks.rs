//! Responses of `/v1/sync/tasks`. Every field is optional.

use std::collections::BTreeMap;

use serde::Deserialize;

/// Tasks of one agent.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct SyncTaskList {
    pub items: Vec<SyncTask>,
}

/// One of them.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct SyncTask {
    pub task_id: Option<String>,
    pub status: Option<String>,
    pub collection: Option<String>,
    pub key: Option<String>,
    pub priority: Option<i64>,
    pub attempts: Option<u64>,
    pub accepted_at: Option<String>,
    pub finished_at: Option<String>,
    pub next_attempt_at: Option<String>,
    pub targets: BTreeMap<String, SyncTarget>,
    pub error: Option<String>,
}

/// One target's part of it.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct SyncTarget {
    pub status: Option<String>,
    pub at: Option<String>,
    pub reason: Option<String>,
}
