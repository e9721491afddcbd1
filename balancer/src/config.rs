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

/// How a [`crate::Balancer`] picks and what it learns.
#[derive(Clone, Debug)]
pub struct Config {
    /// Who is next. Default round-robin; [`crate::Balancer::set_strategy`] changes it live.
    pub strategy: Strategy,
    /// Who is asked before all others, for as long as they are not overloaded. Default nobody;
    /// [`crate::Balancer::set_preference`] changes it live.
    pub prefer: Preference,
    /// When an endpoint that would be picked has too much to do already.
    pub overload: OverloadConfig,
    /// How long a slow answer is remembered by [`Strategy::Latency`]: the part that is left of it
    /// after this time is 1/e. Longer makes an endpoint that was slow once wait longer for its
    /// share: about five times this, if it was a hundred times slower. Default 3 s.
    pub latency_memory: Duration,
    /// When an endpoint that fails is left out for a while.
    pub ejection: EjectionConfig,
    /// When it fails so much more than the others that it is ejected, too.
    pub outliers: OutlierConfig,
    /// When it is ejected because no answer at all comes from it.
    pub stall: StallConfig,
    /// Most requests that one endpoint has in flight from this proxy. When all have so many, others wait
    /// ([`Timeouts::queue`]). Default none.
    pub in_flight_max: Option<u64>,
    /// Panic: when a smaller part than this of the endpoints is left to serve, those that were
    /// taken out for how they answer get requests again, because the few that are left would drown
    /// next. Those that cannot be connected to, or that membership thinks dead, do not.
    ///
    /// Default 0.3, so that one of three still serves alone: a small cluster is seldom so busy that
    /// errors from two nodes are better than triple load on the third. 0 turns it off.
    pub panic_share: f64,
    /// How long an endpoint that joined or came back takes to get its full share, beginning with a
    /// tenth of it. It is measured by the endpoint that has been there longest, so that those of a
    /// new cluster begin as equals. Default 10 s; 0 turns it off.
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

/// Bounded load: an endpoint is passed over while it has more requests in flight than `factor`
/// times its fair part of all that this proxy has in flight.
///
/// [`Strategy::IpHash`] then takes the next by hash, and [`Config::prefer`] spills over to those
/// further away. The other strategies look at the load anyway, or must not.
#[derive(Clone, Debug)]
pub struct OverloadConfig {
    /// How much more than its fair part. Default 1.25; more than 1, or everybody is overloaded.
    pub factor: f64,
    /// With fewer than this in flight nobody is overloaded, so that a page with its parallel
    /// requests stays at one endpoint on a quiet day. Default 16.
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

/// Passive ejection: failures in a row keep an endpoint out for a short, growing time.
///
/// An app that answers 500 or 503 has answered, and one route's broken dependency is no reason to
/// take a node out; [`OutlierConfig`] says what is.
#[derive(Clone, Debug)]
pub struct EjectionConfig {
    /// Consecutive connect failures that eject. Default 2; at least 1.
    pub connect_failures: u32,
    /// Consecutive failures of other kinds that eject: the connection broke, no answer came in
    /// time, or it was not HTTP. Default 5; at least 1.
    pub failures: u32,
    /// Time-outs eject only if there has been no answer at all for so long: where a service behind
    /// the endpoint hangs, some requests time out in a row among others that do not. Default 5 s.
    pub silence: Duration,
    /// Length of the first ejection. Each that follows without a success between is twice as
    /// long. Default 1 s.
    pub duration_base: Duration,
    /// Longest ejection. Default 30 s.
    pub duration_max: Duration,
    /// When an ejection is over, one request tries the endpoint; others stay away until that one
    /// has an outcome. None within this time is a failure. Default 2 s; longer than
    /// [`Timeouts::connect`].
    pub trial: Duration,
    /// The largest part of the endpoints that may be out at once for how they answer; at least one
    /// always stays. Default 0.5: one of three.
    ///
    /// Connect failures eject beyond it. They are no matter of judgement, and asking such an
    /// endpoint cannot help: if none is left, all are asked.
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

/// Ejection of an endpoint that fails much more than the others do in the same time.
#[derive(Clone, Debug)]
pub struct OutlierConfig {
    /// Requests that it must have had, and the others together as well, to be judged. Default 30.
    pub requests_min: u64,
    /// By how much its part of successes must lie below that of the others. Default 0.3.
    pub gap: f64,
    /// How often endpoints are judged, while there are failures. Default 1 s.
    pub interval: Duration,
    /// How long an endpoint may take to collect `requests_min`; after that it begins anew.
    /// Default 60 s.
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

/// Ejection of an endpoint that takes requests and answers none while others answer theirs: its
/// process is stopped, or all of its threads hang.
#[derive(Clone, Debug)]
pub struct StallConfig {
    /// Requests without an answer that it takes. So many in a row are hardly all long polls. Default 8.
    pub requests_min: u64,
    /// How long there must have been no answer, and twice as long as its slowest one lately took.
    /// Default 1 s.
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

/// How a [`crate::Proxy`] carries requests.
#[derive(Clone, Debug)]
pub struct ProxyConfig {
    /// Name of this proxy, unique among all that a request may pass through. It goes into `Via`,
    /// by which a request that comes back is recognised.
    pub instance: String,
    /// Worker threads. Default: one for each core.
    pub workers: Option<NonZeroUsize>,
    /// Connections of clients in all. When that many are open, no more are accepted: newcomers
    /// wait in the kernel's queue until one closes. Default 16,384.
    pub connections_max: usize,
    /// Those of one client, that is of one IPv4 address or IPv6 network of 64 bits; more are closed at once. Proxies that
    /// are `trusted` are not counted. Default none: on a host of its own the proxy has one client, which is the host.
    pub client_connections_max: Option<usize>,
    /// Requests that one connection of a client may bring before it is closed in good order, so that whoever spreads
    /// connections over several proxies can spread clients that stay anew. By HTTP/2, those that are on their way then
    /// are still answered. Default any number.
    pub connection_requests_max: Option<u64>,
    /// Most requests in flight in all; more are refused with 503 (load shedding). Default 16,384.
    pub in_flight_max: u64,
    /// Requests that wait at once for an endpoint with room; more are refused with 503. Default 1024.
    pub queue_max: u64,
    /// The keys of the cookies that keep clients at their endpoints. Default none: clients get no cookie.
    pub affinity: Option<AffinityKeys>,
    /// For clients that speak TLS, on the same address. Default none: they are refused.
    pub tls: Option<ServerTls>,
    /// Proxies of one's own in front of this one. What they say of their clients is believed: the address in
    /// `X-Forwarded-For`, `X-Forwarded-Proto` and `X-Forwarded-Host`. From other clients, `Forwarded` and all
    /// `X-Forwarded-*` headers are replaced with what this proxy saw. Default none.
    pub trusted: Vec<IpNet>,
    /// What leads to the same endpoint by [`Strategy::IpHash`]. Default the client's address;
    /// [`crate::Routes::decide`] changes it live.
    pub hash: HashKey,
    /// Rules of their own for some paths. Default none.
    pub routes: Vec<RouteConfig>,
    /// A timer for each phase.
    pub timeouts: Timeouts,
    /// Sending a request again after a failure.
    pub retry: RetryConfig,
    /// Idle connections to endpoints.
    pub pool: PoolConfig,
    /// One line for each request. Default none.
    pub access_log: Option<AccessLogConfig>,
    /// While draining, how long a connection without a request stays open for one more, which
    /// then is answered with `Connection: close`. Default 500 ms; less than the grace period.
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

/// Where and how requests are written down.
#[derive(Clone, Debug, PartialEq)]
pub struct AccessLogConfig {
    /// The file, which is appended to. It may be moved away at any time: a new one follows.
    pub path: PathBuf,
    /// How a line is written.
    pub format: AccessLogFormat,
    /// Which share of requests is written down, from 0 to 1. Those that failed always are.
    pub sample: f64,
}

/// How a line of the access log is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AccessLogFormat {
    /// A JSON object, with who answered, how long it took and the id of the request.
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
    /// A client's connection without a request. Default 75 s.
    pub client_idle: Duration,
    /// Waiting while every endpoint has [`Config::in_flight_max`] requests. Where somebody has been waiting at any
    /// time for so long, it is no burst, and one waits for a tenth of it. Zero: nobody waits. Default 5 s.
    pub queue: Duration,
    /// Opening a connection to an endpoint. Default 1 s.
    pub connect: Duration,
    /// A connected endpoint whose host acknowledges nothing: the network to it is cut, or the host
    /// is dead. A slow endpoint on a living host is not meant: while a long body or another protocol is
    /// carried, it may leave unread what it was sent for as long as these may stand still.
    /// Longer than a bad network takes to lose a packet and its first repeats. Default 4 s.
    pub unheard: Duration,
    /// From the last byte of the request taken by the endpoint to the end of its response head.
    /// Default 60 s.
    pub response_head: Duration,
    /// Any body, in either direction, without a byte moving. Default 60 s.
    ///
    /// A request's body of known length has to bring 500 bytes in this time, or its end: otherwise a client that sends
    /// a byte now and then could hold an endpoint for ever. One in chunks, or of a call of gRPC, may be one side of a
    /// conversation, in which any byte counts.
    pub body_idle: Duration,
    /// A connection that has switched to another protocol, such as WebSocket, without a byte moving in
    /// either direction. Default 1 h.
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

/// When a request that failed is sent again.
#[derive(Clone, Debug)]
pub struct RetryConfig {
    /// How often one request may be sent, the first time included. Default 3.
    pub attempts_max: u32,
    /// How many endpoints one request may fail to connect to. Such a failure sends nothing, so it
    /// counts neither as an attempt nor against the budget. Default 16.
    pub connect_attempts_max: u32,
    /// Bytes of a repeatable request's body that are kept for sending it again. A longer body is
    /// streamed and its request not repeated once sending began. Default 64 KiB.
    pub body_bytes_max: usize,
    /// How much of the traffic may be repeats.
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

/// Idle connections to endpoints. Each worker has its own; the one used last is used first.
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
