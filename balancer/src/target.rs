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
use tokio::net::{TcpStream, UnixStream};

/// Time until a socket file is tried again whose server has a full queue: the kernel does not wait there.
const QUEUE_RETRY: Duration = Duration::from_millis(5);

/// Where an endpoint is. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// At this address, over TCP.
    Tcp(SocketAddr),
    /// On this host, at this socket file.
    Unix(Arc<Path>),
    /// Where only this leads.
    Via(Way),
}

impl Target {
    /// Connects, to speak this version of HTTP. There is no limit in time.
    ///
    /// # Errors
    /// Nobody accepts there, or there is no way.
    pub async fn connect(&self, version: HttpVersion) -> io::Result<Box<dyn Stream>> {
        Ok(match self {
            Target::Tcp(address) => {
                let stream = TcpStream::connect(address).await?;
                stream.set_nodelay(true)?;
                Box::new(stream)
            }
            Target::Unix(path) => Box::new(connect_unix(path).await?),
            Target::Via(way) => way.connect(version).await?,
        })
    }

    /// The `:scheme` of HTTP/2 requests to it.
    pub fn scheme(&self) -> Scheme {
        match self {
            Target::Via(way) => way.connect.scheme(),
            Target::Tcp(_) | Target::Unix(_) => Scheme::HTTP,
        }
    }

    /// What a request names as its host that is sent there by us.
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

/// A way to an endpoint, by its name. Two of one name are the same.
#[derive(Clone)]
pub struct Way {
    name: Arc<str>,
    host: Option<Arc<str>>,
    connect: Arc<dyn Connect>,
}

impl Way {
    /// `name` says to people where it leads, and through what.
    pub fn new(name: impl Into<Arc<str>>, connect: Arc<dyn Connect>) -> Self {
        Self {
            name: name.into(),
            host: None,
            connect,
        }
    }

    /// To a server that goes by this `host`, as in a URL.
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
    /// Connects, and succeeds only when the server itself has accepted: a request whose connection
    /// fails is sent elsewhere, whatever it asks for, because nobody can have received it. Who waits no
    /// longer drops the future.
    ///
    /// `version` is what will be spoken, for servers that want to hear of it before the first byte, as those
    /// behind TLS do.
    fn connect(&self, version: HttpVersion) -> Connecting<'_>;

    /// The `:scheme` of HTTP/2 requests to the server. It need be right only after a connection has succeeded.
    fn scheme(&self) -> Scheme {
        Scheme::HTTP
    }
}

/// A version of HTTP that is spoken with endpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpVersion {
    /// HTTP/1.1.
    Http1,
    /// HTTP/2.
    Http2,
}

impl HttpVersion {
    /// Its name in the handshake of TLS (RFC 7301, 6).
    pub fn alpn(self) -> &'static str {
        match self {
            HttpVersion::Http1 => "http/1.1",
            HttpVersion::Http2 => "h2",
        }
    }
}

/// The future of a connection.
pub type Connecting<'c> = Pin<Box<dyn Future<Output = io::Result<Box<dyn Stream>>> + Send + 'c>>;

/// A connection of any kind. One that ends without an error has ended in order.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for T {}

/// Connects to a socket file, and waits while its server is behind with accepting, as the kernel does over
/// TCP.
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
