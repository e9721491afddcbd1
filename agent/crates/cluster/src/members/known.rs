//! The other nodes, including those that gossip has forgotten.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use basic_agent_config::WITNESS_LABEL;
use basic_membership::{Cluster, MemberState};

/// Another node, as gossip or the roster knows it.
pub(crate) struct KnownMember {
    pub(crate) address: SocketAddr,
    pub(crate) state: MemberState,
    pub(crate) live: bool,
    /// `None` once gossip has forgotten it.
    pub(crate) is_witness: Option<bool>,
}

pub(crate) fn known_members(cluster: &Cluster) -> BTreeMap<String, KnownMember> {
    let mut known = BTreeMap::new();
    // The roster also has the members that gossip has forgotten.
    for entry in cluster.roster().iter() {
        let member = KnownMember {
            address: entry.peer,
            state: entry.last_state,
            live: false,
            is_witness: None,
        };
        known.insert(entry.id.to_string(), member);
    }
    for member in cluster.members().iter() {
        let current = KnownMember {
            address: member.peer,
            state: member.state,
            live: member.state.is_running(),
            is_witness: Some(member.metadata.labels.contains_key(WITNESS_LABEL)),
        };
        known.insert(member.id.to_string(), current);
    }
    known.remove(cluster.identity().id.as_str());
    known
}
