//! `[stores.NAME]`: a service with data that the agent cannot replicate, and that therefore stays on one host.

use std::net::SocketAddr;
use std::path::PathBuf;

use crate::address::Listed;

/// One node keeps the store. Every other node forwards its addresses to that node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreSettings {
    /// The id of the node that keeps it.
    pub node: String,
    /// The loopback addresses at which the app reaches it. There is at least one.
    pub addresses: Vec<SocketAddr>,
    /// Its systemd service, which the agent leaves alone.
    pub unit: Option<String>,
    /// Its package, which the other hosts do not get.
    pub package: Option<String>,
    /// Its files and directories, which the mirror neither copies nor overwrites.
    pub paths: Vec<PathBuf>,
}

impl StoreSettings {
    /// Its first address with this port.
    pub fn address_with(&self, port: u16) -> Option<SocketAddr> {
        self.addresses
            .iter()
            .copied()
            .find(|own| own.port() == port)
    }
}

impl Listed for SocketAddr {
    const EXPECTED: &'static str = "an array of addresses such as [\"127.0.0.1:7687\"]";
    const MAX: usize = 16;
}
