//! The kinds of findings: one name for each problem, and the released code that it is reported under.
//!
//! The set of codes is closed, so a new problem gets a kind here and a row in `agent/docs/runbook.md`.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::finding::Code;

/// Each entry is a code, which is also a kind, and then the other kinds that are reported under it.
macro_rules! kinds {
    ($($code:ident $(: $($kind:ident),+)?;)+) => {
        /// A problem that this version detects. The runbook describes each.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(rename_all = "kebab-case")]
        pub enum Kind {
            $($code, $($($kind,)+)?)+
        }

        impl Kind {
            pub const ALL: &[Self] = &[$(Self::$code, $($(Self::$kind,)+)?)+];

            pub fn code(self) -> Code {
                match self {
                    $(Self::$code $($(| Self::$kind)+)? => Code::$code,)+
                }
            }
        }
    };
}

kinds! {
    IdentityConflict;
    DiskStuck;
    DiskFull: DirectoryFull;
    DiskFailed;
    StoreCorrupt;
    DiskNearlyFull;
    StrangeAgent: AddressTaken, OldIncarnation;
    MemberFailed: AgentStopped;
    AppCrashLoop;
    AppNotRunning: AppAwaitsFile, AppStarting, ServiceFailing, UnitMissing, ContainerUnavailable, JobFailed, JobMissed;
    AppUnhealthy: SiteDown, HealthCheckFailing, FrontPageDiverted, AppErrors, ServiceUnhealthy, ServerUnhealthy, ServerUnprobed;
    AppMistaken: AppCodeDiffers, HostDiffers, MirrorFailed, MirrorDiverged, MirrorIncomplete, AppOutdated, AppOnStandby, UnitEnabled, ContainerRepaired, StandbyUnproven, AppChangedByHand, DeploymentFailed;
    AppUnreachable: AddressOnOneHost, PortTaken, PortOpened, PassthroughInactive, WebServerDown, NameLeadsNowhere, NameHasOneNode, StoreUnreachable;
    NoEndpoint: AllWeightsZero, ServerUnresolved;
    Database:
        DatabaseConnection, DatabaseAuthentication, DatabasePrivilege, DatabaseReadOnly, DatabaseFull,
        DatabaseBusy, DatabaseConstraint, DatabaseTooLarge, DatabaseSameDatabase, DatabaseSchemaChanged,
        DatabaseSchemaConflict, DatabaseDrift, DatabaseDifferentRows, DatabaseUnsupported, DatabaseTrigger,
        DatabaseIds, DatabaseMissingObjects, DatabaseConflicts, DatabasePeer, DatabaseNoWriter,
        DatabaseUnacknowledged, DatabaseCollision, DatabaseRedundancy, DatabaseIsolated, DatabaseServer,
        DatabaseAdvice, DatabaseDisplaced, DatabaseInvalid, DatabaseNotFound, SqliteUnwritable,
        OnlyWitnesses,
        RedisConnection, RedisAuthentication, RedisFull, RedisBusy, RedisPeer, RedisNoWriter,
        RedisRedundancy, RedisServer, RedisAdvice, RedisDisplaced, RedisInvalid,
        WriterMissing, WriterRedundancy, WriterIneligible;
    WritesRefused: SiteReplaced;
    ConfigNotApplied;
    ConfigConflict: ConfigEdited;
    ConfigAborted;
    ReplicationBroken:
        VersionsIncompatible, DirectoryUnavailable, DirectoryIndex, DirectoryUnwritable, DirectoryUnreadable,
        DirectoryUnwatched, DirectoryPeer, DirectoryIncomplete;
    DataDiffers:
        StateNotReplicated, AppExpectsOneCopy, TaskUnmanaged, DirectoryConflicts, DirectorySpecial,
        DirectoryDatabase, DirectoryEmptied, DirectoryRefilled, CodeReplicated;
    ReplicaForeign: ReplicaNotAdmitted;
    ReplicaStale;
    ReplicaFenced: ReplicaIncomplete;
    Filling;
    WritesExported;
    StartsTooMany;
    CopiesTooMany;
    DeletionsKept;
    ClockOff: ClockAhead;
    DatedAhead;
    NotReached: AddressLost;
    Alone: SeedIsSelf;
    SeedSilent: SeedUnresolved;
    Stalled;
    FileLimit: FileLimitLow, ProxyBudgetFull;
    CatchingUp: DirectoryRefilling;
    MemberSuspect;
    RemovedStillRuns;
    OperatorDecision: MemberDrained, MemberInMaintenance, MemberMarkedFailed, MemberWeightZero, MaintenanceMode, DeploymentRunning, DeploymentPaused;
    Migration: MigrationRolledBack, MigrationWaiting, SplitGroupUnhealthy, SplitExcludesWriter;
    SettingsNotApplied:
        SettingsInvalid, RestartRequired, CertificatePending, DomainNotServed, CertificateMissing, CertificateRenewalFailed,
        ProxyUntrusted, SiteUnreadable, SettingsDiffer, ChangeNotFollowed, BuildsDiffer;
    KeysDiffer;
    BackupFailed:
        BackupIncomplete, BackupsNotPruned, BackupsLate, BackupsUnscheduled, ContinuousBackupFailed,
        ContinuousBackupBehind, ContinuousBackupPartial, BaseCopyFailed, BackupPlaceTaken,
        BackupHostCopied, BackupKeyChanged, DrillFailed, DrillOverdue, StandbySiteBehind,
        StandbySiteFailed, StandbySiteOutdated, RestoreUnfinished;
    TooFewNodes;
    TokenExpiring: CertificateExpiring, CertificateExpired;
    TenantQuota;
    RosterLost;
    JournalLost;
    LogsLost: LogFileUnreadable;
    TracesLost;
    AlertReceiverFails;
    HookFails: HookOverloaded;
    SinkFailing;
    SinkDeadLetters;
    SinkInconsistent: SinkUnverified;
    SinkSettingsDiffer;
    LinkDown;
    LinkPaused: LinkBlocked;
    LinkLagging;
}

impl Kind {
    /// The kind of this name, if this version has one.
    pub fn named(name: &str) -> Option<Self> {
        serde_json::from_value(name.into()).ok()
    }

    /// The kind of a problem of the SQL database.
    pub fn of_database(code: basic_sql_types::Code) -> Self {
        Self::named(&format!("database-{code}")).unwrap_or(Self::Database)
    }

    /// The kind of a problem of Redis.
    pub fn of_redis(code: basic_sql_types::Code) -> Self {
        Self::named(&format!("redis-{code}")).unwrap_or(Self::RedisServer)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use utoipa::PartialSchema;

    use super::*;

    fn variants<T: PartialSchema>() -> Vec<Value> {
        json!(T::schema())["enum"].as_array().unwrap().clone()
    }

    #[test]
    fn every_code_is_also_a_kind() {
        for code in variants::<Code>() {
            let kind = Kind::named(code.as_str().unwrap());
            assert_eq!(json!(kind.map_or(Code::Unknown, Kind::code)), code);
        }
    }

    #[test]
    fn every_problem_of_the_database_has_its_own_kind() {
        let mut unnamed = variants::<basic_sql_types::Code>();
        unnamed.retain(|code| {
            Kind::of_database(serde_json::from_value(code.clone()).unwrap()) == Kind::Database
        });
        // A hint is no finding.
        assert_eq!(unnamed, ["hint", "other"]);
    }
}
