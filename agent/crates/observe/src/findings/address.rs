//! The finding about a host that no longer has its advertised address.
//!
//! Such a host hears no other node, so from its own view they have all failed. A host behind NAT never has its
//! advertised address, so the agent notes in its data directory which address it has had.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use basic_agent_cluster::os::addresses::{is_missing, source_for};
use basic_membership::RosterEntry;
use basic_os::{atomic, paths};

use super::{Finding, Kind};

const FILE_NAME: &str = "own-address";

/// Notes the advertised address, if this host has it. It blocks.
pub fn note_own_address(data_dir: &Path, advertised: SocketAddr) -> std::io::Result<()> {
    let address = advertised.ip();
    if address.is_loopback() || is_missing(address) || has_had(data_dir, address) {
        return Ok(());
    }
    atomic::replace(&data_dir.join(FILE_NAME), address.to_string().as_bytes())
}

/// If there is such a finding, the others follow from it, and their advice would be wrong.
pub(crate) fn lost(
    data_dir: &Path,
    advertised: SocketAddr,
    known: &[RosterEntry],
) -> Option<Finding> {
    if !is_missing(advertised.ip()) || !has_had(data_dir, advertised.ip()) {
        return None;
    }
    let mut peers = known
        .iter()
        .map(|it| it.peer)
        .filter(|it| *it != advertised);
    let present = peers.find_map(|peer| source_for(peer.ip()).ok());
    Some(finding(advertised, present))
}

/// `present` is the address from which this host would now reach the other nodes.
fn finding(advertised: SocketAddr, present: Option<IpAddr>) -> Finding {
    let port = advertised.port();
    let (evidence, new) = match present {
        Some(address) => (
            format!("it now reaches the other nodes from {address}"),
            SocketAddr::new(address, port).to_string(),
        ),
        None => (
            "it has no route to another node".to_owned(),
            format!("NEW_ADDRESS:{port}"),
        ),
    };
    let fact = format!(
        "this host no longer has the address {}, at which the other nodes look for it",
        advertised.ip()
    );
    Finding::error(Kind::AddressLost, fact)
        .cause("its address has changed, or its network is down; the other nodes may well be healthy")
        .evidence(evidence)
        .next(format!(
            "if the new address is to stay, run `sudo basic-agent configure --set peer.advertise={new}` on this host"
        ))
}

fn has_had(data_dir: &Path, address: IpAddr) -> bool {
    paths::read_to_string(data_dir.join(FILE_NAME)).is_ok_and(|it| it == address.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_address_that_the_host_has_had_can_be_lost() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = directory.path();
        // No host has this address, which is set aside for documentation (RFC 5737).
        let behind_nat = "192.0.2.1:9400".parse().unwrap();
        let own = "127.0.0.1:9400".parse().unwrap();
        for address in [behind_nat, own] {
            note_own_address(data_dir, address).unwrap();
            assert_eq!(lost(data_dir, address, &[]), None);
        }
        std::fs::write(data_dir.join(FILE_NAME), "192.0.2.1").unwrap();
        assert!(lost(data_dir, behind_nat, &[]).is_some());
        let next = finding(behind_nat, Some([10, 0, 0, 7].into())).next;
        assert!(
            next.contains("configure --set peer.advertise=10.0.0.7:9400`"),
            "{next}"
        );
    }
}
