//! The document CRDT: writable on any node, with the same merge result on all.
//!
//! A document is a set of [parts](Part). Each part is a register in which the highest-ranked write
//! wins, and a [root](Part::Root) supersedes older parts. So every merge is a product of registers:
//! **commutative, associative and idempotent** by construction, whatever the parts mean. The merge
//! rule that is configured for a collection does not take part in merging at all; it only decides
//! which parts a client's operation writes ([`plan()`]). Nodes may disagree about the configuration
//! for a while and still hold the same documents.
//!
//! The visible value is computed from the parts (`view`) and never stored.

mod collect;
mod json;
mod part;
mod plan;
mod reapply;
mod revision;
mod tally;
#[cfg(test)]
mod tests;
mod view;

use std::collections::BTreeSet;

use bytes::Bytes;
use thiserror::Error;

pub use collect::Collected;
pub use json::normal::{canonical_json, compact_json};
pub use part::{Amount, FIELD_BYTES_MAX, InvalidWrite, Part, PartWrite, Tag, Write};
pub use plan::{Action, Context, ELEMENTS_MAX, Merge, ParseMergeError, PlanError, plan};
pub use reapply::Again;
pub use revision::{ParseRevisionError, Revision};
pub use view::Kind;

use super::{Dot, Frontier, Version};

/// The state of one key: its live writes, each with the parts that have not been superseded.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Document {
    /// Ascending by version. No write is empty, no part occurs twice, and no part is superseded by the root.
    writes: Vec<Write>,
}

/// The result of merging a write.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Merged {
    /// Whether the merge added any part to the document.
    pub taken: bool,
    /// Writes that have no part left in the document.
    pub died: Vec<Dot>,
}

/// A list of writes is not a valid document state.
#[derive(Debug, Error)]
pub enum InvalidDocument {
    /// One of the writes is invalid.
    #[error("one of the writes is not valid")]
    Write(#[source] InvalidWrite),
    /// They are not strictly ascending by version.
    #[error("the writes are out of order")]
    Order,
    /// A part occurs twice, or is superseded by the root.
    #[error("a write holds a superseded part")]
    Beaten,
}

impl Document {
    /// Rebuilds a document from its [`writes`](Self::writes). Values are not validated; use
    /// [`Write::check`] for those from a peer.
    ///
    /// # Errors
    /// [`InvalidDocument`] if [`Self::writes`] cannot have returned this list.
    pub fn from_writes(writes: Vec<Write>) -> Result<Self, InvalidDocument> {
        Self::check_writes(&writes)?;
        Ok(Self { writes })
    }

    /// Like `from_writes`, but merges the writes one by one if they are not a valid document state.
    pub fn merged(writes: Vec<Write>) -> Self {
        match Self::check_writes(&writes) {
            Ok(()) => Self { writes },
            Err(_) => {
                let mut document = Self::default();
                for write in &writes {
                    document.merge(write);
                }
                document
            }
        }
    }

    /// Whether these can be a document's [`writes`](Self::writes).
    pub(crate) fn check_writes(writes: &[Write]) -> Result<(), InvalidDocument> {
        if let [write] = writes {
            // Most documents have one write. Its root cannot supersede its own parts, so only their order matters.
            return write.check_order().map_err(InvalidDocument::Write);
        }
        if !writes.is_sorted_by(|a, b| a.version < b.version) {
            return Err(InvalidDocument::Order);
        }
        let root = writes.iter().filter_map(root_of).max();
        let mut parts = BTreeSet::new();
        for write in writes {
            write.check_order().map_err(InvalidDocument::Write)?;
            for PartWrite { part, .. } in &write.parts {
                if is_ended(part, write.version, root) || !parts.insert(part) {
                    return Err(InvalidDocument::Beaten);
                }
            }
        }
        Ok(())
    }

    /// The live writes, ascending by version, each with only its live parts. Merging all of them
    /// elsewhere transfers the whole state.
    pub fn writes(&self) -> &[Write] {
        &self.writes
    }

    /// Consumes the document and returns its writes.
    pub fn into_writes(self) -> Vec<Write> {
        self.writes
    }

    /// A document that consists of one write of the root.
    pub fn of_root(version: Version, value: Option<Bytes>) -> Self {
        let root = PartWrite {
            part: Part::Root,
            value,
        };
        let parts = vec![root];
        let writes = vec![Write { version, parts }];
        Self { writes }
    }

    /// The root's value, if the root is the document's only part.
    pub fn only_root(&self) -> Option<Option<&Bytes>> {
        match self.writes.as_slice() {
            [write] => match write.parts.as_slice() {
                [part] if part.part == Part::Root => Some(part.value.as_ref()),
                _ => None,
            },
            _ => None,
        }
    }

    /// The live parts of the write with this dot.
    pub fn into_write(self, dot: Dot) -> Option<Write> {
        let mut writes = self.writes.into_iter();
        writes.find(|write| write.version.dot == dot)
    }

    /// The approximate size of the client data in bytes. It is at least the size of the visible
    /// document, not counting commas and counter tallies.
    pub fn value_bytes(&self) -> usize {
        self.iter().map(|(_, write)| write.value_bytes()).sum()
    }

    /// The greatest version among the writes.
    pub fn version(&self) -> Option<Version> {
        self.writes.last().map(|write| write.version)
    }

    /// Adds every write that a read of this document depends on to `seen`, including deletions.
    pub fn note_writes(&self, seen: &mut Frontier) {
        for write in &self.writes {
            seen.note(write.version.dot);
        }
    }

    /// Whether the document has no writes: it was never written, or was garbage-collected.
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// The version and value of a part.
    pub fn part(&self, part: &Part) -> Option<(&Version, Option<&Bytes>)> {
        self.writes.iter().find_map(|write| {
            let at = write.find(part).ok()?;
            Some((&write.version, write.parts[at].value.as_ref()))
        })
    }

    /// An upper estimate of its size in bytes.
    pub fn weight(&self) -> usize {
        self.writes.iter().map(Write::weight).sum()
    }

    /// Merges the parts of `incoming` that are not superseded.
    pub fn merge(&mut self, incoming: &Write) -> Merged {
        if self.is_empty() && !incoming.parts.is_empty() {
            // Fast path for most writes: an empty document has nothing to conflict with.
            self.writes = vec![incoming.clone()];
            return Merged {
                taken: true,
                died: Vec::new(),
            };
        }
        let own_root = self.part(&Part::Root).map(|(version, _)| *version);
        let root = own_root.max(root_of(incoming));
        let mut wins: Vec<bool> = incoming
            .parts
            .iter()
            .map(|write| !is_ended(&write.part, incoming.version, root))
            .collect();
        let mut died = Vec::new();
        self.writes.retain_mut(|write| {
            let version = write.version;
            write
                .parts
                .retain(|own| outlives(own, version, incoming, &mut wins, root));
            if write.parts.is_empty() {
                died.push(version.dot);
            }
            !write.parts.is_empty()
        });
        let taken = wins.contains(&true);
        if taken {
            self.insert(incoming, &wins);
        }
        Merged { taken, died }
    }

    fn insert(&mut self, incoming: &Write, wins: &[bool]) {
        let won = incoming.parts.iter().zip(wins).filter(|(_, wins)| **wins);
        let won = won.map(|(part, _)| part.clone());
        let version = incoming.version;
        match self
            .writes
            .binary_search_by_key(&version, |write| write.version)
        {
            Ok(at) => {
                let parts = &mut self.writes[at].parts;
                parts.extend(won);
                parts.sort_by(|a, b| a.part.cmp(&b.part));
            }
            Err(at) => {
                let parts = won.collect();
                self.writes.insert(at, Write { version, parts });
            }
        }
    }

    fn iter(&self) -> impl Iterator<Item = (&Version, &PartWrite)> {
        self.writes.iter().flat_map(|write| {
            let version = &write.version;
            write.parts.iter().map(move |part| (version, part))
        })
    }
}

fn root_of(write: &Write) -> Option<Version> {
    // The root sorts first.
    let root = write.parts.first()?.part == Part::Root;
    root.then_some(write.version)
}

fn is_ended(part: &Part, version: Version, root: Option<Version>) -> bool {
    part.is_covered_by_root() && root.is_some_and(|root| version < root)
}

/// Whether `own` survives the merge of `incoming`. Clears the entry in `wins` for an incoming part
/// that does not outrank it, including a duplicate.
fn outlives(
    own: &PartWrite,
    version: Version,
    incoming: &Write,
    wins: &mut [bool],
    root: Option<Version>,
) -> bool {
    if is_ended(&own.part, version, root) {
        return false;
    }
    let Ok(at) = incoming.find(&own.part) else {
        return true;
    };
    if own.rank(version) >= incoming.parts[at].rank(incoming.version) {
        wins[at] = false;
    }
    !wins[at]
}
