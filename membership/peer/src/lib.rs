//! The peer port: the only address of an agent that other hosts need.
//!
//! This crate owns the UDP socket and the TCP listener of `[peer] listen`, the certificates and every TLS handshake. It
//! provides the bound UDP socket, authenticated `PeerStream`s by `Protocol`, and a `Connector` that opens such streams.
//! Its users never handle TLS.
//!
//! Connections:
//! - `bind`, `accept`, `connect`, `stream`: the port, its two sides, and one authenticated connection.
//! - `protocol`: the protocols, which ALPN negotiates. `framing` splits a stream into messages.
//! - `large_frames`: gossip frames that are too large for a datagram.
//! - `link`: connections from and to other clusters.
//! - `handshake`, `notices`, `statistics`: classify, log and count the failed handshakes.
//!
//! Trust:
//! - `secret`, `certificates`: the keys and certificates that are derived from a cluster secret.
//! - `credentials::certificate_files`: the certificates that an operator provides instead.
//! - `credentials`, `selection`: the identity and the trust roots in force. `generation` closes the connections when a
//!   key is retired.
//! - `name`, `validity`: whom a certificate names, and when it is valid.
//! - `credentials::invitation`: lets a new node fetch the cluster's secret.
//!
//! Binding (`BindError`), loading certificates (`CredentialsError`) and connecting (`ConnectError`) can fail.
//! Input from an unauthenticated client can only cause a `Refusal`, which is counted and logged at a limited rate.

mod accept;
mod bind;
mod certificates;
mod connect;
pub mod credentials;
pub mod framing;
mod generation;
mod handshake;
pub mod large_frames;
pub mod link;
mod name;
mod notices;
mod protocol;
mod secret;
mod selection;
mod statistics;
mod stream;
mod validity;

#[cfg(test)]
mod tests;

pub use accept::{Incoming, Limits, Routes, ServeError};
pub use bind::{BindError, Listener, PeerPort, Transport};
pub use connect::{ConnectError, Connector};
pub use credentials::certificate_files::{
    self, CertificateFileError, CertificateFiles, read_roots, watch_files,
};
pub use credentials::invitation::{Invitation, Invitations, RedeemError};
pub use credentials::{Credentials, CredentialsError, provider};
pub use handshake::Refusal;
pub use name::PeerName;
pub use protocol::Protocol;
pub use secret::PeerKeys;
pub use statistics::{Statistics, StatisticsSnapshot};
pub use stream::PeerStream;
pub use stream::configure;
pub use validity::Validity;
