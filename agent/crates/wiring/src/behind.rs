//! Connects to another node's app through that node's agent.
//!
//! Each request needs its own connection to the app. These are multiplexed over a few connections to the agent
//! ([`tunnel`]), because a TLS handshake costs more than most requests. Another connection is opened when all are
//! at their stream limit, and closed when it has no streams; the first stays open. Callers wait for a connection
//! that is being opened. If it fails, each of their requests goes to another endpoint.
//!
//! Each proxy worker has its own connections and drives them itself, so a request never crosses threads. Workers
//! beyond [`LOCAL_POOLS`] share connections on the agent's runtime.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use basic_balancer::{Connect, Connecting, HttpVersion, Stream, Target, Way};
use basic_membership::{Member, NodeId};
use bytes::Bytes;
use h2::client::SendRequest;
use http::StatusCode;
use http::uri::Scheme;
use tokio::runtime::{self, Handle};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};

use super::peers::connect_to;
use super::relay::{APP_TLS, REASON};
use super::tunnel::{self, STREAMS, Tunnel};
use basic_agent_peer::{Connector, Protocol};

/// Workers with their own connections to a peer. With the shared pool, 100 nodes stay within a peer's limit of
/// 1,024 connections.
const LOCAL_POOLS: usize = 8;

/// The tunnels to apps that are reachable only through their agents.
pub(super) struct Ways {
    connector: Connector,
    /// Drives the shared connections, because the runtime that opened one may stop before its other
    /// users.
    runtime: Handle,
    known: HashMap<String, Weak<AppBehindAgent>>,
}

impl Ways {
    pub(super) fn new(connector: Connector, runtime: Handle) -> Self {
        Self {
            connector,
            runtime,
            known: HashMap::new(),
        }
    }

    /// The tunnel to `member`'s app. The same one is returned for as long as it is in use.
    pub(super) fn to(&mut self, member: &Member) -> Target {
        let name = format!("the agent of {} at {}", member.id, member.peer);
        let known = self.known.get(&name).and_then(Weak::upgrade);
        let way = known.unwrap_or_else(|| {
            let way = Arc::new(AppBehindAgent {
                connector: self.connector.clone(),
                runtime: self.runtime.clone(),
                node: member.id.clone(),
                peer: member.peer,
                local: Default::default(),
                shared: Mutex::default(),
                is_tls: AtomicBool::default(),
            });
            self.known.retain(|_, known| known.strong_count() > 0);
            self.known.insert(name.clone(), Arc::downgrade(&way));
            way
        });
        Target::Via(Way::new(name, way))
    }
}

/// An app that is reached through its node's agent.
struct AppBehindAgent {
    connector: Connector,
    runtime: Handle,
    node: NodeId,
    peer: SocketAddr,
    /// Each pool belongs to the first runtime that claims it.
    local: [(OnceLock<runtime::Id>, Mutex<Vec<Link>>); LOCAL_POOLS],
    shared: Mutex<Vec<Link>>,
    /// Whether the app speaks TLS, as its agent last reported.
    is_tls: AtomicBool,
}

/// A connection to the agent.
struct Link {
    sender: SendRequest<Bytes>,
    places: Arc<Semaphore>,
}

impl Link {
    fn is_idle(&self) -> bool {
        self.places.available_permits() == STREAMS as usize
    }
}

impl AppBehindAgent {
    /// Reserves capacity for one more stream.
    async fn place(&self) -> io::Result<(SendRequest<Bytes>, OwnedSemaphorePermit)> {
        let current = Handle::current();
        let mut pools = self.local.iter();
        let own = pools.find(|(owner, _)| *owner.get_or_init(|| current.id()) == current.id());
        let (links, runtime) = match own {
            Some((_, links)) => (links, &current),
            None => (&self.shared, &self.runtime),
        };
        let mut links = links.lock().await;
        let mut is_first = true;
        links.retain(|link| std::mem::take(&mut is_first) || !link.is_idle());
        loop {
            let mut places = links.iter().map(|link| link.places.clone());
            let place = places.by_ref().enumerate().find_map(|(at, places)| {
                let place = places.try_acquire_owned().ok()?;
                Some((at, place))
            });
            let Some((at, place)) = place else {
                links.push(self.open(runtime).await?);
                continue;
            };
            match links[at].sender.clone().ready().await {
                Ok(sender) => return Ok((sender, place)),
                // The connection has closed, or accepts no new streams because its agent is
                // stopping.
                Err(_) => drop(links.swap_remove(at)),
            }
        }
    }

    async fn open(&self, runtime: &Handle) -> io::Result<Link> {
        let node = self.node.as_str();
        let mut stream = connect_to(&self.connector, node, self.peer, Protocol::App).await?;
        if runtime.id() != Handle::current().id() {
            let _entered = runtime.enter();
            stream.move_to_current_runtime()?;
        }
        let (sender, connection) = tunnel::open(stream).await.map_err(io::Error::other)?;
        runtime.spawn(connection);
        Ok(Link {
            sender,
            places: Arc::new(Semaphore::new(STREAMS as usize)),
        })
    }
}

impl Connect for AppBehindAgent {
    fn connect(&self, version: HttpVersion) -> Connecting<'_> {
        Box::pin(async move {
            let (sender, place) = self.place().await?;
            let (tunnel, is_tls) = ask(version, sender, place).await.map_err(|error| {
                io::Error::new(error.kind(), format!("the agent of {} {error}", self.node))
            })?;
            self.is_tls.store(is_tls, Ordering::Relaxed);
            Ok(Box::new(tunnel) as Box<dyn Stream>)
        })
    }

    fn scheme(&self) -> Scheme {
        match self.is_tls.load(Ordering::Relaxed) {
            true => Scheme::HTTPS,
            false => Scheme::HTTP,
        }
    }
}

/// Opens a stream to the app, and returns it with whether the app speaks TLS. An error's text is printable.
/// If the agent is at its connection limit, the error is [`io::ErrorKind::ResourceBusy`].
pub(super) async fn ask(
    version: HttpVersion,
    mut sender: SendRequest<Bytes>,
    place: OwnedSemaphorePermit,
) -> io::Result<(Tunnel, bool)> {
    let refused = |text| io::Error::new(io::ErrorKind::ConnectionRefused, text);
    let asked = sender.send_request(tunnel::request(version), false);
    let (answer, send) = asked.map_err(|error| refused(error.to_string()))?;
    let answer = answer.await;
    let answer =
        answer.map_err(|error| refused(format!("does not accept requests for it: {error}")))?;
    if answer.status() != StatusCode::OK {
        let reason = answer.headers().get(REASON).map(|reason| reason.as_bytes());
        let reason = String::from_utf8_lossy(reason.unwrap_or_default());
        let reason = reason.replace(char::is_control, " ");
        let kind = match answer.status() {
            StatusCode::SERVICE_UNAVAILABLE => io::ErrorKind::ResourceBusy,
            _ => io::ErrorKind::ConnectionRefused,
        };
        let text = format!("cannot connect to its app: {reason}");
        return Err(io::Error::new(kind, text));
    }
    let is_tls = answer.headers().contains_key(APP_TLS);
    Ok((Tunnel::new(send, answer.into_body(), place), is_tls))
}

#[cfg(test)]
mod tests;
