//! Operator-provided certificates: `[peer] tls_cert`, `tls_key`, `tls_ca`.
//!
//! They replace the certificates derived from the secret for all peer TLS; gossip still uses the secret. The three
//! PEM files hold this node's certificate with its intermediates, its private key, and the authorities that verify
//! peers. They are validated before startup by the rules that a peer would apply. The files are then polled: valid
//! changes apply without a restart, and invalid ones are logged and ignored.

use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use basic_os::paths;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::server::WebPkiClientVerifier;
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, Error as TlsError, RootCertStore};
use rustls_pki_types::pem::{self, PemObject};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use thiserror::Error;
use tokio::time::sleep;
use tracing::{info, warn};

use super::{Credentials, provider};
use crate::handshake::NameRefusal;
use crate::name::{AgentUri, Naming};
use crate::selection::{AuthorityVerifier, SERVER_NAME};

/// Maximum file size in bytes.
const FILE_MAX: u64 = 1 << 20;
/// How often the files are polled for changes.
pub const LOOK_INTERVAL: Duration = Duration::from_secs(5);

/// Where the certificate, its private key and the authorities are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFiles {
    /// `[peer] tls_cert`.
    pub certificate: PathBuf,
    /// `[peer] tls_key`.
    pub key: PathBuf,
    /// `[peer] tls_ca`.
    pub authorities: PathBuf,
}

/// Why the certificate files are unusable. The previous credentials stay in force.
#[derive(Debug, Error)]
pub enum CertificateFileError {
    /// A file does not exist or cannot be read.
    #[error("{setting} {path} cannot be read; correct the name or its permissions")]
    Unreadable {
        /// The setting that names the file.
        setting: &'static str,
        /// The file.
        path: PathBuf,
        /// The IO error.
        source: io::Error,
    },
    /// A file is too large to be a PEM file of this kind.
    #[error("{setting} {path} has more than {FILE_MAX} bytes, the limit for a PEM file")]
    TooLarge {
        /// The setting that names the file.
        setting: &'static str,
        /// The file.
        path: PathBuf,
    },
    /// Everyone on the host can read the private key.
    #[error(
        "{path} holds a private key and is world-readable (mode {mode:04o}); run `chmod 600 {path}`, and \
         make a new key if others may have seen it. For a Kubernetes Secret volume, set `defaultMode: \
         0440` and the pod's `fsGroup` instead"
    )]
    KeyExposed {
        /// The file.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// A file has no entry of the expected kind.
    #[error("{setting} {path} holds no {wanted} in PEM form (-----BEGIN …-----)")]
    Empty {
        /// The setting that names the file.
        setting: &'static str,
        /// The file.
        path: PathBuf,
        /// The expected kind of entry.
        wanted: &'static str,
    },
    /// A file is not valid PEM, or is truncated.
    #[error("{setting} {path} is corrupt: it is not a valid PEM file")]
    Damaged {
        /// The setting that names the file.
        setting: &'static str,
        /// The file.
        path: PathBuf,
        /// The parse error.
        source: pem::Error,
    },
    /// A file's contents cannot be used.
    #[error("{setting} {path} cannot be used")]
    Unusable {
        /// The setting that names the file.
        setting: &'static str,
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        source: TlsError,
    },
    /// The private key does not match the certificate.
    #[error(
        "the private key in {key} does not belong to the certificate in {certificate}; set tls_cert and \
         tls_key to a pair"
    )]
    NotAPair {
        /// The certificate's file.
        certificate: PathBuf,
        /// The key's file.
        key: PathBuf,
    },
    /// The certificate has expired or is not valid yet.
    #[error(
        "the certificate in {path} has expired or is not valid yet; renew it, or set this host's \
         clock"
    )]
    Expired {
        /// The certificate's file.
        path: PathBuf,
        /// What is wrong with it.
        source: TlsError,
    },
    /// Peers with the same authorities would refuse it.
    #[error(
        "the certificate in {certificate} is not valid for both server and client authentication under \
         the authorities in {authorities}; peers would refuse it"
    )]
    NotTrusted {
        /// The certificate's file.
        certificate: PathBuf,
        /// The authorities' file.
        authorities: PathBuf,
        /// What is wrong with it.
        source: TlsError,
    },
    /// The certificate names another node.
    #[error(
        "the certificate in {path} names node {found:?}, and this is node {expected:?}; give each \
         node its own, or set [node] id"
    )]
    OtherNode {
        /// The certificate's file.
        path: PathBuf,
        /// The node in the certificate.
        found: String,
        /// This node.
        expected: String,
    },
    /// The certificate names another cluster.
    #[error(
        "the certificate in {path} names cluster {found:?}, and this node belongs to {expected:?}; \
         give it one of this cluster, or set [node] cluster"
    )]
    OtherCluster {
        /// The certificate's file.
        path: PathBuf,
        /// The cluster in the certificate.
        found: String,
        /// This node's cluster.
        expected: String,
    },
    /// It names no node.
    #[error(
        "the certificate in {path} names no node: its subject alternative names need the URI \
         {expected}, or else this node's id as the first DNS name"
    )]
    NoName {
        /// The certificate's file.
        path: PathBuf,
        /// The expected URI.
        expected: String,
    },
}

/// A certificate that has been checked as a peer would check it.
pub(crate) struct FileCertificate {
    pub(crate) certified: Arc<CertifiedKey>,
    pub(crate) roots: RootCertStore,
}

const CERT: &str = "[peer] tls_cert";
const KEY: &str = "[peer] tls_key";
const CA: &str = "[peer] tls_ca";

impl CertificateFiles {
    /// Reads the files, and checks that they go together and name this agent.
    pub(crate) fn load(
        &self,
        identity: &AgentUri,
    ) -> Result<FileCertificate, CertificateFileError> {
        let pair = Pair {
            certificate: (CERT, &self.certificate),
            key: (KEY, &self.key),
        };
        let certified = pair.load()?;
        let roots = read_roots(CA, &self.authorities)?;
        self.check_trust(&certified, &roots)?;
        if let Some(leaf) = certified.cert.first() {
            self.check_name(leaf, identity)?;
        }
        Ok(FileCertificate {
            certified: Arc::new(certified),
            roots,
        })
    }

    /// Verifies the certificate as both ends of a connection would.
    fn check_trust(
        &self,
        certified: &CertifiedKey,
        roots: &RootCertStore,
    ) -> Result<(), CertificateFileError> {
        let refused = |source| match source {
            TlsError::InvalidCertificate(
                CertificateError::Expired
                | CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYet
                | CertificateError::NotValidYetContext { .. },
            ) => CertificateFileError::Expired {
                path: self.certificate.clone(),
                source,
            },
            source => CertificateFileError::NotTrusted {
                certificate: self.certificate.clone(),
                authorities: self.authorities.clone(),
                source,
            },
        };
        let (leaf, intermediates) = certified
            .cert
            .split_first()
            .ok_or(TlsError::NoCertificatesPresented)
            .map_err(refused)?;
        let (roots, provider, now) = (Arc::new(roots.clone()), provider(), UnixTime::now());
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
            .build()
            .map_err(|error| refused(TlsError::General(error.to_string())))?;
        clients
            .verify_client_cert(leaf, intermediates, now)
            .map_err(refused)?;
        let servers = AuthorityVerifier { roots, provider };
        let any = ServerName::try_from(SERVER_NAME).expect("the constant is a DNS name");
        let verified = servers.verify_server_cert(leaf, intermediates, &any, &[], now);
        verified.map(drop).map_err(refused)
    }

    fn check_name(
        &self,
        leaf: &CertificateDer<'_>,
        identity: &AgentUri,
    ) -> Result<(), CertificateFileError> {
        let path = self.certificate.clone();
        match Naming::UriOrDns.peer_name(leaf, &identity.cluster) {
            Ok(node) if node == identity.node => Ok(()),
            Ok(node) => Err(CertificateFileError::OtherNode {
                path,
                found: node.into_string(),
                expected: identity.node.to_string(),
            }),
            Err(NameRefusal::OtherCluster { cluster }) => Err(CertificateFileError::OtherCluster {
                path,
                found: cluster,
                expected: identity.cluster.clone(),
            }),
            Err(NameRefusal::NoName) => Err(CertificateFileError::NoName {
                path,
                expected: identity.to_string(),
            }),
        }
    }

    fn version(&self) -> Option<Vec<FileVersion>> {
        version(&[&self.certificate, &self.key, &self.authorities])
    }
}

/// A file's inode, modification time and length, which identify its version.
type FileVersion = (u64, i64, i64, u64);

/// The versions of several files; `None` if one is inaccessible, for example while it is being
/// replaced.
pub fn version(files: &[&Path]) -> Option<Vec<FileVersion>> {
    let of = |path: &&Path| {
        let found = std::fs::metadata(path).ok()?;
        Some((found.ino(), found.mtime(), found.mtime_nsec(), found.len()))
    };
    files.iter().map(of).collect()
}

/// A certificate and its private key, each with the setting that names its file.
pub struct Pair<'a> {
    pub certificate: (&'static str, &'a Path),
    pub key: (&'static str, &'a Path),
}

impl Pair<'_> {
    /// Reads both files, and checks that they go together.
    pub fn load(&self) -> Result<CertifiedKey, CertificateFileError> {
        let ((cert_setting, cert_path), (key_setting, key_path)) = (self.certificate, self.key);
        let chain: Vec<CertificateDer<'static>> = read(cert_setting, cert_path, "certificate")?;
        let keys: Vec<PrivateKeyDer<'static>> = read(key_setting, key_path, "private key")?;
        let Some(key) = keys.into_iter().next() else {
            unreachable!("a file without an entry is refused when it is read");
        };
        let signer = provider().key_provider.load_private_key(key);
        let signer = signer.map_err(|source| unusable(key_setting, key_path, source))?;
        let certified = CertifiedKey::new(chain, signer);
        certified.keys_match().map_err(|source| match source {
            TlsError::InconsistentKeys(_) => CertificateFileError::NotAPair {
                certificate: cert_path.to_owned(),
                key: key_path.to_owned(),
            },
            source => unusable(cert_setting, cert_path, source),
        })?;
        Ok(certified)
    }
}

/// Reloads the files whenever they change. Never returns.
pub async fn watch_files(credentials: Credentials, files: CertificateFiles) {
    let mut seen = files.version();
    loop {
        sleep(LOOK_INTERVAL).await;
        let found = files.version();
        if found.is_none() || found == seen {
            continue;
        }
        seen = found;
        match credentials.replace_files(&files) {
            Ok(()) => {
                info!(certificate = %files.certificate.display(), "the new certificate is in use");
            }
            Err(error) => {
                let cause = std::error::Error::source(&error).map(ToString::to_string);
                warn!(%error, cause, "the new certificate cannot be used; the previous one stays in use");
            }
        }
    }
}

/// Reads a PEM file of root certificates. Errors name `setting`.
pub fn read_roots(
    setting: &'static str,
    path: &Path,
) -> Result<RootCertStore, CertificateFileError> {
    let mut roots = RootCertStore::empty();
    for authority in read::<CertificateDer<'static>>(setting, path, "certificate")? {
        let added = roots.add(authority);
        added.map_err(|source| unusable(setting, path, source))?;
    }
    Ok(roots)
}

fn unusable(setting: &'static str, path: &Path, source: TlsError) -> CertificateFileError {
    CertificateFileError::Unusable {
        setting,
        path: path.to_owned(),
        source,
    }
}

/// All entries of one kind in a PEM file, at least one.
fn read<T: PemObject>(
    setting: &'static str,
    path: &Path,
    wanted: &'static str,
) -> Result<Vec<T>, CertificateFileError> {
    let unreadable = |source| CertificateFileError::Unreadable {
        setting,
        path: path.to_owned(),
        source,
    };
    let file = paths::open(path).map_err(unreadable)?;
    let mode = file.metadata().map_err(unreadable)?.mode() & 0o7777;
    if setting.ends_with("tls_key") && mode & 0o007 != 0 {
        return Err(CertificateFileError::KeyExposed {
            path: path.to_owned(),
            mode,
        });
    }
    let mut text = Vec::new();
    let mut limited = file.take(FILE_MAX + 1);
    limited.read_to_end(&mut text).map_err(unreadable)?;
    if text.len() as u64 > FILE_MAX {
        return Err(CertificateFileError::TooLarge {
            setting,
            path: path.to_owned(),
        });
    }
    let text = basic_os::text::pem(&text);
    let entries: Result<Vec<T>, pem::Error> = T::pem_slice_iter(&text).collect();
    let entries = entries.map_err(|source| CertificateFileError::Damaged {
        setting,
        path: path.to_owned(),
        source,
    })?;
    if entries.is_empty() {
        return Err(CertificateFileError::Empty {
            setting,
            path: path.to_owned(),
            wanted,
        });
    }
    Ok(entries)
}

#[cfg(test)]
mod tests;
