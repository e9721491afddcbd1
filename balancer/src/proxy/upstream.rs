//! A connection to an endpoint.
//!
//! It carries one request at a time, can be checked for reusability, and closes on drop. Connecting
//! to the target can fail ([`ConnectError`]).

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

use super::bridge;
use super::transport::Transport;
use crate::balancer::FailureKind;
use crate::config::Timeouts;
use crate::resources::{Claim, ResourceBudget};
use crate::target::{ConnectingFlagged, HttpVersion, Target, connect_unix};

/// Why connecting failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectError {
    #[error("no connection within {0:?}")]
    TimedOut(Duration),
    #[error("{0}")]
    Refused(io::Error),
}

impl ConnectError {
    /// Distinguishes local resource exhaustion from an endpoint failure.
    pub(super) fn kind(&self) -> FailureKind {
        /// Local resource errors: ENOMEM, ENFILE, EMFILE, EADDRNOTAVAIL, ENOBUFS (connect(2), socket(2)).
        const RESOURCE_ERRORS: [i32; 5] = [12, 23, 24, 99, 105];
        match self {
            Self::Refused(error)
                // A custom connector at capacity reports `ResourceBusy`.
                if error.kind() == io::ErrorKind::ResourceBusy
                    || error
                        .raw_os_error()
                        .is_some_and(|code| RESOURCE_ERRORS.contains(&code)) =>
            {
                FailureKind::NoRoom
            }
            _ => FailureKind::Connect,
        }
    }
}

/// An open connection to an endpoint.
pub(super) struct Upstream {
    pub(super) transport: Transport,
    /// Whether the TCP user timeout is currently extended for a slow reader.
    is_timeout_extended: bool,
    /// Held while it is open, also in the pool.
    pub(super) descriptor: Option<Claim<Arc<ResourceBudget>>>,
}

impl Upstream {
    /// Connects to `target` within `limit`.
    pub(super) async fn connect(
        target: &Target,
        version: HttpVersion,
        limit: Duration,
        timeouts: &Timeouts,
    ) -> Result<Self, ConnectError> {
        let opening = async {
            match target {
                Target::Tcp(address) => {
                    connect_tcp(*address, timeouts).await.map(Transport::Socket)
                }
                // Boxed, so that it does not enlarge the future for TCP connections.
                Target::Unix(_) | Target::Via(_) => {
                    Box::pin(connect_otherwise(target, version)).await
                }
            }
        };
        Self::open(opening, limit).await
    }

    /// Completes a custom connector's connection within `limit`.
    pub(super) async fn await_connector(
        connecting: ConnectingFlagged<'_>,
        limit: Duration,
    ) -> Result<Self, ConnectError> {
        Self::open(flagged(connecting), limit).await
    }

    async fn open(
        opening: impl Future<Output = io::Result<Transport>>,
        limit: Duration,
    ) -> Result<Self, ConnectError> {
        let transport = tokio::time::timeout(limit, opening)
            .await
            .map_err(|_| ConnectError::TimedOut(limit))?
            .map_err(ConnectError::Refused)?;
        Ok(Self {
            transport,
            is_timeout_extended: false,
            descriptor: None,
        })
    }

    /// Extends the TCP user timeout, so that the endpoint may stop reading for up to `limit`.
    ///
    /// The timeout does not distinguish a dead host from a server that is not reading: it also runs
    /// while the receive window is zero, even though the probes are acknowledged. This matters only
    /// for bodies that exceed the receiver's buffer.
    pub(super) fn extend_user_timeout(&mut self, limit: Duration) {
        self.is_timeout_extended = self.set_user_timeout(limit);
    }

    /// Restores the normal timeout before the connection is reused.
    pub(super) fn restore_user_timeout(&mut self, timeouts: &Timeouts) {
        if std::mem::take(&mut self.is_timeout_extended) {
            // Setting the option succeeded before, so the result is ignored.
            self.set_user_timeout(timeouts.unheard);
        }
    }

    /// Returns whether the transport has such a timeout.
    fn set_user_timeout(&self, limit: Duration) -> bool {
        matches!(&self.transport, Transport::Socket(socket) if wait_for_acknowledgements(socket, limit).is_ok())
    }
}

async fn connect_tcp(address: SocketAddr, timeouts: &Timeouts) -> io::Result<TcpStream> {
    let stream = basic_os::direct::connect(address).await?;
    stream.set_nodelay(true)?;
    set_user_timeout(&stream, timeouts.unheard)?;
    Ok(stream)
}

async fn connect_otherwise(target: &Target, version: HttpVersion) -> io::Result<Transport> {
    if let Target::Unix(path) = target {
        let stream = connect_unix(path).await?.into_std()?;
        return bridge::as_tcp(stream).map(Transport::Socket);
    }
    if let (Target::Via(way), HttpVersion::Http1) = (target, version) {
        return flagged(way.connect_flagged()).await;
    }
    target.connect(version).await.map(Transport::from_stream)
}

async fn flagged(connecting: ConnectingFlagged<'_>) -> io::Result<Transport> {
    let (stream, changes) = connecting.await?;
    Ok(Transport::from_stream(stream).with_flag(changes))
}

/// Makes the kernel close the connection if the other host acknowledges nothing for `limit`.
///
/// Otherwise a request to a host that vanishes would wait as if the endpoint were merely slow. Sent
/// data must be acknowledged in time (`TCP_USER_TIMEOUT`, RFC 5482), and keepalive probes cover
/// periods with no data in flight.
fn set_user_timeout(stream: &TcpStream, limit: Duration) -> io::Result<()> {
    // Keepalive times are in whole seconds, and the kernel rejects zero.
    let second = Duration::from_secs(1);
    let socket = SockRef::from(stream);
    let probes = TcpKeepalive::new()
        .with_time((limit / 2).max(second))
        .with_interval((limit / 4).max(second));
    socket.set_tcp_keepalive(&probes)?;
    wait_for_acknowledgements(stream, limit)
}

#[cfg(target_os = "linux")]
fn wait_for_acknowledgements(stream: &TcpStream, limit: Duration) -> io::Result<()> {
    SockRef::from(stream).set_tcp_user_timeout(Some(limit))
}

#[cfg(not(target_os = "linux"))]
fn wait_for_acknowledgements(_: &TcpStream, _: Duration) -> io::Result<()> {
    Ok(())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn local_resource_exhaustion_is_no_fault_of_the_endpoint() {
        let full = ConnectError::Refused(io::ErrorKind::ResourceBusy.into());
        assert_eq!(full.kind(), FailureKind::NoRoom);
        let kind = |code| ConnectError::Refused(io::Error::from_raw_os_error(code)).kind();
        let too_many_open_files = 24;
        assert_eq!(kind(too_many_open_files), FailureKind::NoRoom);
        let connection_refused = 111;
        assert_eq!(kind(connection_refused), FailureKind::Connect);
    }

    #[tokio::test]
    async fn the_tcp_user_timeout_is_set() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        set_user_timeout(&stream, Duration::from_secs(8)).unwrap();
        let socket = SockRef::from(&stream);
        assert!(socket.keepalive().unwrap());
        assert_eq!(socket.tcp_keepalive_time().unwrap(), Duration::from_secs(4));
        assert_eq!(
            socket.tcp_keepalive_interval().unwrap(),
            Duration::from_secs(2)
        );
        let limit = socket.tcp_user_timeout().unwrap();
        assert_eq!(limit, Some(Duration::from_secs(8)));
    }
}
