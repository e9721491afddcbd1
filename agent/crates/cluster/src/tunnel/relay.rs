//! Relays requests from other nodes' proxies to the local app.
//!
//! This serves apps that are reachable only from their own host. A peer opens one stream per
//! connection. The agent connects to its own app, never to an address from the peer, reports the result, and copies
//! bytes both ways ([`Relay`]). A half-close is forwarded, and an error is kept distinct from a clean close. A slow
//! client does not block others.
//!
//! Each peer connection and all its streams run on one single-threaded runtime, so a request never crosses threads.
//! These threads start when peers first connect.
//!
//! The peer port limits peer connections ([`Limits`](basic_peer::Limits)). This module limits the total
//! number of streams and their idle time. Memory is bounded by one buffer per direction and the stream windows.
//! Failures are reported to the requesting proxy.

use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::num::NonZeroUsize;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use basic_balancer::{Claim, Connecting, ResourceBudget, Stream, Target};
use basic_writer::Threads;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use h2::RecvStream;
use h2::server::SendResponse;
use http::uri::Scheme;
use http::{HeaderValue, Request, Response, StatusCode};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, split};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::connection::{self, APP_TLS, MARKS, PORT, REASON};
use super::marks::Marker;
use super::stream::Tunnel;
use crate::stores::hold::Holds;
use basic_peer::Incoming;

pub use super::stream::read_chunk;

/// Maximum concurrent connections to forwarded ports. It is the proxy's limit on its clients.
pub const PORT_CONNECTIONS_MAX: u16 = 16_384;
/// The maximum length of the [`REASON`] header's value.
const REASON_BYTES_MAX: usize = 255;
/// Maximum concurrent connections to the app, across all peers.
const CONNECTIONS_MAX: usize = 2048;
/// Bytes copied at once in one direction.
const CHUNK: usize = connection::FRAME_BYTES_MAX as usize;
/// The idle timeout of a stream. It is longer than any timeout of a proxy.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2 * 3600);
/// The idle timeout during shutdown, when no response is pending.
const IDLE_TIMEOUT_STOPPING: Duration = Duration::from_millis(500);
/// The same with passthrough, where TLS and HTTP/2 hide a request in progress. The web server ends its connections sooner.
const IDLE_TIMEOUT_RETIRING: Duration = Duration::from_millis(5500);
/// How long a visitor waits in the queue of a forwarded port. Another attempt would only go to the end of that queue.
const PORT_CONNECT_MAX: Duration = Duration::from_secs(60);
/// The timeout for a peer's HTTP/2 handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Connects to the service of this node that has a forwarded port, for a client at that address.
pub type LocalPorts = Arc<dyn Fn(u16, IpAddr) -> Connecting<'static> + Send + Sync>;

/// Gives other nodes' proxies access to the local app.
pub struct Relay {
    app: Target,
    connect_timeout: Duration,
    permits: Arc<Semaphore>,
    resources: Arc<ResourceBudget>,
    stopping: watch::Receiver<bool>,
    threads_max: Option<NonZeroUsize>,
    holds: Option<Arc<Holds>>,
    ports: Option<LocalPorts>,
    port_permits: Arc<Semaphore>,
    is_passthrough: bool,
}

impl Relay {
    /// Relays to `app`, with `connect_timeout` for each connection, until `stopping` is true and all
    /// streams have finished.
    pub fn new(app: Target, connect_timeout: Duration, stopping: watch::Receiver<bool>) -> Self {
        Self {
            app,
            connect_timeout,
            permits: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            resources: Arc::default(),
            stopping,
            threads_max: None,
            holds: None,
            ports: None,
            port_permits: Arc::new(Semaphore::new(PORT_CONNECTIONS_MAX.into())),
            is_passthrough: false,
        }
    }

    /// Limits the number of threads. The default is one per core.
    #[must_use]
    pub fn with_threads(mut self, threads_max: Option<NonZeroUsize>) -> Self {
        self.threads_max = threads_max;
        self
    }

    /// Claims a descriptor of `resources` for each connection to the app. The requesting proxy accounts for memory.
    #[must_use]
    pub fn with_resources(mut self, resources: Arc<ResourceBudget>) -> Self {
        self.resources = resources;
        self
    }

    /// With `holds`, streams tell the proxies which responses they may release.
    #[must_use]
    pub fn with_holds(mut self, holds: Option<Arc<Holds>>) -> Self {
        self.holds = holds;
        self
    }

    /// Lets the peers reach this node's forwarded ports too.
    #[must_use]
    pub fn with_ports(mut self, ports: LocalPorts) -> Self {
        self.ports = Some(ports);
        self
    }

    /// With passthrough, a silent connection to a port gets longer to end at a shutdown.
    #[must_use]
    pub fn with_passthrough(mut self, is_passthrough: bool) -> Self {
        self.is_passthrough = is_passthrough;
        self
    }

    /// Serves the peers that ask for the app.
    pub async fn serve(self, incoming: mpsc::Receiver<Incoming>) {
        let stopping = self.stopping.clone();
        let threads_max = self
            .threads_max
            .or(std::thread::available_parallelism().ok());
        let threads = Threads::new("relay", threads_max.unwrap_or(NonZeroUsize::MIN));
        let relay = Arc::new(self);
        serve_until_drained(incoming, stopping, |accepted, tasks| {
            let serving = Arc::clone(&relay).peer_task(accepted);
            tasks.spawn_on(serving, &threads.next_runtime());
        })
        .await;
    }

    /// The box has the future compiled in this crate, which is built for speed, and not in the one that polls it.
    #[inline(never)]
    fn peer_task(self: Arc<Self>, Incoming { mut stream, .. }: Incoming) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            // If this fails, the accepting runtime goes on delivering the socket's events.
            let _ = stream.move_to_current_runtime();
            self.serve_peer(stream).await;
        })
    }

    /// Serves one peer until its connection closes or, during shutdown, until its streams have
    /// finished.
    async fn serve_peer(self: Arc<Self>, stream: impl Stream) {
        let handshake = timeout(HANDSHAKE_TIMEOUT, connection::accept(stream)).await;
        let Ok(Ok(mut connection)) = handshake else {
            return;
        };
        let mut stopping = self.stopping.clone();
        let mut streams = JoinSet::new();
        loop {
            let is_stopping = *stopping.borrow_and_update();
            if is_stopping {
                connection.graceful_shutdown();
            }
            tokio::select! {
                accepted = connection.accept() => match accepted {
                    Some(Ok((request, respond))) => {
                        streams.spawn(Arc::clone(&self).relay(request, respond));
                    }
                    Some(Err(_)) | None => return,
                },
                Some(_) = streams.join_next() => {}
                // A frozen peer never confirms the shutdown.
                () = sleep(HANDSHAKE_TIMEOUT), if is_stopping && streams.is_empty() => return,
                Ok(()) = stopping.changed() => {}
            }
        }
    }

    async fn relay(
        self: Arc<Self>,
        request: Request<RecvStream>,
        mut respond: SendResponse<Bytes>,
    ) {
        let port = request.headers().get(PORT).cloned();
        let connecting = self.connect(&request);
        let descriptor = Claim::descriptor(Arc::clone(&self.resources));
        let (permits, limit) = match port {
            Some(_) => (&self.port_permits, PORT_CONNECTIONS_MAX.into()),
            None => (&self.permits, CONNECTIONS_MAX),
        };
        let connected = match Arc::clone(permits).try_acquire_owned() {
            Ok(_) if descriptor.is_none() => {
                let reason = "no file descriptor is left".to_owned();
                Err((StatusCode::SERVICE_UNAVAILABLE, reason))
            }
            Ok(permit) => tokio::select! {
                // The server must not get a connection that the peer has given up.
                biased;
                _ = poll_fn(|context| respond.poll_reset(context)) => return,
                connected = connecting => match connected {
                    Ok(app) => Ok((app, permit)),
                    Err(reason) => Err((StatusCode::BAD_GATEWAY, reason)),
                },
            },
            Err(_) => {
                let reason = format!("{limit} connections to it are open");
                Err((StatusCode::SERVICE_UNAVAILABLE, reason))
            }
        };
        let (app, permit) = match connected {
            Ok(connected) => connected,
            Err((status, reason)) => {
                // The peer may have gone, here and below.
                let _ = respond.send_response(refusal(status, &reason), true);
                return;
            }
        };
        let mut response = Response::new(());
        if self.app.scheme() == Scheme::HTTPS {
            response.headers_mut().insert(APP_TLS, HeaderValue::from(1));
        }
        let stopping_timeout = if port.is_some() && self.is_passthrough {
            IDLE_TIMEOUT_RETIRING
        } else {
            IDLE_TIMEOUT_STOPPING
        };
        // Upgrade from 0.2.0: that release drops the connection unless the response repeats the port.
        if let Some(port) = port {
            response.headers_mut().insert(PORT, port);
        }
        let holds = self
            .holds
            .as_ref()
            .filter(|_| request.headers().contains_key(MARKS));
        let marker = holds.map(|holds| Marker::new(holds.clone()));
        if marker.is_some() {
            response.headers_mut().insert(MARKS, HeaderValue::from(1));
        }
        if let Ok(to_peer) = respond.send_response(response, false) {
            self.copy(
                Tunnel::new(to_peer, request.into_body(), permit),
                app,
                marker,
                stopping_timeout,
            )
            .await;
        }
    }

    fn connect(
        &self,
        request: &Request<RecvStream>,
    ) -> impl Future<Output = Result<Box<dyn Stream>, String>> + use<> {
        let version = connection::version_of(request);
        let app = self.app.clone();
        let port = request.headers().get(PORT);
        let port = port.map(|header| header.to_str().ok().and_then(|text| text.parse().ok()));
        let ports = self.ports.clone();
        let client = request
            .headers()
            .get(connection::CLIENT)
            .and_then(|value| value.to_str().ok()?.parse().ok());
        let is_refused = request.headers().contains_key(connection::ENTRANCE);
        let connecting = async move {
            match (port, ports) {
                (None, _) if is_refused => {
                    Err(io::Error::other("its web server has its own ports again"))
                }
                (None, _) => app.connect(version).await,
                (Some(Some(port)), Some(ports)) => match client {
                    Some(client) => ports(port, client).await,
                    None => Err(io::Error::other("the request lacks the client's address")),
                },
                (Some(_), _) => Err(io::Error::other("it does not forward that port")),
            }
        };
        let limit = match request.headers().get(PORT) {
            Some(_) => PORT_CONNECT_MAX,
            None => self.connect_timeout,
        };
        async move {
            match timeout(limit, connecting).await {
                Ok(connected) => connected.map_err(|error| error.to_string()),
                Err(_) => Err(format!("no connection within {limit:?}")),
            }
        }
    }

    /// Copies bytes in both directions until both sides have closed, one fails, or the idle timeout
    /// expires.
    async fn copy(
        &self,
        peer: impl Stream,
        app: Box<dyn Stream>,
        marker: Option<Marker>,
        stopping_timeout: Duration,
    ) {
        let traffic = Traffic::default();
        let (from_peer, to_peer) = split(peer);
        let (from_app, to_app) = split(app);
        let requests = copy_requests(from_peer, to_app, &traffic);
        let responses = copy_responses(from_app, to_peer, marker, &traffic);
        let mut both = pin!(async { tokio::try_join!(requests, responses) });
        let mut stopping = self.stopping.clone();
        loop {
            let is_stopping = *stopping.borrow_and_update();
            let idle_timeout = if is_stopping {
                stopping_timeout
            } else {
                IDLE_TIMEOUT
            };
            tokio::select! {
                _ = &mut both => return,
                () = sleep(idle_timeout) => {
                    let has_moved = traffic.has_moved.swap(false, Ordering::Relaxed);
                    let is_awaited = is_stopping && traffic.is_in_flight();
                    if !has_moved && !is_awaited {
                        return;
                    }
                }
                Ok(()) = stopping.changed() => {}
            }
        }
    }
}

/// During a stop, new peers are served only until the earlier ones have finished. Under steady traffic, the later ones
/// would overlap for ever.
async fn serve_until_drained<T>(
    mut incoming: mpsc::Receiver<T>,
    mut stopping: watch::Receiver<bool>,
    start: impl Fn(T, &mut JoinSet<()>),
) {
    let mut earlier = JoinSet::new();
    let mut later = JoinSet::new();
    loop {
        let is_stopping = *stopping.borrow_and_update();
        if is_stopping && earlier.is_empty() {
            break;
        }
        tokio::select! {
            accepted = incoming.recv() => {
                let Some(accepted) = accepted else { return };
                start(accepted, if is_stopping { &mut later } else { &mut earlier });
            }
            Some(_) = earlier.join_next() => {}
            Some(_) = later.join_next() => {}
            Ok(()) = stopping.changed() => {}
        }
    }
    drop(incoming);
    while later.join_next().await.is_some() {}
}

/// The activity on one relayed connection.
#[derive(Default)]
struct Traffic {
    /// Bytes have been copied since the last idle check.
    has_moved: AtomicBool,
    /// The peer has sent something, and the app nothing since.
    has_request: AtomicBool,
    /// The app has sent bytes that the peer has not accepted yet.
    is_responding: AtomicBool,
}

impl Traffic {
    fn is_in_flight(&self) -> bool {
        self.has_request.load(Ordering::Relaxed) || self.is_responding.load(Ordering::Relaxed)
    }
}

/// Copies the peer's bytes to the app. An app that stops reading a request may already have
/// responded. The rest of the request is then discarded, because closing a connection with unread
/// bytes would lose the response.
async fn copy_requests(
    mut peer: impl AsyncRead + Unpin,
    mut app: impl AsyncWrite + Unpin,
    traffic: &Traffic,
) -> io::Result<()> {
    let mut is_writable = true;
    loop {
        let buffer = read_chunk::<CHUNK>(&mut peer).await?;
        if buffer.is_empty() {
            // The app may have closed already.
            let _ = app.shutdown().await;
            return Ok(());
        }
        traffic.has_request.store(true, Ordering::Relaxed);
        let passing = async {
            app.write_all(&buffer).await?;
            app.flush().await
        };
        is_writable = is_writable && passing.await.is_ok();
        traffic.has_moved.store(true, Ordering::Relaxed);
    }
}

async fn copy_responses(
    mut app: impl AsyncRead + Unpin,
    mut peer: impl AsyncWrite + Unpin,
    mut marker: Option<Marker>,
    traffic: &Traffic,
) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(if marker.is_some() { CHUNK } else { 0 });
    loop {
        buffer.clear();
        let length = match &mut marker {
            Some(marker) => marker.read(&mut app, &mut buffer).await?,
            None => {
                buffer.shrink_to_fit();
                buffer = read_chunk::<CHUNK>(&mut app).await?;
                buffer.len()
            }
        };
        if length == 0 {
            peer.write_all(&buffer).await?;
            return peer.shutdown().await;
        }
        traffic.is_responding.store(true, Ordering::Relaxed);
        traffic.has_request.store(false, Ordering::Relaxed);
        peer.write_all(&buffer).await?;
        peer.flush().await?;
        traffic.is_responding.store(false, Ordering::Relaxed);
        traffic.has_moved.store(true, Ordering::Relaxed);
    }
}

/// The response for a failed connection to the app. The reason is human-readable, without control
/// characters.
fn refusal(status: StatusCode, reason: &str) -> Response<()> {
    let shown = reason.replace(char::is_control, " ");
    let length = shown.floor_char_boundary(REASON_BYTES_MAX);
    let mut refusal = Response::new(());
    *refusal.status_mut() = status;
    if let Ok(reason) = HeaderValue::from_bytes(&shown.as_bytes()[..length]) {
        refusal.headers_mut().insert(REASON, reason);
    }
    refusal
}

#[cfg(test)]
pub(crate) mod tests;
