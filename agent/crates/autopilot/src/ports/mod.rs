//! Makes the `ports` of the app and its services work on every node.
//!
//! A node accepts a port's connections while the service does not run there, or always if the service has moved to
//! loopback. It passes each connection, through the tunnel between agents, to a node on which the service is up. The
//! client waits while there is none, as during a handover.
//!
//! The bytes are not parsed, so TLS stays the service's own. `relay` copies them, and ends a connection between two
//! exchanges when its service or this agent is about to stop.

pub(crate) mod relay;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use basic_agent_api_types::app_reason::AppReason;
use basic_agent_api_types::exact::{Finding, Kind};
use basic_agent_config::{ForwardedPort, Settings};
use basic_agent_control::instrumentation::{Encoder, Monitored};
use basic_agent_control::os::addresses;
use basic_agent_wiring::PortTunnels;
use basic_agent_wiring::hold::Holds;
use basic_agent_wiring::writer::Writer;
use basic_balancer::Stream;
use basic_membership::Cluster;
use basic_os::listeners;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::io::duplex;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};

use crate::service::Service;
use crate::supervisor::Supervisor;

/// The clients of all ports together. Further ones wait in the kernel's queue.
const CONNECTIONS_MAX: u32 = 2048;
/// How long a client waits for a node on which the service is up. A request to the proxy waits as long.
const WAIT_MAX: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const BIND_INTERVAL: Duration = Duration::from_secs(1);
/// A port may be taken for this long without a finding, because a stopped service may still be closing it.
const BIND_GRACE: Duration = Duration::from_secs(10);
/// How long systemd may take to close its copy of a socket.
const RELEASE_MAX: Duration = Duration::from_secs(2);
/// How long the connections may last once the agent stops.
const STOP_MAX: Duration = Duration::from_secs(10);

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
}

/// This node's part in the forwarded ports.
pub struct Forwarder {
    parts: Parts,
    ports: Vec<(ForwardedPort, Arc<Service>)>,
    permits: Arc<Semaphore>,
    /// The ports that cannot be bound, each with the cause and since when.
    closed: Mutex<BTreeMap<u16, (String, Instant)>>,
}

impl Forwarder {
    /// Nothing is bound before [`Forwarder::run`].
    pub fn new(settings: &Settings, parts: Parts) -> Arc<Self> {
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
        Arc::new(Self {
            parts,
            ports,
            permits: Arc::new(Semaphore::new(CONNECTIONS_MAX as usize)),
            closed: Mutex::default(),
        })
    }

    /// Returns once `stopping` is true and the connections have ended.
    pub async fn run(self: Arc<Self>, stopping: watch::Receiver<bool>) {
        let serving = self.ports.iter();
        let serving = serving.map(|(port, service)| self.serve(*port, service, &stopping));
        tokio::select! {
            () = has_stopped(stopping.clone()) => {}
            _ = join_all(serving), if !self.ports.is_empty() => {}
        }
        let _ = timeout(STOP_MAX, self.permits.acquire_many(CONNECTIONS_MAX)).await;
    }

    /// The ports of this node's app and services, each with its owner in words.
    pub(crate) fn ports(&self) -> impl Iterator<Item = (u16, String)> {
        self.ports
            .iter()
            .map(|(it, service)| (it.port, service.title()))
    }

    /// Connects to the service of this node that has `port`. It fails unless that service is up.
    pub async fn connect_here(self: Arc<Self>, port: u16) -> io::Result<Box<dyn Stream>> {
        let refusal = |text: &str| io::Error::new(io::ErrorKind::ConnectionRefused, text);
        let found = self.ports.iter().find(|(it, _)| it.port == port);
        let (port, service) = found.ok_or_else(|| refusal("no setting names that port"))?;
        let supervisor = &self.parts.supervisor;
        let health = supervisor.health().borrow().last_error.clone();
        // A web server would accept the connection while the app behind it starts.
        let must_wait = service.is_on_writer() && AppReason::waiting(health.as_deref()).is_some();
        if !service.is_up() || must_wait {
            return Err(refusal("its service is not up"));
        }
        let open = supervisor.context.forwarded.admit();
        let open = open.ok_or_else(|| refusal("its service is about to stop"))?;
        let server = self.socket_for(*port, service)?;
        let server = server.connect(local_address(*port)).await?;
        server.set_nodelay(true)?;
        let (near, far) = duplex(relay::CHUNK);
        let holds = self.parts.holds.clone();
        tokio::spawn(
            async move { relay::run(far, server, open.closing(), holds.as_deref()).await },
        );
        Ok(Box::new(near))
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
        if port.local.is_some() {
            return self.listen(port, stopping).await;
        }
        loop {
            let lent = service.lend_ports().await;
            tokio::select! {
                () = self.listen(port, stopping) => {}
                () = service.wants_ports() => {}
            }
            self.closed.lock().remove(&port.port);
            release(public_address(port)).await;
            drop(lent);
        }
    }

    /// Never returns.
    async fn listen(self: &Arc<Self>, port: ForwardedPort, stopping: &watch::Receiver<bool>) {
        let listener = self.bind(public_address(port)).await;
        loop {
            let Ok(permit) = self.permits.clone().acquire_owned().await else {
                return;
            };
            let client = match listener.accept().await {
                Ok((client, _)) => client,
                Err(error) => {
                    debug!(%error, port = port.port, "connection not accepted");
                    sleep(RETRY_INTERVAL).await;
                    continue;
                }
            };
            let (this, stopping) = (self.clone(), stopping.clone());
            tokio::spawn(async move {
                this.forward(client, port.port, stopping).await;
                drop(permit);
            });
        }
    }

    async fn bind(&self, address: SocketAddr) -> TcpListener {
        let port = address.port();
        loop {
            let bound = listeners::tcp(address, || bind(address)).and_then(TcpListener::from_std);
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

    async fn forward(
        self: Arc<Self>,
        client: TcpStream,
        port: u16,
        stopping: watch::Receiver<bool>,
    ) {
        let _ = client.set_nodelay(true);
        let deadline = Instant::now() + WAIT_MAX;
        while Instant::now() < deadline {
            if let Some(server) = self.connect_anywhere(port).await {
                return relay::run(client, server, has_stopped(stopping), None).await;
            }
            sleep(RETRY_INTERVAL).await;
        }
        warn!(
            port,
            "closing a client's connection, because its service is up on no node"
        );
    }

    /// The writer comes first. A web server answers the challenges for its certificates there.
    async fn connect_anywhere(self: &Arc<Self>, port: u16) -> Option<Box<dyn Stream>> {
        let writer = self.parts.writer.status().status.report.writer;
        let is_writer = |id: &str| writer.as_deref() == Some(id);
        let only_writer =
            (self.ports.iter()).any(|(it, service)| it.port == port && service.is_on_writer());
        let members = self.parts.cluster.members();
        let live = members.iter().filter(|it| it.live);
        let mut nodes = Vec::from_iter(live.filter(|it| !only_writer || is_writer(it.id.as_str())));
        nodes.sort_by_key(|it| (!is_writer(it.id.as_str()), !it.is_self));
        for node in nodes {
            let connecting = async {
                if node.is_self {
                    self.clone().connect_here(port).await
                } else {
                    self.parts.tunnels.connect(node, port).await
                }
            };
            match timeout(CONNECT_TIMEOUT, connecting)
                .await
                .map_err(io::Error::from)
                .flatten()
            {
                Ok(server) => return Some(server),
                Err(error) => {
                    debug!(%error, port, node = %node.id, "a node does not take a connection");
                }
            }
        }
        None
    }
}

impl Monitored for Forwarder {
    fn exact_findings(&self) -> Vec<Finding> {
        let node = &self.parts.cluster.identity().id;
        let closed = self.closed.lock();
        let lasting = closed
            .iter()
            .filter(|(_, (_, since))| since.elapsed() > BIND_GRACE);
        let finding = |(port, (cause, _)): (&u16, &(String, Instant))| {
            Finding::error(
                Kind::PortTaken,
                format!("{node} cannot forward port {port}"),
            )
            .about(node)
            .subject(format!("port {port}"))
            .cause(cause)
            .evidence(format!(
                "`sudo ss -ltnp 'sport = :{port}'` on that host names the program that has it"
            ))
            .next("stop that program, or remove the port from the settings. The agent keeps trying")
        };
        lasting.map(finding).collect()
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let free = u32::try_from(self.permits.available_permits()).unwrap_or(CONNECTIONS_MAX);
        encoder.gauge(
            "forwarded_connections",
            "Open connections of clients to this node's forwarded ports.",
            CONNECTIONS_MAX.saturating_sub(free),
        )
    }
}

impl fmt::Debug for Forwarder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Forwarder").finish_non_exhaustive()
    }
}

fn public_address(port: ForwardedPort) -> SocketAddr {
    if port.is_loopback {
        (Ipv4Addr::LOCALHOST, port.port).into()
    } else {
        addresses::any(port.port)
    }
}

fn local_address(port: ForwardedPort) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port.local.unwrap_or(port.port)).into()
}

/// The standard library's backlog is too short for the clients that arrive during a restart.
fn bind(address: SocketAddr) -> io::Result<std::net::TcpListener> {
    const BACKLOG: u32 = 1024;
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        TcpSocket::new_v6()?
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)?.into_std()
}

/// Returns once the service can bind the port.
async fn release(address: SocketAddr) {
    listeners::release(address);
    let freed = async {
        while bind(address).is_err() {
            sleep(RETRY_INTERVAL / 5).await;
        }
    };
    let _ = timeout(RELEASE_MAX, freed).await;
}

async fn has_stopped(mut stopping: watch::Receiver<bool>) {
    let _ = stopping.wait_for(|it| *it).await;
}
