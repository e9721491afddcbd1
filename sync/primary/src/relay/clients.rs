//! Leads every connection to the URL's address to the writer's server. It does not parse the
//! clients' bytes, so TLS, authentication and all of the protocol are the server's own.

use std::io;
use std::sync::atomic::Ordering::Relaxed;

use basic_sql::{Code, Error, Stream};
use basic_writer::Version;
use basic_writer::frame::write;
use futures_util::StreamExt as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::socket_login;
use super::transport::{
    BIND_INTERVAL, BUFFER_BYTES, CLIENTS_MAX, Client, REMOTE_CLIENTS_MAX, ROUTE_TIMEOUT,
    accept_for, join, listen,
};
use crate::engine::guard::Guard;
use crate::relay::peers::{Purpose, connect_local};
use crate::state::view::{Access, Route};
use crate::{Primary, Result, TICK};

impl Primary {
    /// Waits out a handover or a failover. HTTP writes are held here, so that they do not fail halfway.
    ///
    /// # Errors
    /// If no node accepts writes.
    pub async fn admit(&self) -> Result<()> {
        let busy = |_| Error::new(Code::NoWriter, "too many requests are waiting for a writer");
        let _place = self.0.queued_writes.try_acquire().map_err(busy)?;
        timeout(ROUTE_TIMEOUT, self.route(|access| &access.route))
            .await
            .unwrap_or_else(|_| Err(self.no_writer()))
            .map(drop)
    }

    pub(crate) async fn relay(&self) {
        let url = self.0.config.endpoint();
        let mut accepted = loop {
            let outcome = listen(url.host, url.port, self.0.config.socket.as_deref()).await;
            let state = Some(outcome.as_ref().map(drop).map_err(Clone::clone));
            let previous = self.update(|view| std::mem::replace(&mut view.listening, state));
            match outcome {
                Ok(accepted) => break accepted,
                Err(error) if previous.is_none() => {
                    warn!(%error, next = error.next, "the database relay cannot start");
                }
                Err(_) => {}
            }
            sleep(BIND_INTERVAL).await;
        };
        let (mut clients, mut runtime) = (JoinSet::new(), self.next_runtime());
        loop {
            tokio::select! {
                Some(_) = clients.join_next() => {}
                Some(client) = accept_for(&runtime, accepted.next()), if clients.len() < CLIENTS_MAX => match client {
                    Ok(client) => {
                        clients.spawn_on(self.clone().serve_client(client), &runtime);
                        runtime = self.next_runtime();
                    }
                    Err(error) => {
                        warn!(%error, "cannot accept a database connection");
                        sleep(TICK).await;
                    }
                },
            }
        }
    }

    /// The open writer, and its term.
    async fn route(&self, of: fn(&Access) -> &Route) -> Result<(String, Option<Version>)> {
        let mut access = self.0.access.subscribe();
        let decided = access
            .wait_for(|access| *of(access) != Route::Pending)
            .await;
        match decided.map(|access| (of(&access).clone(), access.term)) {
            Ok((Route::Open(writer), term)) => Ok((writer, term)),
            Ok((Route::Refused(error), _)) => Err(error),
            _ => Err(self.no_writer()),
        }
    }

    fn no_writer(&self) -> Error {
        let unready = || Error::new(Code::NoWriter, "no node's database is ready for writes");
        self.view().refusal().unwrap_or_else(unready)
    }

    async fn serve_client(
        self,
        Client {
            stream: mut client,
            is_on_socket,
        }: Client,
    ) {
        let reaching = async {
            loop {
                let (writer, term) = self.route(|access| &access.database_route).await?;
                let server = match writer == self.0.config.node {
                    true => self.admit_client(term).await.map(Server::Local),
                    false => self
                        .open_in(term, &writer, Purpose::Client)
                        .await
                        .map(Server::Remote),
                };
                match server {
                    // The writer has just failed or closed.
                    Err(error) if error.code != Code::Busy => sleep(TICK / 2).await,
                    server => return Ok((server?, term)),
                }
            }
        };
        let mut reached = timeout(ROUTE_TIMEOUT, reaching)
            .await
            .unwrap_or_else(|_| Err(self.no_writer()));
        if let Ok((server, _)) = &mut reached
            && is_on_socket
            && !self.0.config.endpoint().is_postgres
        {
            let mut server: &mut dyn Stream = match server {
                Server::Local(server) => server,
                Server::Remote(server) => server,
            };
            let login = timeout(ROUTE_TIMEOUT, socket_login::relay(&mut client, &mut server)).await;
            if !matches!(login, Ok(Ok(()))) {
                return debug!(?login, "a database login has ended");
            }
        }
        let outcome = match reached {
            Ok((Server::Local(server), term)) => self.join_client(term, client, server).await,
            Ok((Server::Remote(server), term)) => {
                let mut access = self.0.access.subscribe();
                let is_over = |access: &Access| {
                    access.term != term || matches!(access.route, Route::Refused(_))
                };
                tokio::select! {
                    outcome = join(client, server) => outcome,
                    () = async { drop(access.wait_for(is_over).await) } => Ok(()),
                }
            }
            Err(error) => {
                let engine = self.view().local.engine.clone();
                let packet = engine.map(|engine| engine.refusal(&format!("basic-agent: {error}")));
                refuse(
                    &mut client,
                    &packet.unwrap_or_default(),
                    self.0.config.endpoint().is_postgres,
                )
                .await
            }
        };
        if let Err(error) = outcome {
            debug!(%error, "a database connection has ended");
        }
    }

    pub(crate) async fn serve_remote_client(
        &self,
        term: Option<Version>,
        mut client: Box<dyn Stream>,
    ) -> io::Result<()> {
        let place = self.0.remote_clients.try_acquire();
        let server = match place {
            Ok(_) => self.admit_client(term).await,
            Err(_) => Err(Error::new(
                Code::Busy,
                format!("the writer already has {REMOTE_CLIENTS_MAX} connections from other nodes"),
            )),
        };
        write(&mut client, &server.as_ref().map(drop)).await?;
        self.join_client(term, client, server.map_err(io::Error::other)?)
            .await
    }

    /// Connects to this node's server, if it is the open writer in `term`.
    async fn admit_client(&self, term: Option<Version>) -> Result<TcpStream> {
        let closed = || Error::new(Code::NoWriter, "this node is not the writer");
        let mut access = self.0.access.subscribe();
        tokio::select! {
            // After a failure, its responses are still checked.
            _ = self.await_commits_in_flight() => {}
            () = async { drop(access.wait_for(|access| access.serving.is_none()).await) } => return Err(closed()),
        }
        let port = {
            let access = self.0.access.borrow();
            let is_open = matches!(access.database_route, Route::Open(_)) && access.term == term;
            access.serving.filter(|_| is_open).ok_or_else(closed)?.1
        };
        connect_local(port).await.map_err(|_| closed())
    }

    /// Forwards a client's requests to this node's server, until they end.
    async fn pass_requests(
        guard: &Guard,
        mut from: impl AsyncRead + Unpin,
        mut to: OwnedWriteHalf,
    ) -> io::Result<()> {
        let (mut buffer, port) = (vec![0; BUFFER_BYTES], to.local_addr()?.port());
        loop {
            let length = from.read(&mut buffer).await?;
            if length == 0 {
                return Ok(());
            } else if guard.is_replica(port).await.map_err(io::Error::other)? {
                // A replica outside the cluster must confirm nothing, and it sends nothing else any more.
                return tokio::io::copy(&mut from, &mut tokio::io::sink())
                    .await
                    .map(drop);
            }
            to.write_all(&buffer[..length]).await?;
        }
    }

    /// Relays between a client and this node's server, for as long as that may acknowledge commits.
    async fn join_client(
        &self,
        term: Option<Version>,
        client: Box<dyn Stream>,
        server: TcpStream,
    ) -> io::Result<()> {
        let guard = self.guard().ok_or(io::ErrorKind::NotConnected)?;
        let serving = term.zip(Some(server.peer_addr()?.port()));
        let ((requests, mut to_client), (mut responses, to_server)) =
            (tokio::io::split(client), server.into_split());
        let (mut gate, mut end) = (self.0.access.subscribe(), self.0.access.subscribe());
        let requesting = async {
            // Dropping the sending side passes the end on. The server's last words must still arrive.
            let _ = Self::pass_requests(&guard, requests, to_server).await;
            std::future::pending().await
        };
        let responding = async {
            let mut buffer = vec![0; BUFFER_BYTES];
            loop {
                let length = responses.read(&mut buffer).await?;
                self.0.traffic.fetch_add(1, Relaxed);
                (self.check_response(&guard).await).map_err(io::Error::other)?;
                let may_respond = gate
                    .wait_for(|access| !access.holding || access.serving != serving)
                    .await;
                if !may_respond.is_ok_and(|access| access.serving == serving) || length == 0 {
                    return to_client.shutdown().await;
                }
                to_client.write_all(&buffer[..length]).await?;
                to_client.flush().await?;
            }
        };
        tokio::select! {
            outcome = responding => outcome,
            never = requesting => never,
            () = async { drop(end.wait_for(|access| access.serving != serving).await) } => Ok(()),
        }
    }
}

enum Server {
    Local(TcpStream),
    Remote(Box<dyn Stream>),
}

/// Sends the error in place of the server's first packet.
async fn refuse(client: &mut Box<dyn Stream>, packet: &[u8], is_postgres: bool) -> io::Result<()> {
    const ENCRYPTION_REQUEST_BYTES: usize = 8;
    let mut request = [0; 1024];
    // A PostgreSQL client speaks first, and shows no error in response to a request for encryption.
    while is_postgres
        && timeout(BIND_INTERVAL, client.read(&mut request)).await?? == ENCRYPTION_REQUEST_BYTES
    {
        client.write_all(b"N").await?;
    }
    client.write_all(packet).await?;
    client.shutdown().await
}
