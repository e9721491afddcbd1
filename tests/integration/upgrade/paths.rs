//! Every public path of the release c17a9f7. This module stops compiling if one is removed.
//!
//! Each import has its own scope, because names repeat.

#![allow(unused_imports, reason = "resolving the paths is the test")]

const _: () = { use basic_agent::agent::{run}; };
const _: () = { use basic_agent::api::{Api, Parts, serve, transfers}; };
const _: () = { use basic_agent::cli::{ArchiveError, Cli, CliError, ClientError, DocumentError, EventError, Refusal,
    SetupError}; };
const _: () = { use basic_agent::config::{AccessLogFormat, Affinity, ApiConfig, AppConfig, AppUrl, ClusterName,
    CollectionFault, CollectionSettings, CommandLine, Config, ConfigErrors, Conflict, Environment, EventKinds,
    EventsConfig, Fault, FileError, FlagValue, GossipConfig, HealthPath, Hint, HooksOn, HostPort, HttpUrl, Loaded,
    LogConfig, LogFilter, LogFormat, NodeConfig, NodeName, Origin, Origins, PeerConfig, PeerSecret, PeerSecretSource,
    Preference, Problem, ProxyConfig, ReplicationConfig, RouteSettings, SecretError, Sources, Strategy, SyncConfig,
    UrlFault, ValueError, WebhookUrl, default_file}; };
const _: () = { use basic_agent::doctor::{CHECK_MAX, Check, Report, Verdict, examine}; };
const _: () = { use basic_agent::durations::{parse_duration}; };
const _: () = { use basic_agent::error::{RunError}; };
const _: () = { use basic_agent::events::{Background, EventId, Events, Fact, Filter, HookStatus, Hooks, Journal,
    JournalStatus, Kind, ReadError, Record, Removal, StopReason, TlsError, removal}; };
const _: () = { use basic_agent::events::filter::{Filter}; };
const _: () = { use basic_agent::events::hooks::{HookStatus, Hooks, QUEUE_MAX, TlsError}; };
const _: () = { use basic_agent::events::journal::{Journal, JournalStatus, MEMORY_RECORDS, ReadError}; };
const _: () = { use basic_agent::events::kind::{Kind}; };
const _: () = { use basic_agent::events::record::{Cause, CauseCode, Decision, EventId, Evidence, Fact, Record}; };
const _: () = { use basic_agent::host::{DiskSpace, OpenFiles, Usage, bytes}; };
const _: () = { use basic_agent::keys::{Adoption, FILE_NAME, JoinToken, KeyFile, KeyFileError, KeyRing, Keys,
    OpenKeysError, OpenedKeys, RetireError, RotateError, Rotation, SealedSecret, TokenError, Way}; };
const _: () = { use basic_agent::keys::record::{Change, KeyRecords, MadeKey, RetiredKey}; };
const _: () = { use basic_agent::keys::ring::{Adoption, InstalledKey, KeyRing, Retirement}; };
const _: () = { use basic_agent::keys::rotation::{Keys, MemberKeys, Parts, RetireError, RotateError, Rotation, Way,
    millis}; };
const _: () = { use basic_agent::keys::token::{ADDRESSES_MAX, JoinToken, TokenError}; };
const _: () = { use basic_agent::operations::{Action, Actor, ActorError, AuditEntry, AuditLog, ConflictLatch, Decided,
    DecisionView, OperationError, Operations, Outcome, Removed, Strategies, StrategyChoice, StrategyError,
    StrategyOrder, StrategyText, TwoNodes, UnknownChoice}; };
const _: () = { use basic_agent::operations::apply::{Removed, apply, keep_applying, keep_giving_up, own_removal,
    removed_meanwhile}; };
const _: () = { use basic_agent::operations::conflict::{ConflictLatch, TwoNodes}; };
const _: () = { use basic_agent::operations::decision::{DecisionView, Kind, Misread, Order, RemovalOrder, WEIGHT_MAX,
    WeightOrder, directives}; };
const _: () = { use basic_agent::peer_port::{BindError, CertificateFileError, CertificateFiles, ClientCertificate,
    ConnectError, Connector, Credentials, CredentialsError, Incoming, Limits, Listener, PeerKeys, PeerName, PeerPort,
    PeerStream, Protocol, Refusal, Routes, ServeError, Statistics, StatisticsSnapshot, Transport, watch_files}; };
const _: () = { use basic_agent::peer_port::large_frames::{Driver, FRAME_BYTES_MAX, LargeFrames, Statistics}; };
const _: () = { use basic_agent::records::{Batch, Changes, RESERVED_PREFIX, RecordError, Records, System}; };
const _: () = { use basic_agent::servers::{RegisterError, Registered, Registration, RegistrationError, Registry,
    Request, Server, Servers, Verdict}; };
const _: () = { use basic_agent::servers::address::{AddressFault, CLOUD_METADATA, judge, judge_ip}; };
const _: () = { use basic_agent::servers::owner::{agents, of}; };
const _: () = { use basic_agent::servers::prober::{Pace, run}; };
const _: () = { use basic_agent::servers::registration::{HEALTH_DEFAULT, Record, Registration, WEIGHT_DEFAULT}; };
const _: () = { use basic_agent::servers::registry::{RegisterError, Registered, Registry, SERVERS_MAX}; };
const _: () = { use basic_agent::servers::request::{RegistrationError, Request}; };
const _: () = { use basic_agent::servers::server::{Server, Servers}; };
const _: () = { use basic_agent::servers::verdict::{Verdict}; };
const _: () = { use basic_agent::sessions::{ORIGINS_MAX, TokenError, decode, encode, trim}; };
const _: () = { use basic_agent::sync_tasks::{Statistics, Status, SubmitError, Submitted, SyncTasks, TargetCounts, Task,
    TaskError, TaskView}; };
const _: () = { use basic_agent::sync_tasks::board::{Board, Counts, FINISHED_MAX, Id, Job}; };
const _: () = { use basic_agent::sync_tasks::front::{Submitted, SyncTasks}; };
const _: () = { use basic_agent::sync_tasks::queue::{AGED_EVERY, Full, Queue}; };
const _: () = { use basic_agent::sync_tasks::record::{Record, Status, Target, TargetStatus, TaskView, Told, moment}; };
const _: () = { use basic_agent::sync_tasks::retry::{Delivery, Failure, Next, RetryPolicy}; };
const _: () = { use basic_agent::sync_tasks::standing::{Known, Standing, of}; };
const _: () = { use basic_agent::sync_tasks::task::{Task, TaskError, collection_of, is_id, new_id}; };
const _: () = { use basic_agent::sync_tasks::timestamp::{ZERO, is_rfc3339}; };
const _: () = { use basic_agent::tasks::{TaskEnded, Tasks}; };
const _: () = { use basic_agent::telemetry::{TelemetryError, init}; };
const _: () = { use basic_agent::wiring::{EncryptedAppError}; };
const _: () = { use basic_agent::wiring::clock::{AHEAD_MAX_MS, ClockGuard, OwnClockAhead}; };
const _: () = { use basic_agent::wiring::health::{announce, millis}; };
const _: () = { use basic_agent::wiring::namesake::{answer, ask}; };
const _: () = { use basic_agent::wiring::peers::{ReplicationConnector, large_frames, serve_replication}; };
const _: () = { use basic_agent::wiring::readiness::{caught_up, discover}; };
const _: () = { use basic_agent::wiring::relay::{Relay}; };
const _: () = { use basic_agent::wiring::routing::{feed_balancer, feed_replication}; };
const _: () = { use basic_agent::wiring::scrub::{Scrub, Scrubbed}; };
const _: () = { use basic_agent::wiring::settings::{announced_app, app, balancer, membership, metadata, pace, probe,
    proxy, replication}; };
const _: () = { use basic_agent::wiring::targets::{Targets}; };
const _: () = { use basic_sync::backup::{About, Backup, BackupError, BackupFailed, BackupKey, Frame, HEADER_BYTES, Item,
    Kind, Manifest, Opener, PASSES_MAX, Piece, Reader, Scratch, ScratchError, Sealer, Totals}; };
const _: () = { use basic_sync::codec::{DecodeError, FRAME_BYTES_MAX, HELLO_BYTES_MAX, Hello, LENGTH_BYTES, Lane,
    Oversize, PROTOCOL, VECTORS_BYTES_MAX, decode_answer, decode_hello, decode_message, decode_message_of,
    decode_request, encode_answer, encode_hello, encode_message, encode_request, frame_length, vector_bytes}; };
const _: () = { use basic_sync::model::{Change, Collection, Delta, Dot, Entry, Epoch, Frontier, HybridClock,
    InvalidName, KEY_BYTES_MAX, Key, Origin, ParseVersionError, PeerId, ReplicaId, SEQ_MAX, Seq, SeqRange, SeqSet,
    Timestamp, VALUE_BYTES_MAX, Version, VersionVector}; };
const _: () = { use basic_sync::model::document::{Action, Again, Amount, Collected, Context, Document, ELEMENTS_MAX,
    FIELD_BYTES_MAX, InvalidDocument, InvalidWrite, Kind, Merge, Merged, ParseMergeError, ParseRevisionError, Part,
    PartWrite, PlanError, Revision, Tag, Write, plan}; };
const _: () = { use basic_sync::net::{Connecting, Connector, Cursor, DiskFailure, DiskStatus, FINDINGS_MAX, Finding,
    Handle, Lacking, LinkStatus, NodeReport, Options, OriginLag, Outcome, ParseCursorError, Peer, PeerLag, Queued,
    ReadError, Remedy, Repair, Report, Seen, Snapshot, StartError, Stream, VerifyError, VerifyOptions, VerifyProgress,
    WaitError, Watch, WatchError, WriteError, start}; };
const _: () = { use basic_sync::protocol::{AckTarget, Census, Condition, Config, Counted, Counters, Decide, Have, Input,
    Mesh, Message, Now, Operation, Output, PeerStatus, Policies, Policy, Progress, PullChunk, ROSTER_MAX, Replica,
    RequestId, SnapshotChunk, Standing, Status, TakeIn, TakenIn, TreeMessage, Trust, Watched, WriteReceipt,
    WriteRefused, WriteRequest, commit, finish, mend_requests, serve, stage, write_requests}; };
const _: () = { use basic_sync::storage::{DatedAhead, Exported, FEED_LENGTH, FeedBounds, FeedEpochs, Fill, FillDone,
    Finish, JournaledStorage, MemoryStorage, OpenError, PAST_BYTES_MAX, Placing, Reader, RedbStorage, RosterLine,
    RowChange, Settlement, Storage, StoreError, Table, Unindexed, Visit, Writer, begin_feed_epoch, count_past,
    dated_ahead, entries_after, export, exported, exported_count, exported_one, exported_page, feed_epochs,
    forget_exported, read, replace, rows_after, set_dated_ahead, set_settlement, settlement, unindexed}; };
const _: () = { use basic_sync::storage::expiries::{Due, complete, due, expire, first}; };
const _: () = { use basic_sync::storage::history::{BYTES_MAX, Keep, Kept, versions}; };
const _: () = { use basic_sync::storage::listing::{Step, list_after}; };
const _: () = { use basic_sync::storage::mending::{Mend, Mended, mend_dot, mend_entry, mend_feed, replace}; };
const _: () = { use basic_sync::storage::records::{EntryRecord, FORMAT, META_CLOCK, META_DIGEST, META_EXPIRIES,
    META_FEED, META_FORMAT, META_JOURNAL, META_ORIGIN, META_PAST, decode_dots_row, decode_entry, decode_key,
    decode_origin, decode_past, decode_set, encode_dots_row, encode_entry, encode_key, encode_origin, encode_past,
    encode_prefix, encode_set}; };
const _: () = { use basic_sync::storage::state::{Digest, FeedEnds, FeedItem, Header, Merging, PAGE_BYTES, Page, Stored,
    Storing, collections, documents, dump, entry, feed_after, feed_ends, header, live_writes, set_header, set_vector,
    store, vector}; };
const _: () = { use basic_sync::verify::{Answer, Content, Difference, Fault, FaultKind, Held, Item, PartDifference,
    PartState, Plan, RangeDigest, Reason, Request}; };
const _: () = { use basic_sync::verify::compare::{Difference, PartDifference, PartState, lasting, parts}; };
const _: () = { use basic_sync::verify::content::{lasting, of_document, of_entry}; };
const _: () = { use basic_sync::verify::indexes::{Checked, FAULTS_MAX, Fault, FaultKind, Place, Stage, check, has,
    is_last, last_at, names}; };
const _: () = { use basic_sync::verify::message::{Answer, Content, Held, Item, KEYS_MAX, RANGES_MAX, RangeDigest,
    Request}; };
const _: () = { use basic_sync::verify::plan::{Plan, Reason, plan}; };
const _: () = { use basic_sync::verify::survey::{STRETCH_BYTES, STRETCH_ROWS, Stretch, documents, items, stretch, sum};
    };
const _: () = { use basic_balancer::{AccessLogConfig, AccessLogFormat, Admission, AffinityKeys, Ask, Balancer,
    BindError, BudgetConfig, Config, Connect, Connecting, Drained, EjectionConfig, EjectionReason, Endpoint, EndpointId,
    EndpointSnapshot, FailureKind, HashKey, HttpVersion, Outcome, OutlierConfig, OverloadConfig, Picked, PoolConfig,
    Preference, Proxy, ProxyConfig, Refusal, Repeat, RetryConfig, RouteConfig, Routes, RunningProxy, ServerTls, Spread,
    SpreadRule, StallConfig, StartError, Strategy, Stream, Target, Timeouts, UnknownHashKey, UnknownPreference,
    UnknownStrategy, Way}; };
const _: () = { use basic_balancer::metrics::{Answers, Counter, DURATION_BOUNDS, Durations, EndpointCounters, Gauge,
    ProxyMetrics, RefusalReason, Refusals, RouteCounters, Total}; };
const _: () = { use basic_balancer::probe::{AppHealth, AppState, Probe, ProbeConfig, ProbeHandle}; };
const _: () = { use basic_membership::{AnnouncedState, AppInfo, Cause, Claimant, ClockOffset, Cluster, ClusterName,
    Config, ContestedId, Diagnostics, Directive, Directives, Event, EventKind, EventStream, FRAME_LEN_MAX, GossipKey,
    Identity, IdentityConflict, IdentityError, Incarnation, JoinError, JoinMark, KeyId, KeyIdError, Keyring,
    KeyringError, Lagged, LargeFrameError, LargeFrameLink, LargeFrames, LeaveError, LeaveReport, Member, MemberState,
    Members, Metadata, MetadataError, NameError, NodeId, ReceivedFrame, RejectReason, Rejection, RosterEntry}; };
const _: () = { use basic_membership::clock::{ClockOffset}; };
const _: () = { use basic_membership::cluster::{Cluster}; };
const _: () = { use basic_membership::config::{Config}; };
const _: () = { use basic_membership::diagnostics::{Claimant, ContestedId, Counters, Diagnostics, IdentityConflict,
    REJECTIONS_MAX, RejectReason, Rejection, WARNINGS_MAX, WARN_INTERVAL}; };
const _: () = { use basic_membership::directive::{Directive, Directives, JoinMark}; };
const _: () = { use basic_membership::error::{IdentityError, JoinError, LeaveError, MetadataError, NameError}; };
const _: () = { use basic_membership::event::{Cause, EVENTS_BUFFERED, Event, EventKind, EventStream, Lagged}; };
const _: () = { use basic_membership::identity::{Identity, Incarnation}; };
const _: () = { use basic_membership::leave::{LeaveReport}; };
const _: () = { use basic_membership::member::{Member, MemberState, Members}; };
const _: () = { use basic_membership::metadata::{AnnouncedState, AppInfo, LABELS_LEN_MAX, LABELS_MAX,
    LABEL_NAME_LEN_MAX, LABEL_VALUE_LEN_MAX, METADATA_LEN_MAX, Metadata, REASON_LEN_MAX, REPLICA_LEN_MAX, labels_len};
    };
const _: () = { use basic_membership::name::{NAME_LEN_MAX}; };
const _: () = { use basic_membership::roster::{ENTRIES_MAX, RosterEntry}; };
const _: () = { use basic_membership::transport::{DATAGRAM_LEN_MAX, DATAGRAM_LEN_MAX_FRAGMENTED}; };
const _: () = { use basic_membership::transport::keyring::{GossipKey, KEYS_MAX, KeyId, KeyIdError, Keyring,
    KeyringError}; };
const _: () = { use basic_membership::transport::large_frames::{FRAME_LEN_MAX, LargeFrameError, LargeFrameLink,
    LargeFrames, ReceivedFrame}; };
