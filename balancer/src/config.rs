//! The crate's settings, with their meanings, defaults and interactions.
//!
//! The caller validates files and flags and converts them to these types once, before startup.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use ipnet::IpNet;

use crate::preference::Preference;
use crate::proxy::AffinityKeys;
use crate::retry::BudgetConfig;
use crate::routes::{HashKey, RouteConfig};
use crate::strategy::Strategy;
use crate::tls::ServerTls;

/// Endpoint selection and passive health settings of a [`crate::Balancer`].
#[derive(Clone, Debug)]
pub struct Config {
    /// The balancing strategy. Default round-robin; [`crate::Balancer::set_strategy`] changes it live.
    pub strategy: Strategy,
    /// The endpoints that are preferred unless they are overloaded. Default none;
    /// [`crate::Balancer::set_preference`] changes it live.
    pub prefer: Preference,
    /// When an endpoint counts as overloaded.
    pub overload: OverloadConfig,
    /// The decay time constant of the latency estimate for [`Strategy::Latency`]: a sample decays
    /// to 1/e in this time. A longer one delays the recovery of an endpoint's share, which takes
    /// about five times this after it was a hundred times slower. Default 3 s.
    pub latency_memory: Duration,
    /// Ejection after consecutive failures.
    pub ejection: EjectionConfig,
    /// Ejection for failing much more often than the other endpoints.
    pub outliers: OutlierConfig,
    /// Ejection for not responding at all.
    pub stall: StallConfig,
    /// Maximum number of requests in flight from this proxy to one endpoint. When all endpoints are
    /// at the limit, requests are queued ([`Timeouts::queue`]). Default none.
    pub in_flight_max: Option<u64>,
    /// The panic threshold. If less than this fraction of the endpoints is available, those
    /// excluded for bad responses receive requests again, so that the remaining ones are not
    /// overloaded. Endpoints that cannot be connected to, or that membership considers dead, stay
    /// excluded.
    ///
    /// Default 0.3, so one endpoint of three still serves alone: in a small cluster, triple load on
    /// one node is usually better than errors from two. 0 disables it.
    pub panic_share: f64,
    /// How long a new or recovered endpoint takes to ramp up from a tenth of its share to all of
    /// it. The ramp is relative to the longest-serving endpoint, so the endpoints of a new cluster
    /// start with equal shares. Default 10 s; 0 disables it.
    pub slow_start: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            strategy: Strategy::default(),
            prefer: Preference::default(),
            overload: OverloadConfig::default(),
            latency_memory: Duration::from_secs(3),
            ejection: EjectionConfig::default(),
            outliers: OutlierConfig::default(),
            stall: StallConfig::default(),
            in_flight_max: None,
            panic_share: 0.3,
            slow_start: Duration::from_secs(10),
        }
    }
}

/// Bounded load: an endpoint is skipped while its requests in flight exceed `factor` times its fair
/// share of this proxy's total.
///
/// [`Strategy::IpHash`] then uses the next endpoint in hash order, and [`Config::prefer`] spills
/// over to more distant endpoints. The other strategies either account for load already or must
/// ignore it.
#[derive(Clone, Debug)]
pub struct OverloadConfig {
    /// The allowed multiple of the fair share. Default 1.25; must exceed 1, or every endpoint is overloaded.
    pub factor: f64,
    /// An endpoint with fewer requests in flight is never overloaded, so that under light load a
    /// page's parallel requests stay on one endpoint. Default 16.
    pub in_flight_min: u64,
}

impl Default for OverloadConfig {
    fn default() -> Self {
        Self {
            factor: 1.25,
            in_flight_min: 16,
        }
    }
}

/// Passive ejection: consecutive failures eject an endpoint for a short, growing period.
///
/// A 500 or 503 counts as a response here, because one route's broken dependency should not eject a
/// node. [`OutlierConfig`] covers error responses.
#[derive(Clone, Debug)]
pub struct EjectionConfig {
    /// Consecutive connect failures that eject. Default 2; at least 1.
    pub connect_failures: u32,
    /// Consecutive failures of other kinds that eject: broken connections, timeouts and invalid
    /// responses. Default 5; at least 1.
    pub failures: u32,
    /// Timeouts eject only if there has been no response at all for this long. When one of the
    /// endpoint's dependencies hangs, several requests may time out in a row while others succeed.
    /// Default 5 s.
    pub silence: Duration,
    /// Length of the first ejection. It doubles for each further ejection without a success in
    /// between. Default 1 s.
    pub duration_base: Duration,
    /// Longest ejection. Default 30 s.
    pub duration_max: Duration,
    /// The timeout of the trial request that follows an ejection. Other requests avoid the endpoint
    /// until the trial has an outcome, and no outcome within this time is a failure. Default 2 s;
    /// longer than [`Timeouts::connect`].
    pub trial: Duration,
    /// The largest fraction of endpoints that may be ejected at once for bad responses. At least
    /// one always remains. Default 0.5: one of three.
    ///
    /// Connect failures eject regardless of this limit, because they are unambiguous and such an
    /// endpoint cannot serve requests. If no endpoint is left, all are tried.
    pub share_max: f64,
}

impl Default for EjectionConfig {
    fn default() -> Self {
        Self {
            connect_failures: 2,
            failures: 5,
            silence: Duration::from_secs(5),
            duration_base: Duration::from_secs(1),
            duration_max: Duration::from_secs(30),
            trial: Duration::from_secs(2),
            share_max: 0.5,
        }
    }
}

/// Outlier detection: ejects an endpoint that fails much more often than the others over the same period.
#[derive(Clone, Debug)]
pub struct OutlierConfig {
    /// The minimum sample size, for the endpoint and for all others combined. Default 30.
    pub requests_min: u64,
    /// How far its success rate must be below that of the others. Default 0.3.
    pub gap: f64,
    /// How often endpoints are evaluated while there are failures. Default 1 s.
    pub interval: Duration,
    /// How long an endpoint may take to reach `requests_min` before its sample is reset. Default 60 s.
    pub window: Duration,
}

impl Default for OutlierConfig {
    fn default() -> Self {
        Self {
            requests_min: 30,
            gap: 0.3,
            interval: Duration::from_secs(1),
            window: Duration::from_secs(60),
        }
    }
}

/// Stall detection: ejects an endpoint that accepts requests but responds to none while others do,
/// as when its process is stopped or all of its threads hang.
#[derive(Clone, Debug)]
pub struct StallConfig {
    /// The minimum number of requests without a response. This many in a row are unlikely to all be
    /// long polls. Default 8.
    pub requests_min: u64,
    /// The minimum time without a response. It must also be twice the endpoint's slowest recent
    /// response time. Default 1 s.
    pub duration_min: Duration,
}

impl Default for StallConfig {
    fn default() -> Self {
        Self {
            requests_min: 8,
            duration_min: Duration::from_secs(1),
        }
    }
}

/// The settings of a [`crate::Proxy`].
#[derive(Clone, Debug)]
pub struct ProxyConfig {
    /// The name of this proxy, unique among all that a request may pass through. It is added to
    /// `Via` to detect forwarding loops.
    pub instance: String,
    /// Worker threads. Default: one for each core.
    pub workers: Option<NonZeroUsize>,
    /// Maximum number of client connections. At the limit, new connections wait in the kernel's
    /// accept queue until one closes. Default 16,384.
    pub connections_max: usize,
    /// Maximum number of connections per client (one IPv4 address or IPv6 /64); further ones are
    /// closed immediately. `trusted` proxies are exempt. Default none, because a proxy that serves
    /// only its own host has a single client.
    pub client_connections_max: Option<usize>,
    /// Maximum number of requests on a client connection before it is closed gracefully, so that a
    /// connection-level balancer in front can redistribute long-lived clients. HTTP/2 requests
    /// already in flight still get responses. Default unlimited.
    pub connection_requests_max: Option<u64>,
    /// Maximum total number of requests in flight; more are rejected with 503 (load shedding).
    /// Default 16,384.
    pub in_flight_max: u64,
    /// Maximum number of requests queued for an endpoint with capacity; more are rejected with 503.
    /// Default 1024.
    pub queue_max: u64,
    /// The keys for session affinity cookies. Default none: clients get no cookie.
    pub affinity: Option<AffinityKeys>,
    /// TLS for clients, on the same address as plain HTTP. Default none: TLS clients are rejected.
    pub tls: Option<ServerTls>,
    /// Trusted proxies in front of this one. Their `X-Forwarded-For`, `X-Forwarded-Proto` and
    /// `X-Forwarded-Host` headers are accepted. From other clients, `Forwarded` and all
    /// `X-Forwarded-*` headers are replaced with what this proxy saw. Default none.
    pub trusted: Vec<IpNet>,
    /// The hash key for [`Strategy::IpHash`]. Default the client's address;
    /// [`crate::Routes::decide`] changes it live.
    pub hash: HashKey,
    /// Per-path overrides. Default none.
    pub routes: Vec<RouteConfig>,
    /// The timeout of each phase.
    pub timeouts: Timeouts,
    /// Retries of failed requests.
    pub retry: RetryConfig,
    /// Idle connections to endpoints.
    pub pool: PoolConfig,
    /// One line for each request. Default none.
    pub access_log: Option<AccessLogConfig>,
    /// While draining, how long an idle connection stays open for one more request, whose response
    /// carries `Connection: close`. Default 500 ms; less than the grace period.
    pub drain_idle: Duration,
}

impl ProxyConfig {
    /// The defaults, for a proxy of this name.
    pub fn new(instance: impl Into<String>) -> Self {
        Self {
            instance: instance.into(),
            workers: None,
            connections_max: 16_384,
            client_connections_max: None,
            connection_requests_max: None,
            in_flight_max: 16_384,
            queue_max: 1024,
            affinity: None,
            tls: None,
            trusted: Vec::new(),
            hash: HashKey::default(),
            routes: Vec::new(),
            timeouts: Timeouts::default(),
            retry: RetryConfig::default(),
            pool: PoolConfig::default(),
            access_log: None,
            drain_idle: Duration::from_millis(500),
        }
    }
}

/// Access log settings.
#[derive(Clone, Debug, PartialEq)]
pub struct AccessLogConfig {
    /// The file to append to. It may be rotated at any time; a new file is then created.
    pub path: PathBuf,
    /// The line format.
    pub format: AccessLogFormat,
    /// The fraction of requests to log, from 0 to 1. Failed requests are always logged.
    pub sample: f64,
}

/// The line format of the access log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AccessLogFormat {
    /// A JSON object that includes the responding node, the duration and the request id.
    #[default]
    Json,
    /// The combined log format of Apache and nginx.
    Combined,
}

/// How long each phase of a request may take.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// From the first byte of a request head to its last. Default 10 s.
    pub client_head: Duration,
    /// An idle client connection. Default 75 s.
    pub client_idle: Duration,
    /// Waiting in the queue while every endpoint has [`Config::in_flight_max`] requests. If the
    /// queue has not been empty for this long, the overload is not a burst and the timeout drops to
    /// a tenth. Zero disables queueing. Default 5 s.
    pub queue: Duration,
    /// Opening a connection to an endpoint. Default 1 s.
    pub connect: Duration,
    /// A connected endpoint whose host acknowledges nothing, because of a network partition or a
    /// dead host. This is not meant for a slow endpoint on a live host: during a long body or a
    /// tunnel, it may leave data unread until the corresponding idle timeout. Should outlast the
    /// loss of a packet and its first retransmissions. Default 4 s.
    pub unheard: Duration,
    /// From the endpoint accepting the last request byte to the end of its response head. Default 60 s.
    pub response_head: Duration,
    /// A body, in either direction, that makes no progress. Default 60 s.
    ///
    /// A request body of known length must deliver 500 bytes or end within this time. Otherwise a
    /// client that trickles bytes could occupy an endpoint indefinitely. A chunked or gRPC body may
    /// be an interactive stream, so any byte counts as progress.
    pub body_idle: Duration,
    /// An upgraded connection, such as a WebSocket, with no traffic in either direction. Default 1 h.
    pub tunnel_idle: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            client_head: Duration::from_secs(10),
            client_idle: Duration::from_secs(75),
            queue: Duration::from_secs(5),
            connect: Duration::from_secs(1),
            unheard: Duration::from_secs(4),
            response_head: Duration::from_secs(60),
            body_idle: Duration::from_secs(60),
            tunnel_idle: Duration::from_secs(3600),
        }
    }
}

/// When a failed request is retried.
#[derive(Clone, Debug)]
pub struct RetryConfig {
    /// Maximum number of attempts per request, including the first. Default 3.
    pub attempts_max: u32,
    /// How many endpoints one request may fail to connect to. Such a failure sends nothing, so it
    /// counts neither as an attempt nor against the budget. Default 16.
    pub connect_attempts_max: u32,
    /// Bytes of a repeatable request's body that are buffered for retries. A longer body is
    /// streamed, and its request is not retried once sending has begun. Default 64 KiB.
    pub body_bytes_max: usize,
    /// The fraction of traffic that may be retries.
    pub budget: BudgetConfig,
}

impl Default for RetryConfig {
    fn default() -> Self {
        Self {
            attempts_max: 3,
            connect_attempts_max: 16,
            body_bytes_max: 64 * 1024,
            budget: BudgetConfig::default(),
        }
    }
}

/// Idle connections to endpoints. Each worker has its own pool and reuses connections in LIFO order.
#[derive(Clone, Debug)]
pub struct PoolConfig {
    /// Idle connections kept for each endpoint and worker; more are closed. Default 256.
    pub idle_max: usize,
    /// How long an idle connection is kept. Default 30 s.
    pub idle_timeout: Duration,
    /// How long after its last response a connection may carry a request that cannot be repeated. Such a request is
    /// lost if the server closes the connection at that moment. Default 1 s: gunicorn closes after 2 s and uvicorn
    /// after 5 s, both unannounced.
    pub reuse_timeout: Duration,
}

impl Default for PoolConfig {
    fn default() -> Self {
        Self {
            idle_max: 256,
            idle_timeout: Duration::from_secs(30),
            reuse_timeout: Duration::from_secs(1),
        }
    }
}
