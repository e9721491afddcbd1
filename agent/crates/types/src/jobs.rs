//! Jobs, and the writer on which they run.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::database::DatabaseStatus;

/// The jobs in one node's settings.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct JobList {
    /// In the order of their names.
    pub jobs: Vec<Job>,
}

/// One job.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Job {
    /// The name of its table.
    pub name: String,
    /// A cron expression. A worker has none.
    pub schedule: Option<String>,
    /// The zone of the schedule.
    pub time_zone: String,
    /// In RFC 3339 format, like the other times.
    pub next_due: Option<String>,
    /// The last 20 runs on any node, newest first.
    pub runs: Vec<JobRun>,
}

/// One run of a job.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct JobRun {
    /// Where it ran.
    pub node: String,
    /// The time of the schedule. A worker and a run on demand have none.
    pub due: Option<String>,
    /// When it started.
    pub started: String,
    /// When it ended, if that is known.
    pub ended: Option<String>,
    /// How it ended.
    pub outcome: JobOutcome,
    /// Its exit code, as a shell would report it.
    pub exit_code: Option<i32>,
    /// It outlasted the next due time, which was therefore left out.
    pub was_overdue: bool,
}

/// How a run ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum JobOutcome {
    /// It has not ended.
    Running,
    /// It exited with code 0.
    Succeeded,
    /// It exited with another code, or could not be started.
    Failed,
    /// It was stopped after its timeout.
    TimedOut,
    /// Its node stopped being the writer.
    Interrupted,
    /// It did not start, because there was no writer at its due time.
    Skipped = 6,
    // It keeps its released number, and serde needs it at the end.
    /// An outcome of a newer version.
    #[default]
    #[serde(other)]
    Unknown = 5,
}

/// A job was started on demand.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct JobStarted {
    /// The writer.
    pub node: String,
}

/// The writer, with any topology or none.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct WriterStatus {
    /// Whether the responding node is the writer, and accepts writes.
    pub is_writer: bool,
    /// Whether all requests go to the writer, as with `[app] run_on = "writer"`.
    #[serde(default)]
    pub app_on_writer: bool,
    /// PostgreSQL's logical replication slots, in all database servers. A change of the writer loses them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub logical_slots: Vec<String>,
    /// Without a replicated database, its nodes are those that can become the writer.
    #[serde(flatten)]
    pub status: DatabaseStatus,
}

impl WriterStatus {
    /// The status as `node` reports it.
    pub fn new(node: &str, status: DatabaseStatus) -> Self {
        let own = status.report.nodes.iter().find(|own| own.node == node);
        let refuses = |problem: &basic_database_types::Error| {
            problem.code == basic_database_types::Code::NoWriter
        };
        let accepts = own.is_some_and(|own| own.serving && !own.problems.iter().any(refuses));
        let is_writer = accepts && status.report.writer.as_deref() == Some(node);
        Self {
            is_writer,
            app_on_writer: false,
            logical_slots: Vec::new(),
            status,
        }
    }
}

/// Refuses a planned change of the writer that would lose these logical replication slots.
pub fn refuse_slot_loss(slots: &[String]) -> Result<(), basic_database_types::Error> {
    if slots.is_empty() {
        return Ok(());
    }
    let message = format!(
        "the writer was not moved, because that loses these logical replication slots, whose readers would miss changes: {}",
        slots.join(", ")
    );
    let next = "drop each slot with pg_drop_replication_slot once its reader no longer needs it, or give --lose-slots to `handover`, `deploy` or `configure` (lose_slots in the API). Each reader then needs a new snapshot";
    Err(
        basic_database_types::Error::new(basic_database_types::Code::Redundancy, message)
            .next(next),
    )
}

/// A request to move the writer by a vote.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Handover {
    /// The next writer. By default, the agent chooses an in-sync standby.
    pub node: Option<String>,
    /// Go on although the writer has logical replication slots, which the next one lacks.
    #[serde(default)]
    pub lose_slots: bool,
    pub by: Option<String>,
    pub why: Option<String>,
}

/// A completed handover.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct HandedOver {
    /// The node that accepts writes now.
    pub writer: String,
    /// The writer before. It is the same node if there was nothing to do.
    pub previous: Option<String>,
    /// Why the previous writer did not first complete its continuous backup. The new one continues it.
    pub backup_error: Option<String>,
    /// What the new writer's host lacks or has otherwise than the previous one's, such as "lacks the package php-gd".
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub host_differences: Vec<String>,
}
