//! Errors, in the form in which operators see them: a stable code, the cause and the next step.

use serde::{Deserialize, Serialize};

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// A failed operation or a standing problem. It never contains row values.
#[derive(
    Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error, utoipa::ToSchema,
)]
#[error("{message}")]
#[schema(as = database::Error)]
pub struct Error {
    /// The kind of error.
    pub code: Code,
    /// The cause, with the table if there is one.
    pub message: String,
    /// What the operator should do.
    pub next: String,
    /// The table concerned.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub table: Option<String>,
}

/// The kinds of [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "kebab-case")]
#[schema(as = database::Code)]
pub enum Code {
    /// The database cannot be reached.
    Connection,
    /// The database rejected the credentials.
    Authentication,
    /// The database user lacks a privilege.
    Privilege,
    /// The database is read-only.
    ReadOnly,
    /// A disk is full.
    Full,
    /// A lock timeout, deadlock or concurrent schema change. Retrying helps.
    Busy,
    /// A row violates a constraint.
    Constraint,
    /// A row or a result exceeds a size limit.
    TooLarge,
    /// Another agent replicates the same database.
    SameDatabase,
    /// The schema changed in a way that other nodes do not follow.
    SchemaChanged,
    /// A peer's schema cannot be applied here.
    SchemaConflict,
    /// Rows changed without passing through the triggers.
    Drift,
    /// The database holds other rows than the cluster.
    DifferentRows,
    /// A table cannot be replicated.
    Unsupported,
    /// One of the application's triggers would fire again on apply.
    Trigger,
    /// Generated ids may collide with those of other nodes.
    Ids,
    /// Views, routines or triggers exist on some nodes only.
    MissingObjects,
    /// Rows are withheld.
    Conflicts,
    /// Another agent cannot be reached.
    Peer,
    /// No node accepts writes.
    NoWriter,
    /// A write may have been committed, but no in-sync standby has confirmed it.
    Unacknowledged = 23,
    /// Changes from before a failover collide with later ones, and wait for the writer's decision.
    Collision,
    /// The loss of one host could lose acknowledged writes, or need an operator.
    Redundancy,
    /// The node cannot tell whether it has the cluster's current rows.
    Isolated,
    /// The database server that the agent runs, or one of its tools, has failed.
    Server,
    /// Replication works, but something deserves a look.
    Advice,
    /// A risk of the chosen settings. It is shown, but does not count against the cluster's health.
    Hint,
    /// An override of the voters has replaced data that may have acknowledged writes. That data is saved.
    Displaced,
    // The last three keep their released numbers, and serde needs `Other` at the end.
    /// The request or setting is wrong.
    Invalid = 20,
    /// There is no such node or conflict.
    NotFound,
    /// Anything else, including the codes of newer versions.
    #[serde(other)]
    Other,
}

impl std::fmt::Display for Code {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.serialize(f)
    }
}

impl Error {
    /// An error with the usual next step for its code.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        let next = match code {
            Code::Connection => "check that the database exists and is running at [database] url",
            Code::Authentication => {
                "correct the user and password in [database] url or password_file"
            }
            Code::Privilege => "run the GRANT statements that `basic-agent database plan` prints",
            Code::ReadOnly => "make the database writable; replication resumes by itself",
            Code::Full => "free disk space; replication resumes by itself",
            Code::Busy => "retry; if it persists, end the long transaction that holds the lock",
            Code::Constraint => "correct the rows that violate the constraint",
            Code::TooLarge => "raise max_allowed_packet on MySQL, or shrink the row below 256 MiB",
            Code::SameDatabase => {
                "give each node its own database, or set [database] topology = \"shared\" on all nodes"
            }
            Code::SchemaChanged => {
                "run `basic-agent database schema apply --from NODE` with the node whose tables are correct"
            }
            Code::SchemaConflict => {
                "compare the nodes with `basic-agent database schema diff` and make the same change on this node"
            }
            Code::Drift => {
                "keep the change with `basic-agent database schema apply --from NODE`, or undo it with `basic-agent database repair --apply` on that node"
            }
            Code::DifferentRows => {
                "`basic-agent database adopt` on that node saves its rows to a file and copies the cluster's; with --as-source its rows become the cluster's"
            }
            Code::Unsupported => {
                "change the table, add it to [database] exclude on all nodes, or use topology \"primary\""
            }
            Code::Trigger => {
                "grant the agent SUPER, or wrap the trigger's body in `IF @basic_agent_applying IS NULL THEN ... END IF`"
            }
            Code::MissingObjects => "upgrade the agents of all nodes, which then copy them",
            Code::Conflicts => "review them with `basic-agent database conflicts list`",
            Code::Peer => {
                "start or upgrade that node's agent with [database] configured, or remove the node"
            }
            Code::NoWriter => {
                "restore the other nodes or the network. Only if those hosts are gone for good and stay off, override the vote with `basic-agent database writer NODE --lose-writes`"
            }
            Code::Unacknowledged => "check whether it took effect before you repeat it",
            Code::Displaced => {
                "copy the missing writes from the saved data into the cluster, and then delete it"
            }
            Code::Collision => "wait; this ends once the writer reaches this node",
            Code::Isolated => {
                "start the other nodes and check [peer] seeds and the firewall; if they are gone for good, run `basic-agent database writer NODE` on this node"
            }
            Code::Server => "fix the cause that the message names; the agent tries again by itself",
            Code::Ids
            | Code::Redundancy
            | Code::Advice
            | Code::Hint
            | Code::Invalid
            | Code::NotFound
            | Code::Other => "correct the cause that the message names",
        };
        Self {
            code,
            message: message.into(),
            next: next.to_owned(),
            table: None,
        }
    }

    /// Replaces the next step.
    pub fn next(self, next: impl Into<String>) -> Self {
        Self {
            next: next.into(),
            ..self
        }
    }

    /// Names the table, unless the error already names one.
    pub fn table(mut self, table: &str) -> Self {
        if self.table.is_none() {
            self.message = format!("table {table}: {}", self.message);
            self.table = Some(table.to_owned());
        }
        self
    }

    /// Whether replication works in spite of this problem.
    pub fn is_warning(&self) -> bool {
        matches!(
            self.code,
            Code::Ids
                | Code::MissingObjects
                | Code::Conflicts
                | Code::Busy
                | Code::Peer
                | Code::Collision
                | Code::Redundancy
                | Code::Advice
                | Code::Hint
        )
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        let code = match error.kind() {
            std::io::ErrorKind::StorageFull => Code::Full,
            _ => Code::Other,
        };
        Self::new(
            code,
            format!("a file in the data directory failed: {error}"),
        )
    }
}

impl From<serde_json::Error> for Error {
    fn from(error: serde_json::Error) -> Self {
        Self::new(
            Code::Invalid,
            format!("malformed replication metadata: {error}"),
        )
    }
}
