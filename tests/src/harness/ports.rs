//! Checks whether a port is in use and finds free port ranges.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::unix::process::parent_id;
use std::path::PathBuf;

use crate::harness::layout::{Hosts, Layout, LayoutError};

/// The base ports to search: above commonly used ports, and below 32768, where Linux's ephemeral
/// range begins.
const BASES: std::ops::Range<u16> = 12_000..31_000;
/// The distance between two ranges, enough for nine nodes.
const STEP: u16 = 100;
/// The number of ranges between the starting points of concurrent tests.
const RANGES_PER_TEST: u32 = 6;
/// nextest sets this to a number that is unique among the tests running concurrently.
const SLOT_VARIABLE: &str = "NEXTEST_TEST_GLOBAL_SLOT";

/// A port is already in use.
#[derive(Debug, thiserror::Error)]
#[error("port {} is taken: the {purpose} of node {node} ({setting}) needs it", address.port())]
pub struct PortTaken {
    /// The address that could not be bound.
    pub address: SocketAddr,
    /// The port's purpose, such as "proxy".
    pub purpose: &'static str,
    /// The setting that configures the port.
    pub setting: &'static str,
    /// The number of the node that needs the port.
    pub node: u16,
    /// The error from `bind`.
    #[source]
    pub source: io::Error,
}

/// No free port range was found, or the requested layout is invalid.
#[derive(Debug, thiserror::Error)]
pub enum NoFreePorts {
    /// Every range has a port in use.
    #[error("no free range of ports; the last one tried")]
    AllTaken(#[source] PortTaken),
    /// The requested layout is invalid.
    #[error(transparent)]
    Layout(#[from] LayoutError),
}

/// Checks that every port of a cluster can be bound.
///
/// # Errors
/// For the first port that cannot be bound.
pub fn check(layout: &Layout) -> Result<(), PortTaken> {
    for node in layout.iter() {
        for (address, purpose, setting) in node.ports() {
            let gossip = address == node.peer();
            bind(address, gossip).map_err(|source| PortTaken {
                address,
                purpose,
                setting,
                node: node.number(),
                source,
            })?;
        }
    }
    Ok(())
}

/// A layout in `directory` whose ports are currently free.
///
/// Another process may take a port before the cluster starts. To make that unlikely, concurrent
/// tests start searching at different ranges, and unrelated processes rarely start at the same one.
///
/// # Errors
/// When no range is free, or `nodes` is out of range.
pub fn free_layout(directory: PathBuf, nodes: u16) -> Result<Layout, NoFreePorts> {
    let loopback = IpAddr::V4(Ipv4Addr::LOCALHOST);
    free_layout_on(Hosts::Shared(loopback), directory, nodes)
}

/// Like [`free_layout`], but on any of this machine's addresses.
///
/// # Errors
/// When no range is free, or `nodes` is out of range.
pub fn free_layout_on(hosts: Hosts, directory: PathBuf, nodes: u16) -> Result<Layout, NoFreePorts> {
    let ranges = u32::from((BASES.end - BASES.start) / STEP);
    let first = first_range();
    let mut taken = None;
    for attempt in 0..ranges {
        let range = first.wrapping_add(attempt) % ranges;
        let base_port = BASES.start + STEP * u16::try_from(range).unwrap_or(0);
        let layout = Layout::new(directory.clone(), base_port, nodes)?.on(hosts);
        match check(&layout) {
            Ok(()) => return Ok(layout),
            Err(error) => taken = Some(error),
        }
    }
    match taken {
        Some(taken) => Err(NoFreePorts::AllTaken(taken)),
        None => Err(LayoutError::Nodes(nodes).into()),
    }
}

/// The index of the range at which this process starts searching.
fn first_range() -> u32 {
    let slot = std::env::var(SLOT_VARIABLE).ok();
    match slot.and_then(|slot| slot.parse::<u32>().ok()) {
        // The parent pid is shared by the tests of one run and differs between runs.
        Some(slot) => parent_id()
            .wrapping_mul(7)
            .wrapping_add(slot.wrapping_mul(RANGES_PER_TEST)),
        None => std::process::id().wrapping_mul(7),
    }
}

fn bind(address: SocketAddr, with_datagrams: bool) -> io::Result<()> {
    TcpListener::bind(address)?;
    if with_datagrams {
        UdpSocket::bind(address)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_in_use_is_named_with_its_node_and_setting() {
        let layout = free_layout(PathBuf::new(), 2).unwrap();
        let proxy = layout.node(2).unwrap().proxy();
        let _taken = TcpListener::bind(proxy).unwrap();
        let error = check(&layout).unwrap_err().to_string();
        let expected = format!(
            "port {} is taken: the proxy of node 2 ([proxy] listen) needs it",
            proxy.port()
        );
        assert_eq!(error, expected);
    }

    #[test]
    fn a_datagram_socket_on_the_peer_port_is_noticed() {
        let layout = free_layout(PathBuf::new(), 1).unwrap();
        let _taken = UdpSocket::bind(layout.node(1).unwrap().peer()).unwrap();
        assert_eq!(check(&layout).unwrap_err().purpose, "peer port");
    }
}
