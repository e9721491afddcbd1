//! Connections from and to other clusters.
//!
//! They use the peer port, but a link's own secret in place of the cluster's. A client names the link's key in the
//! server name. The listener then offers only the link protocol, and trusts only that key: a link's secret opens
//! nothing else, and the cluster's secret opens no link.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use basic_membership::KeyId;
use rustls::server::ClientHello;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_rustls::{StartHandshake, TlsConnector};

use super::credentials::{Credentials, CredentialsError};
use super::handshake::Refusal;
use super::secret::PeerKeys;
use super::stream::{self, PeerStream};

const ALPN: &[u8] = b"basic-link/1";
/// Takes the place of the cluster's name in a link's certificates, which name a cluster instead of a node.
const REALM: &str = "link";
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(60);
const WAITING_MAX: usize = 16;

/// One secret of a link.
#[derive(Clone, Debug)]
pub struct LinkKey {
    id: KeyId,
    credentials: Credentials,
}

/// An authenticated connection to another cluster.
#[derive(Debug)]
pub struct LinkStream {
    /// The connection's stream.
    pub stream: PeerStream,
    /// The key that the other cluster authenticated with.
    pub key: KeyId,
    /// The other cluster's name, as it claims.
    pub cluster: String,
}

/// The keys that the peer port accepts links with. Clones share them.
#[derive(Clone, Debug)]
pub struct LinkKeys {
    keys: Arc<ArcSwap<Vec<LinkKey>>>,
    queue: mpsc::Sender<LinkStream>,
}

impl LinkKey {
    /// The key of `secret`, for the local `cluster`.
    pub fn new(secret: &str, cluster: &str) -> Result<Self, CredentialsError> {
        let keys = PeerKeys::derive(secret.as_bytes());
        Ok(Self {
            id: keys.id(),
            credentials: Credentials::from_keys(&[keys], REALM, cluster)?,
        })
    }

    /// The key's public identifier.
    pub fn id(&self) -> KeyId {
        self.id
    }

    /// Connects without a timeout. `PermissionDenied` means that an agent responded and does not know the key.
    pub async fn connect(&self, address: SocketAddr) -> io::Result<LinkStream> {
        let tcp = TcpStream::connect(address).await?;
        stream::configure(&tcp, TCP_USER_TIMEOUT)?;
        let current = self.credentials.current();
        let connecting = TlsConnector::from(current.client_config(ALPN.to_vec()))
            .connect(current.server_name(), stream::buffered(tcp));
        let opened = connecting.await.map_err(Refusal::of);
        opened
            .and_then(|tls| self.opened(tls.into()))
            .map_err(|refusal| match refusal {
                Refusal::OtherSecret | Refusal::NoCommonProtocol => {
                    io::ErrorKind::PermissionDenied.into()
                }
                other => io::Error::other(other),
            })
    }

    fn opened(&self, tls: tokio_rustls::TlsStream<stream::Socket>) -> Result<LinkStream, Refusal> {
        let cluster = (self.credentials).peer_name(tls.get_ref().1.peer_certificates())?;
        Ok(LinkStream {
            stream: PeerStream::new(tls, self.credentials.current().generation(), None),
            key: self.id,
            cluster: cluster.into_string(),
        })
    }
}

impl LinkKeys {
    pub(super) fn new() -> (Self, mpsc::Receiver<LinkStream>) {
        let (queue, accepted) = mpsc::channel(WAITING_MAX);
        let keys = Arc::default();
        (Self { keys, queue }, accepted)
    }

    /// Replaces the keys, for new connections.
    pub fn set(&self, keys: Vec<LinkKey>) {
        self.keys.store(Arc::new(keys));
    }

    pub(super) fn find(&self, hello: &ClientHello<'_>) -> Option<LinkKey> {
        hello.alpn()?.find(|name| *name == ALPN)?;
        let id: KeyId = hello.server_name()?.split('.').next()?.parse().ok()?;
        self.keys.load().iter().find(|key| key.id == id).cloned()
    }

    pub(super) async fn admit(
        &self,
        key: LinkKey,
        start: StartHandshake<stream::Socket>,
    ) -> Result<(), Refusal> {
        let config = key.credentials.current().server_config(vec![ALPN.to_vec()]);
        let tls = start.into_stream(config).await;
        let tls = tls.map_err(Refusal::of)?;
        stream::configure(tls.get_ref().0.get_ref(), TCP_USER_TIMEOUT).map_err(Refusal::of)?;
        let queued = self.queue.try_send(key.opened(tls.into())?);
        queued.map_err(|_| Refusal::Full(WAITING_MAX))
    }
}
