//! Every public path of the release 542483ad. `generate.py` writes this file: do not edit it.
//!
//! It stops compiling if a path, a field, a variant, a method or an associated constant is removed,
//! or if an exhaustive struct or enum grows. Generic methods and the members of generic types and
//! of traits cannot be named without arguments, so only `scripts/soak semver` checks them.

#![allow(
    warnings,
    unused,
    path_statements,
    elided_lifetimes_in_paths,
    clippy::all,
    reason = "compiling is the test"
)]

#[rustfmt::skip]
mod paths {
const _: fn() = || { use basic_agent::{agent, api, cli, config, doctor, durations, error, events, host, keys, operations, peer_port, records, servers, sessions,
    sync_tasks, tasks, telemetry, wiring}; };
const _: fn() = || { use basic_agent::agent::{run}; };
const _: fn() = || { use basic_agent::api::{Api, Features, Listeners, Parts, alerts, autopilot, directories, discovery, files, https, jobs, links, logs,
    migration, nodes, pause, redirect, series, serve, serve_with, settings, sinks, transfers}; };
const _: fn() = || { use basic_agent::api::alerts::{routes}; };
const _: fn() = || { use basic_agent::api::autopilot::{drill_routes, inspection_routes, routes, safety_routes}; };
const _: fn() = || { use basic_agent::api::directories::{routes}; };
const _: fn() = || { use basic_agent::api::discovery::{routes}; };
const _: fn() = || { use basic_agent::api::files::{routes}; };
const _: fn() = || { use basic_agent::api::https::{routes}; };
const _: fn() = || { use basic_agent::api::jobs::{routes}; };
const _: fn() = || { use basic_agent::api::links::{routes}; };
const _: fn() = || { use basic_agent::api::logs::{routes}; };
const _: fn() = || { use basic_agent::api::migration::{routes}; };
const _: fn() = || { use basic_agent::api::nodes::{backup_routes, routes}; };
const _: fn() = || { use basic_agent::api::pause::{routes}; };
const _: fn() = || { use basic_agent::api::redirect::{serve}; };
const _: fn() = || { use basic_agent::api::series::{routes}; };
const _: fn() = || { use basic_agent::api::settings::{routes}; };
const _: fn() = || { use basic_agent::api::sinks::{routes}; };
const _: fn() = || { use basic_agent::cli::{ArchiveError, Cli, CliError, ClientError, DocumentError, EventError, LaunchError, Refusal, SetupError, doctor}; };
const _: fn() = || { use basic_agent::cli::doctor::{CHECK_MAX, Check, Report, Verdict, examine}; };
const _: fn() = || { use basic_agent::config::{AccessConfig, AccessLogFormat, Affinity, AlertFormat, AlertReceiver, AlertRule, AlertsConfig, ApiConfig,
    AppConfig, AppUrl, ApplicationConfig, Auth, BackupConfig, ClusterName, CollectionFault, CollectionSettings, CommandLine, Config, ConfigErrors, Conflict,
    DatabaseConfig, DatabaseUrl, Environment, EventKinds, EventsConfig, Fault, FileError, FileSettings, FlagShape, FlagValue, GossipConfig, HealthPath, Hint,
    HooksOn, HostName, HostPort, HttpUrl, HttpsConfig, Initial, JobSettings, KEYS, KEYS_FILE_NAME, LaunchConfig, LiveConfig, Loaded, LogConfig, LogFilter,
    LogFormat, LogStoreConfig, NodeConfig, NodeName, OffsiteConfig, Origin, Origins, PeerConfig, PeerSecret, PeerSecretSource, Preference, PrimaryConfig,
    Printable, PrivateUrl, ProbeHeader, ProbeHost, ProbeMode, Problem, ProcessOverrides, ProxyConfig, RedisConfig, RedisUrl, ReloadSignal, ReplicationConfig,
    RouteSettings, RunOn, SECRET_FILE_NAME, SET, SHARED_SETTINGS, ScalingConfig, Schedule, SecretError, ServiceSettings, Sources, StatusRange, StorageUrl,
    Strategy, SyncConfig, Topology, TracesConfig, UrlFault, ValueError, WITNESS_LABEL, WebhookUrl, Writes, Zone, check_path, default_file, durations, labels,
    nearest, read_backup_key, read_backup_secret, sink, write_secret}; };
const _: fn() = || { use basic_agent::config::durations::{parse_duration}; };
const _: fn() = || { use basic_agent::config::sink::{SinkFormat, SinkMapping, SinkMode, SinkSettings, SinkSource}; };
const _: fn() = || { use basic_agent::doctor::{CHECK_MAX, Check, Report, Verdict, examine}; };
const _: fn() = || { use basic_agent::durations::{parse_duration}; };
const _: fn() = || { use basic_agent::error::{RunError}; };
const _: fn() = || { use basic_agent::events::{Background, EventId, Events, Fact, Filter, HookStatus, Hooks, Journal, JournalStatus, Kind, ReadError, Record,
    Removal, StopReason, TlsError, filter, hooks, journal, kind, record, removal}; };
const _: fn() = || { use basic_agent::events::filter::{Filter}; };
const _: fn() = || { use basic_agent::events::hooks::{HookStatus, Hooks, QUEUE_MAX, TlsError}; };
const _: fn() = || { use basic_agent::events::journal::{Journal, JournalStatus, MEMORY_RECORDS, ReadError}; };
const _: fn() = || { use basic_agent::events::kind::{Kind}; };
const _: fn() = || { use basic_agent::events::record::{Cause, CauseCode, Decision, EventId, Evidence, Fact, Record}; };
const _: fn() = || { use basic_agent::host::{DiskSpace, OpenFiles, Usage, bytes}; };
const _: fn() = || { use basic_agent::keys::{Adoption, FILE_NAME, JoinToken, KeyFile, KeyFileError, KeyRing, Keys, OpenKeysError, OpenedKeys, RetireError,
    RotateError, Rotation, SealedSecret, TokenError, Way, data, record, ring, rotation, token}; };
const _: fn() = || { use basic_agent::keys::data::{DATA_KEYS, DataKeyError, Encrypted, export, import}; };
const _: fn() = || { use basic_agent::keys::record::{Change, KeyRecords, MadeKey, RetiredKey}; };
const _: fn() = || { use basic_agent::keys::ring::{Adoption, InstalledKey, KeyRing, Retirement}; };
const _: fn() = || { use basic_agent::keys::rotation::{Keys, MemberKeys, Parts, RetireError, RotateError, Rotation, Way, millis}; };
const _: fn() = || { use basic_agent::keys::token::{ADDRESSES_MAX, JoinToken, TokenError}; };
const _: fn() = || { use basic_agent::operations::{Action, Actor, ActorError, AuditEntry, AuditLog, ConflictLatch, Decided, DecisionView, OperationError,
    Operations, Outcome, Removed, Strategies, StrategyChoice, StrategyError, StrategyOrder, StrategyText, TwoNodes, UnknownChoice, apply, conflict, decision};
    };
const _: fn() = || { use basic_agent::operations::apply::{Removed, apply, keep_applying, keep_giving_up, own_removal, removed_meanwhile, removed_names}; };
const _: fn() = || { use basic_agent::operations::conflict::{ConflictLatch, TwoNodes}; };
const _: fn() = || { use basic_agent::operations::decision::{DecisionView, Kind, Misread, Order, RemovalOrder, WEIGHT_MAX, WeightOrder, directives}; };
const _: fn() = || { use basic_agent::peer_port::{BindError, CertificateFileError, CertificateFiles, ClientCertificate, ConnectError, Connector, Credentials,
    CredentialsError, Incoming, Limits, Listener, PeerKeys, PeerName, PeerPort, PeerStream, Protocol, Refusal, Routes, ServeError, Statistics,
    StatisticsSnapshot, Transport, Validity, configure, framing, large_frames, link, read_roots, watch_files}; };
const _: fn() = || { use basic_agent::peer_port::framing::{read_frame, write_frame}; };
const _: fn() = || { use basic_agent::peer_port::large_frames::{Driver, FRAME_BYTES_MAX, LargeFrames, Statistics}; };
const _: fn() = || { use basic_agent::peer_port::link::{LinkKey, LinkKeys, LinkStream}; };
const _: fn() = || { use basic_agent::records::{Batch, Changes, RESERVED_PREFIX, RecordError, Records, System, Table, Updates, is_bound, is_private}; };
const _: fn() = || { use basic_agent::servers::{RegisterError, Registered, Registration, RegistrationError, Registry, Request, Server, Servers, Verdict,
    address, owner, prober, registration, registry, request, server, verdict}; };
const _: fn() = || { use basic_agent::servers::address::{AddressFault, CLOUD_METADATA, judge, judge_ip}; };
const _: fn() = || { use basic_agent::servers::owner::{agents, of}; };
const _: fn() = || { use basic_agent::servers::prober::{Pace, run}; };
const _: fn() = || { use basic_agent::servers::registration::{HEALTH_DEFAULT, Record, Registration, WEIGHT_DEFAULT}; };
const _: fn() = || { use basic_agent::servers::registry::{RegisterError, Registered, Registry, SERVERS_MAX}; };
const _: fn() = || { use basic_agent::servers::request::{RegistrationError, Request}; };
const _: fn() = || { use basic_agent::servers::server::{Server, Servers}; };
const _: fn() = || { use basic_agent::servers::verdict::{Verdict}; };
const _: fn() = || { use basic_agent::sessions::{ORIGINS_MAX, TokenError, decode, encode, trim}; };
const _: fn() = || { use basic_agent::sync_tasks::{Statistics, Status, SubmitError, Submitted, SyncTasks, TargetCounts, Task, TaskError, TaskView, board, front,
    handle, progress, queue, record, retry, standing, table, task, timestamp}; };
const _: fn() = || { use basic_agent::sync_tasks::board::{Board, Counts, FINISHED_MAX, Id, Job, TaskTable}; };
const _: fn() = || { use basic_agent::sync_tasks::front::{Submitted, SyncTasks}; };
const _: fn() = || { use basic_agent::sync_tasks::handle::{Submitted, SyncTasks}; };
const _: fn() = || { use basic_agent::sync_tasks::progress::{Known, Progress, Standing, of}; };
const _: fn() = || { use basic_agent::sync_tasks::queue::{AGED_EVERY, Full, Queue}; };
const _: fn() = || { use basic_agent::sync_tasks::record::{Record, Status, Target, TargetStatus, TaskView, Told, moment}; };
const _: fn() = || { use basic_agent::sync_tasks::retry::{Delivery, Failure, Next, RetryPolicy}; };
const _: fn() = || { use basic_agent::sync_tasks::standing::{Known, Progress, Standing, of}; };
const _: fn() = || { use basic_agent::sync_tasks::table::{Board, Counts, FINISHED_MAX, Id, Job, TaskTable}; };
const _: fn() = || { use basic_agent::sync_tasks::task::{Task, TaskError, collection_of, is_id, new_id}; };
const _: fn() = || { use basic_agent::sync_tasks::timestamp::{ZERO, is_rfc3339}; };
const _: fn() = || { use basic_agent::tasks::{TaskEnded, Tasks}; };
const _: fn() = || { use basic_agent::telemetry::{TelemetryError, init, set_level}; };
const _: fn() = || { use basic_agent::wiring::{EncryptedAppError, adoption, choices, clock, database, directories, error, health, hold, isolation, locality,
    namesake, pause, peers, primary, probes, readiness, redis, relay, reload, routing, scrub, settings, targets, tasks, tls_trusting, voting, witnesses,
    writer}; };
const _: fn() = || { use basic_agent::wiring::adoption::{note_if_ready, task}; };
const _: fn() = || { use basic_agent::wiring::choices::{Choices, ask, digest, for_recovery, identity, named_files, serve}; };
const _: fn() = || { use basic_agent::wiring::clock::{AHEAD_MAX_MS, ClockGuard, OwnClockAhead}; };
const _: fn() = || { use basic_agent::wiring::database::{gate, open, settings, write_gate}; };
const _: fn() = || { use basic_agent::wiring::directories::{gate, open, operate, settings, sqlite}; };
const _: fn() = || { use basic_agent::wiring::directories::operate::{Command, Operator}; };
const _: fn() = || { use basic_agent::wiring::directories::sqlite::{connect}; };
const _: fn() = || { use basic_agent::wiring::error::{RunError}; };
const _: fn() = || { use basic_agent::wiring::health::{announce, announce_writes, announced_healthy, millis}; };
const _: fn() = || { use basic_agent::wiring::hold::{Holds}; };
const _: fn() = || { use basic_agent::wiring::isolation::{Isolation}; };
const _: fn() = || { use basic_agent::wiring::locality::{Locality}; };
const _: fn() = || { use basic_agent::wiring::namesake::{answer, ask}; };
const _: fn() = || { use basic_agent::wiring::pause::{PAUSE_MAX, follow, set}; };
const _: fn() = || { use basic_agent::wiring::peers::{ReplicationConnector, large_frames, serve_replication}; };
const _: fn() = || { use basic_agent::wiring::primary::{follow_sqlite_files, gate, open, replicates_sqlite_files, settings}; };
const _: fn() = || { use basic_agent::wiring::probes::{app, app_while, servers}; };
const _: fn() = || { use basic_agent::wiring::readiness::{caught_up, discover}; };
const _: fn() = || { use basic_agent::wiring::redis::{RedisNode, settings}; };
const _: fn() = || { use basic_agent::wiring::relay::{Relay}; };
const _: fn() = || { use basic_agent::wiring::reload::{Parts, ReloadError, Reloader}; };
const _: fn() = || { use basic_agent::wiring::routing::{feed_balancer, feed_replication, feed_serving}; };
const _: fn() = || { use basic_agent::wiring::scrub::{Scrub, Scrubbed}; };
const _: fn() = || { use basic_agent::wiring::settings::{announced_app, app, balancer, direct, membership, metadata, pace, probe, proxy, replication}; };
const _: fn() = || { use basic_agent::wiring::targets::{Targets}; };
const _: fn() = || { use basic_agent::wiring::tasks::{TaskEnded, Tasks}; };
const _: fn() = || { use basic_agent::wiring::voting::{open, open_with}; };
const _: fn() = || { use basic_agent::wiring::witnesses::{announce}; };
const _: fn() = || { use basic_agent::wiring::writer::{Writer, admitting_gate, only_on_writer, pinning_gate}; };
const _: fn() = || { use basic_agent_api::{Api, Features, Listeners, Parts, alerts, autopilot, directories, discovery, files, https, jobs, links, logs,
    migration, nodes, pause, redirect, series, serve, serve_with, settings, sinks, transfers}; };
const _: fn() = || { use basic_agent_api::alerts::{routes}; };
const _: fn() = || { use basic_agent_api::autopilot::{drill_routes, inspection_routes, routes, safety_routes}; };
const _: fn() = || { use basic_agent_api::directories::{routes}; };
const _: fn() = || { use basic_agent_api::discovery::{routes}; };
const _: fn() = || { use basic_agent_api::files::{routes}; };
const _: fn() = || { use basic_agent_api::https::{routes}; };
const _: fn() = || { use basic_agent_api::jobs::{routes}; };
const _: fn() = || { use basic_agent_api::links::{routes}; };
const _: fn() = || { use basic_agent_api::logs::{routes}; };
const _: fn() = || { use basic_agent_api::migration::{routes}; };
const _: fn() = || { use basic_agent_api::nodes::{backup_routes, routes}; };
const _: fn() = || { use basic_agent_api::pause::{routes}; };
const _: fn() = || { use basic_agent_api::redirect::{serve}; };
const _: fn() = || { use basic_agent_api::series::{routes}; };
const _: fn() = || { use basic_agent_api::settings::{routes}; };
const _: fn() = || { use basic_agent_api::sinks::{routes}; };
const _: fn() = || { use basic_agent_api_types::{Attribution, BACKUP_TYPE, RESERVED_PREFIX, access, alerts, audit, autopilot, data, database, duration_ms,
    event_kind, events, files, finding, https, inspection, jobfirst, jobs, keys, links, logs, members, migration, millis, nodes, problem, proxy, quarantine,
    replication, restore, rfc3339, rfc3339_of_ms, safety, series, settings, sinks, status, tasks, verify}; };
const _: fn() = || { use basic_agent_api_types::access::{AccessIdentity, AccessToken, AccessTokens, NewToken, Role, TENANT_HEADER, TENANT_PREFIX, Tenant,
    TenantLimits, TenantList, TenantStatus, public_name, split_collection}; };
const _: fn() = || { use basic_agent_api_types::alerts::{Alert, AlertList, AlertReceiverStatus, AlertRuleStatus, AlertRules, AlertState, ClusterFinding,
    ClusterFindings, NewSilence, Silence}; };
const _: fn() = || { use basic_agent_api_types::audit::{AuditEntry, AuditPage, Order}; };
const _: fn() = || { use basic_agent_api_types::autopilot::{AppList, AppProcess, AppProcesses, AppRestart, BackupFailure, BackupFile, BackupReport,
    BackupSchedule, ClusterBackupList, KeptBackup, NodeBackups, Phase, ProcessState, RestorableSpan, ScalingAdvice, ScrapeTargets, ServiceKind, ServiceProcess};
    };
const _: fn() = || { use basic_agent_api_types::data::{Batch, BatchOperation, BatchReceipt, BatchResult, Change, CollectionLine, Collections, DataItem,
    DataPage, HistoryPage, HistoryVersion, Op, Written}; };
const _: fn() = || { use basic_agent_api_types::database::{Adopt, ApplySchema, Clashes, ConflictResolution, DatabaseStatus, PauseFailover, ResolveConflict,
    SetWriter}; };
const _: fn() = || { use basic_agent_api_types::event_kind::{Kind}; };
const _: fn() = || { use basic_agent_api_types::events::{EventCause, EventPage, NodeEvent}; };
const _: fn() = || { use basic_agent_api_types::files::{Audience, FILE_MAX, FileDiff, FileEvent, FileFormat, FileHistory, FileId, FileList, FileListener,
    FileListeners, FileRestore, FileRollback, FileStatus, FileVersion, FileVersionName, InvalidFileId, ListenerKind, ListenerState, MASK, ReleaseAction,
    ReleaseState}; };
const _: fn() = || { use basic_agent_api_types::finding::{Code, Finding, Severity}; };
const _: fn() = || { use basic_agent_api_types::https::{AddDomain, CertificateList, CertificateStatus, DomainChanged, MaintenanceSet, SetMaintenance}; };
const _: fn() = || { use basic_agent_api_types::inspection::{Inspection}; };
const _: fn() = || { use basic_agent_api_types::jobfirst::{Cluster, Node, NodeConfig, NodesResponse, Status, StatusResponse}; };
const _: fn() = || { use basic_agent_api_types::jobs::{Job, JobList, JobOutcome, JobRun, JobStarted, WriterStatus}; };
const _: fn() = || { use basic_agent_api_types::keys::{InstalledKey, KeyHolder, KeyRetirement, KeyRing, KeyRotation, RetiredKey}; };
const _: fn() = || { use basic_agent_api_types::links::{LinkAdd, LinkDifference, LinkGrant, LinkHealth, LinkInvitation, LinkInvite, LinkList, LinkPromote,
    LinkResume, LinkRole, LinkState, LinkStatus, LinkVerification}; };
const _: fn() = || { use basic_agent_api_types::logs::{LogLevel, LogLine, LogPage, LogQuery}; };
const _: fn() = || { use basic_agent_api_types::members::{Addresses, Decided, DecisionView, Heartbeat, Leaving, Member, MemberApp, Members, Reachable,
    SetWeight}; };
const _: fn() = || { use basic_agent_api_types::migration::{Migration, MigrationGroup, MigrationPromote, MigrationStart, MigrationState, MigrationStatus,
    MigrationSwitch}; };
const _: fn() = || { use basic_agent_api_types::nodes::{NodeList, NodeResources}; };
const _: fn() = || { use basic_agent_api_types::problem::{MEDIA_TYPE, ProblemDetails, default_code}; };
const _: fn() = || { use basic_agent_api_types::proxy::{Endpoint, Proxy, Route, SetStrategy, StrategyOverride, StrategySet}; };
const _: fn() = || { use basic_agent_api_types::quarantine::{ExportedAction, ExportedDecision, ExportedList, ExportedWrite, RefusedWrite, ResolveExported}; };
const _: fn() = || { use basic_agent_api_types::replication::{Extent, Feed, OriginProgress, PeerProgress, ReplicaLine, SendQueue, SnapshotProgress, SyncPeers,
    SyncStats}; };
const _: fn() = || { use basic_agent_api_types::restore::{BackupNotes, Promotion, RedisRestored, Restored, RollbackNote, RollbackStage, ServerRollback,
    StandbySite}; };
const _: fn() = || { use basic_agent_api_types::safety::{BackupState, Drill, Redundancy, Safety}; };
const _: fn() = || { use basic_agent_api_types::series::{ClusterSeries, SeriesQuery, TrafficSeries, UnreachableNode}; };
const _: fn() = || { use basic_agent_api_types::settings::{SettingsStatus}; };
const _: fn() = || { use basic_agent_api_types::sinks::{AnySyncTask, AnyTaskStatus, DeadLetter, DeadLetterList, DeadLetterQuery, DeadLetterSelection,
    ServiceSyncTask, ServiceTaskStatus, ServiceTaskTarget, SinkCount, SinkDifference, SinkFormat, SinkList, SinkMode, SinkPreview, SinkRepair, SinkReport,
    SinkState, SinkStatus, SinkTest, SinkVerdict, SinkVerification, is_name}; };
const _: fn() = || { use basic_agent_api_types::status::{App, DatedAhead, Disk, Events, Gossip, Hook, IdentityConflict, Peer, Probe, Process, Replication,
    Status, Store, StoreFailure}; };
const _: fn() = || { use basic_agent_api_types::tasks::{ClusterSyncTask, Counts, Statistics, Status, Target, TargetCounts, TargetStatus, TaskAccepted, TaskList,
    TaskView, Told, statistics}; };
const _: fn() = || { use basic_agent_api_types::tasks::statistics::{Statistics, TargetCounts}; };
const _: fn() = || { use basic_agent_api_types::verify::{ComparedNode, DifferingKey, DifferingPart, Hold, KeyName, KeyRemedy, TableFault, Verification,
    VerificationProgress}; };
const _: fn() = || { use basic_agent_autopilot::{apps, backups, cluster_backups, continuous, database_server, drill, inspection, jobs, offsite, placement,
    process, safety, scaling, supervisor, systemd}; };
const _: fn() = || { use basic_agent_autopilot::apps::{Apps, RestartError}; };
const _: fn() = || { use basic_agent_autopilot::backups::{Backups, ClusterBackups, Contents}; };
const _: fn() = || { use basic_agent_autopilot::cluster_backups::{Backups, ClusterBackups, Contents}; };
const _: fn() = || { use basic_agent_autopilot::continuous::{Continuous, Fetched, Location, Storage}; };
const _: fn() = || { use basic_agent_autopilot::database_server::{launcher, redis_launcher}; };
const _: fn() = || { use basic_agent_autopilot::drill::{DrillError, Drills, Outcome, Plan, PlannedDatabase}; };
const _: fn() = || { use basic_agent_autopilot::inspection::{Inspections}; };
const _: fn() = || { use basic_agent_autopilot::jobs::{Jobs, RunError}; };
const _: fn() = || { use basic_agent_autopilot::offsite::{Catalog, Error, Location, Repository, Storage}; };
const _: fn() = || { use basic_agent_autopilot::placement::{Placement}; };
const _: fn() = || { use basic_agent_autopilot::process::{Process, User, is_executable, reaper}; };
const _: fn() = || { use basic_agent_autopilot::process::reaper::{init, run, run_unit, run_with}; };
const _: fn() = || { use basic_agent_autopilot::safety::{SafetyMonitor}; };
const _: fn() = || { use basic_agent_autopilot::scaling::{Advisor}; };
const _: fn() = || { use basic_agent_autopilot::supervisor::{Supervisor}; };
const _: fn() = || { use basic_agent_autopilot::systemd::{notify}; };
const _: fn() = || { use basic_agent_backup::{ArchiveError, continuous, drill, safety, schedule, storage}; };
const _: fn() = || { use basic_agent_backup::continuous::{Continuous, Fetched, Location, Storage}; };
const _: fn() = || { use basic_agent_backup::drill::{DrillError, Drills, Outcome, Plan, PlannedDatabase}; };
const _: fn() = || { use basic_agent_backup::safety::{SafetyMonitor}; };
const _: fn() = || { use basic_agent_backup::schedule::{Backups, ClusterBackups, Contents}; };
const _: fn() = || { use basic_agent_backup::storage::{Catalog, Error, Location, Repository, Storage}; };
const _: fn() = || { use basic_agent_cli::{ArchiveError, Cli, CliError, ClientError, DocumentError, EventError, LaunchError, Refusal, SetupError, doctor}; };
const _: fn() = || { use basic_agent_cli::doctor::{CHECK_MAX, Check, Report, Verdict, examine}; };
const _: fn() = || { use basic_agent_client::{Client, ClientError, Connection, Download, Event, EventError, EventStream, Refusal, Response, Target}; };
const _: fn() = || { use basic_agent_compose::{Compose, Staleness, engine, leased, overrides, project, sandbox, server}; };
const _: fn() = || { use basic_agent_compose::engine::{COMMAND_LABEL, Container, Engine, ImageDetails, Information, MountPoint, PROJECT_LABEL, Port, RunConfig,
    State, Summary, Volume}; };
const _: fn() = || { use basic_agent_compose::leased::{Containers, Process}; };
const _: fn() = || { use basic_agent_compose::overrides::{AUTOMATIC_FILES, IDLE_LABEL, is_own}; };
const _: fn() = || { use basic_agent_compose::project::{Project, Service, ServiceVolume, VolumeDefinition}; };
const _: fn() = || { use basic_agent_compose::sandbox::{execute}; };
const _: fn() = || { use basic_agent_compose::server::{Kind, SUBDIRECTORY, Server, Start}; };
const _: fn() = || { use basic_agent_config::{AccessConfig, AccessLogFormat, Affinity, AlertFormat, AlertReceiver, AlertRule, AlertsConfig, ApiConfig,
    AppConfig, AppUrl, ApplicationConfig, Auth, BackupConfig, ClusterName, CollectionFault, CollectionSettings, CommandLine, Config, ConfigErrors, Conflict,
    DatabaseConfig, DatabaseUrl, Environment, EventKinds, EventsConfig, Fault, FileError, FileSettings, FlagShape, FlagValue, GossipConfig, HealthPath, Hint,
    HooksOn, HostName, HostPort, HttpUrl, HttpsConfig, Initial, JobSettings, KEYS, KEYS_FILE_NAME, LaunchConfig, LiveConfig, Loaded, LogConfig, LogFilter,
    LogFormat, LogStoreConfig, NodeConfig, NodeName, OffsiteConfig, Origin, Origins, PeerConfig, PeerSecret, PeerSecretSource, Preference, PrimaryConfig,
    Printable, PrivateUrl, ProbeHeader, ProbeHost, ProbeMode, Problem, ProcessOverrides, ProxyConfig, RedisConfig, RedisUrl, ReloadSignal, ReplicationConfig,
    RouteSettings, RunOn, SECRET_FILE_NAME, SET, SHARED_SETTINGS, ScalingConfig, Schedule, SecretError, ServiceSettings, Sources, StatusRange, StorageUrl,
    Strategy, SyncConfig, Topology, TracesConfig, UrlFault, ValueError, WITNESS_LABEL, WebhookUrl, Writes, Zone, check_path, default_file, durations, labels,
    nearest, read_backup_key, read_backup_secret, sink, write_secret}; };
const _: fn() = || { use basic_agent_config::durations::{parse_duration}; };
const _: fn() = || { use basic_agent_config::sink::{SinkFormat, SinkMapping, SinkMode, SinkSettings, SinkSource}; };
const _: fn() = || { use basic_agent_control::{access, clock, command, host, instrumentation, keys, maintenance, monitor, names, operations, os, owner, records,
    rpc, scrub, servers, sessions, spans}; };
const _: fn() = || { use basic_agent_control::access::{Account, OpenWatch, QuotaError, Reservation, Tenants, Token, TokenError, Tokens}; };
const _: fn() = || { use basic_agent_control::clock::{AHEAD_MAX_MS, ClockGuard, OwnClockAhead}; };
const _: fn() = || { use basic_agent_control::command::{CommandError, CommandHook}; };
const _: fn() = || { use basic_agent_control::host::{DiskSpace, OpenFiles, Usage, bytes}; };
const _: fn() = || { use basic_agent_control::instrumentation::{Encoder, Monitored, spans}; };
const _: fn() = || { use basic_agent_control::instrumentation::spans::{Change, DeliverySpan, DeliveryTracer}; };
const _: fn() = || { use basic_agent_control::keys::{Adoption, FILE_NAME, JoinToken, KeyFile, KeyFileError, KeyRing, Keys, OpenKeysError, OpenedKeys,
    RetireError, RotateError, Rotation, SealedSecret, TokenError, Way, data, record, ring, rotation, token}; };
const _: fn() = || { use basic_agent_control::keys::data::{DATA_KEYS, DataKeyError, Encrypted, export, import}; };
const _: fn() = || { use basic_agent_control::keys::record::{Change, KeyRecords, MadeKey, RetiredKey}; };
const _: fn() = || { use basic_agent_control::keys::ring::{Adoption, InstalledKey, KeyRing, Retirement}; };
const _: fn() = || { use basic_agent_control::keys::rotation::{Keys, MemberKeys, Parts, RetireError, RotateError, Rotation, Way, millis}; };
const _: fn() = || { use basic_agent_control::keys::token::{ADDRESSES_MAX, JoinToken, TokenError}; };
const _: fn() = || { use basic_agent_control::maintenance::{BadUpload, Maintenance, QuarantineError, RepairError, RestoreError}; };
const _: fn() = || { use basic_agent_control::monitor::{Encoder, Monitored, spans}; };
const _: fn() = || { use basic_agent_control::monitor::spans::{Change, DeliverySpan, DeliveryTracer}; };
const _: fn() = || { use basic_agent_control::names::{Lookup, Names, resolve}; };
const _: fn() = || { use basic_agent_control::operations::{Action, Actor, ActorError, AuditEntry, AuditLog, ConflictLatch, Decided, DecisionView,
    OperationError, Operations, Outcome, Removed, Strategies, StrategyChoice, StrategyError, StrategyOrder, StrategyText, TwoNodes, UnknownChoice, apply,
    conflict, decision}; };
const _: fn() = || { use basic_agent_control::operations::apply::{Removed, apply, keep_applying, keep_giving_up, own_removal, removed_meanwhile, removed_names};
    };
const _: fn() = || { use basic_agent_control::operations::conflict::{ConflictLatch, TwoNodes}; };
const _: fn() = || { use basic_agent_control::operations::decision::{DecisionView, Kind, Misread, Order, RemovalOrder, WEIGHT_MAX, WeightOrder, directives}; };
const _: fn() = || { use basic_agent_control::os::{dns, resources, subprocess}; };
const _: fn() = || { use basic_agent_control::os::dns::{Lookup, Names, resolve}; };
const _: fn() = || { use basic_agent_control::os::resources::{DiskSpace, OpenFiles, Usage, bytes}; };
const _: fn() = || { use basic_agent_control::os::subprocess::{CommandError, CommandHook}; };
const _: fn() = || { use basic_agent_control::owner::{of, score}; };
const _: fn() = || { use basic_agent_control::records::{Batch, Changes, RESERVED_PREFIX, RecordError, Records, System, Table, Updates, is_bound, is_private}; };
const _: fn() = || { use basic_agent_control::rpc::{Rpc, call_at}; };
const _: fn() = || { use basic_agent_control::scrub::{Scrub, Scrubbed}; };
const _: fn() = || { use basic_agent_control::servers::{RegisterError, Registered, Registration, RegistrationError, Registry, Request, Server, Servers, Verdict,
    address, owner, prober, registration, registry, request, server, verdict}; };
const _: fn() = || { use basic_agent_control::servers::address::{AddressFault, CLOUD_METADATA, judge, judge_ip}; };
const _: fn() = || { use basic_agent_control::servers::owner::{agents, of}; };
const _: fn() = || { use basic_agent_control::servers::prober::{Pace, run}; };
const _: fn() = || { use basic_agent_control::servers::registration::{HEALTH_DEFAULT, Record, Registration, WEIGHT_DEFAULT}; };
const _: fn() = || { use basic_agent_control::servers::registry::{RegisterError, Registered, Registry, SERVERS_MAX}; };
const _: fn() = || { use basic_agent_control::servers::request::{RegistrationError, Request}; };
const _: fn() = || { use basic_agent_control::servers::server::{Server, Servers}; };
const _: fn() = || { use basic_agent_control::servers::verdict::{Verdict}; };
const _: fn() = || { use basic_agent_control::sessions::{ORIGINS_MAX, TokenError, decode, encode, trim}; };
const _: fn() = || { use basic_agent_control::spans::{Change, DeliverySpan, DeliveryTracer}; };
const _: fn() = || { use basic_agent_delivery::{sinks, sync_tasks}; };
const _: fn() = || { use basic_agent_delivery::sinks::{Parts, SinkError, Sinks}; };
const _: fn() = || { use basic_agent_delivery::sync_tasks::{Statistics, Status, SubmitError, Submitted, SyncTasks, TargetCounts, Task, TaskError, TaskView,
    board, front, handle, progress, queue, record, retry, standing, table, task, timestamp}; };
const _: fn() = || { use basic_agent_delivery::sync_tasks::board::{Board, Counts, FINISHED_MAX, Id, Job, TaskTable}; };
const _: fn() = || { use basic_agent_delivery::sync_tasks::front::{Submitted, SyncTasks}; };
const _: fn() = || { use basic_agent_delivery::sync_tasks::handle::{Submitted, SyncTasks}; };
const _: fn() = || { use basic_agent_delivery::sync_tasks::progress::{Known, Progress, Standing, of}; };
const _: fn() = || { use basic_agent_delivery::sync_tasks::queue::{AGED_EVERY, Full, Queue}; };
const _: fn() = || { use basic_agent_delivery::sync_tasks::record::{Record, Status, Target, TargetStatus, TaskView, Told, moment}; };
const _: fn() = || { use basic_agent_delivery::sync_tasks::retry::{Delivery, Failure, Next, RetryPolicy}; };
const _: fn() = || { use basic_agent_delivery::sync_tasks::standing::{Known, Progress, Standing, of}; };
const _: fn() = || { use basic_agent_delivery::sync_tasks::table::{Board, Counts, FINISHED_MAX, Id, Job, TaskTable}; };
const _: fn() = || { use basic_agent_delivery::sync_tasks::task::{Task, TaskError, collection_of, is_id, new_id}; };
const _: fn() = || { use basic_agent_delivery::sync_tasks::timestamp::{ZERO, is_rfc3339}; };
const _: fn() = || { use basic_agent_http::{Client, Error, RequestBuilder, SetupError, USER_AGENT, Url, escape, exchange, retry, system_roots, tls}; };
const _: fn() = || { use basic_agent_http::retry::{Delivery, Failure, Next, RetryPolicy}; };
const _: fn() = || { use basic_agent_http::system_roots::{NoRoots, system_roots}; };
const _: fn() = || { use basic_agent_https::{Acme, Authority, AuthorityError, Certificates, MaintenanceMode, Resolver, StoreError}; };
const _: fn() = || { use basic_agent_inspect::{app, coverage, files, installation, names, process, roots, service, sockets}; };
const _: fn() = || { use basic_agent_inspect::app::{App, Hidden, Usage}; };
const _: fn() = || { use basic_agent_inspect::coverage::{Inspector, is_dismissed, recurring_conflicts}; };
const _: fn() = || { use basic_agent_inspect::files::{Files}; };
const _: fn() = || { use basic_agent_inspect::installation::{Installation}; };
const _: fn() = || { use basic_agent_inspect::names::{WEB_SERVERS, file_name, is_code, is_database, is_disposable_directory, is_disposable_file, is_lock,
    is_log, is_shared, is_system, means_state}; };
const _: fn() = || { use basic_agent_inspect::process::{Process}; };
const _: fn() = || { use basic_agent_inspect::roots::{Account, Root, Roots, children, entries, program_names}; };
const _: fn() = || { use basic_agent_inspect::service::{Connection, Server, Service}; };
const _: fn() = || { use basic_agent_inspect::sockets::{Address, Socket, streams, tcp, udp}; };
const _: fn() = || { use basic_agent_links::{LinkError, Links, Parts}; };
const _: fn() = || { use basic_agent_observe::{alerts, events, logs, metrics, monitor, nodes, series, telemetry, traces}; };
const _: fn() = || { use basic_agent_observe::alerts::{Alerts, SilenceError, Silences}; };
const _: fn() = || { use basic_agent_observe::events::{Background, EventId, Events, Fact, Filter, HookStatus, Hooks, Journal, JournalStatus, Kind, ReadError,
    Record, Removal, StopReason, TlsError, filter, hooks, journal, kind, record, removal}; };
const _: fn() = || { use basic_agent_observe::events::filter::{Filter}; };
const _: fn() = || { use basic_agent_observe::events::hooks::{HookStatus, Hooks, QUEUE_MAX, TlsError}; };
const _: fn() = || { use basic_agent_observe::events::journal::{Journal, JournalStatus, MEMORY_RECORDS, ReadError}; };
const _: fn() = || { use basic_agent_observe::events::kind::{Kind}; };
const _: fn() = || { use basic_agent_observe::events::record::{Cause, CauseCode, Decision, EventId, Evidence, Fact, Record}; };
const _: fn() = || { use basic_agent_observe::logs::{Lines, Logs, QueryError, Search, append, parse_cursor, redact}; };
const _: fn() = || { use basic_agent_observe::metrics::{Format}; };
const _: fn() = || { use basic_agent_observe::monitor::{Monitor, Sources}; };
const _: fn() = || { use basic_agent_observe::nodes::{Nodes}; };
const _: fn() = || { use basic_agent_observe::series::{Sample, Series, WINDOW_MAX}; };
const _: fn() = || { use basic_agent_observe::telemetry::{TelemetryError, init, set_level}; };
const _: fn() = || { use basic_agent_observe::traces::{Traces}; };
const _: fn() = || { use basic_agent_peer::{BindError, CertificateFileError, CertificateFiles, ClientCertificate, ConnectError, Connector, Credentials,
    CredentialsError, Incoming, Limits, Listener, PeerKeys, PeerName, PeerPort, PeerStream, Protocol, Refusal, Routes, ServeError, Statistics,
    StatisticsSnapshot, Transport, Validity, configure, framing, large_frames, link, read_roots, watch_files}; };
const _: fn() = || { use basic_agent_peer::framing::{read_frame, write_frame}; };
const _: fn() = || { use basic_agent_peer::large_frames::{Driver, FRAME_BYTES_MAX, LargeFrames, Statistics}; };
const _: fn() = || { use basic_agent_peer::link::{LinkKey, LinkKeys, LinkStream}; };
const _: fn() = || { use basic_agent_rollout::{files, splits}; };
const _: fn() = || { use basic_agent_rollout::files::{CONTENTS, Delivery, Draft, FileError, FileId, Files, Follower, Precondition, Released, SyntaxError,
    VERSIONS, parse_env}; };
const _: fn() = || { use basic_agent_rollout::splits::{Parts, SplitError, Splits}; };
const _: fn() = || { use basic_agent_setup::{SetupError, inspect}; };
const _: fn() = || { use basic_agent_setup::inspect::{app, coverage, files, names, periodic, process, roots, service, sockets}; };
const _: fn() = || { use basic_agent_setup::inspect::app::{App, Hidden, Usage}; };
const _: fn() = || { use basic_agent_setup::inspect::coverage::{Inspector, is_dismissed, recurring_conflicts}; };
const _: fn() = || { use basic_agent_setup::inspect::files::{Files}; };
const _: fn() = || { use basic_agent_setup::inspect::names::{WEB_SERVERS, file_name, is_code, is_database, is_disposable_directory, is_disposable_file, is_lock,
    is_log, is_shared, is_system, means_state}; };
const _: fn() = || { use basic_agent_setup::inspect::periodic::{Inspections}; };
const _: fn() = || { use basic_agent_setup::inspect::process::{Process}; };
const _: fn() = || { use basic_agent_setup::inspect::roots::{Account, Root, Roots, children, entries, program_names}; };
const _: fn() = || { use basic_agent_setup::inspect::service::{Connection, Server, Service}; };
const _: fn() = || { use basic_agent_setup::inspect::sockets::{Address, Socket, streams, tcp, udp}; };
const _: fn() = || { use basic_agent_wiring::{EncryptedAppError, adoption, choices, clock, database, directories, error, health, hold, isolation, locality,
    namesake, pause, peers, primary, probes, readiness, redis, relay, reload, routing, scrub, settings, targets, tasks, tls_trusting, voting, witnesses,
    writer}; };
const _: fn() = || { use basic_agent_wiring::adoption::{note_if_ready, task}; };
const _: fn() = || { use basic_agent_wiring::choices::{Choices, ask, digest, for_recovery, identity, named_files, serve}; };
const _: fn() = || { use basic_agent_wiring::clock::{AHEAD_MAX_MS, ClockGuard, OwnClockAhead}; };
const _: fn() = || { use basic_agent_wiring::database::{gate, open, settings, write_gate}; };
const _: fn() = || { use basic_agent_wiring::directories::{gate, open, operate, settings, sqlite}; };
const _: fn() = || { use basic_agent_wiring::directories::operate::{Command, Operator}; };
const _: fn() = || { use basic_agent_wiring::directories::sqlite::{connect}; };
const _: fn() = || { use basic_agent_wiring::error::{RunError}; };
const _: fn() = || { use basic_agent_wiring::health::{announce, announce_writes, announced_healthy, millis}; };
const _: fn() = || { use basic_agent_wiring::hold::{Holds}; };
const _: fn() = || { use basic_agent_wiring::isolation::{Isolation}; };
const _: fn() = || { use basic_agent_wiring::locality::{Locality}; };
const _: fn() = || { use basic_agent_wiring::namesake::{answer, ask}; };
const _: fn() = || { use basic_agent_wiring::pause::{PAUSE_MAX, follow, set}; };
const _: fn() = || { use basic_agent_wiring::peers::{ReplicationConnector, large_frames, serve_replication}; };
const _: fn() = || { use basic_agent_wiring::primary::{follow_sqlite_files, gate, open, replicates_sqlite_files, settings}; };
const _: fn() = || { use basic_agent_wiring::probes::{app, app_while, servers}; };
const _: fn() = || { use basic_agent_wiring::readiness::{caught_up, discover}; };
const _: fn() = || { use basic_agent_wiring::redis::{RedisNode, settings}; };
const _: fn() = || { use basic_agent_wiring::relay::{Relay}; };
const _: fn() = || { use basic_agent_wiring::reload::{Parts, ReloadError, Reloader}; };
const _: fn() = || { use basic_agent_wiring::routing::{feed_balancer, feed_replication, feed_serving}; };
const _: fn() = || { use basic_agent_wiring::scrub::{Scrub, Scrubbed}; };
const _: fn() = || { use basic_agent_wiring::settings::{announced_app, app, balancer, direct, membership, metadata, pace, probe, proxy, replication}; };
const _: fn() = || { use basic_agent_wiring::targets::{Targets}; };
const _: fn() = || { use basic_agent_wiring::tasks::{TaskEnded, Tasks}; };
const _: fn() = || { use basic_agent_wiring::voting::{open, open_with}; };
const _: fn() = || { use basic_agent_wiring::witnesses::{announce}; };
const _: fn() = || { use basic_agent_wiring::writer::{Writer, admitting_gate, only_on_writer, pinning_gate}; };
const _: fn() = || { use basic_balancer::{Access, AccessLogConfig, AccessLogFormat, Admission, AffinityKeys, Ask, Balancer, BindError, BudgetConfig, ChangeFlag,
    Config, Connect, Connecting, ConnectingFlagged, Drained, EjectionConfig, EjectionReason, Endpoint, EndpointId, EndpointSnapshot, ErrorPage, FailureKind,
    GateFuture, HashKey, HttpVersion, Outcome, OutlierConfig, OverloadConfig, Picked, PoolConfig, Preference, Proxy, ProxyConfig, Reconfigure, Refusal, Repeat,
    RequestSpan, RequestTracer, ResponseGate, RetryConfig, RouteConfig, Routes, RunningProxy, ServerTls, Split, Spread, SpreadRule, StallConfig, StartError,
    Strategy, Stream, Target, Timeouts, TraceContext, UnknownHashKey, UnknownPreference, UnknownStrategy, Way, WriteGate, WritePermit, metrics, probe}; };
const _: fn() = || { use basic_balancer::metrics::{Answers, Counter, DURATION_BOUNDS, Durations, EndpointCounters, Gauge, ProxyMetrics, RefusalReason, Refusals,
    RouteCounters, RouteSlot, Total}; };
const _: fn() = || { use basic_balancer::probe::{AppHealth, AppState, Probe, ProbeConfig, ProbeHandle, ProbeOptions}; };
const _: fn() = || { use basic_directories::{Archive, ArchiveCheck, Config, Connect, DatabasePaths, Directories, DirectoryCheck, DirectoryProblem,
    DirectoryReport, DirectoryStatus, FeedCursor, FilesRestored, Kept, KeptFile, Member, Members, NodeReport, Outcome, ProblemKind, ReplayedFiles, RunningJob,
    SqliteAccess, Stream, check_archive}; };
const _: fn() = || { use basic_membership::{AnnouncedState, AppInfo, Cause, Claimant, ClockOffset, Cluster, ClusterName, Config, ContestedId, Diagnostics,
    Directive, Directives, Event, EventKind, EventStream, FRAME_LEN_MAX, GossipKey, Identity, IdentityConflict, IdentityError, Incarnation, JoinError, JoinMark,
    KeyId, KeyIdError, Keyring, KeyringError, Lagged, LargeFrameError, LargeFrameLink, LargeFrames, LeaveError, LeaveReport, Member, MemberState, Members,
    Metadata, MetadataError, NameError, NodeId, ReceivedFrame, RejectReason, Rejection, RosterEntry, clock, cluster, config, diagnostics, directive, error,
    event, identity, leave, member, metadata, name, roster, transport}; };
const _: fn() = || { use basic_membership::clock::{ClockOffset}; };
const _: fn() = || { use basic_membership::cluster::{Cluster}; };
const _: fn() = || { use basic_membership::config::{Config}; };
const _: fn() = || { use basic_membership::diagnostics::{Claimant, ContestedId, Counters, Diagnostics, IdentityConflict, REJECTIONS_MAX, RejectReason,
    Rejection, WARNINGS_MAX, WARN_INTERVAL}; };
const _: fn() = || { use basic_membership::directive::{Directive, Directives, JoinMark}; };
const _: fn() = || { use basic_membership::error::{IdentityError, JoinError, LeaveError, MetadataError, NameError}; };
const _: fn() = || { use basic_membership::event::{Cause, EVENTS_BUFFERED, Event, EventKind, EventStream, Lagged}; };
const _: fn() = || { use basic_membership::identity::{Identity, Incarnation}; };
const _: fn() = || { use basic_membership::leave::{LeaveReport}; };
const _: fn() = || { use basic_membership::member::{Member, MemberState, Members}; };
const _: fn() = || { use basic_membership::metadata::{AnnouncedState, AppInfo, LABELS_LEN_MAX, LABELS_MAX, LABEL_NAME_LEN_MAX, LABEL_VALUE_LEN_MAX,
    METADATA_LEN_MAX, Metadata, REASON_LEN_MAX, REPLICA_LEN_MAX, labels_len}; };
const _: fn() = || { use basic_membership::name::{ClusterName, NAME_LEN_MAX, NodeId}; };
const _: fn() = || { use basic_membership::roster::{ENTRIES_MAX, RosterEntry}; };
const _: fn() = || { use basic_membership::transport::{DATAGRAM_LEN_MAX, DATAGRAM_LEN_MAX_FRAGMENTED, keyring, large_frames}; };
const _: fn() = || { use basic_membership::transport::keyring::{GossipKey, KEYS_MAX, KeyId, KeyIdError, Keyring, KeyringError}; };
const _: fn() = || { use basic_membership::transport::large_frames::{FRAME_LEN_MAX, LargeFrameError, LargeFrameLink, LargeFrames, ReceivedFrame}; };
const _: fn() = || { use basic_os::{lines, process, systemd}; };
const _: fn() = || { use basic_os::lines::{Lines}; };
const _: fn() = || { use basic_os::process::{Process, User, is_executable, reaper}; };
const _: fn() = || { use basic_os::process::reaper::{init, run, run_unit, run_with}; };
const _: fn() = || { use basic_os::systemd::{notify}; };
const _: fn() = || { use basic_primary::{Checked, Config, Launch, Launcher, LogCursor, Permit, Primary, Rebuild, Replayed, check_dump, check_sqlite, examine,
    redis, replay, shell, uninstall}; };
const _: fn() = || { use basic_primary::redis::{Config, Redis, check_snapshot}; };
const _: fn() = || { use basic_sql::{Acknowledgement, Backup, Clash, Code, Config, Conflict, Conflicts, Connect, Database, DatabaseUrl, Difference, Endpoint,
    Error, Failover, ID_STRIDE, Joining, Link, Loss, LostValues, Member, Membership, NodeReport, Outcome, Overwritten, Permit, Plan, Position, Primary,
    Remembered, Report, Resolution, Restore, Restored, RowChange, RowChanges, State, Stream, TableCursor, TableReader, Topology, Transfer, Verification,
    copy_sqlite, extract_dump, plan, replace_sqlite, share_sqlite_files, uninstall}; };
const _: fn() = || { use basic_sync::{backup, codec, link, model, net, protocol, storage, verify}; };
const _: fn() = || { use basic_sync::backup::{About, Backup, BackupError, BackupFailed, BackupKey, Frame, HEADER_BYTES, Item, Kind, Manifest, Opener,
    PASSES_MAX, Piece, Reader, Scratch, ScratchError, Sealer, Totals}; };
const _: fn() = || { use basic_sync::codec::{DecodeError, FRAME_BYTES_MAX, HELLO_BYTES_MAX, Hello, LENGTH_BYTES, Lane, Oversize, PROTOCOL, VECTORS_BYTES_MAX,
    decode_answer, decode_hello, decode_message, decode_message_of, decode_request, encode_answer, encode_hello, encode_message, encode_request, frame_length,
    vector_bytes}; };
const _: fn() = || { use basic_sync::link::{Batch, Checkpoint, Export, Filter, HOLDS, Hold, Spread, Violation}; };
const _: fn() = || { use basic_sync::model::{Change, Collection, Delta, Dot, Entry, Epoch, Frontier, HybridClock, InvalidName, KEY_BYTES_MAX, Key, Origin,
    ParseVersionError, PeerId, ReplicaId, SEQ_MAX, Seq, SeqRange, SeqSet, Timestamp, VALUE_BYTES_MAX, Version, VersionVector, document}; };
const _: fn() = || { use basic_sync::model::document::{Action, Again, Amount, Collected, Context, Document, ELEMENTS_MAX, FIELD_BYTES_MAX, InvalidDocument,
    InvalidWrite, Kind, Merge, Merged, ParseMergeError, ParseRevisionError, Part, PartWrite, PlanError, Revision, Tag, Write, canonical_json, compact_json,
    plan}; };
const _: fn() = || { use basic_sync::net::{Changes, Connecting, Connector, Corruption, Cursor, DiskFailure, DiskStatus, FINDINGS_MAX, Finding, Handle, Lacking,
    LinkStatus, NodeReport, Options, OriginLag, Outcome, ParseCursorError, Peer, PeerLag, Queued, ReadError, Remedy, Repair, Report, Seen, Snapshot, StartError,
    Stream, VerifyError, VerifyOptions, VerifyProgress, WaitError, Watch, WatchError, WriteError, start}; };
const _: fn() = || { use basic_sync::protocol::{AckTarget, Census, Condition, Config, Counted, Counters, Decide, Have, Input, Mesh, Message, Now, Operation,
    Output, PeerStatus, Policies, Policy, Progress, PullChunk, ROSTER_MAX, Replica, RequestId, SnapshotChunk, Standing, Status, TakeIn, TakenIn, TreeMessage,
    Trust, Watched, WriteReceipt, WriteRefused, WriteRequest, commit, finish, mend_requests, serve, stage, write_requests}; };
const _: fn() = || { use basic_sync::storage::{DatedAhead, Exported, FEED_LENGTH, FeedBounds, FeedEpochs, Fill, FillDone, Finish, JournaledStorage,
    MemoryStorage, OpenError, PAST_BYTES_MAX, Placing, Reader, RedbStorage, RosterLine, RowChange, Settlement, Storage, StoreError, Table, Unindexed, Visit,
    Writer, begin_feed_epoch, count_past, dated_ahead, entries_after, expiries, export, exported, exported_count, exported_one, exported_page, feed_epochs,
    forget_exported, history, listing, mending, read, records, repair, replace, rows_after, set_dated_ahead, set_settlement, settlement, state, unindexed}; };
const _: fn() = || { use basic_sync::storage::expiries::{Due, complete, due, expire, first}; };
const _: fn() = || { use basic_sync::storage::history::{BYTES_MAX, Keep, Kept, versions}; };
const _: fn() = || { use basic_sync::storage::listing::{Step, list_after}; };
const _: fn() = || { use basic_sync::storage::mending::{Mend, Mended, mend_dot, mend_entry, mend_feed, replace}; };
const _: fn() = || { use basic_sync::storage::records::{EntryRecord, FORMAT, META_CLOCK, META_DIGEST, META_EXPIRIES, META_FEED, META_FORMAT, META_JOURNAL,
    META_ORIGIN, META_PAST, decode_dots_row, decode_entry, decode_key, decode_origin, decode_past, decode_set, encode_dots_row, encode_entry, encode_key,
    encode_origin, encode_past, encode_prefix, encode_set}; };
const _: fn() = || { use basic_sync::storage::repair::{Mend, Mended, mend_dot, mend_entry, mend_feed, replace}; };
const _: fn() = || { use basic_sync::storage::state::{Digest, FeedEnds, FeedItem, Header, Merging, PAGE_BYTES, Page, Stored, Storing, collections, documents,
    dump, entry, feed_after, feed_ends, header, live_writes, set_header, set_vector, store, vector}; };
const _: fn() = || { use basic_sync::verify::{Answer, Content, Difference, Fault, FaultKind, Held, Item, PartDifference, PartState, Plan, RangeDigest, Reason,
    Request, compare, content, indexes, message, plan, survey}; };
const _: fn() = || { use basic_sync::verify::compare::{Difference, PartDifference, PartState, lasting, parts}; };
const _: fn() = || { use basic_sync::verify::content::{lasting, of_document, of_entry}; };
const _: fn() = || { use basic_sync::verify::indexes::{Checked, FAULTS_MAX, Fault, FaultKind, Place, Stage, check, has, is_last, last_at, names}; };
const _: fn() = || { use basic_sync::verify::message::{Answer, Content, Held, Item, KEYS_MAX, RANGES_MAX, RangeDigest, Request}; };
const _: fn() = || { use basic_sync::verify::plan::{Plan, Reason, plan}; };
const _: fn() = || { use basic_sync::verify::survey::{STRETCH_BYTES, STRETCH_ROWS, Stretch, documents, items, stretch, sum}; };
const _: fn() = || { use basic_writer::{Clearance, Clock, Confirmation, Connect, Election, Goal, Health, Lease, Members, Mesh, Message, Node, Phase, Position,
    Quorum, Record, Register, Report, Reports, STANDBYS_MAX, Save, Store, Stream, TICK, Threads, Version, Voter, follow_peers, frame, publish}; };
const _: fn() = || { use basic_writer::frame::{encode, read, read_json, write}; };
const _: fn() = || { use basic_agent::doctor::Check as T; |T { name:_, verdict:_, fact:_, evidence:_, next:_ }: &T| (); };
const _: fn() = || { use basic_agent::doctor::Report as T; |T { verdict:_, checks:_ }: &T| (); T::count; };
const _: fn() = || { use basic_agent::doctor::Verdict as T; |(T::Ok | T::Unknown | T::Warning | T::Failure): &T| (); T::as_str; };
const _: fn() = || { use basic_agent::error::RunError as T; |(T::DataDir { path:_, source:_ } | T::OpenStore(_) | T::Replication(_) | T::Identity(_) |
    T::Name(_) | T::BindApi { address:_, source:_ } | T::BindProxy(_) | T::StartProxy(_) | T::BindPeerPort(_) | T::Keys(_) | T::ClientCertificate(_) |
    T::Webhook(_) | T::Join(_) | T::ResolveApp { host:_, source:_ } | T::EncryptedApp(_) | T::Removed(_) | T::Records(_) | T::Signals(_) | T::Task(_) |
    T::Feature { name:_, source:_ }): &T| (); };
const _: fn() = || { use basic_agent::events::EventId as T; |T(_): &T| (); };
const _: fn() = || { use basic_agent::events::Events as T; T::open; T::stopping; T::close; T::journal; T::hooks; T::note; };
const _: fn() = || { use basic_agent::events::Fact as T; |T { at:_, kind:_, node:_, incarnation:_, from:_, to:_, cause:_, evidence:_, message:_ }: &T| (); };
const _: fn() = || { use basic_agent::events::Filter as T; |T { node:_, kinds:_, since:_ }: &T| (); T::passes; };
const _: fn() = || { use basic_agent::events::HookStatus as T; |T { hook:_, target:_, delivered:_, failed:_, retried:_, dropped:_, waiting:_, last_error:_,
    last_delivered:_, last_failed:_, last_dropped:_ }: &T| (); };
const _: fn() = || { use basic_agent::events::Hooks as T; T::status; };
const _: fn() = || { use basic_agent::events::Journal as T; T::newest; T::first; T::after; T::latest; T::status; };
const _: fn() = || { use basic_agent::events::JournalStatus as T; |T { first:_, newest:_, failure:_, unwritten:_ }: &T| (); };
const _: fn() = || { use basic_agent::events::Kind as T; |(T::Joined | T::Updated | T::StateChanged | T::Suspected | T::Failed | T::Left | T::Returned |
    T::Restarted | T::Removed | T::Forgotten | T::IdentityConflict | T::GossipRestarted | T::Operator | T::AppUnhealthy | T::AppHealthy | T::KeysChanged |
    T::NodeStarted | T::NodeStopped | T::Missed | T::ScalingAdvised): &T| (); T::NAMES; T::as_str; T::named; T::is_own_affair; };
const _: fn() = || { use basic_agent::events::ReadError as T; |(T::Gone { cursor:_, first:_ } | T::Unknown { cursor:_, newest:_ } | T::Unreadable { reason:_ }):
    &T| (); };
const _: fn() = || { use basic_agent::events::Record as T; |T { id:_, fact:_, seen_by:_ }: &T| (); };
const _: fn() = || { use basic_agent::events::Removal as T; |T { learned:_, decided:_ }: &T| (); };
const _: fn() = || { use basic_agent::events::StopReason as T; |(T::Signal(_) | T::Asked | T::Removed | T::Defect(_)): &T| (); };
const _: fn() = || { use basic_agent::events::TlsError as T; |(T::NoRoots(_) | T::Name(_) | T::Setup(_)): &T| (); };
const _: fn() = || { use basic_agent::events::record::Cause as T; |T { code:_, text:_ }: &T| (); };
const _: fn() = || { use basic_agent::events::record::CauseCode as T; |(T::Announced | T::Heard | T::Silence | T::Operator | T::Restart | T::Age | T::Conflict |
    T::Defect | T::Probe | T::Command | T::Overload | T::Load): &T| (); };
const _: fn() = || { use basic_agent::events::record::Decision as T; |T { audit:_, action:_, by:_, client:_, on:_, why:_ }: &T| (); };
const _: fn() = || { use basic_agent::events::record::Evidence as T; |T { heartbeat_age_ms:_, phi:_, held:_, away_ms:_, other_incarnation:_, address:_,
    reason:_, keys:_, version:_, crashed:_, missed:_, recommended_nodes:_, decision:_ }: &T| (); T::is_empty; };
const _: fn() = || { use basic_agent::host::DiskSpace as T; |T { free:_, total:_ }: &T| (); T::FREE_MIN; T::FREE_PART; T::FREE_CRITICAL; T::at;
    T::is_nearly_full; T::is_critical; };
const _: fn() = || { use basic_agent::host::OpenFiles as T; |T { soft:_, hard:_, open:_ }: &T| (); T::SOFT_MIN; T::SOFT_AMPLE; T::raise; T::raised;
    T::of_this_process; T::is_nearly_exhausted; T::clients; };
const _: fn() = || { use basic_agent::host::Usage as T; |T { processor:_, resident:_, address_space:_, began:_ }: &T| (); T::of_this_process; };
const _: fn() = || { use basic_agent::keys::Adoption as T; |(T::InUse | T::Installed | T::Retired(_) | T::New | T::NoRoom): &T| (); };
const _: fn() = || { use basic_agent::keys::JoinToken as T; T::new; T::cluster; T::addresses; T::secret; T::expose; };
const _: fn() = || { use basic_agent::keys::KeyFile as T; T::in_directory; T::open; T::read; T::write; };
const _: fn() = || { use basic_agent::keys::KeyFileError as T; |(T::Unreadable { path:_, source:_ } | T::Exposed { path:_, mode:_ } | T::Damaged { path:_,
    reason:_ } | T::Newer { path:_, format:_ } | T::Unwritable { path:_, source:_ }): &T| (); };
const _: fn() = || { use basic_agent::keys::KeyRing as T; T::new; T::adopt; T::installed; T::ids; T::in_use; T::find; T::newest; T::retired; T::is_full;
    T::install; T::date; T::retire; };
const _: fn() = || { use basic_agent::keys::Keys as T; T::new; T::ring; T::members; T::rotate; T::retire; T::follow; };
const _: fn() = || { use basic_agent::keys::OpenKeysError as T; |(T::File(_) | T::Credentials(_) | T::Keyring(_)): &T| (); };
const _: fn() = || { use basic_agent::keys::OpenedKeys as T; |T { keyring:_, credentials:_, certificate_files:_, affinity:_, .. }: &T| (); T::open; T::run; };
const _: fn() = || { use basic_agent::keys::RetireError as T; |(T::Unknown { id:_, installed:_ } | T::InUse { id:_ } | T::Needed { newer:_, members:_, way:_ } |
    T::Away { members:_ } | T::Record(_)): &T| (); };
const _: fn() = || { use basic_agent::keys::RotateError as T; |(T::UnderWay { id:_, waiting:_, way:_ } | T::Full { count:_ } | T::Secret(_) | T::Random(_) |
    T::Record(_)): &T| (); };
const _: fn() = || { use basic_agent::keys::Rotation as T; |T { id:_, previous:_ }: &T| (); };
const _: fn() = || { use basic_agent::keys::SealedSecret as T; |T { under:_, .. }: &T| (); T::seal; T::open; };
const _: fn() = || { use basic_agent::keys::TokenError as T; |(T::Empty | T::NotAToken | T::Newer { found:_ } | T::Cut { found:_, expected:_ } | T::TooLong {
    extra:_ } | T::Mistyped | T::Character { found:_ } | T::Content { what:_ }): &T| (); };
const _: fn() = || { use basic_agent::keys::Way as T; |(T::Recorded | T::ByHand): &T| (); };
const _: fn() = || { use basic_agent::keys::data::DataKeyError as T; |(T::Missing | T::Random(_) | T::Record(_)): &T| (); };
const _: fn() = || { use basic_agent::keys::data::Encrypted as T; T::new; T::decrypt; };
const _: fn() = || { use basic_agent::keys::record::Change as T; |(T::Installed(_) | T::NoRoom(_) | T::Used { id:_, instead_of:_ } | T::Retired(_) |
    T::LastRetired(_)): &T| (); };
const _: fn() = || { use basic_agent::keys::record::KeyRecords as T; |T { made:_, retired:_, unknown:_ }: &T| (); T::read; T::cleared; };
const _: fn() = || { use basic_agent::keys::record::MadeKey as T; |T { created_ms:_, on:_, sealed:_ }: &T| (); };
const _: fn() = || { use basic_agent::keys::record::RetiredKey as T; |T { at_ms:_, on:_ }: &T| (); };
const _: fn() = || { use basic_agent::keys::ring::InstalledKey as T; |T { id:_, secret:_, created_ms:_ }: &T| (); T::new; T::peer_keys; };
const _: fn() = || { use basic_agent::keys::ring::Retirement as T; |(T::Gone | T::Replaced(_) | T::Last | T::Unknown): &T| (); };
const _: fn() = || { use basic_agent::keys::rotation::MemberKeys as T; |T { id:_, state:_, live:_, keys:_ }: &T| (); };
const _: fn() = || { use basic_agent::keys::rotation::Parts as T; |T { cluster_name:_, file:_, keyring:_, credentials:_, affinity:_, cluster:_, records:_,
    audit:_ }: &T| (); };
const _: fn() = || { use basic_agent::operations::Action as T; |(T::Drain | T::Undrain | T::Fail | T::Revive | T::Weight(_) | T::Remove): &T| (); T::as_str; };
const _: fn() = || { use basic_agent::operations::Actor as T; T::new; };
const _: fn() = || { use basic_agent::operations::ActorError as T; |T { field:_, count:_, most:_ }: &T| (); };
const _: fn() = || { use basic_agent::operations::AuditEntry as T; |T { action:_, node:_, order:_, before:_, after:_ }: &T| (); };
const _: fn() = || { use basic_agent::operations::AuditLog as T; T::new; T::order; T::write; T::note; T::newest; };
const _: fn() = || { use basic_agent::operations::ConflictLatch as T; T::new; T::watch; T::closed; T::open; };
const _: fn() = || { use basic_agent::operations::Decided as T; |T { all:_, paths:_ }: &T| (); };
const _: fn() = || { use basic_agent::operations::DecisionView as T; |T { drain:_, failed:_, weight:_, removed:_ }: &T| (); T::of; };
const _: fn() = || { use basic_agent::operations::OperationError as T; |(T::Unknown { node:_, nearest:_, known:_ } | T::Removed { node:_ } | T::LastOne { node:_
    } | T::HasLeft { node:_ } | T::NotByOperator { node:_ } | T::RivalHeard(_) | T::Actor(_) | T::Record(_)): &T| (); };
const _: fn() = || { use basic_agent::operations::Operations as T; T::new; T::audit; T::latch; T::decide; T::record_leave; };
const _: fn() = || { use basic_agent::operations::Outcome as T; |T { id:_, changed:_, ended_conflict:_, state:_, decision:_ }: &T| (); };
const _: fn() = || { use basic_agent::operations::Removed as T; |T { node:_, order:_ }: &T| (); };
const _: fn() = || { use basic_agent::operations::Strategies as T; T::new; T::routes; T::decided; T::decide; T::keep_applying; T::configure; };
const _: fn() = || { use basic_agent::operations::StrategyChoice as T; |T { strategy:_, hash:_, prefer:_ }: &T| (); };
const _: fn() = || { use basic_agent::operations::StrategyError as T; |(T::Path(_) | T::HashUnused(_) | T::PreferenceOfPath | T::TooManyPaths | T::Record(_)):
    &T| (); };
const _: fn() = || { use basic_agent::operations::StrategyOrder as T; |T { choice:_, order:_ }: &T| (); };
const _: fn() = || { use basic_agent::operations::StrategyText as T; |T { strategy:_, hash:_, prefer:_ }: &T| (); };
const _: fn() = || { use basic_agent::operations::TwoNodes as T; |T { id:_, own:_, rival:_, since:_ }: &T| (); };
const _: fn() = || { use basic_agent::operations::UnknownChoice as T; |(T::Strategy(_) | T::Hash(_) | T::Preference(_)): &T| (); };
const _: fn() = || { use basic_agent::operations::decision::Kind as T; |(T::Drain | T::Fail | T::Weight | T::Removed): &T| (); T::key; };
const _: fn() = || { use basic_agent::operations::decision::Misread as T; |T { key:_, reason:_ }: &T| (); };
const _: fn() = || { use basic_agent::operations::decision::RemovalOrder as T; |T { joined:_, order:_ }: &T| (); };
const _: fn() = || { use basic_agent::operations::decision::WeightOrder as T; |T { weight:_, order:_ }: &T| (); };
const _: fn() = || { use basic_agent::records::Batch as T; T::document; };
const _: fn() = || { use basic_agent::records::Changes as T; T::changed; };
const _: fn() = || { use basic_agent::records::RecordError as T; |(T::Key(_) | T::Read(_) | T::Write(_) | T::Encode { collection:_, key:_, source:_ } |
    T::Unintelligible { collection:_, key:_, source:_ }): &T| (); };
const _: fn() = || { use basic_agent::records::Records as T; T::new; T::write; T::commit; };
const _: fn() = || { use basic_agent::records::System as T; |(T::Members | T::Audit | T::Keys | T::Probes | T::Probers | T::Tasks | T::TaskData | T::Proxy |
    T::Database): &T| (); T::ALL; T::name; T::named; T::is_bound; };
const _: fn() = || { use basic_agent::records::Table as T; T::new; T::name; };
const _: fn() = || { use basic_agent::servers::RegisterError as T; |(T::Agent { id:_, state:_ } | T::Elsewhere { id:_, known:_, wanted:_ } | T::Unintelligible {
    id:_ } | T::Taken { address:_, id:_ } | T::Full | T::Unresolved(_) | T::Address(_) | T::Proxy(_) | T::Record(_)): &T| (); };
const _: fn() = || { use basic_agent::servers::Registered as T; |T { server:_, created:_ }: &T| (); };
const _: fn() = || { use basic_agent::servers::Registration as T; |T { address:_, health:_, weight:_, labels:_ }: &T| (); };
const _: fn() = || { use basic_agent::servers::RegistrationError as T; |(T::Missing { field:_, example:_ } | T::Contradiction { one:_, other:_ } | T::Id(_) |
    T::Value { field:_, fault:_ } | T::Url { url:_, fault:_ } | T::Range { field:_, value:_, min:_ } | T::LabelKind { field:_, name:_ } | T::Status(_)): &T| ();
    };
const _: fn() = || { use basic_agent::servers::Registry as T; T::new; T::servers; T::watch; T::records; T::judge; T::is_registered; T::register; };
const _: fn() = || { use basic_agent::servers::Request as T; |T { id:_, node_id:_, address:_, url:_, host:_, port:_, health:_, weight:_, labels:_, metadata:_,
    status:_, created_at:_, updated_at:_, why:_, by:_ }: &T| (); T::check; };
const _: fn() = || { use basic_agent::servers::Server as T; |T { id:_, registration:_, registered:_, directive:_, last_verdict:_, since:_ }: &T| (); T::state;
    T::verdict; T::weight; };
const _: fn() = || { use basic_agent::servers::Servers as T; T::iter; T::as_slice; T::len; T::is_empty; T::find; };
const _: fn() = || { use basic_agent::servers::Verdict as T; |T { healthy:_, since_ms:_, reason:_, by:_, latency_ms:_, address:_ }: &T| (); T::after; T::since;
    };
const _: fn() = || { use basic_agent::servers::address::AddressFault as T; |(T::Unspecified(_) | T::Many(_) | T::LinkLocal(_) | T::CloudMetadata(_) |
    T::Loopback { ip:_, node:_, host:_ } | T::Agent { address:_, port:_, node:_ } | T::App { address:_, node:_ }): &T| (); };
const _: fn() = || { use basic_agent::servers::prober::Pace as T; |T { interval:_, timeout:_, up:_, down:_ }: &T| (); };
const _: fn() = || { use basic_agent::servers::registration::Record as T; T::new; T::read; };
const _: fn() = || { use basic_agent::sessions::TokenError as T; |(T::Garbled | T::TooNew | T::OtherCluster): &T| (); };
const _: fn() = || { use basic_agent::sync_tasks::Statistics as T; |T { total_sync_tasks:_, completed_sync_tasks:_, failed_sync_tasks:_, retry_sync_tasks:_,
    sync_targets:_ }: &T| (); T::target; };
const _: fn() = || { use basic_agent::sync_tasks::Status as T; |(T::Queued | T::Running | T::Retrying | T::Completed | T::Failed): &T| (); T::ALL; T::as_str;
    T::is_final; };
const _: fn() = || { use basic_agent::sync_tasks::SubmitError as T; |(T::Unknown { node:_, nearest:_, known:_ } | T::OtherContents(_) | T::Full(_) | T::Merge {
    collection:_, merge:_ } | T::TooLarge { collection:_, bytes:_, most:_ } | T::Task(_) | T::Random | T::Record(_)): &T| (); };
const _: fn() = || { use basic_agent::sync_tasks::Submitted as T; |(T::New(_) | T::Known(_)): &T| (); };
const _: fn() = || { use basic_agent::sync_tasks::SyncTasks as T; T::open; T::submit; T::get; T::list; T::statistics; T::counts; };
const _: fn() = || { use basic_agent::sync_tasks::TargetCounts as T; |T { success:_, failed:_ }: &T| (); };
const _: fn() = || { use basic_agent::sync_tasks::Task as T; |T { id:_, source:_, targets:_, data_type:_, priority:_, timestamp:_, document:_, data:_,
    fingerprint:_ }: &T| (); T::from_json; };
const _: fn() = || { use basic_agent::sync_tasks::TaskError as T; |(T::Malformed(_) | T::Missing(_) | T::Id | T::Source(_) | T::Targets(_) | T::Timestamp |
    T::Unreadable(_) | T::NotAnObject | T::NoKey(_) | T::OddKey(_) | T::Name(_)): &T| (); };
const _: fn() = || { use basic_agent::sync_tasks::TaskView as T; |T { task_id:_, told:_, next_attempt_at:_ }: &T| (); };
const _: fn() = || { use basic_agent::sync_tasks::board::Board as T; T::new; T::hold; T::next_number; T::let_go; T::accept; T::resume; T::take; T::next_due;
    T::written; T::confirmed; T::explain; T::retry; T::hold_up; T::held_up; T::finish; T::forget; T::drop_task; T::record; T::view; T::list; T::statistics;
    T::counts; };
const _: fn() = || { use basic_agent::sync_tasks::board::Job as T; |T { record:_, document:_, write:_ }: &T| (); };
const _: fn() = || { use basic_agent::sync_tasks::progress::Known as T; |(T::Member(_) | T::Away | T::No): &T| (); T::of; T::can_be_target; T::is_gone;
    T::unconfirmed; };
const _: fn() = || { use basic_agent::sync_tasks::progress::Progress as T; |(T::Confirmed | T::Awaited | T::Down(_) | T::Gone(_)): &T| (); };
const _: fn() = || { use basic_agent::sync_tasks::queue::Full as T; |T { waiting:_, before:_ }: &T| (); };
const _: fn() = || { use basic_agent::sync_tasks::record::Record as T; |T { number:_, fingerprint:_, told:_ }: &T| (); };
const _: fn() = || { use basic_agent::tasks::TaskEnded as T; |(T::Returned(_) | T::Panicked { name:_, source:_ }): &T| (); };
const _: fn() = || { use basic_agent::tasks::Tasks as T; T::ended; T::until_ended; T::stop; };
const _: fn() = || { use basic_agent::telemetry::TelemetryError as T; |(T::AlreadySetUp(_)): &T| (); };
const _: fn() = || { use basic_agent_api::Api as T; T::new; T::with_features; T::include; T::include_redis; T::requests_cut; };
const _: fn() = || { use basic_agent_api::Features as T; |T { database:_, sinks:_, traces:_, monitored:_, routes:_ }: &T| (); };
const _: fn() = || { use basic_agent_api::Listeners as T; T::open; T::tls; };
const _: fn() = || { use basic_agent_api::Parts as T; |T { config:_, cluster:_, replica:_, balancer:_, proxy:_, proxy_address:_, app_health:_, peer_port:_,
    events:_, keys:_, records:_, operations:_, strategies:_, clock:_, scrub:_, registry:_, sync_tasks:_, stop:_, began:_, transfers:_ }: &T| (); T::monitor; };
const _: fn() = || { use basic_agent_api_types::Attribution as T; |T { by:_, why:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::access::AccessIdentity as T; |T { name:_, role:_, tenant:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::access::AccessToken as T; |T { name:_, role:_, tenant:_, created:_, expires:_, token:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::access::AccessTokens as T; |T { items:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::access::NewToken as T; |T { name:_, role:_, tenant:_, expires:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::access::Role as T; |(T::Read | T::Write | T::Admin): &T| (); T::as_str; };
const _: fn() = || { use basic_agent_api_types::access::Tenant as T; T::owns; T::as_str; T::is_default; };
const _: fn() = || { use basic_agent_api_types::access::TenantLimits as T; |T { documents_max:_, bytes_max:_, requests_per_second:_, watches_max:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::access::TenantList as T; |T { items:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::access::TenantStatus as T; |T { name:_, documents:_, bytes:_, limits:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::alerts::Alert as T; |T { id:_, name:_, severity:_, state:_, node:_, subject:_, summary:_, cause:_, next:_,
    since:_, reported_by:_, silenced_by:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::alerts::AlertList as T; |T { alerts:_, silences:_, receivers:_, unreachable:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::alerts::AlertReceiverStatus as T; |T { name:_, format:_, node:_, error:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::alerts::AlertRuleStatus as T; |T { name:_, condition:_, duration:_, enabled:_, runbook:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::alerts::AlertRules as T; |T { rules:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::alerts::AlertState as T; |(T::Firing | T::Pending | T::Resolved): &T| (); };
const _: fn() = || { use basic_agent_api_types::alerts::ClusterFinding as T; |T { finding:_, reported_by:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::alerts::ClusterFindings as T; |T { findings:_, unreachable:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::alerts::NewSilence as T; |T { name:_, node:_, duration:_, reason:_, by:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::alerts::Silence as T; |T { id:_, name:_, node:_, until:_, reason:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::audit::AuditPage as T; |T { items:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::audit::Order as T; |T { at:_, by:_, from:_, on:_, why:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::autopilot::AppList as T; |T { nodes:_, services:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_api_types::autopilot::AppProcess as T; |T { node:_, state:_, serving:_, pid:_, restarts:_, error:_, last_lines:_ }: &T| ();
    T::failure; };
const _: fn() = || { use basic_agent_api_types::autopilot::AppProcesses as T; |T { nodes:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::autopilot::AppRestart as T; |T { by:_, why:_, timeout_ms:_, force:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::autopilot::BackupFailure as T; |T { at:_, error:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_api_types::autopilot::BackupFile as T; |T { name:_, bytes:_, taken:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::autopilot::BackupReport as T; |T { directory:_, interval_ms:_, keep:_, encrypted:_, next:_, last_success:_,
    last_failure:_, error:_, files:_, restorable:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_api_types::autopilot::BackupSchedule as T; |T { files:_, error:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::autopilot::ClusterBackupList as T; |T { nodes:_, unreachable:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_api_types::autopilot::KeptBackup as T; |T { file:_, omitted:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_api_types::autopilot::NodeBackups as T; |T { node:_, report:_, .. }: &T| (); T::new; };
const _: fn() = || { use basic_agent_api_types::autopilot::Phase as T; |(T::Stopped | T::Scheduled | T::Starting | T::Ready | T::Busy | T::Failing | T::Unknown
    | _): &T| (); };
const _: fn() = || { use basic_agent_api_types::autopilot::ProcessState as T; |(T::Unsupervised | T::Stopped | T::Waiting | T::Starting | T::Running |
    T::Stopping | T::Backoff | T::CrashLoop | T::Unknown): &T| (); };
const _: fn() = || { use basic_agent_api_types::autopilot::RestorableSpan as T; |T { from:_, until:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_api_types::autopilot::ScalingAdvice as T; |T { nodes:_, recommended:_, reasons:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::autopilot::ScrapeTargets as T; |T { targets:_, labels:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::autopilot::ServiceKind as T; |(T::App | T::Service | T::Job | T::Unknown | _): &T| (); };
const _: fn() = || { use basic_agent_api_types::autopilot::ServiceProcess as T; |T { node:_, name:_, kind:_, unit:_, on_writer:_, is_checked:_, phase:_, pid:_,
    restarts:_, unit_crashes:_, error:_, last_lines:_, .. }: &T| (); T::failure; };
const _: fn() = || { use basic_agent_api_types::data::Batch as T; |T { operations:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::data::BatchOperation as T; |T { op:_, collection:_, key:_, value:_, ttl:_, if_match:_, if_absent:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::data::BatchReceipt as T; |T { results:_, acks:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::data::BatchResult as T; |T { version:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::data::Change as T; |T { collection:_, key:_, version:_, op:_, reason:_, value:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::data::CollectionLine as T; |T { name:_, documents:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::data::Collections as T; |T { items:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::data::DataItem as T; |T { key:_, version:_, value:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::data::DataPage as T; |T { items:_, next:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::data::HistoryPage as T; |T { keeps:_, versions:_, next:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::data::HistoryVersion as T; |T { version:_, time:_, superseded:_, op:_, reason:_, value:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::data::Op as T; |(T::Put | T::Patch | T::Delete): &T| (); };
const _: fn() = || { use basic_agent_api_types::data::Written as T; |T { version:_, acks:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::database::Adopt as T; |T { as_source:_, by:_, why:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::database::ApplySchema as T; |T { from:_, by:_, why:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::database::Clashes as T; |T { items:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_api_types::database::ConflictResolution as T; |(T::Discard | T::Restore): &T| (); };
const _: fn() = || { use basic_agent_api_types::database::DatabaseStatus as T; |T { report:_, failover:_, .. }: &T| (); T::new; };
const _: fn() = || { use basic_agent_api_types::database::PauseFailover as T; |T { seconds:_, by:_, why:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_api_types::database::ResolveConflict as T; |T { action:_, set:_, by:_, why:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::database::SetWriter as T; |T { node:_, by:_, why:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::events::EventCause as T; |T { text:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::events::EventPage as T; |T { events:_, next:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::events::NodeEvent as T; |T { id:_, at:_, kind:_, node:_, incarnation:_, from:_, to:_, cause:_, evidence:_,
    message:_, seen_by:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::files::Audience as T; |T { nodes:_, labels:_, percent:_ }: &T| (); T::parse; };
const _: fn() = || { use basic_agent_api_types::files::FileDiff as T; |T { from:_, to:_, changed:_, diff:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::files::FileEvent as T; |T { version:_, content:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::files::FileFormat as T; |(T::Json | T::Yaml | T::Toml | T::Properties | T::Env | T::Text): &T| (); T::guess; };
const _: fn() = || { use basic_agent_api_types::files::FileHistory as T; |T { versions:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::files::FileList as T; |T { files:_, next:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::files::FileListener as T; |T { node:_, name:_, kind:_, version:_, state:_, error:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::files::FileListeners as T; |T { listeners:_, unreachable:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::files::FileRestore as T; |(T::Keys(_) | T::File { id:_, versions:_, contents:_ } | T::DeleteExcept(_)): &T| ();
    };
const _: fn() = || { use basic_agent_api_types::files::FileRollback as T; |T { version:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::files::FileStatus as T; |T { namespace:_, name:_, current:_, gray:_, conflict:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::files::FileVersion as T; |T { version:_, parents:_, state:_, format:_, size:_, secret:_, deleted:_, schema:_,
    author:_, time:_, message:_, nodes:_, reason:_, conflict:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::files::FileVersionName as T; |(T::Full(_) | T::Number(_)): &T| (); };
const _: fn() = || { use basic_agent_api_types::files::InvalidFileId as T; |T: &T| (); };
const _: fn() = || { use basic_agent_api_types::files::ListenerKind as T; |(T::File | T::Agent | T::Http): &T| (); };
const _: fn() = || { use basic_agent_api_types::files::ListenerState as T; |(T::Applied | T::Pending | T::Failed): &T| (); };
const _: fn() = || { use basic_agent_api_types::files::ReleaseAction as T; |(T::Promote | T::Abort | T::Widen(_)): &T| (); };
const _: fn() = || { use basic_agent_api_types::files::ReleaseState as T; |(T::Released | T::Gray | T::Aborted): &T| (); };
const _: fn() = || { use basic_agent_api_types::finding::Code as T; |(T::IdentityConflict | T::DiskStuck | T::DiskFull | T::DiskFailed | T::StoreCorrupt |
    T::DiskNearlyFull | T::StrangeAgent | T::MemberFailed | T::AppCrashLoop | T::AppNotRunning | T::AppUnhealthy | T::AppMistaken | T::AppUnreachable |
    T::NoEndpoint | T::Database | T::WritesRefused | T::ConfigNotApplied | T::ConfigConflict | T::ConfigAborted | T::ReplicationBroken | T::DataDiffers |
    T::ReplicaForeign | T::ReplicaStale | T::ReplicaFenced | T::Filling | T::WritesExported | T::StartsTooMany | T::CopiesTooMany | T::DeletionsKept |
    T::ClockOff | T::DatedAhead | T::NotReached | T::Alone | T::SeedSilent | T::Stalled | T::FileLimit | T::CatchingUp | T::MemberSuspect | T::RemovedStillRuns
    | T::OperatorDecision | T::Migration | T::SettingsNotApplied | T::KeysDiffer | T::BackupFailed | T::TooFewNodes | T::TokenExpiring | T::TenantQuota |
    T::RosterLost | T::JournalLost | T::LogsLost | T::TracesLost | T::AlertReceiverFails | T::HookFails | T::SinkFailing | T::SinkDeadLetters |
    T::SinkInconsistent | T::SinkSettingsDiffer | T::LinkDown | T::LinkPaused | T::LinkLagging | T::Unknown): &T| (); };
const _: fn() = || { use basic_agent_api_types::finding::Finding as T; |T { severity:_, code:_, node:_, subject:_, fact:_, since:_, cause:_, evidence:_, next:_
    }: &T| (); T::is_error; T::since; };
const _: fn() = || { use basic_agent_api_types::finding::Severity as T; |(T::Error | T::Warning): &T| (); };
const _: fn() = || { use basic_agent_api_types::https::AddDomain as T; |T { force:_, by:_, why:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_api_types::https::CertificateList as T; |T { items:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_api_types::https::CertificateStatus as T; |T { name:_, expires:_, next_order:_, error:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_api_types::https::DomainChanged as T; |T { domain:_, warnings:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_api_types::https::MaintenanceSet as T; |T { enabled:_, unconfirmed:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_api_types::https::SetMaintenance as T; |T { enabled:_, by:_, why:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_api_types::inspection::Inspection as T; |T { at:_, skipped:_, next:_, findings:_, dismissed:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_api_types::jobfirst::Cluster as T; |T { cluster_id:_, total_nodes:_, active_nodes:_, failed_nodes:_, total_requests:_,
    successful_requests:_, failed_requests:_, average_response_time:_, last_updated:_, nodes:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::jobfirst::Node as T; |T { config:_, last_seen:_, connections:_, response_time:_, success_rate:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::jobfirst::NodeConfig as T; |T { node_id:_, host:_, port:_, weight:_, status:_, metadata:_, created_at:_,
    updated_at:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::jobfirst::NodesResponse as T; |T { enabled:_, nodes:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::jobfirst::Status as T; |(T::Active | T::Inactive | T::Failed | T::Maintenance): &T| (); };
const _: fn() = || { use basic_agent_api_types::jobfirst::StatusResponse as T; |T { enabled:_, status:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::jobs::Job as T; |T { name:_, schedule:_, time_zone:_, next_due:_, runs:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_api_types::jobs::JobList as T; |T { jobs:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_api_types::jobs::JobOutcome as T; |(T::Running | T::Succeeded | T::Failed | T::TimedOut | T::Interrupted | T::Skipped |
    T::Unknown | _): &T| (); };
const _: fn() = || { use basic_agent_api_types::jobs::JobRun as T; |T { node:_, due:_, started:_, ended:_, outcome:_, exit_code:_, was_overdue:_, .. }: &T| ();
    };
const _: fn() = || { use basic_agent_api_types::jobs::JobStarted as T; |T { node:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_api_types::jobs::WriterStatus as T; |T { is_writer:_, app_on_writer:_, status:_, .. }: &T| (); T::new; };
const _: fn() = || { use basic_agent_api_types::keys::InstalledKey as T; |T { id:_, created:_, in_use:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::keys::KeyHolder as T; |T { id:_, state:_, live:_, in_use:_, installed:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::keys::KeyRetirement as T; |T { id:_, retired:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::keys::KeyRing as T; |T { own_id:_, in_use:_, newest:_, keys:_, retired:_, members:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::keys::KeyRotation as T; |T { id:_, previous:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::keys::RetiredKey as T; |T { id:_, at:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::links::LinkAdd as T; |T { token:_, name:_, adopt:_, addresses:_, dial_addresses:_, timeout_ms:_, by:_, why:_ }:
    &T| (); };
const _: fn() = || { use basic_agent_api_types::links::LinkDifference as T; |T { item:_, detail:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::links::LinkGrant as T; |T { collections:_, tenants:_, config:_, database:_, two_way:_, no_promote:_, bandwidth:_
    }: &T| (); };
const _: fn() = || { use basic_agent_api_types::links::LinkHealth as T; |T { nodes:_, serving:_, errors:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::links::LinkInvitation as T; |T { name:_, token:_, expires:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::links::LinkInvite as T; |T { name:_, grant:_, expires_ms:_, addresses:_, dial_addresses:_, by:_, why:_ }: &T|
    (); };
const _: fn() = || { use basic_agent_api_types::links::LinkList as T; |T { cluster:_, items:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::links::LinkPromote as T; |T { force:_, timeout_ms:_, by:_, why:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::links::LinkResume as T; |T { adopt:_, by:_, why:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::links::LinkRole as T; |(T::Primary | T::Standby | T::Switching | T::Peer): &T| (); };
const _: fn() = || { use basic_agent_api_types::links::LinkState as T; |(T::Invited | T::Expired | T::Copying | T::Connected | T::Paused | T::Disconnected): &T|
    (); };
const _: fn() = || { use basic_agent_api_types::links::LinkStatus as T; |T { name:_, cluster:_, state:_, cause:_, role:_, forced:_, grant:_, carrier:_,
    connected_at:_, lag_ms:_, recovery_point:_, delivered_until:_, remote:_, sent_bytes:_, received_bytes:_, sent_changes:_, received_changes:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::links::LinkVerification as T; |T { consistent:_, documents:_, tables:_, differences:_, in_flight:_, truncated:_
    }: &T| (); };
const _: fn() = || { use basic_agent_api_types::logs::LogLevel as T; |(T::Debug | T::Info | T::Warn | T::Error): &T| (); };
const _: fn() = || { use basic_agent_api_types::logs::LogLine as T; |T { time:_, node:_, source:_, level:_, text:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::logs::LogPage as T; |T { lines:_, more:_, cursor:_, unreachable:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::logs::LogQuery as T; |T { all:_, node:_, since:_, until:_, grep:_, level:_, source:_, limit:_, after:_ }: &T|
    (); };
const _: fn() = || { use basic_agent_api_types::members::Addresses as T; |T { peer:_, api:_, app:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::members::Decided as T; |T { id:_, action:_, result:_, state:_, decision:_, ended_conflict:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::members::Heartbeat as T; |T { last_ms:_, phi:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::members::Leaving as T; |T { id:_, state:_, shutdown_timeout_ms:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::members::Member as T; |T { id:_, agent:_, state:_, live:_, since:_, incarnation:_, addresses:_, labels:_,
    weight:_, decision:_, app:_, last_heartbeat_ms:_, phi:_, heartbeat:_, clock_offset_ms:_, reachable:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::members::MemberApp as T; |T { healthy:_, since:_, reason:_, latency_ms:_, health:_, by:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::members::Members as T; |T { own_id:_, members:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::members::Reachable as T; |T { ok:_, since:_, last_error:_, failures:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::members::SetWeight as T; |T { weight:_, by:_, why:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::migration::Migration as T; |T { state:_, percent:_, steps:_, message:_, since:_, by:_, driver:_, unconfirmed:_,
    from:_, to:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::migration::MigrationGroup as T; |T { selector:_, servers:_, requests:_, errors:_, latency_ms:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::migration::MigrationPromote as T; |T { full:_, by:_, why:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::migration::MigrationStart as T; |T { to:_, from:_, steps:_, step_duration_ms:_, requests_min:_,
    error_margin_percent:_, latency_margin_ms:_, by:_, why:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::migration::MigrationState as T; |(T::Running | T::Waiting | T::Completed | T::Aborted | T::Fixed): &T| ();
    T::is_active; };
const _: fn() = || { use basic_agent_api_types::migration::MigrationStatus as T; |T { migration:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::migration::MigrationSwitch as T; |T { to:_, from:_, percent:_, back:_, by:_, why:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::nodes::NodeList as T; |T { nodes:_, unreachable:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_api_types::nodes::NodeResources as T; |T { node:_, version:_, uptime_seconds:_, cpus:_, cpu_usage:_, agent_memory_bytes:_,
    disk:_, disk_nearly_full:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_api_types::problem::ProblemDetails as T; |T { kind:_, title:_, status:_, code:_, detail:_, next:_, operation:_ }: &T| ();
    };
const _: fn() = || { use basic_agent_api_types::proxy::Endpoint as T; |T { id:_, target:_, admission:_, weight:_, share_percent:_, in_flight:_, requests:_,
    failures:_, errors:_, latency_ms:_, ejected:_, ejected_because:_, ejected_for_ms:_, last_error:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::proxy::Proxy as T; |T { listen:_, requests:_, failed:_, retried:_, strategy:_, hash:_, prefer:_, decision:_,
    endpoints:_, routes:_ }: &T| (); T::PREFER_WRITER; };
const _: fn() = || { use basic_agent_api_types::proxy::Route as T; |T { path:_, strategy:_, hash:_, decision:_, answers:_, errors:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::proxy::SetStrategy as T; |T { strategy:_, hash:_, prefer:_, path:_, by:_, why:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::proxy::StrategyOverride as T; |T { strategy:_, hash:_, prefer:_, order:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::proxy::StrategySet as T; |T { strategy:_, result:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::quarantine::ExportedAction as T; |(T::Write | T::Drop): &T| (); };
const _: fn() = || { use basic_agent_api_types::quarantine::ExportedDecision as T; |T { written:_, dropped:_, refused:_, refusals:_, left:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::quarantine::ExportedList as T; |T { total:_, items:_, next:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::quarantine::ExportedWrite as T; |T { number:_, node:_, replica:_, collection:_, key:_, date:_, op:_, value:_ }:
    &T| (); };
const _: fn() = || { use basic_agent_api_types::quarantine::RefusedWrite as T; |T { collection:_, key:_, reason:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::quarantine::ResolveExported as T; |T { action:_, documents:_, all:_, by:_, why:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::replication::Extent as T; |T { contiguous:_, highest:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::replication::Feed as T; |T { floor:_, head:_, past_bytes:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::replication::OriginProgress as T; |T { origin:_, node:_, here:_, lacking:_, lacking_ms:_, peers:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::replication::PeerProgress as T; |T { id:_, near:_, linked:_, lazy:_, since:_, heard:_, silent_ms:_, caught_up:_,
    behind:_, behind_ms:_, unacknowledged:_, unacknowledged_ms:_, queue:_, frames_lost:_, last_error:_, origin:_, trust:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::replication::ReplicaLine as T; |T { replica:_, node:_, own:_, fenced:_, absent_ms:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::replication::SendQueue as T; |T { messages:_, ring_bytes:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::replication::SnapshotProgress as T; |T { collection:_, key:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::replication::SyncPeers as T; |T { own_id:_, origin:_, written:_, peers:_, origins:_, origins_total:_,
    deletions_settled_to:_, filling:_, exported:_, replicas:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::replication::SyncStats as T; |T { own_id:_, origin:_, written:_, feed:_, counters:_, frames_lost:_, queue:_,
    peers:_, peers_linked:_, peers_eager:_, peers_behind:_, peers_ahead:_, statistics:_, tasks:_, watches:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::restore::BackupNotes as T; |T { directories:_, omitted:_, settings:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_api_types::restore::Promotion as T; |T { force:_, by:_, why:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_api_types::restore::RedisRestored as T; |T { keys:_, saved:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_api_types::restore::Restored as T; |T { cluster:_, node:_, taken:_, writes:_, taken_in:_, superseded:_, known:_, deleted:_,
    exported:_, left_out:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::restore::RollbackNote as T; |T { stage:_, by:_, why:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::restore::RollbackStage as T; |(T::Begun { cluster:_, node:_, taken:_, delete_newer:_ } | T::Ended { written:_,
    deleted:_, refused:_ } | T::Aborted { written:_, deleted:_, refused:_ }): &T| (); };
const _: fn() = || { use basic_agent_api_types::restore::ServerRollback as T; |T { replay:_, moment:_, dry_run:_, by:_, why:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_api_types::restore::StandbySite as T; |T { place:_, moment:_, lag_ms:_, has_all_stored:_, is_copying:_, error:_, omitted:_,
    .. }: &T| (); };
const _: fn() = || { use basic_agent_api_types::safety::BackupState as T; |(T::Scheduled | T::Failing | T::Stopped | T::None | _): &T| (); };
const _: fn() = || { use basic_agent_api_types::safety::Drill as T; |T { node:_, finished:_, duration_ms:_, checked:_, skipped_database:_, error:_, .. }: &T|
    (); };
const _: fn() = || { use basic_agent_api_types::safety::Redundancy as T; |(T::Automatic | T::Manual | T::Asynchronous | T::External | T::None | _): &T| (); };
const _: fn() = || { use basic_agent_api_types::safety::Safety as T; |T { outage:_, redundancy:_, hosts_may_fail:_, backups:_, backup_taken:_,
    backup_is_offsite:_, backup_omits:_, restorable_until:_, writer_changed:_, redis:_, drill:_, drill_is_overdue:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_api_types::series::ClusterSeries as T; |T { start:_, step:_, total:_, nodes:_, unreachable:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::series::SeriesQuery as T; |T { window:_, step:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::series::TrafficSeries as T; |T { requests:_, errors:_, latency_p50_ms:_, latency_p99_ms:_, lag_seconds:_ }: &T|
    (); };
const _: fn() = || { use basic_agent_api_types::series::UnreachableNode as T; |T { node:_, error:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::settings::SettingsStatus as T; |T { applied:_, restart_required:_, overridden:_, error:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::sinks::AnySyncTask as T; |(T::Cluster(_) | T::Service(_)): &T| (); };
const _: fn() = || { use basic_agent_api_types::sinks::AnyTaskStatus as T; |(T::Service(_) | T::Cluster(_)): &T| (); };
const _: fn() = || { use basic_agent_api_types::sinks::DeadLetter as T; |T { id:_, target:_, key:_, task_id:_, event_type:_, error:_, attempts:_, failed_at:_,
    retry_at:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::sinks::DeadLetterList as T; |T { items:_, next:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::sinks::DeadLetterQuery as T; |T { target:_, after:_, limit:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::sinks::DeadLetterSelection as T; |T { id:_, target:_, by:_, why:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::sinks::ServiceSyncTask as T; |T { task_id:_, source_service:_, target_service:_, data_type:_, data:_,
    sync_mode:_, timestamp:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::sinks::ServiceTaskStatus as T; |T { task_id:_, status:_, source_service:_, target_service:_, data_type:_,
    sync_mode:_, accepted_at:_, attempts:_, targets:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::sinks::ServiceTaskTarget as T; |T { status:_, at:_, reason:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::sinks::SinkCount as T; |T { count:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::sinks::SinkDifference as T; |T { key:_, field:_, expected:_, actual:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::sinks::SinkList as T; |T { items:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::sinks::SinkPreview as T; |T { method:_, url:_, headers:_, body:_, health_error:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::sinks::SinkRepair as T; |T { apply:_, by:_, why:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::sinks::SinkReport as T; |T { target:_, summary:_, differences:_, repaired:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::sinks::SinkState as T; |(T::Starting | T::Active | T::Retrying | T::CircuitOpen | T::Blocked | T::Paused): &T|
    (); };
const _: fn() = || { use basic_agent_api_types::sinks::SinkStatus as T; |T { name:_, address:_, source:_, format:_, mode:_, owner:_, state:_, healthy:_,
    error:_, success:_, failed:_, retries:_, queued:_, dead_letters:_, lag_seconds:_, differing_nodes:_, verification:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::sinks::SinkTest as T; |T { key:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::sinks::SinkVerdict as T; |(T::Unverifiable | T::Incomplete | T::Inconsistent | T::Consistent): &T| (); };
const _: fn() = || { use basic_agent_api_types::sinks::SinkVerification as T; |T { verdict:_, at:_, checked:_, differing:_, pending:_, ratio:_, error:_ }: &T|
    (); };
const _: fn() = || { use basic_agent_api_types::status::App as T; |T { url:_, healthy:_, since:_, reason:_, latency_ms:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::status::DatedAhead as T; |T { origin:_, writes:_, latest_ms:_, collection:_, key:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::status::Disk as T; |T { free_bytes:_, total_bytes:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::status::Events as T; |T { first:_, newest:_, failure:_, unwritten:_, hooks:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::status::Gossip as T; |T { advertised:_, tick_delay_ms:_, tick_delay_max_ms:_, removals_held:_,
    last_inbound_ms:_, heartbeat_age_max_ms:_, phi_max:_, phi_limit:_, clock_offset_median_ms:_, clock_offset_max_ms:_, silent_seeds:_, unresolved_seeds:_,
    roster:_, restarts:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::status::Hook as T; |T { hook:_, target:_, delivered:_, failed:_, retried:_, dropped:_, waiting:_, last_error:_,
    last_delivered:_, last_failed:_, last_dropped:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::status::IdentityConflict as T; |T { id:_, own:_, rival:_, since:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::status::Peer as T; |T { id:_, connected:_, silent_ms:_, behind:_, behind_ms:_, unacknowledged:_,
    unacknowledged_ms:_, trust:_, last_error:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::status::Probe as T; |T { status:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::status::Process as T; |T { pid:_, open_files:_, open_files_soft:_, open_files_hard:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::status::Replication as T; |T { caught_up:_, origin:_, written:_, digest:_, peers:_, writes_dated_ahead:_,
    dated_ahead:_, filling:_, exported:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::status::Status as T; |T { cluster:_, own_id:_, state:_, ready:_, requests_cut:_, version:_, uptime_seconds:_,
    members:_, app:_, database:_, proxy:_, sync:_, process:_, disk:_, store:_, gossip:_, events:_, keys:_, writes_refused:_, identity_conflict:_, findings:_ }:
    &T| (); };
const _: fn() = || { use basic_agent_api_types::status::Store as T; |T { stuck_ms:_, failure:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::status::StoreFailure as T; |T { full:_, reason:_, since:_, last:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::tasks::ClusterSyncTask as T; |T { task_id:_, source_node:_, target_nodes:_, data_type:_, data:_, priority:_,
    timestamp:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::tasks::Counts as T; |T { queued:_, running:_, retrying:_, refused:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::tasks::Target as T; |T { status:_, at:_, reason:_ }: &T| (); T::waiting; };
const _: fn() = || { use basic_agent_api_types::tasks::TargetStatus as T; |(T::Waiting | T::Confirmed | T::Failed): &T| (); };
const _: fn() = || { use basic_agent_api_types::tasks::TaskAccepted as T; |T { task_id:_, status:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::tasks::TaskList as T; |T { items:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::tasks::Told as T; |T { status:_, node:_, taken_over_from:_, source_node:_, target_nodes:_, data_type:_,
    priority:_, timestamp:_, collection:_, key:_, version:_, attempts:_, accepted_at:_, written_at:_, finished_at:_, targets:_, error:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::verify::ComparedNode as T; |T { id:_, compared:_, error:_, documents:_, rows:_, digest_right:_, faulty:_,
    faults:_, mended:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::verify::DifferingKey as T; |T { key:_, parts:_, remedy:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::verify::DifferingPart as T; |T { part:_, name:_, holds:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::verify::Hold as T; |T { node:_, state:_, value:_, version:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::verify::KeyName as T; |T { collection:_, key:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::verify::KeyRemedy as T; |T { nodes:_, reason:_, outcome:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::verify::TableFault as T; |T { kind:_, collection:_, key:_, write:_, position:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::verify::Verification as T; |T { equal:_, complete:_, took_ms:_, nodes:_, differing:_, differences:_,
    undecided:_, undecided_keys:_, in_flight:_, mended:_ }: &T| (); };
const _: fn() = || { use basic_agent_api_types::verify::VerificationProgress as T; |T { under_way:_, documents:_, differing:_ }: &T| (); };
const _: fn() = || { use basic_agent_autopilot::apps::Apps as T; T::new; T::supervisor; T::list; T::stop_local; T::restart; };
const _: fn() = || { use basic_agent_autopilot::apps::RestartError as T; |(T::Unknown(_) | T::Unsupervised(_) | T::NotReady(_, _) | T::Busy | T::Failed(_, _) |
    T::Operation(_)): &T| (); };
const _: fn() = || { use basic_agent_autopilot::inspection::Inspections as T; T::new; T::run; T::report; };
const _: fn() = || { use basic_agent_autopilot::jobs::Jobs as T; T::new; T::list; T::request; };
const _: fn() = || { use basic_agent_autopilot::jobs::RunError as T; |(T::Unknown | T::Running | T::NoWriter | _): &T| (); };
const _: fn() = || { use basic_agent_autopilot::placement::Placement as T; T::new; T::serve_none; T::is_probed; T::include; T::start; T::stop; T::run; };
const _: fn() = || { use basic_agent_autopilot::scaling::Advisor as T; T::new; T::advice; };
const _: fn() = || { use basic_agent_autopilot::supervisor::Supervisor as T; T::new; T::run_as; T::run_in; T::start; T::is_running; T::set_environment;
    T::signal; };
const _: fn() = || { use basic_agent_backup::continuous::Continuous as T; T::run; T::omit_redis; T::new; };
const _: fn() = || { use basic_agent_backup::drill::DrillError as T; |(T::NoBackup | T::Node(_, _) | _): &T| (); };
const _: fn() = || { use basic_agent_backup::drill::Drills as T; T::new; T::request; T::run; };
const _: fn() = || { use basic_agent_backup::drill::Outcome as T; |T { checked:_, skipped_database:_, error:_, .. }: &T| (); T::PREFIX; };
const _: fn() = || { use basic_agent_backup::drill::Plan as T; |T { scratch:_, name:_, moment:_, database:_, .. }: &T| (); T::VARIABLE; T::storage; };
const _: fn() = || { use basic_agent_backup::drill::PlannedDatabase as T; T::is_primary; T::settings; };
const _: fn() = || { use basic_agent_backup::safety::SafetyMonitor as T; T::new; T::report_on; T::report; T::run; };
const _: fn() = || { use basic_agent_backup::schedule::Backups as T; T::new; T::offsite; T::include; T::include_settings; T::include_redis; T::report_on;
    T::status; T::report; T::run; };
const _: fn() = || { use basic_agent_backup::schedule::ClusterBackups as T; T::new; T::list; };
const _: fn() = || { use basic_agent_backup::schedule::Contents as T; T::new; T::with_redis; T::next_bytes; T::writes; T::omitted; };
const _: fn() = || { use basic_agent_backup::storage::Catalog as T; |T { unreadable:_, .. }: &T| (); T::files; };
const _: fn() = || { use basic_agent_backup::storage::Error as T; |(T::Unset(_) | T::File(_, _) | T::Storage(_) | T::Missing(_) | T::Corrupt(_) | T::WrongKey |
    T::Foreign(_) | T::Replaced | T::Copied | T::Local(_) | _): &T| (); };
const _: fn() = || { use basic_agent_backup::storage::Location as T; |(T::Bucket(_) | T::Directory(_) | _): &T| (); T::of; };
const _: fn() = || { use basic_agent_backup::storage::Repository as T; T::open; T::catalog; T::release; };
const _: fn() = || { use basic_agent_backup::storage::Storage as T; T::restorable; T::open; };
const _: fn() = || { use basic_agent_cli::ArchiveError as T; |(T::Unsound { path:_, fault:_ } | T::Stream(_) | T::NoCollection { name:_, known:_ } | T::Exists {
    path:_ } | T::Missing { path:_ } | T::Unreadable { path:_, source:_ } | T::Unwritable { path:_, source:_ } | T::Key { path:_, fault:_ } | T::Random(_) |
    T::Scratch { path:_, source:_ } | T::NotAll { count:_, first:_ }): &T| (); };
const _: fn() = || { use basic_agent_cli::CliError as T; |(T::Config(_) | T::Secret(_) | T::Certificate(_) | T::Telemetry(_) | T::Runtime(_) | T::Agent(_) |
    T::ApiUrl { value:_, fault:_ } | T::Client(_) | T::Archive(_) | T::Document(_) | T::StillThere { node:_, waited:_ } | T::StillAwaited { node:_, awaited:_,
    waited:_ } | T::Unconfirmed { node:_, state:_ } | T::RemovesItself { node:_ } | T::Setup(_) | T::Launch(_) | T::RotationUnderWay { id:_, missing:_, waited:_
    } | T::FewerAcks { acks:_ } | T::Attention | T::Output(_) | T::Credentials { what:_, source:_ }): &T| (); T::exit_code; T::report; };
const _: fn() = || { use basic_agent_cli::ClientError as T; |(T::Unreachable { url:_, cause:_ } | T::Silent { url:_, waited:_, changes:_ } | T::NoAgent { url:_,
    status:_ } | T::NoHttp { url:_, source:_ } | T::Broken { url:_, source:_ } | T::Request(_) | T::AnswerTooLarge { max:_ } | T::Unintelligible(_) |
    T::Incomplete { field:_ } | T::Refused { refusal:_ } | T::Events(_) | T::Tls { url:_, source:_ }): &T| (); T::is_unreachable; T::is_wrong_usage;
    T::is_passing; };
const _: fn() = || { use basic_agent_cli::DocumentError as T; |(T::Unreadable { place:_, source:_ } | T::TooLarge { place:_ } | T::NotJson { place:_, line:_,
    column:_, reason:_ }): &T| (); };
const _: fn() = || { use basic_agent_cli::EventError as T; |(T::TooLarge | T::NotUtf8): &T| (); };
const _: fn() = || { use basic_agent_cli::LaunchError as T; |(T::NotFound(_) | T::Spawn(_, _) | T::Port(_, _) | T::Directory(_, _) | T::App(_, _) |
    T::Agent(_)): &T| (); };
const _: fn() = || { use basic_agent_cli::Refusal as T; T::status; T::code; T::next_step; };
const _: fn() = || { use basic_agent_cli::SetupError as T; |(T::FileExists { path:_ } | T::OtherCluster { path:_, found:_, expected:_ } | T::SecretElsewhere {
    place:_ } | T::Unwritable { path:_, source:_ } | T::Path { path:_, source:_ } | T::NoToken | T::Input(_) | T::Token(_) | T::NoSecret | T::Identity(_) |
    T::Name(_) | T::Keys(_) | T::IdTaken { id:_, at:_ } | T::Credentials(_) | T::Refused { reason:_ }): &T| (); };
const _: fn() = || { use basic_agent_client::Client as T; T::download; T::upload; T::gave_up; T::with_timeout; T::with_tenant; T::get; T::put; T::patch;
    T::post; T::delete_with; T::delete; T::events; };
const _: fn() = || { use basic_agent_client::Connection as T; |T { url:_, headers:_, tls:_ }: &T| (); T::select; };
const _: fn() = || { use basic_agent_client::Download as T; T::next; };
const _: fn() = || { use basic_agent_client::Event as T; |T { data:_, id:_, kind:_ }: &T| (); T::ends_snapshot; };
const _: fn() = || { use basic_agent_client::EventStream as T; T::next; T::last_id; };
const _: fn() = || { use basic_agent_client::Response as T; |T { version:_, body:_, is_partial:_ }: &T| (); };
const _: fn() = || { use basic_agent_client::Target as T; T::new; T::segment; T::parameter; T::optional; T::as_str; };
const _: fn() = || { use basic_agent_compose::Compose as T; |T { config:_, engine:_, .. }: &T| (); T::of; T::words; T::variables; T::project; T::containers;
    T::create; T::up; T::await_operator; T::is_being_changed; T::run; T::prepare; T::start_idle; T::update_image; T::staleness; T::container_of; T::place;
    T::write_override; T::override_path; T::variable_line; T::announce_override; T::image_of; T::install; T::uninstall; T::check_release; T::release; };
const _: fn() = || { use basic_agent_compose::Staleness as T; |(T::Changed | T::Incompatible): &T| (); };
const _: fn() = || { use basic_agent_compose::engine::Container as T; |T { id:_, image:_, state:_, config:_, mounts:_, network_settings:_ }: &T| ();
    T::addresses; T::mount_of; T::host_path; };
const _: fn() = || { use basic_agent_compose::engine::Engine as T; T::at; T::socket; T::information; T::running; T::containers; T::finished_commands;
    T::remove_finished; T::container; T::changes; T::image; T::volume; T::start; T::stop; T::remove; T::kill_and_remove; };
const _: fn() = || { use basic_agent_compose::engine::ImageDetails as T; |T { id:_, config:_, root_fs:_ }: &T| (); };
const _: fn() = || { use basic_agent_compose::engine::Information as T; |T { docker_root_dir:_, security_options:_ }: &T| (); };
const _: fn() = || { use basic_agent_compose::engine::MountPoint as T; |T { r#type:_, source:_, destination:_, is_writable:_ }: &T| (); };
const _: fn() = || { use basic_agent_compose::engine::Port as T; |T { public_port:_ }: &T| (); };
const _: fn() = || { use basic_agent_compose::engine::RunConfig as T; |T { env:_, cmd:_, tty:_ }: &T| (); T::variables; T::variable; };
const _: fn() = || { use basic_agent_compose::engine::State as T; |T { running:_, pid:_, exit_code:_ }: &T| (); };
const _: fn() = || { use basic_agent_compose::engine::Summary as T; |T { id:_, state:_, labels:_, ports:_ }: &T| (); T::label; T::service; T::is_running; };
const _: fn() = || { use basic_agent_compose::engine::Volume as T; |T { driver:_, mountpoint:_, options:_ }: &T| (); };
const _: fn() = || { use basic_agent_compose::leased::Containers as T; T::new; };
const _: fn() = || { use basic_agent_compose::leased::Process as T; T::open; T::kill; T::exit; };
const _: fn() = || { use basic_agent_compose::project::Project as T; |T { name:_, services:_, volumes:_, .. }: &T| (); T::parse; T::service; T::secret_files;
    T::is_one_shot; T::dependencies; };
const _: fn() = || { use basic_agent_compose::project::Service as T; |T { image:_, build:_, is_only_built:_, command:_, entrypoint:_, environment:_, volumes:_,
    depends_on:_, healthcheck:_, network_mode:_, stop_grace_period:_, .. }: &T| (); T::replicas; T::context; T::stop_timeout; T::repository; T::product; };
const _: fn() = || { use basic_agent_compose::project::ServiceVolume as T; |T { r#type:_, source:_, target:_, read_only:_ }: &T| (); T::writable_file; };
const _: fn() = || { use basic_agent_compose::project::VolumeDefinition as T; |T { name:_, others:_ }: &T| (); };
const _: fn() = || { use basic_agent_compose::server::Kind as T; |(T::Postgres | T::Mysql | T::Redis): &T| (); T::programs; T::sockets; T::obstacles; T::port;
    T::start; };
const _: fn() = || { use basic_agent_compose::server::Server as T; |T { kind:_, service:_, data_dir:_, password_file:_ }: &T| (); T::all; T::former_directory;
    T::receive_data; T::check_is_taken_over; };
const _: fn() = || { use basic_agent_compose::server::Start as T; |(T::Words(_, _) | T::Shell(_)): &T| (); };
const _: fn() = || { use basic_agent_config::AccessConfig as T; |T { auth:_, tls_cert:_, tls_key:_, hosts:_, probe_listen:_ }: &T| (); T::certificate; };
const _: fn() = || { use basic_agent_config::AccessLogFormat as T; |(T::Json | T::Combined): &T| (); };
const _: fn() = || { use basic_agent_config::Affinity as T; |(T::None | T::Cookie): &T| (); };
const _: fn() = || { use basic_agent_config::AlertFormat as T; |(T::Webhook | T::DingTalk | T::WeCom | T::Alertmanager): &T| (); T::name; };
const _: fn() = || { use basic_agent_config::AlertReceiver as T; |T { url:_, format:_, secret_file:_, severity:_ }: &T| (); };
const _: fn() = || { use basic_agent_config::AlertRule as T; |T { metric:_, labels:_, above:_, below:_, fire_after:_, severity:_, enabled:_ }: &T| (); };
const _: fn() = || { use basic_agent_config::AlertsConfig as T; |T { interval:_, fire_after:_, resolve_after:_, rules:_, receivers:_ }: &T| (); };
const _: fn() = || { use basic_agent_config::ApiConfig as T; |T { listen:_, watches_max:_ }: &T| (); };
const _: fn() = || { use basic_agent_config::AppConfig as T; |T { url:_, tls_ca:_, http2:_, health:_, weight:_, advertise:_, probe:_, probe_host:_,
    probe_headers:_, probe_statuses:_, probe_interval:_, probe_timeout:_, probes_up:_, probes_down:_ }: &T| (); T::probe_options; };
const _: fn() = || { use basic_agent_config::AppUrl as T; |(T::Http(_) | T::Https(_) | T::Unix(_)): &T| (); T::host_port; T::at; T::curl; };
const _: fn() = || { use basic_agent_config::ApplicationConfig as T; |T { directories:_, ignore:_, replicates_wipes:_, run_on:_, user:_, unit:_, working_dir:_,
    environment_file:_, dismiss:_, pauses_on_migrations:_, https:_, redis:_, jobs:_, services:_, start_timeout:_, busy_timeout:_, offsite:_, .. }: &T| ();
    T::needs_writer; };
const _: fn() = || { use basic_agent_config::Auth as T; |(T::Auto | T::Remote | T::Always): &T| (); };
const _: fn() = || { use basic_agent_config::BackupConfig as T; |T { dir:_, interval:_, keep:_, key_file:_ }: &T| (); };
const _: fn() = || { use basic_agent_config::ClusterName as T; T::as_str; };
const _: fn() = || { use basic_agent_config::CollectionFault as T; |(T::Name { reason:_, hint:_ } | T::Reserved { name:_ }): &T| (); };
const _: fn() = || { use basic_agent_config::CollectionSettings as T; |T { merge:_, document_max:_, ttl:_, history:_, history_age:_ }: &T| (); };
const _: fn() = || { use basic_agent_config::CommandLine as T; T::words; };
const _: fn() = || { use basic_agent_config::Config as T; |T { node:_, peer:_, gossip:_, app:_, launch:_, database:_, api:_, access:_, proxy:_, replication:_,
    backup:_, scaling:_, sync:_, events:_, log:_, log_store:_, alerts:_, traces:_, collections:_, routes:_, files:_, sinks:_ }: &T| (); T::shutdown_timeout;
    T::load; };
const _: fn() = || { use basic_agent_config::ConfigErrors as T; T::problems; T::one_line; };
const _: fn() = || { use basic_agent_config::Conflict as T; |(T::SameAddress { address:_, other:_ } | T::OwnAddress { url:_, own:_ } | T::AdvertiseRequired {
    listen:_ } | T::AdvertiseUnusable { advertise:_ } | T::SeedBeyondLoopback { seed:_, listen:_ } | T::SecretRequired { address:_ } | T::CertificateIncomplete
    { needed:_, missing:_ } | T::AppDiffers { app:_, otherwise:_ } | T::ApiExposed { listen:_ } | T::AppUnreachable { app:_ } | T::AbsentTooShort {
    absent_max:_, tombstone_age:_ }): &T| (); };
const _: fn() = || { use basic_agent_config::DatabaseConfig as T; |T { url:_, install_url:_, password_file:_, topology:_, exclude:_, writes:_, apply_wait:_,
    require_majority:_, id_stride:_ }: &T| (); T::primary; T::replicates_pages; T::auto_adopt; };
const _: fn() = || { use basic_agent_config::DatabaseUrl as T; T::expose; T::parsed; };
const _: fn() = || { use basic_agent_config::Environment as T; T::of_process; T::config_file; T::api; T::join_token; T::client; };
const _: fn() = || { use basic_agent_config::EventKinds as T; T::kinds; };
const _: fn() = || { use basic_agent_config::EventsConfig as T; |T { command:_, webhook:_, on:_, hooks_on:_ }: &T| (); };
const _: fn() = || { use basic_agent_config::Fault as T; |(T::File(_) | T::Syntax { message:_ } | T::UnknownTable { hint:_ } | T::KeyOutsideTable { hint:_ } |
    T::NotATable { found:_ } | T::UnknownKey { hint:_ } | T::UnknownVariable { hint:_ } | T::NotUnicode | T::MalformedSet { argument:_ } | T::Value(_) |
    T::FileOnly { table:_ } | T::Collection(_) | T::Conflict(_) | T::Sink(_) | T::Incomplete { needs:_ } | T::LocalOnly): &T| (); };
const _: fn() = || { use basic_agent_config::FileError as T; |(T::NotFound | T::Directory | T::TooLarge | T::NotUtf8 | T::Unreadable { cause:_ }): &T| (); };
const _: fn() = || { use basic_agent_config::FileSettings as T; |T { path:_, check:_, command:_, signal:_, pid_file:_, reload_url:_, timeout:_, observe:_,
    drain:_ }: &T| (); };
const _: fn() = || { use basic_agent_config::FlagShape as T; |(T::One | T::Many | T::Switch): &T| (); };
const _: fn() = || { use basic_agent_config::FlagValue as T; |T { flag:_, value:_ }: &T| (); };
const _: fn() = || { use basic_agent_config::GossipConfig as T; |T { interval:_, phi:_ }: &T| (); };
const _: fn() = || { use basic_agent_config::HealthPath as T; T::as_str; };
const _: fn() = || { use basic_agent_config::Hint as T; |(T::Nearest(_) | T::OneOf { whose:_, names:_ } | T::None): &T| (); };
const _: fn() = || { use basic_agent_config::HooksOn as T; |(T::OneNode | T::EveryNode): &T| (); };
const _: fn() = || { use basic_agent_config::HostName as T; T::matches; };
const _: fn() = || { use basic_agent_config::HostPort as T; T::host; T::port; T::socket_address; T::is_loopback; };
const _: fn() = || { use basic_agent_config::HttpUrl as T; T::host_port; T::of_listener; T::parse; T::parse_api; T::is_https; };
const _: fn() = || { use basic_agent_config::HttpsConfig as T; |T { http_listen:_, https_listen:_, domains:_, directory:_, email:_, ca_file:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_config::Initial as T; |(T::Default(_) | T::Unset { example:_ }): &T| (); };
const _: fn() = || { use basic_agent_config::JobSettings as T; |T { command:_, schedule:_, time_zone:_, timeout:_, catch_up:_, process:_, .. }: &T| ();
    T::due_after; };
const _: fn() = || { use basic_agent_config::LaunchConfig as T; |T { command:_, environment:_, stop_timeout:_, restarts_max:_ }: &T| (); T::environment_warning;
    };
const _: fn() = || { use basic_agent_config::LiveConfig as T; T::new; T::config; T::loaded; T::reread; T::with_shared; T::check_shared; T::changed_since;
    T::restart_required; T::overridden; };
const _: fn() = || { use basic_agent_config::Loaded as T; |T { config:_, origins:_, file:_, peer_secret:_ }: &T| (); T::application; T::to_file; T::to_toml;
    T::to_json; };
const _: fn() = || { use basic_agent_config::LogConfig as T; |T { level:_, format:_ }: &T| (); };
const _: fn() = || { use basic_agent_config::LogFilter as T; T::as_str; };
const _: fn() = || { use basic_agent_config::LogFormat as T; |(T::Text | T::Json): &T| (); };
const _: fn() = || { use basic_agent_config::LogStoreConfig as T; |T { files:_, store_max:_, redact:_ }: &T| (); };
const _: fn() = || { use basic_agent_config::NodeConfig as T; |T { cluster:_, id:_, data_dir:_, labels:_ }: &T| (); T::is_witness; };
const _: fn() = || { use basic_agent_config::NodeName as T; T::as_str; };
const _: fn() = || { use basic_agent_config::OffsiteConfig as T; |T { url:_, endpoint:_, region:_, credentials_file:_, key_file:_, retention:_, continuous:_,
    drill_interval:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_config::Origin as T; |(T::Default | T::WholeFile { path:_ } | T::File { path:_, line:_, column:_ } | T::Environment {
    variable:_ } | T::Flag { flag:_ }): &T| (); };
const _: fn() = || { use basic_agent_config::Origins as T; T::of; T::of_named; };
const _: fn() = || { use basic_agent_config::PeerConfig as T; |T { listen:_, advertise:_, seeds:_, secret_file:_, tls_cert:_, tls_key:_, tls_ca:_, insecure:_ }:
    &T| (); T::certificate_files; T::advertised; };
const _: fn() = || { use basic_agent_config::PeerSecret as T; T::expose; T::parse; T::random; };
const _: fn() = || { use basic_agent_config::PeerSecretSource as T; T::is_given; T::file; T::overridden; T::read; T::read_or_create; };
const _: fn() = || { use basic_agent_config::Preference as T; |(T::None | T::Local | T::Zone): &T| (); };
const _: fn() = || { use basic_agent_config::PrimaryConfig as T; |T { data_dir:_, command:_, socket:_, listen:_, log_max:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_config::Printable as T; T::plain; T::short; T::quoted; T::is_unprintable; };
const _: fn() = || { use basic_agent_config::PrivateUrl as T; T::expose; };
const _: fn() = || { use basic_agent_config::ProbeMode as T; |(T::Http | T::Tcp | _): &T| (); };
const _: fn() = || { use basic_agent_config::Problem as T; |T { origin:_, subject:_, fault:_ }: &T| (); };
const _: fn() = || { use basic_agent_config::ProcessOverrides as T; |T { user:_, working_dir:_, environment_file:_, stop_timeout:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_config::ProxyConfig as T; |T { listen:_, strategy:_, prefer:_, tls_cert:_, tls_key:_, hash:_, trusted:_, app_networks:_,
    affinity:_, requests_max:_, app_requests_max:_, queue_timeout:_, queue_max:_, client_connections_max:_, connection_requests_max:_, workers:_,
    connect_timeout:_, response_timeout:_, body_timeout:_, app_idle_timeout:_, shutdown_timeout:_, retry_body_max:_, access_log:_, access_log_format:_,
    access_log_sample:_ }: &T| (); T::certificate; };
const _: fn() = || { use basic_agent_config::RedisConfig as T; |T { url:_, password_file:_, data_dir:_, command:_, socket:_, listen:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_config::RedisUrl as T; |T { host:_, port:_, user:_, password:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_config::ReloadSignal as T; |(T::Hup | T::Usr1 | T::Usr2): &T| (); };
const _: fn() = || { use basic_agent_config::ReplicationConfig as T; |T { pull_interval:_, push_buffer:_, tombstone_age:_, absent_max:_, verify_interval:_ }:
    &T| (); };
const _: fn() = || { use basic_agent_config::RouteSettings as T; |T { strategy:_, hash:_, response_timeout:_, repeat:_, access:_, retry_stalled:_ }: &T| (); };
const _: fn() = || { use basic_agent_config::RunOn as T; |(T::All | T::Writer | _): &T| (); };
const _: fn() = || { use basic_agent_config::ScalingConfig as T; |T { concurrency:_, latency:_, nodes_min:_, nodes_max:_, window:_ }: &T| (); };
const _: fn() = || { use basic_agent_config::SecretError as T; |(T::TooShort { place:_, chars:_ } | T::TooLong { place:_ } | T::NotUnicode { place:_ } |
    T::FileMissing { path:_ } | T::NotShared { path:_ } | T::FileLost { path:_ } | T::FileExposed { path:_, mode:_ } | T::FileUnreadable { path:_, source:_ } |
    T::FileUnwritable { path:_, source:_ } | T::Random(_)): &T| (); };
const _: fn() = || { use basic_agent_config::ServiceSettings as T; |T { launch:_, run_on:_, health:_, process:_, .. }: &T| (); T::unit; T::container; };
const _: fn() = || { use basic_agent_config::Sources as T; |T { file:_, environment:_, flags:_ }: &T| (); T::offsite; T::api_listen; };
const _: fn() = || { use basic_agent_config::StorageUrl as T; |T { bucket:_, prefix:_, .. }: &T| (); T::FORM; T::parse; };
const _: fn() = || { use basic_agent_config::Strategy as T; |(T::RoundRobin | T::LeastConnections | T::TwoChoices | T::IpHash | T::Latency): &T| (); };
const _: fn() = || { use basic_agent_config::SyncConfig as T; |T { workers:_, queue_max:_, retries:_, retry_interval:_, task_timeout:_ }: &T| (); };
const _: fn() = || { use basic_agent_config::Topology as T; |(T::PerNode | T::Shared): &T| (); };
const _: fn() = || { use basic_agent_config::TracesConfig as T; |T { endpoint:_, sample:_, context_wait:_ }: &T| (); };
const _: fn() = || { use basic_agent_config::UrlFault as T; |(T::Malformed | T::Scheme | T::UserInfo | T::Path | T::Host): &T| (); };
const _: fn() = || { use basic_agent_config::ValueError as T; |(T::WrongType { expected:_, found:_ } | T::Malformed { value:_, expected:_ } | T::OutOfRange {
    value:_, min:_, max:_ } | T::NotAChoice { value:_, expected:_, hint:_ } | T::TooMany { count:_, max:_ } | T::TooLong { len:_, max:_ } | T::Url { value:_,
    fault:_ }): &T| (); };
const _: fn() = || { use basic_agent_config::WebhookUrl as T; T::is_https; T::host_port; T::authority; T::path_and_query; };
const _: fn() = || { use basic_agent_config::Writes as T; |(T::Preferred | T::Anywhere): &T| (); };
const _: fn() = || { use basic_agent_config::sink::SinkFormat as T; |(T::Jobfirst | T::Cloudevents | T::Template): &T| (); };
const _: fn() = || { use basic_agent_config::sink::SinkMapping as T; |T { filter:_, fields:_, roles:_, secret_fields:_, soft_delete:_, retain:_, .. }: &T| ();
    T::is_secret; };
const _: fn() = || { use basic_agent_config::sink::SinkMode as T; |(T::Realtime | T::NearRealtime | T::Batch): &T| (); };
const _: fn() = || { use basic_agent_config::sink::SinkSettings as T; |T { url:_, source:_, entity:_, backfill:_, mapping:_, format:_, templates:_, headers:_,
    token_file:_, secret_file:_, mode:_, interval:_, batch_size:_, concurrency:_, rate_limit:_, timeout:_, retries:_, retry_interval:_, health:_,
    health_interval:_, verify_fields:_, verify_interval:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_config::sink::SinkSource as T; |(T::Table(_) | T::Collection(_) | T::None): &T| (); };
const _: fn() = || { use basic_agent_control::access::Account as T; T::admit_request; T::admit_watch; T::admit_write; T::admit_file; };
const _: fn() = || { use basic_agent_control::access::QuotaError as T; |(T::Exceeded(_, _) | T::Read(_) | T::Scan(_)): &T| (); };
const _: fn() = || { use basic_agent_control::access::Tenants as T; T::new; T::follow; T::account; T::set; T::status; T::names; };
const _: fn() = || { use basic_agent_control::access::Token as T; |T { name:_, role:_, tenant:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_control::access::TokenError as T; |(T::Name | T::Lifetime | T::Exists | T::Full | T::Unknown | T::Random(_) |
    T::Record(_)): &T| (); };
const _: fn() = || { use basic_agent_control::access::Tokens as T; T::PREFIX; T::new; T::follow; T::is_unused; T::verify; T::invalidated; T::list; T::create;
    T::revoke; };
const _: fn() = || { use basic_agent_control::command::CommandError as T; |(T::Start { program:_, setting:_, source:_ } | T::Failed { program:_, status:_,
    last_line:_ } | T::TimedOut { program:_, limit:_, last_line:_ } | T::Wait { program:_, source:_ }): &T| (); };
const _: fn() = || { use basic_agent_control::command::CommandHook as T; T::new; T::with_time_limit; T::with_error_lines; T::program; T::deliver; };
const _: fn() = || { use basic_agent_control::maintenance::BadUpload as T; |(T::TimedOut | T::Corrupt | T::TooLarge | T::Forbidden): &T| (); };
const _: fn() = || { use basic_agent_control::maintenance::Maintenance as T; T::quarantined; T::resolve; T::verify; T::repair; T::new; };
const _: fn() = || { use basic_agent_control::maintenance::QuarantineError as T; |(T::NotFound(_) | T::Record(_) | T::Write(_) | T::Read(_) | T::Join(_)): &T|
    (); };
const _: fn() = || { use basic_agent_control::maintenance::RepairError as T; |(T::Record(_) | T::Verify(_)): &T| (); };
const _: fn() = || { use basic_agent_control::maintenance::RestoreError as T; |(T::Upload(_, _) | T::Record(_) | T::Write(_)): &T| (); };
const _: fn() = || { use basic_agent_control::monitor::Encoder as T; T::new; T::flag; T::info; };
const _: fn() = || { use basic_agent_control::names::Lookup as T; |(T::Found(_) | T::Pending | T::Failed): &T| (); };
const _: fn() = || { use basic_agent_control::names::Names as T; T::look_up; T::resolved; };
const _: fn() = || { use basic_agent_control::rpc::Rpc as T; T::new; T::accept; T::open; T::serve; };
const _: fn() = || { use basic_agent_control::spans::Change as T; |(T::Document(_) | T::Row(_)): &T| (); };
const _: fn() = || { use basic_agent_control::spans::DeliverySpan as T; |T { traceparent:_, end:_ }: &T| (); };
const _: fn() = || { use basic_agent_delivery::sinks::Parts as T; |T { settings:_, cluster:_, replica:_, records:_, audit:_, database:_, links:_, tracer:_ }:
    &T| (); };
const _: fn() = || { use basic_agent_delivery::sinks::SinkError as T; |(T::NotFound(_) | T::Invalid(_) | T::Conflict(_) | T::Full(_, _) | T::Source(_) |
    T::Record(_)): &T| (); };
const _: fn() = || { use basic_agent_delivery::sinks::Sinks as T; T::dead_letters; T::dead_letter; T::retry_dead_letters; T::drop_dead_letters; T::backfill;
    T::forget; T::preview; T::run; T::submit; T::task; T::statuses; T::add_statistics; T::verify; T::repair; T::new; };
const _: fn() = || { use basic_agent_http::Client as T; T::new; T::with_roots; T::target; T::request; T::send; T::fetch; };
const _: fn() = || { use basic_agent_http::Error as T; |T { failure:_, status:_, retry_after:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_http::SetupError as T; |(T::NoRoots(_) | T::Library(_)): &T| (); };
const _: fn() = || { use basic_agent_http::retry::Delivery as T; T::new; T::attempts; T::ended; };
const _: fn() = || { use basic_agent_http::retry::Failure as T; |(T::Passing | T::Lasting): &T| (); T::of_http_status; };
const _: fn() = || { use basic_agent_http::retry::Next as T; |(T::Done | T::RetryAfter(_) | T::GiveUp): &T| (); };
const _: fn() = || { use basic_agent_http::retry::RetryPolicy as T; |T { retries:_, interval:_, longest:_ }: &T| (); T::unlimited; T::backoff; T::delay; };
const _: fn() = || { use basic_agent_https::Acme as T; T::open; T::follow; T::run; T::challenge; T::has; T::renew; };
const _: fn() = || { use basic_agent_https::Authority as T; T::open; T::roots; };
const _: fn() = || { use basic_agent_https::AuthorityError as T; |(T::Url | T::Roots(_) | T::Client(_) | _): &T| (); };
const _: fn() = || { use basic_agent_https::Certificates as T; T::new; T::acme; T::list; };
const _: fn() = || { use basic_agent_https::MaintenanceMode as T; T::open; T::follow; T::set; };
const _: fn() = || { use basic_agent_https::Resolver as T; T::new; T::tls; };
const _: fn() = || { use basic_agent_https::StoreError as T; |(T::Record(_) | T::Key(_) | _): &T| (); };
const _: fn() = || { use basic_agent_inspect::app::App as T; |T { main:_, family:_, .. }: &T| (); T::find; T::refreshed; T::user; T::is_php; T::sample; };
const _: fn() = || { use basic_agent_inspect::app::Hidden as T; |(T::NotRunning | T::Remote | T::Permission | T::Container | T::Behind(_) | T::Parent | _): &T|
    (); T::remedy; };
const _: fn() = || { use basic_agent_inspect::app::Usage as T; |T { files:_, locked:_, logs:_, directories:_, connections:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_inspect::coverage::Inspector as T; T::new; T::inspect; };
const _: fn() = || { use basic_agent_inspect::files::Files as T; |T { written:_, databases:_, idle_databases:_, locks:_, .. }: &T| (); T::search; };
const _: fn() = || { use basic_agent_inspect::installation::Installation as T; |T { user:_, paths:_, configuration:_, code:_, programs:_, volumes:_, .. }: &T|
    (); T::file_in; T::read; };
const _: fn() = || { use basic_agent_inspect::process::Process as T; |T { pid:_, parent:_, name:_, .. }: &T| (); T::all; T::of; T::current; T::is_alive;
    T::ancestors; T::start_time; T::arguments; T::environment; T::directory; T::program; T::user; T::umask; T::user_unit; T::unit; T::sockets; };
const _: fn() = || { use basic_agent_inspect::roots::Account as T; |T { name:_, user:_, group:_, is_for_service:_, .. }: &T| (); T::find; T::runs_only;
    T::may_own; };
const _: fn() = || { use basic_agent_inspect::roots::Root as T; |T { path:_, reason:_, is_for_data:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_inspect::roots::Roots as T; T::of; T::add; T::add_database; T::contain; T::iter; };
const _: fn() = || { use basic_agent_inspect::service::Connection as T; |T { service:_, address:_, is_local:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_inspect::service::Server as T; |T { service:_, process:_, addresses:_, .. }: &T| (); T::all; T::is_at; };
const _: fn() = || { use basic_agent_inspect::service::Service as T; |(T::Postgres | T::Mysql | T::Redis | T::Mongo | _): &T| (); T::is_sql; T::usual_port; };
const _: fn() = || { use basic_agent_inspect::sockets::Address as T; |(T::Ip(_) | T::Unix(_) | _): &T| (); T::overlaps; };
const _: fn() = || { use basic_agent_inspect::sockets::Socket as T; |T { inode:_, is_listening:_, local:_, remote:_, .. }: &T| (); T::is_at; };
const _: fn() = || { use basic_agent_links::LinkError as T; |(T::NotFound(_) | T::Invalid(_) | T::Refused(_) | T::Unavailable(_) | T::Record(_)): &T| (); };
const _: fn() = || { use basic_agent_links::Links as T; T::invite; T::add; T::set_paused; T::remove; T::run; T::is_standby; T::list; T::status; T::promote;
    T::verify; T::open; };
const _: fn() = || { use basic_agent_links::Parts as T; |T { config:_, cluster:_, replica:_, records:_, rpc:_, keys:_, audit:_, database:_, accepted:_ }: &T|
    (); };
const _: fn() = || { use basic_agent_observe::alerts::Alerts as T; T::new; T::run; T::silences; T::rules; T::list; T::cluster_findings; T::test; };
const _: fn() = || { use basic_agent_observe::alerts::SilenceError as T; |(T::Duration | T::Node(_) | T::TooMany | T::NotFound | T::Records(_)): &T| (); };
const _: fn() = || { use basic_agent_observe::alerts::Silences as T; T::create; T::remove; };
const _: fn() = || { use basic_agent_observe::logs::Logs as T; T::start; T::query; };
const _: fn() = || { use basic_agent_observe::logs::QueryError as T; |(T::Pattern(_) | T::UnknownNode(_)): &T| (); };
const _: fn() = || { use basic_agent_observe::logs::Search as T; |T { since:_, until:_, grep:_, level:_, source:_, limit:_, after:_ }: &T| (); };
const _: fn() = || { use basic_agent_observe::metrics::Format as T; |(T::OpenMetrics | T::Prometheus): &T| (); T::wanted; T::content_type; T::write; };
const _: fn() = || { use basic_agent_observe::monitor::Monitor as T; T::metrics; T::new; T::include; T::sources; T::findings; T::jobfirst; T::members;
    T::server; T::proxy; T::sync_peers; T::sync_stats; T::readiness; T::database; T::database_status; T::status; };
const _: fn() = || { use basic_agent_observe::monitor::Sources as T; |T { config:_, settings:_, cluster:_, replica:_, database:_, balancer:_, proxy:_,
    proxy_address:_, app_health:_, peer_port:_, events:_, records:_, latch:_, strategies:_, clock:_, scrub:_, registry:_, sync_tasks:_, began:_,
    watch_permits:_, requests_cut:_ }: &T| (); };
const _: fn() = || { use basic_agent_observe::nodes::Nodes as T; T::new; T::list; };
const _: fn() = || { use basic_agent_observe::series::Sample as T; |T { seconds:_, requests:_, errors:_, busy_seconds:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_observe::series::Series as T; T::new; T::record; T::query; T::cluster_recent; };
const _: fn() = || { use basic_agent_observe::traces::Traces as T; T::open; T::write; };
const _: fn() = || { use basic_agent_peer::BindError as T; |(T::InUse { address:_, transport:_ } | T::NotLocal { address:_, transport:_ } | T::NotPermitted {
    address:_, transport:_ } | T::Other { address:_, transport:_, source:_ }): &T| (); };
const _: fn() = || { use basic_agent_peer::CertificateFileError as T; |(T::Unreadable { setting:_, path:_, source:_ } | T::TooLarge { setting:_, path:_ } |
    T::KeyExposed { path:_, mode:_ } | T::Empty { setting:_, path:_, wanted:_ } | T::Damaged { setting:_, path:_, source:_ } | T::Unusable { setting:_, path:_,
    source:_ } | T::NotAPair { certificate:_, key:_ } | T::Expired { path:_, source:_ } | T::NotTrusted { certificate:_, authorities:_, source:_ } |
    T::OtherNode { path:_, found:_, expected:_ } | T::OtherCluster { path:_, found:_, expected:_ } | T::NoName { path:_, expected:_ }): &T| (); };
const _: fn() = || { use basic_agent_peer::CertificateFiles as T; |T { certificate:_, key:_, authorities:_ }: &T| (); };
const _: fn() = || { use basic_agent_peer::ClientCertificate as T; |T { certificate:_, key:_ }: &T| (); T::API; T::PROXY; T::open; T::open_as; T::watch;
    T::watch_as; };
const _: fn() = || { use basic_agent_peer::ConnectError as T; |(T::Refused { address:_ } | T::Unreachable { address:_, source:_ } | T::Timeout { address:_,
    after:_ } | T::OtherSecret { address:_ } | T::Expired { address:_ } | T::OtherCluster { address:_, theirs:_, ours:_ } | T::NotServed { address:_, protocol:_
    } | T::NotAnAgent { address:_, source:_ } | T::Closed { address:_ } | T::Handshake { address:_, source:_ }): &T| (); };
const _: fn() = || { use basic_agent_peer::Connector as T; T::TIMEOUT_DEFAULT; T::new; T::connect; T::round_trip; };
const _: fn() = || { use basic_agent_peer::Credentials as T; T::from_keys; T::from_files; T::replace_keys; };
const _: fn() = || { use basic_agent_peer::CredentialsError as T; |(T::InvalidName { cluster:_, node:_ } | T::NoKey | T::Files(_) | T::Certificate(_) |
    T::Tls(_) | T::Verifier(_)): &T| (); };
const _: fn() = || { use basic_agent_peer::Incoming as T; |T { stream:_, peer:_, address:_ }: &T| (); };
const _: fn() = || { use basic_agent_peer::Limits as T; |T { handshakes_max:_, handshake_timeout:_, connections_max:_, app_connections_max:_ }: &T| (); };
const _: fn() = || { use basic_agent_peer::Listener as T; T::address; };
const _: fn() = || { use basic_agent_peer::PeerKeys as T; T::derive; T::id; T::gossip_key; T::affinity_key; };
const _: fn() = || { use basic_agent_peer::PeerName as T; T::as_str; T::into_string; };
const _: fn() = || { use basic_agent_peer::PeerPort as T; T::bind; T::address; T::into_parts; };
const _: fn() = || { use basic_agent_peer::PeerStream as T; T::allow_unread_data; T::move_to_current_runtime; };
const _: fn() = || { use basic_agent_peer::Protocol as T; |(T::Sync | T::Gossip | T::App | T::Join | T::Database | T::Control): &T| (); T::ALL; T::alpn;
    T::unheard_max; T::from_alpn; };
const _: fn() = || { use basic_agent_peer::Refusal as T; |(T::OtherSecret | T::Expired | T::NoCertificate | T::OtherCluster { cluster:_ } | T::NoName |
    T::NoCommonProtocol | T::NotTls(_) | T::Timeout(_) | T::Closed | T::Full(_) | T::Busy(_) | T::Stopped(_) | T::Tls(_) | T::Io(_)): &T| (); };
const _: fn() = || { use basic_agent_peer::Routes as T; T::new; T::serve; T::serve_links; };
const _: fn() = || { use basic_agent_peer::ServeError as T; |(T::Runtime(_)): &T| (); };
const _: fn() = || { use basic_agent_peer::Statistics as T; T::snapshot; };
const _: fn() = || { use basic_agent_peer::StatisticsSnapshot as T; |T { accepted:_, admitted:_, other_secret:_, other_cluster:_, not_an_agent:_,
    no_common_protocol:_, timed_out:_, turned_away:_, broken:_ }: &T| (); };
const _: fn() = || { use basic_agent_peer::Transport as T; |(T::Tcp | T::Udp): &T| (); };
const _: fn() = || { use basic_agent_peer::Validity as T; |T { not_before:_, not_after:_, .. }: &T| (); T::of; T::served_by; T::has_expired; T::is_expiring; };
const _: fn() = || { use basic_agent_peer::large_frames::Driver as T; T::run; };
const _: fn() = || { use basic_agent_peer::large_frames::LargeFrames as T; T::new; T::send; T::statistics; };
const _: fn() = || { use basic_agent_peer::large_frames::Statistics as T; |T { sent:_, received:_, dropped:_, refused:_ }: &T| (); };
const _: fn() = || { use basic_agent_peer::link::LinkKey as T; T::new; T::id; T::connect; };
const _: fn() = || { use basic_agent_peer::link::LinkKeys as T; T::set; };
const _: fn() = || { use basic_agent_peer::link::LinkStream as T; |T { stream:_, key:_, cluster:_ }: &T| (); };
const _: fn() = || { use basic_agent_rollout::files::Delivery as T; |T { files:_, id:_, settings:_, probe:_, drain_delay:_ }: &T| (); T::start; };
const _: fn() = || { use basic_agent_rollout::files::Draft as T; |T { content:_, format:_, format_hint:_, secret:_, schema:_ }: &T| (); };
const _: fn() = || { use basic_agent_rollout::files::FileError as T; |(T::NotFound(_) | T::NoVersion(_) | T::Stale | T::Releasing(_) | T::NoRelease |
    T::Syntax(_) | T::Schema(_, _) | T::Rejected(_) | T::Audience(_) | T::Incomplete(_) | T::Secret(_) | T::Record(_)): &T| (); };
const _: fn() = || { use basic_agent_rollout::files::FileId as T; T::new; T::parts; T::key; T::of_key; };
const _: fn() = || { use basic_agent_rollout::files::Files as T; T::follow; T::listen; T::activate; T::listeners; T::track; T::preview; T::publish; T::rollback;
    T::rollback_size; T::delete; T::released; T::version; T::history; T::status; T::list; T::diff; T::decide; T::guard; T::restore; T::new; T::stop; };
const _: fn() = || { use basic_agent_rollout::files::Follower as T; T::next; T::report; T::acknowledge; };
const _: fn() = || { use basic_agent_rollout::files::Precondition as T; |(T::Any | T::Absent | T::Current(_)): &T| (); };
const _: fn() = || { use basic_agent_rollout::files::Released as T; |T { version:_, content:_, format:_, secret:_ }: &T| (); };
const _: fn() = || { use basic_agent_rollout::splits::Parts as T; |T { cluster:_, registry:_, records:_, balancer:_, rpc:_, audit:_, database:_ }: &T| (); };
const _: fn() = || { use basic_agent_rollout::splits::SplitError as T; |(T::Invalid(_) | T::InProgress | T::NotRunning | T::NothingToRevert |
    T::AlreadyServing(_) | T::Unhealthy(_) | T::Unsupported(_) | T::Record(_)): &T| (); };
const _: fn() = || { use basic_agent_rollout::splits::Splits as T; T::start; T::switch; T::promote; T::abort; T::clear; T::status; T::confirmed; T::open;
    T::run; };
const _: fn() = || { use basic_agent_wiring::EncryptedAppError as T; |(T::Name(_) | T::NoRoots(_) | T::File { path:_, source:_ } | T::Verifier(_) |
    T::Setup(_)): &T| (); };
const _: fn() = || { use basic_agent_wiring::choices::Choices as T; |T { settings:_, password:_, environment:_, installation:_, digests:_, identities:_,
    files:_, keys:_, owners:_, version:_, .. }: &T| (); };
const _: fn() = || { use basic_agent_wiring::clock::ClockGuard as T; T::ahead; T::watch; };
const _: fn() = || { use basic_agent_wiring::clock::OwnClockAhead as T; |T { ahead_ms:_, since:_ }: &T| (); };
const _: fn() = || { use basic_agent_wiring::directories::operate::Command as T; |(T::Status | T::Verify | T::Repair | T::List(_, _) | T::Restore(_, _) |
    T::Discard(_, _) | _): &T| (); };
const _: fn() = || { use basic_agent_wiring::directories::operate::Operator as T; T::new; T::directories; T::run; };
const _: fn() = || { use basic_agent_wiring::hold::Holds as T; T::new; T::is_empty; };
const _: fn() = || { use basic_agent_wiring::isolation::Isolation as T; T::at_start; T::hold; };
const _: fn() = || { use basic_agent_wiring::locality::Locality as T; T::new; T::run; };
const _: fn() = || { use basic_agent_wiring::peers::ReplicationConnector as T; T::new; };
const _: fn() = || { use basic_agent_wiring::redis::RedisNode as T; T::open; T::status; T::store; T::started; T::stops_with_all; T::leave; T::stop; };
const _: fn() = || { use basic_agent_wiring::relay::Relay as T; T::new; T::with_threads; T::holds; T::serve; };
const _: fn() = || { use basic_agent_wiring::reload::Parts as T; |T { settings:_, proxy:_, strategies:_, cluster:_, audit:_ }: &T| (); };
const _: fn() = || { use basic_agent_wiring::reload::ReloadError as T; |(T::Invalid(_) | T::Timeout | T::Metadata(_) | T::Interrupted(_)): &T| (); };
const _: fn() = || { use basic_agent_wiring::reload::Reloader as T; T::new; T::loaded; T::status; T::reload; T::check_shared; T::set_shared; };
const _: fn() = || { use basic_agent_wiring::scrub::Scrub as T; T::last; T::run; T::learn; };
const _: fn() = || { use basic_agent_wiring::scrub::Scrubbed as T; |T { at:_, differing:_ }: &T| (); };
const _: fn() = || { use basic_agent_wiring::targets::Targets as T; T::new; };
const _: fn() = || { use basic_agent_wiring::writer::Writer as T; T::new; T::with_redis; T::redis; T::status; T::appoint; T::started; T::leave; T::stop; };
const _: fn() = || { use basic_balancer::Access as T; |(T::Read | T::Write): &T| (); };
const _: fn() = || { use basic_balancer::AccessLogConfig as T; |T { path:_, format:_, sample:_ }: &T| (); };
const _: fn() = || { use basic_balancer::AccessLogFormat as T; |(T::Json | T::Combined): &T| (); };
const _: fn() = || { use basic_balancer::Admission as T; |(T::Accepting | T::Draining | T::Refusing(_)): &T| (); };
const _: fn() = || { use basic_balancer::AffinityKeys as T; T::new; T::replace; };
const _: fn() = || { use basic_balancer::Ask as T; |T { now:_, tried:_, key:_, random:_, stay:_, is_repeatable:_, spread:_ }: &T| (); };
const _: fn() = || { use basic_balancer::Balancer as T; T::new; T::set_endpoints; T::set_strategy; T::set_split; T::strategy; T::set_preference; T::preference;
    T::set_preferred_writer; T::preferred_writer; T::next_attempt; T::record; T::snapshot; };
const _: fn() = || { use basic_balancer::BindError as T; |(T::InUse { address:_, source:_ } | T::Refused { address:_, source:_ }): &T| (); };
const _: fn() = || { use basic_balancer::BudgetConfig as T; |T { share:_, per_second_min:_, window:_ }: &T| (); };
const _: fn() = || { use basic_balancer::ChangeFlag as T; T::raise; T::take; };
const _: fn() = || { use basic_balancer::Config as T; |T { strategy:_, prefer:_, overload:_, latency_memory:_, ejection:_, outliers:_, stall:_, in_flight_max:_,
    panic_share:_, slow_start:_ }: &T| (); };
const _: fn() = || { use basic_balancer::Drained as T; |T { cut:_ }: &T| (); };
const _: fn() = || { use basic_balancer::EjectionConfig as T; |T { connect_failures:_, failures:_, silence:_, duration_base:_, duration_max:_, trial:_,
    share_max:_ }: &T| (); };
const _: fn() = || { use basic_balancer::EjectionReason as T; |(T::Unreachable | T::Failing | T::Stalled | T::Outlier): &T| (); T::ALL; };
const _: fn() = || { use basic_balancer::Endpoint as T; |T { id:_, target:_, weight:_, local:_, near:_, admission:_ }: &T| (); };
const _: fn() = || { use basic_balancer::EndpointId as T; T::as_str; };
const _: fn() = || { use basic_balancer::EndpointSnapshot as T; |T { endpoint:_, in_flight:_, idle:_, picked:_, answered:_, errors:_, waited:_, answers:_,
    latency:_, failures:_, failures_by_kind:_, retries:_, ejections:_, ejected_for:_, ejected_because:_, share:_, failing:_, failing_for:_, last_error:_ }: &T|
    (); T::in_rotation; };
const _: fn() = || { use basic_balancer::ErrorPage as T; T::set_template; T::set_maintenance; T::is_in_maintenance; };
const _: fn() = || { use basic_balancer::FailureKind as T; |(T::Connect | T::NoRoom | T::Reset | T::Timeout | T::Malformed | T::CutShort): &T| (); };
const _: fn() = || { use basic_balancer::HashKey as T; |(T::Client | T::Path | T::Header(_) | T::Cookie(_)): &T| (); };
const _: fn() = || { use basic_balancer::HttpVersion as T; |(T::Http1 | T::Http2): &T| (); T::alpn; };
const _: fn() = || { use basic_balancer::Outcome as T; |(T::Answered { waited:_, status:_ } | T::Failed(_, _)): &T| (); };
const _: fn() = || { use basic_balancer::OutlierConfig as T; |T { requests_min:_, gap:_, interval:_, window:_ }: &T| (); };
const _: fn() = || { use basic_balancer::OverloadConfig as T; |T { factor:_, in_flight_min:_ }: &T| (); };
const _: fn() = || { use basic_balancer::Picked as T; T::id; T::target; };
const _: fn() = || { use basic_balancer::PoolConfig as T; |T { idle_max:_, idle_timeout:_, reuse_timeout:_ }: &T| (); };
const _: fn() = || { use basic_balancer::Preference as T; |(T::None | T::Local | T::Zone): &T| (); T::ALL; T::name; };
const _: fn() = || { use basic_balancer::Proxy as T; T::bind; T::with_tracer; T::with_response_gate; T::with_write_gate; T::error_page; T::local_addr; T::run;
    };
const _: fn() = || { use basic_balancer::ProxyConfig as T; |T { instance:_, workers:_, connections_max:_, client_connections_max:_, connection_requests_max:_,
    in_flight_max:_, queue_max:_, affinity:_, tls:_, trusted:_, hash:_, routes:_, timeouts:_, retry:_, pool:_, access_log:_, drain_idle:_ }: &T| (); };
const _: fn() = || { use basic_balancer::Reconfigure as T; T::apply; };
const _: fn() = || { use basic_balancer::Refusal as T; |(T::Unhealthy | T::Unreachable | T::CatchingUp | T::Returning | T::Administrative): &T| (); };
const _: fn() = || { use basic_balancer::Repeat as T; |(T::Idempotent | T::Never | T::Always): &T| (); };
const _: fn() = || { use basic_balancer::RequestSpan as T; |T { context:_, parent:_, method:_, path:_, is_write:_, time:_, status:_, is_cut:_, attempts:_,
    endpoint:_, held:_, .. }: &T| (); };
const _: fn() = || { use basic_balancer::RetryConfig as T; |T { attempts_max:_, connect_attempts_max:_, body_bytes_max:_, budget:_ }: &T| (); };
const _: fn() = || { use basic_balancer::RouteConfig as T; |T { path:_, strategy:_, hash:_, response_head:_, repeat:_, access:_, retry_stalled:_ }: &T| (); };
const _: fn() = || { use basic_balancer::Routes as T; T::new; T::decide; T::counters; T::hash; T::rules; T::rule; };
const _: fn() = || { use basic_balancer::RunningProxy as T; T::local_addr; T::routes; T::reconfigure; T::metrics; T::shutdown; };
const _: fn() = || { use basic_balancer::ServerTls as T; T::new; T::replace; T::current; T::set_certificate; T::certificate; };
const _: fn() = || { use basic_balancer::Split as T; |T { from:_, to:_, percent:_ }: &T| (); T::has_share; };
const _: fn() = || { use basic_balancer::Spread as T; T::new; };
const _: fn() = || { use basic_balancer::SpreadRule as T; |T { path:_, strategy:_, hash:_ }: &T| (); };
const _: fn() = || { use basic_balancer::StallConfig as T; |T { requests_min:_, duration_min:_ }: &T| (); };
const _: fn() = || { use basic_balancer::StartError as T; |(T::Thread { name:_, source:_ } | T::Runtime { source:_ } | T::AccessLog { path:_, source:_ }): &T|
    (); };
const _: fn() = || { use basic_balancer::Strategy as T; |(T::RoundRobin | T::LeastConnections | T::TwoChoices | T::IpHash | T::Latency): &T| (); T::ALL;
    T::name; };
const _: fn() = || { use basic_balancer::Target as T; |(T::Tcp(_) | T::Unix(_) | T::Via(_)): &T| (); T::connect; T::scheme; T::host; };
const _: fn() = || { use basic_balancer::Timeouts as T; |T { client_head:_, client_idle:_, queue:_, connect:_, unheard:_, response_head:_, body_idle:_,
    tunnel_idle:_ }: &T| (); };
const _: fn() = || { use basic_balancer::TraceContext as T; |T { trace:_, span:_ }: &T| (); T::sample; T::child; };
const _: fn() = || { use basic_balancer::metrics::Answers as T; T::by_class; T::count; T::errors; };
const _: fn() = || { use basic_balancer::metrics::Counter as T; T::value; };
const _: fn() = || { use basic_balancer::metrics::Durations as T; |T { buckets:_, sum:_ }: &T| (); T::count; };
const _: fn() = || { use basic_balancer::metrics::EndpointCounters as T; |T { in_flight:_, idle:_, picked:_, answers:_, connect_failures:_, resets:_,
    timeouts:_, malformed:_, cut_short:_, retries:_, .. }: &T| (); T::last_error; T::failures; T::failures_by_kind; T::ejections; };
const _: fn() = || { use basic_balancer::metrics::Gauge as T; T::value; };
const _: fn() = || { use basic_balancer::metrics::ProxyMetrics as T; |T { connections:_, accepted:_, accept_failures:_, accept_pauses:_, clients_over_limit:_,
    in_flight:_, waiting:_, queued:_, requests:_, refused:_, handshakes_failed:_, heads_timed_out:_, loops:_, no_endpoint:_, shed:_, failed:_, retries:_,
    retries_over_budget:_, upstream_connects:_, upstream_reuses:_, responses_cut:_, routes:_, log_lines_lost:_ }: &T| (); };
const _: fn() = || { use basic_balancer::metrics::RefusalReason as T; |(T::Malformed | T::Version | T::Method | T::Target | T::UriTooLong | T::Host |
    T::HeaderTooLarge | T::Framing | T::Body | T::BodyTimeout): &T| (); T::ALL; };
const _: fn() = || { use basic_balancer::metrics::Refusals as T; T::value; T::by_reason; };
const _: fn() = || { use basic_balancer::metrics::RouteCounters as T; |T { rule:_, in_flight:_, answers:_, failed:_, retries:_ }: &T| (); };
const _: fn() = || { use basic_balancer::metrics::RouteSlot as T; |(T::Initial(_) | T::Added(_)): &T| (); T::of; };
const _: fn() = || { use basic_balancer::metrics::Total as T; T::value; };
const _: fn() = || { use basic_balancer::probe::AppHealth as T; |T { state:_, since:_, consecutive_failures:_, last_error:_, latency:_ }: &T| (); T::is_healthy;
    };
const _: fn() = || { use basic_balancer::probe::AppState as T; |(T::Unknown | T::Healthy | T::Unhealthy): &T| (); };
const _: fn() = || { use basic_balancer::probe::Probe as T; |T: &T| (); T::spawn; T::spawn_with; T::following; T::following_while; T::idle; };
const _: fn() = || { use basic_balancer::probe::ProbeConfig as T; |T { target:_, path:_, interval:_, timeout:_, healthy_threshold:_, unhealthy_threshold:_ }:
    &T| (); };
const _: fn() = || { use basic_balancer::probe::ProbeHandle as T; T::watch; T::stop; };
const _: fn() = || { use basic_balancer::probe::ProbeOptions as T; |T { connect_only:_, headers:_, statuses:_, .. }: &T| (); T::accepts; };
const _: fn() = || { use basic_directories::Archive as T; |T { directories:_, omitted:_, .. }: &T| (); };
const _: fn() = || { use basic_directories::ArchiveCheck as T; |T { matching:_, differing:_, databases:_, .. }: &T| (); };
const _: fn() = || { use basic_directories::Config as T; |T { directories:_, state_dir:_, ignore:_, database:_, warns_of_databases:_, trash_max:_,
    replicates_wipes:_, .. }: &T| (); T::new; };
const _: fn() = || { use basic_directories::Directories as T; T::set_sqlite_access; T::archive; T::is_behind; T::lacks_files; T::take_over; T::catch_up;
    T::serve; T::status; T::verify; T::kept; T::restore_kept; T::discard_kept; T::begin_job; T::open; T::run; T::set_members; T::databases; T::is_untouched;
    T::hold_here; T::hold_on; T::flush; };
const _: fn() = || { use basic_directories::DirectoryCheck as T; |T { name:_, files:_, digest:_, corrupt:_, .. }: &T| (); };
const _: fn() = || { use basic_directories::DirectoryProblem as T; |T { kind:_, count:_, examples:_, .. }: &T| (); };
const _: fn() = || { use basic_directories::DirectoryReport as T; |T { nodes:_, equal:_, .. }: &T| (); };
const _: fn() = || { use basic_directories::DirectoryStatus as T; |T { name:_, path:_, state:_, files:_, bytes:_, followers:_, conflicts:_, recent_conflicts:_,
    trash_files:_, trash_bytes:_, sent_bytes:_, received_bytes:_, problems:_, .. }: &T| (); };
const _: fn() = || { use basic_directories::FeedCursor as T; |T { omitted:_, .. }: &T| (); };
const _: fn() = || { use basic_directories::FilesRestored as T; |T { restored:_, unchanged:_, superseded:_, deleted:_, failed:_, failures:_, saved:_, .. }: &T|
    (); };
const _: fn() = || { use basic_directories::Kept as T; |(T::Conflicts | T::Trash): &T| (); };
const _: fn() = || { use basic_directories::KeptFile as T; |T { id:_, directory:_, path:_, bytes:_, kept:_, file:_, .. }: &T| (); };
const _: fn() = || { use basic_directories::Member as T; |T { address:_, is_live:_, is_serving:_, has_left:_, .. }: &T| (); T::new; };
const _: fn() = || { use basic_directories::NodeReport as T; |T { node:_, error:_, directories:_, checks:_, versions:_, changed:_, .. }: &T| (); };
const _: fn() = || { use basic_directories::Outcome as T; |(T::Replicated | T::Pending | T::Isolated | T::Unknown | _): &T| (); };
const _: fn() = || { use basic_directories::ProblemKind as T; |(T::Unavailable | T::Index | T::Full | T::Unwritable | T::Unreadable | T::Unwatched | T::Special
    | T::Database | T::Peer | T::Incomplete | T::Emptied | T::Refilled | T::Unknown | _): &T| (); T::summary; T::advice; };
const _: fn() = || { use basic_directories::ReplayedFiles as T; T::check; T::directories; T::copy_to; };
const _: fn() = || { use basic_membership::AnnouncedState as T; |(T::Joining | T::CatchingUp | T::Active | T::Draining | T::Leaving | T::Left): &T| (); T::ALL;
    T::as_str; };
const _: fn() = || { use basic_membership::AppInfo as T; |T { address:_, healthy:_, since_ms:_, reason:_ }: &T| (); T::set_health; };
const _: fn() = || { use basic_membership::Cause as T; |(T::Announced | T::Operator | T::Heard): &T| (); T::as_str; };
const _: fn() = || { use basic_membership::Claimant as T; |T { incarnation:_, address:_ }: &T| (); };
const _: fn() = || { use basic_membership::ClockOffset as T; |T(_): &T| (); T::abs_ms; };
const _: fn() = || { use basic_membership::Cluster as T; T::join; T::identity; T::keyring; T::members; T::watch; T::events; T::metadata; T::diagnostics;
    T::set_directives; T::directives; T::roster; T::identity_conflict; T::leave; T::stop; T::stopped; };
const _: fn() = || { use basic_membership::ClusterName as T; T::as_str; };
const _: fn() = || { use basic_membership::Config as T; |T { cluster:_, identity:_, advertise:_, seeds:_, gossip_interval:_, phi_threshold:_,
    initial_interval:_, max_interval:_, dead_node_grace:_, deletion_grace:_, stall_threshold:_, stall_hold:_, roster:_, leave_timeout:_ }: &T| (); T::new; };
const _: fn() = || { use basic_membership::ContestedId as T; |T { id:_, claimants:_, since:_ }: &T| (); };
const _: fn() = || { use basic_membership::Diagnostics as T; |T { counters:_, rejections:_, tick_delay:_, tick_delay_max:_, removals_held:_, silent_seeds:_,
    unresolved_seeds:_, identity_conflict:_, contested:_, clock_offset_median:_, last_inbound:_, roster_problem:_ }: &T| (); };
const _: fn() = || { use basic_membership::Directive as T; |T { drain:_, failed:_, weight:_, removed:_ }: &T| (); T::removes; };
const _: fn() = || { use basic_membership::Event as T; |T { at:_, id:_, incarnation:_, kind:_ }: &T| (); };
const _: fn() = || { use basic_membership::EventKind as T; |(T::Joined { state:_ } | T::Updated | T::StateChanged { from:_, to:_, cause:_ } | T::Suspected {
    from:_, heartbeat_age:_, phi:_, held:_ } | T::Removed { from:_ } | T::Failed { from:_, heartbeat_age:_, phi:_ } | T::Left { from:_ } | T::Returned { from:_,
    to:_, away:_ } | T::Restarted { previous:_, state:_ } | T::Forgotten | T::IdentityConflict { other:_, address:_ } | T::GossipRestarted { reason:_ }): &T|
    (); };
const _: fn() = || { use basic_membership::EventStream as T; T::next; };
const _: fn() = || { use basic_membership::GossipKey as T; T::from_bytes; T::id; };
const _: fn() = || { use basic_membership::Identity as T; |T { id:_, incarnation:_, joined:_, .. }: &T| (); T::load_or_create; T::persisted; T::rejoin; };
const _: fn() = || { use basic_membership::IdentityConflict as T; |T { incarnation:_, address:_, last:_ }: &T| (); };
const _: fn() = || { use basic_membership::IdentityError as T; |(T::Directory { path:_, source:_ } | T::Read { path:_, source:_ } | T::Write { path:_, source:_
    } | T::Damaged { path:_, what:_ } | T::OtherNode { configured:_, persisted:_, path:_ } | T::Random { source:_ }): &T| (); };
const _: fn() = || { use basic_membership::Incarnation as T; |T(_): &T| (); T::MAX; };
const _: fn() = || { use basic_membership::JoinError as T; |(T::Advertise { advertise:_, what:_ } | T::Seed { seed:_ } | T::TooManySeeds { count:_, max:_ } |
    T::Setting { setting:_, allowed:_ } | T::Metadata(_) | T::Start { what:_, source:_ } | T::Protocol { reason:_ }): &T| (); };
const _: fn() = || { use basic_membership::JoinMark as T; |T(_): &T| (); T::MAX; };
const _: fn() = || { use basic_membership::KeyIdError as T; |T: &T| (); };
const _: fn() = || { use basic_membership::Keyring as T; T::new; T::install; T::use_key; T::retire; T::primary; T::installed; T::watch; };
const _: fn() = || { use basic_membership::KeyringError as T; |(T::Unknown { id:_ } | T::InUse { id:_ } | T::Full): &T| (); };
const _: fn() = || { use basic_membership::Lagged as T; |T { missed:_ }: &T| (); };
const _: fn() = || { use basic_membership::LargeFrameError as T; |(T::Length | T::TooManyPeers | T::QueueFull | T::Stopped): &T| (); };
const _: fn() = || { use basic_membership::LargeFrameLink as T; |T { outgoing:_, incoming:_ }: &T| (); };
const _: fn() = || { use basic_membership::LeaveError as T; |(T::Stopped): &T| (); };
const _: fn() = || { use basic_membership::LeaveReport as T; |T { informed:_, unconfirmed:_, took:_ }: &T| (); };
const _: fn() = || { use basic_membership::Member as T; |T { id:_, incarnation:_, state:_, since:_, peer:_, metadata:_, heartbeat_age:_, phi:_, live:_,
    directive:_, clock_offset:_, is_self:_ }: &T| (); T::weight; T::is_present; };
const _: fn() = || { use basic_membership::MemberState as T; |(T::Joining | T::CatchingUp | T::Active | T::Draining | T::Leaving | T::Left | T::Suspect |
    T::Failed | T::Maintenance | T::Removed): &T| (); T::ALL; T::is_running; T::as_str; };
const _: fn() = || { use basic_membership::Members as T; T::iter; T::len; T::is_empty; T::find; };
const _: fn() = || { use basic_membership::Metadata as T; |T { announced:_, protocol:_, api:_, app:_, weight:_, labels:_, replica:_, clock_ahead:_,
    writes_refused:_, joined:_, keys:_ }: &T| (); T::new; T::check; };
const _: fn() = || { use basic_membership::MetadataError as T; |(T::TooLarge { len:_, max:_ } | T::Field { field:_, what:_ } | T::Stopped): &T| (); };
const _: fn() = || { use basic_membership::NameError as T; |(T::Empty | T::TooLong { len:_ } | T::Character { found:_ }): &T| (); };
const _: fn() = || { use basic_membership::NodeId as T; T::as_str; };
const _: fn() = || { use basic_membership::ReceivedFrame as T; |T { from:_, frame:_ }: &T| (); };
const _: fn() = || { use basic_membership::RejectReason as T; |(T::NotGossip | T::OtherSecret | T::Forged | T::OtherCluster | T::Replayed | T::FormerLife |
    T::Misaddressed | T::AddressTaken | T::Faulty): &T| (); T::as_str; };
const _: fn() = || { use basic_membership::Rejection as T; |T { source:_, reason:_, sender:_, cluster:_, detail:_, count:_, first:_, last:_ }: &T| (); };
const _: fn() = || { use basic_membership::RosterEntry as T; |T { id:_, incarnation:_, joined:_, peer:_, first_seen:_, last_seen:_, last_state:_ }: &T| (); };
const _: fn() = || { use basic_membership::diagnostics::Counters as T; |T { datagrams_sent:_, datagrams_received:_, bytes_sent:_, bytes_received:_,
    large_frames_sent:_, large_frames_received:_, frames_dropped:_, exchanges_received:_, rejected:_, members_crowded_out:_, heartbeats_refused:_,
    metadata_refused:_, gossip_restarts:_ }: &T| (); };
const _: fn() = || { use basic_os::process::Process as T; T::wait; T::stop; };
const _: fn() = || { use basic_os::process::User as T; T::find; };
const _: fn() = || { use basic_primary::Checked as T; |T { engine:_, tables:_, omitted:_, .. }: &T| (); };
const _: fn() = || { use basic_primary::Config as T; |T { node:_, url:_, data_dir:_, command:_, socket:_, listen:_, has_app_on_all_nodes:_, log_max:_,
    directories:_, directory:_, is_disposable:_, .. }: &T| (); T::new; };
const _: fn() = || { use basic_primary::Launch as T; |T { words:_, variables:_, interrupt:_, stop:_, .. }: &T| (); };
const _: fn() = || { use basic_primary::Permit as T; T::writer; T::acknowledged; };
const _: fn() = || { use basic_primary::Primary as T; T::reload; T::is_open_writer; T::write_log; T::copy_sqlite_file; T::replicates_sqlite_file;
    T::report_lost_sqlite_file; T::permit; T::holds_responses; T::is_durable; T::hold; T::admit; T::serve; T::new; T::run; T::next_runtime; T::has_joined;
    T::app_permission_changes; T::set_app_running; T::set_sqlite_files; T::set_membership; T::set_isolation; };
const _: fn() = || { use basic_primary::Rebuild as T; T::begin; T::finish; };
const _: fn() = || { use basic_primary::Replayed as T; |T { database:_, sqlite_files:_, omitted:_, .. }: &T| (); };
const _: fn() = || { use basic_primary::redis::Config as T; |T { node:_, host:_, port:_, socket:_, listen:_, user:_, password:_, password_file:_, data_dir:_,
    command:_, .. }: &T| (); T::examine; T::call; };
const _: fn() = || { use basic_primary::redis::Redis as T; T::serve; T::snapshot; T::new; T::run; T::set_members; T::allow_founding; T::started; T::leave;
    T::stop; T::report; };
const _: fn() = || { use basic_sql::Acknowledgement as T; |(T::Replicated | T::Pending | T::Unknown(_) | _): &T| (); };
const _: fn() = || { use basic_sql::Backup as T; |T { omitted:_, .. }: &T| (); };
const _: fn() = || { use basic_sql::Clash as T; |T { columns:_, row:_, withheld:_, missing_parent:_, .. }: &T| (); };
const _: fn() = || { use basic_sql::Code as T; |(T::Connection | T::Authentication | T::Privilege | T::ReadOnly | T::Full | T::Busy | T::Constraint |
    T::TooLarge | T::SameDatabase | T::SchemaChanged | T::SchemaConflict | T::Drift | T::DifferentRows | T::Unsupported | T::Trigger | T::Ids |
    T::MissingObjects | T::Conflicts | T::Peer | T::NoWriter | T::Unacknowledged | T::Collision | T::Redundancy | T::Isolated | T::Server | T::Advice | T::Hint
    | T::Invalid | T::NotFound | T::Other | _): &T| (); };
const _: fn() = || { use basic_sql::Config as T; |T { node:_, url:_, install_url:_, shared:_, exclude:_, writes_anywhere:_, require_majority:_, id_stride:_,
    apply_wait:_, tombstone_age:_, directory:_ }: &T| (); T::topology; };
const _: fn() = || { use basic_sql::Conflict as T; |T { id:_, table:_, key:_, reason:_, row:_ }: &T| (); };
const _: fn() = || { use basic_sql::Conflicts as T; |T { items:_, next:_ }: &T| (); };
const _: fn() = || { use basic_sql::Database as T; T::plan; T::set_writer; T::overwritten; T::conflicts; T::conflict; T::clashes; T::resolve; T::schema_diff;
    T::schema_apply; T::verify; T::repair; T::adopt; T::uninstall; T::backup; T::admit; T::flush; T::set_link; T::id_offsets; T::position; T::moved_from;
    T::quiesce; T::export_for; T::transfer; T::import; T::digests; T::serve; T::delegate; T::set_sink_tables; T::stop; T::failover; T::report; T::is_ready;
    T::table; T::is_readable; T::new; T::follow_voter; T::note_was_writer; T::pause_on_migrations; T::isolate; T::release; T::leave; T::set_membership;
    T::serving; T::remembered; T::id_offset; T::started; };
const _: fn() = || { use basic_sql::DatabaseUrl as T; T::endpoint; T::sqlite_path; T::with_password_file; T::on_loopback; T::password; T::parse_location; };
const _: fn() = || { use basic_sql::Difference as T; |T { node:_, table:_, key:_, detail:_ }: &T| (); };
const _: fn() = || { use basic_sql::Endpoint as T; |T { is_postgres:_, host:_, port:_, user:_, name:_, .. }: &T| (); };
const _: fn() = || { use basic_sql::Error as T; |T { code:_, message:_, next:_, table:_ }: &T| (); T::is_warning; };
const _: fn() = || { use basic_sql::Failover as T; |T { fenced:_, term:_, standbys:_, voters:_, witnesses:_, waiting_for:_, has_unreplicated_commits:_, .. }:
    &T| (); T::new; T::warnings; T::refusal; T::storage_problem; };
const _: fn() = || { use basic_sql::Joining as T; |(T::Never | T::IfLossless | T::Adopt): &T| (); };
const _: fn() = || { use basic_sql::Link as T; |T { upper_offsets:_, standby:_, forced:_, released:_ }: &T| (); };
const _: fn() = || { use basic_sql::Loss as T; |(T::Concurrent | T::Unacknowledged | _): &T| (); };
const _: fn() = || { use basic_sql::LostValues as T; |T { items:_, failed:_, .. }: &T| (); };
const _: fn() = || { use basic_sql::Member as T; |T { address:_, live:_, left:_ }: &T| (); };
const _: fn() = || { use basic_sql::Membership as T; |T { others:_, healthy:_, accepting:_, id_offset:_, remembered:_ }: &T| (); };
const _: fn() = || { use basic_sql::NodeReport as T; |T { node:_, state:_, serving:_, caught_up:_, problems:_ }: &T| (); };
const _: fn() = || { use basic_sql::Outcome as T; |T { tables:_, saved:_ }: &T| (); };
const _: fn() = || { use basic_sql::Overwritten as T; |T { node:_, table:_, key:_, reason:_, row:_, .. }: &T| (); };
const _: fn() = || { use basic_sql::Permit as T; T::writer; T::is_fenced; T::replicated; T::acknowledged; };
const _: fn() = || { use basic_sql::Plan as T; |T { database:_, installed:_, tables:_, grants:_, statements:_, problems:_ }: &T| (); T::side_effects; };
const _: fn() = || { use basic_sql::Position as T; T::shares_lineage; T::covers; };
const _: fn() = || { use basic_sql::Remembered as T; T::writer; };
const _: fn() = || { use basic_sql::Report as T; |T { mode:_, engine:_, state:_, writer:_, tables:_, conflicts:_, pending_responses:_, nodes:_ }: &T| (); };
const _: fn() = || { use basic_sql::Resolution as T; |(T::Discard | T::Restore(_)): &T| (); };
const _: fn() = || { use basic_sql::Restore as T; |(T::RollBack { delete_newer:_ } | T::All { force:_ } | _): &T| (); };
const _: fn() = || { use basic_sql::Restored as T; |T { tables:_, saved:_, omitted:_, accounts:_, .. }: &T| (); };
const _: fn() = || { use basic_sql::RowChange as T; |T { id:_, key:_, row:_, revision:_, inserted:_, updated:_ }: &T| (); };
const _: fn() = || { use basic_sql::RowChanges as T; |T { cursor:_, rebuilt:_, .. }: &T| (); T::page; };
const _: fn() = || { use basic_sql::State as T; |(T::Starting | T::Waiting | T::Copying | T::Ready | T::Paused | T::Blocked | T::Uninstalled | T::Unreachable |
    T::Unavailable | _): &T| (); };
const _: fn() = || { use basic_sql::TableCursor as T; T::rewound; };
const _: fn() = || { use basic_sql::TableReader as T; T::changes; T::row; };
const _: fn() = || { use basic_sql::Topology as T; |(T::NotConfigured | T::Replicated | T::Shared | T::Primary | _): &T| (); };
const _: fn() = || { use basic_sql::Transfer as T; T::read; T::write; };
const _: fn() = || { use basic_sql::Verification as T; |T { nodes:_, differences:_, in_flight:_, failed:_ }: &T| (); };
const _: fn() = || { use basic_sync::backup::About as T; |T { cluster:_, node:_, agent:_, collections:_ }: &T| (); };
const _: fn() = || { use basic_sync::backup::Backup as T; T::begin; T::next_bytes; T::attach_notes; T::totals; };
const _: fn() = || { use basic_sync::backup::BackupError as T; |(T::NotABackup | T::TooNew { found:_ } | T::Header | T::KeyNeeded | T::KeyNotNeeded |
    T::WrongKey | T::Damaged { frame:_, at:_ } | T::Order { frame:_, found:_, at:_ } | T::Cut { frame:_, at:_ } | T::Trailing { at:_ } | T::Forged { frame:_,
    at:_ } | T::Content { frame:_, detail:_ } | T::TooLong): &T| (); };
const _: fn() = || { use basic_sync::backup::BackupFailed as T; |(T::Store(_) | T::Filling | T::Restless { passes:_ } | T::Frame(_)): &T| (); };
const _: fn() = || { use basic_sync::backup::BackupKey as T; T::derive; };
const _: fn() = || { use basic_sync::backup::Frame as T; |T { number:_, kind:_, .. }: &T| (); T::packed; T::attachment; T::is_attachment; T::files;
    T::has_files; T::redis; T::has_redis; T::is_app_data; T::notes; };
const _: fn() = || { use basic_sync::backup::Item as T; |(T::Manifest(_) | T::Writes(_) | T::Claim(_) | T::End(_)): &T| (); };
const _: fn() = || { use basic_sync::backup::Kind as T; |(T::Manifest | T::Writes | T::Claim | T::End): &T| (); };
const _: fn() = || { use basic_sync::backup::Manifest as T; |T { cluster:_, node:_, origin:_, began_ms:_, agent:_, collections:_ }: &T| (); };
const _: fn() = || { use basic_sync::backup::Opener as T; T::new; T::push; T::position; T::next_frame; T::finish; };
const _: fn() = || { use basic_sync::backup::Piece as T; |T { frame:_, item:_ }: &T| (); };
const _: fn() = || { use basic_sync::backup::Reader as T; T::new; T::push; T::position; T::counted; T::next_piece; T::finish; };
const _: fn() = || { use basic_sync::backup::Scratch as T; T::new; T::take_in; T::collection_after; T::documents; };
const _: fn() = || { use basic_sync::backup::ScratchError as T; |(T::Open(_) | T::Store(_)): &T| (); };
const _: fn() = || { use basic_sync::backup::Sealer as T; T::plain; T::sealed; T::header; T::frame; };
const _: fn() = || { use basic_sync::backup::Totals as T; |T { ended_ms:_, writes:_, deletions:_, bytes:_, passes:_ }: &T| (); };
const _: fn() = || { use basic_sync::codec::DecodeError as T; |(T::Length { length:_, most:_ } | T::Codec(_) | T::Body(_) | T::Trailing(_) | T::Unsound(_)): &T|
    (); };
const _: fn() = || { use basic_sync::codec::Hello as T; |T { protocol:_, cluster:_, node:_, lane:_ }: &T| (); };
const _: fn() = || { use basic_sync::codec::Lane as T; |(T::Live | T::Bulk | T::Verify): &T| (); };
const _: fn() = || { use basic_sync::codec::Oversize as T; |T { bytes:_ }: &T| (); };
const _: fn() = || { use basic_sync::link::Batch as T; |T { changes:_, claim:_ }: &T| (); T::check; };
const _: fn() = || { use basic_sync::link::Checkpoint as T; |T { vector:_, at_ms:_ }: &T| (); };
const _: fn() = || { use basic_sync::link::Export as T; T::new; T::learn; T::is_between_passes; T::next; };
const _: fn() = || { use basic_sync::link::Filter as T; |T(_): &T| (); T::includes; T::covers; };
const _: fn() = || { use basic_sync::link::Hold as T; |T { filter:_, .. }: &T| (); T::new; T::advance; };
const _: fn() = || { use basic_sync::link::Spread as T; T::update; };
const _: fn() = || { use basic_sync::link::Violation as T; |(T::OutsideFilter(_) | T::Origin): &T| (); };
const _: fn() = || { use basic_sync::model::Change as T; |T { key:_, entry:_ }: &T| (); T::weight; };
const _: fn() = || { use basic_sync::model::Collection as T; T::new; T::as_str; };
const _: fn() = || { use basic_sync::model::Delta as T; |T { key:_, write:_ }: &T| (); T::dot; T::weight; };
const _: fn() = || { use basic_sync::model::Dot as T; |T { origin:_, seq:_ }: &T| (); };
const _: fn() = || { use basic_sync::model::Entry as T; |T { revision:_, value:_, expires_at:_ }: &T| (); T::of; T::is_tombstone; };
const _: fn() = || { use basic_sync::model::Epoch as T; |T(_): &T| (); T::next; };
const _: fn() = || { use basic_sync::model::Frontier as T; T::of_vector; T::note; T::merge; T::of; T::iter; T::len; T::is_empty; T::beyond; };
const _: fn() = || { use basic_sync::model::HybridClock as T; T::resume; T::last; T::tick; T::observe; };
const _: fn() = || { use basic_sync::model::InvalidName as T; |(T::Collection(_) | T::KeyEmpty | T::KeyTooLong(_) | T::KeyControlCharacter): &T| (); };
const _: fn() = || { use basic_sync::model::Key as T; T::scope; T::new; T::collection; T::weight; T::name; };
const _: fn() = || { use basic_sync::model::Origin as T; |T { replica:_, epoch:_ }: &T| (); T::is_alias; };
const _: fn() = || { use basic_sync::model::ParseVersionError as T; |T: &T| (); };
const _: fn() = || { use basic_sync::model::PeerId as T; T::new; T::as_str; };
const _: fn() = || { use basic_sync::model::ReplicaId as T; |T(_): &T| (); };
const _: fn() = || { use basic_sync::model::SeqRange as T; |T { first:_, last:_ }: &T| (); T::checked; T::count; };
const _: fn() = || { use basic_sync::model::SeqSet as T; T::contains; T::highest; T::contiguous; T::insert; T::remove; T::truncate; T::next_missing; T::ranges;
    T::intersection; T::missing_from; };
const _: fn() = || { use basic_sync::model::Timestamp as T; |T(_): &T| (); T::LAST; T::from_millis; T::millis; T::successor; T::is_ahead; };
const _: fn() = || { use basic_sync::model::Version as T; |T { clock:_, dot:_ }: &T| (); };
const _: fn() = || { use basic_sync::model::VersionVector as T; T::contains; T::of; T::iter; T::insert; T::insert_range; T::truncate; T::remove; T::is_empty;
    T::count; T::intersection; T::merge; T::missing_from; T::missing_count; T::covers; };
const _: fn() = || { use basic_sync::model::document::Action as T; |(T::Put(_) | T::Patch(_) | T::Delete): &T| (); };
const _: fn() = || { use basic_sync::model::document::Again as T; |T { action:_, ttl:_ }: &T| (); };
const _: fn() = || { use basic_sync::model::document::Amount as T; |T { seq:_, total:_ }: &T| (); T::encode; T::decode; };
const _: fn() = || { use basic_sync::model::document::Collected as T; |T { changed:_, died:_ }: &T| (); };
const _: fn() = || { use basic_sync::model::document::Context as T; |T { now_ms:_, dated_ms:_, dot:_, expires_at:_ }: &T| (); };
const _: fn() = || { use basic_sync::model::document::Document as T; T::collect; T::has_settled; T::burial; T::again; T::revision; T::hash_into; T::fingerprint;
    T::kind; T::value; T::is_tombstone; T::expires_at; T::is_expired; T::from_writes; T::merged; T::writes; T::into_writes; T::of_root; T::only_root;
    T::into_write; T::value_bytes; T::version; T::note_writes; T::is_empty; T::part; T::weight; T::merge; };
const _: fn() = || { use basic_sync::model::document::InvalidDocument as T; |(T::Write(_) | T::Order | T::Beaten): &T| (); };
const _: fn() = || { use basic_sync::model::document::InvalidWrite as T; |(T::Empty | T::Order | T::FieldName(_) | T::Json(_) | T::Length | T::Seq |
    T::Foreign): &T| (); };
const _: fn() = || { use basic_sync::model::document::Kind as T; |(T::Plain | T::Counter | T::Set): &T| (); };
const _: fn() = || { use basic_sync::model::document::Merge as T; |(T::Lww | T::Fields | T::Counter | T::Set): &T| (); };
const _: fn() = || { use basic_sync::model::document::Merged as T; |T { taken:_, died:_ }: &T| (); };
const _: fn() = || { use basic_sync::model::document::ParseMergeError as T; |T: &T| (); };
const _: fn() = || { use basic_sync::model::document::ParseRevisionError as T; |T: &T| (); };
const _: fn() = || { use basic_sync::model::document::Part as T; |(T::Root | T::Field(_) | T::Tally(_) | T::Reset(_) | T::Set | T::Element(_) | T::Expiry): &T|
    (); T::is_covered_by_root; };
const _: fn() = || { use basic_sync::model::document::PartWrite as T; |T { part:_, value:_ }: &T| (); T::weight; T::value_bytes; T::check; };
const _: fn() = || { use basic_sync::model::document::PlanError as T; |(T::NotJson(_) | T::TooDeep | T::FieldName(_) | T::CounterPut | T::CounterPatch |
    T::CounterOverflow | T::NotACounter(_) | T::SetPut | T::SetPatch | T::SetBoth(_) | T::SetTooMany(_) | T::SetTooLarge(_) | T::NotASet(_)): &T| (); };
const _: fn() = || { use basic_sync::model::document::Revision as T; |T { version:_, fingerprint:_ }: &T| (); };
const _: fn() = || { use basic_sync::model::document::Tag as T; |T { dot:_, index:_ }: &T| (); };
const _: fn() = || { use basic_sync::model::document::Write as T; |T { version:_, parts:_ }: &T| (); T::check; T::weight; };
const _: fn() = || { use basic_sync::net::Changes as T; T::vector; T::page; };
const _: fn() = || { use basic_sync::net::Corruption as T; |T { documents:_, table:_, .. }: &T| (); };
const _: fn() = || { use basic_sync::net::Cursor as T; |T { replica:_, epoch:_, position:_ }: &T| (); };
const _: fn() = || { use basic_sync::net::DiskFailure as T; |T { full:_, reason:_, since:_, last:_ }: &T| (); };
const _: fn() = || { use basic_sync::net::DiskStatus as T; |T { stuck:_, failure:_ }: &T| (); };
const _: fn() = || { use basic_sync::net::Finding as T; |T { difference:_, remedy:_ }: &T| (); };
const _: fn() = || { use basic_sync::net::Handle as T; T::write; T::take_in; T::decide; T::exported; T::exported_count; T::filled_to; T::give_up; T::call_roll;
    T::backup; T::wait_for; T::entry; T::entry_noting; T::keeps; T::history; T::collections; T::documents; T::watch; T::snapshot; T::changes; T::first_cursor;
    T::connections; T::set_peers; T::serve; T::verify; T::verify_progress; T::status; T::lags; T::origin_lags; T::disk; T::corruption; T::links;
    T::refuse_writes; T::allow_writes; T::writes_refused; T::end_writes; T::flush; T::refresh_status; T::stopped; T::shutdown; T::export; T::spread; T::commits;
    T::policies; T::set_read_only; };
const _: fn() = || { use basic_sync::net::Lacking as T; |T { wanted:_, here:_ }: &T| (); };
const _: fn() = || { use basic_sync::net::LinkStatus as T; |T { peer:_, up:_, since:_, last_error:_, frames_lost:_, queued:_ }: &T| (); T::incompatibility; };
const _: fn() = || { use basic_sync::net::NodeReport as T; |T { node:_, failed:_, documents:_, rows:_, digest_right:_, faults:_, faulty:_, mended:_ }: &T| ();
    };
const _: fn() = || { use basic_sync::net::Options as T; |T { cluster:_, node:_, protocol:_, ring_bytes_max:_, commands_max:_, pending_bytes_max:_,
    disk_patience:_ }: &T| (); T::new; };
const _: fn() = || { use basic_sync::net::OriginLag as T; |T { lacking:_, lacking_for:_ }: &T| (); };
const _: fn() = || { use basic_sync::net::Outcome as T; |(T::Planned | T::Mended | T::Open | T::Impossible | T::Doubtful): &T| (); };
const _: fn() = || { use basic_sync::net::ParseCursorError as T; |T: &T| (); };
const _: fn() = || { use basic_sync::net::Peer as T; |T { id:_, address:_ }: &T| (); };
const _: fn() = || { use basic_sync::net::PeerLag as T; |T { peer:_, status:_, link:_, silent_for:_, unacknowledged_for:_, behind_for:_ }: &T| (); };
const _: fn() = || { use basic_sync::net::Queued as T; |T { messages:_, ring_bytes:_ }: &T| (); };
const _: fn() = || { use basic_sync::net::ReadError as T; |(T::Store(_)): &T| (); };
const _: fn() = || { use basic_sync::net::Remedy as T; |T { nodes:_, reason:_, outcome:_ }: &T| (); };
const _: fn() = || { use basic_sync::net::Repair as T; |(T::No | T::Plan | T::Apply | T::ApplyPartly): &T| (); };
const _: fn() = || { use basic_sync::net::Report as T; |T { nodes:_, complete:_, findings:_, differing:_, undecided:_, undecided_keys:_, in_flight:_, mended:_,
    took:_ }: &T| (); T::is_clean; };
const _: fn() = || { use basic_sync::net::Seen as T; |T { item:_, .. }: &T| (); };
const _: fn() = || { use basic_sync::net::Snapshot as T; T::next_documents; };
const _: fn() = || { use basic_sync::net::StartError as T; |(T::Store(_) | T::Random(_) | T::Thread(_)): &T| (); };
const _: fn() = || { use basic_sync::net::VerifyError as T; |(T::UnderWay | T::Own(_) | T::Incomplete { node:_, reason:_ }): &T| (); };
const _: fn() = || { use basic_sync::net::VerifyOptions as T; |T { deep:_, repair:_, limit:_ }: &T| (); };
const _: fn() = || { use basic_sync::net::VerifyProgress as T; |T { documents:_, differing:_ }: &T| (); };
const _: fn() = || { use basic_sync::net::WaitError as T; |(T::Lacking(_) | T::Stopped): &T| (); };
const _: fn() = || { use basic_sync::net::Watch as T; T::cursor; T::next; T::next_ready; };
const _: fn() = || { use basic_sync::net::WatchError as T; |(T::Gone | T::Store(_) | T::Stopped): &T| (); };
const _: fn() = || { use basic_sync::net::WriteError as T; |(T::Refused(_) | T::HeldBack(_) | T::DiskStuck(_) | T::Unanswered(_) | T::Stopped | T::Unknown): &T|
    (); };
const _: fn() = || { use basic_sync::protocol::AckTarget as T; |(T::Local | T::Peers(_) | T::All): &T| (); };
const _: fn() = || { use basic_sync::protocol::Census as T; |T { number:_, floor:_, all:_, some:_, lines:_ }: &T| (); T::merge; T::anything; };
const _: fn() = || { use basic_sync::protocol::Condition as T; |(T::Always | T::Is(_) | T::Exists | T::Absent): &T| (); };
const _: fn() = || { use basic_sync::protocol::Config as T; |T { vector_interval:_, clock_ahead_max_ms:_, pulls_served_max:_, pull_timeout:_, pull_backoff:_,
    pull_window:_, chunk_bytes:_, chunk_changes:_, piece_bytes:_, push_bytes:_, operations_max:_, write_bytes_max:_, waiting_max:_, name:_, tombstone_age:_,
    absent_max:_, snapshot_from:_, snapshot_window:_, index_bytes:_, index_rows:_, standing_every:_, mesh:_, early_pause:_, lazy_interval:_, graft_timeout:_,
    recent_bytes:_, policies:_, peers_max:_, feed:_ }: &T| (); };
const _: fn() = || { use basic_sync::protocol::Counted as T; |T { counted:_, here:_, fenced:_ }: &T| (); };
const _: fn() = || { use basic_sync::protocol::Counters as T; |T { written:_, taken_in:_, superseded:_, repeated:_, pulls_begun:_, pulls_completed:_,
    pulls_abandoned:_, pulls_served:_, pulls_refused:_, dated_ahead:_, dates_come:_, expired:_, epochs_begun:_, snapshots_taken:_, snapshots_served:_,
    collected:_, buried:_, fencings:_, fenced:_, exported:_, untrusted:_, forwarded:_, pruned:_, grafted:_, roll_calls:_ }: &T| (); T::list; };
const _: fn() = || { use basic_sync::protocol::Decide as T; |T { id:_, numbers:_, write:_ }: &T| (); };
const _: fn() = || { use basic_sync::protocol::Have as T; |T { origin:_, life:_, after:_, upto:_, heard:_, vector:_ }: &T| (); };
const _: fn() = || { use basic_sync::protocol::Input as T; |(T::Write(_) | T::TakeIn(_) | T::LinkUp(_) | T::LinkDown(_) | T::Peers(_) | T::Message(_, _) |
    T::Mend(_, _) | T::Decide(_) | T::GiveUp(_) | T::CallRoll(_) | T::Tick | T::Settle): &T| (); };
const _: fn() = || { use basic_sync::protocol::Mesh as T; |T { peers_max:_, rings_max:_ }: &T| (); T::is_full; T::neighbours; };
const _: fn() = || { use basic_sync::protocol::Message as T; |(T::Push { changes:_ } | T::Vector { origin:_, vector:_ } | T::Ack { origin:_, upto:_ } |
    T::PullRequest { session:_, vector:_ } | T::PullChunk(_) | T::PullMore { session:_ } | T::Busy { session:_ } | T::Standing(_) | T::SnapshotRequest {
    session:_, after:_, line:_ } | T::SnapshotChunk(_) | T::Tree(_)): &T| (); };
const _: fn() = || { use basic_sync::protocol::Now as T; |T { wall_ms:_, elapsed:_ }: &T| (); };
const _: fn() = || { use basic_sync::protocol::Operation as T; |T { key:_, action:_, condition:_, ttl:_ }: &T| (); T::new; T::weight; };
const _: fn() = || { use basic_sync::protocol::Output as T; |(T::Reply(_, _) | T::Mended(_, _) | T::TakenIn(_, _) | T::Send(_, _) | T::Broadcast(_) |
    T::Multicast(_, _)): &T| (); };
const _: fn() = || { use basic_sync::protocol::PeerStatus as T; |T { peer:_, linked:_, near:_, lazy:_, heard:_, behind:_, unacknowledged:_, caught_up:_,
    trust:_, progress:_ }: &T| (); };
const _: fn() = || { use basic_sync::protocol::Policies as T; |T { named:_, other:_ }: &T| (); T::of; };
const _: fn() = || { use basic_sync::protocol::Policy as T; |T { merge:_, document_bytes_max:_, ttl:_, history:_ }: &T| (); };
const _: fn() = || { use basic_sync::protocol::Progress as T; |T { origin:_, vector:_, heard_at:_, acked:_, present:_, unacknowledged_since:_, behind_since:_ }:
    &T| (); };
const _: fn() = || { use basic_sync::protocol::PullChunk as T; |T { session:_, index:_, changes:_, claim:_ }: &T| (); };
const _: fn() = || { use basic_sync::protocol::Replica as T; T::serves_snapshot; T::takes_over; T::moves_snapshot; T::open; T::handle; T::flush; T::take_early;
    T::drain; T::collect_changes; T::take_changes; T::reload; T::next_deadline; T::feed; T::take_advanced; T::status; T::vector; T::floor; T::counters; };
const _: fn() = || { use basic_sync::protocol::RequestId as T; |T(_): &T| (); };
const _: fn() = || { use basic_sync::protocol::SnapshotChunk as T; |T { session:_, index:_, after:_, upto:_, documents:_, vector:_, claim:_, floor:_, end:_ }:
    &T| (); T::weight; };
const _: fn() = || { use basic_sync::protocol::Standing as T; |T { origin:_, vector:_, wall_ms:_, floor:_, horizon:_, sound:_, asks:_, roster:_ }: &T| (); };
const _: fn() = || { use basic_sync::protocol::Status as T; |T { origin:_, written:_, feed:_, digest:_, vector:_, peers:_, dated_ahead:_, floor:_, roster:_,
    filling:_, counters:_ }: &T| (); T::peer_has; T::has_all_there_is; };
const _: fn() = || { use basic_sync::protocol::TakeIn as T; |T { id:_, changes:_, claim:_ }: &T| (); };
const _: fn() = || { use basic_sync::protocol::TakenIn as T; |T { taken_in:_, superseded:_, repeated:_, deleted:_, exported:_ }: &T| (); };
const _: fn() = || { use basic_sync::protocol::TreeMessage as T; |(T::Forward { changes:_ } | T::Have(_) | T::Prune | T::Graft { wanted:_ } | T::Gone |
    T::RollCall { origin:_, upto:_, round:_ } | T::Present { origin:_, own:_, others:_ } | T::Census(_)): &T| (); };
const _: fn() = || { use basic_sync::protocol::Trust as T; |(T::Unknown | T::Full | T::Fenced | T::Stale | T::Foreign): &T| (); };
const _: fn() = || { use basic_sync::protocol::Watched as T; |(T::All | T::Only(_)): &T| (); T::includes; };
const _: fn() = || { use basic_sync::protocol::WriteReceipt as T; |T { revisions:_, acks:_, complete:_ }: &T| (); };
const _: fn() = || { use basic_sync::protocol::WriteRefused as T; |(T::Empty | T::TooManyOperations { count:_, most:_ } | T::DocumentTooLarge { bytes:_, most:_
    } | T::DocumentTooDeep(_) | T::Unfit(_) | T::Conflict(_) | T::TooLarge { bytes:_, most:_ } | T::Operation { index:_, reason:_ } | T::NotFound(_) |
    T::ConditionFailed { key:_, current:_ } | T::TooManyWaiting | T::Filling | T::NotExported(_) | T::DiskFull | T::Storage(_)): &T| (); T::reason; };
const _: fn() = || { use basic_sync::protocol::WriteRequest as T; |T { id:_, operations:_, acks:_, acks_timeout:_ }: &T| (); };
const _: fn() = || { use basic_sync::storage::DatedAhead as T; |T { origin:_, writes:_, latest:_, key:_ }: &T| (); };
const _: fn() = || { use basic_sync::storage::Exported as T; |T { number:_, delta:_ }: &T| (); };
const _: fn() = || { use basic_sync::storage::FeedBounds as T; |T { positions:_, past_bytes:_ }: &T| (); };
const _: fn() = || { use basic_sync::storage::FeedEpochs as T; |T { present:_, .. }: &T| (); T::include; };
const _: fn() = || { use basic_sync::storage::Fill as T; |T { needed:_, done:_ }: &T| (); T::after; };
const _: fn() = || { use basic_sync::storage::FillDone as T; |T { upto:_, claim:_ }: &T| (); };
const _: fn() = || { use basic_sync::storage::Finish as T; |(T::Commit | T::Discard): &T| (); };
const _: fn() = || { use basic_sync::storage::JournaledStorage as T; T::open; T::path; T::checkpoint; };
const _: fn() = || { use basic_sync::storage::MemoryStorage as T; T::fork; };
const _: fn() = || { use basic_sync::storage::OpenError as T; |(T::Damaged { path:_, detail:_ } | T::Missing { path:_ } | T::InUse { path:_ } | T::TooNew {
    path:_, found:_, known:_ } | T::Unreleased { path:_, found:_ } | T::Io { path:_, source:_ } | T::Store { path:_, source:_ }): &T| (); };
const _: fn() = || { use basic_sync::storage::Placing as T; |T { tell:_, index:_ }: &T| (); };
const _: fn() = || { use basic_sync::storage::RedbStorage as T; T::open; T::file_in; T::is_open_elsewhere; T::path; };
const _: fn() = || { use basic_sync::storage::RosterLine as T; |T { replica:_, name:_, fenced:_, born:_, absent_ms:_ }: &T| (); };
const _: fn() = || { use basic_sync::storage::Settlement as T; |T { roster:_, floor:_, heard:_, horizon:_, fill:_, unindexed:_ }: &T| (); };
const _: fn() = || { use basic_sync::storage::StoreError as T; |(T::Full(_) | T::Io(_) | T::Database(_) | T::Damaged { table:_, detail:_ } | T::NotRun): &T| ();
    };
const _: fn() = || { use basic_sync::storage::Table as T; |(T::Meta | T::Entries | T::Dots | T::Feed | T::Vector | T::Past | T::Expiries | T::History): &T| ();
    T::ALL; };
const _: fn() = || { use basic_sync::storage::Unindexed as T; |T { after:_ }: &T| (); };
const _: fn() = || { use basic_sync::storage::expiries::Due as T; |T { at_ms:_, .. }: &T| (); T::key; };
const _: fn() = || { use basic_sync::storage::history::Keep as T; |T { versions:_, age:_ }: &T| (); };
const _: fn() = || { use basic_sync::storage::history::Kept as T; |T { item:_, since_ms:_, superseded_ms:_ }: &T| (); T::revision; };
const _: fn() = || { use basic_sync::storage::listing::Step as T; |T { documents:_, next:_ }: &T| (); };
const _: fn() = || { use basic_sync::storage::records::EntryRecord as T; |T { document:_, position:_, expired:_ }: &T| (); T::entry; T::expires_at; };
const _: fn() = || { use basic_sync::storage::repair::Mend as T; |(T::Replace { key:_, expected:_, document:_ } | T::Entry { key:_ } | T::Dot { dot:_, key:_ } |
    T::Feed { position:_ } | T::Sum { id:_, begin:_, settle:_ }): &T| (); };
const _: fn() = || { use basic_sync::storage::repair::Mended as T; |(T::Done | T::More | T::Changed | T::WasWrong | T::Lost): &T| (); };
const _: fn() = || { use basic_sync::storage::state::Digest as T; T::to_bytes; };
const _: fn() = || { use basic_sync::storage::state::FeedEnds as T; |T { head:_, floor:_, past_bytes:_ }: &T| (); };
const _: fn() = || { use basic_sync::storage::state::FeedItem as T; |T { position:_, change:_, expired:_ }: &T| (); T::of; };
const _: fn() = || { use basic_sync::storage::state::Header as T; |T { origin:_, clock:_, feed:_, bounds:_, digest:_ }: &T| (); };
const _: fn() = || { use basic_sync::storage::state::Merging as T; |T { document:_, .. }: &T| (); T::of; };
const _: fn() = || { use basic_sync::storage::state::Page as T; |T { documents:_, more:_, seen:_ }: &T| (); };
const _: fn() = || { use basic_sync::storage::state::Stored as T; |T { ended:_, record:_ }: &T| (); };
const _: fn() = || { use basic_sync::storage::state::Storing as T; |T { now_ms:_, keep:_ }: &T| (); };
const _: fn() = || { use basic_sync::verify::Answer as T; |(T::Digests(_) | T::Items { items:_, more:_ } | T::Documents { vector:_, held:_ } | T::Checked {
    rows:_, faults:_, next:_ } | T::Mended(_) | T::Busy | T::Failed(_)): &T| (); };
const _: fn() = || { use basic_sync::verify::Content as T; |(T::Nothing | T::Damaged | T::Document(_)): &T| (); };
const _: fn() = || { use basic_sync::verify::Difference as T; |T { key:_, parts:_ }: &T| (); };
const _: fn() = || { use basic_sync::verify::Fault as T; |T { kind:_, key:_, dot:_, position:_ }: &T| (); T::remedy; };
const _: fn() = || { use basic_sync::verify::FaultKind as T; |(T::KeyUnreadable | T::EntryUnreadable | T::DotMissing | T::DotStray | T::VectorLacks |
    T::FeedMissing | T::FeedStray | T::FeedHole | T::RowUnreadable | T::Digest): &T| (); };
const _: fn() = || { use basic_sync::verify::Held as T; |T { digest:_, content:_, loose:_ }: &T| (); T::document; };
const _: fn() = || { use basic_sync::verify::Item as T; |T { key:_, content:_ }: &T| (); };
const _: fn() = || { use basic_sync::verify::PartDifference as T; |T { part:_, states:_ }: &T| (); };
const _: fn() = || { use basic_sync::verify::PartState as T; |(T::Absent | T::Damaged | T::Is(_, _)): &T| (); };
const _: fn() = || { use basic_sync::verify::Plan as T; |T { document:_, nodes:_, reason:_ }: &T| (); };
const _: fn() = || { use basic_sync::verify::RangeDigest as T; |T { sum:_, count:_ }: &T| (); T::add; };
const _: fn() = || { use basic_sync::verify::Reason as T; |(T::Merged | T::Sound | T::Majority | T::Hash | T::Forgotten): &T| (); };
const _: fn() = || { use basic_sync::verify::Request as T; |(T::Digests { from:_, bounds:_, to_end:_ } | T::Items { from:_, to:_ } | T::Documents { keys:_ } |
    T::Check { from:_ } | T::Mend { work:_ }): &T| (); };
const _: fn() = || { use basic_sync::verify::indexes::Checked as T; |T { rows:_, faults:_, next:_ }: &T| (); };
const _: fn() = || { use basic_sync::verify::indexes::Place as T; |T { stage:_, row:_ }: &T| (); };
const _: fn() = || { use basic_sync::verify::indexes::Stage as T; |(T::Entries | T::Dots | T::Feed): &T| (); };
const _: fn() = || { use basic_sync::verify::survey::Stretch as T; |T { digest:_, next:_ }: &T| (); };
const _: fn() = || { use basic_writer::Clearance as T; T::SILENCE_MIN; T::new; T::has_heard; T::is_granted; };
const _: fn() = || { use basic_writer::Confirmation as T; |(T::Checked | T::NotRequired | T::ByOneOf(_) | _): &T| (); };
const _: fn() = || { use basic_writer::Goal as T; |(T::Wait | T::Follow(_) | T::Lead | _): &T| (); };
const _: fn() = || { use basic_writer::Health as T; |(T::Down | T::Alone | T::Ready | _): &T| (); };
const _: fn() = || { use basic_writer::Lease as T; T::DURATION; T::new; T::unsure_until; T::idle_until; T::wanted; T::acquire; T::renew; T::renewed; T::is_held;
    T::is_valid; T::release; T::has_stopped; };
const _: fn() = || { use basic_writer::Members as T; |T { expected:_, removed:_, .. }: &T| (); };
const _: fn() = || { use basic_writer::Node as T; |T { name:_, id:_, .. }: &T| (); };
const _: fn() = || { use basic_writer::Phase as T; |(T::Fencing { former:_ } | T::Open | T::Draining { successor:_ } | T::Retired | _): &T| (); };
const _: fn() = || { use basic_writer::Quorum as T; |T { node:_, record:_, voters:_, connected:_, witnesses:_, removed:_, failure:_, stall:_, is_paused:_, .. }:
    &T| (); T::id; T::has_majority; T::record_in_use; T::leads; };
const _: fn() = || { use basic_writer::Record as T; |T { version:_, writer:_, standbys:_, phase:_, .. }: &T| (); T::retired; T::last_writer; T::holders;
    T::successor; T::has_placed; };
const _: fn() = || { use basic_writer::Register as T; T::open; T::set_members; T::propose; T::leave; T::receive; T::disconnect; T::tick; T::quorum; };
const _: fn() = || { use basic_writer::Threads as T; T::new; T::next_runtime; };
const _: fn() = || { use basic_writer::Version as T; |T { term:_, .. }: &T| (); T::same_term; T::same_group; };
const _: fn() = || { use basic_writer::Voter as T; T::new; T::quorum; T::age; T::set_members; T::set_paused; T::propose; T::watch_disks; T::stops_with_all;
    T::leave; T::serve; };
}
