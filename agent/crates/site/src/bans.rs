//! The clients that a firewall keeps from the site by their addresses.
//!
//! Only one host may have such a rule, as when fail2ban reads the writer's log. Its kernel sees a client of another node on
//! `lo` or not at all, so the other agents refuse those clients themselves.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use basic_agent_cluster::os::addresses;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};

use crate::address_set::{Bans, mapped};
use crate::firewall::{Firewall, family_of, is_private};

/// The bans that this host's kernel does not apply to a visitor.
#[derive(Debug, Default)]
pub struct KnownBans {
    /// Those of the other running nodes.
    pub(super) peers: RwLock<BTreeMap<String, Report>>,
    pub(super) own: RwLock<OwnRules>,
}

/// The agent's connection to a container is not forwarded by the kernel, and so passes by chains such as `DOCKER-USER`.
#[derive(Debug, Default)]
pub(super) struct OwnRules {
    pub(super) firewall: Arc<Firewall>,
    /// The ports whose `firewall:NUMBER` is not dismissed.
    pub(super) ports: Vec<u16>,
}

/// The bans of one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Report {
    /// A hash, so that they are sent only when they have changed.
    pub(super) version: String,
    pub(super) bans: Bans,
    /// The clients that an allow list leaves out. Only the writer's counts, because its host is the one that the team looks after.
    #[serde(default)]
    unlisted: Bans,
}

impl KnownBans {
    /// A rule against forged addresses may name this host's own, but the app must still reach its site.
    pub fn excludes(&self, client: IpAddr, port: u16) -> bool {
        let reports = self.peers.read();
        let mut banned = reports.values().filter_map(|report| report.bans.get(&port));
        banned.any(|clients| clients.contains(mapped(client)))
            && !addresses::is_own(client.to_canonical())
    }

    /// Whether this host's rules for containers certainly drop a client of the port `published`, which leads to `target`.
    pub(super) fn keeps_from_container(&self, client: IpAddr, published: u16, target: u16) -> bool {
        let own = self.own.read();
        own.ports.contains(&published)
            && (own.firewall).keeps_from_container(mapped(client), published, target)
            && !addresses::is_own(client.to_canonical())
    }

    /// Whether this host's firewall keeps everybody from these ports, although the operator has not dismissed that.
    pub(super) fn closes_all(&self, ports: &[u16]) -> bool {
        let own = self.own.read();
        let is_closed = |port: &u16| own.ports.contains(port) && own.firewall.closes(*port);
        !ports.is_empty() && ports.iter().all(is_closed)
    }

    /// Whether another node is the writer, and has an allow list without the client. A host's own list decides about private
    /// clients, because it may have another load balancer.
    pub fn is_unlisted(&self, client: IpAddr, port: u16, is_writer: impl Fn(&str) -> bool) -> bool {
        let has_own_say = || {
            let own = self.own.read();
            is_private(mapped(client))
                && (!own.ports.contains(&port)
                    || own.firewall.limits(port, family_of(mapped(client))))
        };
        self.peers.read().iter().any(|(node, report)| {
            let unlisted = report.unlisted.get(&port);
            unlisted.is_some_and(|clients| clients.contains(mapped(client)))
                && is_writer(node)
                && !has_own_say()
                && !addresses::is_own(client.to_canonical())
        })
    }
}

impl Report {
    pub(super) fn of(bans: Bans, unlisted: Bans) -> Self {
        let json =
            serde_json::to_vec(&[&bans, &unlisted]).expect("ports and addresses are valid JSON");
        let version = blake3::hash(&json).to_string();
        Self {
            version,
            bans,
            unlisted,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_writers_allow_list_holds_for_private_clients_unless_this_host_has_its_own() {
        let listed = || Firewall::with("DROP", "-A INPUT -s 198.51.100.8/32 -j ACCEPT");
        let known = KnownBans::default();
        let report = Report::of(Bans::new(), listed().unlisted([443]));
        known.peers.write().insert("writer".into(), report);
        for (firewall, ports, expected) in [
            (Firewall::default(), vec![443], [true, true, false]),
            (Firewall::default(), vec![], [true, false, false]),
            (listed(), vec![443], [true, false, false]),
        ] {
            let firewall = Arc::new(firewall);
            *known.own.write() = OwnRules { firewall, ports };
            let refused = ["203.0.113.1", "100.64.0.5", "127.0.0.1"]
                .map(|client| known.is_unlisted(client.parse().unwrap(), 443, |_| true));
            assert_eq!(refused, expected);
        }
    }
}
