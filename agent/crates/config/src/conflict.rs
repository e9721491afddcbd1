//! Values that do not go together.

use std::net::SocketAddr;
use std::time::Duration;

use super::address::HostPort;

/// A value that another one does not go with, or that would be unsafe.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    /// Two listeners on one address.
    #[error("{address} is also the address of {other}; give each a port of its own")]
    SameAddress {
        /// The address.
        address: SocketAddr,
        /// The other key.
        other: String,
    },
    /// The app is the agent itself, which would ask itself for ever.
    #[error("{url} is this agent's own {own}; use the address of the app")]
    OwnAddress {
        /// The URL of the app.
        url: String,
        /// The key of the listener.
        own: String,
    },
    /// A listener on every interface, and nothing that others could be told.
    #[error(
        "{listen} is a wildcard address and cannot be advertised; set [peer] advertise to the address at which peers reach this node"
    )]
    AdvertiseRequired {
        /// The address listened on.
        listen: SocketAddr,
    },
    /// An address that nobody can connect to.
    #[error(
        "{advertise} is not a connectable address; give the address and port at which other agents reach this node"
    )]
    AdvertiseUnusable {
        /// The address.
        advertise: SocketAddr,
    },
    /// Seeds elsewhere, and a socket that reaches this host only.
    #[error(
        "{seed} cannot be reached from {listen}, which is a loopback address; set [peer] listen to an address of this node that other hosts reach"
    )]
    SeedBeyondLoopback {
        /// The seed.
        seed: String,
        /// The address listened on.
        listen: SocketAddr,
    },
    /// A peer port that other hosts reach, and no secret that all agents share.
    #[error(
        "{address} can be reached from other hosts, and no shared secret protects it; set the same secret of at least 32 characters on every node with BASIC_AGENT_PEER_SECRET or [peer] secret_file, or pass --insecure on a trusted network"
    )]
    SecretRequired {
        /// The address.
        address: SocketAddr,
    },
    /// A certificate that is of no use without the other files.
    #[error("a custom certificate needs {needed} together; {missing} is not set")]
    CertificateIncomplete {
        /// All keys that it takes.
        needed: &'static str,
        /// The keys that are missing.
        missing: String,
    },
    /// An app that speaks otherwise than others would.
    #[error(
        "other nodes would use plain HTTP/1.1 with {app}, but {otherwise}; unset [app] advertise to route them through this agent"
    )]
    AppDiffers {
        /// Where they were to find the app.
        app: HostPort,
        /// What says so.
        otherwise: &'static str,
    },
    /// An API that other hosts reach.
    #[error(
        "{listen} can be reached from other hosts, and the API has no TLS; set [api] tls_cert and tls_key, set [api] auth to accounts for tokens over plain HTTP, listen on 127.0.0.1, or pass --insecure on a trusted network"
    )]
    ApiExposed {
        /// The address listened on.
        listen: SocketAddr,
    },
    /// Other hosts would be told an address that is their own.
    #[error(
        "other nodes would connect to their own host at {app}; unset it to route them to this node's app through this agent"
    )]
    AppUnreachable {
        /// The address of the app.
        app: HostPort,
    },
    /// A node would be given up before the deletions that it has missed are forgotten.
    #[error(
        "{} must be greater than [replication] tombstone_age, {}; a node must be allowed to stay offline for at least as long as tombstones are retained",
        humantime::format_duration(*.absent_max), humantime::format_duration(*.tombstone_age)
    )]
    AbsentTooShort {
        /// How long a node may be away.
        absent_max: Duration,
        /// How long deletions are remembered.
        tombstone_age: Duration,
    },
}
