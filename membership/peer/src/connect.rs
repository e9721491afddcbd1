//! The connecting side: from an address to an authenticated stream.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;

use super::credentials::Credentials;
use super::handshake::Refusal;
use super::name::PeerName;
use super::notices::Notices;
use super::protocol::Protocol;
use super::stream::{self, PeerStream};

/// The handshakes of one measurement. On a busy host, some are delayed by the scheduler.
const ROUND_TRIP_SAMPLES: usize = 7;
/// The timeout of each. The kernel sends a lost packet of a handshake again after a second.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(900);

/// Opens streams to other agents. Cheap to clone.
#[derive(Clone)]
pub struct Connector {
    shared: Arc<Shared>,
}

struct Shared {
    credentials: Credentials,
    timeout: Duration,
    notices: Notices,
}

impl Connector {
    /// The default connect timeout, equal to a listener's handshake timeout.
    pub const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);

    /// Creates a connector. `timeout` covers TCP and TLS together. Each attempt uses the
    /// credentials current at that time.
    pub fn new(credentials: &Credentials, timeout: Duration) -> Connector {
        Connector {
            shared: Arc::new(Shared {
                credentials: credentials.clone(),
                timeout,
                notices: Notices::default(),
            }),
        }
    }

    /// Connects to the agent at `address`, and returns the stream and the peer's name.
    ///
    /// Success means that the peer shares our secret. A peer at its connection limit may still
    /// close the stream immediately, which the first read reveals.
    ///
    /// # Errors
    /// See [`ConnectError`]. A wrong secret or cluster is also logged here, rate-limited, because
    /// only an operator can fix it.
    pub async fn connect(
        &self,
        address: SocketAddr,
        protocol: Protocol,
    ) -> Result<(PeerStream, PeerName), ConnectError> {
        let limit = self.shared.timeout;
        let result = match timeout(limit, self.shared.attempt(address, protocol)).await {
            Ok(result) => result,
            Err(_) => Err(ConnectError::Timeout {
                address,
                after: limit,
            }),
        };
        if let Err(error) = &result {
            self.shared.notice(address, error);
        }
        result
    }

    /// Makes `count` TCP handshakes with the agent at `address` at once, and returns how many have lost a packet. The
    /// kernel completes a handshake, so a busy agent on either side does not count as loss.
    ///
    /// # Errors
    /// If the peer refuses them, or this host has no route to it.
    pub async fn count_lost_handshakes(
        &self,
        address: SocketAddr,
        count: usize,
    ) -> io::Result<usize> {
        let mut handshakes =
            tokio::task::JoinSet::from_iter((0..count).map(|_| timed_connect(address)));
        let mut lost = 0;
        while let Some(outcome) = handshakes.join_next().await {
            match outcome? {
                Ok((tcp, _)) => {
                    // The peer would log a connection without a TLS handshake as refused.
                    let shared = self.shared.clone();
                    tokio::spawn(async move {
                        drop(
                            timeout(shared.timeout, shared.open_tls(tcp, Protocol::Control)).await,
                        );
                    });
                }
                Err(error) if error.kind() == io::ErrorKind::TimedOut => lost += 1,
                Err(error) => return Err(error),
            }
        }
        Ok(lost)
    }

    /// The network's round-trip time to the agent at `address`: the fastest of a few TCP
    /// handshakes, or the first that takes less than `enough`. Any version of the agent responds.
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub async fn round_trip(
        &self,
        address: SocketAddr,
        enough: Duration,
    ) -> Result<Duration, ConnectError> {
        let (mut fastest, after) = (Duration::MAX, self.shared.timeout);
        for _ in 0..ROUND_TRIP_SAMPLES {
            let (tcp, took) = timed_connect(address)
                .await
                .map_err(|source| ConnectError::Unreachable { address, source })?;
            // The peer would log a connection without a TLS handshake as refused.
            timeout(after, self.shared.open_tls(tcp, Protocol::Control))
                .await
                .map_err(|_| ConnectError::Timeout { address, after })?
                .map_err(|refusal| self.shared.explain(refusal, address, Protocol::Control))?;
            fastest = fastest.min(took);
            if fastest < enough {
                break;
            }
        }
        Ok(fastest)
    }
}

/// Connects on a thread of its own, so that the time does not include waiting for a busy runtime.
async fn timed_connect(address: SocketAddr) -> io::Result<(TcpStream, Duration)> {
    let connecting = tokio::task::spawn_blocking(move || {
        let began = std::time::Instant::now();
        let tcp = std::net::TcpStream::connect_timeout(&address, ROUND_TRIP_MAX)?;
        io::Result::Ok((tcp, began.elapsed()))
    });
    let (tcp, took) = connecting.await??;
    tcp.set_nonblocking(true)?;
    Ok((TcpStream::from_std(tcp)?, took))
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").finish_non_exhaustive()
    }
}

/// Why connecting to a peer failed. A retry may help, except after
/// [`OtherSecret`](ConnectError::OtherSecret), [`OtherCluster`](ConnectError::OtherCluster) and
/// [`NotAnAgent`](ConnectError::NotAnAgent), which an operator must fix.
#[derive(Debug, Error)]
pub enum ConnectError {
    /// Nothing listens there.
    #[error("nothing listens on {address}: is the agent there running?")]
    Refused {
        /// The peer's address.
        address: SocketAddr,
    },
    /// The host is unreachable, or another IO error occurred.
    #[error("cannot reach {address}")]
    Unreachable {
        /// The peer's address.
        address: SocketAddr,
        /// The IO error.
        source: io::Error,
    },
    /// The connection and handshake did not finish in time.
    #[error("no response from {address} within {} ms", after.as_millis())]
    Timeout {
        /// The peer's address.
        address: SocketAddr,
        /// The timeout.
        after: Duration,
    },
    /// The two secrets differ.
    #[error(
        "the agent at {address} does not share our peer secret: give both agents the same \
         BASIC_AGENT_PEER_SECRET or [peer] secret_file. If the key was rotated, a fresh token \
         (`basic-agent token` on a node of the cluster, `basic-agent join` here) provides the new one"
    )]
    OtherSecret {
        /// The peer's address.
        address: SocketAddr,
    },
    /// A certificate file on either side has expired or is not valid yet.
    #[error(
        "a certificate has expired or is not valid yet, ours or that of the agent at {address}: check \
         both clocks, and renew the certificate in [peer] tls_cert"
    )]
    Expired {
        /// The peer's address.
        address: SocketAddr,
    },
    /// The secret is the same, the cluster is not.
    #[error(
        "the agent at {address} belongs to cluster {theirs:?}, this node to {ours:?}: check [node] \
         cluster and [peer] seeds"
    )]
    OtherCluster {
        /// The peer's address.
        address: SocketAddr,
        /// The cluster in its certificate.
        theirs: String,
        /// The cluster in ours.
        ours: String,
    },
    /// The agent does not currently serve the protocol.
    #[error(
        "the agent at {address} does not serve {protocol}: is it a different version, or has a recovery replaced its cluster or ours?"
    )]
    NotServed {
        /// The peer's address.
        address: SocketAddr,
        /// The requested protocol.
        protocol: Protocol,
    },
    /// Something other than an agent is listening there.
    #[error("the service at {address} is not an agent: is it another service's port?")]
    NotAnAgent {
        /// The peer's address.
        address: SocketAddr,
        /// What was wrong with its response.
        source: Refusal,
    },
    /// The peer closed the connection during the handshake.
    #[error("{address} closed the connection during the handshake: is that agent stopping?")]
    Closed {
        /// The peer's address.
        address: SocketAddr,
    },
    /// Any other handshake failure.
    #[error("the handshake with {address} failed")]
    Handshake {
        /// The peer's address.
        address: SocketAddr,
        /// What went wrong.
        source: Refusal,
    },
}

impl Shared {
    async fn attempt(
        &self,
        address: SocketAddr,
        protocol: Protocol,
    ) -> Result<(PeerStream, PeerName), ConnectError> {
        let tcp = stream::connect(address)
            .await
            .map_err(|source| match source.kind() {
                io::ErrorKind::ConnectionRefused => ConnectError::Refused { address },
                _ => ConnectError::Unreachable { address, source },
            })?;
        self.open_tls(tcp, protocol)
            .await
            .map_err(|refusal| self.explain(refusal, address, protocol))
    }

    async fn open_tls(
        &self,
        tcp: TcpStream,
        protocol: Protocol,
    ) -> Result<(PeerStream, PeerName), Refusal> {
        stream::configure(&tcp, protocol.unheard_max()).map_err(Refusal::of)?;
        let current = self.credentials.current();
        let alpn = self.credentials.alpn(protocol);
        let connector = TlsConnector::from(current.client_config(alpn.clone()));
        let tls = connector
            .connect(current.server_name(), stream::buffered(tcp))
            .await
            .map_err(Refusal::of)?;
        let session = tls.get_ref().1;
        let peer = self.credentials.peer_name(session.peer_certificates())?;
        if session.alpn_protocol() != Some(alpn.as_slice()) {
            return Err(Refusal::NoCommonProtocol);
        }
        Ok((PeerStream::new(tls, current.generation(), None), peer))
    }

    fn explain(&self, refusal: Refusal, address: SocketAddr, protocol: Protocol) -> ConnectError {
        match refusal {
            Refusal::OtherSecret => ConnectError::OtherSecret { address },
            Refusal::Expired => ConnectError::Expired { address },
            Refusal::OtherCluster { cluster } => ConnectError::OtherCluster {
                address,
                theirs: cluster,
                ours: self.credentials.identity().cluster.clone(),
            },
            Refusal::NoCommonProtocol => ConnectError::NotServed { address, protocol },
            Refusal::Closed => ConnectError::Closed { address },
            source @ (Refusal::NotTls(_) | Refusal::NoName) => {
                ConnectError::NotAnAgent { address, source }
            }
            source => ConnectError::Handshake { address, source },
        }
    }

    fn notice(&self, address: SocketAddr, error: &ConnectError) {
        let permanent = matches!(
            error,
            ConnectError::OtherSecret { .. }
                | ConnectError::Expired { .. }
                | ConnectError::OtherCluster { .. }
                | ConnectError::NotAnAgent { .. }
        );
        if !permanent {
            return;
        }
        if let Some(suppressed) = self.notices.admit(address.ip(), Instant::now()) {
            tracing::warn!(%address, suppressed, reason = %error, "cannot connect to a peer");
        }
    }
}
