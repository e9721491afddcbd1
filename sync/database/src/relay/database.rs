//! The relay at the database's URL.

use std::io;
use std::net::IpAddr;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use basic_database_types::{Code, Error, Stream};
use basic_writer::Version;
use basic_writer::frame::write;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};
use tokio::runtime::Handle;
use tokio::time::timeout;
use tokio_util::either::Either;

use super::clients::{Relay, Server, Upstream};
use super::socket::Socket;
use super::transport::{
    BIND_INTERVAL, BUFFER_BYTES, Listeners, REMOTE_CLIENTS_MAX, ROUTE_TIMEOUT, listen,
};
use super::{account, socket_login, weak_commits};
use crate::engine::guard::{ConnectionKey, Guard};
use crate::relay::peers::{Purpose, connect_local, connect_local_from};
use crate::state::access::{Access, Route};
use crate::{Primary, Result};

/// A handover may wait for a busy worker. After this long, the election moves the role in any case.
const HANDOVER_MAX: Duration = Duration::from_secs(30);

/// A connection to this node's server: over TCP, or to its own socket under a client's account.
type Connection = Either<TcpStream, UnixStream>;

impl Relay for Primary {
    const NAME: &'static str = "database";
    type Local = Connection;

    async fn listen(&self) -> Result<Listeners> {
        let config = &self.0.config;
        let url = config.endpoint();
        let socket = config.socket.as_deref().map(|path| {
            let this = self.clone();
            let report = move |problem| this.update(|view| view.local.socket_problem = problem);
            // PostgreSQL does not start in a directory that others can enter.
            let data_dir = (!url.is_postgres).then_some(&*config.data_dir);
            Socket::new(path, data_dir, Box::new(report))
        });
        listen(url.host, url.port, &config.listen, socket).await
    }

    fn set_listening(&self, outcome: Result<()>) -> Option<Result<()>> {
        self.update(|view| view.listening.replace(outcome))
    }

    fn runtime(&self) -> Handle {
        self.next_runtime()
    }

    async fn connect(&self) -> Result<Option<Upstream<Connection>>> {
        self.connect_client(Purpose::Client).await
    }

    async fn connect_outside(&self, client: IpAddr) -> Result<Option<Upstream<Connection>>> {
        self.connect_client(Purpose::OutsideClient(client)).await
    }

    fn passes_accounts(&self) -> bool {
        self.0.config.passes_accounts()
    }

    async fn connect_as(&self, user: u32) -> Result<Option<Upstream<Connection>>> {
        let name = account::name_of(user).await?;
        self.connect_client(Purpose::AccountClient(name)).await
    }

    fn barrier(&self) -> Option<basic_database_types::Barrier> {
        self.0.barrier.get().cloned()
    }

    fn no_writer(&self) -> Error {
        let unready = || Error::new(Code::NoWriter, "no node's database is ready for writes");
        self.view().refusal().unwrap_or_else(unready)
    }

    /// The error takes the place of the server's first packet.
    async fn refuse(&self, mut client: Box<dyn Stream>, error: Error) -> io::Result<()> {
        const ENCRYPTION_REQUEST_BYTES: usize = 8;
        let engine = self.view().local.engine.clone();
        let packet = engine.map(|engine| engine.refusal(&format!("basic-agent: {error}")));
        let mut request = [0; 1024];
        // A PostgreSQL client speaks first, and shows no error in response to a request for encryption.
        while self.0.config.endpoint().is_postgres
            && timeout(BIND_INTERVAL, client.read(&mut request)).await?? == ENCRYPTION_REQUEST_BYTES
        {
            client.write_all(b"N").await?;
        }
        client.write_all(&packet.unwrap_or_default()).await?;
        client.shutdown().await
    }

    async fn log_in(
        &self,
        mut client: &mut dyn Stream,
        mut server: &mut dyn Stream,
    ) -> io::Result<()> {
        // On its own socket, the server expects the password as the client sends it.
        if self.0.config.endpoint().is_postgres || self.0.config.passes_accounts() {
            return Ok(());
        }
        socket_login::relay(&mut client, &mut server).await
    }

    async fn join_client(
        &self,
        term: Option<Version>,
        mut client: Box<dyn Stream>,
        server: Connection,
    ) -> io::Result<()> {
        match server {
            Either::Left(server) => {
                let serving = term.zip(Some(server.peer_addr()?.port()));
                let key = ConnectionKey::Port(server.local_addr()?.port());
                self.join_server(serving, key, client, server.into_split())
                    .await
            }
            Either::Right(mut server) => {
                // If the server has been restarted since the connection was made, that has ended anyway.
                let serving = self.0.access.borrow().serving;
                let serving = serving.filter(|(of, _)| Some(*of) == term);
                let serving = Some(serving.ok_or(io::ErrorKind::NotConnected)?);
                // Only MySQL's connections need to be told apart.
                let id = if self.0.config.endpoint().is_postgres {
                    0
                } else {
                    socket_login::pass_greeting(&mut server, &mut client).await?
                };
                self.join_server(serving, ConnectionKey::Id(id), client, server.into_split())
                    .await
            }
        }
    }

    async fn until_deposed(&self, term: Option<Version>) {
        let is_over =
            |access: &Access| access.term != term || matches!(access.route, Route::Refused(_));
        let _ = self.0.access.subscribe().wait_for(is_over).await;
    }
}

impl Primary {
    /// Waits out a handover or a failover. HTTP writes are held here, so that they do not fail halfway.
    ///
    /// # Errors
    /// If no node accepts writes.
    pub async fn admit(&self) -> Result<()> {
        self.admit_by(|access| &access.route).await
    }

    /// Like [`Primary::admit`], for a request that any node's app may serve. It waits only while a connection would.
    ///
    /// # Errors
    /// If no node accepts writes.
    pub async fn admit_anywhere(&self) -> Result<()> {
        self.admit_by(|access| &access.database_route).await
    }

    /// Whether a read should wait like a write, because a handover is about to close the connection that it would use.
    pub fn holds_reads(&self) -> bool {
        let is_pending = self.0.access.borrow().database_route == Route::Pending;
        // Half of the queue stays free for the writes.
        is_pending
            && self.view().successor().is_some()
            && self.0.queued_writes.available_permits() > crate::transport::CLIENTS_MAX / 2
    }

    async fn admit_by(&self, of: fn(&Access) -> &Route) -> Result<()> {
        let busy = |_| Error::new(Code::NoWriter, "too many requests are waiting for a writer");
        let _place = self.0.queued_writes.try_acquire().map_err(busy)?;
        let limit = match self.view().successor() {
            Some(_) => HANDOVER_MAX + ROUTE_TIMEOUT,
            None => ROUTE_TIMEOUT,
        };
        timeout(limit, self.route(of))
            .await
            .unwrap_or_else(|_| Err(self.no_writer()))
            .map(drop)
    }

    /// Relays between a client and this node's server, for as long as that is `serving`.
    async fn join_server(
        &self,
        serving: Option<(Version, u16)>,
        key: ConnectionKey,
        client: Box<dyn Stream>,
        (mut responses, to_server): (impl AsyncRead + Unpin, impl AsyncWrite + Unpin),
    ) -> io::Result<()> {
        let guard = self.guard().ok_or(io::ErrorKind::NotConnected)?;
        let (requests, mut to_client) = tokio::io::split(client);
        let mut gate = self.0.access.subscribe();
        let mut end = self.0.access.subscribe();
        let is_weakened = AtomicBool::new(false);
        let requesting = async {
            // Dropping the sending side passes the end on. The server's last words must still arrive.
            let _ = self
                .pass_requests(&guard, key, &is_weakened, requests, to_server)
                .await;
            std::future::pending().await
        };
        let responding = async {
            let mut buffer = Vec::with_capacity(BUFFER_BYTES);
            loop {
                buffer.clear();
                let length = responses.read_buf(&mut buffer).await?;
                self.0.traffic.fetch_add(1, Relaxed);
                (self.check_response(&guard).await).map_err(io::Error::other)?;
                (self.await_weak_commits(&guard, &is_weakened).await).map_err(io::Error::other)?;
                let may_respond = gate
                    .wait_for(|access| !access.holding || access.serving != serving)
                    .await;
                if !may_respond.is_ok_and(|access| access.serving == serving) || length == 0 {
                    return to_client.shutdown().await;
                }
                to_client.write_all(&buffer).await?;
                to_client.flush().await?;
            }
        };
        tokio::select! {
            outcome = responding => outcome,
            never = requesting => never,
            () = async { drop(end.wait_for(|access| access.serving != serving).await) } => Ok(()),
        }
    }

    /// `purpose` says which kind of client it is.
    async fn connect_client(&self, purpose: Purpose) -> Result<Option<Upstream<Connection>>> {
        let (writer, term) = self.route(|access| &access.database_route).await?;
        let server = if writer == self.0.config.node {
            self.admit_client(term, purpose).await.map(Server::Local)
        } else {
            let remote = self.open_in(term, &writer, purpose).await;
            remote.map(Server::Remote)
        };
        match server {
            Err(error) if !matches!(error.code, Code::Busy | Code::Privilege) => Ok(None),
            server => server.map(|server| Some(Upstream { term, server })),
        }
    }

    /// The open writer, and its term.
    async fn route(&self, of: fn(&Access) -> &Route) -> Result<(String, Option<Version>)> {
        let mut access = self.0.access.subscribe();
        let opened = access.wait_for(|access| matches!(of(access), Route::Open(_)));
        self.0.started.allow(async { drop(opened.await) }).await;
        let decided = access
            .wait_for(|access| *of(access) != Route::Pending)
            .await;
        match decided.map(|access| (of(&access).clone(), access.term)) {
            Ok((Route::Open(writer), term)) => Ok((writer, term)),
            Ok((Route::Refused(error), _)) => Err(error),
            _ => Err(self.no_writer()),
        }
    }

    pub(crate) async fn serve_remote_client(
        &self,
        term: Option<Version>,
        purpose: Purpose,
        mut client: Box<dyn Stream>,
    ) -> io::Result<()> {
        let place = self.0.remote_clients.try_acquire();
        let server = match place {
            Ok(_) => self.admit_client(term, purpose).await,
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
    async fn admit_client(&self, term: Option<Version>, purpose: Purpose) -> Result<Connection> {
        let closed = || Error::new(Code::NoWriter, "this node is not the writer");
        let mut access = self.0.access.subscribe();
        self.0.activity.note();
        tokio::select! {
            // If the wait fails, the connection's responses are still checked.
            _ = self.await_commits_in_flight() => {}
            () = async { drop(access.wait_for(|access| access.serving.is_none()).await) } => return Err(closed()),
        }
        let port = {
            let access = self.0.access.borrow();
            let is_open = matches!(access.database_route, Route::Open(_)) && access.term == term;
            access.serving.filter(|_| is_open).ok_or_else(closed)?.1
        };
        let connected = match purpose {
            Purpose::OutsideClient(client) => {
                let guard = self.guard().ok_or_else(closed)?;
                let asking = (guard.asking).with(|it| async move { it.stand_in(client).await });
                connect_local_from(asking.await?, port).await
            }
            Purpose::AccountClient(name) => {
                let engine = self.view().local.engine.clone().ok_or_else(closed)?;
                if let Some(socket) = engine.own_socket(port) {
                    let owner = engine.directory().owner.user;
                    return account::connect(name, socket, owner)
                        .await
                        .map(Either::Right);
                }
                // While the setting is being turned on, this node may not have it yet.
                connect_local(port).await
            }
            _ => connect_local(port).await,
        };
        connected.map(Either::Left).map_err(|_| closed())
    }

    /// Forwards a client's requests to this node's server, until they end.
    async fn pass_requests(
        &self,
        guard: &Guard,
        key: ConnectionKey,
        is_weakened: &AtomicBool,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let mut buffer = Vec::with_capacity(BUFFER_BYTES);
        let mut requests = weak_commits::Requests::default();
        loop {
            buffer.clear();
            let length = from.read_buf(&mut buffer).await?;
            self.0.activity.note();
            if length == 0 {
                return Ok(());
            } else if guard.is_replica(key).await.map_err(io::Error::other)? {
                // A replica outside the cluster must confirm nothing, and it sends nothing else any more.
                return tokio::io::copy(&mut from, &mut tokio::io::sink())
                    .await
                    .map(drop);
            }
            if guard.weak_commits.is_some()
                && !is_weakened.load(Relaxed)
                && requests.may_weaken(&buffer)
            {
                is_weakened.store(true, Relaxed);
            }
            to.write_all(&buffer).await?;
        }
    }
}
