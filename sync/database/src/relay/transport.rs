//! The listeners, limits and copy loops of a relay, for the database and for Redis.

use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use basic_database_types::{Code, Error, Stream};
use basic_os::meter;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, SelectAll};
use parking_lot::Mutex;
use rustix::io::Errno;
use socket2::{Domain, Socket, Type};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, UnixListener};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use super::accepted::Accepted;
pub use super::accepted::Client;
use crate::Result;
pub use crate::engine::connection_limit::REMOTE_CLIENTS_MAX;

/// Connections to one relay. Further ones wait in the kernel's backlog.
pub(crate) const CLIENTS_MAX: usize = 4096;
/// How long a new connection or a write request waits for a writer.
pub(crate) const ROUTE_TIMEOUT: Duration = Duration::from_secs(20);
pub const BIND_INTERVAL: Duration = Duration::from_secs(1);
const BACKLOG: i32 = 1024;
pub const BUFFER_BYTES: usize = 32 << 10;

pub type Listeners = SelectAll<Accepted>;

/// Listens on a loopback address, or on both for a name, on the `further` addresses, and on a Unix socket.
pub async fn listen(
    host: &str,
    port: u16,
    further: &[SocketAddr],
    socket: Option<super::socket::Socket>,
) -> Result<Listeners> {
    let mut listeners = SelectAll::new();
    let failed = |address: String, error: io::Error| {
        let next = match error.kind() {
            io::ErrorKind::AddrInUse => {
                "stop and disable the system's database service; the agent runs the server itself"
            }
            _ => "correct [database] url, listen or socket",
        };
        Error::new(Code::Server, format!("cannot listen on {address}: {error}")).next(next)
    };
    let both: [IpAddr; 2] = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    let mut bound = Vec::new();
    let mut further = further.to_vec();
    further.sort_by_key(|address| !address.ip().is_unspecified());
    for address in further {
        if bound.iter().any(|other| covers(*other, address)) {
            continue;
        }
        match kept(address, || bind_anywhere(address)) {
            Ok(listener) => listeners.push(accept_tcp(listener)),
            // The host has no IPv6.
            Err(error) if Errno::from_io_error(&error) == Some(Errno::AFNOSUPPORT) => continue,
            Err(error) => return Err(failed(address.to_string(), error)),
        }
        bound.push(address);
    }
    for address in host.parse().map_or(both.to_vec(), |address| vec![address]) {
        if bound.iter().any(|it| covers(*it, (address, port).into())) {
            continue;
        }
        let address = SocketAddr::new(address, port);
        match kept(address, || bind_with(address, |_| Ok(()))) {
            Ok(listener) => listeners.push(accept_tcp(listener)),
            // The host has no IPv6.
            Err(error) if !listeners.is_empty() && error.kind() != io::ErrorKind::AddrInUse => {}
            Err(error) => return Err(failed(format!("{host}:{port}"), error)),
        }
    }
    if let Some(socket) = socket {
        let path = socket.path().display().to_string();
        listeners.push(socket.listen().await.map_err(|error| failed(path, error))?);
    }
    Ok(listeners)
}

/// Relays until the server has closed its side.
pub async fn join(client: Box<dyn Stream>, server: Box<dyn Stream>) -> io::Result<()> {
    let (requests, to_client) = tokio::io::split(client);
    let (responses, to_server) = tokio::io::split(server);
    tokio::select! {
        outcome = forward(responses, to_client) => outcome,
        () = forward_requests(requests, to_server) => Ok(()),
    }
}

/// Runs `work` where its packets wake no other task. Unlike an aborted task, it has closed its sockets by the time that
/// dropping this future returns, which fencing relies on.
pub(super) async fn on_own_task(
    name: &'static str,
    runtime: Handle,
    work: impl Future<Output = io::Result<()>> + Send + 'static,
) -> io::Result<()> {
    struct Slot(Arc<Mutex<Option<BoxFuture<'static, io::Result<()>>>>>);
    impl Drop for Slot {
        fn drop(&mut self) {
            self.0.lock().take();
        }
    }
    let slot = Slot(Arc::new(Mutex::new(Some(Box::pin(work)))));
    let shared = slot.0.clone();
    let mut task = JoinSet::new();
    let running = poll_fn(move |context| match &mut *shared.lock() {
        Some(work) => work.as_mut().poll(context),
        None => Poll::Ready(Ok(())),
    });
    task.spawn_on(meter::named(name, running), &runtime);
    task.join_next().await.unwrap_or(Ok(Ok(())))?
}

/// Copies until the end, and passes the end on.
pub async fn forward(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(BUFFER_BYTES);
    loop {
        buffer.clear();
        if from.read_buf(&mut buffer).await? == 0 {
            return to.shutdown().await;
        }
        to.write_all(&buffer).await?;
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

/// Whether a listener at `bound` gets the connections to `address`.
fn covers(bound: SocketAddr, address: SocketAddr) -> bool {
    let is_same_family = bound.is_ipv4() == address.is_ipv4();
    bound.port() == address.port()
        && (bound.ip() == address.ip() || is_same_family && bound.ip().is_unspecified())
}

/// A listener that stays open while the agent restarts.
fn kept(
    address: SocketAddr,
    bind: impl Fn() -> io::Result<std::net::TcpListener>,
) -> io::Result<TcpListener> {
    TcpListener::from_std(basic_os::listeners::tcp(address, bind)?)
}

/// The address need not exist yet: a bridge may come up after the agent, and a floating address moves.
pub(super) fn bind_anywhere(address: SocketAddr) -> io::Result<std::net::TcpListener> {
    bind_with(address, |socket| {
        if address.is_ipv6() {
            socket.set_only_v6(true)?;
        }
        // The option applies to both families.
        #[cfg(target_os = "linux")]
        socket.set_freebind_v4(true)?;
        Ok(())
    })
}

fn bind_with(
    address: SocketAddr,
    set_options: impl FnOnce(&Socket) -> io::Result<()>,
) -> io::Result<std::net::TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    set_options(&socket)?;
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

pub(super) fn accept_tcp(listener: TcpListener) -> Accepted {
    let accept = move |context: &mut std::task::Context<'_>| {
        listener.poll_accept(context).map(|accepted| {
            Some(accepted.and_then(|(client, peer)| {
                client.set_nodelay(true).map(|()| Client {
                    stream: Box::new(client),
                    is_on_socket: false,
                    user: None,
                    outside: Some(peer.ip().to_canonical()).filter(|ip| !ip.is_loopback()),
                })
            }))
        })
    };
    stream::poll_fn(accept).boxed()
}

pub(super) fn accept_on_socket(listener: UnixListener) -> Accepted {
    let accept = move |context: &mut std::task::Context<'_>| {
        listener.poll_accept(context).map(|accepted| {
            Some(accepted.map(|(client, _)| Client {
                // A container's users are not the host's accounts.
                user: None,
                ..Client::on_socket(client)
            }))
        })
    };
    stream::poll_fn(accept).boxed()
}
