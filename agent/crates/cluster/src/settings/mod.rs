//! Converts the agent's settings to each crate's configuration.
//!
//! - `placement`: what follows from the nodes on which the app runs.
//! - [`reload`]: applies changed settings to the running parts.
//! - [`choices`]: gives a joining node this one's settings.
//! - [`named_file`], [`ownership`]: a file that a setting names, and its owner and mode, as they travel to another host.
//! - [`rehearsal`]: the settings of a node that must not act in its cluster's name.

pub mod choices;
pub mod named_file;
pub mod ownership;
pub(crate) mod placement;
pub mod rehearsal;
pub mod reload;

use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::SystemTime;

use basic_agent_types::access::TENANT_PREFIX;
use basic_balancer::probe::ProbeConfig;
use basic_balancer::{AffinityKeys, RouteConfig, Target, Way};
use basic_membership::{Identity, Metadata};
use basic_sync::protocol::Policy;
use basic_sync::storage::history::Keep;
use http::uri::PathAndQuery;

use crate::clock;
use crate::error::RunError;
use crate::os::addresses::is_on_host_of;
use crate::servers::prober::Pace;
use crate::upstream::dns::{Addresses, look_up};
use crate::upstream::{http2, tls};
use basic_agent_config::{
    AccessLogFormat, Affinity, AppConfig, AppUrl, CollectionSettings, Config, HostPort, Preference,
    Strategy, WebhookUrl,
};

/// The newest protocol between agents that this version speaks.
const PROTOCOL: u16 = basic_sync::codec::PROTOCOL;

/// The membership configuration.
///
/// # Errors
/// [`RunError::Name`].
pub fn membership(
    config: &Config,
    identity: Identity,
    advertised: SocketAddr,
) -> Result<basic_membership::Config, RunError> {
    let cluster = config.node.cluster.as_str().parse()?;
    let mut settings = basic_membership::Config::new(cluster, identity, advertised);
    // A replaced node must not look for the other members.
    settings.roster = (!config.node.is_replaced()).then(|| roster_file(config));
    settings.seeds = config.peer.seeds.iter().map(ToString::to_string).collect();
    settings.gossip_interval = config.gossip.interval;
    settings.initial_interval = config.gossip.interval.min(settings.max_interval);
    settings.phi_threshold = config.gossip.phi;
    Ok(settings)
}

pub fn roster_file(config: &Config) -> std::path::PathBuf {
    config.node.data_dir.join("roster.json")
}

/// The metadata that the node announces at startup. `origin` identifies its replica, `api` is the
/// API's bound address, and `app` is the address at which other nodes reach its app directly.
pub fn metadata(config: &Config, origin: &str, api: SocketAddr, app: Option<String>) -> Metadata {
    let mut metadata = Metadata::new(PROTOCOL);
    metadata.api = Some(api);
    metadata.app.address = app;
    metadata.app.since_ms = basic_agent_types::millis(SystemTime::now());
    // These have no app that could fail.
    metadata.app.healthy = config.node.is_witness() || config.node.is_dormant();
    metadata.weight = u32::from(config.app.weight);
    metadata.labels.clone_from(&config.node.labels);
    metadata.replica = Some(origin.to_owned());
    metadata
}

/// The address at which other nodes reach the app directly, given that this node reaches it at
/// `app`. `None` if they must go through this agent, because the app's address is not usable from
/// other hosts.
pub fn announced_app(config: &AppConfig, app: &Target, advertised: SocketAddr) -> Option<String> {
    let own = || match app {
        Target::Tcp(app) if is_on_host_of(*app, advertised) => config.url.host_port(),
        _ => None,
    };
    let announced = config.advertise.as_ref().or_else(own);
    announced.map(ToString::to_string)
}

/// The replication options.
pub fn replication(config: &Config, node: &str) -> basic_sync::net::Options {
    let mut options = basic_sync::net::Options::new(config.node.cluster.as_str(), node);
    options.protocol.vector_interval = config.replication.pull_interval;
    options.protocol.clock_ahead_max_ms = clock::AHEAD_MAX_MS.unsigned_abs();
    options.protocol.tombstone_age = config.replication.tombstone_age;
    options.protocol.absent_max = config.replication.absent_max;
    options.ring_bytes_max = bytes(config.replication.push_buffer);
    let named = config.collections.iter();
    options.protocol.policies.named = named
        .flat_map(|(name, settings)| {
            [name.clone(), format!("{TENANT_PREFIX}*.{name}")].map(|name| (name, policy(settings)))
        })
        .collect();
    options
}

fn policy(settings: &CollectionSettings) -> Policy {
    Policy {
        merge: settings.merge,
        document_bytes_max: bytes(settings.document_max),
        ttl: settings.ttl,
        history: Keep {
            versions: settings.history.into(),
            age: settings.history_age,
        },
    }
}

/// The balancer's configuration.
pub fn balancer(config: &Config) -> basic_balancer::Config {
    basic_balancer::Config {
        strategy: strategy(config.proxy.strategy),
        prefer: match config.proxy.prefer {
            Preference::None => basic_balancer::Preference::None,
            Preference::Local => basic_balancer::Preference::Local,
            Preference::Zone => basic_balancer::Preference::Zone,
        },
        in_flight_max: Some(config.proxy.app_requests_max.into()).filter(|most| *most > 0),
        ..basic_balancer::Config::default()
    }
}

fn strategy(configured: Strategy) -> basic_balancer::Strategy {
    match configured {
        Strategy::RoundRobin => basic_balancer::Strategy::RoundRobin,
        Strategy::LeastConnections => basic_balancer::Strategy::LeastConnections,
        Strategy::TwoChoices => basic_balancer::Strategy::TwoChoices,
        Strategy::IpHash => basic_balancer::Strategy::IpHash,
        Strategy::Latency => basic_balancer::Strategy::Latency,
    }
}

/// The proxy's configuration.
pub fn proxy(
    config: &Config,
    identity: &Identity,
    cookies: &AffinityKeys,
) -> basic_balancer::ProxyConfig {
    // Nodes of two clusters may have the same name, and requests may go from one to the other.
    let instance = format!("{}-{}", config.node.cluster, identity.id.as_str());
    let mut settings = basic_balancer::ProxyConfig::new(instance);
    settings.workers = NonZeroUsize::new(config.proxy.workers.into());
    settings.in_flight_max = config.proxy.requests_max.into();
    // With HTTP/1 each request needs a connection, including each one that is rejected for
    // overload.
    let requests = usize::from(config.proxy.requests_max);
    settings.connections_max = settings
        .connections_max
        .max(requests + requests.div_ceil(4));
    settings.queue_max = config.proxy.queue_max.into();
    settings.affinity = match config.proxy.affinity {
        Affinity::None => None,
        Affinity::Cookie => Some(cookies.clone()),
    };
    settings.hash = config.proxy.hash.clone();
    settings.trusted.clone_from(&config.proxy.trusted);
    let routes = config.routes.iter().map(|(path, rule)| RouteConfig {
        strategy: rule.strategy.map(strategy),
        hash: rule.hash.clone(),
        response_head: rule.response_timeout,
        repeat: rule.repeat,
        access: rule.access,
        retry_stalled: rule.retry_stalled,
        ..RouteConfig::new(path)
    });
    settings.routes = routes.collect();
    let client_connections = usize::from(config.proxy.client_connections_max);
    settings.client_connections_max = (client_connections > 0).then_some(client_connections);
    let connection_requests = u64::from(config.proxy.connection_requests_max);
    settings.connection_requests_max = (connection_requests > 0).then_some(connection_requests);
    settings.timeouts.queue = config.proxy.queue_timeout;
    settings.timeouts.connect = config.proxy.connect_timeout;
    settings.timeouts.response_head = config.proxy.response_timeout;
    settings.timeouts.body_idle = config.proxy.body_timeout;
    settings.pool.reuse_timeout = config.proxy.app_idle_timeout;
    settings.pool.idle_timeout = settings.pool.idle_timeout.max(settings.pool.reuse_timeout);
    settings.retry.body_bytes_max = bytes(config.proxy.retry_body_max);
    let log = config.proxy.access_log.clone();
    settings.access_log = log.map(|path| basic_balancer::AccessLogConfig {
        path,
        format: match config.proxy.access_log_format {
            AccessLogFormat::Json => basic_balancer::AccessLogFormat::Json,
            AccessLogFormat::Combined => basic_balancer::AccessLogFormat::Combined,
        },
        sample: config.proxy.access_log_sample,
    });
    settings
}

/// How the app at `app` is probed.
pub fn probe(config: &Config, app: Target) -> ProbeConfig {
    // Checked by the configuration: it begins with a slash and has no spaces.
    let path = PathAndQuery::try_from(config.app.health.as_str())
        .unwrap_or_else(|_| PathAndQuery::from_static("/health"));
    ProbeConfig {
        options: config.app.probe_options(),
        ..pace(config).probe(app, path)
    }
}

/// The probe of a service, which has the app's pace.
pub fn service_probe(config: &Config, target: Target, health: &WebhookUrl) -> ProbeConfig {
    let path = PathAndQuery::try_from(health.path_and_query());
    pace(config).probe(
        target,
        path.unwrap_or_else(|_| PathAndQuery::from_static("/")),
    )
}

/// The target of a service's health check.
pub async fn service(health: &WebhookUrl) -> Result<Target, RunError> {
    let host = health.host_port();
    let addresses = resolve(host).await?;
    if health.is_https() {
        return Ok(tls::target(host, addresses, None)?);
    }
    Ok(Target::Via(
        Way::new(host.to_string(), addresses).with_host(health.authority()),
    ))
}

/// The probe settings for servers without an agent, which are the same as the app's.
pub fn pace(config: &Config) -> Pace {
    Pace {
        interval: config.app.probe_interval,
        timeout: config.app.probe_timeout,
        up: config.app.probes_up,
        down: config.app.probes_down,
    }
}

/// The target for the local app.
///
/// # Errors
/// [`RunError::ResolveApp`], [`RunError::EncryptedApp`].
pub async fn app(config: &Config) -> Result<Target, RunError> {
    let app = match &config.app.url {
        AppUrl::Http(url) => {
            let host = url.host_port();
            match host.socket_address() {
                Some(address) => address.into(),
                None => Target::Via(
                    Way::new(host.to_string(), resolve(host).await?).with_host(host.to_string()),
                ),
            }
        }
        AppUrl::Https(host) => {
            let addresses = resolve(host).await?;
            let tls_ca = config.app.tls_ca.as_deref();
            let name = tls::probed_name(&config.app);
            tls::named(tls::target(host, addresses, tls_ca)?, name.as_deref())
        }
        AppUrl::Unix(file) => Target::Unix(file.as_path().into()),
    };
    Ok(match config.app.http2 {
        true => http2::target(app),
        false => app,
    })
}

/// A server of this host that speaks TLS. Its certificate is not verified.
///
/// # Errors
/// TLS cannot be set up.
pub fn local_tls(port: u16, name: Option<&str>) -> Result<Target, RunError> {
    Ok(tls::on_loopback(
        (std::net::Ipv4Addr::LOCALHOST, port).into(),
        name,
    )?)
}

/// Like [`local_tls`], at another address of this host.
///
/// # Errors
/// The name is invalid.
pub fn own_tls(address: std::net::SocketAddr, name: Option<&str>) -> Result<Target, RunError> {
    Ok(tls::on_loopback(address, name)?)
}

/// The address of a plain HTTP/1.1 app that has exactly one, which other nodes may use directly.
pub async fn direct(app: &AppConfig) -> Option<Target> {
    let AppUrl::Http(url) = &app.url else {
        return None;
    };
    match look_up(url.host_port()).await.ok()?[..] {
        [address] if !app.http2 => Some(address.into()),
        _ => None,
    }
}

async fn resolve(host: &HostPort) -> Result<Arc<Addresses>, RunError> {
    if let Some(address) = host.socket_address() {
        return Ok(Addresses::fixed(vec![address]));
    }
    let found = look_up(host).await.map_err(|source| RunError::ResolveApp {
        host: host.host().to_owned(),
        source,
    })?;
    Ok(Addresses::following(host.clone(), found))
}

fn bytes(size: bytesize::ByteSize) -> usize {
    usize::try_from(size.as_u64()).unwrap_or(usize::MAX)
}

pub use crate::upstream::tls::observe_tls;

#[cfg(test)]
mod tests {
    use super::*;
    use basic_agent_config::Sources;

    #[test]
    fn an_app_is_advertised_only_if_other_nodes_can_reach_it_directly() {
        let mut config = Config::load(&Sources::default()).unwrap().config.app;
        let tcp = |address: &str| Target::Tcp(address.parse().unwrap());
        for (url, app, peer, announced) in [
            (
                "http://127.0.0.1:80",
                tcp("127.0.0.1:80"),
                "127.0.0.1:1",
                Some("127.0.0.1:80"),
            ),
            (
                "http://127.0.0.1:80",
                tcp("127.0.0.1:80"),
                "10.0.0.1:1",
                None,
            ),
            (
                "http://10.0.0.1:80",
                tcp("10.0.0.1:80"),
                "10.0.0.1:1",
                Some("10.0.0.1:80"),
            ),
            // This host's name, as it resolves on other hosts and as it may resolve locally.
            (
                "http://n1:80",
                tcp("10.0.0.1:80"),
                "10.0.0.1:1",
                Some("n1:80"),
            ),
            ("http://n1:80", tcp("127.0.1.1:80"), "10.0.0.1:1", None),
            (
                "unix:/app",
                Target::Unix(std::path::Path::new("/app").into()),
                "127.0.0.1:1",
                None,
            ),
        ] {
            config.url = match url.strip_prefix("unix:") {
                Some(file) => AppUrl::Unix(file.into()),
                None => AppUrl::Http(basic_agent_config::HttpUrl::parse(url).unwrap()),
            };
            let found = announced_app(&config, &app, peer.parse().unwrap());
            assert_eq!(found.as_deref(), announced, "{url} {peer}");
        }
        config.advertise = Some("10.0.0.1:80".parse().unwrap());
        let found = announced_app(&config, &tcp("127.0.0.1:80"), "10.0.0.1:1".parse().unwrap());
        assert_eq!(found.as_deref(), Some("10.0.0.1:80"));
    }
}
