//! Plans a key's repair from the copies on all nodes.
//!
//! The plan depends only on the copies, so every initiator gets the same result.
//! Distinct writes merge as usual, and nothing is dropped because other nodes lack it.
//! Conflicting copies of **one** write are resolved in this order:
//! 1. A copy missing from its own node's index has a corrupt identifier, and counts only if there
//!    is no other document.
//! 2. A valid value wins over one that is invalid for its part.
//! 3. The value that most nodes hold wins.
//! 4. The greater hash wins. This is arbitrary but deterministic, and the plan flags it for an
//!    operator to review.
//!
//! One case is left unresolved: a part that at least half of the nodes lack, and that is old enough
//! for its tombstone to have been garbage-collected. It may have been deleted and returned with an
//! old disk, or the other nodes may have lost it. Deleting it could lose data and restoring it
//! could resurrect data, so an operator must rewrite or delete it.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;

use super::content;
use super::message::{Content, Held};
use crate::model::document::{Document, Part, PartWrite, Write};
use crate::model::{Dot, Timestamp, Version};

/// The planned repair of one key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    /// The document that the key should hold.
    pub document: Document,
    /// The nodes that need it, as indexes into the list of copies.
    pub nodes: Vec<usize>,
    /// Why this document was chosen: the least certain of the rules that were needed.
    pub reason: Reason,
}

/// The rule that decided a plan, from most to least certain.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Reason {
    /// All copies merged without conflict.
    Merged,
    /// Corrupt or invalid copies were discarded in favour of valid ones.
    Sound,
    /// Copies of a write conflicted, and the most common one was chosen.
    Majority,
    /// Copies of a write conflicted without a majority, and the one with the greater hash was chosen.
    Hash,
    /// The plan must not be applied, because it could resurrect deleted data.
    Forgotten,
}

/// Plans the repair of a key; `None` if no node has a readable document. Tombstones at or below
/// `floor` may have been garbage-collected.
pub fn plan(key: &[u8], held: &[Held], floor: Timestamp) -> Option<Plan> {
    let mut reason = Reason::Merged;
    if held.iter().any(|held| held.content == Content::Damaged) {
        reason = Reason::Sound;
    }
    let copies = copies(held, &mut reason);
    let mut writes: Vec<Write> = Vec::new();
    for (dot, copies) in copies {
        writes.extend(reconstruct(dot, &copies, &mut reason));
    }
    writes.sort_by_key(|write| write.version);
    let mut document = Document::default();
    for write in &writes {
        document.merge(write);
    }
    if document.is_empty() {
        return None;
    }
    if is_forgotten(&content::lasting(&document), held, floor) {
        reason = Reason::Forgotten;
    }
    let digest = content::of_document(key, &document);
    let differs = |node: &usize| held[*node].digest != digest;
    Some(Plan {
        document,
        nodes: (0..held.len()).filter(differs).collect(),
        reason,
    })
}

/// Whether a document has parts that may have been deleted by a tombstone that was since garbage-collected.
fn is_forgotten(document: &Document, held: &[Held], floor: Timestamp) -> bool {
    let lacks = |held: &&Held, part: &Part| match &held.content {
        Content::Nothing => true,
        Content::Damaged => false,
        Content::Document(document) => document.part(part).is_none(),
    };
    let writes = document.writes().iter();
    let old = writes.filter(|write| write.version.clock <= floor);
    let mut old = old.flat_map(|write| &write.parts);
    old.any(|one| {
        let lacking = held.iter().filter(|held| lacks(held, &one.part)).count();
        one.value.is_some() && 2 * lacking >= held.len()
    })
}

/// The copies of each write.
fn copies<'h>(held: &'h [Held], reason: &mut Reason) -> BTreeMap<Dot, Vec<&'h Write>> {
    let writes = |held: &'h Held| held.document().map_or(&[][..], Document::writes);
    let is_firm = |held: &Held, write: &Write| !held.loose.contains(&write.version.dot);
    let any_firm = held
        .iter()
        .any(|held| writes(held).iter().any(|write| is_firm(held, write)));
    let mut copies: BTreeMap<Dot, Vec<&Write>> = BTreeMap::new();
    for held in held {
        for write in writes(held) {
            if is_firm(held, write) || !any_firm {
                copies.entry(write.version.dot).or_default().push(write);
            } else {
                *reason = Reason::Sound.max(*reason);
            }
        }
    }
    copies
}

/// Reconstructs one write from its copies, each of which may lack superseded parts.
fn reconstruct(dot: Dot, copies: &[&Write], reason: &mut Reason) -> Option<Write> {
    let clocks = copies.iter().map(|write| write.version.clock);
    let in_range = |clock: &Timestamp| *clock <= Timestamp::LAST;
    let bytes = |clock: &Timestamp| clock.0.to_be_bytes().to_vec();
    let clock = elect(clocks, in_range, bytes, reason)?;
    let version = Version { clock, dot };
    let mut parts: BTreeMap<&Part, Vec<Option<&Bytes>>> = BTreeMap::new();
    for PartWrite { part, value } in copies.iter().flat_map(|write| &write.parts) {
        parts.entry(part).or_default().push(value.as_ref());
    }
    let elected = parts.into_iter().filter_map(|(part, values)| {
        let written = |value: &Option<&Bytes>| PartWrite {
            part: part.clone(),
            value: value.cloned(),
        };
        let is_sound = |value: &Option<&Bytes>| written(value).check(&version).is_ok();
        let bytes = |value: &Option<&Bytes>| {
            let mut bytes = vec![u8::from(value.is_some())];
            bytes.extend_from_slice(value.map_or(&[][..], |value| value));
            bytes
        };
        Some(written(&elect(values, is_sound, bytes, reason)?))
    });
    let parts: Vec<PartWrite> = elected.collect();
    (!parts.is_empty()).then_some(Write { version, parts })
}

/// Picks the most frequent valid value, with the greater hash breaking ties, and records the
/// deciding rule in `reason`. `None` if no value is valid.
fn elect<T: Copy + Ord>(
    ballots: impl IntoIterator<Item = T>,
    is_sound: impl Fn(&T) -> bool,
    bytes: impl Fn(&T) -> Vec<u8>,
    reason: &mut Reason,
) -> Option<T> {
    let mut counts: BTreeMap<T, usize> = BTreeMap::new();
    for ballot in ballots {
        *counts.entry(ballot).or_default() += 1;
    }
    let cast = counts.len();
    counts.retain(|ballot, _| is_sound(ballot));
    if counts.len() < cast {
        *reason = Reason::Sound.max(*reason);
    }
    let hash = |ballot: &T| *blake3::hash(&bytes(ballot)).as_bytes();
    let mut ranked: Vec<(usize, [u8; 32], T)> = counts
        .into_iter()
        .map(|(ballot, count)| (count, hash(&ballot), ballot))
        .collect();
    ranked.sort_by_key(|(count, hash, _)| Reverse((*count, *hash)));
    match ranked.as_slice() {
        [(first, ..), (second, ..), ..] if first == second => *reason = Reason::Hash,
        [_, _, ..] => *reason = Reason::Majority.max(*reason),
        _ => {}
    }
    ranked.first().map(|(.., ballot)| *ballot)
}
