//! Leads every client to the writer's server, for the database and for Redis.
//!
//! TLS, authentication and all of the protocol are the server's own. A connection to a server belongs to one term of the
//! writer record, and ends with that term. So does the client's, unless its relay can move it.

use std::io;
use std::net::IpAddr;

use basic_database_types::{Barrier, Error, Stream};
use basic_writer::{Version, accept_for};
use futures_util::StreamExt as _;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, error, warn};

use super::barrier::Ordered;
use super::transport::{
    BIND_INTERVAL, CLIENTS_MAX, Client, Listeners, ROUTE_TIMEOUT, join, on_own_task,
};
use crate::{Result, TICK};

/// The part of a relay that depends on the kind of server.
pub trait Relay: Clone + Send + Sync + 'static {
    /// The kind of server, in log messages.
    const NAME: &'static str;
    /// A connection to this node's own server.
    type Local: Stream;

    fn listen(&self) -> impl Future<Output = Result<Listeners>> + Send;
    /// Publishes the outcome of [`Relay::listen`], and returns the previous one.
    fn set_listening(&self, outcome: Result<()>) -> Option<Result<()>>;
    /// The runtime that owns the next client's connection.
    fn runtime(&self) -> Handle {
        Handle::current()
    }
    /// Waits out a handover or a failover, and connects to the writer. `None` asks for another attempt.
    fn connect(&self) -> impl Future<Output = Result<Option<Upstream<Self::Local>>>> + Send;
    /// Like [`Relay::connect`], for a client on another host. It must gain nothing that the server reserves for local clients.
    fn connect_outside(
        &self,
        client: IpAddr,
    ) -> impl Future<Output = Result<Option<Upstream<Self::Local>>>> + Send;
    /// Whether a client of the Unix socket reaches the server under its own account.
    fn passes_accounts(&self) -> bool {
        false
    }
    /// Like [`Relay::connect`], for such a client.
    fn connect_as(
        &self,
        _user: u32,
    ) -> impl Future<Output = Result<Option<Upstream<Self::Local>>>> + Send {
        self.connect()
    }
    /// What the requests of this node's clients wait for, if anything.
    fn barrier(&self) -> Option<Barrier>;

    /// Why no writer was reached in time.
    fn no_writer(&self) -> Error;
    /// Sends the error in the server's protocol.
    fn refuse(
        &self,
        client: Box<dyn Stream>,
        error: Error,
    ) -> impl Future<Output = io::Result<()>> + Send;
    /// Relays the start of the login of a client on the Unix socket, if the server would not understand it.
    fn log_in(
        &self,
        _client: &mut dyn Stream,
        _server: &mut dyn Stream,
    ) -> impl Future<Output = io::Result<()>> + Send {
        std::future::ready(Ok(()))
    }
    /// Relays to this node's server while that is the writer of `term`. Holds each response until a failover cannot undo it.
    fn join_client(
        &self,
        term: Option<Version>,
        client: Box<dyn Stream>,
        server: Self::Local,
    ) -> impl Future<Output = io::Result<()>> + Send;
    /// Returns once a connection to another node's server in `term` must end.
    fn until_deposed(&self, term: Option<Version>) -> impl Future<Output = ()> + Send;
    /// Relays a client of this node that has reached the writer. One that `has_waited` for it may have left since.
    fn carry(
        &self,
        client: Box<dyn Stream>,
        upstream: Upstream<Self::Local>,
        _has_waited: bool,
    ) -> impl Future<Output = io::Result<()>> + Send {
        async move {
            match upstream.server {
                Server::Local(server) => self.join_client(upstream.term, client, server).await,
                Server::Remote(server) => tokio::select! {
                    outcome = join(client, server) => outcome,
                    () = self.until_deposed(upstream.term) => Ok(()),
                },
            }
        }
    }
}

/// A connection to the server that is the writer of `term`.
pub struct Upstream<L> {
    pub term: Option<Version>,
    pub server: Server<L>,
}

pub enum Server<L> {
    Local(L),
    /// The writer's agent holds the responses.
    Remote(Box<dyn Stream>),
}

/// Listens as soon as the address is free, and serves the clients. Never returns.
pub async fn run<R: Relay>(relay: &R) {
    // PHP connects for each request. On a thread of the relay, a new client wakes nothing else.
    let (runtime, relay) = (relay.runtime(), relay.clone());
    let listening = async move {
        listen(&relay).await;
        Ok(())
    };
    if let Err(error) = on_own_task("relay listeners", runtime, listening).await {
        error!(%error, "the {} relay has failed", R::NAME);
    }
}

async fn listen<R: Relay>(relay: &R) {
    let listeners = loop {
        let outcome = relay.listen().await;
        let previous = relay.set_listening(outcome.as_ref().map(drop).map_err(Clone::clone));
        match outcome {
            Ok(listeners) => break listeners,
            Err(error) if previous.is_none() => {
                warn!(%error, next = error.next, "the {} relay cannot start", R::NAME);
            }
            Err(_) => {}
        }
        sleep(BIND_INTERVAL).await;
    };
    accept(relay, listeners).await;
}

/// Serves the clients of these listeners. Never returns.
pub async fn accept<R: Relay>(relay: &R, mut listeners: Listeners) {
    let mut clients = JoinSet::new();
    let mut runtime = relay.runtime();
    loop {
        tokio::select! {
            Some(outcome) = clients.join_next() => if let Ok(Err(error)) = outcome {
                debug!(%error, "a {} connection has ended", R::NAME);
            },
            Some(client) = accept_for(&runtime, listeners.next()), if clients.len() < CLIENTS_MAX => match client {
                Ok(client) => {
                    clients.spawn_on(serve(relay.clone(), client), &runtime);
                    runtime = relay.runtime();
                }
                Err(error) => {
                    warn!(%error, "cannot accept a {} connection", R::NAME);
                    sleep(TICK).await;
                }
            },
        }
    }
}

/// Where a client comes from, as far as that decides about its login.
#[derive(Clone, Copy)]
pub enum Origin {
    Local,
    /// A local user whose account the server is to see.
    User(u32),
    /// An address of another host.
    Outside(IpAddr),
}

/// Connects to the writer for a client.
pub async fn reach<R: Relay>(relay: &R, origin: Origin) -> Result<Upstream<R::Local>> {
    let reaching = async {
        loop {
            let upstream = match origin {
                Origin::Local => relay.connect().await?,
                Origin::User(user) => relay.connect_as(user).await?,
                Origin::Outside(address) => relay.connect_outside(address).await?,
            };
            match upstream {
                Some(upstream) => return Ok(upstream),
                // The writer has just failed or closed.
                None => sleep(TICK / 2).await,
            }
        }
    };
    let reached = timeout(ROUTE_TIMEOUT, reaching).await;
    reached.unwrap_or_else(|_| Err(relay.no_writer()))
}

async fn serve<R: Relay>(relay: R, mut client: Client) -> io::Result<()> {
    let accepted = Instant::now();
    let origin = match (client.outside, client.user) {
        (Some(address), _) => Origin::Outside(address),
        (None, Some(user)) if relay.passes_accounts() => Origin::User(user),
        (None, _) => Origin::Local,
    };
    let Upstream { term, mut server } = match reach(&relay, origin).await {
        Ok(upstream) => upstream,
        Err(error) => return relay.refuse(client.stream, error).await,
    };
    if client.is_on_socket && !matches!(origin, Origin::User(_)) {
        let server: &mut dyn Stream = match &mut server {
            Server::Local(server) => server,
            Server::Remote(server) => server,
        };
        timeout(ROUTE_TIMEOUT, relay.log_in(&mut client.stream, server)).await??;
    }
    if let Some(barrier) = relay.barrier() {
        client.stream = Box::new(Ordered::new(client.stream, barrier));
    }
    let has_waited = accepted.elapsed() >= TICK;
    relay
        .carry(client.stream, Upstream { term, server }, has_waited)
        .await
}
