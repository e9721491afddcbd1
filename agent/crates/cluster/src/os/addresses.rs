//! This host's own IP addresses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use rustix::io::Errno;

/// The address at which one socket accepts the clients of `port` on all of the host's addresses.
pub fn any(port: u16) -> SocketAddr {
    let only_ipv6 = std::fs::read_to_string("/proc/sys/net/ipv6/bindv6only");
    if only_ipv6.is_ok_and(|text| text.trim() == "0") {
        (Ipv6Addr::UNSPECIFIED, port).into()
    } else {
        (Ipv4Addr::UNSPECIFIED, port).into()
    }
}

/// Like [`any`], unless the port is one of `ipv4_only`.
pub fn public(port: u16, ipv4_only: &[u16]) -> SocketAddr {
    if ipv4_only.contains(&port) {
        (Ipv4Addr::UNSPECIFIED, port).into()
    } else {
        any(port)
    }
}

/// The address from which this host would send to `destination`.
pub fn source_for(destination: IpAddr) -> std::io::Result<IpAddr> {
    let unspecified: IpAddr = if destination.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    // Connecting a UDP socket sends nothing.
    let socket = UdpSocket::bind((unspecified, 0))?;
    socket.connect((destination, 9))?;
    Ok(socket.local_addr()?.ip())
}

/// Only this host's own addresses can be bound.
pub fn is_own(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).is_ok()
}

/// Whether this host certainly lacks the address, or its whole family. Any other failure to bind it proves nothing.
pub fn is_missing(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).is_err_and(|error| {
        matches!(
            Errno::from_io_error(&error),
            Some(Errno::ADDRNOTAVAIL | Errno::AFNOSUPPORT)
        )
    })
}

/// An IPv4 address of this host other than loopback: the one that leads to `near`, or else to the internet.
pub fn outward(near: IpAddr) -> Option<Ipv4Addr> {
    /// It is reserved for documentation (RFC 5737), and only selects the default route.
    const ELSEWHERE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
    let source = |destination: IpAddr| match source_for(destination).ok()? {
        IpAddr::V4(own) if !own.is_loopback() => Some(own),
        _ => None,
    };
    source(near).or_else(|| source(ELSEWHERE.into()))
}

/// Whether `target` is on the host of the agent at `peer`, so that other nodes may connect to it
/// directly.
pub(crate) fn is_on_host_of(target: SocketAddr, peer: SocketAddr) -> bool {
    target.ip() == peer.ip() || (target.ip().is_loopback() && peer.ip().is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_this_hosts_if_it_can_be_bound() {
        let loopback = Ipv4Addr::LOCALHOST.into();
        assert!(is_own(loopback) && !is_missing(loopback));
        // It is reserved for documentation (RFC 5737).
        let foreign = Ipv4Addr::new(192, 0, 2, 1).into();
        assert!(!is_own(foreign) && is_missing(foreign));
    }
}
