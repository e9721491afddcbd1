//! The sections of [`Config`](crate::Config) that have no file of their own.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use basic_balancer::{Access, HashKey, Repeat};
use basic_sync::model::document::Merge;
use bytesize::ByteSize;
use ipnet::IpNet;

use basic_peer::CertificateFiles;

use basic_balancer::probe::ProbeOptions;

use super::address::{AppUrl, HealthPath, HostPort};
use super::hook::{CommandLine, EventKinds, HooksOn, WebhookUrl};
use super::log_filter::LogFilter;
use super::name::{ClusterName, NodeName};
use super::probe::{ProbeHeader, ProbeHost, ProbeMode, StatusRange};
use super::route::RouteResponse;
use super::value::Choice;
use crate::client_certificate::ClientCertificate;

/// The node's identity.
#[derive(Debug, Clone, PartialEq)]
pub struct NodeConfig {
    /// The cluster it belongs to; agents of differently named clusters refuse each other.
    pub cluster: ClusterName,
    /// Its name in the cluster; without one, the name kept in the data directory, random at the first start.
    pub id: Option<NodeName>,
    /// Where identity, keys and data are kept. A relative path is relative to the working directory.
    pub data_dir: PathBuf,
    /// Operator-defined labels; at most 16.
    pub labels: BTreeMap<String, String>,
}

/// The label that `[node] witness` sets, by which other nodes know a witness.
pub const WITNESS_LABEL: &str = "basic-agent.witness";

/// The label of an agent that follows another site's continuous backup, and has no app and no database yet.
pub const STANDBY_SITE_LABEL: &str = "basic-agent.standby-site";
/// The label of an agent whose cluster a recovery has replaced. It keeps its data, and runs no app and no database.
pub const REPLACED_LABEL: &str = "basic-agent.replaced";
/// The label of a node that has a cluster's data, and must not act in its name.
pub const REHEARSAL_LABEL: &str = "basic-agent.rehearsal";

impl NodeConfig {
    /// Whether the node has [`STANDBY_SITE_LABEL`].
    pub fn is_standby_site(&self) -> bool {
        self.labels.contains_key(STANDBY_SITE_LABEL)
    }

    /// Whether the node has [`REPLACED_LABEL`].
    pub fn is_replaced(&self) -> bool {
        self.labels.contains_key(REPLACED_LABEL)
    }

    /// Whether the agent runs alone and serves nothing, as a standby site or because it was replaced.
    pub fn is_dormant(&self) -> bool {
        self.is_standby_site() || self.is_replaced()
    }

    /// Whether the node has [`REHEARSAL_LABEL`].
    pub fn is_rehearsal(&self) -> bool {
        self.labels.contains_key(REHEARSAL_LABEL)
    }

    /// Whether the node only votes, without an app or a database.
    pub fn is_witness(&self) -> bool {
        self.labels.contains_key(WITNESS_LABEL)
    }
}

/// The peer port, its credentials and the seeds.
#[derive(Debug, Clone, PartialEq)]
pub struct PeerConfig {
    /// UDP and TCP address of the peer port.
    pub listen: SocketAddr,
    /// The address announced to other agents; see [`PeerConfig::advertised`].
    pub advertise: Option<SocketAddr>,
    /// Agents to contact at startup, by address or name. Names are re-resolved periodically.
    pub seeds: Vec<HostPort>,
    /// File with the secret that all agents of the cluster share; see [`super::PeerSecretSource`].
    pub secret_file: Option<PathBuf>,
    /// File with this node's certificate; see [`PeerConfig::certificate_files`].
    pub tls_cert: Option<PathBuf>,
    /// File with its private key.
    pub tls_key: Option<PathBuf>,
    /// File with the authorities of all agents' certificates.
    pub tls_ca: Option<PathBuf>,
    /// Whether the operator has explicitly allowed insecure settings that are rejected by default.
    pub insecure: bool,
}

impl PeerConfig {
    /// The operator's certificate files, if configured. `check.rs` ensures that all three or none
    /// are set.
    pub fn certificate_files(&self) -> Option<CertificateFiles> {
        Some(CertificateFiles {
            certificate: self.tls_cert.clone()?,
            key: self.tls_key.clone()?,
            authorities: self.tls_ca.clone()?,
        })
    }

    /// The address announced to other agents: the configured one, or else `bound`, the peer port's
    /// bound address. It is never the wildcard, because a wildcard `listen` requires `advertise`.
    pub fn advertised(&self, bound: SocketAddr) -> SocketAddr {
        self.advertise.unwrap_or(bound)
    }
}

/// Gossip and failure detection.
#[derive(Debug, Clone, PartialEq)]
pub struct GossipConfig {
    /// Time between two rounds.
    pub interval: Duration,
    /// Suspicion at which a silent agent counts as dead (Hayashibara et al., "The φ accrual failure detector", 2004):
    /// 8 means that one such verdict in 10^8 is expected to be wrong.
    pub phi: f64,
}

/// The local app.
#[derive(Debug, Clone, PartialEq)]
pub struct AppConfig {
    /// Where the agent reaches it.
    pub url: AppUrl,
    /// PEM file with the certificates to trust for an app that uses TLS.
    pub tls_ca: Option<PathBuf>,
    /// The app speaks only HTTP/2.
    pub http2: bool,
    /// The health check path. By default any 2xx status is healthy.
    pub health: HealthPath,
    /// Share of the requests relative to other nodes; 0 takes none.
    pub weight: u16,
    /// The address at which other nodes reach the app directly. Without it, they use the URL's
    /// address if that refers to this host for them too, and otherwise go through this agent.
    pub advertise: Option<HostPort>,
    /// How the server is probed: http requests the health path, tcp only connects.
    pub probe: ProbeMode,
    /// Host header of HTTP probes; by default the host of the url.
    pub probe_host: Option<ProbeHost>,
    /// Extra headers of HTTP probes, each written as Name: value.
    pub probe_headers: Vec<ProbeHeader>,
    /// Statuses, or ranges of them, that count as healthy.
    pub probe_statuses: Vec<StatusRange>,
    /// Time between two probes.
    pub probe_interval: Duration,
    /// The timeout of a probe.
    pub probe_timeout: Duration,
    /// Consecutive successful probes that mark the app healthy.
    pub probes_up: u16,
    /// Consecutive failed probes that mark it unhealthy.
    pub probes_down: u16,
}

/// The agent's HTTP API and dashboard.
#[derive(Debug, Clone, PartialEq)]
pub struct ApiConfig {
    /// TCP address.
    pub listen: SocketAddr,
    /// Maximum concurrent watches.
    pub watches_max: u16,
}

/// The agent's proxy for clients.
#[derive(Debug, Clone, PartialEq)]
pub struct ProxyConfig {
    /// TCP address.
    pub listen: SocketAddr,
    /// How the node for a request is chosen.
    pub strategy: Strategy,
    /// Which nodes are preferred.
    pub prefer: Preference,
    /// PEM file with the certificate for clients that speak TLS.
    pub tls_cert: Option<PathBuf>,
    /// PEM file with its private key.
    pub tls_key: Option<PathBuf>,
    /// The request attribute that ip-hash hashes.
    pub hash: HashKey,
    /// Networks of proxies in front of this one.
    pub trusted: Vec<IpNet>,
    /// Where a member's server may be besides that member's own host.
    pub app_networks: Vec<IpNet>,
    /// Session affinity.
    pub affinity: Affinity,
    /// Maximum concurrent requests in total.
    pub requests_max: u16,
    /// Maximum concurrent requests per app; 0 means no limit.
    pub app_requests_max: u16,
    /// How long a request is queued while every app is at its limit; zero disables queueing.
    pub queue_timeout: Duration,
    /// Maximum number of queued requests.
    pub queue_max: u16,
    /// Maximum open connections per client; 0 means no limit.
    pub client_connections_max: u16,
    /// Maximum requests per client connection; 0 means no limit.
    pub connection_requests_max: u16,
    /// Worker threads; 0 stands for one per core.
    pub workers: u16,
    /// Time to connect to an app before another one is tried.
    pub connect_timeout: Duration,
    /// Time from the end of the request to the head of the response.
    pub response_timeout: Duration,
    /// The idle timeout of a body.
    pub body_timeout: Duration,
    /// How long a connection to an app may have been idle and still carry a request that cannot be repeated.
    pub app_idle_timeout: Duration,
    /// How long a stopping agent waits for requests; by default the longest response timeout.
    pub shutdown_timeout: Option<Duration>,
    /// How much of a request body is kept so that the request can be sent again; 0 keeps none.
    pub retry_body_max: ByteSize,
    /// A file with one line for each request.
    pub access_log: Option<PathBuf>,
    /// How such a line is written.
    pub access_log_format: AccessLogFormat,
    /// The fraction of requests that are logged. Failed requests are always logged.
    pub access_log_sample: f64,
}

/// How a line of the access log is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
pub enum AccessLogFormat {
    /// A JSON object.
    Json,
    /// As Apache and nginx write it.
    Combined,
}

impl Choice for AccessLogFormat {
    const EXPECTED: &'static str = "\"json\" or \"combined\"";
    const CHOICES: &'static [(&'static str, Self)] =
        &[("json", Self::Json), ("combined", Self::Combined)];
}

/// How the node for a request is chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
pub enum Strategy {
    /// Weighted round-robin.
    RoundRobin,
    /// The node with the fewest requests relative to its weight.
    LeastConnections,
    /// The less busy of two drawn at random.
    TwoChoices,
    /// The same node for the same client.
    IpHash,
    /// The faster of two drawn at random.
    Latency,
}

impl Choice for Strategy {
    const EXPECTED: &'static str = "a strategy such as \"round-robin\"";
    const CHOICES: &'static [(&'static str, Self)] = &[
        ("round-robin", Self::RoundRobin),
        ("least-connections", Self::LeastConnections),
        ("two-choices", Self::TwoChoices),
        ("ip-hash", Self::IpHash),
        ("latency", Self::Latency),
    ];

    fn canonical(text: &str) -> Option<&'static str> {
        text.parse().ok().map(basic_balancer::Strategy::name)
    }
}

impl ProxyConfig {
    /// The certificate for clients that speak TLS, if there is one.
    pub fn certificate(&self) -> Option<ClientCertificate> {
        Some(ClientCertificate {
            certificate: self.tls_cert.clone()?,
            key: self.tls_key.clone()?,
        })
    }
}

/// How a client is kept on the same node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
pub enum Affinity {
    /// No affinity beyond what the strategy gives.
    None,
    /// A cookie set by the proxy.
    Cookie,
}

impl Choice for Affinity {
    const EXPECTED: &'static str = "\"none\" or \"cookie\"";
    const CHOICES: &'static [(&'static str, Self)] =
        &[("none", Self::None), ("cookie", Self::Cookie)];
}

/// Which nodes are preferred while they are not overloaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
pub enum Preference {
    /// No preference.
    None,
    /// The local app.
    Local,
    /// The nodes with the same label `zone`.
    Zone,
}

impl Choice for Preference {
    const EXPECTED: &'static str = "\"none\", \"local\" or \"zone\"";
    const CHOICES: &'static [(&'static str, Self)] = &[
        ("none", Self::None),
        ("local", Self::Local),
        ("zone", Self::Zone),
    ];
}

/// Document replication.
#[derive(Debug, Clone, PartialEq)]
pub struct ReplicationConfig {
    /// The anti-entropy interval. Each round with a peer fetches what pushes missed.
    pub pull_interval: Duration,
    /// Memory for changes on their way to peers. A peer further behind is served from disk.
    pub push_buffer: ByteSize,
    /// The minimum time that a tombstone is kept.
    pub tombstone_age: Duration,
    /// How long a node may be offline, while a majority is present, before the others stop keeping
    /// tombstones for it. Greater than `tombstone_age`.
    pub absent_max: Duration,
    /// The interval between background verifications of all replicas; zero disables them.
    pub verify_interval: Duration,
}

/// How the agent runs sync tasks (`POST /v1/sync/tasks`).
#[derive(Debug, Clone, PartialEq)]
pub struct SyncConfig {
    /// The number of tasks that run concurrently.
    pub workers: u16,
    /// The queue's capacity. Tasks with a higher priority may exceed it.
    pub queue_max: u16,
    /// The number of retries before a task fails.
    pub retries: u16,
    /// The backoff before the first retry; it doubles each time.
    pub retry_interval: Duration,
    /// How long one attempt waits for its targets.
    pub task_timeout: Duration,
}

/// Event hooks.
#[derive(Debug, Clone, PartialEq)]
pub struct EventsConfig {
    /// The command run for each event; empty for none.
    pub command: CommandLine,
    /// The URL that each event is posted to.
    pub webhook: Option<WebhookUrl>,
    /// The event kinds to deliver.
    pub on: EventKinds,
    /// Which nodes deliver.
    pub hooks_on: HooksOn,
}

/// The agent's logging.
#[derive(Debug, Clone, PartialEq)]
pub struct LogConfig {
    /// The log level or filter.
    pub level: LogFilter,
    /// The output format.
    pub format: LogFormat,
}

/// How log lines are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

impl Choice for LogFormat {
    const EXPECTED: &'static str = "\"text\" or \"json\"";
    const CHOICES: &'static [(&'static str, Self)] = &[("text", Self::Text), ("json", Self::Json)];
}

/// The proxy settings for one path. Unset fields fall back to the global ones.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteSettings {
    /// How the node for a request is chosen.
    pub strategy: Option<Strategy>,
    /// The request attribute that ip-hash hashes.
    pub hash: Option<HashKey>,
    /// The timeout for the response head.
    pub response_timeout: Option<Duration>,
    /// Which requests may be sent again after a failure.
    pub repeat: Repeat,
    /// Whether the requests are reads or writes. By default the method decides.
    pub access: Option<Access>,
    /// Whether a repeatable request in flight is sent elsewhere once its app fails probes or is ejected. Off by
    /// default, because a busy app looks the same as a frozen one.
    pub retry_stalled: bool,
    /// The document with which the proxy responds itself, without asking an app.
    pub respond: Option<RouteResponse>,
}

/// The policy of a collection of documents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CollectionSettings {
    /// How concurrent writes to one document are merged.
    pub merge: Merge,
    /// The maximum document size.
    pub document_max: ByteSize,
    /// The default TTL of a put. Without it, a document lives until it is deleted.
    pub ttl: Option<Duration>,
    /// The number of older versions of a document that each node keeps, of those that it applied.
    pub history: u16,
    /// How long older versions are kept. Without it, they stay until newer ones displace them.
    pub history_age: Option<Duration>,
}

impl AppConfig {
    /// How the app is probed.
    pub fn probe_options(&self) -> ProbeOptions {
        let headers = self.probe_headers.iter();
        let mut options = ProbeOptions {
            connect_only: self.probe == ProbeMode::Tcp,
            statuses: self
                .probe_statuses
                .iter()
                .map(|range| range.0..=range.1)
                .collect(),
            headers: headers
                .filter_map(|header| Some((header.0.parse().ok()?, header.1.clone())))
                .collect(),
        };
        if let Some(host) = self
            .probe_host
            .as_ref()
            .and_then(|host| host.0.parse().ok())
        {
            options.headers.insert(http::header::HOST, host);
        }
        options
    }
}
