//! The ports of `[public] passthrough`, whose programs see each client's own address.
//!
//! The node that accepts a connection chooses the one that serves it, and that one connects to its unchanged server.

use std::future::pending;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_agent_cluster::health::LocalHealth;
use basic_agent_cluster::os::addresses;
use basic_agent_types::autopilot::Phase;
use basic_agent_types::candidacy::{ConditionKind, NodeCondition, Symptom};
use basic_balancer::probe::AppState;
use basic_membership::{AnnouncedState, Member};
use basic_os::unit;
use futures_util::future::{FutureExt as _, OptionFuture, join_all};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::{CONNECT_TIMEOUT, Client, Forwarder, Local, RETRY_INTERVAL, refusal, transparent};
use crate::rules::{self, LISTENER_PORT};

/// Asks a node to make its web server end its connections in order.
pub(super) const RETIRE: &str = "ports.retire.1";
/// How long a web server gets for that, before the agent ends the connections that seem idle.
const RETIRE_TIME: Duration = Duration::from_millis(4500);
/// How long a ready node's server may refuse connections, as in its own restart, before the client's is closed too.
const REFUSED_MAX: Duration = Duration::from_millis(700);

/// In a rush, the nodes' checks fail within this time of each other.
const BETTER_NODE_MIN: Duration = Duration::from_secs(4);

/// A container's addresses and its published ports, as long as its main process is this one.
pub(super) struct Located {
    pid: i32,
    addresses: Vec<IpAddr>,
    published: Vec<(SocketAddr, u16)>,
}

impl Forwarder {
    /// Never returns.
    pub(super) async fn pass_through(self: &Arc<Self>, stopping: &watch::Receiver<bool>) {
        if self.public.is_passthrough() {
            let mut loopback = vec![IpAddr::from(Ipv4Addr::LOCALHOST)];
            loopback.extend(rules::has_ipv6().then_some(IpAddr::from(Ipv6Addr::LOCALHOST)));
            let listening = loopback.into_iter().map(|address| {
                self.listen(
                    (address, LISTENER_PORT).into(),
                    transparent::socket,
                    stopping,
                )
            });
            tokio::join!(
                join_all(listening),
                self.drain_when_unfit(),
                self.retire_when_drained(),
                self.keep_asking_for_loads(),
                self.keep_checking_path()
            );
        }
        pending::<()>().await;
    }

    /// Connects to this node's server from the client's address. `None` if the port is closed although the node is ready.
    pub(super) async fn connect_as(&self, client: Client) -> io::Result<Option<Local>> {
        let supervisor = &self.parts.supervisor;
        let began = Instant::now();
        loop {
            if !self.stays_here(client) && !self.takes_visitors(&supervisor.health().borrow()) {
                return Err(refusal("its app is not serving"));
            }
            let open = supervisor
                .context
                .forwarded
                .admit()
                .ok_or_else(|| refusal("its app is about to stop"))?;
            match self.connect_unchecked(client).await {
                Ok(server) if self.is_kept_from_container(client, &server)? => return Ok(None),
                Ok(server) => return Ok(Some(Local { server, open })),
                // This host lacks the client's family. A prompt failure lets the client try the other.
                Err(error)
                    if error.kind() == ErrorKind::NetworkUnreachable
                        && self.has_last_word(client.port) =>
                {
                    return Ok(None);
                }
                Err(error)
                    if error.kind() != ErrorKind::ConnectionRefused
                        || !self.has_last_word(client.port) =>
                {
                    return Err(error);
                }
                Err(_) if began.elapsed() > REFUSED_MAX => return Ok(None),
                Err(_) => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    /// Only the connection tells the container's own port, which a rule may name.
    fn is_kept_from_container(&self, client: Client, server: &TcpStream) -> io::Result<bool> {
        let mut ports = self.ports.iter();
        if !ports.any(|(own, service)| own.port == client.port && service.container().is_some()) {
            return Ok(false);
        }
        let target = server.peer_addr()?;
        let bans = &self.clients.bans;
        Ok(!target.ip().is_loopback()
            && bans.keeps_from_container(client.from, client.port, target.port())
            // The set-up checks the visitor's path from this address.
            && transparent::foreign_address(self.parts.advertised) != Some(client.from))
    }

    /// Whatever the state of the app.
    pub(super) async fn connect_unchecked(&self, client: Client) -> io::Result<TcpStream> {
        let from = client.from;
        if self.public.ports.contains(&client.port) {
            // systemd keeps the port of a stopping agent open, and the stop would wait for a connection in its queue.
            if self.parts.cluster.metadata().announced != AnnouncedState::Active {
                return Err(refusal("its proxy is starting or stopping"));
            }
            return self.clients.connect_to_proxy(from, client.port).await;
        }
        let server = match self.ports.iter().find(|(own, _)| own.port == client.port) {
            Some((port, service)) if service.container().is_some() => {
                match self.in_container(client.port, from).await? {
                    Some(address) => transparent::connect(from, address).await?,
                    // The engine itself hides such a client behind the network's gateway.
                    None => TcpStream::connect(super::local_address(*port)).await?,
                }
            }
            _ => {
                let own = client.to.map_or_else(|| addresses::source_for(from), Ok)?;
                transparent::connect(from, (own, client.port).into()).await?
            }
        };
        server.set_nodelay(true)?;
        Ok(server)
    }

    /// Returns when the maintenance mode closes this port.
    pub(super) async fn maintenance_begins(&self, port: u16) {
        let page = self
            .maintenance
            .get()
            .filter(|_| self.public.web_ports.contains(&port));
        let beginning =
            page.map(|page| async { page.since.clone().wait_for(Option::is_some).await.is_ok() });
        if OptionFuture::from(beginning).await != Some(true) {
            pending::<()>().await;
        }
    }

    /// Only a web server knows whether a silent connection has a request in progress, so it gets time to end them first.
    /// Returns how long it has waited.
    pub(super) async fn await_retirement(&self, port: u16) -> Duration {
        if self.public.server.is_none() || !self.public.web_ports.contains(&port) {
            return Duration::ZERO;
        }
        sleep(RETIRE_TIME).await;
        RETIRE_TIME
    }

    /// A graceful reload makes the web server finish its requests, and close its idle connections.
    pub(super) async fn retire(&self) {
        let Some(server) = self
            .public
            .server
            .as_ref()
            .filter(|_| self.parts.supervisor.context.forwarded.count() > 0)
        else {
            return;
        };
        info!(
            unit = server.unit,
            "reloading the web server, so that it ends its connections"
        );
        let reload = ["--no-block", "reload", "--", &server.unit];
        match timeout(CONNECT_TIMEOUT, unit::call(&reload)).await {
            Ok(Ok(_)) => {}
            outcome => warn!(
                ?outcome,
                "cannot reload the web server; its connections are ended once they are silent"
            ),
        }
    }

    /// Whether a client on loopback gets this host's server, whatever the state of the app. It may be a part of the app, for
    /// whose start the node is waiting.
    pub(super) fn stays_here(&self, client: Client) -> bool {
        let supervisor = &self.parts.supervisor;
        let is_writers = supervisor.context.is_app_on_writer()
            || self.public.writer_ports.contains(&client.port);
        let is_local = client.from.is_loopback() && client.to.is_some();
        is_local && (!is_writers || *supervisor.is_placed.borrow())
    }

    fn takes_visitors(&self, health: &LocalHealth) -> bool {
        self.parts.supervisor.is_started()
            && health.state != AppState::Unknown
            && health.hold.is_none()
    }

    /// Whether neither another node nor a service that is starting here would accept a connection to this port.
    fn has_last_word(&self, port: u16) -> bool {
        let supervisor = &self.parts.supervisor;
        let is_writers =
            supervisor.context.is_app_on_writer() || self.public.writer_ports.contains(&port);
        // A proxy that has closed its port is about to hand over.
        is_writers
            && self.public.is_passthrough()
            && *supervisor.is_placed.borrow()
            && supervisor
                .all()
                .all(|service| service.phase() != Phase::Starting)
    }

    /// A web server keeps its connections when the app behind it stops, and would respond to them with errors.
    async fn drain_when_unfit(&self) {
        let supervisor = &self.parts.supervisor;
        let mut health = supervisor.health();
        let is_fit = |health: &LocalHealth| {
            self.takes_visitors(health)
                && (health.is_healthy() || supervisor.context.is_app_on_writer())
        };
        while health.wait_for(is_fit).await.is_ok()
            && health.wait_for(|health| !is_fit(health)).await.is_ok()
        {
            tokio::select! {
                () = self.until_drain_helps() => drop(supervisor.context.forwarded.begin_drain()),
                () = health.wait_for(is_fit).map(drop) => {}
            }
        }
    }

    /// An app that only responds late keeps its connections, until another node has been better for some time.
    async fn until_drain_helps(&self) {
        let supervisor = &self.parts.supervisor;
        let is_only_late = || {
            let is_late = |condition: &NodeCondition| {
                condition.kind == ConditionKind::AppFailing
                    && condition.symptom == Some(Symptom::Silent)
            };
            let takes_visitors = self.takes_visitors(&supervisor.health().borrow());
            takes_visitors && supervisor.context.conditions.own().iter().any(is_late)
        };
        let mut alike_at = Instant::now();
        while is_only_late() && alike_at.elapsed() < BETTER_NODE_MIN {
            let members = self.parts.cluster.members();
            let is_better =
                |member: &Member| !member.is_self && member.live && member.metadata.app.healthy;
            let is_working = supervisor
                .context
                .forwarded
                .slow_responses
                .has_one_within(BETTER_NODE_MIN);
            if is_working || !members.iter().any(is_better) {
                alike_at = Instant::now();
            }
            sleep(5 * RETRY_INTERVAL).await;
        }
    }

    async fn retire_when_drained(&self) {
        loop {
            self.parts.supervisor.context.forwarded.next_drain().await;
            self.retire().await;
        }
    }

    /// `None` for a client of this host, and if the container has no address of the client's family.
    async fn in_container(&self, port: u16, client: IpAddr) -> io::Result<Option<SocketAddr>> {
        let (forwarded, service) = self
            .ports
            .iter()
            .find(|(own, _)| own.port == port)
            .expect("the caller has found it");
        let pid = service
            .status()
            .pid
            .filter(|_| service.is_up())
            .ok_or_else(|| refusal("its container is not up"))?;
        let mut known = self.containers.lock().await;
        if known.get(&port).is_none_or(|located| located.pid != pid) {
            let compose = self
                .parts
                .supervisor
                .context
                .compose()
                .expect("a container has a project");
            let containers = compose.containers().await?;
            let listed = containers.iter().find(|listed| {
                Some(listed.service()) == service.container() && listed.is_running()
            });
            let container = compose
                .engine
                .container(
                    &listed
                        .ok_or_else(|| refusal("its container is not running"))?
                        .id,
                )
                .await?;
            known.insert(
                port,
                Located {
                    pid,
                    addresses: container.routed_addresses(),
                    published: container.published(),
                },
            );
        }
        let Located {
            addresses,
            published,
            ..
        } = &known[&port];
        let found = published
            .iter()
            .find(|(address, _)| address.port() == forwarded.local.unwrap_or(port));
        let (_, target) =
            found.ok_or_else(|| io::Error::other("its container does not publish that port"))?;
        let address = addresses
            .iter()
            .find(|address| address.is_ipv4() == client.is_ipv4() && !client.is_loopback());
        // The responses to a client in the container's own network would not pass through this host.
        let address = address.filter(|address| {
            addresses::source_for(**address).ok() != addresses::source_for(client).ok()
        });
        Ok(address.map(|address| SocketAddr::new(*address, *target)))
    }
}
