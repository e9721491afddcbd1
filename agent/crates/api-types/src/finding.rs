//! Findings: what needs attention, with cause, evidence and next step.

use std::fmt;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::rfc3339;

/// How urgent a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// It does not work.
    Error,
    /// It works, and deserves a look. Unknown severities read as this.
    #[serde(other)]
    Warning,
}

/// What a finding is about, the more urgent first. Several kinds of problem can share a code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Code {
    /// Two processes have one node id.
    IdentityConflict,
    /// The disk under the data directory does not respond.
    DiskStuck,
    /// The last write failed for lack of space.
    DiskFull,
    /// The last write failed on the disk.
    DiskFailed,
    /// Data in this node's store failed its checksum.
    StoreCorrupt,
    /// The disk under the data directory is full, or nearly.
    DiskNearlyFull,
    /// An agent with another secret, or of another cluster, speaks to this one.
    StrangeAgent,
    /// A member's heartbeats have stopped.
    MemberFailed,
    /// A supervised app failed too often and is no longer restarted.
    AppCrashLoop,
    /// A supervised app is waiting to be launched.
    AppNotRunning,
    /// An app is not healthy.
    AppUnhealthy,
    /// Another service responds at an app's address.
    AppMistaken,
    /// A member's app cannot be reached from here.
    AppUnreachable,
    /// A member has no address that requests may go to.
    NoEndpoint,
    /// A node's SQL database has a problem.
    Database,
    /// Another member refuses writes.
    WritesRefused,
    /// This node could not apply a shared file.
    ConfigNotApplied,
    /// A shared file has concurrent edits.
    ConfigConflict,
    /// The release of a shared file was aborted automatically.
    ConfigAborted,
    /// Data does not reach a member.
    ReplicationBroken,
    /// Nodes hold different data.
    DataDiffers,
    /// A member's data belongs to a cluster with a history of its own.
    ReplicaForeign,
    /// A member has missed garbage-collected deletions.
    ReplicaStale,
    /// A member was absent for too long and is fenced.
    ReplicaFenced,
    /// This node is installing a snapshot.
    Filling,
    /// Quarantined writes await a decision.
    WritesExported,
    /// The version vector is nearing its size limit.
    StartsTooMany,
    /// The list of replicas is full or nearly full.
    CopiesTooMany,
    /// Absent members prevent the collection of tombstones.
    DeletionsKept,
    /// A clock is off.
    ClockOff,
    /// Writes came with dates far ahead.
    DatedAhead,
    /// Other nodes do not reach this one.
    NotReached,
    /// No other member was found.
    Alone,
    /// A seed does not respond, or its name does not resolve.
    SeedSilent,
    /// This agent gets too little CPU time.
    Stalled,
    /// The limit of open files is nearly reached, or too low.
    FileLimit,
    /// This node is still catching up.
    CatchingUp,
    /// A member's heartbeats are late.
    MemberSuspect,
    /// A member was removed and still runs.
    RemovedStillRuns,
    /// A member is out of rotation by an operator's decision.
    OperatorDecision,
    /// A migration was rolled back or is waiting, or a traffic split cannot be honoured.
    Migration,
    /// Changed settings are invalid or need a restart.
    SettingsNotApplied,
    /// Not all members use the same key.
    KeysDiffer,
    /// A scheduled backup failed.
    BackupFailed,
    /// The load calls for more nodes.
    TooFewNodes,
    /// An access token expires within three days.
    TokenExpiring,
    /// A tenant's write exceeded its quota.
    TenantQuota,
    /// The list of members cannot be saved.
    RosterLost,
    /// Events are not kept on disk.
    JournalLost,
    /// Log lines cannot be read or stored.
    LogsLost,
    /// Spans do not reach the collector.
    TracesLost,
    /// A receiver does not accept alert notifications.
    AlertReceiverFails,
    /// An event hook fails.
    HookFails,
    /// A sink cannot deliver.
    SinkFailing,
    /// A sink has dead letters.
    SinkDeadLetters,
    /// A receiver differs from its source, or could not be read back.
    SinkInconsistent,
    /// Nodes have different settings for a sink.
    SinkSettingsDiffer,
    /// A link to another cluster has no connection.
    LinkDown,
    /// A link transfers nothing, because of an operator or a fault.
    LinkPaused,
    /// A linked cluster is far behind.
    LinkLagging,
    /// A code that only a newer agent knows.
    #[serde(other)]
    Unknown,
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// One thing that needs attention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Finding {
    /// How urgent it is.
    pub severity: Severity,
    /// A stable name for programs.
    pub code: Code,
    /// The member that it is about, if it is about one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// What else it is about, such as a sink. Findings with different subjects are separate alerts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// What is wrong.
    pub fact: String,
    /// Since when.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// What is most likely behind it.
    pub cause: String,
    /// How that is known.
    pub evidence: String,
    /// What to do now.
    pub next: String,
}

impl Default for Finding {
    fn default() -> Self {
        Self::warning(Code::Unknown, "")
    }
}

impl Finding {
    /// Something does not work.
    pub fn error(code: Code, fact: impl Into<String>) -> Self {
        Self::new(Severity::Error, code, fact)
    }

    /// Something works but needs attention.
    pub fn warning(code: Code, fact: impl Into<String>) -> Self {
        Self::new(Severity::Warning, code, fact)
    }

    /// Whether its severity is `error`.
    pub fn is_error(&self) -> bool {
        self.severity == Severity::Error
    }

    /// Sets the node concerned.
    pub fn about(self, node: impl ToString) -> Self {
        Self {
            node: Some(node.to_string()),
            ..self
        }
    }

    /// Sets the subject. Without a node, the finding then concerns the whole cluster.
    pub fn subject(self, subject: impl ToString) -> Self {
        Self {
            subject: Some(subject.to_string()),
            ..self
        }
    }

    /// Sets when it began.
    pub fn since(self, since: SystemTime) -> Self {
        Self {
            since: Some(rfc3339(since)),
            ..self
        }
    }

    /// Sets the likely cause.
    pub fn cause(self, cause: impl Into<String>) -> Self {
        Self {
            cause: cause.into(),
            ..self
        }
    }

    /// Sets the evidence.
    pub fn evidence(self, evidence: impl Into<String>) -> Self {
        Self {
            evidence: evidence.into(),
            ..self
        }
    }

    /// Sets the next step.
    pub fn next(self, next: impl Into<String>) -> Self {
        Self {
            next: next.into(),
            ..self
        }
    }

    /// A finding without cause, evidence or next step.
    pub fn new(severity: Severity, code: Code, fact: impl Into<String>) -> Self {
        Self {
            severity,
            code,
            node: None,
            subject: None,
            fact: fact.into(),
            since: None,
            cause: String::new(),
            evidence: String::new(),
            next: String::new(),
        }
    }
}
