//! `/v1/safety`: what the loss of a host, or a mistake, would cost now.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// How safe the data is, as one node sees it. Times are in RFC 3339 format.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Safety {
    /// Why this node accepts no writes to the database, or else why visitors get no pages.
    pub outage: Option<String>,
    /// What the site's visitors get at this node.
    #[serde(default)]
    pub site: SiteState,
    /// The conditions of each node that has data, and its rank as the next writer.
    #[serde(default)]
    pub candidates: Vec<crate::candidacy::NodeCandidacy>,
    /// What the failure of a host would mean.
    pub redundancy: Redundancy,
    /// How many hosts may fail at once, in the sense of `redundancy`.
    pub hosts_may_fail: usize,
    /// The data that the failure of a host can lose, each as `PLACE on NODE`. `redundancy` is then at best `asynchronous`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreplicated: Vec<String>,
    /// The state of the scheduled backups.
    pub backups: BackupState,
    /// When the newest scheduled backup began.
    pub backup_taken: Option<String>,
    /// Whether that backup is in S3-compatible storage.
    pub backup_is_offsite: bool,
    /// Whether `backup list` names something that it omits.
    pub backup_omits: bool,
    /// The newest moment that the continuous backup can restore.
    pub restorable_until: Option<String>,
    /// When the writer took over from another node, by failover or handover, if that is known.
    pub writer_changed: Option<String>,
    /// The Redis servers and their writer record, on a node with `[redis]`. `outage` and `redundancy` take them into account.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redis: Option<crate::database::DatabaseStatus>,
    /// The servers of `[databases.NAME]` and their writer records, by name. `redundancy` takes them into account.
    #[serde(default, skip_serializing_if = "std::collections::BTreeMap::is_empty")]
    pub databases: std::collections::BTreeMap<String, crate::database::DatabaseStatus>,
    /// The cluster's last backup drill.
    pub drill: Option<Drill>,
    /// Whether no scheduled drill has finished for two intervals.
    #[serde(default)]
    pub drill_is_overdue: bool,
    /// Whether this node is a witness. It has no data, so it reports that no host may fail: ask another node.
    #[serde(default)]
    pub is_witness: bool,
}

/// What the site's visitors get.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[schema(as = safety::SiteState)]
pub enum SiteState {
    /// An app serves them.
    Serving,
    /// They get none of the app's pages. `outage` says why.
    Down,
    /// Neither is known, as while the app starts.
    #[default]
    #[serde(other)]
    Unknown,
}

/// A trial restore of the newest backup.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(as = safety::Drill)]
pub struct Drill {
    /// The node that ran it.
    pub node: String,
    /// When it ended.
    pub finished: String,
    /// How long the download, the restore and the checks took.
    pub duration_ms: u64,
    /// What it has checked and what it could not, in words.
    pub checked: Vec<String>,
    /// Whether it has only read the backup's database, and not loaded it into the engine.
    pub skipped_database: bool,
    /// Why it failed.
    pub error: Option<String>,
}

/// What the failure of a host would mean.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[schema(as = safety::Redundancy)]
pub enum Redundancy {
    /// No acknowledged write to the database is lost, and another node takes over.
    Automatic,
    /// No acknowledged write to the database is lost, but an operator may have to choose the writer.
    Manual,
    /// The writes that it has not yet replicated are lost.
    Asynchronous,
    /// The database is shared, and the agent does not replicate it.
    External,
    /// No other host is known to be up to date.
    #[default]
    #[serde(other)]
    None,
}

/// The state of the scheduled backups of all nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[schema(as = safety::BackupState)]
pub enum BackupState {
    /// They are on schedule, or the first is not yet late.
    Scheduled,
    /// The latest attempt of every node failed.
    Failing,
    /// They are late, or the nodes that took them are gone.
    Stopped,
    /// No node has a schedule.
    #[default]
    #[serde(other)]
    None,
}
