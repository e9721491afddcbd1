//! Startup and fatal errors, each with a suggested fix.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use crate::tasks::TaskEnded;
use basic_agent_peer as peer_port;

/// The agent could not start, or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The data directory.
    #[error(
        "the data directory {path} cannot be used; make it writable, or change [node] data_dir"
    )]
    DataDir {
        /// Which.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// The store.
    #[error(transparent)]
    OpenStore(#[from] basic_sync::storage::OpenError),
    /// The replica.
    #[error("replication cannot start")]
    Replication(#[from] basic_sync::net::StartError),
    /// The node's name.
    #[error(transparent)]
    Identity(#[from] basic_membership::IdentityError),
    /// A name that membership does not take.
    #[error("membership rejected the node or cluster name")]
    Name(#[from] basic_membership::NameError),
    /// The API's address.
    #[error("the API cannot listen on {address}{}; free the port, or change [api] listen", in_use(.source))]
    BindApi {
        /// Which.
        address: SocketAddr,
        /// Why.
        source: io::Error,
    },
    /// The proxy's address.
    #[error("the proxy cannot start; choose another address with [proxy] listen")]
    BindProxy(#[from] basic_balancer::BindError),
    /// The proxy's threads.
    #[error("the proxy cannot start")]
    StartProxy(#[from] basic_balancer::StartError),
    /// The peer port's address.
    #[error(transparent)]
    BindPeerPort(#[from] peer_port::BindError),
    /// The keys and certificates.
    #[error(transparent)]
    Keys(#[from] basic_agent_control::keys::OpenKeysError),
    /// The certificate for clients of the proxy.
    #[error(transparent)]
    ClientCertificate(#[from] basic_agent_peer::CertificateFileError),
    /// A webhook that cannot be called.
    #[error(transparent)]
    Webhook(#[from] basic_agent_observe::events::TlsError),
    /// Membership.
    #[error("membership cannot start")]
    Join(#[from] basic_membership::JoinError),
    /// The app's address.
    #[error("the app's host \"{host}\" cannot be resolved; correct [app] url")]
    ResolveApp {
        /// Which.
        host: String,
        /// Why.
        source: io::Error,
    },
    /// An app that speaks TLS.
    #[error(transparent)]
    EncryptedApp(#[from] crate::EncryptedAppError),
    /// An operator removed this node.
    #[error(transparent)]
    Removed(#[from] basic_agent_control::operations::Removed),
    /// The agents' own records.
    #[error("cannot read operator decisions")]
    Records(#[from] basic_agent_control::records::RecordError),
    /// The signals.
    #[error("the agent cannot listen for signals")]
    Signals(#[source] io::Error),
    /// A part of the agent ended.
    #[error("the agent had to stop")]
    Task(#[from] TaskEnded),
    /// A feature could not start.
    #[error("cannot start {name}")]
    Feature {
        /// The feature.
        name: &'static str,
        /// The cause.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

impl RunError {
    /// A function for `map_err` that names the feature that could not start.
    pub fn feature<E: Into<Box<dyn std::error::Error + Send + Sync>>>(
        name: &'static str,
    ) -> impl FnOnce(E) -> Self {
        move |source| Self::Feature {
            name,
            source: source.into(),
        }
    }
}

fn in_use(error: &io::Error) -> &'static str {
    if error.kind() == io::ErrorKind::AddrInUse {
        ": another process uses the port"
    } else {
        ""
    }
}
