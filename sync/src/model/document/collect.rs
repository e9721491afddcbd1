//! Tombstone garbage collection.
//!
//! A tombstone must be kept while the data it deleted may still arrive. After that it is *causally
//! stable* and only wastes space. A part is dropped only if **no reader can see a difference** and
//! **no causally stable write that it supersedes can still arrive**.
//!
//! Nodes collect at different times and keep accepting writes, so a write must mean the same
//! whether or not the parts were collected. Writers therefore rely on nothing collectable; a
//! counter whose tally was reset starts a new one (`plan/counter.rs`). Parts hidden by an expiry
//! are not dropped here, because a later write may cancel the expiry and reveal them on nodes that
//! kept them. An expired document is first [deleted](Document::burial) by an ordinary write.
//!
//! The parts with the greatest version stay unless the whole document is dropped, so a document's
//! version never decreases. That version's resets may be dropped if another of its parts remains.
//! Resets supersede each other by amount, not version, so a node that still held a greater reset
//! never stored this one.
//!
//! **Removed fields.** A field tombstone hides the root's field of that name, if any, and implies
//! that the document exists, even if empty. It is dropped when the root has no such field and a
//! later field exists, removed or not. That condition is permanent: any future root is newer and
//! supersedes the tombstone, and whatever supersedes or hides the later field does the same to all
//! older parts. The remainder is bounded: tombstones that hide a root field, and the latest one.

use std::collections::BTreeSet;

use super::json::Members;
use super::tally::Tally;
use super::{Document, Part, PartWrite};
use crate::model::{Dot, Timestamp, Version};

/// The result of garbage-collecting a document.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Collected {
    /// Whether anything was removed.
    pub changed: bool,
    /// Writes that have no part left in the document.
    pub died: Vec<Dot>,
}

impl Document {
    /// Garbage-collects the tombstones of writes that are `settled` and have a timestamp at or below `upto`.
    ///
    /// This node must have every write that any node has made or will make with such a timestamp,
    /// and every node must have the `settled` writes.
    ///
    /// If nothing remains, the document [is empty](Self::is_empty).
    pub fn collect(&mut self, upto: Timestamp, settled: &dyn Fn(Dot) -> bool) -> Collected {
        let Some(greatest) = self.version() else {
            return Collected::default();
        };
        let is_settled = |version: &Version| version.clock <= upto && settled(version.dot);
        let all_settled = self.writes.iter().all(|write| is_settled(&write.version));
        // All future writes are later than an expiry at or below `upto`, so it cannot affect them.
        let horizon = self.horizon(upto.millis());
        let expires = self.expires_at().is_some() && horizon.is_none();
        if all_settled && !expires && self.existence_parts(None).next().is_none() {
            let died = self.writes.iter().map(|write| write.version.dot).collect();
            self.writes.clear();
            let changed = true;
            return Collected { changed, died };
        }
        let needless = self.redundant_removals();
        let is_needless = |version: &Version, write: &PartWrite| match &write.part {
            Part::Field(name) => is_settled(version) && needless.contains(name),
            _ => false,
        };
        let hides = |version: &Version| horizon.is_some_and(|horizon| horizon.hides(version));
        // Parts that are removed in this pass cannot become visible again.
        let hides_something = self
            .existence_parts(None)
            .any(|(version, write)| hides(version) && !is_needless(version, write));
        let may_go = |version: &Version| *version != greatest && is_settled(version);
        let is_reset = |write: &PartWrite| matches!(write.part, Part::Reset(_));
        let rests_on_another = self
            .writes
            .iter()
            .filter(|write| write.version == greatest)
            .any(|write| !write.parts.iter().all(is_reset));
        let mut counting = self.tallies();
        counting.retain(|tally| !may_go(&tally.version) || !tally.is_reset());
        let find = |origin| counting.iter().find(|tally| tally.origin == origin);
        let goes = |version: &Version, write: &PartWrite| {
            let beside_another = rests_on_another && is_reset(write) && is_settled(version);
            (may_go(version) || beside_another)
                && match (&write.part, &write.value) {
                    (Part::Tally(origin), _) => find(*origin).is_none(),
                    // A remaining tally needs the reset that records how much was subtracted.
                    (Part::Reset(origin), _) => !find(*origin).is_some_and(Tally::is_less),
                    (Part::Expiry, Some(_)) => !expires && !hides_something,
                    (Part::Field(_), _) | (_, Some(_)) => false,
                    (Part::Root | Part::Set | Part::Element(_) | Part::Expiry, None) => true,
                }
        };
        let mut collected = Collected::default();
        self.writes.retain_mut(|write| {
            let version = write.version;
            let before = write.parts.len();
            write
                .parts
                .retain(|part| !is_needless(&version, part) && !goes(&version, part));
            collected.changed |= write.parts.len() < before;
            if write.parts.is_empty() {
                collected.died.push(version.dot);
            }
            !write.parts.is_empty()
        });
        collected
    }

    /// The fields whose tombstones no reader can observe: the root has no such field, and a later field exists.
    fn redundant_removals(&self) -> BTreeSet<Box<str>> {
        let fields = self.iter().filter_map(|(_, write)| match &write.part {
            Part::Field(name) => Some((name, write.value.is_none())),
            _ => None,
        });
        let mut fields: Vec<_> = fields.collect();
        // Fields are in version order, so this skips the latest.
        fields.pop();
        fields.retain(|(_, removed)| *removed);
        if fields.is_empty() {
            return BTreeSet::new();
        }
        let root = self.part(&Part::Root).and_then(|(_, text)| text);
        let members = root.and_then(|text| Members::of(text)).unwrap_or_default();
        let names = fields.into_iter().map(|(name, _)| name);
        let needless = names.filter(|name| members.get(name).is_none());
        needless.cloned().collect()
    }

    /// Whether [`Self::collect`] or a [burial](Self::burial) up to `upto` may find work. This is a
    /// fast check with false positives.
    pub fn has_settled(&self, upto: Timestamp) -> bool {
        let remembers = |write: &PartWrite| match &write.part {
            Part::Reset(_) | Part::Expiry => true,
            _ => write.value.is_none(),
        };
        self.iter()
            .any(|(version, write)| version.clock <= upto && remembers(write))
    }

    /// The timestamp and parts of a write that deletes an expired document with nothing visible at
    /// `now_ms`; `None` if there is nothing to delete.
    ///
    /// The timestamp is the earliest that is later than every write in the document and not before
    /// the expiry, so the deletion supersedes no later write.
    pub fn burial(&self, now_ms: u64) -> Option<(Timestamp, Vec<PartWrite>)> {
        let expired = self.is_expired(now_ms) && self.is_tombstone(now_ms);
        if !expired || self.existence_parts(None).next().is_none() {
            return None;
        }
        let tallies = self.tallies();
        let tallies = tallies.iter().filter(|tally| !tally.is_reset());
        let resets = tallies.map(|tally| PartWrite {
            part: Part::Reset(tally.origin),
            value: Some(tally.seen().encode()),
        });
        let root = PartWrite {
            part: Part::Root,
            value: None,
        };
        let mut parts: Vec<PartWrite> = resets.chain([root]).collect();
        parts.sort_by(|a, b| a.part.cmp(&b.part));
        let expiry = Timestamp::from_millis(self.expires_at()?);
        Some((expiry.max(self.version()?.clock.successor()), parts))
    }
}
