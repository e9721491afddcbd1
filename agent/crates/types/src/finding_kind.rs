//! The kinds of findings: one name for each problem.
//!
//! A new problem gets a kind here and a row in `agent/docs/runbook.md`.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Each entry is a family: a kind, and then the kinds that are related to it.
macro_rules! kinds {
    ($($first:ident $(: $($related:ident),+)?;)+) => {
        /// A problem that this version detects, the more urgent first. The runbook describes each.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(rename_all = "kebab-case")]
        pub enum Kind {
            $($first, $($($related,)+)?)+
        }

        impl Kind {
            pub const ALL: &[Self] = &[$(Self::$first, $($(Self::$related,)+)?)+];

            /// The first kind of its family. One fault can move between the kinds of a family, as when
            /// an app that keeps exiting is in turn starting and not running.
            pub fn family(self) -> Self {
                match self {
                    $(Self::$first $($(| Self::$related)+)? => Self::$first,)+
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
    AppNotRunning: AppAwaitsFile, AppStarting, ServiceFailing, UnitMissing, ContainerUnavailable;
    JobFailed: JobMissed;
    AppUnhealthy: SiteDown, HealthCheckFailing, FrontPageDiverted, AppErrors, ServiceUnhealthy, ServerUnhealthy, ServerUnprobed;
    AppMistaken;
    AppCodeDiffers: AppOutdated, AppChangedByHand;
    HostDiffers;
    MirrorFailed: MirrorDiverged, MirrorIncomplete;
    AppOnStandby: UnitEnabled, ContainerRepaired;
    StandbyUnproven;
    DeploymentFailed;
    AppUnreachable;
    AddressOnOneHost: PortTaken, PortOpened, PassthroughInactive, WebServerDown, StoreUnreachable;
    NameLeadsNowhere: NameHasOneNode;
    NoEndpoint: AllWeightsZero, ServerUnresolved;
    Database:
        DatabaseConnection, DatabaseAuthentication, DatabasePrivilege, DatabaseReadOnly, DatabaseFull,
        DatabaseBusy, DatabaseConstraint, DatabaseTooLarge, DatabaseSameDatabase, DatabaseSchemaChanged,
        DatabaseSchemaConflict, DatabaseDrift, DatabaseDifferentRows, DatabaseUnsupported, DatabaseTrigger,
        DatabaseIds, DatabaseMissingObjects, DatabaseConflicts, DatabasePeer, DatabaseNoWriter,
        DatabaseUnacknowledged, DatabaseCollision, DatabaseRedundancy, DatabaseIsolated, DatabaseServer,
        DatabaseAdvice, DatabaseDisplaced, DatabaseInvalid, DatabaseNotFound, SqliteUnwritable,
        OnlyWitnesses;
    RedisConnection:
        RedisAuthentication, RedisFull, RedisBusy, RedisPeer, RedisNoWriter,
        RedisRedundancy, RedisServer, RedisAdvice, RedisDisplaced, RedisInvalid;
    WriterMissing: WriterRedundancy, WriterIneligible;
    WritesRefused: SiteReplaced;
    ConfigNotApplied;
    ConfigConflict: ConfigEdited;
    ConfigAborted;
    ReplicationBroken: VersionsIncompatible;
    DirectoryUnavailable:
        DirectoryIndex, DirectoryUnwritable, DirectoryUnreadable, DirectoryUnwatched, DirectoryPeer,
        DirectoryIncomplete;
    DataDiffers;
    StateNotReplicated: AppExpectsOneCopy, TaskUnmanaged, CodeReplicated;
    DirectoryConflicts: DirectorySpecial, DirectoryDatabase, DirectoryEmptied, DirectoryRefilled;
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
        ProxyUntrusted, SiteUnreadable, SettingsDiffer, StoresMissing, ChangeNotFollowed, BuildsDiffer;
    KeysDiffer;
    BackupFailed:
        BackupIncomplete, BackupsNotPruned, BackupsLate, BackupsUnscheduled, ContinuousBackupFailed,
        ContinuousBackupBehind, ContinuousBackupPartial, BaseCopyFailed, BackupPlaceTaken,
        BackupHostCopied, BackupKeyChanged, DrillFailed, DrillOverdue, StandbySiteBehind,
        StandbySiteFailed, StandbySiteOutdated, RestoreUnfinished;
    TooFewNodes;
    TokenExpiring;
    CertificateExpiring: CertificateExpired;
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

    /// The name by which a rule or a silence can cover its whole family. No finding has such a name
    /// as its kind, so every kind can still be named alone.
    pub fn group(self) -> Option<Self> {
        const GROUPS: [Kind; 3] = [
            Kind::OperatorDecision,
            Kind::Migration,
            Kind::SettingsNotApplied,
        ];
        Some(self.family()).filter(|family| GROUPS.contains(family))
    }

    /// Upgrade from 0.2.0: its nodes know a finding by one of 60 codes, and its settings may name them.
    pub fn former_code(self) -> Self {
        match self.family() {
            Self::JobFailed => Self::AppNotRunning,
            Self::AppCodeDiffers
            | Self::HostDiffers
            | Self::MirrorFailed
            | Self::AppOnStandby
            | Self::StandbyUnproven
            | Self::DeploymentFailed => Self::AppMistaken,
            Self::AddressOnOneHost | Self::NameLeadsNowhere => Self::AppUnreachable,
            Self::RedisConnection | Self::WriterMissing => Self::Database,
            Self::DirectoryUnavailable => Self::ReplicationBroken,
            Self::StateNotReplicated | Self::DirectoryConflicts => Self::DataDiffers,
            Self::CertificateExpiring => Self::TokenExpiring,
            family => family,
        }
    }

    /// The kind of a problem of the SQL database.
    pub fn of_database(code: basic_database_types::Code) -> Self {
        Self::named(&format!("database-{code}")).unwrap_or(Self::Database)
    }

    /// The kind of a problem of Redis.
    pub fn of_redis(code: basic_database_types::Code) -> Self {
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
    fn every_problem_of_the_database_has_its_own_kind() {
        let mut unnamed = variants::<basic_database_types::Code>();
        unnamed.retain(|code| {
            Kind::of_database(serde_json::from_value(code.clone()).unwrap()) == Kind::Database
        });
        // A hint is no finding.
        assert_eq!(unnamed, ["hint", "other"]);
    }
}
