//! Where an agent is, and how to authenticate to it.

use std::io;
use std::sync::Arc;

use basic_agent_config::HttpUrl;
use basic_agent_types::access::{TENANT_HEADER, Tenant};
use http::HeaderMap;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// How to reach an agent.
#[derive(Clone, Debug)]
pub struct Connection {
    /// Its address.
    pub url: HttpUrl,
    /// Sent with every request: the token and the tenant.
    pub headers: HeaderMap,
    /// The settings for an https address. By default the system's certificates are trusted.
    pub tls: Option<Arc<ClientConfig>>,
}

pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

impl From<HttpUrl> for Connection {
    fn from(url: HttpUrl) -> Self {
        Self {
            url,
            headers: HeaderMap::new(),
            tls: None,
        }
    }
}

impl Connection {
    /// Selects the tenant of all requests.
    pub fn select(&mut self, tenant: &Tenant) {
        let name = tenant.as_str().parse().expect("tenant names are ASCII");
        self.headers.insert(TENANT_HEADER, name);
    }

    pub(crate) async fn open(&self) -> io::Result<Box<dyn Stream>> {
        let address = self.url.host_port();
        let stream = TcpStream::connect((address.host(), address.port())).await?;
        if !self.url.is_https() {
            return Ok(Box::new(stream));
        }
        let config = match &self.tls {
            Some(config) => Arc::clone(config),
            None => {
                let roots = crate::outbound::system_roots::system_roots();
                Arc::new(crate::outbound::tls(roots.map_err(io::Error::other)?))
            }
        };
        let name = ServerName::try_from(address.host().to_owned()).map_err(io::Error::other)?;
        Ok(Box::new(
            TlsConnector::from(config).connect(name, stream).await?,
        ))
    }
}
