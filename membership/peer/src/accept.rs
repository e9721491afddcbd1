//! The listening side: from a TCP connection to an authenticated stream in the
//! queue of its protocol.
//!
//! Three limits apply at any load. At the limit of concurrent handshakes, accepting pauses and the kernel's backlog
//! holds new connections. At the limit of open connections, or of a protocol's queue, a new connection is closed
//! and the peer retries. Only authenticated connections count as open, so other clients cannot displace peers. App
//! connections are counted separately, so requests cannot displace replication.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::LazyConfigAcceptor;

use super::bind::Listener;
use super::credentials::Credentials;
use super::handshake::Refusal;
use super::link::{LinkKeys, LinkStream};
use super::name::PeerName;
use super::notices::Notices;
use super::protocol::Protocol;
use super::statistics::Statistics;
use super::stream::{self, PeerStream};

/// Backoff after `accept` fails, as it does when the process is out of file descriptors. Retrying
/// immediately would only burn a core.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// A connection from an authenticated peer.
#[derive(Debug)]
pub struct Incoming {
    /// The connection's stream.
    pub stream: PeerStream,
    /// The node id in its certificate.
    pub peer: PeerName,
    /// The remote address. Its port is ephemeral.
    pub address: SocketAddr,
}

/// A listener's limits.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum concurrent handshakes. Default 64.
    pub handshakes_max: usize,
    /// Time for one handshake. Default 5 s.
    pub handshake_timeout: Duration,
    /// Maximum open authenticated connections, across all protocols except [`Protocol::App`].
    /// Default 1,024.
    pub connections_max: usize,
    /// Maximum open connections to the app, each of which carries many requests. Default 1,024.
    pub app_connections_max: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            handshakes_max: 64,
            handshake_timeout: Duration::from_secs(5),
            connections_max: 1024,
            app_connections_max: 1024,
        }
    }
}

/// Maps protocols to their handlers' queues. A protocol without a route is rejected during the
/// handshake.
#[derive(Debug, Default)]
pub struct Routes {
    queues: Vec<(Protocol, mpsc::Sender<Incoming>)>,
    links: Option<LinkKeys>,
}

impl Routes {
    /// Creates an empty set of routes.
    pub fn new() -> Routes {
        Routes::default()
    }

    /// Serves `protocol` through the returned queue, in which at most `waiting_max`
    /// connections wait; further ones are closed. A second route for the same
    /// protocol takes the place of the first.
    pub fn serve(&mut self, protocol: Protocol, waiting_max: usize) -> mpsc::Receiver<Incoming> {
        let (sender, receiver) = mpsc::channel(waiting_max);
        self.queues.retain(|(served, _)| *served != protocol);
        self.queues.push((protocol, sender));
        receiver
    }

    /// Serves links to other clusters: returns the keys to accept, none at first, and the queue of connections.
    pub fn serve_links(&mut self) -> (LinkKeys, mpsc::Receiver<LinkStream>) {
        let (keys, accepted) = LinkKeys::new();
        self.links = Some(keys.clone());
        (keys, accepted)
    }

    fn protocols(&self) -> Vec<Protocol> {
        let served = |protocol: &Protocol| self.queue(*protocol).is_some();
        Protocol::ALL.into_iter().filter(served).collect()
    }

    fn queue(&self, protocol: Protocol) -> Option<&mpsc::Sender<Incoming>> {
        self.queues
            .iter()
            .find(|(served, _)| *served == protocol)
            .map(|(_, queue)| queue)
    }
}

impl Listener {
    /// Accepts connections until `shutdown` completes, then drops the handshakes in progress.
    /// Connections already passed to a handler stay open. Each handshake uses the credentials that
    /// are current when it starts.
    ///
    /// # Errors
    /// The listener cannot be registered with the runtime. This happens before any connection is
    /// accepted.
    pub async fn serve(
        self,
        credentials: &Credentials,
        routes: Routes,
        limits: Limits,
        statistics: Arc<Statistics>,
        shutdown: impl Future<Output = ()>,
    ) -> Result<(), ServeError> {
        let listener = TcpListener::from_std(self.listener).map_err(ServeError::Runtime)?;
        let reception = Arc::new(Reception {
            credentials: credentials.clone(),
            protocols: routes.protocols(),
            routes,
            limits,
            permits: Arc::new(Semaphore::new(limits.connections_max)),
            app_permits: Arc::new(Semaphore::new(limits.app_connections_max)),
            statistics,
            notices: Notices::default(),
        });
        let mut handshakes = JoinSet::new();
        tokio::pin!(shutdown);
        loop {
            tokio::select! {
                () = &mut shutdown => return Ok(()),
                Some(_) = handshakes.join_next() => {}
                accepted = listener.accept(), if handshakes.len() < limits.handshakes_max => {
                    match accepted {
                        Ok((tcp, address)) => {
                            handshakes.spawn(reception.clone().receive(tcp, address));
                        }
                        Err(error) => {
                            tracing::warn!(%error, "cannot accept connections to the peer port");
                            sleep(ACCEPT_RETRY_DELAY).await;
                        }
                    }
                }
            }
        }
    }
}

/// Why a listener could not start.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The listening socket could not be registered with the runtime.
    #[error("cannot wait for connections on the peer port")]
    Runtime(#[source] io::Error),
}

/// What every handshake needs.
struct Reception {
    credentials: Credentials,
    protocols: Vec<Protocol>,
    routes: Routes,
    limits: Limits,
    permits: Arc<Semaphore>,
    app_permits: Arc<Semaphore>,
    statistics: Arc<Statistics>,
    notices: Notices,
}

impl Reception {
    async fn receive(self: Arc<Self>, tcp: TcpStream, address: SocketAddr) {
        self.statistics.record_accepted();
        let limit = self.limits.handshake_timeout;
        let result = match timeout(limit, self.admit(tcp, address)).await {
            Ok(result) => result,
            Err(_) => Err(Refusal::Timeout(limit)),
        };
        match result {
            Ok(()) => self.statistics.record_admitted(),
            Err(refusal) => self.refuse(address, &refusal),
        }
    }

    async fn admit(&self, tcp: TcpStream, address: SocketAddr) -> Result<(), Refusal> {
        // Which protocol it is for is not known yet.
        stream::configure(&tcp, Protocol::Sync.unheard_max()).map_err(Refusal::of)?;
        let start = LazyConfigAcceptor::new(Default::default(), stream::buffered(tcp)).await;
        let start = start.map_err(Refusal::of)?;
        if let Some(links) = &self.routes.links
            && let Some(key) = links.find(&start.client_hello())
        {
            return links.admit(key, start).await;
        }
        let invitations = self.credentials.invitations();
        if let Some(invitation) = invitations.find(&start.client_hello()) {
            return invitations.admit(invitation, start, address).await;
        }
        let current = self.credentials.current();
        let alpn = |protocol: &Protocol| self.credentials.alpn(*protocol);
        let config = current.server_config(self.protocols.iter().map(alpn).collect());
        let accepted = start.into_stream(config).await;
        let tls = accepted.map_err(Refusal::of)?;
        let session = tls.get_ref().1;
        let peer = self.credentials.peer_name(session.peer_certificates())?;
        let is_agreed = |protocol: &Protocol| session.alpn_protocol() == Some(&alpn(protocol));
        let protocol = self.protocols.iter().copied().find(is_agreed);
        let protocol = protocol.ok_or(Refusal::NoCommonProtocol)?;
        let queue = self
            .routes
            .queue(protocol)
            .ok_or(Refusal::NoCommonProtocol)?;
        let (permits, permits_max) = match protocol {
            Protocol::App => (&self.app_permits, self.limits.app_connections_max),
            Protocol::Sync
            | Protocol::Gossip
            | Protocol::Join
            | Protocol::Database
            | Protocol::Control => (&self.permits, self.limits.connections_max),
        };
        let permit = permits.clone().try_acquire_owned();
        let permit = permit.map_err(|_| Refusal::Full(permits_max))?;
        let stream = PeerStream::new(tls, current.generation(), Some(permit));
        queue
            .try_send(Incoming {
                stream,
                peer,
                address,
            })
            .map_err(|error| match error {
                TrySendError::Full(_) => Refusal::Busy(protocol),
                TrySendError::Closed(_) => Refusal::Stopped(protocol),
            })
    }

    fn refuse(&self, address: SocketAddr, refusal: &Refusal) {
        self.statistics.record_refused(refusal);
        // A peer hangs up when its caller has given up, and after it has measured the packet loss.
        if matches!(refusal, Refusal::Closed) {
            tracing::debug!(%address, "a connection to the peer port has ended during its handshake");
        } else if let Some(suppressed) = self.notices.admit(address.ip(), Instant::now()) {
            let cause = std::error::Error::source(refusal).map(ToString::to_string);
            tracing::warn!(
                %address,
                reason = %refusal,
                cause,
                suppressed,
                "refused a connection to the peer port"
            );
        }
    }
}
