//! The agent's life: everything that it consists of, in the order in which it starts
//! and stops.
//!
//! Start: store, identity, all listeners, then the parts that run. Nothing is
//! announced to other nodes and nothing served before everything is open and bound; a
//! failure up to then leaves nothing behind. Then the node joins, catches up, and only
//! then takes traffic.
//!
//! Stop (a signal, or a request to leave): announce that it drains, so that no new
//! requests come; finish what is in flight; bring peers up to date; leave; close.

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use basic_balancer::probe::{Probe, ProbeHandle};
use basic_balancer::{Balancer, Proxy, RunningProxy, ServerTls, Target};
use basic_membership::{AnnouncedState, Cluster, Identity};
use basic_sql::Database;
use basic_sync::net::Handle;
use basic_sync::storage::JournaledStorage;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{error, info, warn};

use crate::api::{self, Api};
use crate::config::{Config, Loaded, PeerSecret};
use crate::error::RunError;
use crate::events::{Events, StopReason};
use crate::keys::OpenedKeys;
use crate::operations::{self, ConflictLatch, Operations, Removed, Strategies};
use crate::peer_port::{self, Connector, Credentials, Limits, PeerPort, Protocol, Routes};
use crate::records::Records;
use crate::servers::{self, Registry};
use crate::sync_tasks::SyncTasks;
use crate::tasks::Tasks;
use crate::wiring::clock::ClockGuard;
use crate::wiring::relay::Relay;
use crate::wiring::scrub::Scrub;
use crate::wiring::targets::Targets;
use crate::wiring::{database, health, namesake, peers, readiness, routing, settings};

/// Memory for pages of the store.
const STORE_CACHE_BYTES: usize = 32 * 1024 * 1024;
/// Peer connections that wait to be taken up by what they are for.
const INCOMING_WAITING: usize = 16;
/// The same for connections to the app, of which many come at once when a load begins.
const INCOMING_APP_WAITING: usize = 256;
/// How long the API stays up after requests were cut off, so that `leave`, which polls it, can report them.
const CUT_NOTICE: Duration = Duration::from_secs(1);
/// How long peers may take to store this node's last writes when it stops.
const FLUSH_MAX: Duration = Duration::from_secs(3);
/// How long the announcement that this node drains travels before it leaves: gossip
/// reaches every node of a small cluster within three rounds.
const DRAIN_ROUNDS: u32 = 3;
/// How long gossip may take to take up an announcement, ...
const ANNOUNCE_MAX: Duration = Duration::from_secs(5);
/// ... and to leave.
const LEAVE_MAX: Duration = Duration::from_secs(5);
/// How long the store may take to close.
const CLOSE_MAX: Duration = Duration::from_secs(10);
/// The task that brings other nodes' requests to the app, until there are no more.
const RELAY_TASK: &str = "requests from peers";
/// The task that serves the API; it answers to the last.
const API_TASK: &str = "API";

/// Runs the agent until it is told to stop.
///
/// # Errors
/// [`RunError`]: it could not start, or a part of it failed.
pub async fn run(loaded: Loaded, secret: PeerSecret) -> Result<(), RunError> {
    let mut signals = Signals::new().map_err(RunError::Signals)?;
    let (stop, mut stopping) = watch::channel(false);
    let starting = async {
        let opened = Opened::open(&loaded.config, &secret).await?;
        Agent::start(opened, loaded.config, stop).await
    };
    let mut agent = tokio::select! {
        started = starting => started?,
        name = signals.next() => {
            info!(signal = name, "stopped during startup");
            return Ok(());
        }
    };

    // Given up where it stands when the agent is told to stop.
    let mut removed = None;
    let outcome = {
        let mut activation = pin!(agent.activation());
        let mut removal = pin!(agent.removal());
        let mut active = false;
        loop {
            tokio::select! {
                () = &mut activation, if !active => active = true,
                name = signals.next() => {
                    info!(signal = name, "stopping");
                    agent.events.stopping(&StopReason::Signal(name));
                    break Ok(());
                }
                _ = stopping.wait_for(|stop| *stop) => {
                    info!("asked to leave; stopping");
                    agent.events.stopping(&StopReason::Asked);
                    break Ok(());
                }
                by = &mut removal => {
                    info!(by = by.order.by, why = by.order.why, "removed from the cluster; leaving gracefully");
                    agent.events.stopping(&StopReason::Removed);
                    removed = Some(by);
                    break Ok(());
                }
                ended = agent.tasks.ended() => break Err(ended),
            }
        }
    };
    if let Err(error) = &outcome {
        error!(%error, "stopping");
        agent
            .events
            .stopping(&StopReason::Defect(error.to_string()));
    }
    tokio::select! {
        () = agent.stop() => {}
        name = signals.next() => warn!(signal = name, "second signal received; stopping immediately"),
    }
    if let Some(removed) = removed {
        warn!("{removed}");
    }
    Ok(outcome?)
}

/// Everything that is opened and bound before anything runs.
struct Opened {
    store: JournaledStorage,
    identity: Identity,
    api: TcpListener,
    balancer: Balancer,
    proxy: Proxy,
    /// What clients see that speak TLS.
    client_tls: Option<ServerTls>,
    udp: std::net::UdpSocket,
    peers: peer_port::Listener,
    keys: OpenedKeys,
    app: Target,
}

impl Opened {
    async fn open(config: &Config, secret: &PeerSecret) -> Result<Self, RunError> {
        let data_dir = &config.node.data_dir;
        let data_dir_error = |source| RunError::DataDir {
            path: data_dir.clone(),
            source,
        };
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(data_dir)
            .map_err(data_dir_error)?;
        // The store first: it also keeps a second agent out of the directory.
        let store = JournaledStorage::open(data_dir, STORE_CACHE_BYTES)?;
        let configured = config
            .node
            .id
            .as_ref()
            .map(|id| id.as_str().parse())
            .transpose()?;
        let identity = Identity::load_or_create(data_dir, configured, SystemTime::now())?;

        let address = config.api.listen;
        let api = TcpListener::bind(address).await;
        let api = api.map_err(|source| RunError::BindApi { address, source })?;
        let balancer = Balancer::new(settings::balancer(config));
        let keys = OpenedKeys::open(config, identity.id.as_str(), secret)?;
        let certificate = config.proxy.certificate();
        let client_tls = certificate.map(|files| files.open()).transpose()?;
        let mut proxy_config = settings::proxy(config, &identity, &keys.affinity);
        proxy_config.tls.clone_from(&client_tls);
        let proxy = Proxy::bind(config.proxy.listen, balancer.clone(), proxy_config)?;
        let (udp, peers) = PeerPort::bind(config.peer.listen)?.into_parts();

        let app = settings::app(config).await?;
        Ok(Self {
            store,
            identity,
            api,
            balancer,
            proxy,
            client_tls,
            udp,
            peers,
            keys,
            app,
        })
    }
}

/// Everything that runs.
struct Agent {
    config: Config,
    cluster: Cluster,
    replica: Handle,
    records: Records,
    database: Option<Database>,
    events: Events,
    proxy: RunningProxy,
    probe: ProbeHandle,
    requests_cut: Arc<AtomicBool>,
    tasks: Tasks,
    /// Told to finish what is under way: requests for the app from other nodes' proxies.
    draining: watch::Sender<bool>,
    /// Told to close: the peer port and the API.
    closing: watch::Sender<bool>,
    began: Instant,
}

impl Agent {
    async fn start(
        opened: Opened,
        config: Config,
        stop: watch::Sender<bool>,
    ) -> Result<Self, RunError> {
        let began = Instant::now();
        let mut tasks = Tasks::default();
        let (closing, closed) = watch::channel(false);
        let Opened {
            store,
            identity,
            api,
            balancer,
            proxy,
            client_tls,
            udp,
            peers,
            keys,
            app,
        } = opened;
        let node = identity.id.clone();
        let advertised = config.peer.advertised(peers.address());
        let api_address = api.local_addr().unwrap_or(config.api.listen);

        let credentials = keys.credentials.clone();
        let connector = Connector::new(&credentials, Connector::TIMEOUT_DEFAULT);
        let mut routes = Routes::new();
        let incoming_sync = routes.serve(Protocol::Sync, INCOMING_WAITING);
        let incoming_gossip = routes.serve(Protocol::Gossip, INCOMING_WAITING);
        let incoming_app = routes.serve(Protocol::App, INCOMING_APP_WAITING);
        let incoming_join = routes.serve(Protocol::Join, INCOMING_WAITING);
        let database = database::settings(&config, node.as_str()).map(|settings| {
            (
                settings,
                routes.serve(Protocol::Database, INCOMING_APP_WAITING),
            )
        });
        let peer_statistics = Arc::new(peer_port::Statistics::default());

        let replication_connector = Arc::new(peers::ReplicationConnector::new(connector.clone()));
        let replica = basic_sync::net::start(
            Arc::new(store),
            settings::replication(&config, node.as_str()),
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
        )?;
        tasks.spawn_on(
            replica.connections(),
            "replication from peers",
            peers::serve_replication(incoming_sync, replica.clone()),
        );
        let (large_frames, large_frames_task) =
            peers::large_frames(connector.clone(), advertised, incoming_gossip);
        tasks.spawn("large gossip frames", large_frames_task);

        let serving = serve_peers(
            peers,
            credentials,
            routes,
            peer_statistics.clone(),
            closed.clone(),
        );
        tasks.spawn_on(replica.connections(), "peer port", serving);
        if let Some((files, tls)) = config.proxy.certificate().zip(client_tls) {
            tasks.spawn("certificate for clients", files.watch(tls));
        }
        if let Some(files) = keys.certificate_files.clone() {
            let watching = peer_port::watch_files(keys.credentials.clone(), files);
            tasks.spawn("certificate files", watching);
        }
        let (draining, is_draining) = watch::channel(false);
        let relay = Relay::new(app.clone(), config.proxy.connect_timeout, is_draining);
        tasks.spawn(RELAY_TASK, relay.serve(incoming_app));
        let origin = replica.status().borrow().origin;
        let direct = settings::direct(&config.app).await;
        let announced_app =
            settings::announced_app(&config.app, direct.as_ref().unwrap_or(&app), advertised);
        let cluster = Cluster::join(
            settings::membership(&config, identity, advertised)?,
            keys.keyring.clone(),
            udp,
            settings::metadata(&config, &origin.to_string(), api_address, announced_app),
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
            namesake::answer(incoming_join, cluster.clone()),
        );
        operations::apply::apply(&cluster, &records)?;
        tasks.spawn(
            "operator decisions",
            operations::apply::keep_applying(cluster.clone(), records.clone()),
        );
        tasks.spawn(
            "data of removed nodes",
            operations::apply::keep_giving_up(cluster.clone(), records.clone(), replica.clone()),
        );
        let latch = ConflictLatch::new(cluster.clone(), replica.clone());
        tasks.spawn("two nodes with one id", latch.clone().watch(advertised));
        let clock = ClockGuard::default();
        tasks.spawn(
            "clock",
            clock.clone().watch(cluster.clone(), replica.clone()),
        );
        let scrub = Scrub::default();
        tasks.spawn(
            "data verification",
            scrub.clone().run(
                config.replication.verify_interval,
                cluster.clone(),
                replica.clone(),
            ),
        );
        let (writing, recording, telling) =
            events_background.into_tasks(&events, &cluster, records.clone());
        tasks.spawn("event journal", writing);
        tasks.spawn("events", recording);
        tasks.spawn("hooks", telling);
        let (registry, following) = Registry::new(records.clone(), proxy.local_addr());
        tasks.spawn("servers without an agent", following);
        tasks.spawn(
            "probes of servers without an agent",
            servers::prober::run(registry.clone(), cluster.clone(), settings::pace(&config)),
        );
        let (database, replicating) = database
            .map(|(settings, incoming)| {
                database::open(
                    settings,
                    connector.clone(),
                    incoming,
                    cluster.clone(),
                    replica.clone(),
                    records.clone(),
                )
            })
            .unzip();
        tasks.spawn(
            "endpoints",
            routing::feed_serving(
                cluster.clone(),
                registry.clone(),
                balancer.clone(),
                replica.clone(),
                Targets::new(
                    app.clone(),
                    config.proxy.app_networks.clone(),
                    connector,
                    tokio::runtime::Handle::current(),
                ),
                database.clone(),
            ),
        );
        tasks.spawn(
            "replication peers",
            routing::feed_replication(cluster.clone(), replica.clone()),
        );

        let probe = Probe::spawn_with(settings::probe(&config, app), config.app.probe_options());
        tasks.spawn(
            "write health",
            health::announce_writes(cluster.clone(), replica.clone()),
        );
        tasks.spawn(
            "app health",
            health::announce(cluster.clone(), probe.watch()),
        );
        // Before there is anybody to send requests to, clients wait in the kernel's queue.
        readiness::discover(&config, advertised, &cluster, &replica).await;
        if let Some(replicating) = replicating {
            tasks.spawn("database", replicating);
        }
        let proxy = database::gate(proxy, database.as_ref(), &config)
            .await
            .run()?;

        let operations = Operations::new(
            cluster.clone(),
            replica.clone(),
            records.clone(),
            balancer.clone(),
            latch,
        );
        let audit = operations.audit().clone();
        let routes = proxy.routes().clone();
        let strategies = Strategies::new(records.clone(), balancer.clone(), routes, audit.clone());
        tasks.spawn("proxy strategy", strategies.clone().keep_applying());
        let keys = keys.run(cluster.clone(), records.clone(), audit);
        tasks.spawn("keys", keys.clone().follow());
        let (sync_tasks, carrying_out) =
            SyncTasks::open(&config, cluster.clone(), replica.clone(), records.clone())?;
        tasks.spawn("sync tasks", carrying_out);
        let parts = api::Parts {
            config: config.clone(),
            cluster: cluster.clone(),
            replica: replica.clone(),
            balancer,
            proxy: proxy.metrics().clone(),
            proxy_address: proxy.local_addr(),
            app_health: probe.watch(),
            peer_port: peer_statistics,
            events: events.clone(),
            records: records.clone(),
            operations,
            strategies,
            clock,
            scrub,
            keys,
            registry,
            sync_tasks,
            stop,
            began,
            transfers: api::transfers(),
        };
        let api_state = Api::with_database(parts, database.clone());
        let requests_cut = Arc::clone(api_state.requests_cut());
        tasks.spawn(API_TASK, api::serve(api, api_state, closed));
        info!(%node, cluster = %config.node.cluster, peer = %advertised, api = %api_address, proxy = %proxy.local_addr(), "started");
        Ok(Self {
            config,
            cluster,
            replica,
            records,
            database,
            events,
            proxy,
            probe,
            requests_cut,
            tasks,
            draining,
            closing,
            began,
        })
    }

    /// Catches up, and then takes traffic.
    fn activation(&self) -> impl Future<Output = ()> + use<> {
        let cluster = self.cluster.clone();
        let replica = self.replica.clone();
        let database = self.database.clone();
        let began = self.began;
        async move {
            announce(&cluster, AnnouncedState::CatchingUp).await;
            readiness::caught_up(&cluster, &replica).await;
            if let Some(database) = database {
                database.started().await;
            }
            announce(&cluster, AnnouncedState::Active).await;
            info!(took_ms = began.elapsed().as_millis(), "ready");
        }
    }

    /// Waits until an operator removes this node.
    fn removal(&self) -> impl Future<Output = Removed> + use<> {
        operations::apply::removed_meanwhile(self.cluster.clone(), self.records.clone())
    }

    /// Stops in order. Nothing that was acknowledged is lost, at whatever point it is
    /// cut off; every wait has an end.
    async fn stop(mut self) {
        // A node that is still catching up takes no traffic, and must not be listed as
        // one that can take some if need be.
        if self.cluster.metadata().announced == AnnouncedState::Active {
            announce(&self.cluster, AnnouncedState::Draining).await;
            sleep(self.config.gossip.interval * DRAIN_ROUNDS).await;
        }
        self.draining.send_replace(true);
        let limit = self.config.shutdown_timeout();
        let (drained, relayed) = tokio::join!(
            self.proxy.shutdown(limit),
            timeout(limit, self.tasks.until_ended(RELAY_TASK)),
        );
        if relayed.is_err() {
            warn!("requests from other nodes were aborted at the shutdown timeout");
        }
        if drained.cut > 0 {
            warn!(
                requests = drained.cut,
                "requests were aborted at the shutdown timeout"
            );
        }
        if relayed.is_err() || drained.cut > 0 {
            self.requests_cut.store(true, Ordering::Relaxed);
            sleep(CUT_NOTICE).await;
        }
        if let Some(database) = &self.database {
            database.flush().await;
        }
        self.replica.end_writes();
        if !self.replica.flush(FLUSH_MAX).await {
            warn!(
                "this node's last writes are not yet durable on its peers; they replicate when it returns"
            );
        }
        self.probe.stop().await;
        match timeout(LEAVE_MAX, self.cluster.leave()).await {
            Ok(Ok(report)) if !report.unconfirmed.is_empty() => {
                warn!(unconfirmed = ?report.unconfirmed, "not every member acknowledged that this node is leaving");
            }
            Ok(Ok(_)) => {}
            Ok(Err(error)) => warn!(%error, "could not leave the cluster gracefully"),
            Err(_) => warn!("could not leave the cluster gracefully: gossip is not responding"),
        }
        self.closing.send_replace(true);
        // The last answers of the API, the one to a request to leave among them.
        self.tasks.until_ended(API_TASK).await;
        if timeout(CLOSE_MAX, self.replica.shutdown()).await.is_err() {
            warn!("cannot close the store: its disk is not responding");
        }
        self.events.close().await;
        self.tasks.stop().await;
        info!("stopped");
    }
}

/// Announces a state, and waits until gossip has taken it up, within reason.
async fn announce(cluster: &Cluster, state: AnnouncedState) {
    let announced = cluster.set_metadata(|metadata| metadata.announced = state);
    match timeout(ANNOUNCE_MAX, announced).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => warn!(%error, ?state, "the new state could not be announced"),
        Err(_) => warn!(
            ?state,
            "the new state could not be announced: gossip is not responding"
        ),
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
        // A sender that is gone closes it as well.
        let _ = closed.wait_for(|closed| *closed).await;
    };
    let served = listener
        .serve(&credentials, routes, Limits::default(), statistics, closing)
        .await;
    if let Err(error) = served {
        error!(%error, "the peer port failed");
    }
}

/// The signals that end the agent, and SIGHUP: many send it to a server for it to read its configuration again, and
/// unheeded it would end the process where it stands.
struct Signals {
    terminate: tokio::signal::unix::Signal,
    interrupt: tokio::signal::unix::Signal,
    hangup: tokio::signal::unix::Signal,
}

impl Signals {
    fn new() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
        })
    }

    /// Waits for one that ends the agent.
    async fn next(&mut self) -> &'static str {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => return "SIGTERM",
                _ = self.interrupt.recv() => return "SIGINT",
                _ = self.hangup.recv() => warn!(
                    "SIGHUP ignored: restart the agent to apply a new configuration; certificates are \
                     reloaded automatically"
                ),
            }
        }
    }
}
