//! Requests, responses and error codes of the HTTP API.

pub mod access;
pub mod event_kind;
pub mod finding;
pub mod migration;
pub mod problem;
pub mod settings;

use std::time::{SystemTime, UNIX_EPOCH};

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

/// A moment as RFC 3339 text in UTC. One after the year 9999, which only a faulty
/// peer can announce, is no text.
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
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
