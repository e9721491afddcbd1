//! Tracks the node and the keys at each peer address.
//!
//! A request must be encrypted with a key that is installed at its destination. Each frame reveals
//! two keys: the sender's primary key and the one that encrypted the frame. Both are recorded under
//! the sender's advertised address. A peer that missed a rotation therefore receives the old key's
//! frames until it starts using the new key. An address not heard from for [`KEYS_TTL`] may
//! have a different keyring, so the caller tries all installed keys.
//!
//! An address belongs to the node that advertises it, and a node that moves releases its old
//! address. Another node may claim an address once the failure detector considers the owner dead,
//! or immediately if its datagrams come from that address. Other claims are rejected, so a node
//! that advertises another's address, by mistake or maliciously, can neither receive its responses
//! nor influence its keys. Only authenticated frames reach this table, which is bounded by
//! [`MEMBERS_MAX`].

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

use super::inspect::MEMBERS_MAX;
use super::sealed::PeerKeys;
use crate::name::NodeId;

/// How long an address's keys stay valid after a frame. In a 100-node cluster, each node hears from
/// every other about twenty times in this period.
pub(crate) const KEYS_TTL: Duration = Duration::from_secs(60);

/// How a frame arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    /// As a datagram.
    Datagram(SocketAddr),
    /// Over a connection. The address is self-reported by the remote end.
    Connection(SocketAddr),
}

impl Source {
    /// The address to show in logs and diagnostics.
    pub(crate) fn address(self) -> SocketAddr {
        match self {
            Source::Datagram(address) | Source::Connection(address) => address,
        }
    }
}

/// The addresses and their nodes.
#[derive(Debug, Default)]
pub(crate) struct AddressTable {
    holders: HashMap<SocketAddr, Holder>,
}

#[derive(Debug)]
struct Holder {
    node: NodeId,
    keys: PeerKeys,
    heard: Instant,
}

impl AddressTable {
    /// Records that `node` advertises `address` in a frame from `source`. `lives` decides whether
    /// the current holder is alive, given when it was last heard from. Returns false and records
    /// nothing if the address belongs to another node.
    pub(crate) fn claim(
        &mut self,
        address: SocketAddr,
        node: &NodeId,
        source: Source,
        keys: PeerKeys,
        now: Instant,
        lives: impl FnOnce(&NodeId, Instant) -> bool,
    ) -> bool {
        let holder = self.holders.get(&address);
        let other = holder.filter(|holder| holder.node != *node);
        if source != Source::Datagram(address)
            && other.is_some_and(|holder| lives(&holder.node, holder.heard))
        {
            return false;
        }
        if holder.is_none() || other.is_some() {
            self.holders.retain(|_, holder| holder.node != *node);
        }
        if !self.holders.contains_key(&address) && self.holders.len() >= MEMBERS_MAX {
            let oldest = self.holders.iter().min_by_key(|(_, holder)| holder.heard);
            let oldest = oldest.map(|(address, _)| *address);
            oldest.map(|address| self.holders.remove(&address));
        }
        let holder = Holder {
            node: node.clone(),
            keys,
            heard: now,
        };
        self.holders.insert(address, holder);
        true
    }

    /// The keys of the node at this address, if it was heard from recently.
    pub(crate) fn keys(&self, address: SocketAddr, now: Instant) -> Option<PeerKeys> {
        let holder = self.holders.get(&address)?;
        let lately = now.saturating_duration_since(holder.heard) < KEYS_TTL;
        lately.then_some(holder.keys)
    }

    /// Whether any node has advertised this address.
    pub(crate) fn knows(&self, address: SocketAddr) -> bool {
        self.holders.contains_key(&address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::keyring::KeyId;

    fn keys(seed: u8) -> PeerKeys {
        PeerKeys {
            in_use: KeyId([seed; 4]),
            sealed_with: KeyId([seed; 4]),
        }
    }

    fn address(port: u16) -> SocketAddr {
        ([10, 0, 0, 1], port).into()
    }

    /// How long a holder counts as alive in these tests.
    const HOLDER_TTL: Duration = Duration::from_secs(6);

    fn claim(
        table: &mut AddressTable,
        node: &str,
        port: u16,
        from: Source,
        seed: u8,
        now: Instant,
    ) -> bool {
        let node = node.parse().unwrap();
        let lives = |_: &NodeId, heard| now.saturating_duration_since(heard) < HOLDER_TTL;
        table.claim(address(port), &node, from, keys(seed), now, lives)
    }

    #[test]
    fn a_node_that_uses_another_key_is_followed_with_its_next_frame() {
        let mut table = AddressTable::default();
        let now = Instant::now();
        let from = Source::Datagram(address(1));
        for seed in [1, 2] {
            assert!(claim(&mut table, "n1", 1, from, seed, now));
            assert_eq!(table.keys(address(1), now), Some(keys(seed)));
        }
        assert_eq!(table.keys(address(1), now + KEYS_TTL), None);
        assert!(table.knows(address(1)));
    }

    #[test]
    fn the_address_of_a_live_node_cannot_be_taken() {
        let mut table = AddressTable::default();
        let now = Instant::now();
        let own = Source::Datagram(address(1));
        assert!(claim(&mut table, "n1", 1, own, 1, now));
        for elsewhere in [
            Source::Datagram(address(2)),
            // A connecting peer can claim any address in its preamble.
            Source::Connection(address(1)),
        ] {
            assert!(!claim(&mut table, "n2", 1, elsewhere, 2, now));
            assert_eq!(table.keys(address(1), now), Some(keys(1)));
            assert!(claim(&mut table, "n1", 1, elsewhere, 1, now), "its own");
        }
    }

    #[test]
    fn a_new_node_in_the_place_of_another_has_the_address_at_once() {
        let mut table = AddressTable::default();
        let now = Instant::now();
        let own = Source::Datagram(address(1));
        assert!(claim(&mut table, "n1", 1, own, 1, now));
        assert!(claim(&mut table, "n2", 1, own, 2, now));
        assert_eq!(table.keys(address(1), now), Some(keys(2)));
        let behind_nat = Source::Datagram(address(77));
        assert!(!claim(&mut table, "n3", 1, behind_nat, 3, now));
        let connected = Source::Connection(address(1));
        assert!(!claim(&mut table, "n3", 1, connected, 3, now));
        assert!(claim(&mut table, "n3", 1, behind_nat, 3, now + HOLDER_TTL));
        let later = now + HOLDER_TTL * 2;
        assert!(claim(&mut table, "n4", 1, connected, 4, later));
    }

    #[test]
    fn a_node_that_moves_leaves_its_address_to_others_at_once() {
        let mut table = AddressTable::default();
        let now = Instant::now();
        let own = |port| Source::Datagram(address(port));
        assert!(claim(&mut table, "n1", 1, own(1), 1, now));
        assert!(!claim(&mut table, "n2", 1, own(9), 2, now));
        assert!(claim(&mut table, "n1", 3, own(3), 1, now));
        assert_eq!(table.keys(address(1), now), None);
        assert!(claim(&mut table, "n2", 1, own(9), 2, now));
        assert_eq!(table.keys(address(3), now), Some(keys(1)));
    }

    #[test]
    fn the_table_is_bounded_and_evicts_the_least_recently_heard() {
        let mut table = AddressTable::default();
        let start = Instant::now();
        let ports = (1..).take(MEMBERS_MAX + 1);
        for (port, ms) in ports.zip(0..) {
            let now = start + Duration::from_millis(ms);
            let from = Source::Datagram(address(port));
            let node = format!("n{port}");
            assert!(claim(&mut table, &node, port, from, 1, now));
        }
        assert_eq!(table.holders.len(), MEMBERS_MAX);
        assert!(!table.knows(address(1)));
        assert!(table.knows(address(2)));
    }
}
