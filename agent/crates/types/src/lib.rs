//! Requests, responses and error codes of the HTTP API, and the vocabulary that the agent's crates share.
//!
//! A client may be older or newer than the agent, so responses ignore unknown fields and default missing ones.
//! Requests reject unknown fields. Times are RFC 3339; fields that end in `_ms` are milliseconds.
//!
//! | Subject | Modules |
//! |---|---|
//! | Errors | `problem` |
//! | The cluster | `status`, `members`, `nodes`, `settings`, `keys`, `access`, `audit`, `jobfirst` |
//! | Documents | `data`, `replication`, `quarantine`, `verify`, `restore` |
//! | The database and the safety of the data | `database`, `safety` |
//! | The app | `autopilot` (also backups and scaling advice), `app_reason`, `jobs`, `inspection` |
//! | The site | `proxy`, `public`, `https` |
//! | Releases | `deploy`, `files`, `migration` |
//! | Deliveries | `tasks`, `sinks`, `links` |
//! | Observability | `finding`, `finding_kind`, `events`, `event_kind`, `alerts`, `logs`, `series` |
//!
//! Two modules hold rules, without IO. `candidacy` weighs a node's conditions for each of its duties, and `condition`
//! defines starting, ready and crashed.

pub mod access;
pub mod alerts;
pub mod app_reason;
pub mod audit;
pub mod autopilot;
pub mod candidacy;
pub mod condition;
pub mod data;
pub mod database;
pub mod deploy;
pub mod event_kind;
pub mod events;
pub mod files;
pub mod finding;
mod finding_kind;
pub mod https;
pub mod inspection;
pub mod jobfirst;
pub mod jobs;
pub mod keys;
pub mod links;
pub mod logs;
pub mod members;
pub mod migration;
pub mod nodes;
pub mod problem;
pub mod proxy;
pub mod public;
pub mod quarantine;
pub mod replication;
pub mod restore;
pub mod safety;
pub mod series;
pub mod settings;
pub mod sinks;
pub mod status;
pub mod tasks;
pub mod verify;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The prefix of the collections that hold the agents' own records.
pub const RESERVED_PREFIX: &str = "agent.";
/// The media type of a backup.
pub const BACKUP_TYPE: &str = "application/vnd.basic-agent.backup";

/// Who requests a change and why, for the audit log.
#[derive(
    Debug, Default, serde::Serialize, serde::Deserialize, utoipa::ToSchema, utoipa::IntoParams,
)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct Attribution {
    /// Who requests it.
    pub by: Option<String>,
    /// The reason.
    pub why: Option<String>,
}

/// Formats a time as RFC 3339 in UTC. A time after the year 9999, which only a faulty peer can
/// announce, gives an empty string.
pub fn rfc3339(time: std::time::SystemTime) -> String {
    const YEAR_10000: std::time::Duration = std::time::Duration::from_secs(253_402_300_800);
    let since = time
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap_or_default();
    if since >= YEAR_10000 {
        return String::new();
    }
    humantime::format_rfc3339_millis(std::time::UNIX_EPOCH + since).to_string()
}

/// Milliseconds since 1970.
pub fn millis(time: SystemTime) -> u64 {
    duration_ms(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

/// Milliseconds since 1970 as RFC 3339 text.
pub fn rfc3339_of_ms(ms: u64) -> String {
    UNIX_EPOCH
        .checked_add(Duration::from_millis(ms))
        .map_or_else(String::new, rfc3339)
}

/// A duration in whole milliseconds.
pub fn duration_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn yes() -> bool {
    true
}
