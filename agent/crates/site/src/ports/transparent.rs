//! Sockets that accept connections to any address, or connect from any. They need `CAP_NET_RAW`, and the kernel's
//! [`rules`](crate::rules).

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::Range;

use basic_agent_cluster::os::addresses;
use basic_os::direct;
use socket2::SockRef;
use tokio::net::{TcpSocket, TcpStream};

use crate::rules::SOURCE_PORTS_END;

/// A connection must differ from the visitor's own ones to the same address, or the kernel would mix up their packets. No
/// client uses the first range. The second is for an address with very many connections, and only some gateways use it.
/// Each range has its number of attempts.
const SOURCE_PORTS: [(Range<u16>, usize); 2] = [(1..1024, 8), (10_000..SOURCE_PORTS_END, 24)];
/// A private address that a default route covers.
const STRANGER: Ipv4Addr = Ipv4Addr::new(10, 255, 255, 254);
/// An address of the range that Tailscale uses, whose routes are not in the main table.
const STRANGER_OF_VPN: Ipv4Addr = Ipv4Addr::new(100, 127, 255, 254);
/// A host with containers can have many.
const NETWORKS_MAX: usize = 8;
/// What to do if connections from a foreign address get no response.
pub const PATH_ADVICE: &str = "`sudo ip rule` must show the agent's rules before any that sends their marks elsewhere, and no rule in `sudo nft list ruleset` or `sudo iptables-save` may drop or mark the site's packets on the interface lo";

/// An address that is not this host's, and to which it has a route. A private one is exempt from the host's rules about
/// sources, so that an allow list does not look like a broken path.
pub fn foreign_address(own: IpAddr) -> Option<IpAddr> {
    let neighbor = match own {
        IpAddr::V4(own) if own.is_private() => Some(Ipv4Addr::from_bits(own.to_bits() ^ 1)),
        _ => None,
    };
    let mut candidates = [STRANGER].into_iter().chain(neighbor).map(IpAddr::from);
    candidates.find(is_foreign)
}

/// A [`foreign_address`], and one of each other private network that the host has a route to. A VPN's rule drops only its own.
pub fn foreign_addresses(own: IpAddr) -> io::Result<Vec<IpAddr>> {
    let routed = in_routed_networks(&fs::read_to_string("/proc/net/route")?);
    let is_shared = |address: &Ipv4Addr| matches!(address.octets(), [100, 64..128, ..]);
    let routed = routed
        .into_iter()
        .filter(|it| it.is_private() || is_shared(it));
    let others = [STRANGER_OF_VPN].into_iter().chain(routed);
    let others = others.map(IpAddr::from).filter(is_foreign);
    Ok(foreign_address(own)
        .into_iter()
        .chain(others.take(NETWORKS_MAX))
        .collect())
}

/// The last but one address of each network in proc_net(5)'s list, which has numbers in the host's byte order.
fn in_routed_networks(routes: &str) -> BTreeSet<Ipv4Addr> {
    let address = |text: &str| Some(u32::from_be(u32::from_str_radix(text, 16).ok()?));
    let of_route = |line: &str| {
        let fields = Vec::from_iter(line.split_whitespace());
        let last = address(fields.get(1)?)? | !address(fields.get(7)?)?;
        Some(Ipv4Addr::from_bits(last & !1))
    };
    routes.lines().filter_map(of_route).collect()
}

fn is_foreign(address: &IpAddr) -> bool {
    addresses::source_for(*address).is_ok_and(|source| source != *address)
}

pub(super) fn socket(address: IpAddr) -> io::Result<TcpSocket> {
    let socket = super::socket(address)?;
    match address {
        IpAddr::V4(_) => SockRef::from(&socket).set_ip_transparent_v4(true)?,
        IpAddr::V6(_) => SockRef::from(&socket).set_ip_transparent_v6(true)?,
    }
    Ok(socket)
}

/// The server takes the connection for one of `client`.
pub(super) async fn connect(client: IpAddr, server: SocketAddr) -> io::Result<TcpStream> {
    // Many clients share this address, and the kernel knows which of its ports are free.
    if client.is_loopback() {
        let socket = super::socket(client)?;
        direct::exempt(SockRef::from(&socket), client)?;
        return socket.connect(server).await;
    }
    connect_from(client, server, |socket| direct::exempt(socket, client)).await
}

/// Connects as a visitor at `client` would, so the kernel diverts the connection to the agent.
pub async fn visit(client: IpAddr, site: SocketAddr) -> io::Result<TcpStream> {
    connect_from(client, site, |_| Ok(())).await
}

async fn connect_from(
    client: IpAddr,
    server: SocketAddr,
    prepare: impl Fn(SockRef<'_>) -> io::Result<()>,
) -> io::Result<TcpStream> {
    let ranges = SOURCE_PORTS.map(|(range, attempts)| std::iter::repeat_n(range, attempts));
    for range in ranges.into_iter().flatten() {
        let port = rand::random_range(range);
        // A socket whose two ends are equal would connect to itself.
        if port == server.port() {
            continue;
        }
        let connecting = async {
            let socket = socket(client)?;
            prepare(SockRef::from(&socket))?;
            socket.bind((client, port).into())?;
            socket.connect(server).await
        };
        match connecting.await {
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::AddrInUse | ErrorKind::AddrNotAvailable
                ) => {}
            outcome => return outcome,
        }
    }
    Err(ErrorKind::AddrInUse.into())
}

#[cfg(all(test, target_endian = "little"))]
mod tests {
    use super::*;

    #[test]
    fn each_route_gives_one_address() {
        let routes = "Iface Destination Gateway Flags RefCnt Use Metric Mask MTU
            wg0 0000080A 00000000 0001 0 0 0 00FFFFFF 0
            eth0 00004064 00000000 0001 0 0 0 0000C0FF 0";
        let found = Vec::from_iter(in_routed_networks(routes).iter().map(Ipv4Addr::to_string));
        assert_eq!(found, ["10.8.0.254", "100.127.255.254"]);
    }
}
