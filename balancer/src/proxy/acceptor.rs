//! Accepts connections on the worker that serves them.
//!
//! Each worker has its own listener on the proxy's address, so one thread usually accepts, serves
//! and closes a connection. The kernel distributes connections by hash (SO_REUSEPORT), which is
//! uneven when there are few. A clearly busier worker therefore hands new connections to another,
//! unless they are too short-lived to justify the cost. At the connection limit nothing is
//! accepted, and new connections wait in the listen backlog. Connections over a per-client limit
//! are closed. Draining empties the backlog before closing the listener, because those clients are
//! already connected.

use std::io;
use std::net::{self, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::Instant;

use super::client_connections::{ClientConnections, ClientSlot};
use crate::metrics::ProxyMetrics;

/// How long to wait after accepting failed, so that a lack of file descriptors does not spin.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// Connections count as short-lived if more than this many times the open count arrived between two
/// samples. A burst of long-lived connections, some of which are handed over, must stay below it.
const SHORT_LIVED_RATIO: usize = 4;

/// An accepted client connection.
#[derive(Debug)]
pub(super) struct Accepted<S = TcpStream> {
    pub(super) stream: S,
    pub(super) peer: SocketAddr,
    /// Held as long as the connection is open.
    pub(super) permit: Permit,
}

/// A connection's slot in the global and per-client limits.
#[derive(Debug)]
pub(super) struct Permit {
    _among_all: OwnedSemaphorePermit,
    _of_client: ClientSlot,
}

/// A connection that has passed the per-client limit.
type Connected = (TcpStream, SocketAddr, ClientSlot);

/// A connection in transit to another worker, not registered with any runtime.
pub(super) type HandedOver = Accepted<net::TcpStream>;

/// A handle to another worker.
#[derive(Clone, Debug)]
pub(super) struct PeerWorker {
    pub(super) sender: mpsc::Sender<HandedOver>,
    /// Its open connections, including those being handed over to it.
    pub(super) load: Arc<AtomicUsize>,
}

/// A worker's accept loop state. Dropping it closes the listener.
#[derive(Debug)]
pub(super) struct Acceptor {
    listener: TcpListener,
    permits: Arc<Semaphore>,
    client_connections: Arc<ClientConnections>,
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
        (permits, client_connections): (Arc<Semaphore>, Arc<ClientConnections>),
        metrics: Arc<ProxyMetrics>,
        own_load: Arc<AtomicUsize>,
        others: Vec<PeerWorker>,
    ) -> io::Result<Self> {
        Ok(Self {
            listener: TcpListener::from_std(listener)?,
            permits,
            client_connections,
            metrics,
            own_load,
            others,
            recent: 0,
            are_short_lived: false,
            waiting: None,
            resume: None,
        })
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
                match self.listener.accept().await {
                    Ok((stream, peer)) => self.waiting = self.limit_client(stream, peer),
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
        let permit = || Arc::clone(&self.permits).try_acquire_owned().ok();
        if let Some(connected) = waiting
            && let Some(permit) = permit()
        {
            last.push(self.admit(connected, permit));
        }
        // The runtime may not have seen their readiness yet, so call `accept` directly.
        let listener = SockRef::from(&self.listener);
        while let Some(permit) = permit()
            && let Ok((socket, peer)) = listener.accept()
        {
            let stream = socket
                .set_nonblocking(true)
                .and_then(|()| TcpStream::from_std(socket.into()));
            if let (Ok(stream), Some(peer)) = (stream, peer.as_socket())
                && let Some(connected) = self.limit_client(stream, peer)
            {
                last.push(self.admit(connected, permit));
            }
        }
        last
    }

    /// Applies the per-client limit, closing the connection if it is exceeded.
    fn limit_client(&self, stream: TcpStream, peer: SocketAddr) -> Option<Connected> {
        let place = self.client_connections.enter(peer.ip());
        if place.is_none() {
            self.metrics.clients_over_limit.add_one();
        }
        Some((stream, peer, place?))
    }

    async fn permit(&self) -> Option<OwnedSemaphorePermit> {
        let permits = Arc::clone(&self.permits);
        if let Ok(permit) = Arc::clone(&permits).try_acquire_owned() {
            return Some(permit);
        }
        self.metrics.accept_pauses.add_one();
        // The semaphore is never closed.
        permits.acquire_owned().await.ok()
    }

    fn admit(&self, (stream, peer, place): Connected, permit: OwnedSemaphorePermit) -> Accepted {
        self.metrics.accepted.add_one();
        self.own_load.fetch_add(1, Ordering::Relaxed);
        Accepted {
            stream,
            peer,
            permit: Permit {
                _among_all: permit,
                _of_client: place,
            },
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
            permit,
        } = accepted;
        if let Ok(stream) = stream.into_std() {
            other.load.fetch_add(1, Ordering::Relaxed);
            place.send(Accepted {
                stream,
                peer,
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
        let limits = (
            Arc::new(Semaphore::new(1000)),
            ClientConnections::new(None, Vec::new()),
        );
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
