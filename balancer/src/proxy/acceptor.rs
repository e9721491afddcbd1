//! Accepts connections on the worker that serves them.
//!
//! Each worker has its own listener on the proxy's address, so one thread usually accepts, serves
//! and closes a connection. The kernel distributes connections by hash (SO_REUSEPORT), which is
//! uneven when there are few. A clearly busier worker therefore hands new connections to another,
//! unless they are too short-lived to justify the cost. At the connection limit, or while a
//! resource budget is full, new connections wait in the listen backlog. Connections over a per-client
//! limit are closed. Draining empties the backlog before closing the listener, because those clients are
//! already connected.

use std::future::poll_fn;
use std::io;
use std::net::{self, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::Instant;

use super::client_connections::{ClientConnections, ClientSlot};
use super::ports::{ClientFilter, ExtraPort, PortsState};
use crate::metrics::ProxyMetrics;
use crate::resources::{Claim, ResourceBudget};

/// How long to wait after accepting failed, so that a lack of file descriptors does not spin.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// Connections count as short-lived if more than this many times the open count arrived between two
/// samples. A burst of long-lived connections, some of which are handed over, must stay below it.
const SHORT_LIVED_RATIO: usize = 4;

/// The memory of a connection without a request.
const CONNECTION_BYTES: usize = 6 * 1024;
/// What TLS adds: the session with its buffers, and a socket pair (`secure.rs`).
const TLS_BYTES: usize = 32 * 1024;
const TLS_DESCRIPTORS: usize = 2;

/// After how many connections the limit of descriptors is read again.
const REFRESH_INTERVAL: usize = 64;

/// An accepted client connection.
#[derive(Debug)]
pub(super) struct Accepted<S = TcpStream> {
    pub(super) stream: S,
    pub(super) peer: SocketAddr,
    /// The port that it arrived at, if that port redirects to HTTPS.
    pub(super) http_port: Option<u16>,
    /// Held as long as the connection is open.
    pub(super) permit: Permit,
}

/// A connection's slot in the global and per-client limits.
#[derive(Debug)]
pub(super) struct Permit {
    _among_all: OwnedSemaphorePermit,
    _of_client: ClientSlot,
    memory: Claim<Arc<ResourceBudget>>,
    descriptors: Claim<Arc<ResourceBudget>>,
}

impl Permit {
    /// Claims or releases what TLS needs. It is claimed on arrival, so that no accepted client's handshake fails.
    pub(super) fn set_tls(&self, has_tls: bool) {
        let tls = usize::from(has_tls);
        self.memory.set(CONNECTION_BYTES + tls * TLS_BYTES);
        self.descriptors.set(1 + tls * TLS_DESCRIPTORS);
    }
}

/// A connection that has passed the per-client limit.
#[derive(Debug)]
struct Connected {
    stream: TcpStream,
    peer: SocketAddr,
    http_port: Option<u16>,
    place: ClientSlot,
}

/// The limits that all acceptors share.
#[derive(Clone, Debug)]
pub(super) struct Limits {
    /// One for each connection that may be open.
    pub(super) permits: Arc<Semaphore>,
    pub(super) client_connections: Arc<ClientConnections>,
    pub(super) resources: Arc<ResourceBudget>,
}

#[derive(Debug)]
struct Listener {
    socket: TcpListener,
    port: u16,
    /// `None` for the main port.
    extra: Option<Arc<ExtraPort>>,
    /// Its port, if it redirects to HTTPS.
    http_port: Option<u16>,
}

/// A connection in transit to another worker, not registered with any runtime.
pub(super) type HandedOver = Accepted<net::TcpStream>;

/// A handle to another worker.
#[derive(Clone, Debug)]
pub(super) struct PeerWorker {
    pub(super) sender: mpsc::Sender<HandedOver>,
    /// Its open connections, including those being handed over to it.
    pub(super) load: Arc<AtomicUsize>,
}

/// A worker's accept loop state. Dropping it closes the listeners.
#[derive(Debug)]
pub(super) struct Acceptor {
    /// The one that accepted last is at the end, so that a busy port starves no other.
    listeners: Vec<Listener>,
    offers_tls: bool,
    filter: Option<Arc<dyn ClientFilter>>,
    limits: Limits,
    metrics: Arc<ProxyMetrics>,
    own_load: Arc<AtomicUsize>,
    others: Vec<PeerWorker>,
    /// Connections accepted since the last sample.
    recent: usize,
    /// Most connections close before the next sample, so any imbalance is temporary.
    are_short_lived: bool,
    /// An accepted connection that is waiting for a permit.
    waiting: Option<Connected>,
    /// When to resume accepting after a failure.
    resume: Option<Instant>,
}

impl HandedOver {
    /// Registers the connection with the current runtime.
    ///
    /// # Errors
    /// The socket could not be registered.
    pub(super) fn taken_over(self) -> io::Result<Accepted> {
        Ok(Accepted {
            stream: TcpStream::from_std(self.stream)?,
            peer: self.peer,
            http_port: self.http_port,
            permit: self.permit,
        })
    }
}

impl Acceptor {
    /// Creates the acceptor for the worker that owns `own_load`, on that worker's runtime.
    /// `listener` must be non-blocking.
    ///
    /// # Errors
    /// The listener could not be registered with the runtime.
    pub(super) fn new(
        listener: net::TcpListener,
        limits: Limits,
        metrics: Arc<ProxyMetrics>,
        own_load: Arc<AtomicUsize>,
        others: Vec<PeerWorker>,
    ) -> io::Result<Self> {
        Ok(Self {
            listeners: vec![Listener {
                port: listener.local_addr()?.port(),
                socket: TcpListener::from_std(listener)?,
                extra: None,
                http_port: None,
            }],
            offers_tls: false,
            filter: None,
            limits,
            metrics,
            own_load,
            others,
            recent: 0,
            are_short_lived: false,
            waiting: None,
            resume: None,
        })
    }

    /// Opens and closes listeners to match `ports`.
    pub(super) fn follow(&mut self, ports: &PortsState, offers_tls: bool) {
        self.offers_tls = offers_tls;
        self.filter.clone_from(&ports.filter);
        let is_open = |own: &Arc<ExtraPort>| ports.extra.iter().any(|port| Arc::ptr_eq(port, own));
        self.listeners
            .retain(|listener| listener.extra.as_ref().is_none_or(is_open));
        for port in &ports.extra {
            let mut known = self.listeners.iter().filter_map(|it| it.extra.as_ref());
            if known.any(|own| Arc::ptr_eq(own, port)) {
                continue;
            }
            let taken = port.listeners.lock().pop();
            match taken.map(TcpListener::from_std) {
                Some(Ok(socket)) => self.listeners.push(Listener {
                    socket,
                    port: port.address.port(),
                    extra: Some(Arc::clone(port)),
                    http_port: None,
                }),
                Some(Err(error)) => {
                    tracing::error!(%error, address = %port.address, "a proxy worker cannot listen");
                }
                None => {}
            }
        }
        let http_address = ports.https.as_ref().and_then(|https| https.http_address);
        for listener in &mut self.listeners {
            let local = listener.socket.local_addr().ok();
            let address = listener.extra.as_ref().map(|port| port.address).or(local);
            listener.http_port = local
                .filter(|_| address == http_address)
                .map(|local| local.port());
        }
    }

    /// Periodically estimates connection lifetime. By Little's law, the number of open connections
    /// equals the number that arrive in one mean lifetime.
    pub(super) fn sample_lifetimes(&mut self) {
        let recent = std::mem::take(&mut self.recent);
        let open = self.own_load.load(Ordering::Relaxed);
        self.are_short_lived = recent > SHORT_LIVED_RATIO * open.max(1);
    }

    /// Returns the next connection for this worker. Cancel safe.
    pub(super) async fn next(&mut self) -> Accepted {
        loop {
            if let Some(resume) = self.resume {
                tokio::time::sleep_until(resume).await;
                self.resume = None;
            }
            if self.waiting.is_none() {
                if self.recent % REFRESH_INTERVAL == REFRESH_INTERVAL - 1 {
                    self.limits.resources.refresh();
                }
                if self.limits.resources.is_full() {
                    self.metrics.accept_pauses.add_one();
                    self.resume = Some(Instant::now() + ACCEPT_BACKOFF);
                    continue;
                }
                match poll_fn(|cx| self.poll_accept(cx)).await {
                    Ok(connected) => self.waiting = connected,
                    Err(error) => {
                        self.metrics.accept_failures.add_one();
                        tracing::debug!(%error, "connection not accepted");
                        self.resume = Some(Instant::now() + ACCEPT_BACKOFF);
                        continue;
                    }
                }
            }
            if self.waiting.is_none() {
                continue;
            }
            self.recent += 1;
            let permit = self.permit().await;
            if let (Some(permit), Some(connected)) = (permit, self.waiting.take()) {
                let accepted = self.admit(connected, permit);
                if let Some(kept) = self.keep_or_hand_over(accepted) {
                    return kept;
                }
            }
        }
    }

    /// Stops accepting. Returns the connections that are already established, as far as permits allow.
    pub(super) fn close(mut self) -> Vec<Accepted> {
        let mut last = Vec::new();
        let waiting = self.waiting.take();
        let permit = || Arc::clone(&self.limits.permits).try_acquire_owned().ok();
        if let Some(connected) = waiting
            && let Some(permit) = permit()
        {
            last.push(self.admit(connected, permit));
        }
        for listener in &self.listeners {
            // The runtime may not have seen their readiness yet, so call `accept` directly.
            while !self.limits.resources.is_full()
                && let Some(permit) = permit()
                && let Ok((socket, peer)) = SockRef::from(&listener.socket).accept()
            {
                let stream = socket
                    .set_nonblocking(true)
                    .and_then(|()| TcpStream::from_std(socket.into()));
                if let (Ok(stream), Some(peer)) = (stream, peer.as_socket())
                    && let Some(connected) = self.limit_client(stream, peer, listener)
                {
                    last.push(self.admit(connected, permit));
                }
            }
        }
        last
    }

    /// Accepts from any listener. `None` if the client is over its limit.
    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<Connected>>> {
        for index in 0..self.listeners.len() {
            let listener = &self.listeners[index];
            if let Poll::Ready(accepted) = listener.socket.poll_accept(cx) {
                let connected =
                    accepted.map(|(stream, peer)| self.limit_client(stream, peer, listener));
                self.listeners[index..].rotate_left(1);
                return Poll::Ready(connected);
            }
        }
        Poll::Pending
    }

    /// Applies the filter and the per-client limit, closing the connection if either refuses it.
    fn limit_client(
        &self,
        stream: TcpStream,
        mut peer: SocketAddr,
        listener: &Listener,
    ) -> Option<Connected> {
        if let Some(filter) = &self.filter {
            peer = filter.admit(peer, listener.port)?;
        }
        let place = self.limits.client_connections.enter(peer.ip());
        if place.is_none() {
            self.metrics.clients_over_limit.add_one();
        }
        Some(Connected {
            stream,
            peer,
            http_port: listener.http_port,
            place: place?,
        })
    }

    async fn permit(&self) -> Option<OwnedSemaphorePermit> {
        let permits = Arc::clone(&self.limits.permits);
        if let Ok(permit) = Arc::clone(&permits).try_acquire_owned() {
            return Some(permit);
        }
        self.metrics.accept_pauses.add_one();
        // The semaphore is never closed.
        permits.acquire_owned().await.ok()
    }

    fn admit(&self, connected: Connected, permit: OwnedSemaphorePermit) -> Accepted {
        self.metrics.accepted.add_one();
        self.own_load.fetch_add(1, Ordering::Relaxed);
        let permit = Permit {
            _among_all: permit,
            _of_client: connected.place,
            memory: Claim::memory(Arc::clone(&self.limits.resources)),
            descriptors: Claim::descriptors(Arc::clone(&self.limits.resources)),
        };
        permit.set_tls(self.offers_tls);
        Accepted {
            stream: connected.stream,
            peer: connected.peer,
            http_port: connected.http_port,
            permit,
        }
    }

    /// Hands the connection to a clearly less loaded worker, if there is one.
    fn keep_or_hand_over(&self, accepted: Accepted) -> Option<Accepted> {
        if self.are_short_lived {
            return Some(accepted);
        }
        let loads = self.others.iter();
        let loads = loads.map(|other| (other.load.load(Ordering::Relaxed), other));
        let Some((least, other)) = loads.min_by_key(|(load, _)| *load) else {
            return Some(accepted);
        };
        let own = self.own_load.load(Ordering::Relaxed);
        if own <= least + least / 8 + 1 {
            return Some(accepted);
        }
        // Fails if that worker's queue is full or it has exited.
        let Ok(place) = other.sender.try_reserve() else {
            return Some(accepted);
        };
        self.own_load.fetch_sub(1, Ordering::Relaxed);
        let Accepted {
            stream,
            peer,
            http_port,
            permit,
        } = accepted;
        if let Ok(stream) = stream.into_std() {
            other.load.fetch_add(1, Ordering::Relaxed);
            place.send(Accepted {
                stream,
                peer,
                http_port,
                permit,
            });
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    /// An acceptor, its address, and the inbox of an idle second worker.
    fn pair() -> (Acceptor, SocketAddr, mpsc::Receiver<HandedOver>) {
        let listener = net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        let (sender, inbox) = mpsc::channel(100);
        let idle = PeerWorker {
            sender,
            load: Arc::default(),
        };
        let limits = Limits {
            permits: Arc::new(Semaphore::new(1000)),
            client_connections: ClientConnections::new(None, Vec::new()),
            resources: Arc::default(),
        };
        let acceptor = Acceptor::new(listener, limits, Arc::default(), Arc::default(), vec![idle]);
        (acceptor.unwrap(), address, inbox)
    }

    /// Connects 20 clients and returns how many the acceptor kept.
    async fn kept_of_20(
        acceptor: &mut Acceptor,
        address: SocketAddr,
        inbox: &mut mpsc::Receiver<HandedOver>,
    ) -> usize {
        let mut kept = 0;
        for _ in 0..20 {
            let _client = TcpStream::connect(address).await.unwrap();
            while inbox.try_recv().is_err() {
                tokio::select! {
                    biased;
                    _ = acceptor.next() => {
                        kept += 1;
                        break;
                    }
                    () = tokio::task::yield_now() => {}
                }
            }
        }
        kept
    }

    #[tokio::test]
    async fn long_lived_connections_are_rebalanced_and_short_lived_ones_are_not() {
        let (mut acceptor, address, mut inbox) = pair();
        let kept = kept_of_20(&mut acceptor, address, &mut inbox).await;
        assert!((10..=12).contains(&kept), "{kept} of 20 were kept");

        // All of those connections are still open.
        acceptor.sample_lifetimes();
        let kept = kept_of_20(&mut acceptor, address, &mut inbox).await;
        assert!((10..=12).contains(&kept), "{kept} of 20 were kept");

        // All but a few have closed since.
        acceptor.own_load.store(3, Ordering::Relaxed);
        acceptor.sample_lifetimes();
        assert_eq!(kept_of_20(&mut acceptor, address, &mut inbox).await, 20);

        // Now connections are long-lived again.
        acceptor.sample_lifetimes();
        assert!(kept_of_20(&mut acceptor, address, &mut inbox).await < 20);
    }
}
