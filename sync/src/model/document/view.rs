//! The visible value of a document.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::json::{self, Members};
use super::{Document, Part, PartWrite, Tag};
use crate::model::Version;

/// The type of a document's visible value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// JSON text, possibly with fields applied on top.
    Plain,
    /// A counter.
    Counter,
    /// A set.
    Set,
}

/// Determines which writes a document's expiry hides.
///
/// An expiry acts like a deletion at the expiry time, and hides all older writes. It also hides
/// every write that is not newer than the one that set it. Otherwise a time to live shorter than
/// the writer's clock skew would never take effect.
#[derive(Clone, Copy)]
pub(super) struct Horizon {
    at_ms: u64,
    set_by: Version,
}

impl Horizon {
    pub(super) fn hides(&self, version: &Version) -> bool {
        version.clock.millis() < self.at_ms || *version <= self.set_by
    }
}

impl Document {
    /// The document's type, determined by its newest part that contributes to the value.
    ///
    /// Deletions and resets do not contribute, so data that a deletion had not observed keeps its
    /// type. The result depends only on the state, so all nodes agree.
    pub fn kind(&self) -> Kind {
        let newest = self
            .existence_parts(None)
            .max_by(|(a, a_part), (b, b_part)| (a, &a_part.part).cmp(&(b, &b_part.part)));
        match newest.map(|(_, write)| &write.part) {
            Some(Part::Tally(_)) => Kind::Counter,
            Some(Part::Set | Part::Element(_)) => Kind::Set,
            _ => Kind::Plain,
        }
    }

    /// The JSON text that a reader sees at `now_ms`, or `None` where there is none.
    pub fn value(&self, now_ms: u64) -> Option<Bytes> {
        // Fast path for most documents. A lone root has no expiry.
        if let Some(root) = self.only_root() {
            return root.cloned();
        }
        match self.kind() {
            Kind::Plain => self.plain(now_ms),
            Kind::Counter => Some(self.count(now_ms)?.to_string().into()),
            Kind::Set => self.list(now_ms),
        }
    }

    /// Whether no value is visible at `now_ms`.
    pub fn is_tombstone(&self, now_ms: u64) -> bool {
        if let Some(root) = self.only_root() {
            return root.is_none();
        }
        self.existence_parts(self.horizon(now_ms)).next().is_none()
    }

    /// When the document expires, in milliseconds since 1970.
    pub fn expires_at(&self) -> Option<u64> {
        let (_, moment) = self.part(&Part::Expiry)?;
        Some(u64::from_be_bytes(moment?.as_ref().try_into().ok()?))
    }

    /// Whether it has expired at `now_ms`. Later writes by a node that was unaware of the expiry remain visible.
    pub fn is_expired(&self, now_ms: u64) -> bool {
        self.horizon(now_ms).is_some()
    }

    pub(super) fn horizon(&self, now_ms: u64) -> Option<Horizon> {
        let at_ms = self.expires_at()?;
        let (set_by, _) = self.part(&Part::Expiry)?;
        let set_by = *set_by;
        (at_ms <= now_ms).then_some(Horizon { at_ms, set_by })
    }

    /// The visible parts that make the document exist.
    pub(super) fn existence_parts(
        &self,
        horizon: Option<Horizon>,
    ) -> impl Iterator<Item = (&Version, &PartWrite)> {
        let tallies = self.tallies().into_iter();
        let counting: BTreeSet<_> = tallies
            .filter(|tally| !tally.is_reset())
            .map(|tally| tally.origin)
            .collect();
        self.visible_parts(horizon)
            .filter(move |(_, write)| match &write.part {
                Part::Root | Part::Set | Part::Element(_) => write.value.is_some(),
                Part::Field(_) => true,
                Part::Tally(origin) => counting.contains(origin),
                Part::Reset(_) | Part::Expiry => false,
            })
    }

    fn visible_parts(
        &self,
        horizon: Option<Horizon>,
    ) -> impl Iterator<Item = (&Version, &PartWrite)> {
        self.iter()
            .filter(move |(version, _)| !horizon.is_some_and(|horizon| horizon.hides(version)))
    }

    /// The root's text, if it is visible and not a deletion.
    pub(super) fn root(&self, now_ms: u64) -> Option<&Bytes> {
        let (version, text) = self.part(&Part::Root)?;
        let horizon = self.horizon(now_ms);
        text.filter(|_| !horizon.is_some_and(|horizon| horizon.hides(version)))
    }

    fn plain(&self, now_ms: u64) -> Option<Bytes> {
        let root = self.root(now_ms);
        let mut fields = BTreeMap::new();
        for (_, write) in self.visible_parts(self.horizon(now_ms)) {
            if let Part::Field(name) = &write.part {
                fields.insert(name, &write.value);
            }
        }
        if fields.is_empty() {
            return root.cloned();
        }
        let mut members = root.and_then(|text| Members::of(text)).unwrap_or_default();
        for (name, value) in fields {
            match value.as_deref().map(std::str::from_utf8) {
                Some(Ok(text)) => members.set(name, text),
                _ => members.remove(name),
            }
        }
        Some(members.to_text().into())
    }

    /// The document's value as a counter; `None` if no root or tally is visible.
    pub(super) fn count(&self, now_ms: u64) -> Option<i128> {
        let root = self.root(now_ms);
        let horizon = self.horizon(now_ms);
        let mut tallies = self.tallies();
        tallies.retain(|tally| {
            !tally.is_reset() && !horizon.is_some_and(|horizon| horizon.hides(&tally.version))
        });
        if root.is_none() && tallies.is_empty() {
            return None;
        }
        let base = root.and_then(|text| json::integer(text)).unwrap_or(0);
        let counted: i128 = tallies.iter().map(|tally| tally.remainder()).sum();
        Some(i128::from(base) + counted)
    }

    /// The visible elements, each with the tags of its additions.
    pub(super) fn elements(&self, now_ms: u64) -> BTreeMap<Bytes, Vec<Tag>> {
        let mut elements: BTreeMap<Bytes, Vec<Tag>> = BTreeMap::new();
        for (_, write) in self.visible_parts(self.horizon(now_ms)) {
            if let (Part::Element(tag), Some(text)) = (&write.part, &write.value) {
                elements.entry(text.clone()).or_default().push(*tag);
            }
        }
        elements
    }

    /// Whether a set is visible, even an empty one.
    pub(super) fn has_set(&self, now_ms: u64) -> bool {
        self.visible_parts(self.horizon(now_ms))
            .any(|(_, write)| write.part == Part::Set && write.value.is_some())
    }

    fn list(&self, now_ms: u64) -> Option<Bytes> {
        let elements = self.elements(now_ms);
        if elements.is_empty() && !self.has_set(now_ms) {
            return None;
        }
        let mut text = vec![b'['];
        for (at, element) in elements.keys().enumerate() {
            if at > 0 {
                text.push(b',');
            }
            text.extend_from_slice(element);
        }
        text.push(b']');
        Some(text.into())
    }
}
