//! Finds the database servers and Redis that run on a mirrored host and are not replicated, whoever uses them.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};

use basic_agent_cluster::advice::with_dismissal;
use basic_agent_config::Config;
use basic_agent_types::finding::Finding;
use basic_os::host::process::Process;
use basic_os::host::sockets::{self, Address};
use basic_os::host::units::full_name;

use crate::inspect::findings;
use crate::inspect::service::{Connection, Server};

/// A warning for each such server that none of the `known` findings is about. `hosts_own` are the services that the host had
/// before it joined.
pub(super) fn unreplicated(
    settings: &Config,
    known: &[Finding],
    hosts_own: BTreeSet<String>,
) -> Vec<Finding> {
    let mut own_units = hosts_own;
    own_units.extend(settings.units().into_iter().map(full_name));
    own_units.extend(Process::current().and_then(|agent| agent.unit()));
    own_units.extend(
        settings
            .stores
            .values()
            .filter_map(|store| store.unit.clone()),
    );
    let subjects = known.iter().filter_map(|finding| finding.subject.as_ref());
    let settled = Vec::from_iter(subjects.chain(&settings.dismiss).map(|entry| {
        entry
            .parse()
            .map_or_else(|_| Address::Unix(entry.into()), Address::Ip)
    }));
    let is_unreplicated = |server: &Server| {
        !server
            .process
            .unit()
            .is_some_and(|unit| own_units.contains(&unit))
            && !server.process.has_other_namespace("pid")
            && !settled.iter().any(|address| server.is_at(address))
    };
    let finding = |server: Server| {
        let connection = Connection {
            service: server.service,
            address: preferred_address(&server.addresses)?,
            is_local: true,
        };
        let finding = findings::connection(settings, &connection)?;
        Some(with_dismissal(finding.evidence("it runs on this host")))
    };
    let servers = Server::all(&sockets::streams()).into_iter();
    servers
        .filter(is_unreplicated)
        .filter_map(finding)
        .collect()
}

/// The address by which an operator would name a server: its IPv4 port if it has one, as a local client reaches that.
fn preferred_address(addresses: &[Address]) -> Option<Address> {
    let rank = |address: &&Address| match address {
        Address::Ip(own) => (own.is_ipv6(), false, own.port()),
        Address::Unix(_) => (true, true, 0),
    };
    Some(match addresses.iter().min_by_key(rank)? {
        Address::Ip(own) if own.ip().is_unspecified() => {
            Address::Ip(SocketAddr::from((Ipv4Addr::LOCALHOST, own.port())))
        }
        other => other.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_named_by_its_port_on_loopback() {
        let ip = |text: &str| Address::Ip(text.parse().unwrap());
        let socket = Address::Unix("/run/mysqld/mysqld.sock".into());
        let all = [
            socket.clone(),
            ip("[::1]:3306"),
            ip("0.0.0.0:33060"),
            ip("0.0.0.0:3306"),
        ];
        assert_eq!(preferred_address(&all), Some(ip("127.0.0.1:3306")));
        assert_eq!(preferred_address(&all[..1]), Some(socket));
    }
}
