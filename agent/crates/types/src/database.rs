//! Requests to `/v1/database`. The responses are the reports of `basic_database_types`.

use std::collections::BTreeMap;

use basic_database_types::{Clash, Failover, Report};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The cluster's databases and its writer, as one node sees them.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DatabaseStatus {
    #[serde(flatten)]
    pub report: Report,
    #[serde(default)]
    pub failover: Failover,
}

impl DatabaseStatus {
    /// Joins the two parts.
    pub fn new(report: Report, failover: Failover) -> Self {
        Self { report, failover }
    }
}

/// What keeps a withheld row from being restored as it is.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Clashes {
    pub items: Vec<Clash>,
}

/// Makes a node the preferred writer.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetWriter {
    pub node: String,
    pub by: Option<String>,
    pub why: Option<String>,
}

/// Pauses automatic failover, or ends a pause.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PauseFailover {
    /// How long the pause lasts from now, at most a day. 0 ends it.
    pub seconds: u32,
    pub by: Option<String>,
    pub why: Option<String>,
}

/// Copies one node's schema to the others.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ApplySchema {
    pub from: String,
    pub by: Option<String>,
    pub why: Option<String>,
}

/// Restarts a database server that the agent runs.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RestartServer {
    /// The server of `[databases.NAME]`. By default, it is that of `[database]`.
    pub name: Option<String>,
    pub by: Option<String>,
    pub why: Option<String>,
}

/// A completed restart.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ServerRestarted {
    /// The nodes whose servers have restarted, in that order.
    pub nodes: Vec<String>,
}

/// Replaces this node's differing rows with the cluster's.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Adopt {
    /// Make this node's rows the cluster's instead.
    #[serde(default)]
    pub as_source: bool,
    pub by: Option<String>,
    pub why: Option<String>,
}

/// Resolves a withheld row.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ResolveConflict {
    pub action: ConflictResolution,
    /// Columns to change in a restored row.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub set: Option<BTreeMap<String, Option<String>>>,
    pub by: Option<String>,
    pub why: Option<String>,
}

/// Whether to delete a withheld row or insert it again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ConflictResolution {
    Discard,
    Restore,
}
