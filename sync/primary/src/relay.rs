//! Leads every connection to the URL's address to the writer's server. It does not parse the
//! clients' bytes, so TLS, authentication and all of the protocol are the server's own.

use std::fs::{self, Permissions};
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::num::NonZeroUsize;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::Path;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use basic_sql::{Code, Error, Stream};
use basic_writer::Version;
use basic_writer::frame::write;
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream, SelectAll};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::tcp::OwnedWriteHalf;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use crate::guard::Guard;
use crate::peers::{Purpose, connect_local};
use crate::view::{Access, Route};
use crate::{Primary, Result, TICK, socket_login};

/// Connections to one relay. Further ones wait in the kernel's backlog.
pub(crate) const CLIENTS_MAX: usize = 4096;
/// Other nodes' connections to this node's server. They must leave capacity on the peer port.
pub(crate) const REMOTE_CLIENTS_MAX: usize = 800;
/// How long a new connection or a write request waits for a writer.
pub(crate) const ROUTE_TIMEOUT: Duration = Duration::from_secs(20);
pub(crate) const BIND_INTERVAL: Duration = Duration::from_secs(1);
pub(crate) const BUFFER_BYTES: usize = 32 << 10;

pub(crate) type Accepted = BoxStream<'static, io::Result<Client>>;

pub(crate) struct Client {
    pub(crate) stream: Box<dyn Stream>,
    is_on_socket: bool,
}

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

/// Listens on a loopback address, or on both for a name, and on a Unix socket.
pub(crate) async fn listen(
    host: &str,
    port: u16,
    socket: Option<&Path>,
) -> Result<SelectAll<Accepted>> {
    let mut listeners = SelectAll::new();
    let failed = |address: String, error: io::Error| {
        let next = match error.kind() {
            io::ErrorKind::AddrInUse => {
                "stop and disable the system's database service; the agent runs the server itself"
            }
            _ => "correct [database] url or socket",
        };
        Error::new(Code::Server, format!("cannot listen on {address}: {error}")).next(next)
    };
    let both: [IpAddr; 2] = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    for address in host.parse().map_or(both.to_vec(), |address| vec![address]) {
        match TcpListener::bind((address, port)).await {
            Ok(listener) => listeners.push(accept_tcp(listener)),
            // The host has no IPv6.
            Err(error) if !listeners.is_empty() && error.kind() != io::ErrorKind::AddrInUse => {}
            Err(error) => return Err(failed(format!("{host}:{port}"), error)),
        }
    }
    if let Some(path) = socket {
        listeners.push(
            accept_unix(path)
                .await
                .map_err(|error| failed(path.display().to_string(), error))?,
        );
    }
    Ok(listeners)
}

/// Relays until the server has closed its side.
pub(crate) async fn join(client: Box<dyn Stream>, server: Box<dyn Stream>) -> io::Result<()> {
    let ((requests, to_client), (responses, to_server)) =
        (tokio::io::split(client), tokio::io::split(server));
    tokio::select! {
        outcome = forward(responses, to_client) => outcome,
        () = forward_requests(requests, to_server) => Ok(()),
    }
}

/// One for every two cores, because a query costs the server more than it costs the relay.
pub(crate) fn thread_count() -> NonZeroUsize {
    let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    NonZeroUsize::new(cores.div_ceil(2)).unwrap_or(NonZeroUsize::MIN)
}

/// Awaits `accepting`, and registers the socket that it creates with `runtime`.
pub(crate) async fn accept_for<F: Future>(runtime: &Handle, accepting: F) -> F::Output {
    let mut accepting = pin!(accepting);
    poll_fn(|context| {
        let _entered = runtime.enter();
        accepting.as_mut().poll(context)
    })
    .await
}

/// Copies until the end, and passes the end on.
pub(crate) async fn forward(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let length = from.read(&mut buffer).await?;
        if length == 0 {
            return to.shutdown().await;
        }
        to.write_all(&buffer[..length]).await?;
        to.flush().await?;
    }
}

/// Never returns: after the client's end, or a failure to send, the server's last words must still arrive.
async fn forward_requests(from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) {
    if forward(from, &mut to).await.is_err() {
        let _ = to.shutdown().await;
    }
    std::future::pending::<()>().await;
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

fn accept_tcp(listener: TcpListener) -> Accepted {
    let accept = move |context: &mut std::task::Context<'_>| {
        listener.poll_accept(context).map(|accepted| {
            Some(accepted.and_then(|(client, _)| {
                client.set_nodelay(true).map(|()| Client {
                    stream: Box::new(client),
                    is_on_socket: false,
                })
            }))
        })
    };
    stream::poll_fn(accept).boxed()
}

/// Any user may connect, as to the server's own socket. It grants nothing that the TCP port does
/// not.
async fn accept_unix(path: &Path) -> io::Result<Accepted> {
    let is_socket = path
        .symlink_metadata()
        .is_ok_and(|metadata| metadata.file_type().is_socket());
    if is_socket && UnixStream::connect(path).await.is_err() {
        fs::remove_file(path)?;
    }
    if let Some(directory) = path
        .parent()
        .filter(|directory| !directory.exists() && *directory != Path::new(""))
    {
        fs::create_dir_all(directory)?;
        fs::set_permissions(directory, Permissions::from_mode(0o755))?;
    }
    let listener = UnixListener::bind(path)?;
    open_to_all(path)?;
    let accept = move |context: &mut std::task::Context<'_>| {
        listener.poll_accept(context).map(|accepted| {
            Some(accepted.map(|(client, _)| Client {
                stream: Box::new(client),
                is_on_socket: true,
            }))
        })
    };
    Ok(stream::poll_fn(accept).boxed())
}

/// The directory's owner could put a link in the socket's place, so the mode is set through a descriptor.
#[cfg(target_os = "linux")]
fn open_to_all(path: &Path) -> io::Result<()> {
    use std::os::fd::AsRawFd as _;

    use rustix::fs::{Mode, OFlags};
    let socket = fs::File::from(rustix::fs::open(
        path,
        OFlags::PATH | OFlags::NOFOLLOW,
        Mode::empty(),
    )?);
    if !socket.metadata()?.file_type().is_socket() {
        return Err(io::ErrorKind::AlreadyExists.into());
    }
    fs::set_permissions(
        format!("/proc/self/fd/{}", socket.as_raw_fd()),
        Permissions::from_mode(0o777),
    )
}

#[cfg(not(target_os = "linux"))]
fn open_to_all(path: &Path) -> io::Result<()> {
    fs::set_permissions(path, Permissions::from_mode(0o777))
}
