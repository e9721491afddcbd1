//! What this node knows about the site's clients beyond their sockets: who is banned, and whom the forwarder has passed on
//! to the proxy.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use basic_balancer::ClientFilter;
use parking_lot::Mutex;
use tokio::net::{TcpSocket, TcpStream};

use crate::bans::KnownBans;

/// The forwarder's connections to the proxy come from this address, so none can be taken for a local client.
const SOURCE: Ipv4Addr = Ipv4Addr::new(127, 0, 94, 4);

#[derive(Debug, Default)]
pub(super) struct Clients {
    pub(super) bans: Arc<KnownBans>,
    /// The clients of the connections that the proxy has yet to accept, by their source ports.
    passed: Mutex<HashMap<u16, IpAddr>>,
}

impl Clients {
    /// Connects to this node's proxy, which takes the connection for one of `client`. Nodes with passthrough need that while
    /// `configure --public` takes `[public] ports` from the proxy.
    pub(super) async fn connect_to_proxy(
        &self,
        client: IpAddr,
        port: u16,
    ) -> io::Result<TcpStream> {
        let socket = TcpSocket::new_v4()?;
        socket.bind((SOURCE, 0).into())?;
        let source_port = socket.local_addr()?.port();
        self.passed.lock().insert(source_port, client);
        let connected = socket.connect((Ipv4Addr::LOCALHOST, port).into()).await;
        if connected.is_err() {
            self.passed.lock().remove(&source_port);
        }
        let proxy = connected?;
        proxy.set_nodelay(true)?;
        Ok(proxy)
    }
}

impl ClientFilter for Clients {
    fn admit(&self, mut peer: SocketAddr, port: u16) -> Option<SocketAddr> {
        if peer.ip().to_canonical() == SOURCE {
            peer.set_ip(self.passed.lock().remove(&peer.port())?);
        }
        (!self.bans.excludes(peer.ip(), port)).then_some(peer)
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_connection_that_is_passed_on_never_counts_as_local() {
        let proxy = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = proxy.local_addr().unwrap().port();
        let client = "2001:db8::7".parse().unwrap();
        let clients = Clients::default();
        let _open = clients.connect_to_proxy(client, port).await.unwrap();
        let (_, peer) = proxy.accept().await.unwrap();
        assert_eq!(clients.admit(peer, port).unwrap().ip(), client);
        // The next agent inherits the queue of the port, but not the clients.
        assert_eq!(Clients::default().admit(peer, port), None);
    }
}
