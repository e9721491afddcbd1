//! Asks the kernel which account owns a TCP socket of this host, through sock_diag(7).

use std::io::{self, Read as _};
use std::net::{IpAddr, SocketAddr};

use socket2::{Domain, Protocol, Socket, Type};

const AF_NETLINK: i32 = 16;
const NETLINK_SOCK_DIAG: i32 = 4;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const IPPROTO_TCP: u8 = 6;

/// The owner of the client's end of a connection, if that is on this host and still open.
pub(crate) fn owner_of_client(client: SocketAddr, server: SocketAddr) -> Option<u32> {
    owner(client, server).ok()?
}

/// The owner of the socket that listens at an address of this host.
pub(super) fn owner_of_listener(address: SocketAddr) -> Option<u32> {
    owner(address, SocketAddr::new(address.ip(), 0)).ok()?
}

fn owner(local: SocketAddr, remote: SocketAddr) -> io::Result<Option<u32>> {
    let protocol = Some(Protocol::from(NETLINK_SOCK_DIAG));
    let mut kernel = Socket::new(Domain::from(AF_NETLINK), Type::DGRAM, protocol)?;
    // The kernel queues its response before `send` returns.
    kernel.set_nonblocking(true)?;
    kernel.send(&request(local, remote))?;
    let mut response = [0; 1024];
    let length = kernel.read(&mut response)?;
    Ok(parse(&response[..length], remote.port()))
}

/// A `nlmsghdr`, and an `inet_diag_req_v2` for exactly one socket.
fn request(local: SocketAddr, remote: SocketAddr) -> [u8; 72] {
    let mut request = [0; 72];
    request[0..4].copy_from_slice(&72_u32.to_ne_bytes());
    request[4..6].copy_from_slice(&SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request[6..8].copy_from_slice(&NLM_F_REQUEST.to_ne_bytes());
    let is_v4 = local.ip().to_canonical().is_ipv4();
    request[16] = if is_v4 { AF_INET } else { AF_INET6 };
    request[17] = IPPROTO_TCP;
    // The states: all.
    request[20..24].fill(0xff);
    request[24..26].copy_from_slice(&local.port().to_be_bytes());
    request[26..28].copy_from_slice(&remote.port().to_be_bytes());
    for (offset, address) in [(28, local), (44, remote)] {
        match address.ip().to_canonical() {
            IpAddr::V4(ip) => request[offset..][..4].copy_from_slice(&ip.octets()),
            IpAddr::V6(ip) => request[offset..][..16].copy_from_slice(&ip.octets()),
        }
    }
    // The cookie: none.
    request[64..72].fill(0xff);
    request
}

/// A `nlmsghdr` and an `inet_diag_msg`.
fn parse(response: &[u8], remote_port: u16) -> Option<u32> {
    let kind = u16::from_ne_bytes(bytes_at(response, 4)?);
    let port = u16::from_be_bytes(bytes_at(response, 22)?);
    let user = u32::from_ne_bytes(bytes_at(response, 80)?);
    let inode = u32::from_ne_bytes(bytes_at(response, 84)?);
    // Without such a connection, the kernel describes a listener on the same port. A socket that its process has
    // closed has no inode, and appears to be root's.
    (kind == SOCK_DIAG_BY_FAMILY && port == remote_port && inode != 0).then_some(user)
}

fn bytes_at<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn only_an_open_connection_has_an_owner() {
        let own = Some(rustix::process::geteuid().as_raw());
        for host in ["127.0.0.1:0", "[::1]:0"] {
            let listener = TcpListener::bind(host).unwrap();
            let server = listener.local_addr().unwrap();
            let stream = TcpStream::connect(server).unwrap();
            let (_accepted, client) = listener.accept().unwrap();
            assert_eq!(owner_of_client(client, server), own);
            assert_eq!(owner_of_listener(server), own);
            assert_eq!(owner_of_client(server, server), None, "a listener");
            drop(stream);
            assert_eq!(owner_of_client(client, server), None, "closed");
        }
    }
}
