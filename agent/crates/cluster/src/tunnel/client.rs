//! Connects to another node's app through that node's agent.
//!
//! Each request needs its own connection to the app. These are multiplexed over a few connections to the agent
//! ([`connection`]), because a TLS handshake costs more than most requests. Another connection is opened when all are
//! at their stream limit, and closed when it has no streams; the first stays open. Callers wait for a connection
//! that is being opened. If it fails, each of their requests goes to another endpoint.
//!
//! Each proxy worker has its own connections and drives them itself, so a request never crosses threads. Workers
//! beyond [`LOCAL_POOLS`] share connections on the agent's runtime.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use basic_balancer::{
    ChangeFlag, Connect, Connecting, ConnectingFlagged, HttpVersion, Stream, Target, Way,
};
use basic_membership::{Member, NodeId};
use bytes::Bytes;
use h2::client::SendRequest;
use http::uri::Scheme;
use http::{HeaderMap, HeaderValue, Request, StatusCode};
use tokio::runtime::{self, Handle};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};

use super::connection::{self, APP_TLS, MARKS, PORT, REASON, STREAMS};
use super::marks::Marked;
use super::stream::Tunnel;
use crate::members::peers::connect_to;
use basic_peer::{Connector, Protocol};

/// Workers with their own connections to a peer. With the shared pool, 100 nodes stay within a peer's limit of
/// 1,024 connections.
const LOCAL_POOLS: usize = 8;
/// The longest request that is sent before the app has accepted. It fits every stream's first window.
const EARLY_BYTES_MAX: usize = 32 * 1024;
/// The connections to one port of a node that may await its response at once. Further clients wait here, so that a busy
/// node serves the connections that it has before it opens new ones. At a round-trip time of 50 ms, it allows 5,000 a second.
const OPENING_MAX: usize = 256;

/// The tunnels to apps that are reachable only through their agents.
pub(crate) struct Tunnels {
    connector: Connector,
    /// Drives the shared connections, because the runtime that opened one may stop before its other
    /// users.
    runtime: Handle,
    known: HashMap<String, Weak<TunnelClient>>,
}

impl Tunnels {
    pub(crate) fn new(connector: Connector, runtime: Handle) -> Self {
        Self {
            connector,
            runtime,
            known: HashMap::new(),
        }
    }

    /// The tunnel to `member`'s app. The same one is returned for as long as it is in use.
    pub(crate) fn to(&mut self, member: &Member) -> Target {
        Target::Via(Way::new(name_of(member), self.client(member)))
    }

    fn client(&mut self, member: &Member) -> Arc<TunnelClient> {
        let name = name_of(member);
        let known = self.known.get(&name).and_then(Weak::upgrade);
        known.unwrap_or_else(|| {
            let client = Arc::new(TunnelClient {
                connector: self.connector.clone(),
                runtime: self.runtime.clone(),
                node: member.id.clone(),
                peer: member.peer,
                local: Default::default(),
                shared: Mutex::default(),
                is_tls: AtomicBool::default(),
                opening: parking_lot::Mutex::default(),
            });
            self.known.retain(|_, known| known.strong_count() > 0);
            self.known.insert(name, Arc::downgrade(&client));
            client
        })
    }
}

fn name_of(member: &Member) -> String {
    format!("the agent of {} at {}", member.id, member.peer)
}

/// Connects to the forwarded ports of other nodes.
pub struct PortTunnels {
    /// With the client of each node, which keeps its connection open.
    state: parking_lot::Mutex<(Tunnels, HashMap<NodeId, Arc<TunnelClient>>)>,
}

impl PortTunnels {
    /// The connections run on the current runtime.
    pub fn new(connector: Connector) -> Self {
        let tunnels = Tunnels::new(connector, Handle::current());
        Self {
            state: parking_lot::Mutex::new((tunnels, HashMap::new())),
        }
    }

    /// Succeeds only once the service on `member` has accepted.
    pub async fn connect(
        &self,
        member: &Member,
        port: u16,
        from: IpAddr,
    ) -> io::Result<Box<dyn Stream>> {
        let client = {
            let (tunnels, kept) = &mut *self.state.lock();
            let client = tunnels.client(member);
            kept.insert(member.id.clone(), client.clone());
            client
        };
        client.connect_port(port, from).await
    }
}

/// Connects to one app through its node's agent.
struct TunnelClient {
    connector: Connector,
    runtime: Handle,
    node: NodeId,
    peer: SocketAddr,
    /// Each pool belongs to the first runtime that claims it.
    local: [(OnceLock<runtime::Id>, Mutex<Vec<Connection>>); LOCAL_POOLS],
    shared: Mutex<Vec<Connection>>,
    /// Whether the app speaks TLS, as its agent last reported.
    is_tls: AtomicBool,
    /// Each port has its own queue, so that a slow service delays only its own clients.
    opening: parking_lot::Mutex<HashMap<u16, Arc<Semaphore>>>,
}

/// A connection to the agent.
struct Connection {
    sender: SendRequest<Bytes>,
    permits: Arc<Semaphore>,
}

impl Connection {
    fn is_idle(&self) -> bool {
        self.permits.available_permits() == STREAMS as usize
    }
}

impl TunnelClient {
    async fn connect_port(&self, port: u16, from: IpAddr) -> io::Result<Box<dyn Stream>> {
        let new = || Arc::new(Semaphore::new(OPENING_MAX));
        let queue = self.opening.lock().entry(port).or_insert_with(new).clone();
        let _turn = queue.acquire().await.map_err(io::Error::other)?;
        let mut request = connection::request(HttpVersion::Http1);
        request.headers_mut().insert(PORT, port.into());
        let from = HeaderValue::try_from(from.to_string()).expect("an address is printable");
        request.headers_mut().insert(connection::CLIENT, from);
        let (tunnel, _) = self.request(request, &[]).await?;
        Ok(Box::new(tunnel))
    }

    /// Reserves capacity for one more stream.
    async fn reserve(&self) -> io::Result<(SendRequest<Bytes>, OwnedSemaphorePermit)> {
        let current = Handle::current();
        let mut pools = self.local.iter();
        let own = pools.find(|(owner, _)| *owner.get_or_init(|| current.id()) == current.id());
        let (pool, runtime) = match own {
            Some((_, pool)) => (pool, &current),
            None => (&self.shared, &self.runtime),
        };
        let mut pool = pool.lock().await;
        let mut is_first = true;
        pool.retain(|pooled| std::mem::take(&mut is_first) || !pooled.is_idle());
        loop {
            let mut permits = pool.iter().map(|pooled| pooled.permits.clone());
            let permit = permits.by_ref().enumerate().find_map(|(at, permits)| {
                let permit = permits.try_acquire_owned().ok()?;
                Some((at, permit))
            });
            let Some((at, permit)) = permit else {
                pool.push(self.open(runtime).await?);
                continue;
            };
            match pool[at].sender.clone().ready().await {
                Ok(sender) => return Ok((sender, permit)),
                // The connection has closed, or accepts no new streams because its agent is
                // stopping.
                Err(_) => drop(pool.swap_remove(at)),
            }
        }
    }

    async fn open(&self, runtime: &Handle) -> io::Result<Connection> {
        let node = self.node.as_str();
        let mut stream = connect_to(&self.connector, node, self.peer, Protocol::App).await?;
        if runtime.id() != Handle::current().id() {
            let _entered = runtime.enter();
            stream.move_to_current_runtime()?;
        }
        let (sender, connection) = connection::open(stream).await.map_err(io::Error::other)?;
        runtime.spawn(connection);
        Ok(Connection {
            sender,
            permits: Arc::new(Semaphore::new(STREAMS as usize)),
        })
    }

    async fn request(&self, request: Request<()>, early: &[u8]) -> io::Result<(Tunnel, HeaderMap)> {
        let (sender, permit) = self.reserve().await?;
        let opened = open_stream(request, early, sender, permit).await;
        let (tunnel, headers) = opened.map_err(|error| {
            io::Error::new(error.kind(), format!("the agent of {} {error}", self.node))
        })?;
        (self.is_tls).store(headers.contains_key(APP_TLS), Ordering::Relaxed);
        Ok((tunnel, headers))
    }

    fn request_marked<'c>(&'c self, early: &'c [u8]) -> ConnectingFlagged<'c> {
        Box::pin(async move {
            let mut request = connection::request(HttpVersion::Http1);
            request.headers_mut().insert(MARKS, HeaderValue::from(1));
            let (tunnel, headers) = self.request(request, early).await?;
            let flag = headers.contains_key(MARKS).then(ChangeFlag::default);
            let stream: Box<dyn Stream> = match flag.clone() {
                Some(flag) => Box::new(Marked::new(tunnel, flag)),
                None => Box::new(tunnel),
            };
            Ok((stream, flag))
        })
    }
}

impl Connect for TunnelClient {
    fn connect(&self, version: HttpVersion) -> Connecting<'_> {
        Box::pin(async move {
            let (tunnel, _) = self.request(connection::request(version), &[]).await?;
            Ok(Box::new(tunnel) as Box<dyn Stream>)
        })
    }

    fn connect_flagged(&self) -> ConnectingFlagged<'_> {
        self.request_marked(&[])
    }

    /// An app that closes its connection after each response would otherwise cost two round trips.
    fn connect_sending<'c>(&'c self, request: &'c [u8]) -> Option<ConnectingFlagged<'c>> {
        (request.len() <= EARLY_BYTES_MAX).then(|| self.request_marked(request))
    }

    fn scheme(&self) -> Scheme {
        match self.is_tls.load(Ordering::Relaxed) {
            true => Scheme::HTTPS,
            false => Scheme::HTTP,
        }
    }
}

/// Opens a stream to the app, and returns it with the response's headers. `early` is sent without waiting for them.
/// An error's text is printable.
/// If the agent is at its connection limit, the error is [`io::ErrorKind::ResourceBusy`].
pub(super) async fn open_stream(
    request: Request<()>,
    early: &[u8],
    mut sender: SendRequest<Bytes>,
    permit: OwnedSemaphorePermit,
) -> io::Result<(Tunnel, HeaderMap)> {
    let refused = |text| io::Error::new(io::ErrorKind::ConnectionRefused, text);
    let sent = sender.send_request(request, false);
    let (response, mut send) = sent.map_err(|error| refused(error.to_string()))?;
    if !early.is_empty() {
        let sent = send.send_data(Bytes::copy_from_slice(early), false);
        sent.map_err(|error| refused(error.to_string()))?;
    }
    let response = response.await;
    let response =
        response.map_err(|error| refused(format!("does not accept requests for it: {error}")))?;
    if response.status() != StatusCode::OK {
        let reason = response
            .headers()
            .get(REASON)
            .map(|reason| reason.as_bytes());
        let reason = String::from_utf8_lossy(reason.unwrap_or_default());
        let reason = reason.replace(char::is_control, " ");
        let kind = match response.status() {
            StatusCode::SERVICE_UNAVAILABLE => io::ErrorKind::ResourceBusy,
            _ => io::ErrorKind::ConnectionRefused,
        };
        let text = format!("cannot connect to its app: {reason}");
        return Err(io::Error::new(kind, text));
    }
    let (head, body) = response.into_parts();
    Ok((Tunnel::new(send, body, permit), head.headers))
}

#[cfg(test)]
mod tests;
