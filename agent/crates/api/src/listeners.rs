//! The API's optional TLS, and its optional listener for probes.

use std::error::Error;
use std::io;
use std::sync::Arc;

use basic_agent_config::AccessConfig;
use basic_agent_config::client_certificate::ClientCertificate;
use basic_balancer::ServerTls;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

/// The first byte of a TLS connection (RFC 8446, section 5.1).
const HANDSHAKE: u8 = 22;

/// What the API opens besides its main listener.
#[derive(Debug)]
pub struct Listeners {
    pub(crate) tls: Option<(ClientCertificate, ServerTls)>,
    pub(crate) probes: Option<TcpListener>,
}

pub(crate) enum Accepted {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

impl Listeners {
    /// Reads the certificate and binds the probe listener, if they are configured.
    pub async fn open(config: &AccessConfig) -> Result<Self, Box<dyn Error + Send + Sync>> {
        let tls = config.certificate().map(|files| {
            files
                .open_as(ClientCertificate::API)
                .map(|tls| (files, tls))
        });
        let mut listeners = Self {
            tls: tls.transpose()?,
            probes: None,
        };
        if let Some(address) = config.probe_listen {
            let failed =
                |error| format!("cannot listen on {address} ([api] probe_listen): {error}");
            listeners.probes = Some(TcpListener::bind(address).await.map_err(failed)?);
        }
        Ok(listeners)
    }

    /// The API's TLS configuration, if it has a certificate.
    pub fn tls(&self) -> Option<ServerTls> {
        self.tls.as_ref().map(|(_, tls)| tls.clone())
    }
}

/// Completes the TLS handshake if the client begins one.
pub(crate) async fn accept(stream: TcpStream, tls: Option<&ServerTls>) -> io::Result<Accepted> {
    let mut first = [0];
    match tls {
        Some(tls) if stream.peek(&mut first).await? == 1 && first == [HANDSHAKE] => {
            let mut config = tls.current();
            // Unlike the proxy, the API has no HTTP/2.
            Arc::make_mut(&mut config).alpn_protocols = vec![b"http/1.1".into()];
            let stream = TlsAcceptor::from(config).accept(stream).await?;
            Ok(Accepted::Tls(Box::new(stream)))
        }
        _ => Ok(Accepted::Plain(stream)),
    }
}
