//! The roster: every member ever seen and not removed.
//!
//! The roster outlives both gossip's memory of dead nodes and the process. It is updated from each
//! round's members and from operator removals. It provides [`RosterEntry`]s to components that
//! track absent nodes, and fallback addresses for when the seeds do not respond, so a fully stopped
//! cluster can form again. It holds [`ENTRIES_MAX`] nodes. When full, it evicts a node never heard
//! from, or else the least recently heard one. `store` reads and writes the file, `writer`
//! schedules writes, and `reconnector` selects nodes to contact. Losing the roster is not an error,
//! because it is relearned.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::SystemTime;

use crate::directive::{Directives, JoinMark};
use crate::identity::Incarnation;
use crate::member::{Member, MemberState, Members};
use crate::name::NodeId;

pub(crate) mod reconnector;
mod store;
pub(crate) mod writer;

pub use store::read;

/// Maximum number of nodes in the roster.
pub const ENTRIES_MAX: usize = 1024;

/// The persisted record of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RosterEntry {
    /// Its id.
    pub id: NodeId,
    /// Its last effective incarnation.
    pub incarnation: Incarnation,
    /// When it last explicitly joined, by its own clock.
    pub joined: JoinMark,
    /// Its last known peer address.
    pub peer: SocketAddr,
    /// When this node first learned of it, by the local clock.
    pub first_seen: SystemTime,
    /// When this node last saw it alive, by the local clock; `None` if it never has.
    pub last_seen: Option<SystemTime>,
    /// Its last known state.
    pub last_state: MemberState,
}

/// The entries by id.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Roster {
    entries: BTreeMap<NodeId, RosterEntry>,
}

impl Roster {
    /// Takes the first [`ENTRIES_MAX`] entries. For duplicate ids, the last entry wins.
    pub(crate) fn from_entries(entries: impl IntoIterator<Item = RosterEntry>) -> Roster {
        let entries = entries.into_iter().take(ENTRIES_MAX);
        Roster {
            entries: entries.map(|entry| (entry.id.clone(), entry)).collect(),
        }
    }

    /// Updates the roster from the current members. Returns whether anything other than a last-seen
    /// time changed.
    pub(crate) fn record(
        &mut self,
        members: &Members,
        directives: &Directives,
        now: SystemTime,
    ) -> bool {
        let before = self.entries.len();
        self.entries.retain(|id, entry| {
            let directive = directives.get(id);
            !directive.is_some_and(|directive| directive.removes(entry.joined))
        });
        let mut changed = self.entries.len() != before;
        let kept = |member: &&Member| member.state != MemberState::Removed;
        for member in members.iter().filter(kept) {
            changed |= self.record_member(member, now);
        }
        changed
    }

    /// All entries, in the order of their ids.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &RosterEntry> {
        self.entries.values()
    }

    fn record_member(&mut self, member: &Member, now: SystemTime) -> bool {
        let Some(entry) = self.entries.get_mut(&member.id) else {
            self.evict();
            let entry = RosterEntry {
                id: member.id.clone(),
                incarnation: member.incarnation,
                joined: member.metadata.joined,
                peer: member.peer,
                first_seen: now,
                last_seen: member.live.then_some(now),
                last_state: member.state,
            };
            self.entries.insert(member.id.clone(), entry);
            return true;
        };
        if member.live {
            entry.last_seen = Some(now);
        }
        let next = RosterEntry {
            incarnation: member.incarnation,
            joined: member.metadata.joined,
            peer: member.peer,
            last_state: persisted_state(entry.last_state, member.state),
            ..entry.clone()
        };
        let changed = next != *entry;
        *entry = next;
        changed
    }

    fn evict(&mut self) {
        if self.entries.len() < ENTRIES_MAX {
            return;
        }
        let oldest = self.entries.values().min_by_key(|entry| entry.last_seen);
        if let Some(id) = oldest.map(|entry| entry.id.clone()) {
            self.entries.remove(&id);
        }
    }
}

/// `Suspect` is too transient to persist.
fn persisted_state(last: MemberState, now: MemberState) -> MemberState {
    match now {
        MemberState::Suspect => last,
        state => state,
    }
}

#[cfg(test)]
mod tests;
