//! Translates owners between nodes, whose numeric ids may differ.

use basic_os::account::Names;
use rustix::fs::{Gid, Uid};

use crate::entry::Owner;
use crate::root::Stat;

/// The local users and groups, as of the agent's start.
pub(crate) struct Owners {
    users: Names,
    groups: Names,
    is_root: bool,
    /// The root of an adopted tree is not replicated, so its owner may differ between the hosts by accident.
    names_all: bool,
}

impl Owners {
    pub(crate) fn read(names_all: bool) -> Self {
        Self {
            names_all,
            users: Names::users(),
            groups: Names::groups(),
            is_root: rustix::process::geteuid().is_root(),
        }
    }

    pub(crate) fn of(&self, stat: &Stat, root: &Stat) -> Option<Owner> {
        (self.names_all || (stat.user, stat.group) != (root.user, root.group)).then(|| Owner {
            user: name_of(&self.users, stat.user),
            group: name_of(&self.groups, stat.group),
        })
    }

    /// The ids to give a new path; `None` unless this process may choose them.
    pub(crate) fn ids(&self, owner: Option<&Owner>, root: &Stat) -> Option<(Uid, Gid)> {
        let user = owner.and_then(|owner| id_of(&self.users, Names::users, &owner.user));
        let group = owner.and_then(|owner| id_of(&self.groups, Names::groups, &owner.group));
        self.is_root.then(|| {
            (
                Uid::from_raw(user.unwrap_or(root.user)),
                Gid::from_raw(group.unwrap_or(root.group)),
            )
        })
    }
}

fn name_of(names: &Names, id: u32) -> String {
    names.name(id).map_or_else(|| id.to_string(), str::to_owned)
}

/// `read` finds an account that was created after the agent's start.
fn id_of(names: &Names, read: fn() -> Names, name: &str) -> Option<u32> {
    let id = names.id(name).or_else(|| name.parse().ok());
    let id = id.or_else(|| read().id(name));
    id.filter(|id| *id != u32::MAX)
}
