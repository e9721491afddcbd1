//! One authenticated connection to or from a peer.

use std::fmt;
use std::future::poll_fn;
use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tokio_rustls::TlsStream;

use super::generation::{Ended, Generation};

/// How often the kernel asks a silent peer whether it is still there, before it gives up.
const KEEPALIVE_RETRIES: u32 = 3;

/// Bytes read from a socket at once. Unbuffered, rustls makes a system call for every 4 KiB.
const READ_BUFFER_BYTES: usize = 64 * 1024;

/// The largest TCP segment between agents. With its headers it fits the smallest MTU that IPv6 allows.
const SEGMENT_BYTES_MAX: u32 = 1220;

/// The kernel repeats a lost handshake only after a second, and then waits three seconds before any retransmission on
/// that connection. So a further attempt begins at this interval, ...
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(250);
/// ... until there are this many.
const ATTEMPTS_MAX: usize = 4;

/// The socket under TLS.
pub(super) type Socket = BufReader<TcpStream>;

/// Returns the outcome of the attempt that ends first.
pub(super) async fn connect(address: std::net::SocketAddr) -> io::Result<TcpStream> {
    first_of(|| connect_once(address)).await
}

async fn first_of<F: Future>(mut attempt: impl FnMut() -> F) -> F::Output {
    let mut attempts = Vec::new();
    loop {
        attempts.push(Box::pin(attempt()));
        let is_last = attempts.len() == ATTEMPTS_MAX;
        let first = poll_fn(|context| {
            let mut outcomes = attempts
                .iter_mut()
                .map(|attempt| attempt.as_mut().poll(context));
            outcomes.find(Poll::is_ready).unwrap_or(Poll::Pending)
        });
        if is_last {
            return first.await;
        } else if let Ok(outcome) = timeout(ATTEMPT_INTERVAL, first).await {
            return outcome;
        }
    }
}

/// Connects with small segments in both directions. A VPN or a virtual switch with a wrong MTU drops large packets
/// silently, so heartbeats would arrive while replication and requests hang.
async fn connect_once(address: std::net::SocketAddr) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        TcpSocket::new_v6()?
    };
    if !address.ip().is_loopback() {
        SockRef::from(&socket).set_tcp_mss(SEGMENT_BYTES_MAX)?;
    }
    socket.connect(address).await
}

pub(super) fn buffered(tcp: TcpStream) -> Socket {
    // Most connections have one message in flight, whose retransmissions would otherwise back off for seconds on a lossy
    // link, just when the writer's role must leave it. A kernel that refuses the option only makes that slower.
    #[cfg(target_os = "linux")]
    let _ = SockRef::from(&tcp).set_tcp_thin_linear_timeouts(true);
    BufReader::with_capacity(READ_BUFFER_BYTES, tcp)
}

/// A stream of bytes to a peer that has proved who it is. Dropping it closes
/// the connection and gives back its place under the listener's cap. When a key
/// is retired it ends with an error, so that the peer proves itself anew.
pub struct PeerStream {
    tls: TlsStream<Socket>,
    /// Reading and writing may be two tasks, each of which has to be woken.
    ended_reading: Ended,
    ended_writing: Ended,
    /// An incoming connection's place; outgoing ones are bounded by who asks.
    _permit: Option<OwnedSemaphorePermit>,
}

impl PeerStream {
    pub(super) fn new(
        tls: impl Into<TlsStream<Socket>>,
        generation: &Generation,
        permit: Option<OwnedSemaphorePermit>,
    ) -> PeerStream {
        PeerStream {
            tls: tls.into(),
            ended_reading: generation.ended(),
            ended_writing: generation.ended(),
            _permit: permit,
        }
    }

    /// Lets the other side leave data unread for any time, as a database connection may. Keepalive still ends an
    /// idle connection to a dead host.
    ///
    /// # Errors
    /// The other side has closed the socket.
    pub fn allow_unread_data(&self) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        SockRef::from(self.tls.get_ref().0.get_ref()).set_tcp_user_timeout(None)?;
        Ok(())
    }

    /// Lets the kernel take little that it cannot send yet, so that the caller decides what leaves next.
    ///
    /// # Errors
    /// The other side has closed the socket.
    pub fn limit_unsent_data(&self) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        SockRef::from(self.tls.get_ref().0.get_ref()).set_tcp_notsent_lowat(32 << 10)?;
        Ok(())
    }

    /// Registers the socket with the current runtime, so that its events do not cross threads.
    ///
    /// # Errors
    /// The process has no file descriptor to spare.
    pub fn move_to_current_runtime(&mut self) -> io::Result<()> {
        let tcp = self.tls.get_mut().0.get_mut();
        *tcp = TcpStream::from_std(tcp.as_fd().try_clone_to_owned()?.into())?;
        Ok(())
    }
}

impl fmt::Debug for PeerStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerStream").finish_non_exhaustive()
    }
}

impl AsyncRead for PeerStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.ended_reading.poll(cx).is_ready() {
            return Poll::Ready(Err(key_retired()));
        }
        Pin::new(&mut self.tls).poll_read(cx, buf)
    }
}

impl AsyncWrite for PeerStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.ended_writing.poll(cx).is_ready() {
            return Poll::Ready(Err(key_retired()));
        }
        Pin::new(&mut self.tls).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.ended_writing.poll(cx).is_ready() {
            return Poll::Ready(Err(key_retired()));
        }
        Pin::new(&mut self.tls).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.tls.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.ended_writing.poll(cx).is_ready() {
            return Poll::Ready(Err(key_retired()));
        }
        Pin::new(&mut self.tls).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_shutdown(cx)
    }
}

fn key_retired() -> io::Error {
    io::Error::new(
        io::ErrorKind::ConnectionAborted,
        "a key was retired, so every peer must reconnect",
    )
}

/// Sets what every connection to another host wants of the kernel: no delay
/// for small writes, and an end when the other host is gone: when it has
/// acknowledged nothing for `unheard_max` (RFC 5482), or is silent as long.
///
/// # Errors
/// When the kernel refuses an option, which it does for a socket that the
/// other side has already closed.
pub fn configure(stream: &TcpStream, unheard_max: Duration) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new()
        .with_time(unheard_max * 2 / 5)
        .with_interval(unheard_max / 5)
        .with_retries(KEEPALIVE_RETRIES);
    socket.set_tcp_keepalive(&keepalive)?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(unheard_max))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    /// The number of the attempt that wins if each takes that many milliseconds, and the time until then.
    async fn race(milliseconds: [u64; ATTEMPTS_MAX]) -> (usize, u128) {
        let began = Instant::now();
        let mut attempts = milliseconds.into_iter().enumerate();
        let winner = first_of(|| {
            let (number, takes) = attempts.next().expect("the attempts are limited");
            async move {
                sleep(Duration::from_millis(takes)).await;
                number
            }
        });
        (winner.await, began.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn a_lost_handshake_is_repeated_before_the_kernel_would() {
        assert_eq!(race([10, 1, 1, 1]).await, (0, 10));
        assert_eq!(race([1000, 10, 1, 1]).await, (1, 260));
        assert_eq!(race([300; 4]).await, (0, 300));
        assert_eq!(race([9000; 4]).await, (0, 9000));
    }
}
