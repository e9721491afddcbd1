//! The proxy's TLS server configuration.

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio_rustls::rustls::ServerConfig;

/// The certificate and rules for clients that speak TLS. Clones share it: what replaces it holds for all
/// connections that are made from then on.
#[derive(Clone)]
pub struct ServerTls(Arc<ArcSwap<ServerConfig>>);

impl ServerTls {
    /// With these rules; only the protocols of the application layer are ours to say.
    pub fn new(config: ServerConfig) -> Self {
        Self(Arc::new(ArcSwap::from_pointee(with_protocols(config))))
    }

    /// Puts others in their place.
    pub fn replace(&self, config: ServerConfig) {
        self.0.store(Arc::new(with_protocols(config)));
    }

    /// What holds for connections that are made now.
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
