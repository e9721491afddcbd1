//! Opens the store and binds every listener, before anything runs.

use std::time::SystemTime;

use basic_agent_api::Listeners;
use basic_agent_cluster::error::RunError;
use basic_agent_cluster::keys::OpenedKeys;
use basic_agent_cluster::members::generations;
use basic_agent_cluster::os::app_account;
use basic_agent_cluster::settings;
use basic_agent_config::{Config, PeerSecret};
use basic_balancer::{Balancer, Proxy, Target};
use basic_membership::Identity;
use basic_os::paths::{self, Intent};
use basic_peer as peer_port;
use basic_peer::PeerPort;
use basic_sync::storage::{JournaledStorage, RedbStorage};
use tokio::net::TcpListener;

use super::site::OpenedSite;

/// The size of the store's page cache.
const STORE_CACHE_BYTES: usize = 32 * 1024 * 1024;

/// Everything that is opened and bound before anything runs.
pub(super) struct Opened {
    pub(super) api: TcpListener,
    pub(super) api_listeners: Listeners,
    pub(super) traffic: OpenedTraffic,
    pub(super) own: generations::Own,
}

/// The part that serves peers and clients.
pub(super) struct OpenedTraffic {
    pub(super) node: Node,
    pub(super) balancer: Balancer,
    pub(super) proxy: Proxy,
    pub(super) site: OpenedSite,
    pub(super) keys: OpenedKeys,
    pub(super) app: Target,
}

/// The part that the core takes over.
pub(super) struct Node {
    pub(super) store: JournaledStorage,
    pub(super) identity: Identity,
    pub(super) udp: std::net::UdpSocket,
    pub(super) peers: peer_port::Listener,
    pub(super) api_address: std::net::SocketAddr,
}

impl Opened {
    pub(super) async fn open(settings: &Config, secret: &PeerSecret) -> Result<Self, RunError> {
        let data_dir = &settings.node.data_dir;
        let data_dir_error = |source| RunError::DataDir {
            path: data_dir.clone(),
            source,
        };
        paths::create_dir_all(data_dir, 0o700).map_err(data_dir_error)?;
        paths::directory(data_dir, Intent::Write).map_err(data_dir_error)?;
        app_account::find(&settings.process);
        let is_new = !RedbStorage::file_in(data_dir)
            .try_exists()
            .map_err(data_dir_error)?;
        // Open the store first, because its lock keeps a second agent out of the directory.
        let store = JournaledStorage::open(data_dir, STORE_CACHE_BYTES)?;
        let configured = settings
            .node
            .id
            .as_ref()
            .map(|id| id.as_str().parse())
            .transpose()?;
        let identity = Identity::load_or_create(data_dir, configured, SystemTime::now())?;

        let address = settings.api.listen;
        let api = basic_os::listeners::tcp(address, || std::net::TcpListener::bind(address));
        let api = api.and_then(TcpListener::from_std);
        let api = api.map_err(|source| RunError::BindApi { address, source })?;
        let api_listeners = Listeners::open(&settings.access)
            .await
            .map_err(RunError::feature("the API"))?;
        let balancer = Balancer::new(settings::balancer(settings));
        let keys = OpenedKeys::open(settings, identity.id.as_str(), secret)?;
        let own = OpenedSite::own_certificate(settings)?;
        let mut proxy_config = settings::proxy(settings, &identity, &keys.affinity);
        proxy_config.tls = own.as_ref().map(|(_, tls)| tls.clone());
        let proxy = Proxy::bind(settings.proxy.listen, balancer.clone(), proxy_config)?;
        let site = OpenedSite::open(settings, own, api_listeners.tls(), &proxy)?;
        let (udp, peers) = PeerPort::bind(settings.peer.listen)?.into_parts();

        let app = settings::app(settings).await?;
        let own = generations::Own {
            generation: keys.generation,
            is_new,
            started: SystemTime::now(),
        };
        let traffic = OpenedTraffic {
            node: Node {
                store,
                identity,
                udp,
                peers,
                api_address: api.local_addr().unwrap_or(address),
            },
            balancer,
            proxy,
            site,
            keys,
            app,
        };
        Ok(Self {
            api,
            api_listeners,
            traffic,
            own,
        })
    }
}
