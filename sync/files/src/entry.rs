//! The replicated state of one path, and the rule that orders its versions.
//!
//! An entry is a last-writer-wins register. A version is always dated after the one that it replaces, so a wrong
//! clock can only decide between concurrent versions. The ancestors serve to detect those, and never affect the order.

use std::time::SystemTime;

use bincode::{Decode, Encode};

/// Forgetting an ancestor can only report a conflict where there was none.
const ANCESTORS_MAX: usize = 8;

/// A path relative to its directory, with `/` between components. The directory itself is empty.
pub(crate) type Key = Vec<u8>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Stamp {
    /// Nanoseconds since 1970.
    pub(crate) time: u64,
    /// Random, and new for every start of a node.
    pub(crate) actor: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Content {
    #[default]
    Deleted,
    Directory,
    Link(Vec<u8>),
    File {
        size: u64,
        hash: [u8; 32],
    },
}

/// A user and a group, each by name, or by number if it has no name.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Owner {
    pub(crate) user: String,
    pub(crate) group: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Entry {
    pub(crate) stamp: Stamp,
    /// The latest earlier version of each other actor, newest first.
    pub(crate) ancestors: Vec<Stamp>,
    pub(crate) content: Content,
    /// The permissions, and above them an ACL's mask: see [`basic_os::acl`].
    pub(crate) mode: u32,
    /// Nanoseconds since 1970.
    pub(crate) modified: i64,
    /// `None` stands for the owner of the replicated directory.
    pub(crate) owner: Option<Owner>,
}

impl Content {
    /// The file whose bytes `hasher` has taken.
    pub(crate) fn of(hasher: &blake3::Hasher) -> Self {
        Self::File {
            size: hasher.count(),
            hash: hasher.finalize().into(),
        }
    }

    /// Whether this is a file or a symbolic link.
    pub(crate) fn has_data(&self) -> bool {
        matches!(self, Self::File { .. } | Self::Link(_))
    }

    pub(crate) fn size(&self) -> u64 {
        match self {
            Self::File { size, .. } => *size,
            _ => 0,
        }
    }
}

impl Entry {
    /// Makes this the version after `previous`, dated `stamp` or later.
    pub(crate) fn succeeding(mut self, previous: Option<&Self>, stamp: Stamp) -> Self {
        (self.stamp, self.ancestors) = (stamp, Vec::new());
        if let Some(previous) = previous {
            self.stamp.time = stamp.time.max(previous.stamp.time.saturating_add(1));
            let others = previous.history().filter(|old| old.actor != stamp.actor);
            self.ancestors = others.take(ANCESTORS_MAX).collect();
        }
        self
    }

    /// The size breaks a tie, so that a copy that a power cut has truncated loses.
    pub(crate) fn wins_over(&self, other: &Self) -> bool {
        let rank = |entry: &Self| (entry.stamp.time, entry.content.size(), entry.stamp.actor);
        rank(self) > rank(other)
    }

    pub(crate) fn descends_from(&self, other: &Self) -> bool {
        self.history()
            .any(|own| own.actor == other.stamp.actor && own.time >= other.stamp.time)
    }

    fn history(&self) -> impl Iterator<Item = Stamp> {
        std::iter::once(self.stamp).chain(self.ancestors.iter().copied())
    }
}

/// The wall clock, in nanoseconds since 1970.
pub(crate) fn now() -> u64 {
    let since = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    since.as_nanos().try_into().unwrap_or(u64::MAX)
}

/// The time of a version that loses to all that exist already: early in 1970, and the earlier the later it is made.
pub(crate) fn merge_time() -> u64 {
    (u64::MAX - now()) / 1_000_000
}

pub(crate) fn join(parent: &[u8], name: &[u8]) -> Key {
    match parent {
        [] => name.to_vec(),
        _ => [parent, b"/", name].concat(),
    }
}

/// The directories above `key`, outermost first, without the root.
pub(crate) fn parents(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    (0..key.len())
        .filter(|at| key[*at] == b'/')
        .map(|at| &key[..at])
}

/// The path as one line of text, with escapes for control characters and invalid UTF-8.
pub(crate) fn display(key: &[u8]) -> String {
    let mut text = String::new();
    for chunk in key.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character.is_control() {
                true => text.extend(character.escape_default()),
                false => text.push(character),
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}
