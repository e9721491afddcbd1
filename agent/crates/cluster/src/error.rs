//! Startup and fatal errors, each with a suggested fix.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use crate::tasks::TaskEnded;
use basic_peer as peer_port;

/// The agent could not start, or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The data directory is unusable.
    #[error(
        "the data directory {path} cannot be used; make it writable, or change [node] data_dir"
    )]
    DataDir {
        /// The directory.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The store cannot be opened.
    #[error(transparent)]
    OpenStore(#[from] basic_sync::storage::OpenError),
    /// The replica cannot be started.
    #[error("replication cannot start")]
    Replication(#[from] basic_sync::net::StartError),
    /// The node's identity cannot be loaded or created.
    #[error(transparent)]
    Identity(#[from] basic_membership::IdentityError),
    /// A name is invalid.
    #[error("membership rejected the node or cluster name")]
    Name(#[from] basic_membership::NameError),
    /// The API's address cannot be bound.
    #[error("the API cannot listen on {address}{}; free the port, or change [api] listen", in_use(.source))]
    BindApi {
        /// The address.
        address: SocketAddr,
        /// The cause.
        source: io::Error,
    },
    /// The proxy's address cannot be bound.
    #[error("the proxy cannot start; choose another address with [proxy] listen")]
    BindProxy(#[from] basic_balancer::BindError),
    /// The proxy's threads cannot be started.
    #[error("the proxy cannot start")]
    StartProxy(#[from] basic_balancer::StartError),
    /// The peer port cannot be bound.
    #[error(transparent)]
    BindPeerPort(#[from] peer_port::BindError),
    /// The keys or certificates cannot be loaded.
    #[error(transparent)]
    Keys(#[from] crate::keys::OpenKeysError),
    /// The certificate shown to clients is unusable.
    #[error(transparent)]
    ClientCertificate(#[from] basic_peer::CertificateFileError),
    /// TLS for the webhook cannot be set up.
    #[error(transparent)]
    Webhook(Box<dyn std::error::Error + Send + Sync>),
    /// Membership cannot be started.
    #[error("membership cannot start")]
    Join(#[from] basic_membership::JoinError),
    /// The app's host name cannot be resolved.
    #[error("the app's host \"{host}\" cannot be resolved; correct [app] url")]
    ResolveApp {
        /// The host name.
        host: String,
        /// The cause.
        source: io::Error,
    },
    /// TLS to the app cannot be set up.
    #[error(transparent)]
    EncryptedApp(#[from] crate::upstream::tls::EncryptedAppError),
    /// An operator removed this node.
    #[error(transparent)]
    Removed(#[from] crate::operations::Removed),
    /// The agents' records cannot be accessed.
    #[error("cannot read operator decisions")]
    Records(#[from] crate::records::RecordError),
    /// The signal handlers cannot be installed.
    #[error("the agent cannot listen for signals")]
    Signals(#[source] io::Error),
    /// A background task ended unexpectedly.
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
