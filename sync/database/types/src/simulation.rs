//! The members, in the simulator of `basic-writer`.

use std::collections::BTreeMap;

use basic_writer::simulation::{Membership, Model, World};

use crate::Member;

/// The other nodes, as gossip reports them.
pub fn other_members<M: Model>(world: &World<M>, at: usize) -> BTreeMap<String, Member> {
    let mut members = BTreeMap::new();
    for (other, host) in world.hosts.iter().enumerate() {
        if other != at && host.membership != Membership::Removed {
            let member = Member {
                address: ([127, 0, 0, 1], 1).into(),
                live: world.hears(at, other),
                left: host.membership == Membership::Left,
            };
            members.insert(host.name.clone(), member);
        }
    }
    members
}
