//! The schema: every key with its kind, default, limits, flag and meaning, in the order in which it is shown.
//!
//! A key is declared here and read in `load.rs`, nowhere else. The file parser, the names of environment variables,
//! the flags of `run`, `config show` and `config default` are all derived from [`KEYS`], and from its
//! families ([`FAMILIES`]) for tables whose names the user chooses.

mod collection;
pub(super) mod database;
mod route;

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use basic_balancer::HashKey;
use bytesize::ByteSize;
use ipnet::IpNet;

use crate::address::{AppUrl, HealthPath, HostPort, Seed};
use crate::family::FAMILIES;
use crate::hook::{CommandLine, EventKinds, HooksOn, WebhookUrl};
use crate::log_filter::LogFilter;
use crate::name::{ClusterName, NodeName};
use crate::probe::{ProbeHeader, ProbeHost, ProbeMode, StatusRange};
use crate::settings::{AccessLogFormat, Affinity, LogFormat, Preference, Strategy};
use crate::value::{Raw, Setting, ValueError};

pub(super) use collection::{
    COLLECTION_DOCUMENT_MAX, COLLECTION_HISTORY, COLLECTION_HISTORY_AGE, COLLECTION_MERGE,
    COLLECTION_TTL, COLLECTIONS,
};
pub(super) use route::{
    ROUTE_ACCESS, ROUTE_HASH, ROUTE_REPEAT, ROUTE_RESPONSE_TIMEOUT, ROUTE_RETRY_STALLED,
    ROUTE_STRATEGY, ROUTES,
};

/// One key whose values are of type `T`.
pub(super) struct Key<T: 'static> {
    id: KeyId,
    initial: Initial,
    limits: Option<(T, T)>,
    flag: Option<&'static str>,
    doc: &'static str,
}

/// Table and name of a key. Displayed as in messages: `[peer] listen`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId {
    /// The table, such as `peer`.
    pub table: &'static str,
    /// The name within the table, such as `listen`.
    pub name: &'static str,
}

/// What a key is when nobody sets it.
#[derive(Debug, Clone, Copy)]
pub enum Initial {
    /// This value, written as an environment variable would hold it.
    Default(&'static str),
    /// No value; the example shows what one looks like.
    Unset {
        /// A value to show in the default file.
        example: &'static str,
    },
}

/// How the flag of a key is written on the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlagShape {
    /// `--flag VALUE`, once.
    One,
    /// `--flag VALUE`, any number of times.
    Many,
    /// `--flag`, or `--flag=false` to take back what an earlier source set.
    Switch,
}

/// A key seen without its type.
pub trait AnyKey: Sync {
    /// Table and name.
    fn id(&self) -> KeyId;
    /// Value while nobody sets one.
    fn initial(&self) -> Initial;
    /// The flag of `run` that sets it, with its dashes, if it has one of its own.
    fn flag(&self) -> Option<&'static str>;
    /// How that flag is written.
    fn flag_shape(&self) -> FlagShape;
    /// Its meaning, one sentence.
    fn doc(&self) -> &'static str;
    /// Smallest and largest value, where there are such.
    fn limits(&self) -> Option<(String, String)>;
    /// The value as TOML, if it is a good one.
    fn check(&self, raw: &Raw) -> Result<toml_edit::Value, ValueError>;
}

/// Every key but those of the families.
pub static KEYS: &[&dyn AnyKey] = &[
    &NODE_CLUSTER,
    &NODE_ID,
    &NODE_DATA_DIR,
    &NODE_LABELS,
    &PEER_LISTEN,
    &PEER_ADVERTISE,
    &PEER_SEEDS,
    &PEER_SECRET_FILE,
    &PEER_TLS_CERT,
    &PEER_TLS_KEY,
    &PEER_TLS_CA,
    &PEER_INSECURE,
    &GOSSIP_INTERVAL,
    &GOSSIP_PHI,
    &APP_URL,
    &APP_TLS_CA,
    &APP_HTTP2,
    &APP_HEALTH,
    &APP_WEIGHT,
    &APP_ADVERTISE,
    &APP_PROBE,
    &APP_PROBE_HOST,
    &APP_PROBE_HEADERS,
    &APP_PROBE_STATUSES,
    &APP_PROBE_INTERVAL,
    &APP_PROBE_TIMEOUT,
    &APP_PROBES_UP,
    &APP_PROBES_DOWN,
    &database::URL,
    &database::INSTALL_URL,
    &database::PASSWORD_FILE,
    &database::TOPOLOGY,
    &database::EXCLUDE,
    &database::WRITES,
    &database::APPLY_WAIT,
    &database::REQUIRE_MAJORITY,
    &database::ID_STRIDE,
    &API_LISTEN,
    &API_WATCHES_MAX,
    &PROXY_LISTEN,
    &PROXY_STRATEGY,
    &PROXY_PREFER,
    &PROXY_TLS_CERT,
    &PROXY_TLS_KEY,
    &PROXY_HASH,
    &PROXY_TRUSTED,
    &PROXY_APP_NETWORKS,
    &PROXY_AFFINITY,
    &PROXY_REQUESTS_MAX,
    &PROXY_APP_REQUESTS_MAX,
    &PROXY_QUEUE_TIMEOUT,
    &PROXY_QUEUE_MAX,
    &PROXY_CLIENT_CONNECTIONS_MAX,
    &PROXY_CONNECTION_REQUESTS_MAX,
    &PROXY_WORKERS,
    &PROXY_CONNECT_TIMEOUT,
    &PROXY_RESPONSE_TIMEOUT,
    &PROXY_BODY_TIMEOUT,
    &PROXY_APP_IDLE_TIMEOUT,
    &PROXY_SHUTDOWN_TIMEOUT,
    &PROXY_RETRY_BODY_MAX,
    &PROXY_ACCESS_LOG,
    &PROXY_ACCESS_LOG_FORMAT,
    &PROXY_ACCESS_LOG_SAMPLE,
    &REPLICATION_PULL_INTERVAL,
    &REPLICATION_PUSH_BUFFER,
    &REPLICATION_TOMBSTONE_AGE,
    &REPLICATION_ABSENT_MAX,
    &REPLICATION_VERIFY_INTERVAL,
    &SYNC_WORKERS,
    &SYNC_QUEUE_MAX,
    &SYNC_RETRIES,
    &SYNC_RETRY_INTERVAL,
    &SYNC_TASK_TIMEOUT,
    &EVENTS_COMMAND,
    &EVENTS_WEBHOOK,
    &EVENTS_ON,
    &EVENTS_HOOKS_ON,
    &LOG_LEVEL,
    &LOG_FORMAT,
];

pub(super) static NODE_CLUSTER: Key<ClusterName> = Key::new(
    KeyId {
        table: "node",
        name: "cluster",
    },
    Initial::Default("jobfirst-cluster-1"),
    "Name of the cluster; agents of differently named clusters refuse each other.",
)
.with_flag("--cluster");

pub(super) static NODE_ID: Key<NodeName> = Key::new(
    KeyId { table: "node", name: "id" },
    Initial::Unset { example: "n1" },
    "Name of this node in the cluster. If unset, a random name is generated on first start and stored.",
)
.with_flag("--id");

pub(super) static NODE_DATA_DIR: Key<PathBuf> = Key::new(
    KeyId {
        table: "node",
        name: "data_dir",
    },
    Initial::Default("./basic-agent-data"),
    "Directory of identity, keys and data; relative to the working directory.",
)
.with_flag("--data-dir");

pub(super) static NODE_LABELS: Key<BTreeMap<String, String>> = Key::new(
    KeyId {
        table: "node",
        name: "labels",
    },
    Initial::Default(""),
    "Labels that other nodes see, at most 16; { zone = \"a\" } in a file, zone=a elsewhere.",
)
.with_flag("--label");

pub(super) static PEER_LISTEN: Key<SocketAddr> = Key::new(
    KeyId {
        table: "peer",
        name: "listen",
    },
    Initial::Default("127.0.0.1:9400"),
    "UDP and TCP address for other agents; the only port that other hosts need.",
)
.with_flag("--peer-listen");

pub(super) static PEER_ADVERTISE: Key<SocketAddr> = Key::new(
    KeyId {
        table: "peer",
        name: "advertise",
    },
    Initial::Unset {
        example: "10.0.0.1:9400",
    },
    "Address advertised to other agents; defaults to the listen address.",
)
.with_flag("--advertise");

pub(super) static PEER_SEEDS: Key<Vec<Seed>> = Key::new(
    KeyId { table: "peer", name: "seeds" },
    Initial::Default(""),
    "Peer addresses (host:port) of other agents; any one is enough to discover the cluster. Names are re-resolved periodically.",
)
.with_flag("--seed");

pub(super) static PEER_SECRET_FILE: Key<PathBuf> = Key::new(
    KeyId { table: "peer", name: "secret_file" },
    Initial::Unset { example: "/etc/basic-agent/peer.secret" },
    "File with the cluster's shared secret, at least 32 characters. Overrides peer.secret in the data directory, and is overridden by BASIC_AGENT_PEER_SECRET.",
)
.with_flag("--secret-file");

pub(super) static PEER_TLS_CERT: Key<PathBuf> = Key::new(
    KeyId {
        table: "peer",
        name: "tls_cert",
    },
    Initial::Unset {
        example: "/etc/basic-agent/n1.pem",
    },
    "PEM file with this node's certificate, instead of one derived from the secret. It must identify the node by the URI basic-agent://CLUSTER/NODE, or by its id as the first DNS name. Reloaded without a restart.",
);

pub(super) static PEER_TLS_KEY: Key<PathBuf> = Key::new(
    KeyId {
        table: "peer",
        name: "tls_key",
    },
    Initial::Unset {
        example: "/etc/basic-agent/n1.key",
    },
    "PEM file with the private key of that certificate.",
);

pub(super) static PEER_TLS_CA: Key<PathBuf> = Key::new(
    KeyId {
        table: "peer",
        name: "tls_ca",
    },
    Initial::Unset {
        example: "/etc/basic-agent/ca.pem",
    },
    "PEM file with the certificate authorities used to verify all agents.",
);

pub(super) static PEER_INSECURE: Key<bool> = Key::new(
    KeyId {
        table: "peer",
        name: "insecure",
    },
    Initial::Default("false"),
    "Allow non-loopback addresses without a shared secret, and a non-loopback API without a token.",
)
.with_flag("--insecure");

pub(super) static GOSSIP_INTERVAL: Key<Duration> = Key::new(
    KeyId {
        table: "gossip",
        name: "interval",
    },
    Initial::Default("200ms"),
    "Interval between gossip rounds; must be the same on every node.",
)
.within(Duration::from_millis(50), Duration::from_secs(1));

pub(super) static GOSSIP_PHI: Key<f64> = Key::new(
    KeyId {
        table: "gossip",
        name: "phi",
    },
    Initial::Default("8.0"),
    "Phi threshold of the failure detector; a higher value detects failures later, with fewer false positives.",
)
.within(1.0, 32.0);

pub(super) static APP_URL: Key<AppUrl> = Key::new(
    KeyId {
        table: "app",
        name: "url",
    },
    Initial::Default("http://127.0.0.1:8080"),
    "URL of the local app; https://host:port for TLS, unix:/path for a Unix socket.",
)
.with_flag("--app-url");

pub(super) static APP_TLS_CA: Key<PathBuf> = Key::new(
    KeyId {
        table: "app",
        name: "tls_ca",
    },
    Initial::Unset {
        example: "/etc/app/ca.pem",
    },
    "PEM file with the certificates used to verify an https app. If unset, any certificate is accepted on this host, and the system roots are used for other hosts.",
);

pub(super) static APP_HTTP2: Key<bool> = Key::new(
    KeyId {
        table: "app",
        name: "http2",
    },
    Initial::Default("false"),
    "Use only HTTP/2 with the app, by prior knowledge or ALPN. gRPC calls always use HTTP/2.",
);

pub(super) static APP_HEALTH: Key<HealthPath> = Key::new(
    KeyId {
        table: "app",
        name: "health",
    },
    Initial::Default("/health"),
    "Health check path; /grpc.health.v1.Health/Check uses gRPC.",
)
.with_flag("--app-health");

pub(super) static APP_WEIGHT: Key<u16> = Key::new(
    KeyId {
        table: "app",
        name: "weight",
    },
    Initial::Default("100"),
    "Share of the requests relative to other nodes; 0 receives none.",
)
.within(0, u16::MAX)
.with_flag("--weight");

pub(super) static APP_ADVERTISE: Key<HostPort> = Key::new(
    KeyId {
        table: "app",
        name: "advertise",
    },
    Initial::Unset {
        example: "10.0.0.1:8080",
    },
    "host:port at which other nodes connect directly to the app. Defaults to that of the url; if the url is local to this host, requests go through this agent.",
)
.with_flag("--app-advertise");

pub(super) static APP_PROBE: Key<ProbeMode> = Key::new(
    KeyId {
        table: "app",
        name: "probe",
    },
    Initial::Default("http"),
    "How the server is probed: http requests the health path, tcp only connects.",
);

pub(super) static APP_PROBE_HOST: Key<ProbeHost> = Key::new(
    KeyId {
        table: "app",
        name: "probe_host",
    },
    Initial::Unset {
        example: "example.org",
    },
    "Host header of HTTP probes; by default the host of the url.",
);

pub(super) static APP_PROBE_HEADERS: Key<Vec<ProbeHeader>> = Key::new(
    KeyId {
        table: "app",
        name: "probe_headers",
    },
    Initial::Default(""),
    "Extra headers of HTTP probes, each written as Name: value.",
);

pub(super) static APP_PROBE_STATUSES: Key<Vec<StatusRange>> = Key::new(
    KeyId {
        table: "app",
        name: "probe_statuses",
    },
    Initial::Default("200-399"),
    "Statuses, or ranges of them, that count as healthy.",
);

pub(super) static APP_PROBE_INTERVAL: Key<Duration> = Key::new(
    KeyId {
        table: "app",
        name: "probe_interval",
    },
    Initial::Default("1s"),
    "Interval between health probes.",
)
.within(Duration::from_millis(50), Duration::from_secs(60));

pub(super) static APP_PROBE_TIMEOUT: Key<Duration> = Key::new(
    KeyId {
        table: "app",
        name: "probe_timeout",
    },
    Initial::Default("1s"),
    "Timeout of a health probe.",
)
.within(Duration::from_millis(50), Duration::from_secs(60));

pub(super) static APP_PROBES_UP: Key<u16> = Key::new(
    KeyId {
        table: "app",
        name: "probes_up",
    },
    Initial::Default("1"),
    "Consecutive successful probes before the app receives requests.",
)
.within(1, 100);

pub(super) static APP_PROBES_DOWN: Key<u16> = Key::new(
    KeyId {
        table: "app",
        name: "probes_down",
    },
    Initial::Default("2"),
    "Consecutive failed probes before the app stops receiving requests.",
)
.within(1, 100);

pub(super) static API_LISTEN: Key<SocketAddr> = Key::new(
    KeyId {
        table: "api",
        name: "listen",
    },
    Initial::Default("127.0.0.1:9401"),
    "TCP address of the HTTP API and the dashboard.",
)
.with_flag("--api-listen");

pub(super) static API_WATCHES_MAX: Key<u16> = Key::new(
    KeyId {
        table: "api",
        name: "watches_max",
    },
    Initial::Default("16384"),
    "Maximum concurrent watches. They have separate capacity, so they never block other requests.",
)
.within(1, u16::MAX);

pub(super) static PROXY_LISTEN: Key<SocketAddr> = Key::new(
    KeyId {
        table: "proxy",
        name: "listen",
    },
    Initial::Default("127.0.0.1:9402"),
    "TCP address of the proxy that clients talk to.",
)
.with_flag("--proxy-listen");

pub(super) static PROXY_STRATEGY: Key<Strategy> = Key::new(
    KeyId {
        table: "proxy",
        name: "strategy",
    },
    Initial::Default("round-robin"),
    "Load-balancing strategy: round-robin (weighted), least-connections, two-choices (the less busy of two random nodes), ip-hash (the same node for the same client) or latency (the faster of two).",
)
.with_flag("--strategy");

pub(super) static PROXY_PREFER: Key<Preference> = Key::new(
    KeyId {
        table: "proxy",
        name: "prefer",
    },
    Initial::Default("none"),
    "Nodes to prefer unless they are overloaded: none, local (this agent's app) or zone (nodes with the same zone label).",
);

pub(super) static PROXY_WORKERS: Key<u16> = Key::new(
    KeyId {
        table: "proxy",
        name: "workers",
    },
    Initial::Default("0"),
    "Worker threads of the proxy; 0 means one per core.",
)
.within(0, 1024);

pub(super) static PROXY_CONNECT_TIMEOUT: Key<Duration> = Key::new(
    KeyId {
        table: "proxy",
        name: "connect_timeout",
    },
    Initial::Default("1s"),
    "Timeout for connecting to a server, after which another is tried.",
)
.within(Duration::from_millis(10), Duration::from_secs(60));

pub(super) static PROXY_TLS_CERT: Key<PathBuf> = Key::new(
    KeyId {
        table: "proxy",
        name: "tls_cert",
    },
    Initial::Unset {
        example: "/etc/basic-agent/example.org.pem",
    },
    "PEM file with the certificate for TLS clients, served on the same address. Reloaded without a restart.",
);

pub(super) static PROXY_TLS_KEY: Key<PathBuf> = Key::new(
    KeyId {
        table: "proxy",
        name: "tls_key",
    },
    Initial::Unset {
        example: "/etc/basic-agent/example.org.key",
    },
    "PEM file with its private key.",
);

pub(super) static PROXY_HASH: Key<HashKey> = Key::new(
    KeyId {
        table: "proxy",
        name: "hash",
    },
    Initial::Default("client"),
    "Hash key for ip-hash: client (its address), path, header:NAME or cookie:NAME.",
);

pub(super) static PROXY_APP_NETWORKS: Key<Vec<IpNet>> = Key::new(
    KeyId {
        table: "proxy",
        name: "app_networks",
    },
    Initial::Default(""),
    "Networks in which a member's app is allowed, in addition to that member's own host, such as 10.0.0.0/8.",
);

pub(super) static PROXY_TRUSTED: Key<Vec<IpNet>> = Key::new(
    KeyId {
        table: "proxy",
        name: "trusted",
    },
    Initial::Default(""),
    "Networks of proxies in front of this one, such as [\"10.0.0.0/8\"], whose X-Forwarded-For, -Proto \
     and -Host headers are trusted.",
);

pub(super) static PROXY_AFFINITY: Key<Affinity> = Key::new(
    KeyId {
        table: "proxy",
        name: "affinity",
    },
    Initial::Default("none"),
    "Session affinity. With cookie, a client stays on the server that first served it while that server is healthy.",
);

pub(super) static PROXY_REQUESTS_MAX: Key<u16> = Key::new(
    KeyId {
        table: "proxy",
        name: "requests_max",
    },
    Initial::Default("16384"),
    "Maximum requests in flight; further requests are rejected with Retry-After: 1.",
)
.within(1, u16::MAX);

pub(super) static PROXY_APP_REQUESTS_MAX: Key<u16> = Key::new(
    KeyId {
        table: "proxy",
        name: "app_requests_max",
    },
    Initial::Default("0"),
    "Maximum requests in flight from this proxy to one server; 0 for no limit.",
);

pub(super) static PROXY_QUEUE_MAX: Key<u16> = Key::new(
    KeyId {
        table: "proxy",
        name: "queue_max",
    },
    Initial::Default("1024"),
    "Maximum requests queued for a server; further requests are rejected with Retry-After: 1.",
);

pub(super) static PROXY_QUEUE_TIMEOUT: Key<Duration> = Key::new(
    KeyId {
        table: "proxy",
        name: "queue_timeout",
    },
    Initial::Default("5s"),
    "How long a request is queued while every server is at app_requests_max; 0s disables queueing.",
)
.within(Duration::ZERO, Duration::from_secs(3600));

pub(super) static PROXY_CLIENT_CONNECTIONS_MAX: Key<u16> = Key::new(
    KeyId {
        table: "proxy",
        name: "client_connections_max",
    },
    Initial::Default("0"),
    "Maximum open connections per client address; further ones are closed. Trusted proxies are exempt. 0 for no limit.",
);

pub(super) static PROXY_CONNECTION_REQUESTS_MAX: Key<u16> = Key::new(
    KeyId {
        table: "proxy",
        name: "connection_requests_max",
    },
    Initial::Default("0"),
    "Maximum requests on a client connection before it is closed. 0 for no limit.",
);

pub(super) static PROXY_RESPONSE_TIMEOUT: Key<Duration> = Key::new(
    KeyId {
        table: "proxy",
        name: "response_timeout",
    },
    Initial::Default("60s"),
    "Timeout from the end of a request to its response headers.",
)
.within(Duration::from_millis(100), Duration::from_secs(3600));

pub(super) static PROXY_BODY_TIMEOUT: Key<Duration> = Key::new(
    KeyId {
        table: "proxy",
        name: "body_timeout",
    },
    Initial::Default("60s"),
    "Idle timeout for a body, in either direction. It also closes a silent event stream, and an upload of \
     known length that sends fewer than 500 bytes in this time.",
)
.within(Duration::from_secs(1), Duration::from_secs(24 * 3600));

pub(super) static PROXY_APP_IDLE_TIMEOUT: Key<Duration> = Key::new(
    KeyId {
        table: "proxy",
        name: "app_idle_timeout",
    },
    Initial::Default("1s"),
    "How long a connection to an app may have been idle and still carry a request that cannot be retried, \
     such as a POST. Keep it below the app's keep-alive timeout; 0s opens a new connection for each such \
     request.",
)
.within(Duration::ZERO, Duration::from_secs(3600));

pub(super) static PROXY_SHUTDOWN_TIMEOUT: Key<Duration> = Key::new(
    KeyId {
        table: "proxy",
        name: "shutdown_timeout",
    },
    Initial::Unset { example: "60s" },
    "How long a stopping agent waits for requests; by default the longest response timeout.",
)
.within(Duration::from_secs(1), Duration::from_secs(24 * 3600));

pub(super) static PROXY_RETRY_BODY_MAX: Key<ByteSize> = Key::new(
    KeyId {
        table: "proxy",
        name: "retry_body_max",
    },
    Initial::Default("64KiB"),
    "How much of a request body is buffered for retries; 0B disables buffering.",
)
.within(ByteSize::b(0), ByteSize::mib(16));

pub(super) static PROXY_ACCESS_LOG: Key<PathBuf> = Key::new(
    KeyId {
        table: "proxy",
        name: "access_log",
    },
    Initial::Unset {
        example: "/var/log/basic-agent/access.log",
    },
    "Access log file, one line per request. It can be rotated at any time: a new file is created automatically.",
);

pub(super) static PROXY_ACCESS_LOG_FORMAT: Key<AccessLogFormat> = Key::new(
    KeyId {
        table: "proxy",
        name: "access_log_format",
    },
    Initial::Default("json"),
    "Access log format: json (includes the upstream node, duration and request id) or combined (as in Apache and nginx).",
);

pub(super) static PROXY_ACCESS_LOG_SAMPLE: Key<f64> = Key::new(
    KeyId {
        table: "proxy",
        name: "access_log_sample",
    },
    Initial::Default("1.0"),
    "Fraction of requests that are logged; failed requests are always logged.",
)
.within(0.0, 1.0);

pub(super) static REPLICATION_PULL_INTERVAL: Key<Duration> = Key::new(
    KeyId {
        table: "replication",
        name: "pull_interval",
    },
    Initial::Default("1s"),
    "Interval between anti-entropy rounds with a peer, which recover writes that live pushes missed.",
)
.within(Duration::from_millis(100), Duration::from_secs(10));

pub(super) static REPLICATION_PUSH_BUFFER: Key<ByteSize> = Key::new(
    KeyId {
        table: "replication",
        name: "push_buffer",
    },
    Initial::Default("64MiB"),
    "Memory for changes queued for peers; a peer that lags further is served from disk.",
)
.within(ByteSize::mib(8), ByteSize::gib(4));

pub(super) static REPLICATION_TOMBSTONE_AGE: Key<Duration> = Key::new(
    KeyId {
        table: "replication",
        name: "tombstone_age",
    },
    Initial::Default("24h"),
    "Minimum time a tombstone is retained, even after every node has it; the largest value in the cluster applies.",
)
.within(Duration::from_secs(1), Duration::from_secs(31_557_600));

pub(super) static REPLICATION_ABSENT_MAX: Key<Duration> = Key::new(
    KeyId {
        table: "replication",
        name: "absent_max",
    },
    Initial::Default("7d"),
    "How long a node may be offline, while a majority is online, before it is fenced and tombstones are no longer retained for it. On its return it installs a snapshot, and its unreplicated writes are quarantined.",
)
.within(Duration::from_secs(2), Duration::from_secs(315_576_000));

pub(super) static REPLICATION_VERIFY_INTERVAL: Key<Duration> = Key::new(
    KeyId {
        table: "replication",
        name: "verify_interval",
    },
    Initial::Default("1d"),
    "Interval between automatic runs of `sync verify`, performed by the first member. 0s disables them.",
)
.within(Duration::ZERO, Duration::from_secs(31_557_600));

pub(super) static SYNC_WORKERS: Key<u16> = Key::new(
    KeyId {
        table: "sync",
        name: "workers",
    },
    Initial::Default("5"),
    "Maximum sync tasks (POST /v1/sync/tasks) that run concurrently.",
)
.within(1, 256);

pub(super) static SYNC_QUEUE_MAX: Key<u16> = Key::new(
    KeyId {
        table: "sync",
        name: "queue_max",
    },
    Initial::Default("2000"),
    "Maximum queued tasks, plus a tenth for tasks of higher priority; further tasks are rejected with 429.",
)
.within(1, 20_000);

pub(super) static SYNC_RETRIES: Key<u16> = Key::new(
    KeyId {
        table: "sync",
        name: "retries",
    },
    Initial::Default("3"),
    "Maximum retries before a task fails; 0 disables retries.",
)
.within(0, 100);

pub(super) static SYNC_RETRY_INTERVAL: Key<Duration> = Key::new(
    KeyId {
        table: "sync",
        name: "retry_interval",
    },
    Initial::Default("5s"),
    "Backoff before the first retry. It doubles with each retry up to five minutes, plus up to 50% jitter.",
)
.within(Duration::from_millis(10), Duration::from_secs(300));

pub(super) static SYNC_TASK_TIMEOUT: Key<Duration> = Key::new(
    KeyId {
        table: "sync",
        name: "task_timeout",
    },
    Initial::Default("30s"),
    "How long one attempt waits for its targets; a target that is known to be down is not waited for.",
)
.within(Duration::from_millis(100), Duration::from_secs(600));

pub(super) static EVENTS_COMMAND: Key<CommandLine> = Key::new(
    KeyId {
        table: "events",
        name: "command",
    },
    Initial::Default(""),
    "Program and arguments to run for each event, without a shell. The event's JSON is on standard input.",
);

pub(super) static EVENTS_WEBHOOK: Key<WebhookUrl> = Key::new(
    KeyId {
        table: "events",
        name: "webhook",
    },
    Initial::Unset {
        example: "http://127.0.0.1:9000/events",
    },
    "URL that the JSON of each event is posted to; http or https.",
);

pub(super) static EVENTS_ON: Key<EventKinds> = Key::new(
    KeyId {
        table: "events",
        name: "on",
    },
    Initial::Default(
        "failed,left,returned,restarted,removed,identity-conflict,gossip-restarted,operator,app-unhealthy,app-healthy",
    ),
    "Event kinds delivered to the command and webhook; `basic-agent events` shows all events.",
);

pub(super) static EVENTS_HOOKS_ON: Key<HooksOn> = Key::new(
    KeyId {
        table: "events",
        name: "hooks_on",
    },
    Initial::Default("one-node"),
    "Which agents deliver an event that all of them observe: one-node or every-node. Must be the same on every node.",
);

pub(super) static LOG_LEVEL: Key<LogFilter> = Key::new(
    KeyId { table: "log", name: "level" },
    Initial::Default("info"),
    "Log level: off, error, warn, info, debug or trace, or directives such as \"info,basic_sync=debug\".",
)
.with_flag("--log-level");

pub(super) static LOG_FORMAT: Key<LogFormat> = Key::new(
    KeyId {
        table: "log",
        name: "format",
    },
    Initial::Default("text"),
    "Log format: text or json.",
)
.with_flag("--log-format");

/// The key at `table` and `name`, if there is one.
pub(super) fn find(table: &str, name: &str) -> Option<&'static dyn AnyKey> {
    KEYS.iter()
        .copied()
        .find(|key| key.id().table == table && key.id().name == name)
}

/// The keys called `name`, wherever they are.
pub(super) fn homes(name: &str) -> impl Iterator<Item = KeyId> {
    let families = FAMILIES.into_iter().flat_map(|family| family.keys);
    let keys = KEYS.iter().chain(families);
    keys.map(|key| key.id()).filter(move |id| id.name == name)
}

/// The tables in the order in which they are shown. Those of the families come after them.
pub(super) fn tables() -> Vec<&'static str> {
    let mut tables: Vec<_> = KEYS.iter().map(|key| key.id().table).collect();
    tables.dedup();
    tables
}

/// The names of the keys of `table`.
pub(super) fn names(table: &str) -> impl Iterator<Item = &'static str> + Clone {
    KEYS.iter()
        .map(|key| key.id())
        .filter(move |id| id.table == table)
        .map(|id| id.name)
}

impl<T> Key<T> {
    const fn new(id: KeyId, initial: Initial, doc: &'static str) -> Self {
        Self {
            id,
            initial,
            limits: None,
            flag: None,
            doc,
        }
    }

    const fn with_flag(mut self, flag: &'static str) -> Self {
        self.flag = Some(flag);
        self
    }

    const fn within(mut self, min: T, max: T) -> Self
    where
        T: Copy,
    {
        self.limits = Some((min, max));
        self
    }
}

impl<T: Setting> Key<T> {
    /// Table and name.
    pub(super) fn id(&self) -> KeyId {
        self.id
    }

    /// Value while nobody sets one, written as an environment variable would hold it.
    pub(super) fn default(&self) -> Option<&'static str> {
        match self.initial {
            Initial::Default(text) => Some(text),
            Initial::Unset { .. } => None,
        }
    }

    /// Reads a value as this key's kind and holds it to this key's limits.
    pub(super) fn parse(&self, raw: &Raw) -> Result<T, ValueError> {
        let value = match raw {
            Raw::Toml(value) => T::from_toml(value)?,
            Raw::Text(text) => T::from_text(text)?,
        };
        match &self.limits {
            // Written so that a float that is not a number is out of range too.
            Some((min, max)) if !(*min <= value && value <= *max) => Err(ValueError::OutOfRange {
                value: value.to_text(),
                min: min.to_text(),
                max: max.to_text(),
            }),
            _ => Ok(value),
        }
    }
}

impl<T: Setting> AnyKey for Key<T> {
    fn id(&self) -> KeyId {
        self.id
    }

    fn initial(&self) -> Initial {
        self.initial
    }

    fn flag(&self) -> Option<&'static str> {
        self.flag
    }

    fn flag_shape(&self) -> FlagShape {
        T::FLAG_SHAPE
    }

    fn doc(&self) -> &'static str {
        self.doc
    }

    fn limits(&self) -> Option<(String, String)> {
        self.limits
            .as_ref()
            .map(|(min, max)| (min.to_text(), max.to_text()))
    }

    fn check(&self, raw: &Raw) -> Result<toml_edit::Value, ValueError> {
        self.parse(raw).map(|value| value.to_toml())
    }
}

impl KeyId {
    /// The name of the variable that sets this key, such as `BASIC_AGENT_PEER_LISTEN`.
    pub(super) fn variable(self) -> String {
        format!("BASIC_AGENT_{}_{}", self.table, self.name).to_ascii_uppercase()
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}] {}", self.table, self.name)
    }
}
