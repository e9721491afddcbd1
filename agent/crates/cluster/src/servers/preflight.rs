//! Checks that an address is not an agent's proxy before it is registered.
//!
//! Other agents' proxy addresses are unknown, and registering one would create a loop. Our proxies add
//! [`NODE_HEADER`] to every response, which servers do not. A server that does not respond yet passes, and is left
//! to its probe.

use std::net::SocketAddr;
use std::time::Duration;

use basic_balancer::get::Get;
use http::HeaderName;
use tokio::net::TcpStream;
use tokio::time::timeout;

use basic_agent_config::HealthPath;

/// The timeout of the preflight request.
const LOOK_MAX: Duration = Duration::from_secs(2);
/// The header that an agent's proxy adds to responses.
const NODE_HEADER: HeaderName = HeaderName::from_static("basic-node");

/// Whether an agent's proxy responds at `target` within the timeout.
pub(super) async fn is_proxy(target: SocketAddr, health: &HealthPath) -> bool {
    let looked = timeout(LOOK_MAX, look(target, health)).await;
    // No response, or one that is not HTTP, means that it is not a proxy.
    matches!(looked, Ok(Ok(true)))
}

async fn look(
    target: SocketAddr,
    health: &HealthPath,
) -> Result<bool, Box<dyn std::error::Error + Send + Sync>> {
    let stream = TcpStream::connect(target).await?;
    let request = Get::new(
        &target.to_string(),
        health.as_str(),
        "basic-agent-preflight",
    )?;
    let response = request.head(Box::new(stream)).await?;
    Ok(response.headers().contains_key(NODE_HEADER))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    async fn answering(response: &'static [u8]) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let _ = stream.read(&mut [0; 1024]).await.unwrap();
            stream.write_all(response).await.unwrap();
        });
        address
    }

    #[tokio::test]
    async fn an_agents_proxy_is_recognized_by_its_node_header() {
        let health: HealthPath = "/health".parse().unwrap();
        let proxy = answering(b"HTTP/1.1 200 OK\r\nbasic-node: n1\r\ncontent-length: 0\r\n\r\n");
        assert!(is_proxy(proxy.await, &health).await);
        let server = answering(b"HTTP/1.1 503 Ill\r\ncontent-length: 0\r\n\r\n");
        assert!(!is_proxy(server.await, &health).await);
        let other = answering(b"220 mail.example.org ESMTP\r\n");
        assert!(!is_proxy(other.await, &health).await);
        let closed = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr();
        assert!(!is_proxy(closed.unwrap(), &health).await);
    }
}
