//! The settings as the rest of the agent sees them: typed, checked, complete.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use basic_balancer::{Access, HashKey, Repeat};
use basic_sync::model::document::Merge;
use bytesize::ByteSize;
use ipnet::IpNet;

use basic_agent_peer::{CertificateFiles, ClientCertificate};

use super::address::{AppUrl, HealthPath, HostPort};
use super::autopilot::{BackupConfig, LaunchConfig, ScalingConfig};
use super::database::DatabaseConfig;
use super::hook::{CommandLine, EventKinds, HooksOn, WebhookUrl};
use super::log_filter::LogFilter;
use super::name::{ClusterName, NodeName};
use super::probe::{ProbeHeader, ProbeHost, ProbeMode, StatusRange};
use super::value::Choice;

/// Every setting of one agent.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    /// Who this node is.
    pub node: NodeConfig,
    /// Where and with whom it talks to other agents.
    pub peer: PeerConfig,
    /// How it notices that another agent is gone.
    pub gossip: GossipConfig,
    /// The server beside it.
    pub app: AppConfig,
    /// How the agent launches that server.
    pub launch: LaunchConfig,
    /// That server's database.
    pub database: DatabaseConfig,
    /// Its HTTP API and page.
    pub api: ApiConfig,
    /// Who can reach that API.
    pub access: crate::AccessConfig,
    /// Its proxy for clients.
    pub proxy: ProxyConfig,
    /// How data reaches its peers.
    pub replication: ReplicationConfig,
    /// Scheduled backups.
    pub backup: BackupConfig,
    /// Scaling advice.
    pub scaling: ScalingConfig,
    /// How it carries out tasks.
    pub sync: SyncConfig,
    /// Whom it tells of events.
    pub events: EventsConfig,
    /// What it says, and how.
    pub log: LogConfig,
    /// Which log lines it stores.
    pub log_store: crate::LogStoreConfig,
    /// When it alerts, and whom.
    pub alerts: crate::AlertsConfig,
    /// Where it exports spans.
    pub traces: crate::TracesConfig,
    /// The collections of documents with a policy of their own, by name. For all others [`CollectionSettings::default`]
    /// holds.
    pub collections: BTreeMap<String, CollectionSettings>,
    /// The paths whose requests are carried by rules of their own.
    pub routes: BTreeMap<String, RouteSettings>,
    /// The shared files that are delivered to the app, by name.
    pub files: BTreeMap<String, crate::FileSettings>,
    /// The services that receive changes, by name.
    pub sinks: BTreeMap<String, crate::sink::SinkSettings>,
}

impl Config {
    /// How long a stopping agent waits for requests in flight.
    pub fn shutdown_timeout(&self) -> Duration {
        let routes = self
            .routes
            .values()
            .filter_map(|route| route.response_timeout);
        let longest = routes.fold(self.proxy.response_timeout, Duration::max);
        self.proxy.shutdown_timeout.unwrap_or(longest)
    }
}

/// Who this node is.
#[derive(Debug, Clone, PartialEq)]
pub struct NodeConfig {
    /// The cluster it belongs to; agents of differently named clusters refuse each other.
    pub cluster: ClusterName,
    /// Its name in the cluster; without one, the name kept in the data directory, random at the first start.
    pub id: Option<NodeName>,
    /// Where identity, keys and data are kept. A relative path is relative to the working directory.
    pub data_dir: PathBuf,
    /// What operators want to tell nodes apart by; at most 16.
    pub labels: BTreeMap<String, String>,
}

/// The label that `[node] witness` sets, by which other nodes know a witness.
pub const WITNESS_LABEL: &str = "basic-agent.witness";

impl NodeConfig {
    /// Whether the node only votes, without an app or a database.
    pub fn is_witness(&self) -> bool {
        self.labels.contains_key(WITNESS_LABEL)
    }
}

/// Where and with whom the agent talks to other agents.
#[derive(Debug, Clone, PartialEq)]
pub struct PeerConfig {
    /// UDP and TCP address of the peer port.
    pub listen: SocketAddr,
    /// The address that other agents are told; see [`PeerConfig::advertised`].
    pub advertise: Option<SocketAddr>,
    /// Agents to ask at the start, by address or name. Names are resolved again and again.
    pub seeds: Vec<HostPort>,
    /// File with the secret that all agents of the cluster share; see [`super::PeerSecretSource`].
    pub secret_file: Option<PathBuf>,
    /// File with this node's certificate; see [`PeerConfig::certificate_files`].
    pub tls_cert: Option<PathBuf>,
    /// File with its private key.
    pub tls_key: Option<PathBuf>,
    /// File with the authorities of all agents' certificates.
    pub tls_ca: Option<PathBuf>,
    /// Whether the operator took it upon herself to leave open what is refused by default.
    pub insecure: bool,
}

impl PeerConfig {
    /// The files of a certificate of the operator's own, if there are such; `check.rs` has seen to it that they are
    /// all three given or none.
    pub fn certificate_files(&self) -> Option<CertificateFiles> {
        Some(CertificateFiles {
            certificate: self.tls_cert.clone()?,
            key: self.tls_key.clone()?,
            authorities: self.tls_ca.clone()?,
        })
    }

    /// The address that other agents are told, where `bound` is what the peer port was bound to: the configured one,
    /// else `bound`. It is reachable, because an unspecified `listen` is refused without `advertise`.
    pub fn advertised(&self, bound: SocketAddr) -> SocketAddr {
        self.advertise.unwrap_or(bound)
    }
}

/// How the agent notices that another agent is gone.
#[derive(Debug, Clone, PartialEq)]
pub struct GossipConfig {
    /// Time between two rounds.
    pub interval: Duration,
    /// Suspicion at which a silent agent counts as dead (Hayashibara et al., "The φ accrual failure detector", 2004):
    /// 8 means that one such verdict in 10^8 is expected to be wrong.
    pub phi: f64,
}

/// The server beside the agent.
#[derive(Debug, Clone, PartialEq)]
pub struct AppConfig {
    /// Where the agent reaches it.
    pub url: AppUrl,
    /// PEM file with the certificates by which it is known, where it speaks TLS.
    pub tls_ca: Option<PathBuf>,
    /// It speaks HTTP/2 alone.
    pub http2: bool,
    /// What is asked to learn whether it is healthy: any status from 200 to 299 is.
    pub health: HealthPath,
    /// Share of the requests relative to other nodes; 0 takes none.
    pub weight: u16,
    /// Where other nodes go straight to it. Without it they go to the address of the URL if that is this node's for
    /// them too, and else through this agent.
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
    /// Time after which a probe without an answer has failed.
    pub probe_timeout: Duration,
    /// Good probes in a row that make it healthy.
    pub probes_up: u16,
    /// Failed ones in a row that make it unhealthy.
    pub probes_down: u16,
}

/// The agent's HTTP API and page.
#[derive(Debug, Clone, PartialEq)]
pub struct ApiConfig {
    /// TCP address.
    pub listen: SocketAddr,
    /// Watches at once.
    pub watches_max: u16,
}

/// The agent's proxy for clients.
#[derive(Debug, Clone, PartialEq)]
pub struct ProxyConfig {
    /// TCP address.
    pub listen: SocketAddr,
    /// How the node for a request is chosen.
    pub strategy: Strategy,
    /// Who is asked before all others.
    pub prefer: Preference,
    /// PEM file with the certificate for clients that speak TLS.
    pub tls_cert: Option<PathBuf>,
    /// PEM file with its private key.
    pub tls_key: Option<PathBuf>,
    /// What requests have in common that are hashed to the same node.
    pub hash: HashKey,
    /// Networks of proxies in front of this one.
    pub trusted: Vec<IpNet>,
    /// Where a member's server may be besides that member's own host.
    pub app_networks: Vec<IpNet>,
    /// What keeps a client at its node.
    pub affinity: Affinity,
    /// Requests under way at once, in all.
    pub requests_max: u16,
    /// The same at one app; 0 stands for no limit.
    pub app_requests_max: u16,
    /// How long a request waits while every app has so many; zero: not at all.
    pub queue_timeout: Duration,
    /// How many requests wait so at once.
    pub queue_max: u16,
    /// Open connections of one client; 0 stands for no limit.
    pub client_connections_max: u16,
    /// Requests that one connection of a client may bring; 0 stands for no limit.
    pub connection_requests_max: u16,
    /// Worker threads; 0 stands for one per core.
    pub workers: u16,
    /// Time to connect to an app before another one is tried.
    pub connect_timeout: Duration,
    /// Time from the end of the request to the head of the response.
    pub response_timeout: Duration,
    /// How long a body may stand still.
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
    /// Which share of requests is written down; those that failed always are.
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
    /// One after the other, by weight.
    RoundRobin,
    /// Who has the fewest requests for its weight.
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

/// What keeps a client at its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
pub enum Affinity {
    /// Nothing but the strategy.
    None,
    /// A cookie that its proxy gives it.
    Cookie,
}

impl Choice for Affinity {
    const EXPECTED: &'static str = "\"none\" or \"cookie\"";
    const CHOICES: &'static [(&'static str, Self)] =
        &[("none", Self::None), ("cookie", Self::Cookie)];
}

/// Who is asked before all others, for as long as they are not overloaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
pub enum Preference {
    /// Nobody.
    None,
    /// The app beside this agent.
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

/// How data reaches the agent's peers.
#[derive(Debug, Clone, PartialEq)]
pub struct ReplicationConfig {
    /// Time between two comparisons with a peer, which find what live pushing missed.
    pub pull_interval: Duration,
    /// Memory for changes on their way to peers. A peer further behind is served from disk.
    pub push_buffer: ByteSize,
    /// How long a deletion is remembered at least.
    pub tombstone_age: Duration,
    /// How long a node may be away, while most are here, before the others no longer remember deletions for it; more
    /// than `tombstone_age`.
    pub absent_max: Duration,
    /// Time between two comparisons of what all nodes hold; none if zero.
    pub verify_interval: Duration,
}

/// How the agent carries out the tasks that it is given (`POST /v1/sync/tasks`).
#[derive(Debug, Clone, PartialEq)]
pub struct SyncConfig {
    /// How many at once.
    pub workers: u16,
    /// How many may wait, but for those that overtake others.
    pub queue_max: u16,
    /// How often one is tried again before it counts as failed.
    pub retries: u16,
    /// Time before the first retry; each further one takes twice as long.
    pub retry_interval: Duration,
    /// How long one attempt waits for its targets.
    pub task_timeout: Duration,
}

/// Whom the agent tells of events.
#[derive(Debug, Clone, PartialEq)]
pub struct EventsConfig {
    /// What is run for each of them; empty for nothing.
    pub command: CommandLine,
    /// Where each of them is posted to.
    pub webhook: Option<WebhookUrl>,
    /// Of which kinds.
    pub on: EventKinds,
    /// On which nodes.
    pub hooks_on: HooksOn,
}

/// What the agent says about itself, and how.
#[derive(Debug, Clone, PartialEq)]
pub struct LogConfig {
    /// What is said.
    pub level: LogFilter,
    /// How it is written.
    pub format: LogFormat,
}

/// How log lines are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
pub enum LogFormat {
    /// A line for people.
    Text,
    /// A JSON object a line, for machines.
    Json,
}

impl Choice for LogFormat {
    const EXPECTED: &'static str = "\"text\" or \"json\"";
    const CHOICES: &'static [(&'static str, Self)] = &[("text", Self::Text), ("json", Self::Json)];
}

/// How the requests to a path are carried. What is not set is as for all others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteSettings {
    /// How the node for a request is chosen.
    pub strategy: Option<Strategy>,
    /// What requests have in common that are hashed to the same node.
    pub hash: Option<HashKey>,
    /// How long a server may take until it begins to answer.
    pub response_timeout: Option<Duration>,
    /// Which requests may be sent again after a failure.
    pub repeat: Repeat,
    /// Whether the requests are reads or writes. By default the method decides.
    pub access: Option<Access>,
    /// Whether a repeatable request in flight is sent elsewhere once its app fails probes or is ejected. Off by
    /// default, because a busy app looks the same as a frozen one.
    pub retry_stalled: bool,
}

/// The policy of a collection of documents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CollectionSettings {
    /// What becomes of two writes to one document at the same time.
    pub merge: Merge,
    /// Largest document that is taken.
    pub document_max: ByteSize,
    /// How long a document lives after a put that does not say so itself; without it, until it is deleted.
    pub ttl: Option<Duration>,
    /// Older versions of a document that each node keeps of those that it went through.
    pub history: u16,
    /// How long it keeps them; without it, until later ones take their place.
    pub history_age: Option<Duration>,
}
