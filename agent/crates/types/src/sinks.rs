//! Sinks: targets, dead letters, service tasks and verification.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::{IntoParams, ToSchema};

use crate::tasks::{ClusterSyncTask, TaskView};

/// Whether a sink may have this name.
pub fn is_name(name: &str) -> bool {
    (1..=64).contains(&name.len())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

/// The form of a sink's requests.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum SinkFormat {
    /// JobFirst's sync task.
    #[default]
    Jobfirst,
    /// CloudEvents 1.0 in structured mode.
    Cloudevents,
    /// A body from a template.
    Template,
}

/// When changes are sent.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum SinkMode {
    /// At once.
    #[default]
    Realtime,
    /// Once per interval.
    NearRealtime,
    /// Once per interval, many per request.
    Batch,
}

/// What a sink is doing.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum SinkState {
    /// No node has begun to deliver.
    #[default]
    Starting,
    /// It is idle or delivering.
    Active,
    /// The last request failed.
    Retrying,
    /// Requests keep failing, so one is tried at a time.
    CircuitOpen,
    /// It cannot read its source or has too many dead letters.
    Blocked,
    /// Delivery is switched off.
    Paused,
}

/// The result of a verification.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum SinkVerdict {
    /// The target has no read-back.
    #[default]
    Unverifiable,
    /// No difference was found, but not every key was compared.
    Incomplete,
    /// At least one key differs.
    Inconsistent,
    /// Every key matches.
    Consistent,
}

/// The configured sinks.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct SinkList {
    /// By name.
    pub items: Vec<SinkStatus>,
}

/// One sink. Its counters cover the whole cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct SinkStatus {
    /// The sink.
    pub name: String,
    /// The receiver's host and port.
    pub address: String,
    /// Where changes come from.
    pub source: String,
    /// The form of its requests.
    pub format: SinkFormat,
    /// When changes are sent.
    pub mode: SinkMode,
    /// The node that delivers.
    pub owner: Option<String>,
    /// What it is doing.
    pub state: SinkState,
    /// The result of the last health check.
    pub healthy: Option<bool>,
    /// Why it is failing.
    pub error: Option<String>,
    /// Changes and tasks delivered.
    pub success: u64,
    /// Changes and tasks dead-lettered.
    pub failed: u64,
    /// Requests repeated.
    pub retries: u64,
    /// Tasks and repairs waiting. Changes wait in the source and are not counted.
    pub queued: u64,
    /// Dead letters held.
    pub dead_letters: u64,
    /// How long the current backlog has been in delivery.
    pub lag_seconds: f64,
    /// Nodes that lack the sink or have other settings for it.
    pub differing_nodes: Vec<String>,
    /// The last verification.
    pub verification: Option<SinkVerification>,
}

/// Selects a page of dead letters.
#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct DeadLetterQuery {
    /// Only those of this sink.
    pub target: Option<String>,
    /// The `next` of the previous page.
    pub after: Option<String>,
    /// The page size: 100 by default, at most 1,000.
    pub limit: Option<usize>,
}

/// A page of dead letters.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct DeadLetterList {
    /// By id.
    pub items: Vec<DeadLetter>,
    /// The cursor of the next page.
    pub next: Option<String>,
}

/// A change or task that could not be delivered.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct DeadLetter {
    /// Its id.
    pub id: String,
    /// The sink.
    pub target: String,
    /// The row's key.
    pub key: String,
    /// The id that was sent.
    pub task_id: String,
    /// Such as `user.created`.
    pub event_type: String,
    /// The cause.
    pub error: String,
    /// Requests made.
    pub attempts: u32,
    /// When it last failed.
    pub failed_at: String,
    /// When it is tried again.
    pub retry_at: Option<String>,
}

/// Dead letters to retry or drop; all if nothing is named.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct DeadLetterSelection {
    /// Only this one.
    pub id: Option<String>,
    /// Only those of this sink.
    pub target: Option<String>,
    /// Who requests it.
    pub by: Option<String>,
    /// The reason.
    pub why: Option<String>,
}

/// How much an operation affected.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct SinkCount {
    /// Dead letters, jobs or records.
    pub count: usize,
}

/// Asks for a preview.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SinkTest {
    /// The row; by default the first, or a sample if there is none.
    pub key: Option<String>,
}

/// A request that was not sent.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct SinkPreview {
    /// The method.
    pub method: String,
    /// The URL.
    pub url: String,
    /// The headers, without credentials.
    pub headers: BTreeMap<String, String>,
    /// The body.
    pub body: String,
    /// Why the health check from this node failed.
    pub health_error: Option<String>,
}

/// Asks for a repair.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SinkRepair {
    /// Send the differing rows again, instead of only listing them.
    pub apply: bool,
    /// Who requests it.
    pub by: Option<String>,
    /// The reason.
    pub why: Option<String>,
}

/// The summary of a verification.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct SinkVerification {
    /// The result.
    pub verdict: SinkVerdict,
    /// When it ended.
    pub at: String,
    /// Keys compared.
    pub checked: u64,
    /// Keys that differ.
    pub differing: u64,
    /// Keys that were not compared because a change is on its way.
    pub pending: u64,
    /// The share of the compared keys that match.
    pub ratio: Option<f64>,
    /// Why it ended early.
    pub error: Option<String>,
}

/// A verification or repair.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct SinkReport {
    /// The sink.
    pub target: String,
    /// What was found, before any repair.
    #[serde(flatten)]
    pub summary: SinkVerification,
    /// The first 1,000 differences.
    pub differences: Vec<SinkDifference>,
    /// With `apply`, the keys that matched after they were sent again.
    pub repaired: Option<u64>,
}

/// A difference between the source and a target.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct SinkDifference {
    /// The row.
    pub key: String,
    /// The field; none if the whole row is missing or should be.
    pub field: Option<String>,
    /// What the source has.
    pub expected: Value,
    /// What the target has.
    pub actual: Value,
}

/// JobFirst's request to send data to a service. Go's zero values mean unset.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ServiceSyncTask {
    /// The idempotency key; generated if unset.
    pub task_id: Option<String>,
    /// Sent as `X-Sync-Source`.
    pub source_service: Option<String>,
    /// A sink. `NAME` includes its instances `NAME-2`, `NAME-3` and so on.
    pub target_service: String,
    /// An entity such as `user`, or an event type such as `user.deleted`.
    pub data_type: String,
    /// The entity's fields.
    #[schema(value_type = Object)]
    pub data: Map<String, Value>,
    /// `realtime`, `near-realtime` or `batch`; by default the sink's mode.
    pub sync_mode: Option<String>,
    /// When it was made, in RFC 3339.
    pub timestamp: Option<String>,
}

/// A submitted `ServiceSyncTask`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ServiceTaskStatus {
    /// Its id.
    pub task_id: String,
    /// `queued`, `retrying`, `completed` or `failed`.
    pub status: String,
    /// As submitted.
    pub source_service: Option<String>,
    /// As submitted.
    pub target_service: String,
    /// As submitted.
    pub data_type: String,
    /// The mode in effect.
    pub sync_mode: SinkMode,
    /// When it was accepted.
    pub accepted_at: String,
    /// The most requests that a target needed.
    pub attempts: u32,
    /// By sink.
    pub targets: BTreeMap<String, ServiceTaskTarget>,
}

/// One sink's part of a task.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ServiceTaskTarget {
    /// `waiting`, `confirmed` or `failed`.
    pub status: String,
    /// When it was confirmed or failed.
    pub at: Option<String>,
    /// Why it failed.
    pub reason: Option<String>,
}

/// The body of `POST /v1/sync/tasks`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(untagged)]
pub enum AnySyncTask {
    /// For nodes.
    Cluster(ClusterSyncTask),
    /// For a service.
    Service(ServiceSyncTask),
}

/// The status of either kind of task.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
pub enum AnyTaskStatus {
    /// For a service.
    Service(Box<ServiceTaskStatus>),
    /// For nodes.
    Cluster(Box<TaskView>),
}
