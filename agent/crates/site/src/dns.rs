//! Checks where the DNS records of the site's names lead.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use basic_agent_cluster::os::addresses::source_for;
use basic_agent_cluster::rpc::Rpc;
use basic_agent_types::finding::{Finding, Kind};
use futures_util::future::join_all;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

/// Asks a node which of some addresses are its own.
pub(super) const OWN_ADDRESSES: &str = "public.own-addresses.1";
pub(super) const RECORDS_MAX: usize = 32;
const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
struct Record {
    address: IpAddr,
    /// The live nodes that have the address. A floating address may be configured on all.
    nodes: Vec<String>,
    /// It is no node's own, but accepts connections, as a node behind NAT or a load balancer does.
    responds: bool,
    /// This host has a route to it.
    has_route: bool,
}

/// `port` is one that every node serves. With `has_standbys`, a single address is a risk that the cluster can avoid.
pub(super) async fn check(rpc: &Rpc, name: &str, port: u16, has_standbys: bool) -> Option<Finding> {
    let found = timeout(2 * TIMEOUT, lookup_host((name, port))).await;
    let addresses = match found.map_err(std::io::Error::from).flatten() {
        Ok(found) => BTreeSet::from_iter(found.map(|address| address.ip())),
        Err(error) => {
            return Some(
                nowhere(name, format!("{name} leads to no live node"))
                    .evidence(format!("it cannot be resolved: {error}")),
            );
        }
    };
    // /etc/hosts often has the host's own name, which says nothing about DNS. The other nodes check such a name.
    if addresses.iter().any(IpAddr::is_loopback) {
        return None;
    }
    let addresses = Vec::from_iter(addresses.into_iter().take(RECORDS_MAX));
    let owned = rpc
        .call_all::<Vec<IpAddr>>(OWN_ADDRESSES, &addresses, TIMEOUT)
        .await;
    let record = async |address: IpAddr| {
        let owners = owned.iter().filter(|(_, own)| {
            own.as_ref()
                .is_ok_and(|addresses| addresses.contains(&address))
        });
        let nodes = Vec::from_iter(owners.map(|(node, _)| node.to_string()));
        let responds = nodes.is_empty()
            && matches!(
                timeout(TIMEOUT, TcpStream::connect((address, port))).await,
                Ok(Ok(_))
            );
        Record {
            address,
            nodes,
            responds,
            has_route: has_route(address),
        }
    };
    judge(
        name,
        &join_all(addresses.iter().copied().map(record)).await,
        has_standbys,
    )
}

fn has_route(address: IpAddr) -> bool {
    match (source_for(address), address) {
        // A router may announce a route to a host that has no public address.
        (Ok(IpAddr::V6(own)), IpAddr::V6(theirs)) => {
            !own.is_unicast_link_local() && (!own.is_unique_local() || theirs.is_unique_local())
        }
        (source, _) => source.is_ok(),
    }
}

/// No IO.
fn judge(name: &str, records: &[Record], has_standbys: bool) -> Option<Finding> {
    let (live, mut dead): (Vec<_>, Vec<_>) = records
        .iter()
        .partition(|record| record.responds || !record.nodes.is_empty());
    // A host that lacks one of the two families cannot tell whether its records work.
    let reaches = |is_ipv4: bool| {
        records
            .iter()
            .any(|record| record.has_route && record.address.is_ipv4() == is_ipv4)
    };
    let has_only_ipv6 = reaches(false) && !reaches(true);
    dead.retain(|record| record.has_route || record.address.is_ipv4() && !has_only_ipv6);
    let listed = |records: &[&Record]| {
        Vec::from_iter(records.iter().map(|record| record.address.to_string())).join(", ")
    };
    if !dead.is_empty() {
        let fact = if live.is_empty() {
            format!("{name} leads to no live node")
        } else {
            format!("some visitors of {name} are sent to no live node")
        };
        return Some(
            nowhere(name, fact)
                .evidence(format!("nothing accepts connections at {}", listed(&dead))),
        );
    }
    let nodes = BTreeSet::from_iter(live.iter().flat_map(|record| &record.nodes));
    // One host may have an address of each family, of which only one is behind NAT.
    let count_in = |is_ipv4: bool| {
        let own = live
            .iter()
            .filter(|record| record.address.is_ipv4() == is_ipv4);
        BTreeSet::from_iter(own.clone().flat_map(|record| &record.nodes)).len()
            + own.filter(|record| record.responds).count()
    };
    let count = count_in(true).max(count_in(false));
    (count == 1 && has_standbys).then(|| {
        let place = nodes.first().map_or_else(|| listed(&live), |node| (*node).clone());
        Finding::warning(Kind::NameHasOneNode, format!("{name} leads only to {place}"))
            .subject(format!("dns:{name}"))
            .cause("the site cannot be reached while that host is down, although another node takes over")
            .evidence(format!("its records: {}", listed(&live)))
            .next(format!("add the other nodes' addresses, or use an address that follows the cluster; address.md in the manual has both. If it follows already, or is a load balancer's, run `sudo basic-agent configure --add app.dismiss=dns:{name}`"))
    })
}

/// Its subject differs from that of the other finding, so that dismissing a floating address hides no outage.
fn nowhere(name: &str, fact: String) -> Finding {
    Finding::warning(Kind::NameLeadsNowhere, fact)
        .subject(format!("name:{name}"))
        .cause("visitors who are sent there wait for a timeout, or get an error")
        .next(format!("bring that host back, or correct the DNS records. If the name is not in use, or this host cannot reach its own public address, run `sudo basic-agent configure --add app.dismiss=name:{name}`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each record is an address, and then its nodes, `other` or nothing. The host has no route to 2001:db8::/32.
    fn verdict(records: &[&str]) -> Option<String> {
        let record = |text: &&str| {
            let mut words = text.split(' ');
            let address = words.next().unwrap().parse().unwrap();
            let (others, nodes): (Vec<_>, Vec<_>) =
                words.map(str::to_owned).partition(|word| word == "other");
            Record {
                address,
                nodes,
                responds: !others.is_empty(),
                has_route: !text.starts_with("2001:db8:"),
            }
        };
        judge("a.test", &Vec::from_iter(records.iter().map(record)), true)
            .map(|finding| finding.fact)
    }

    #[test]
    fn a_name_needs_two_live_nodes_and_no_dead_record() {
        assert_eq!(verdict(&["10.0.0.1 n1", "10.0.0.2 n2"]), None);
        assert_eq!(verdict(&["10.0.0.1 other", "10.0.0.2 other"]), None);
        assert_eq!(verdict(&["10.0.0.9 n1 n2"]), None);
        assert_eq!(
            verdict(&["10.0.0.1 n1", "fd00::1 n1"]).unwrap(),
            "a.test leads only to n1"
        );
        assert_eq!(
            verdict(&["10.0.0.1 other", "fd00::1 n1"]).unwrap(),
            "a.test leads only to n1"
        );
        assert_eq!(
            verdict(&["10.0.0.1"]).unwrap(),
            "a.test leads to no live node"
        );
        assert!(
            verdict(&["10.0.0.1", "10.0.0.2 n2", "10.0.0.3 n3"])
                .unwrap()
                .starts_with("some visitors")
        );
    }

    #[test]
    fn a_record_of_a_family_that_this_host_lacks_is_not_dead() {
        assert_eq!(
            verdict(&["10.0.0.1 other", "10.0.0.2 other", "2001:db8::1"]),
            None
        );
        assert!(verdict(&["10.0.0.1 other", "10.0.0.2 other", "fd00::1"]).is_some());
        assert_eq!(
            verdict(&["10.0.0.1", "2001:db8::1"]).unwrap(),
            "a.test leads to no live node"
        );
    }
}
