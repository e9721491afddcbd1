//! Sockets that accept connections to any address, or connect from any. They need `CAP_NET_RAW`, and the kernel's
//! [`rules`](crate::rules).

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;

use socket2::SockRef;
use tokio::net::{TcpSocket, TcpStream};

use crate::rules::SOURCE_PORTS_END;

/// A connection must differ from the visitor's own ones to the same address, or the kernel would mix up their packets. No
/// client uses the first range. The second is for an address with very many connections, and only some gateways use it.
const SOURCE_PORTS: [Range<u16>; 2] = [1..1024, 10_000..SOURCE_PORTS_END];
const ATTEMPTS_PER_RANGE: usize = 24;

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
    for attempt in 0..SOURCE_PORTS.len() * ATTEMPTS_PER_RANGE {
        let port = rand::random_range(SOURCE_PORTS[attempt / ATTEMPTS_PER_RANGE].clone());
        // A socket whose two ends are equal would connect to itself.
        if port == server.port() {
            continue;
        }
        let connecting = async {
            let socket = socket(client)?;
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
