//! Responds with the maintenance page on a port whose connections are otherwise passed on unread.
//!
//! These connections never reach the proxy, through which a request could pass by the web server once the mode ends.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use basic_balancer::ErrorPage;
use rustls::ServerConfig;
use rustls::server::ResolvesServerCert;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

/// For the whole exchange.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The first byte of a TLS connection.
const HANDSHAKE: u8 = 22;

pub struct MaintenancePage {
    /// `Some` while the mode is on.
    pub since: watch::Receiver<Option<u64>>,
    page: ErrorPage,
    tls: TlsAcceptor,
}

impl MaintenancePage {
    pub fn new(
        since: watch::Receiver<Option<u64>>,
        page: ErrorPage,
        certificates: Arc<dyn ResolvesServerCert>,
    ) -> Self {
        let provider = basic_peer::provider();
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("ring supports the default TLS versions");
        let tls = Arc::new(
            config
                .with_no_client_auth()
                .with_cert_resolver(certificates),
        )
        .into();
        Self { since, page, tls }
    }

    /// Answers the connection's first request, with TLS if the client begins that, and closes it.
    pub async fn respond(&self, client: TcpStream) -> io::Result<()> {
        let responding = async {
            let mut first = [0];
            client.peek(&mut first).await?;
            if first == [HANDSHAKE] {
                self.send(self.tls.accept(client).await?).await
            } else {
                self.send(client).await
            }
        };
        timeout(TIMEOUT, responding).await?
    }

    async fn send(&self, mut client: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
        let mut method = [0; 5];
        client.read_exact(&mut method).await?;
        let html = self.page.maintenance_html();
        let body = if &method == b"HEAD " { "" } else { &html };
        let response = format!(
            "HTTP/1.1 503 Service Unavailable\r\nContent-Type: text/html; charset=utf-8\r\nContent-Length: {}\r\n\
             Retry-After: 60\r\nCache-Control: no-store\r\nConnection: close\r\n\r\n{body}",
            html.len()
        );
        client.write_all(response.as_bytes()).await?;
        client.shutdown().await?;
        // Closing a socket with unread bytes would reset it, and could discard the response.
        tokio::io::copy(&mut client, &mut tokio::io::sink())
            .await
            .map(drop)
    }
}
