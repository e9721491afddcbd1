//! The peer port: the only address of an agent that other hosts need.
//!
//! This crate owns the UDP socket and TCP listener of `[peer] listen`, the certificates (derived from the cluster
//! secrets or read from files) and every TLS handshake. It provides the bound UDP socket, authenticated
//! [`PeerStream`]s by [`Protocol`], and a [`Connector`] that opens such streams. Its users never handle TLS.
//! [`framing`] splits a stream into messages, and an [`Invitation`] lets a new node fetch the cluster's secret.
//!
//! Binding ([`BindError`]), loading certificates ([`CredentialsError`]) and connecting ([`ConnectError`]) can fail.
//! Input from an unauthenticated client can only cause a [`Refusal`], which is counted and logged at a limited rate.

mod accept;
mod bind;
mod certificate_files;
mod certificates;
mod client_certificate;
mod connect;
mod credentials;
pub mod framing;
mod generation;
mod handshake;
mod invitation;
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
pub use certificate_files::{CertificateFileError, CertificateFiles, read_roots, watch_files};
pub use client_certificate::ClientCertificate;
pub use connect::{ConnectError, Connector};
pub use credentials::{Credentials, CredentialsError};
pub use handshake::Refusal;
pub use invitation::{Invitation, Invitations, RedeemError};
pub use name::PeerName;
pub use protocol::Protocol;
pub use secret::PeerKeys;
pub use statistics::{Statistics, StatisticsSnapshot};
pub use stream::PeerStream;
pub use stream::configure;
pub use validity::Validity;
