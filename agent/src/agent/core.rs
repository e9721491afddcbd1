//! What every other part builds on: the replica, the peer port, membership and events.

use std::sync::Arc;
use std::time::SystemTime;

use basic_agent_api::Replicas;
use basic_agent_cluster::conditions::Conditions;
use basic_agent_cluster::error::RunError;
use basic_agent_cluster::keys::OpenedKeys;
use basic_agent_cluster::members::{namesake, peers};
use basic_agent_cluster::operations;
use basic_agent_cluster::records::Records;
use basic_agent_cluster::settings;
use basic_agent_cluster::tasks::Tasks;
use basic_agent_config::Config;
use basic_agent_observe::events::Events;
use basic_balancer::Target;
use basic_membership::Cluster;
use basic_peer as peer_port;
use basic_peer::{Connector, Credentials, Limits, Protocol, Routes};
use basic_sync::net::Handle;
use tokio::sync::watch;
use tracing::error;

use super::open::Node;
use basic_agent_cluster::rpc::Rpc;

/// The capacity of each protocol's queue of accepted peer connections.
const INCOMING_WAITING: usize = 64;

#[derive(Clone)]
pub(crate) struct Core {
    pub(crate) cluster: Cluster,
    pub(crate) replica: Handle,
    pub(crate) replicas: Replicas,
    pub(crate) records: Records,
    pub(crate) events: Events,
    pub(crate) rpc: Rpc,
    pub(crate) conditions: Conditions,
    pub(crate) connector: Connector,
    pub(crate) advertised: std::net::SocketAddr,
    pub(crate) peer_statistics: Arc<peer_port::Statistics>,
}

impl Core {
    /// `routes` has the peer protocols that the caller serves.
    pub(super) async fn start(
        config: &Config,
        node: Node,
        keys: &OpenedKeys,
        app: &Target,
        mut routes: Routes,
        closed: watch::Receiver<bool>,
        tasks: &mut Tasks,
    ) -> Result<Self, RunError> {
        let Node {
            store,
            identity,
            udp,
            peers,
            api_address,
        } = node;
        let advertised = config.peer.advertised(peers.address());
        if let Err(error) = basic_agent_observe::note_own_address(&config.node.data_dir, advertised)
        {
            tracing::warn!(%error, "cannot note this host's address, so a change of it will not be recognized");
        }
        let credentials = keys.credentials.clone();
        let connector = Connector::new(&credentials, Connector::TIMEOUT_DEFAULT);
        let incoming_control = routes.serve(Protocol::Control, INCOMING_WAITING);
        let incoming_sync = routes.serve(Protocol::Sync, INCOMING_WAITING);
        let incoming_gossip = routes.serve(Protocol::Gossip, INCOMING_WAITING);
        let incoming_join = routes.serve(Protocol::Join, INCOMING_WAITING);
        let peer_statistics = Arc::new(peer_port::Statistics::default());

        let replication_connector = Arc::new(peers::ReplicationConnector::new(connector.clone()));
        let replica = basic_sync::net::start(
            Arc::new(store),
            settings::replication(config, identity.id.as_str()),
            replication_connector,
        )?;
        let (records, signalling) = Records::new(replica.clone());
        if let Some(removed) = operations::apply::own_removal(&records, &identity)? {
            return Err(removed.into());
        }
        tasks.spawn("record changes", signalling);
        let (events, events_background) = Events::open(
            &config.node.data_dir,
            &config.events,
            &identity,
            SystemTime::now(),
        )
        .map_err(|error| RunError::Webhook(error.into()))?;
        tasks.spawn_on(
            replica.connections(),
            "replication from peers",
            peers::serve_replication(incoming_sync, replica.clone()),
        );
        let (large_frames, large_frames_task) =
            peers::large_frames(connector.clone(), advertised, incoming_gossip);
        tasks.spawn("large gossip frames", large_frames_task);

        let serving = serve_peers(peers, credentials, routes, peer_statistics.clone(), closed);
        tasks.spawn_on(replica.connections(), "peer port", serving);
        if let Some(files) = keys.certificate_files.clone() {
            let watching = peer_port::watch_files(keys.credentials.clone(), files);
            tasks.spawn("certificate files", watching);
        }
        let origin = replica.status().borrow().origin;
        let direct = settings::direct(&config.app).await;
        let announced_app =
            settings::announced_app(&config.app, direct.as_ref().unwrap_or(app), advertised);
        let mut membership = settings::membership(config, identity, advertised)?;
        let name = keys.generation.gossip_name(config.node.cluster.as_str());
        membership.cluster = name.parse()?;
        let cluster = Cluster::join(
            membership,
            keys.keyring.clone(),
            udp,
            settings::metadata(config, &origin.to_string(), api_address, announced_app),
            Some(large_frames),
        )
        .await?;
        tasks.spawn("gossip", {
            let cluster = cluster.clone();
            async move { cluster.stopped().await }
        });
        tasks.spawn("replication", {
            let replica = replica.clone();
            async move { replica.stopped().await }
        });
        tasks.spawn(
            "join checks",
            namesake::answer(incoming_join, cluster.clone(), keys.generation),
        );
        let (writing, recording, delivering) =
            events_background.into_tasks(&events, &cluster, records.clone());
        tasks.spawn("event journal", writing);
        tasks.spawn("events", recording);
        tasks.spawn("hooks", delivering);
        let rpc = Rpc::new(cluster.clone(), connector.clone());
        let (replicas, granting) = Replicas::new(
            config,
            advertised,
            cluster.clone(),
            replica.clone(),
            rpc.clone(),
        );
        tasks.spawn("document reservations", granting);
        tasks.spawn("calls from peers", rpc.clone().serve(incoming_control));
        let conditions = Conditions::new(cluster.clone());
        tasks.spawn("conditions", conditions.clone().exchange(rpc.clone()));
        Ok(Self {
            conditions,
            cluster,
            replica,
            replicas,
            records,
            events,
            rpc,
            connector,
            advertised,
            peer_statistics,
        })
    }
}

async fn serve_peers(
    listener: peer_port::Listener,
    credentials: Credentials,
    routes: Routes,
    statistics: Arc<peer_port::Statistics>,
    mut closed: watch::Receiver<bool>,
) {
    let closing = async move {
        // A dropped sender also closes the port.
        let _ = closed.wait_for(|closed| *closed).await;
    };
    let served = listener
        .serve(&credentials, routes, Limits::default(), statistics, closing)
        .await;
    if let Err(error) = served {
        error!(%error, "the peer port failed");
    }
}
