//! Checks this node's credentials: its installed keys and its certificate.
//!
//! They are loaded as at startup, but changes that `run` would persist stay in memory.

use std::error::Error;

use super::CONNECT_MAX;
use super::report::Check;
use basic_agent_cluster::generation::Generation;
use basic_agent_cluster::keys::{Adoption, KeyFile, KeyFileError, KeyRing};
use basic_agent_config::{Config, PeerSecret};
use basic_peer::{Connector, Credentials, CredentialsError};

const NAME: &str = "keys";
/// The name that `doctor` presents to other agents while this node has no id.
const NAMELESS: &str = "doctor";

/// Why this node has no usable credentials.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TrustError {
    #[error(transparent)]
    KeyFile(#[from] KeyFileError),
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
}

/// Returns a connector to other agents, if there is a secret, and the check of the keys.
pub(super) fn examine(
    config: &Config,
    secret: Option<&PeerSecret>,
    id: Option<&str>,
) -> (Option<Connector>, Option<Check>) {
    let Some(secret) = secret else {
        return (None, None);
    };
    match connector(config, secret, id) {
        Ok((connector, ring, adoption)) => (Some(connector), Some(evaluate(&ring, adoption))),
        Err(error) => {
            let cause = error.source().map(ToString::to_string);
            let check = Check::failure(
                NAME,
                error.to_string(),
                "fix the reported error; the agent cannot start otherwise",
            );
            (None, Some(check.seen_if(cause)))
        }
    }
}

pub(crate) fn connector(
    config: &Config,
    secret: &PeerSecret,
    id: Option<&str>,
) -> Result<(Connector, KeyRing, Adoption), TrustError> {
    let kept = KeyFile::in_directory(&config.node.data_dir).read()?;
    let mut ring = kept.unwrap_or_else(|| KeyRing::new(secret.clone()));
    let adoption = ring.adopt(secret);
    let (cluster, node) = (config.node.cluster.as_str(), id.unwrap_or(NAMELESS));
    let credentials = match config.peer.certificate_files() {
        Some(files) => Credentials::from_files(&files, cluster, node)?,
        None => {
            let keys: Vec<_> = ring.installed().map(|key| key.peer_keys()).collect();
            Credentials::from_keys(&keys, cluster, node)?
        }
    };
    let data_dir = &config.node.data_dir;
    let generation = Generation::read(data_dir).map_err(|source| {
        basic_agent_cluster::keys::KeyFileError::Unreadable {
            path: Generation::file_in(data_dir),
            source,
        }
    })?;
    let connector = Connector::new(&credentials.scoped(&generation.scope()), CONNECT_MAX);
    Ok((connector, ring, adoption))
}

fn evaluate(ring: &KeyRing, adoption: Adoption) -> Check {
    let in_use = ring.in_use().id;
    let installed = ring.ids().len();
    let fact = format!("{in_use} is in use, {installed} installed");
    match adoption {
        Adoption::Retired(_) => Check::warning(
            NAME,
            format!("{fact}; the configured secret was retired in the cluster and is not used"),
            "configure the new secret, or remove the old one: `basic-agent keys list` on a running node shows the current keys",
        ),
        Adoption::NoRoom => Check::warning(
            NAME,
            format!("{fact}; the configured secret cannot be installed: key limit reached"),
            "retire keys that are no longer needed: `basic-agent keys retire ID`",
        ),
        Adoption::InUse | Adoption::Installed | Adoption::New => Check::ok(NAME, fact),
    }
}
