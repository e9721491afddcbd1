//! Makes the `ports` of the app and its services work on every node.
//!
//! A node accepts a port's connections while the service does not run there, or always if the service has moved to
//! loopback. It passes each connection, through the tunnel between agents, to a node on which the service is up. The
//! client waits while there is none, as during a handover.
//!
//! The bytes are not parsed, so TLS stays the service's own. The tunnel's `port_relay` copies them, and ends a connection
//! between two exchanges when its service or this agent is about to stop. With `passthrough`, the service also sees the
//! client's own address, through a `transparent` socket. [`sampling`] judges a release whose responses the proxy does not
//! see.
//!
//! `route` finds the node for a connection. If there are several, `balancing` chooses, by a strategy or by their `loads`.
//! `stores` forwards the ports of the stores that stay on one host. `survey` finds out on which nodes a port responds, and
//! `path` whether a visitor's connection can reach this node's server.

mod balancing;
mod clients;
mod ending;
mod loads;
mod passthrough;
mod path;
mod route;
pub mod sampling;
mod stores;
mod survey;
pub mod transparent;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fmt, io};

use basic_agent_app::connections::Open;
use basic_agent_app::service::Service;
use basic_agent_app::supervisor::Supervisor;
use basic_agent_cluster::checks;
use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_cluster::operations::Strategies;
use basic_agent_cluster::os::addresses;
use basic_agent_cluster::routing::maintenance_page::MaintenancePage;
use basic_agent_cluster::rpc::Rpc;
use basic_agent_cluster::stores::hold::Holds;
use basic_agent_cluster::tunnel::client::PortTunnels;
use basic_agent_cluster::tunnel::port_relay::{self, BUSY_MAX};
use basic_agent_cluster::tunnel::relay::PORT_CONNECTIONS_MAX;
use basic_agent_cluster::tunnel::transfers::Transfers;
use basic_agent_cluster::writer::Writer;
use basic_agent_config::PublicConfig;
use basic_agent_config::{Config, ForwardedPort, Loaded, StoreSettings};
use basic_agent_types::finding::Finding;
use basic_balancer::ClientFilter;
use basic_balancer::Stream;
use basic_balancer::{Claim, ResourceBudget};
use basic_membership::Cluster;
use basic_os::listeners;
use basic_writer::{Threads, accept_for};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::io::AsyncReadExt as _;
use tokio::io::duplex;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::SetOnce;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{debug, info};

use self::balancing::{Balancing, Timed};
use self::route::Route;
use crate::bans::KnownBans;

/// Returns the number of a node's open connections.
const CONNECTIONS: &str = "ports.connections.1";
/// The clients of all ports together. Further ones wait in the kernel's queue.
const CONNECTIONS_MAX: u32 = PORT_CONNECTIONS_MAX as u32;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const BIND_INTERVAL: Duration = Duration::from_secs(1);
/// A port may be taken for this long without a finding, because a stopped service may still be closing it.
const BIND_GRACE: Duration = Duration::from_secs(10);
/// How long systemd may take to close its copy of a socket.
const RELEASE_MAX: Duration = Duration::from_secs(2);
/// How long the connections may last once the drain has begun. New visitors wait meanwhile.
const STOP_MAX: Duration = Duration::from_secs(6);

/// What the forwarding works with.
pub struct Parts {
    /// The membership.
    pub cluster: Cluster,
    /// Reaches the other nodes.
    pub tunnels: PortTunnels,
    /// Its node is tried first.
    pub writer: Writer,
    /// Runs this node's app and services.
    pub supervisor: Arc<Supervisor>,
    /// What a service's responses wait for.
    pub holds: Option<Arc<Holds>>,
    /// This node's address for the others.
    pub advertised: IpAddr,
    /// Reaches the other nodes' forwarders.
    pub rpc: Rpc,
    /// The descriptors that it shares with the proxy.
    pub resources: Arc<ResourceBudget>,
}

/// This node's part in the forwarded ports.
pub struct Forwarder {
    parts: Parts,
    ports: Vec<(ForwardedPort, Arc<Service>)>,
    permits: Arc<Semaphore>,
    threads: Threads,
    public: PublicConfig,
    began: Instant,
    clients: Arc<clients::Clients>,
    balancing: Balancing,
    /// Whether a visitor has entered here, or has been passed here, since the last check of the `path`.
    is_visited: AtomicBool,
    /// It needs the certificates, which are opened later.
    maintenance: SetOnce<MaintenancePage>,
    /// By public port.
    containers: tokio::sync::Mutex<BTreeMap<u16, passthrough::Located>>,
    /// The ports that cannot be bound, each with the cause and since when.
    closed: Mutex<BTreeMap<u16, (String, Instant)>>,
    stores: BTreeMap<String, StoreSettings>,
    /// The stores that this node does not reach, each with the cause and since when.
    silent_stores: Mutex<BTreeMap<String, (String, Instant)>>,
    transfers: Transfers,
    is_stopping: watch::Sender<bool>,
}

/// What is known about a client's connection.
#[derive(Clone, Copy)]
struct Client {
    port: u16,
    from: IpAddr,
    /// The address at which it has arrived, if that is one of this host.
    to: Option<IpAddr>,
}

/// A connection to a service of this node.
struct Local {
    server: TcpStream,
    open: Open,
}

impl Forwarder {
    /// Nothing is bound before [`Forwarder::run`].
    pub fn new(settings: &Config, parts: Parts) -> Arc<Self> {
        let mut ports = Vec::new();
        for service in parts.supervisor.all() {
            let own = match settings.services.get(&service.name) {
                Some(own) => &own.ports,
                None if service.is_app() => &settings.ports,
                None => continue,
            };
            ports.extend(own.iter().map(|port| (*port, service.clone())));
        }
        ports.retain(|_| !settings.node.is_witness());
        let public = if settings.node.is_witness() {
            PublicConfig::default()
        } else {
            settings.public.clone()
        };
        let this = Arc::new(Self {
            parts,
            ports,
            public,
            began: Instant::now(),
            clients: Arc::default(),
            balancing: Balancing::new(),
            is_visited: AtomicBool::new(false),
            maintenance: SetOnce::new(),
            containers: tokio::sync::Mutex::default(),
            permits: Arc::new(Semaphore::new(CONNECTIONS_MAX as usize)),
            threads: Threads::for_relay("port-relay"),
            closed: Mutex::default(),
            stores: settings.stores.clone(),
            silent_stores: Mutex::default(),
            transfers: Transfers::default(),
            is_stopping: watch::Sender::new(false),
        });
        let asked = Arc::downgrade(&this);
        this.parts.rpc.handle(survey::METHOD, move |ports| {
            let this = basic_agent_cluster::rpc::running(&asked);
            async move { this?.report(ports).await.map_err(|error| error.to_string()) }
        });
        let asked = Arc::downgrade(&this);
        this.parts.rpc.handle(passthrough::RETIRE, move |()| {
            let this = basic_agent_cluster::rpc::running(&asked);
            async move {
                this?.retire().await;
                Ok(())
            }
        });
        let asked = Arc::downgrade(&this);
        this.parts.rpc.handle(CONNECTIONS, move |()| {
            std::future::ready(
                basic_agent_cluster::rpc::running(&asked).map(|this| this.connections()),
            )
        });
        let asked = Arc::downgrade(&this);
        this.parts.rpc.handle(loads::METHOD, move |()| {
            let this = basic_agent_cluster::rpc::running(&asked);
            std::future::ready(this.map(|this| this.balancing.loads.own()))
        });
        this
    }

    /// The open connections of all nodes that respond. `None` if no port is forwarded.
    pub async fn cluster_connections(&self) -> Option<usize> {
        if self.ports.is_empty() && !self.public.is_passthrough() {
            return None;
        }
        let counts = self
            .parts
            .rpc
            .call_all::<usize>(CONNECTIONS, &(), Duration::from_secs(1))
            .await;
        Some(counts.into_iter().flat_map(|(_, count)| count).sum())
    }

    /// The bans that this node's forwarder and proxy apply.
    pub fn bans(&self) -> Arc<KnownBans> {
        self.clients.bans.clone()
    }

    /// The proxy must have this filter before it accepts a connection.
    pub fn client_filter(&self) -> Arc<dyn ClientFilter> {
        self.clients.clone()
    }

    /// The clients of `[public] web_ports` wait until this is called.
    pub fn set_maintenance_page(&self, page: MaintenancePage) {
        let _ = self.maintenance.set(page);
    }

    /// The proxy's strategy applies to the passed connections from now on.
    pub fn set_strategies(&self, strategies: Strategies, settings: watch::Receiver<Loaded>) {
        let _ = self.balancing.strategies.set((strategies, settings));
    }

    /// The open connections of this node's clients.
    pub fn connections(&self) -> usize {
        CONNECTIONS_MAX as usize - self.permits.available_permits()
    }

    /// Before a stop: returns once the downloads and uploads that are moving now have ended. All clients are served meanwhile.
    pub async fn finish_transfers(&self) {
        self.transfers.ended().await;
    }

    /// Returns once `stopping` is true and the connections have ended.
    pub async fn run(self: Arc<Self>, stopping: watch::Receiver<bool>) {
        let serving = self.ports.iter();
        let serving = serving.map(|(port, service)| self.serve(*port, service, &stopping));
        tokio::select! {
            () = has_stopped(stopping.clone()) => {}
            _ = join_all(serving), if !self.ports.is_empty() => {}
            () = self.pass_through(&stopping) => {}
        }
        self.is_stopping.send_replace(true);
        let deadline = tokio::time::Instant::now() + STOP_MAX;
        let served = self.parts.supervisor.context.forwarded.count();
        if self.public.server.is_some() && self.connections() + served > 0 {
            // Without a response, the connections are ended once they are silent.
            self.parts
                .rpc
                .call_all::<()>(passthrough::RETIRE, &(), CONNECT_TIMEOUT)
                .await;
        }
        let _ = timeout_at(deadline, self.permits.acquire_many(CONNECTIONS_MAX)).await;
    }

    /// The ports of this node's app and services, each with its owner in words.
    pub fn ports(&self) -> impl Iterator<Item = (u16, String)> {
        self.ports
            .iter()
            .map(|(forwarded, service)| (forwarded.port, service.title()))
    }

    /// Connects a peer's client at `from` to the service or the store of this node that has `port`.
    pub async fn connect_for_peer(
        self: Arc<Self>,
        port: u16,
        from: IpAddr,
    ) -> io::Result<Box<dyn Stream>> {
        if let Some((_, store, address)) = self.store_at(port) {
            return self.admit_to_store(store, address, from).await;
        } else if *self.is_stopping.borrow() && self.public.passthrough.contains(&port) {
            // The web server's reload would not end this connection, and the successor would have to wait for it.
            return Err(refusal("its agent is stopping"));
        }
        let (near, mut far) = duplex(port_relay::CHUNK);
        let ending = ending::Ending::default();
        let failure = ending.0.clone();
        if let Some(local) = self
            .connect_client(Client {
                port,
                from,
                to: None,
            })
            .await?
        {
            tokio::spawn(async move {
                let closing = self.outlives_reload(port);
                let outcome = self.relay_here(&mut far, local, port, closing).await;
                *failure.lock() = outcome.err();
            });
        }
        let (responses, requests) = tokio::io::split(near);
        Ok(Box::new(tokio::io::join(responses.chain(ending), requests)))
    }

    /// Fails unless the service of this node that has `port` accepts connections.
    pub async fn check_here(&self, port: u16) -> io::Result<()> {
        self.connect_here(port).await.map(drop)
    }

    async fn connect_client(&self, client: Client) -> io::Result<Option<Local>> {
        let is_site = |ports: &[u16]| ports.contains(&client.port);
        if is_site(&self.public.passthrough) || is_site(&self.public.ports) {
            self.is_visited.store(true, Ordering::Relaxed);
            self.connect_as(client).await
        } else {
            self.connect_here(client.port).await.map(Some)
        }
    }

    /// Returns when a peer's connection to the web server must end because this agent stops.
    ///
    /// The web server's reload misses a connection that opens at the same time, and a busy one would delay the stop until
    /// its timeout.
    async fn outlives_reload(&self, port: u16) -> Duration {
        has_stopped(self.is_stopping.subscribe()).await;
        if self.await_retirement(port).await.is_zero() {
            // The tunnel ends the connections to other services.
            std::future::pending::<()>().await;
        }
        BUSY_MAX
    }

    async fn relay_here(
        &self,
        client: &mut dyn Stream,
        local: Local,
        port: u16,
        closing: impl Future<Output = Duration> + Send,
    ) -> io::Result<()> {
        let Local { mut server, open } = local;
        let closing = async {
            tokio::select! {
                grace = closing => grace,
                // The service stops soon after a drain has begun, and its web server would then respond with errors.
                () = open.closing() => BUSY_MAX.saturating_sub(self.await_retirement(port).await),
            }
        };
        let cut = async {
            has_stopped(self.is_stopping.subscribe()).await;
            sleep(STOP_MAX).await;
        };
        let closing = pin!(closing);
        tokio::select! {
            outcome = port_relay::run(client, &mut server, closing, Some(self.serving()), &self.transfers) => outcome,
            () = cut => Err(io::ErrorKind::ConnectionAborted.into()),
        }
    }

    fn serving(&self) -> port_relay::Serving<'_> {
        port_relay::Serving {
            holds: self.parts.holds.as_deref(),
            slow_responses: &self.parts.supervisor.context.forwarded.slow_responses,
        }
    }

    /// It fails unless the service is up.
    async fn connect_here(&self, port: u16) -> io::Result<Local> {
        let found = self
            .ports
            .iter()
            .find(|(forwarded, _)| forwarded.port == port);
        let (port, service) = found.ok_or_else(|| refusal("no setting names that port"))?;
        let supervisor = &self.parts.supervisor;
        let hold = supervisor.health().borrow().hold;
        // A web server would accept the connection while the app behind it starts.
        let must_wait = service.is_on_writer() && hold.is_some();
        if !service.is_up() || must_wait {
            return Err(refusal("its service is not up"));
        }
        let open = supervisor.context.forwarded.admit();
        let open = open.ok_or_else(|| refusal("its service is about to stop"))?;
        let server = self.socket_for(*port, service)?;
        basic_os::direct::exempt((&server).into(), Ipv4Addr::LOCALHOST.into())?;
        let server = server.connect(local_address(*port)).await?;
        server.set_nodelay(true)?;
        Ok(Local { server, open })
    }

    /// A client from elsewhere must not pass a rule that admits only loopback, so its connection gets this host's address.
    fn socket_for(&self, port: ForwardedPort, service: &Service) -> io::Result<TcpSocket> {
        let socket = TcpSocket::new_v4()?;
        // A container sees its network's gateway in any case.
        if port.is_loopback || service.container().is_some() {
            return Ok(socket);
        }
        let source = addresses::outward(self.parts.advertised);
        let source = source.ok_or_else(|| {
            io::Error::other("this host has no IPv4 address but loopback, so the client would appear to be local")
        })?;
        socket.bind((source, 0).into())?;
        Ok(socket)
    }

    /// Never returns.
    async fn serve(
        self: &Arc<Self>,
        port: ForwardedPort,
        service: &Service,
        stopping: &watch::Receiver<bool>,
    ) {
        let address = if port.is_loopback {
            (Ipv4Addr::LOCALHOST, port.port).into()
        } else {
            addresses::public(port.port, &self.public.ipv4_only)
        };
        if port.local.is_some() {
            return self.listen(address, socket, stopping).await;
        }
        loop {
            let lent = service.lend_ports().await;
            tokio::select! {
                () = self.listen(address, socket, stopping) => {}
                () = service.wants_ports() => {}
            }
            self.closed.lock().remove(&port.port);
            release(address).await;
            drop(lent);
        }
    }

    /// Never returns.
    async fn listen(
        self: &Arc<Self>,
        address: SocketAddr,
        new_socket: NewSocket,
        stopping: &watch::Receiver<bool>,
    ) {
        let listener = self.bind(address, new_socket).await;
        loop {
            let runtime = self.threads.next_runtime();
            let (client, descriptors) = self.accept(&listener, &runtime).await;
            let Ok(permit) = self.permits.clone().acquire_owned().await else {
                return;
            };
            let (this, stopping) = (self.clone(), stopping.clone());
            runtime.spawn(async move {
                if let Err(error) = this.forward(client, stopping).await {
                    debug!(%error, "a forwarded connection has failed");
                }
                drop((permit, descriptors));
            });
        }
    }

    /// Returns a client whose socket belongs to `runtime`, with the descriptors for both of its connections.
    async fn accept(
        &self,
        listener: &TcpListener,
        runtime: &Handle,
    ) -> (TcpStream, impl Send + use<>) {
        loop {
            // The stores must not run out of descriptors, so further clients wait in the kernel's queue.
            let claim = || Claim::descriptor(self.parts.resources.clone());
            if let Some(descriptors) = claim().zip(claim()) {
                match accept_for(runtime, listener.accept()).await {
                    Ok((client, _)) => return (client, descriptors),
                    Err(error) => debug!(%error, ?listener, "connection not accepted"),
                }
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn bind(&self, address: SocketAddr, new_socket: NewSocket) -> TcpListener {
        let port = address.port();
        loop {
            let bound = listeners::tcp(address, || bind(address, new_socket))
                .and_then(TcpListener::from_std);
            match bound {
                Ok(listener) => {
                    info!(%address, "forwarding a port");
                    self.closed.lock().remove(&port);
                    return listener;
                }
                Err(error) => {
                    let mut closed = self.closed.lock();
                    closed
                        .entry(port)
                        .or_insert_with(|| (error.to_string(), Instant::now()));
                }
            }
            sleep(BIND_INTERVAL).await;
        }
    }

    async fn forward(&self, stream: TcpStream, stopping: watch::Receiver<bool>) -> io::Result<()> {
        stream.set_nodelay(true)?;
        // A diverted connection keeps the address for which it was meant.
        let to = stream.local_addr()?;
        let port = to.port();
        let from = stream.peer_addr()?.ip().to_canonical();
        if !self.public.passthrough.contains(&port)
            && self.ports.iter().all(|(own, _)| own.port != port)
        {
            return Err(refusal("no setting names that port"));
        } else if self.clients.bans.excludes(from, port) {
            return Err(refusal("another host's firewall bans the client"));
        } else if self
            .clients
            .bans
            .is_unlisted(from, port, |node| self.writer().as_deref() == Some(node))
        {
            return Err(refusal("the writer's firewall does not admit the client"));
        } else if self.public.web_ports.contains(&port) {
            let page = self.maintenance.wait().await;
            if page.since.borrow().is_some() {
                return Box::pin(page.respond(stream)).await;
            }
        }
        let closing = async {
            tokio::select! {
                () = has_stopped(stopping) => { self.await_retirement(port).await; }
                () = self.maintenance_begins(port) => {}
            }
            BUSY_MAX
        };
        // An idle connection must not carry the memory of this search.
        self.is_visited.store(true, Ordering::Relaxed);
        let (route, choice) = Box::pin(self.await_route(from, to)).await;
        let mut stream = Timed::new(stream, choice);
        let outcome = match route {
            Route::Here(local) => self.relay_here(&mut stream, local, port, closing).await,
            Route::Peer(mut server) => {
                port_relay::run(
                    &mut stream,
                    &mut server,
                    pin!(closing),
                    None,
                    &self.transfers,
                )
                .await
            }
            // It ends after a response, so that the client's next request can reach a new writer.
            Route::WithoutApp(mut server) => {
                port_relay::run(
                    &mut stream,
                    &mut server,
                    pin!(std::future::ready(BUSY_MAX)),
                    Some(self.serving()),
                    &self.transfers,
                )
                .await
            }
            Route::Nowhere => Err(refusal("its service accepts connections on no node")),
        };
        if outcome.is_err() {
            // A reset keeps the client from taking a part of a response for the whole.
            socket2::SockRef::from(&stream.stream).set_linger(Some(Duration::ZERO))?;
        }
        outcome
    }
}

impl Monitored for Forwarder {
    fn findings(&self) -> Vec<Finding> {
        let node = &self.parts.cluster.identity().id;
        let closed = self.closed.lock();
        let lasting = closed
            .iter()
            .filter(|(_, (_, since))| since.elapsed() > BIND_GRACE);
        let finding = |(port, (cause, _)): (&u16, &(String, Instant))| {
            let next = match self.store_at(*port) {
                Some((name, ..)) => format!(
                    "stop and disable that program. If it is a second copy of the store {name}, the app has used it on this host, so move its data to the cluster's store"
                ),
                None => "stop that program, or remove the port from the settings. The agent keeps trying".to_owned(),
            };
            checks::port_taken(
                node.as_str(),
                *port,
                format!("{node} cannot forward port {port}"),
            )
            .cause(cause)
            .next(next)
        };
        let others = self.store_findings().into_iter().chain(self.path_finding());
        lasting.map(finding).chain(others).collect()
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        encoder.gauge(
            "forwarded_connections",
            "Open connections of clients to this node's forwarded ports.",
            self.connections(),
        )
    }
}

impl fmt::Debug for Forwarder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Forwarder").finish_non_exhaustive()
    }
}

type NewSocket = fn(IpAddr) -> io::Result<TcpSocket>;

fn socket(address: IpAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        TcpSocket::new_v6()?
    };
    socket.set_reuseaddr(true)?;
    Ok(socket)
}

fn refusal(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionRefused, text)
}

fn local_address(port: ForwardedPort) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port.local.unwrap_or(port.port)).into()
}

/// The standard library's backlog is too short for the clients that arrive during a restart.
fn bind(address: SocketAddr, new_socket: NewSocket) -> io::Result<std::net::TcpListener> {
    const BACKLOG: u32 = 4096;
    let socket = new_socket(address.ip())?;
    socket.bind(address)?;
    socket.listen(BACKLOG)?.into_std()
}

/// Returns once the service can bind the port.
async fn release(address: SocketAddr) {
    listeners::release(address);
    let freed = async {
        while bind(address, socket).is_err() {
            sleep(RETRY_INTERVAL / 5).await;
        }
    };
    let _ = timeout(RELEASE_MAX, freed).await;
}

async fn has_stopped(mut stopping: watch::Receiver<bool>) {
    let _ = stopping.wait_for(|is_stopping| *is_stopping).await;
}
