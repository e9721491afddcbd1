//! Connections that must reach this host's own server, although the kernel diverts the site's ports to the agent.
//!
//! The rules know them by their TTL. A packet mark would need a capability that the agent lacks on older kernels, and the
//! source port says nothing once `ip_local_port_range` is widened. The rules heed the TTL only on the loopback interface.

use std::io;
use std::net::{IpAddr, SocketAddr};

use socket2::SockRef;
use tokio::net::{TcpSocket, TcpStream};

/// No system has this as its default.
pub const TTL: u32 = 194;

/// Exempts the connection of a socket for this address family from the diversion.
pub fn exempt(socket: SockRef<'_>, family: IpAddr) -> io::Result<()> {
    match family {
        IpAddr::V4(_) => socket.set_ttl_v4(TTL),
        IpAddr::V6(_) => socket.set_unicast_hops_v6(TTL),
    }
}

/// Connects like [`TcpStream::connect`]. A connection to loopback is exempt from the diversion.
pub async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    if !address.ip().is_loopback() {
        return TcpStream::connect(address).await;
    }
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    exempt(SockRef::from(&socket), address.ip())?;
    socket.connect(address).await
}
