//! An endpoint's target: a network address, a Unix socket or a custom connector.
//!
//! The proxy and the probe connect to the first two directly. For a [`Way`], the caller implements
//! [`Connect`], for example to relay or encrypt, and this crate sees only a byte stream. Targets
//! are equal if they have the same destination, so they can share connections. Connecting can fail.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use http::uri::Scheme;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;

use crate::gate::ChangeFlag;

/// The retry interval for a Unix socket whose backlog is full, which fails a non-blocking connect
/// immediately.
const QUEUE_RETRY: Duration = Duration::from_millis(5);

/// The address of an endpoint. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// A TCP address.
    Tcp(SocketAddr),
    /// A Unix socket on this host.
    Unix(Arc<Path>),
    /// A custom connector.
    Via(Way),
}

impl Target {
    /// Connects for this HTTP version, without a timeout.
    ///
    /// # Errors
    /// The server refuses the connection or is unreachable.
    pub async fn connect(&self, version: HttpVersion) -> io::Result<Box<dyn Stream>> {
        Ok(match self {
            Target::Tcp(address) => {
                let stream = basic_os::direct::connect(*address).await?;
                stream.set_nodelay(true)?;
                Box::new(stream)
            }
            Target::Unix(path) => Box::new(connect_unix(path).await?),
            Target::Via(way) => way.connect(version).await?,
        })
    }

    /// See [`Connect::connect_sending`].
    pub(crate) fn connect_sending<'c>(
        &'c self,
        request: &'c [u8],
    ) -> Option<ConnectingFlagged<'c>> {
        match self {
            Target::Via(way) => way.connect.connect_sending(request),
            Target::Tcp(_) | Target::Unix(_) => None,
        }
    }

    /// The same target, asking for the site `name` in its TLS handshakes if it can. See [`Connect::with_server_name`].
    #[must_use]
    pub fn with_server_name(&self, name: &str) -> Target {
        let named = match self {
            Target::Via(way) => way.connect.with_server_name(name),
            Target::Tcp(_) | Target::Unix(_) => None,
        };
        named.unwrap_or_else(|| self.clone())
    }

    /// The `:scheme` of HTTP/2 requests to it.
    pub fn scheme(&self) -> Scheme {
        match self {
            Target::Via(way) => way.connect.scheme(),
            Target::Tcp(_) | Target::Unix(_) => Scheme::HTTP,
        }
    }

    /// The `Host` value for requests that this crate originates.
    pub fn host(&self) -> String {
        match self {
            Target::Tcp(address) => address.to_string(),
            Target::Via(Way {
                host: Some(host), ..
            }) => host.to_string(),
            Target::Unix(_) | Target::Via(_) => "localhost".to_owned(),
        }
    }
}

impl From<SocketAddr> for Target {
    fn from(address: SocketAddr) -> Self {
        Self::Tcp(address)
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Tcp(address) => address.fmt(f),
            Target::Unix(path) => write!(f, "unix:{}", path.display()),
            Target::Via(way) => f.write_str(&way.name),
        }
    }
}

/// A named custom connector. Connectors with the same name are equal.
#[derive(Clone)]
pub struct Way {
    name: Arc<str>,
    host: Option<Arc<str>>,
    connect: Arc<dyn Connect>,
}

impl Way {
    /// `name` is a human-readable description of the destination and the route to it.
    pub fn new(name: impl Into<Arc<str>>, connect: Arc<dyn Connect>) -> Self {
        Self {
            name: name.into(),
            host: None,
            connect,
        }
    }

    /// Sets the server's `host`, as in a URL.
    #[must_use]
    pub fn with_host(self, host: impl Into<Arc<str>>) -> Self {
        Self {
            host: Some(host.into()),
            ..self
        }
    }

    pub(crate) fn connect(&self, version: HttpVersion) -> Connecting<'_> {
        self.connect.connect(version)
    }

    pub(crate) fn connect_flagged(&self) -> ConnectingFlagged<'_> {
        self.connect.connect_flagged()
    }
}

impl PartialEq for Way {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for Way {}

impl fmt::Debug for Way {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Way").field(&self.name).finish()
    }
}

/// Opens connections to one endpoint.
pub trait Connect: Send + Sync + 'static {
    /// Connects. Must succeed only once the server itself has accepted: after a connect failure,
    /// any request is retried elsewhere, on the assumption that no server received it. The caller
    /// cancels by dropping the future.
    ///
    /// `version` is the protocol that will be used, for transports that negotiate it in advance,
    /// such as TLS with ALPN.
    fn connect(&self, version: HttpVersion) -> Connecting<'_>;

    /// Connects for HTTP/1.1, with a flag if the server's end reports its changes.
    fn connect_flagged(&self) -> ConnectingFlagged<'_> {
        Box::pin(async { Ok((self.connect(HttpVersion::Http1).await?, None)) })
    }

    /// Like [`Connect::connect_flagged`], and sends `request` before the server has accepted, which saves a round
    /// trip. The server may receive it although this fails, so it must be safe to repeat. `None` if not supported.
    fn connect_sending<'c>(&'c self, request: &'c [u8]) -> Option<ConnectingFlagged<'c>> {
        let _ = request;
        None
    }

    /// A target that asks for the site `name` in its TLS handshakes. `None` without TLS, or if the name is fixed.
    ///
    /// Apache rejects a request whose `Host` is of another site than the handshake's name.
    fn with_server_name(&self, name: &str) -> Option<Target> {
        let _ = name;
        None
    }

    /// The `:scheme` of HTTP/2 requests to the server. It need be right only after a connection has succeeded.
    fn scheme(&self) -> Scheme {
        Scheme::HTTP
    }
}

/// An HTTP version used with endpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpVersion {
    /// HTTP/1.1.
    Http1,
    /// HTTP/2.
    Http2,
}

impl HttpVersion {
    /// Its ALPN protocol id (RFC 7301, 6).
    pub fn alpn(self) -> &'static str {
        match self {
            HttpVersion::Http1 => "http/1.1",
            HttpVersion::Http2 => "h2",
        }
    }
}

/// The future of a connection.
pub type Connecting<'c> = Pin<Box<dyn Future<Output = io::Result<Box<dyn Stream>>> + Send + 'c>>;

/// The future of a connection that may have a [`ChangeFlag`].
pub type ConnectingFlagged<'c> =
    Pin<Box<dyn Future<Output = io::Result<(Box<dyn Stream>, Option<ChangeFlag>)>> + Send + 'c>>;

/// A connection of any kind. EOF without an error means a clean close.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for T {}

/// Connects to a Unix socket, retrying while its backlog is full, as the kernel does for TCP.
pub(crate) async fn connect_unix(path: &Path) -> io::Result<UnixStream> {
    loop {
        match UnixStream::connect(path).await {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                tokio::time::sleep(QUEUE_RETRY).await;
            }
            outcome => return outcome,
        }
    }
}
