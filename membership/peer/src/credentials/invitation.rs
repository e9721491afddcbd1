//! Invitations: the expiring part of a join token, which a new node exchanges for the cluster's secret.
//!
//! An invitation's key is a keyed hash of its expiry under a cluster secret. So every node can verify it without a
//! record, the secret cannot be computed from it, and its holder cannot extend it. Retiring a cluster key ends the
//! invitations that derive from it.
//!
//! The client names the expiry in its ALPN protocol, and the key's id in the server name. Both sides then authenticate
//! with certificates that derive from the key, which open no other protocol. The server sends one byte, `1` followed by
//! the secret in use or `0` if the invitation has expired by its clock, and closes the connection.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use std::{fmt, io};

use arc_swap::ArcSwap;
use basic_membership::KeyId;
use rustls::server::ClientHello;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::{StartHandshake, TlsConnector};

use super::{Credentials, CredentialsError};
use crate::handshake::Refusal;
use crate::secret::PeerKeys;
use crate::stream;

const KEY_CONTEXT: &str = "basic-agent peer secret v1: invitation key";
/// The expiry follows, in decimal seconds since 1970.
const ALPN_PREFIX: &str = "basic-invitation/1 ";
/// Takes the place of both names in the certificates.
const REALM: &str = "invitation";
const EXPIRED: u8 = 0;
const GRANTED: u8 = 1;
/// More than the longest secret.
const RESPONSE_BYTES_MAX: u64 = 8 << 10;

/// The right to fetch the cluster's secret until a given time. `Debug` does not show the key.
#[derive(Clone, PartialEq, Eq)]
pub struct Invitation {
    /// What the holder authenticates with.
    pub key: [u8; 32],
    /// Seconds since 1970. 32 bits last until 2106.
    pub expires: u32,
}

/// Why an invitation did not yield the secret.
#[derive(Debug, thiserror::Error)]
pub enum RedeemError {
    /// The node's clock is past the expiry.
    #[error("the token has expired")]
    Expired,
    /// The node has no secret from which the invitation derives.
    #[error(
        "the node does not know this token: it is another cluster's, its key was retired, or the node runs an older release"
    )]
    Unknown,
    /// No node has given a valid response.
    #[error(transparent)]
    Unreachable(#[from] io::Error),
}

/// The secrets whose invitations the peer port accepts.
#[derive(Default)]
pub struct Invitations {
    /// The one in use comes first.
    secrets: ArcSwap<Vec<String>>,
}

impl Invitation {
    /// An invitation to the cluster that has `secret`.
    pub fn new(secret: &str, expires: u32) -> Self {
        let issuer = blake3::derive_key(KEY_CONTEXT, secret.as_bytes());
        Self {
            key: blake3::keyed_hash(&issuer, &expires.to_be_bytes()).into(),
            expires,
        }
    }

    /// The time from which no node accepts it.
    pub fn expiry(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(self.expires.into())
    }

    /// Fetches the cluster's secret from the agent at `address`, without a timeout.
    ///
    /// # Errors
    /// [`RedeemError`].
    pub async fn redeem(&self, address: SocketAddr) -> Result<String, RedeemError> {
        let current = self.credentials().map_err(io::Error::other)?.current();
        let tcp = TcpStream::connect(address).await?;
        let connecting = TlsConnector::from(current.client_config(self.alpn()))
            .connect(current.server_name(), stream::buffered(tcp));
        let tls = connecting.await.map_err(|error| match Refusal::of(error) {
            Refusal::OtherSecret | Refusal::NoCommonProtocol => RedeemError::Unknown,
            other => io::Error::other(other).into(),
        })?;
        // TLS reports a connection that is cut before its end, so the secret is never truncated.
        let mut response = tls.take(RESPONSE_BYTES_MAX);
        if response.read_u8().await? != GRANTED {
            return Err(RedeemError::Expired);
        }
        let mut secret = String::new();
        response.read_to_string(&mut secret).await?;
        Ok(secret)
    }

    fn alpn(&self) -> Vec<u8> {
        format!("{ALPN_PREFIX}{}", self.expires).into_bytes()
    }

    fn credentials(&self) -> Result<Credentials, CredentialsError> {
        Credentials::from_keys(&[PeerKeys::derive(&self.key)], REALM, REALM)
    }
}

impl Invitations {
    /// Replaces the secrets. The first is the one that a new node receives.
    pub fn set(&self, secrets: Vec<String>) {
        self.secrets.store(Arc::new(secrets));
    }

    /// The invitation that a client claims to have, if this cluster has issued it.
    pub(crate) fn find(&self, hello: &ClientHello<'_>) -> Option<Invitation> {
        let expires = hello.alpn()?.find_map(|name| {
            let name = std::str::from_utf8(name).ok()?;
            name.strip_prefix(ALPN_PREFIX)?.parse().ok()
        })?;
        let id: KeyId = hello.server_name()?.split('.').next()?.parse().ok()?;
        let secrets = self.secrets.load();
        let mut issued = secrets
            .iter()
            .map(|secret| Invitation::new(secret, expires));
        issued.find(|invitation| PeerKeys::derive(&invitation.key).id() == id)
    }

    pub(crate) async fn admit(
        &self,
        invitation: Invitation,
        start: StartHandshake<stream::Socket>,
        address: SocketAddr,
    ) -> Result<(), Refusal> {
        let credentials = invitation.credentials();
        let credentials = credentials.map_err(|error| Refusal::Io(io::Error::other(error)))?;
        let config = credentials.current().server_config(vec![invitation.alpn()]);
        let mut tls = start.into_stream(config).await.map_err(Refusal::of)?;
        let secrets = self.secrets.load_full();
        let response = match secrets.first() {
            Some(secret) if SystemTime::now() < invitation.expiry() => {
                tracing::info!(%address, "a join token was exchanged for the cluster's secret");
                [&[GRANTED], secret.as_bytes()].concat()
            }
            _ => {
                tracing::warn!(%address, "refused an expired join token");
                vec![EXPIRED]
            }
        };
        tls.write_all(&response).await.map_err(Refusal::of)?;
        tls.shutdown().await.map_err(Refusal::of)
    }
}

impl fmt::Debug for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Invitation")
            .field("expires", &self.expires)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for Invitations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Invitations").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Connector, Limits, PeerPort, Protocol, Routes};

    const PAST: u32 = 1;
    const FUTURE: u32 = u32::MAX;

    /// A peer port whose secret in use is "new", and which still has "old".
    fn serve() -> (SocketAddr, Credentials) {
        let (_, listener) = PeerPort::bind("127.0.0.1:0".parse().unwrap())
            .unwrap()
            .into_parts();
        let address = listener.address();
        let mut routes = Routes::new();
        let incoming = routes.serve(Protocol::Control, 1);
        let credentials = Credentials::from_keys(&[PeerKeys::derive(b"new")], "c", "n1").unwrap();
        let secrets = vec!["new".to_owned(), "old".to_owned()];
        credentials.invitations().set(secrets);
        let shared = credentials.clone();
        tokio::spawn(async move {
            let _incoming = incoming;
            let forever = std::future::pending();
            let limits = Limits::default();
            listener
                .serve(&credentials, routes, limits, Arc::default(), forever)
                .await
        });
        (address, shared)
    }

    #[tokio::test]
    async fn an_invitation_yields_the_secret_in_use_any_number_of_times() {
        let (address, _) = serve();
        for issuer in ["new", "new", "old"] {
            let redeemed = Invitation::new(issuer, FUTURE).redeem(address).await;
            assert_eq!(redeemed.unwrap(), "new");
        }
    }

    #[tokio::test]
    async fn an_expired_invitation_cannot_be_redeemed_or_extended() {
        let (address, _) = serve();
        let mut invitation = Invitation::new("new", PAST);
        let redeemed = invitation.redeem(address).await;
        assert!(
            matches!(redeemed, Err(RedeemError::Expired)),
            "{redeemed:?}"
        );
        invitation.expires = FUTURE;
        let redeemed = invitation.redeem(address).await;
        assert!(
            matches!(redeemed, Err(RedeemError::Unknown)),
            "{redeemed:?}"
        );
    }

    #[tokio::test]
    async fn retiring_a_key_ends_its_invitations() {
        let (address, credentials) = serve();
        credentials.invitations().set(vec!["new".to_owned()]);
        let redeemed = Invitation::new("old", FUTURE).redeem(address).await;
        assert!(
            matches!(redeemed, Err(RedeemError::Unknown)),
            "{redeemed:?}"
        );
    }

    #[tokio::test]
    async fn the_key_of_an_invitation_opens_no_other_protocol() {
        let (address, _) = serve();
        let keys = [PeerKeys::derive(&Invitation::new("new", FUTURE).key)];
        let credentials = Credentials::from_keys(&keys, "c", "n2").unwrap();
        let connector = Connector::new(&credentials, Connector::TIMEOUT_DEFAULT);
        let connected = connector.connect(address, Protocol::Control).await;
        assert!(matches!(
            connected,
            Err(crate::ConnectError::OtherSecret { .. })
        ));
    }
}
