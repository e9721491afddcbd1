//! Translates owners between nodes, whose numeric ids may differ.

use std::fs;

use rustix::fs::{Gid, Uid};

use crate::entry::Owner;
use crate::root::Stat;

/// The local users and groups, as of the agent's start.
pub(crate) struct Owners {
    users: Names,
    groups: Names,
    is_root: bool,
}

struct Names(Vec<(String, u32)>);

impl Owners {
    pub(crate) fn read() -> Self {
        Self {
            users: Names::read("/etc/passwd"),
            groups: Names::read("/etc/group"),
            is_root: rustix::process::geteuid().is_root(),
        }
    }

    pub(crate) fn of(&self, stat: &Stat, root: &Stat) -> Option<Owner> {
        ((stat.user, stat.group) != (root.user, root.group)).then(|| Owner {
            user: self.users.name(stat.user),
            group: self.groups.name(stat.group),
        })
    }

    /// The ids to give a new path; `None` unless this process may choose them.
    pub(crate) fn ids(&self, owner: Option<&Owner>, root: &Stat) -> Option<(Uid, Gid)> {
        let user = owner.and_then(|owner| self.users.id(&owner.user));
        let group = owner.and_then(|owner| self.groups.id(&owner.group));
        self.is_root.then(|| {
            (
                Uid::from_raw(user.unwrap_or(root.user)),
                Gid::from_raw(group.unwrap_or(root.group)),
            )
        })
    }
}

impl Names {
    fn read(path: &str) -> Self {
        let text = fs::read_to_string(path).unwrap_or_default();
        let names = text.lines().filter_map(|line| {
            let mut fields = line.split(':');
            Some((fields.next()?.to_owned(), fields.nth(1)?.parse().ok()?))
        });
        Self(names.collect())
    }

    fn name(&self, id: u32) -> String {
        let found = self.0.iter().find(|known| known.1 == id);
        found.map_or_else(|| id.to_string(), |known| known.0.clone())
    }

    fn id(&self, name: &str) -> Option<u32> {
        let found = self.0.iter().find(|known| known.0 == name);
        let id = found.map(|known| known.1).or_else(|| name.parse().ok());
        id.filter(|id| *id != u32::MAX)
    }
}
