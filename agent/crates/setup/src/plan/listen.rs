//! Keeps the addresses that a server had, when a relay takes its place.

use std::net::SocketAddr;

use basic_agent_mirror::inspect::service::{Server, Service};
use basic_os::host::sockets::Address;
use toml_edit::Array;

use super::decisions::Plan;

/// Sets `listen` in `table`, where `url` has the address `relay`.
pub(super) fn keep(plan: &mut Plan, table: &str, server: &Server, relay: SocketAddr) {
    let further = further(server.service, &server.addresses, relay);
    plan.table(table).remove("listen");
    if further.is_empty() {
        return;
    }
    let texts = Vec::from_iter(further.iter().map(ToString::to_string));
    plan.found(
        "listen",
        texts.join(", "),
        format!("{} listens there", server.service),
    );
    plan.set(table, "listen", Array::from_iter(texts));
}

/// Another port is for another protocol, such as MySQL's X protocol or Redis with TLS.
fn further(service: Service, addresses: &[Address], relay: SocketAddr) -> Vec<SocketAddr> {
    let mut further = Vec::new();
    for address in addresses {
        let Address::Ip(address) = address else {
            continue;
        };
        further.push(SocketAddr::new(address.ip().to_canonical(), address.port()));
        // MySQL's one socket for all addresses also accepts IPv4.
        if service == Service::Mysql && address.ip().is_unspecified() {
            further.push(SocketAddr::from(([0; 4], address.port())));
        }
    }
    further.retain(|address| address.port() == relay.port() && *address != relay);
    further.sort();
    further.dedup();
    further
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_address_of_the_relays_port_is_kept() {
        let kept = |service, addresses: &str| {
            let addresses = addresses
                .split(' ')
                .map(|it| Address::Ip(it.parse().unwrap()));
            let relay = SocketAddr::from(([127, 0, 0, 1], 1));
            let kept = further(service, &Vec::from_iter(addresses), relay);
            Vec::from_iter(kept.iter().map(ToString::to_string)).join(" ")
        };
        assert_eq!(
            kept(Service::Redis, "127.0.0.1:1 10.0.0.1:1 10.0.0.1:2"),
            "10.0.0.1:1"
        );
        assert_eq!(kept(Service::Postgres, "[::]:1"), "[::]:1");
        assert_eq!(kept(Service::Mysql, "[::]:1 [::]:2"), "0.0.0.0:1 [::]:1");
    }
}
