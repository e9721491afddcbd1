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
use crate::firewall::Firewall;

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

    /// Whether another node is the writer, and has an allow list without the client.
    pub fn is_unlisted(&self, client: IpAddr, port: u16, is_writer: impl Fn(&str) -> bool) -> bool {
        self.peers.read().iter().any(|(node, report)| {
            let unlisted = report.unlisted.get(&port);
            unlisted.is_some_and(|clients| clients.contains(mapped(client)))
                && is_writer(node)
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
