//! The real views of a database server and of Redis, in the simulator of `basic-writer`.
//!
//! - `server`: a model of a database server, and of the tasks that stand between it and the view.
//! - `scenarios`: seeded faults and named ones for that view. `WRITER_SEEDS` sets the number of seeds.
//!
//! `redis::simulation` has both for Redis.

mod scenarios;
mod server;

use std::collections::BTreeMap;

use basic_sql::Member;
use basic_writer::simulation::{Membership, Model, World};

/// The other nodes, as gossip reports them.
pub(crate) fn other_members<M: Model>(world: &World<M>, at: usize) -> BTreeMap<String, Member> {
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
