//! Supervised apps, scheduled backups, scaling advice and service discovery.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::series::UnreachableNode;

/// The apps of all nodes.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct AppProcesses {
    /// One entry per node.
    pub nodes: Vec<AppProcess>,
}

/// One node's app.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct AppProcess {
    /// The node's id.
    pub node: String,
    /// What its process is doing.
    pub state: ProcessState,
    /// Whether the responding agent's proxy sends it requests.
    pub serving: bool,
    /// The id of its main process.
    pub pid: Option<i32>,
    /// Automatic restarts since its agent started.
    pub restarts: u64,
    /// Why it is not running.
    pub error: Option<String>,
    /// The last output of the process that failed.
    pub last_lines: Vec<String>,
}

impl AppProcess {
    /// The error together with the last output.
    pub fn failure(&self) -> Option<String> {
        Some(with_lines(self.error.as_deref()?, &self.last_lines))
    }
}

/// The state of an app's process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ProcessState {
    /// The agent does not launch it.
    Unsupervised,
    /// The agent is catching up or shutting down.
    Stopped,
    /// The shared file with its environment is missing.
    Waiting,
    /// It has not passed a health check yet.
    Starting,
    /// It has passed a health check.
    Running,
    /// It was sent SIGTERM.
    Stopping,
    /// It failed and will be restarted.
    Backoff,
    /// It failed too often and will not be restarted.
    CrashLoop,
    /// Its agent did not respond.
    #[default]
    #[serde(other)]
    Unknown,
}

/// Everything that the agents launch.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct AppList {
    /// The app of each node.
    pub nodes: Vec<AppProcess>,
    /// Each node's launched app, services and jobs.
    pub services: Vec<ServiceProcess>,
}

/// The app, a service or a job on one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ServiceProcess {
    /// The node's id.
    pub node: String,
    /// The name of its table, or `app`.
    pub name: String,
    /// What it is.
    pub kind: ServiceKind,
    /// Its systemd service or timer.
    pub unit: Option<String>,
    /// Whether it runs only on the writer.
    pub on_writer: bool,
    /// Whether it has a health check.
    pub is_checked: bool,
    /// Where it is in its life cycle.
    pub phase: Phase,
    /// The id of its main process.
    pub pid: Option<i32>,
    /// Automatic restarts since its agent started.
    pub restarts: u64,
    /// The restarts by systemd that were not seen to follow a successful exit.
    pub unit_crashes: u64,
    /// The failed runs that the agent itself has restarted.
    pub exits: u64,
    /// What is wrong with it.
    pub error: Option<String>,
    /// Its last output, if something is wrong.
    pub last_lines: Vec<String>,
}

impl ServiceProcess {
    /// The error together with the last output.
    pub fn failure(&self) -> Option<String> {
        Some(with_lines(self.error.as_deref()?, &self.last_lines))
    }
}

/// The table that describes a launched process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ServiceKind {
    /// `[app]`.
    App,
    /// `[services.NAME]`.
    Service,
    /// `[jobs.NAME]`.
    Job,
    /// A kind of a newer version.
    #[default]
    #[serde(other)]
    Unknown,
}

/// The life cycle of the app, a service or a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[schema(as = ServicePhase)]
pub enum Phase {
    /// It is not meant to run on this node now.
    Stopped,
    /// It waits for its next due time.
    Scheduled,
    /// It has not passed a health check since its launch.
    Starting,
    /// It runs, and passes its health check if it has one.
    Ready,
    /// Its health check waits behind requests.
    Busy,
    /// It keeps exiting, or fails its health check.
    Failing,
    /// A phase of a newer version.
    #[default]
    #[serde(other)]
    Unknown,
}

fn with_lines(error: &str, last_lines: &[String]) -> String {
    match last_lines {
        [] => error.to_owned(),
        lines => format!("{error}; its last lines: {lines:?}"),
    }
}

/// A request to restart an app.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AppRestart {
    /// The operator's name, for the audit log.
    pub by: Option<String>,
    /// The reason, for the audit log.
    pub why: Option<String>,
    /// How long draining, starting and returning to rotation may each take; 60,000 by default.
    pub timeout_ms: Option<u32>,
    /// Restart even the only node that accepts requests.
    pub force: bool,
}

/// The scheduled backups of all nodes.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ClusterBackupList {
    /// The nodes that have a schedule.
    pub nodes: Vec<NodeBackups>,
    /// The nodes that are down, or whose version lacks this report.
    pub unreachable: Vec<UnreachableNode>,
}

/// A node and its scheduled backups.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct NodeBackups {
    /// The node's id.
    pub node: String,
    /// What `GET /v1/backups` returns on that node.
    #[serde(flatten)]
    pub report: BackupReport,
}

impl NodeBackups {
    /// Joins the two parts.
    pub fn new(node: String, report: BackupReport) -> Self {
        Self { node, report }
    }
}

/// One node's scheduled backups.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct BackupSchedule {
    /// The retained backups, newest first.
    pub files: Vec<BackupFile>,
    /// Why the latest attempt failed.
    pub error: Option<String>,
}

/// A scheduled backup.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct BackupFile {
    /// Its name in the backup directory.
    pub name: String,
    /// Its size.
    pub bytes: u64,
    /// When it was taken, in RFC 3339 format.
    pub taken: String,
}

/// One node's scheduled backups, with their settings. Times are in RFC 3339 format.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct BackupReport {
    /// Where they are stored.
    pub directory: String,
    /// The time between two backups.
    pub interval_ms: u64,
    /// How many are retained.
    pub keep: u16,
    /// Whether new ones are encrypted.
    pub encrypted: bool,
    /// When the next attempt is due, unless it is due already.
    pub next: Option<String>,
    /// When the newest one was taken.
    pub last_success: Option<String>,
    /// The latest failure since the agent started.
    pub last_failure: Option<BackupFailure>,
    /// Why the latest attempt failed.
    pub error: Option<String>,
    /// The retained backups, newest first.
    pub files: Vec<KeptBackup>,
    /// What the continuous backup can restore, oldest first. Absent without one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restorable: Option<Vec<RestorableSpan>>,
}

/// A time without gaps in the continuous backup.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct RestorableSpan {
    /// Its first second.
    pub from: String,
    /// Its last second.
    pub until: String,
}

/// A failed attempt to take a scheduled backup.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct BackupFailure {
    /// When it failed.
    pub at: String,
    /// The cause.
    pub error: String,
}

/// A scheduled backup, and what it lacks.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct KeptBackup {
    /// The file.
    #[serde(flatten)]
    pub file: BackupFile,
    /// What it lacks, in words; `null` if this node has no record of it.
    pub omitted: Option<Vec<String>>,
    /// The same, with the reasons. Only the agent that has listed the backup has them.
    #[serde(skip)]
    pub omissions: Option<Vec<basic_database_types::Omission>>,
}

/// How many nodes the load calls for.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ScalingAdvice {
    /// The nodes that were running.
    pub nodes: u16,
    /// The recommended count, once the agent has observed one window.
    pub recommended: Option<u16>,
    /// What the count is based on.
    pub reasons: Vec<String>,
}

/// A target group of Prometheus HTTP service discovery.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ScrapeTargets {
    /// Addresses as `host:port`.
    pub targets: Vec<String>,
    /// Their labels.
    pub labels: BTreeMap<String, String>,
}
