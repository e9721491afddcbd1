//! Responses of `/v1/sync/tasks`. Every field is optional.

use std::collections::BTreeMap;

use serde::Deserialize;

/// Tasks of one agent.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct SyncTaskList {
    pub(crate) items: Vec<SyncTask>,
}

/// One of them.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct SyncTask {
    pub(crate) task_id: Option<String>,
    pub(crate) status: Option<String>,
    pub(crate) collection: Option<String>,
    pub(crate) key: Option<String>,
    pub(crate) priority: Option<i64>,
    pub(crate) attempts: Option<u64>,
    pub(crate) accepted_at: Option<String>,
    pub(crate) finished_at: Option<String>,
    pub(crate) next_attempt_at: Option<String>,
    pub(crate) targets: BTreeMap<String, SyncTarget>,
    pub(crate) error: Option<String>,
}

/// One target's part of it.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct SyncTarget {
    pub(crate) status: Option<String>,
    pub(crate) at: Option<String>,
    pub(crate) reason: Option<String>,
}
