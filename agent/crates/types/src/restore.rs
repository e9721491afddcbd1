//! `/v1/restore`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The source of a merged backup, and what became of its writes.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Restored {
    pub cluster: String,
    pub node: String,
    pub taken: String,
    pub writes: u64,
    /// Applied.
    pub taken_in: u64,
    /// New to this node, but older than its data.
    pub superseded: u64,
    /// Already applied.
    pub known: u64,
    /// Already applied, to documents that were deleted since and stay deleted.
    pub deleted: u64,
    /// Quarantined; see `/v1/sync/exported`.
    pub exported: u64,
    /// Node and key records, which are never restored.
    pub left_out: u64,
}

/// An audit record of a rollback that the client performs with ordinary writes.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RollbackNote {
    pub stage: RollbackStage,
    pub by: Option<String>,
    pub why: Option<String>,
}

/// The progress of a rollback.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(tag = "restore", rename_all = "lowercase", deny_unknown_fields)]
pub enum RollbackStage {
    Begun {
        cluster: String,
        node: String,
        taken: String,
        delete_newer: bool,
    },
    Ended {
        written: u64,
        deleted: u64,
        refused: u64,
    },
    #[serde(rename = "broken off")]
    Aborted {
        written: u64,
        deleted: u64,
        refused: u64,
    },
}

/// A request to roll the database server back to a data directory that `restore --at` has replayed on the agent's host.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ServerRollback {
    /// The id of the replay.
    pub replay: String,
    /// The moment that it has reached, for the audit log.
    pub moment: Option<String>,
    /// Only check that this agent can use the replay.
    #[serde(default)]
    pub dry_run: bool,
    pub by: Option<String>,
    pub why: Option<String>,
}

/// A site that applies another one's continuous backup. Times are in RFC 3339 format.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct StandbySite {
    /// The directory or the URL of the backups.
    pub place: String,
    /// This site has all that the other had acknowledged before this time, by the other's clock.
    pub moment: Option<String>,
    /// How long ago that was.
    pub lag_ms: Option<u64>,
    /// Whether the last look at the storage has found nothing newer.
    pub has_all_stored: bool,
    /// Whether a base copy is being downloaded or replayed.
    pub is_copying: bool,
    /// Why the last attempt has failed.
    pub error: Option<String>,
    /// What the backup lacks, in words.
    pub omitted: Vec<String>,
    /// After a promotion, whether the other site had stopped cleanly and stored all its writes. `null` if that is unknown.
    #[serde(default)]
    pub ended_cleanly: Option<bool>,
}

/// A request to make a standby site the cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Promotion {
    /// Go on although the other site still stores its log, or the storage cannot be read.
    #[serde(default)]
    pub force: bool,
    pub by: Option<String>,
    pub why: Option<String>,
}

/// The result of restoring a snapshot of Redis.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct RedisRestored {
    /// The keys that were written. Those that have expired since are not.
    pub keys: u64,
    /// The snapshot of the previous data on the node that received the restore, unless Redis was empty.
    #[schema(value_type = Option<String>)]
    pub saved: Option<std::path::PathBuf>,
}

/// What a backup with a database or files says about itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupNotes {
    /// The names of its directories.
    pub directories: Vec<String>,
    /// The names of the further database servers whose dumps it has, in their order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub databases: Vec<String>,
    /// What it lacks, in words.
    pub omitted: Vec<String>,
    /// The same, with the reasons. An earlier release has stored none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub omissions: Option<Vec<basic_database_types::Omission>>,
    /// Its node's settings and secrets, as JSON. Only an encrypted, scheduled backup has them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settings: Option<String>,
}

/// Announces a restore that is about to change the cluster in several steps.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RestoreBegun {
    /// The backup or the time that is restored, in words. The agent keeps 200 characters.
    pub source: String,
}

/// Whether a restore was unfinished before the request.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct RestoreProgress {
    pub was_unfinished: bool,
}
