//! Per-client connection limits.
//!
//! A connection either gets a permit, held until it closes, or is rejected. A client is an IPv4
//! address or an IPv6 /64, since one subscriber controls the whole prefix (RFC 6177). Trusted
//! proxies represent many clients and have no limit.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use ipnet::IpNet;
use parking_lot::Mutex;

/// Connection counts per client, shared by all workers.
#[derive(Debug)]
pub(super) struct ClientConnections {
    /// The per-client limit.
    most: usize,
    trusted: Vec<IpNet>,
    open: Mutex<HashMap<IpAddr, usize>>,
}

/// A slot in a client's connection limit, released on drop.
#[derive(Debug)]
pub(super) struct ClientSlot(Option<(Arc<ClientConnections>, IpAddr)>);

impl ClientConnections {
    pub(super) fn new(most: Option<usize>, trusted: Vec<IpNet>) -> Arc<Self> {
        Arc::new(Self {
            most: most.unwrap_or(usize::MAX),
            trusted,
            open: Mutex::default(),
        })
    }

    /// Acquires a slot for this address; `None` if the client is at its limit.
    pub(super) fn enter(self: &Arc<Self>, address: IpAddr) -> Option<ClientSlot> {
        // A dual-stack listener reports IPv4 clients as IPv4-mapped addresses.
        let address = address.to_canonical();
        let is_trusted = || {
            self.trusted
                .iter()
                .any(|network| network.contains(&address))
        };
        if self.most == usize::MAX || is_trusted() {
            return Some(ClientSlot(None));
        }
        let client = client_at(address);
        let mut open = self.open.lock();
        let count = open.get(&client).copied().unwrap_or_default();
        if count >= self.most {
            return None;
        }
        open.insert(client, count + 1);
        Some(ClientSlot(Some((Arc::clone(self), client))))
    }
}

impl Drop for ClientSlot {
    fn drop(&mut self) {
        let Some((client_connections, client)) = self.0.take() else {
            return;
        };
        let mut open = client_connections.open.lock();
        if let Some(count) = open.get_mut(&client) {
            *count -= 1;
            if *count == 0 {
                open.remove(&client);
            }
        }
    }
}

fn client_at(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => {
            let network = address.to_bits() >> 64 << 64;
            Ipv6Addr::from_bits(network).into()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_client_has_a_limit_and_closed_connections_free_their_slots() {
        let client_connections =
            ClientConnections::new(Some(2), vec!["10.0.0.0/8".parse().unwrap()]);
        let enter = |address: &str| client_connections.enter(address.parse().unwrap());
        let first = enter("192.0.2.1").unwrap();
        let _mapped = enter("::ffff:192.0.2.1").unwrap();
        assert!(enter("192.0.2.1").is_none());
        let _other = enter("192.0.2.2").unwrap();
        drop(first);
        assert!(enter("192.0.2.1").is_some());

        let network = ["2001:db8::1", "2001:db8::2"].map(|address| enter(address).unwrap());
        assert!(enter("2001:db8::ffff:0:0:1").is_none());
        assert!(enter("2001:db8:0:1::1").is_some());
        drop(network);

        let trusted = ["10.1.2.3", "::ffff:10.1.2.3"].repeat(3);
        let trusted: Vec<_> = trusted.into_iter().map(|one| enter(one).unwrap()).collect();
        assert_eq!(trusted.len(), 6);
        assert_eq!(
            client_connections.open.lock().len(),
            2,
            "who has left is forgotten"
        );
    }

    #[test]
    fn without_a_limit_nobody_is_counted() {
        let client_connections = ClientConnections::new(None, Vec::new());
        let places: Vec<_> = (0..100)
            .map(|_| client_connections.enter([127, 0, 0, 1].into()))
            .collect();
        assert!(places.iter().all(Option::is_some) && client_connections.open.lock().is_empty());
    }
}
