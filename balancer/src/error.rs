//! Proxy startup errors. Request errors become responses to the client; see `proxy/problem.rs`.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

/// The listening address could not be bound.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// Another process listens there.
    #[error("{address} is in use by another process; stop it or choose another address")]
    InUse {
        /// The requested address.
        address: SocketAddr,
        /// The underlying error.
        source: io::Error,
    },
    /// Binding failed for another reason, such as a non-local address or missing permission.
    #[error(
        "cannot listen on {address}; it must be an address of this host, with a port this user may bind"
    )]
    Refused {
        /// The requested address.
        address: SocketAddr,
        /// The underlying error.
        source: io::Error,
    },
}

impl BindError {
    pub(crate) fn new(address: SocketAddr, source: io::Error) -> Self {
        if source.kind() == io::ErrorKind::AddrInUse {
            BindError::InUse { address, source }
        } else {
            BindError::Refused { address, source }
        }
    }
}

/// The proxy is bound, but its threads could not be started. Nothing is left running.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A thread could not be spawned.
    #[error("cannot start the proxy's thread {name}; check the limit on processes")]
    Thread {
        /// The thread's name.
        name: String,
        /// The underlying error.
        source: io::Error,
    },
    /// The event loop could not be created, usually for lack of file descriptors.
    #[error("cannot start the proxy's event loop; check the limit on open files")]
    Runtime {
        /// The underlying error.
        source: io::Error,
    },
    /// The access log cannot be opened for appending.
    #[error("cannot write the access log {}; its directory must exist and belong to this user", path.display())]
    AccessLog {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}
