//! The status of database replication, for operators.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::error::Error;

/// The cluster's databases as one node sees them.
#[derive(Clone, Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(default)]
#[schema(as = database::Report)]
pub struct Report {
    /// Whether the database is replicated.
    pub mode: Topology,
    /// `mysql` (also for MariaDB), `postgres` or `sqlite`.
    pub engine: Option<String>,
    /// The state of this node's database.
    pub state: Option<State>,
    /// The preferred writer.
    pub writer: Option<String>,
    /// The number of tables that are captured.
    pub tables: usize,
    /// The number of withheld rows.
    pub conflicts: u64,
    /// Responses that this proxy has released before they were replicated.
    pub pending_responses: u64,
    /// Every node that has not left.
    pub nodes: Vec<NodeReport>,
}

/// One node's database.
#[derive(Clone, Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(default)]
#[schema(as = database::NodeReport)]
pub struct NodeReport {
    /// The node's name.
    pub node: String,
    /// Its state.
    pub state: State,
    /// Whether its application may be sent requests.
    pub serving: bool,
    /// Whether it has every change that a connected node has captured.
    pub caught_up: bool,
    /// What needs attention.
    pub problems: Vec<Error>,
}

/// What the agent does with the application's database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "kebab-case")]
#[schema(as = database::Topology)]
pub enum Topology {
    /// Nothing.
    #[default]
    NotConfigured,
    /// Each node has its own.
    Replicated,
    /// All nodes use the same.
    Shared,
    /// The agents run the servers, which replicate by themselves. All nodes use the writer's.
    Primary,
}

/// The state of one node's database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "kebab-case")]
#[schema(as = database::State)]
pub enum State {
    /// The agent is connecting.
    #[default]
    Starting,
    /// It needs to hear from other nodes before it can found or join the cluster.
    Waiting,
    /// It is making the initial copy or catching up.
    Copying,
    /// It captures and applies.
    Ready,
    /// A schema change or drift needs a decision.
    Paused,
    /// Its rows differ from the cluster's, and it needs `adopt`.
    Blocked,
    /// The agent's tables and triggers were removed.
    Uninstalled,
    /// Its agent does not respond, or has no database configured.
    Unreachable,
    /// Capture or apply fails.
    #[serde(other)]
    Unavailable,
}

/// One obstacle to restoring a withheld row. A violated `CHECK` constraint has none.
#[derive(Clone, Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(default)]
#[schema(as = database::Clash)]
pub struct Clash {
    /// The columns of the unique key or the foreign key.
    pub columns: Vec<String>,
    /// The other row that has this unique key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub row: Option<serde_json::Value>,
    /// Whether the other row is withheld too.
    pub withheld: bool,
    /// The table that lacks the row to which this foreign key refers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing_parent: Option<String>,
}

impl Clash {
    /// Another row has the same unique key.
    pub fn with_row(columns: Vec<String>, row: Option<serde_json::Value>, withheld: bool) -> Self {
        Self {
            columns,
            row,
            withheld,
            missing_parent: None,
        }
    }

    /// A foreign key refers to a row that the table `parent` lacks.
    pub fn without_parent(columns: Vec<String>, parent: String) -> Self {
        Self {
            columns,
            missing_parent: Some(parent),
            ..Self::default()
        }
    }
}

impl fmt::Display for Topology {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotConfigured => {
                "not configured: the app's own data is not replicated (see [database] url)"
            }
            Self::Replicated => "replicated",
            Self::Shared => "shared by all nodes",
            Self::Primary => "replicated by the engine",
        })
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some((engine, state)) = self.engine.as_ref().zip(self.state) else {
            return self.mode.fmt(f);
        };
        match state {
            State::Ready if self.mode == Topology::Primary => write!(f, "{}: {engine}", self.mode)?,
            State::Ready if self.tables == 1 => write!(f, "{}: {engine}, 1 table", self.mode)?,
            State::Ready => write!(f, "{}: {engine}, {} tables", self.mode, self.tables)?,
            _ => write!(
                f,
                "configured as {}, but {state} on this node: {engine}",
                self.mode
            )?,
        }
        let alone = if self.nodes.len() == 1 {
            ", which writes alone"
        } else {
            ""
        };
        self.writer
            .iter()
            .try_for_each(|writer| write!(f, ", writer {writer}{alone}"))
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}
