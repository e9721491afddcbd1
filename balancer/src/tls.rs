//! The proxy's TLS server configuration.

use std::fmt;
use std::sync::Arc;

use arc_swap::{ArcSwap, ArcSwapOption};
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::CertificateDer;

/// The TLS configuration for client connections. Clones share it, and a replacement applies to all
/// new connections.
#[derive(Clone)]
pub struct ServerTls {
    config: Arc<ArcSwap<ServerConfig>>,
    certificate: Arc<ArcSwapOption<CertificateDer<'static>>>,
}

impl ServerTls {
    /// Uses `config`, overriding only its ALPN protocols.
    pub fn new(config: ServerConfig) -> Self {
        Self {
            config: Arc::new(ArcSwap::from_pointee(with_protocols(config))),
            certificate: Arc::default(),
        }
    }

    /// Replaces the configuration.
    pub fn replace(&self, config: ServerConfig) {
        self.config.store(Arc::new(with_protocols(config)));
    }

    /// The configuration for new connections.
    pub fn current(&self) -> Arc<ServerConfig> {
        self.config.load_full()
    }

    /// Records which certificate the configuration presents, because rustls does not tell.
    pub fn set_certificate(&self, certificate: Option<CertificateDer<'static>>) {
        self.certificate.store(certificate.map(Arc::new));
    }

    /// The certificate that was recorded last.
    pub fn certificate(&self) -> Option<Arc<CertificateDer<'static>>> {
        self.certificate.load_full()
    }
}

fn with_protocols(mut config: ServerConfig) -> ServerConfig {
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
    config
}

impl fmt::Debug for ServerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerTls").finish_non_exhaustive()
    }
}
