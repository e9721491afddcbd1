//! Classifies TLS handshake failures on either side.
//!
//! Translates rustls errors into cluster terms: a different secret, a different cluster, or not an agent. Both
//! sides reach the same diagnosis, because the side that detects the fault sends an alert that the other
//! interprets.

use std::io;
use std::time::Duration;

use rustls::{AlertDescription, CertificateError, Error as TlsError};
use thiserror::Error;

use super::protocol::Protocol;

/// Why a connection to the peer port was closed without being used. Nothing
/// else changed: a refused connection has no effect on this agent's state.
#[derive(Debug, Error)]
pub enum Refusal {
    /// The two sides' certificates come from different authorities.
    #[error(
        "the other side does not share our peer secret, or has only a key that was retired: give \
         both agents the same BASIC_AGENT_PEER_SECRET or [peer] secret_file (or [peer] tls_ca, \
         where certificates are given), or let it `basic-agent join` with a fresh token"
    )]
    OtherSecret,
    /// A certificate file on either side has expired or is not valid yet.
    #[error(
        "a certificate has expired or is not valid yet, ours or that of the other side: check both \
         clocks, and renew the certificate in [peer] tls_cert"
    )]
    Expired,
    /// The other side sent no certificate, so it is not an agent.
    #[error("the other side presented no certificate, so it is not an agent of this cluster")]
    NoCertificate,
    /// Same secret, another cluster.
    #[error("the other side belongs to cluster {cluster:?}, not to ours: check [node] cluster")]
    OtherCluster {
        /// The cluster in its certificate.
        cluster: String,
    },
    /// A certificate of our authority that names no agent.
    #[error("the other side's certificate names no agent of a cluster")]
    NoName,
    /// It asked for a protocol that this agent does not serve, or for none.
    #[error("the other side asked for no protocol that this agent serves")]
    NoCommonProtocol,
    /// The other side does not speak TLS 1.3.
    #[error("the other side does not speak TLS 1.3, so it is not an agent")]
    NotTls(#[source] TlsError),
    /// It did not finish the handshake in time.
    #[error("the handshake timed out after {} ms", .0.as_millis())]
    Timeout(Duration),
    /// The other side closed the connection during the handshake.
    #[error("the other side closed the connection during the handshake")]
    Closed,
    /// The limit on authenticated connections is reached.
    #[error("limit of {0} open connections reached")]
    Full(usize),
    /// The protocol's queue of connections is full.
    #[error("the accept queue of {0} is full")]
    Busy(Protocol),
    /// The part of the agent that serves the protocol has stopped.
    #[error("{0} is not served any more")]
    Stopped(Protocol),
    /// Any other TLS error.
    #[error("the TLS handshake failed")]
    Tls(#[source] TlsError),
    /// Any other IO error.
    #[error("the connection failed")]
    Io(#[source] io::Error),
}

/// Why a verified certificate does not identify a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum NameRefusal {
    /// No URI of the form that agents write.
    NoName,
    /// An agent of another cluster with the same secret.
    OtherCluster { cluster: String },
}

impl From<NameRefusal> for Refusal {
    fn from(refusal: NameRefusal) -> Refusal {
        match refusal {
            NameRefusal::NoName => Refusal::NoName,
            NameRefusal::OtherCluster { cluster } => Refusal::OtherCluster { cluster },
        }
    }
}

impl Refusal {
    /// Reads the reason out of what a handshake's IO returned.
    pub(super) fn of(error: io::Error) -> Refusal {
        match error.downcast::<TlsError>() {
            Ok(tls) => Refusal::of_tls(tls),
            Err(error) => match error.kind() {
                io::ErrorKind::UnexpectedEof
                | io::ErrorKind::ConnectionReset
                | io::ErrorKind::ConnectionAborted
                | io::ErrorKind::BrokenPipe => Refusal::Closed,
                _ => Refusal::Io(error),
            },
        }
    }

    fn of_tls(error: TlsError) -> Refusal {
        match error {
            TlsError::InvalidCertificate(
                CertificateError::Expired
                | CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYet
                | CertificateError::NotValidYetContext { .. },
            )
            | TlsError::AlertReceived(AlertDescription::CertificateExpired) => Refusal::Expired,
            TlsError::InvalidCertificate(_)
            | TlsError::DecryptError
            | TlsError::AlertReceived(
                AlertDescription::UnknownCA
                | AlertDescription::BadCertificate
                | AlertDescription::CertificateUnknown
                | AlertDescription::DecryptError,
            ) => Refusal::OtherSecret,
            TlsError::NoCertificatesPresented
            | TlsError::AlertReceived(AlertDescription::CertificateRequired) => {
                Refusal::NoCertificate
            }
            TlsError::NoApplicationProtocol
            | TlsError::AlertReceived(AlertDescription::NoApplicationProtocol) => {
                Refusal::NoCommonProtocol
            }
            TlsError::InvalidMessage(_)
            | TlsError::InappropriateMessage { .. }
            | TlsError::InappropriateHandshakeMessage { .. }
            | TlsError::PeerIncompatible(_)
            | TlsError::PeerSentOversizedRecord
            | TlsError::AlertReceived(AlertDescription::ProtocolVersion) => Refusal::NotTls(error),
            error => Refusal::Tls(error),
        }
    }
}
