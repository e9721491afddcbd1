//! The interface between the endpoint and the network.
//!
//! Production uses one UDP socket. Tests use an in-memory network with loss, delay and a paused
//! clock. A socket bound to the IPv6 wildcard address also handles IPv4. IPv4-mapped addresses are
//! normalized to IPv4, so each agent has one address.

use std::io;
use std::net::{IpAddr, SocketAddr};

use async_trait::async_trait;
use tokio::net::UdpSocket;

/// Sends and receives datagrams, which may be lost, duplicated or reordered.
#[async_trait]
pub(crate) trait Datagrams: Send + Sync + 'static {
    /// Sends one datagram. Only local errors are reported.
    async fn send_to(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()>;

    /// Receives the next datagram, truncated to fit the buffer. Cancel safe. No error is fatal.
    async fn recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)>;
}

/// Normalizes an IPv4-mapped IPv6 address to IPv4.
pub(crate) fn canonical(address: SocketAddr) -> SocketAddr {
    match address.ip().to_canonical() {
        IpAddr::V4(ip) => SocketAddr::new(ip.into(), address.port()),
        // Preserves the scope id.
        IpAddr::V6(_) => address,
    }
}

#[async_trait]
impl Datagrams for UdpSocket {
    async fn send_to(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        let to = match (self.local_addr()?, to.ip()) {
            (SocketAddr::V6(_), IpAddr::V4(ip)) => (ip.to_ipv6_mapped(), to.port()).into(),
            _ => to,
        };
        UdpSocket::send_to(self, datagram, to).await.map(drop)
    }

    async fn recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        let (len, from) = UdpSocket::recv_from(self, buffer).await?;
        Ok((len, canonical(from)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_dual_stack_socket_reaches_ipv4_and_reports_ipv4_addresses() {
        let every = UdpSocket::bind("[::]:0").await.unwrap();
        let four = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = four.local_addr().unwrap();
        Datagrams::send_to(&every, b"ask", address).await.unwrap();
        let mut buffer = [0; 16];
        let (len, from) = Datagrams::recv_from(&four, &mut buffer).await.unwrap();
        assert_eq!((&buffer[..len], from.ip()), (&b"ask"[..], address.ip()));
        Datagrams::send_to(&four, b"answer", from).await.unwrap();
        let (len, from) = Datagrams::recv_from(&every, &mut buffer).await.unwrap();
        assert_eq!((&buffer[..len], from), (&b"answer"[..], address));
    }
}
