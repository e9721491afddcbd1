//! Loads the keys from the configuration and the data directory.

use basic_balancer::AffinityKeys;
use basic_membership::{Cluster, Keyring};
use tracing::{info, warn};

use crate::generation::Generation;
use crate::operations::AuditLog;
use crate::records::Records;
use basic_agent_config::{Config, PeerSecret};
use basic_peer::{CertificateFiles, Credentials, CredentialsError, PeerKeys};

use super::file::{KeyFile, KeyFileError};
use super::ring::{Adoption, InstalledKey, KeyRing};
use super::rotation::{Keys, Parts};

/// The keys as loaded at startup, before any component uses them.
pub struct OpenedKeys {
    /// The gossip keys.
    pub keyring: Keyring,
    /// The TLS certificates.
    pub credentials: Credentials,
    /// The certificate files, if the operator supplies them.
    pub certificate_files: Option<CertificateFiles>,
    /// The keys for session affinity cookies.
    pub affinity: AffinityKeys,
    /// The generation to which `credentials` are confined.
    pub generation: Generation,
    cluster_name: String,
    ring: KeyRing,
    file: KeyFile,
}

/// Why the keys could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum OpenKeysError {
    /// The key file is unusable.
    #[error(transparent)]
    File(#[from] KeyFileError),
    /// The certificates are unusable.
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    /// The gossip keys are unusable.
    #[error(transparent)]
    Keyring(#[from] basic_membership::KeyringError),
}

impl OpenedKeys {
    /// Loads or creates the data directory's ring, adopts the configured secret, and logs the
    /// result.
    ///
    /// # Errors
    /// [`OpenKeysError`].
    pub fn open(
        config: &Config,
        node: &str,
        configured: &PeerSecret,
    ) -> Result<Self, OpenKeysError> {
        let file = KeyFile::in_directory(&config.node.data_dir);
        let (ring, adoption) = file.open(configured)?;
        log_adoption(&ring, configured, adoption);
        let keys: Vec<PeerKeys> = ring.installed().map(InstalledKey::peer_keys).collect();
        let keyring = Keyring::new(ring.in_use().peer_keys().gossip_key());
        for others in keys.iter().skip(1) {
            keyring.install(others.gossip_key())?;
        }
        let cluster = config.node.cluster.as_str();
        let certificate_files = config.peer.certificate_files();
        let credentials = match &certificate_files {
            Some(files) => Credentials::from_files(files, cluster, node)?,
            None => Credentials::from_keys(&keys, cluster, node)?,
        };
        credentials.invitations().set(ring.secrets());
        let data_dir = &config.node.data_dir;
        let generation = Generation::read(data_dir).map_err(|source| KeyFileError::Unreadable {
            path: Generation::file_in(data_dir),
            source,
        })?;
        Ok(Self {
            keyring,
            credentials: credentials.scoped(&generation.scope()),
            generation,
            certificate_files,
            affinity: AffinityKeys::new(keys.iter().map(PeerKeys::affinity_key).collect()),
            cluster_name: cluster.to_owned(),
            ring,
            file,
        })
    }

    /// Creates the runtime key manager, once the node has joined the cluster.
    pub fn run(self, cluster: Cluster, records: Records, audit: AuditLog) -> Keys {
        let parts = Parts {
            cluster_name: self.cluster_name,
            file: self.file,
            keyring: self.keyring,
            credentials: self.credentials,
            affinity: self.affinity,
            cluster,
            records,
            audit,
        };
        Keys::new(self.ring, parts)
    }
}

fn log_adoption(ring: &KeyRing, configured: &PeerSecret, adoption: Adoption) {
    let id = InstalledKey::new(configured.clone(), 0).id;
    let in_use = ring.in_use().id;
    match adoption {
        Adoption::InUse => {}
        Adoption::Installed => info!(
            configured = %id, %in_use,
            "the configured peer secret was rotated; the newer key in keys.json takes precedence"
        ),
        Adoption::Retired(_) => warn!(
            configured = %id, %in_use,
            "the configured peer secret was retired and is not used; remove it from the configuration"
        ),
        Adoption::New => warn!(
            configured = %id,
            "the configured peer secret is new to this node and in use from now on; the keys known before stay installed until they are retired"
        ),
        Adoption::NoRoom => warn!(
            configured = %id, %in_use,
            "the configured peer secret is not used: key limit reached; retire a key with `basic-agent keys retire`"
        ),
    }
}
