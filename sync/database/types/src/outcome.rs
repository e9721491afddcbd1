//! The arguments and the results of the operators' commands, for every topology.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::Error;

/// What the agent would do to a database.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = database::Plan)]
pub struct Plan {
    /// The database, without its password.
    pub database: String,
    /// Whether the agent's tables exist.
    pub installed: bool,
    /// The tables that can be replicated.
    pub tables: Vec<String>,
    /// The privileges that the agent needs.
    pub grants: Vec<String>,
    /// The statements of an installation, with the id offset of the first node.
    pub statements: Vec<String>,
    /// What stands in the way.
    pub problems: Vec<Error>,
}

impl Plan {
    /// What the application can notice once the statements have run.
    pub fn side_effects(&self) -> Vec<&'static str> {
        let engine = self
            .database
            .split(':')
            .next()
            .filter(|_| !self.statements.is_empty());
        let ids = "unless [database] id_stride = false, ids advance in steps of 16, which breaks seed scripts and, on MySQL, GORM's batch Create and Sequelize's bulkCreate";
        match engine {
            Some("mysql") => vec![
                ids,
                "an insert that generates no id can report the id of the agent's outbox entry as its insert id",
                "LOCK TABLES ... WRITE also locks the outbox, and so blocks writes to all other tables",
            ],
            Some("postgres") => vec![ids],
            Some("sqlite") => vec![
                "a table without an INTEGER PRIMARY KEY has different rowids on each node",
                "full-text indexes are not replicated",
                "the agent is a second writer, so the app needs a busy timeout and BEGIN IMMEDIATE",
            ],
            _ => Vec::new(),
        }
    }
}

/// What an operation changed.
#[derive(Clone, Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = database::Outcome)]
pub struct Outcome {
    /// The tables affected.
    pub tables: BTreeSet<String>,
    /// The file that holds the rows that were replaced.
    #[schema(value_type = Option<String>)]
    pub saved: Option<std::path::PathBuf>,
}

/// The result of comparing the nodes.
#[derive(Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(default)]
#[schema(as = database::Verification)]
pub struct Verification {
    /// The nodes that were compared.
    pub nodes: Vec<String>,
    /// What differs, up to 20 rows per node and table.
    pub differences: Vec<Difference>,
    /// Tables that were checked on each node, but changed too recently to compare between nodes.
    pub in_flight: BTreeSet<String>,
    /// The nodes that could not be compared, with the cause.
    pub failed: BTreeMap<String, String>,
}

/// Something that differs on one node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = database::Difference)]
pub struct Difference {
    /// The node.
    pub node: String,
    /// The table.
    pub table: String,
    /// The row's key by column, or null if it concerns the whole table.
    pub key: serde_json::Value,
    /// What differs.
    pub detail: String,
}

impl Difference {
    pub fn new(node: &str, table: &str, detail: impl Into<String>) -> Self {
        Self {
            node: node.to_owned(),
            table: table.to_owned(),
            key: serde_json::Value::Null,
            detail: detail.into(),
        }
    }
}

/// How a backup is restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restore {
    /// Writes its rows again. A database without tables receives everything.
    RollBack {
        /// Delete the rows that the backup lacks.
        delete_newer: bool,
    },
    /// Restores everything, and refuses a database that has rows.
    All {
        /// Save and replace such a database.
        force: bool,
    },
}

impl Restore {
    pub fn deletes(self) -> bool {
        match self {
            Self::RollBack { delete_newer } => delete_newer,
            Self::All { force } => force,
        }
    }
}

/// What a restore changed.
#[derive(Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(default)]
#[schema(as = database::Restored)]
pub struct Restored {
    /// The tables that were restored.
    pub tables: BTreeSet<String>,
    /// The file that holds the database as it was before.
    #[schema(value_type = Option<String>)]
    pub saved: Option<PathBuf>,
    /// The files that hold the server's other databases as they were before.
    #[schema(value_type = Vec<String>)]
    pub also_saved: Vec<PathBuf>,
    /// What was not restored, in words.
    pub omitted: Vec<String>,
    /// The server's accounts that were missing, and were created.
    pub accounts: Vec<String>,
    /// Data or accounts of the backup are among `omitted`.
    pub is_incomplete: bool,
}

impl From<Outcome> for Restored {
    fn from(Outcome { tables, saved }: Outcome) -> Self {
        Self {
            tables,
            saved,
            ..Self::default()
        }
    }
}
