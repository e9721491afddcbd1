//! The proxy's TLS server configuration.

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio_rustls::rustls::ServerConfig;

/// The TLS configuration for client connections. Clones share it, and a replacement applies to all
/// new connections.
#[derive(Clone)]
pub struct ServerTls(Arc<ArcSwap<ServerConfig>>);

impl ServerTls {
    /// Uses `config`, overriding only its ALPN protocols.
    pub fn new(config: ServerConfig) -> Self {
        Self(Arc::new(ArcSwap::from_pointee(with_protocols(config))))
    }

    /// Replaces the configuration.
    pub fn replace(&self, config: ServerConfig) {
        self.0.store(Arc::new(with_protocols(config)));
    }

    /// The configuration for new connections.
    pub fn current(&self) -> Arc<ServerConfig> {
        self.0.load_full()
    }
}

fn with_protocols(mut config: ServerConfig) -> ServerConfig {
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    config
}

impl fmt::Debug for ServerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerTls").finish_non_exhaustive()
    }
}
