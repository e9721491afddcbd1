//! The peer port's TLS identity and trust roots, replaceable at run time.
//!
//! Certificates are either derived, one per installed secret, or loaded from files. Both TLS configurations are
//! built from them and swapped atomically. Open connections and handshakes keep their original credentials until a
//! key is retired. That closes them all ([`Generation`]), because any of them may belong to a peer with only that
//! key. Only mutual TLS 1.3 is used, without session resumption, so every connection authenticates its peer.

pub mod certificate_files;
pub(crate) mod invitation;

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use basic_membership::KeyId;
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::server::WebPkiClientVerifier;
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::{CertificateDer, ServerName};
use thiserror::Error;

use self::certificate_files::{CertificateFileError, CertificateFiles, FileCertificate};
use self::invitation::Invitations;
use super::certificates::Derived;
use super::generation::Generation;
use super::handshake::NameRefusal;
use super::name::{AgentUri, Naming, PeerName};
use super::protocol::Protocol;
use super::secret::PeerKeys;
use super::selection::{AuthorityVerifier, Candidate, Candidates};

/// An agent's certificates and private keys, and the authorities that it trusts for peers. Clones
/// share the current set. `Debug` shows only names.
#[derive(Clone)]
pub struct Credentials {
    shared: Arc<Shared>,
    /// See [`Credentials::scoped`].
    scope: Arc<str>,
}

struct Shared {
    identity: AgentUri,
    naming: Naming,
    current: ArcSwap<Tls>,
    invitations: Invitations,
}

impl Credentials {
    /// Derives a certificate for each key. The first key is the active one, and a peer with any of
    /// the keys is accepted.
    ///
    /// # Errors
    /// [`CredentialsError`].
    pub fn from_keys(
        keys: &[PeerKeys],
        cluster: &str,
        node: &str,
    ) -> Result<Credentials, CredentialsError> {
        let identity = identity(cluster, node)?;
        let tls = Tls::derived(keys, &identity)?;
        Ok(Credentials::new(identity, Naming::Uri, tls))
    }

    /// Reads certificate, key and authorities from files.
    ///
    /// # Errors
    /// [`CredentialsError`]; [`CredentialsError::Files`] names the file.
    pub fn from_files(
        files: &CertificateFiles,
        cluster: &str,
        node: &str,
    ) -> Result<Credentials, CredentialsError> {
        let identity = identity(cluster, node)?;
        let tls = Tls::given(files.load(&identity)?)?;
        Ok(Credentials::new(identity, Naming::UriOrDns, tls))
    }

    /// Replaces the keys for new connections. If a current key is dropped, all open connections are
    /// closed. With certificates from files this does nothing, because the keys then play no part
    /// in authentication.
    ///
    /// # Errors
    /// [`CredentialsError`]; the current keys stay in force.
    pub fn replace_keys(&self, keys: &[PeerKeys]) -> Result<(), CredentialsError> {
        if self.shared.naming == Naming::Uri {
            let present = self.shared.current.load_full();
            let mut tls = Tls::derived(keys, &self.shared.identity)?;
            let is_kept = |id: &KeyId| tls.keys.contains(id);
            if present.keys.iter().all(is_kept) {
                tls.generation = present.generation.clone();
                self.shared.current.store(Arc::new(tls));
            } else {
                // Store first: a handshake that starts in between gets the new keys, and one in
                // progress is closed with the old generation.
                self.shared.current.store(Arc::new(tls));
                present.generation.end();
            }
        }
        Ok(())
    }

    /// The secrets whose invitations a listener accepts; none at first.
    pub fn invitations(&self) -> &Invitations {
        &self.shared.invitations
    }

    /// Reads the files again, for connections from now on.
    ///
    /// # Errors
    /// [`CredentialsError`]; the present certificate stays in force.
    pub(super) fn replace_files(&self, files: &CertificateFiles) -> Result<(), CredentialsError> {
        let mut tls = Tls::given(files.load(&self.shared.identity)?)?;
        tls.generation = self.shared.current.load().generation.clone();
        self.shared.current.store(Arc::new(tls));
        Ok(())
    }

    /// Connects only to agents with the same `scope`, which is appended to the protocols' names. [`Protocol::Join`]
    /// is exempt, so that agents can learn why the other protocols are refused.
    #[must_use]
    pub fn scoped(self, scope: &str) -> Credentials {
        Credentials {
            scope: scope.into(),
            ..self
        }
    }

    /// The protocol's ALPN name in this scope.
    pub(super) fn alpn(&self, protocol: Protocol) -> Vec<u8> {
        let scope = if protocol == Protocol::Join {
            ""
        } else {
            &self.scope
        };
        [protocol.alpn(), scope].concat().into_bytes()
    }

    /// This agent's cluster and node names.
    pub(super) fn identity(&self) -> &AgentUri {
        &self.shared.identity
    }

    /// The configurations in force.
    pub(super) fn current(&self) -> Arc<Tls> {
        self.shared.current.load_full()
    }

    /// Extracts the peer's name from its verified certificate chain.
    pub(super) fn peer_name(
        &self,
        chain: Option<&[CertificateDer<'_>]>,
    ) -> Result<PeerName, NameRefusal> {
        let leaf = chain.and_then(<[_]>::first).ok_or(NameRefusal::NoName)?;
        self.shared
            .naming
            .peer_name(leaf, &self.shared.identity.cluster)
    }

    fn new(identity: AgentUri, naming: Naming, tls: Tls) -> Credentials {
        Credentials {
            shared: Arc::new(Shared {
                identity,
                naming,
                current: ArcSwap::from_pointee(tls),
                invitations: Invitations::default(),
            }),
            scope: Arc::from(""),
        }
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("identity", &self.shared.identity)
            .finish_non_exhaustive()
    }
}

/// Why credentials could not be created.
#[derive(Debug, Error)]
pub enum CredentialsError {
    /// A name is not valid in a certificate.
    #[error(
        "cluster {cluster:?} and node {node:?} must each be 1 to 64 characters of \
         A-Z a-z 0-9 . _ - ([node] cluster, [node] id)"
    )]
    InvalidName {
        /// The cluster's name as given.
        cluster: String,
        /// The node's name as given.
        node: String,
    },
    /// There is no key to make a certificate with.
    #[error("no key is installed, so no certificate can be generated")]
    NoKey,
    /// The files cannot be used.
    #[error(transparent)]
    Files(#[from] CertificateFileError),
    /// The certificate could not be made.
    #[error("cannot generate this agent's certificate")]
    Certificate(#[from] rcgen::Error),
    /// The TLS library rejected the certificate.
    #[error("cannot use this agent's certificate")]
    Tls(#[from] rustls::Error),
    /// The authority cannot be used to verify peers.
    #[error("cannot verify peers against the cluster's authority")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
}

/// One version of the server and client TLS configurations.
pub(super) struct Tls {
    server: ServerConfig,
    client: ClientConfig,
    server_name: ServerName<'static>,
    /// The keys that the certificates derive from; empty if they come from files.
    keys: Vec<KeyId>,
    generation: Generation,
}

impl Tls {
    /// The configuration of a listener that serves these protocols.
    pub(super) fn server_config(&self, protocols: Vec<Vec<u8>>) -> Arc<ServerConfig> {
        let mut config = self.server.clone();
        config.alpn_protocols = protocols;
        Arc::new(config)
    }

    /// The configuration of a client that asks for this protocol.
    pub(super) fn client_config(&self, protocol: Vec<u8>) -> Arc<ClientConfig> {
        let mut config = self.client.clone();
        config.alpn_protocols = vec![protocol];
        Arc::new(config)
    }

    /// The server name that a client sends.
    pub(super) fn server_name(&self) -> ServerName<'static> {
        self.server_name.clone()
    }

    /// The generation of connections made with this configuration. Adding keys keeps the same
    /// generation.
    pub(super) fn generation(&self) -> &Generation {
        &self.generation
    }

    fn derived(keys: &[PeerKeys], identity: &AgentUri) -> Result<Tls, CredentialsError> {
        let provider = provider();
        let mut roots = RootCertStore::empty();
        let mut candidates = Vec::with_capacity(keys.len());
        for keys in keys {
            let derived = Derived::of(keys, identity)?;
            let mut authority = RootCertStore::empty();
            authority.add(derived.authority.clone())?;
            roots.add(derived.authority)?;
            let chain = vec![derived.leaf];
            let certified = CertifiedKey::from_der(chain, derived.leaf_key, &provider)?;
            candidates.push(Candidate {
                key: Some(derived.key),
                authorities: authority.subjects(),
                certified: Arc::new(certified),
            });
        }
        if candidates.is_empty() {
            return Err(CredentialsError::NoKey);
        }
        let preferred = candidates.remove(0);
        let ids = keys.iter().map(PeerKeys::id).collect();
        let tls = Tls::new(Candidates::new(preferred, candidates), roots, provider)?;
        Ok(Tls { keys: ids, ..tls })
    }

    fn given(given: FileCertificate) -> Result<Tls, CredentialsError> {
        let candidate = Candidate {
            key: None,
            authorities: given.roots.subjects(),
            certified: given.certified,
        };
        let candidates = Candidates::new(candidate, Vec::new());
        Tls::new(candidates, given.roots, provider())
    }

    fn new(
        candidates: Candidates,
        roots: RootCertStore,
        provider: Arc<CryptoProvider>,
    ) -> Result<Tls, CredentialsError> {
        let server_name = candidates.server_name();
        let candidates = Arc::new(candidates);
        let roots = Arc::new(roots);

        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(clients.build()?)
            .with_cert_resolver(candidates.clone());
        server.send_tls13_tickets = 0;

        let servers = Arc::new(AuthorityVerifier {
            roots,
            provider: provider.clone(),
        });
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(servers)
            .with_client_cert_resolver(candidates);
        client.resumption = Resumption::disabled();
        Ok(Tls {
            server,
            client,
            server_name,
            keys: Vec::new(),
            generation: Generation::begin(),
        })
    }
}

/// The crypto provider for the agent's TLS.
#[expect(
    deprecated,
    reason = "ring lacks post-quantum key exchange, and the alternative would add aws-lc to the build"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

fn identity(cluster: &str, node: &str) -> Result<AgentUri, CredentialsError> {
    AgentUri::new(cluster, node).ok_or_else(|| CredentialsError::InvalidName {
        cluster: cluster.to_owned(),
        node: node.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_a_certificate_cannot_carry_is_refused() {
        let keys = [PeerKeys::derive(b"one secret")];
        let error = Credentials::from_keys(&keys, "c1", "a b").expect_err("a blank");
        assert!(
            matches!(error, CredentialsError::InvalidName { .. }),
            "{error:?}"
        );
    }

    #[test]
    fn an_empty_key_list_is_refused_and_the_current_credentials_stay() {
        let error = Credentials::from_keys(&[], "c1", "n1").expect_err("no key");
        assert!(matches!(error, CredentialsError::NoKey), "{error:?}");

        let credentials = Credentials::from_keys(&[PeerKeys::derive(b"one")], "c1", "n1");
        let credentials = credentials.expect("valid names");
        let before = credentials.current();
        assert!(credentials.replace_keys(&[]).is_err());
        assert!(Arc::ptr_eq(&before, &credentials.current()));
    }

    #[test]
    fn a_client_offers_all_its_keys_with_the_one_in_use_first() {
        let keys = [b"one", b"two"].map(|secret| PeerKeys::derive(secret));
        let credentials = Credentials::from_keys(&keys, "c1", "n1").expect("valid names");
        let expected = format!(
            "{}.{}.peer.basic-agent.internal",
            keys[0].id(),
            keys[1].id()
        );
        assert_eq!(credentials.current().server_name().to_str(), expected);
    }
}
