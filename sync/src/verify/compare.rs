//! Compares one key across nodes: whether the copies really diverge, and in which parts.

use std::borrow::Cow;
use std::collections::BTreeSet;

use bytes::Bytes;

use super::content;
use super::message::{Content, Held};
use crate::model::document::{Document, Part};
use crate::model::{Version, VersionVector};

/// A key that differs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Difference {
    /// The raw key in `entries`.
    pub key: Bytes,
    /// The parts that differ; never empty.
    pub parts: Vec<PartDifference>,
}

/// A part that differs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartDifference {
    /// The part; `None` if a node cannot decode its row.
    pub part: Option<Part>,
    /// Each node's state of the part, in node order. `None` for a node that conflicts with no
    /// other, for example because writes are still in flight between them.
    pub states: Vec<Option<PartState>>,
}

/// What a node holds for a part.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum PartState {
    /// The node has no such part.
    Absent,
    /// The row is corrupt.
    Damaged,
    /// The version that wrote the part, and its value; `None` for a tombstone.
    Is(Version, Option<Bytes>),
}

/// The parts of a key that differ between nodes, ignoring differences that in-flight writes
/// explain. Each node's elements of `held` and `vectors` must come from the same read snapshot.
pub fn parts(held: &[Held], vectors: &[VersionVector]) -> Vec<PartDifference> {
    let documents: Vec<Option<Cow<'_, Document>>> = held.iter().map(without_collectable).collect();
    let mut parts: BTreeSet<&Part> = BTreeSet::new();
    for document in documents.iter().flatten() {
        let writes = document.writes().iter();
        parts.extend(writes.flat_map(|write| write.parts.iter().map(|part| &part.part)));
    }
    let named = parts.into_iter().map(Some);
    let is_corrupt = |held: &Held| held.content == Content::Damaged;
    let unreadable = held.iter().any(is_corrupt).then_some(None);
    let all = unreadable.into_iter().chain(named);
    let conflicts = conflicts(held, vectors);
    all.filter_map(|part| {
        let states = held.iter().zip(&documents);
        let states = states.map(|(held, document)| state(part, held, document.as_deref()));
        difference(part, states.collect(), &conflicts)
    })
    .collect()
}

/// The document without collectable tombstones, as it is hashed for its digest.
fn without_collectable(held: &Held) -> Option<Cow<'_, Document>> {
    let document = held.document()?;
    Some(match held.loose.is_empty() {
        true => content::lasting(document),
        false => Cow::Borrowed(document),
    })
}

/// Pairs of nodes whose rows differ for a reason other than in-flight writes.
fn conflicts(held: &[Held], vectors: &[VersionVector]) -> Vec<(usize, usize)> {
    let mut pairs = Vec::new();
    for a in 0..held.len() {
        for b in a + 1..held.len() {
            let unreadable =
                held[a].content == Content::Damaged || held[b].content == Content::Damaged;
            let settled =
                || is_covered_by(&held[a], &vectors[b]) && is_covered_by(&held[b], &vectors[a]);
            if held[a].digest != held[b].digest && (unreadable || settled()) {
                pairs.push((a, b));
            }
        }
    }
    pairs
}

/// Whether `vector` contains all of a document's writes. Writes that the document's own node has
/// not indexed or claimed are ignored, because they will never replicate.
fn is_covered_by(held: &Held, vector: &VersionVector) -> bool {
    let writes = held.document().map_or(&[][..], Document::writes).iter();
    let mut dots = writes.map(|write| write.version.dot);
    dots.all(|dot| held.loose.contains(&dot) || vector.contains(dot))
}

fn difference(
    part: Option<&Part>,
    states: Vec<PartState>,
    conflicts: &[(usize, usize)],
) -> Option<PartDifference> {
    // A corrupt row is reported once, not for each part.
    let readable = |node: usize| part.is_none() || states[node] != PartState::Damaged;
    let mut shown = vec![None; states.len()];
    for (a, b) in conflicts {
        if states[*a] != states[*b] && readable(*a) && readable(*b) {
            for node in [*a, *b] {
                shown[node] = Some(states[node].clone());
            }
        }
    }
    let part = part.cloned();
    shown.iter().any(Option::is_some).then_some(PartDifference {
        part,
        states: shown,
    })
}

fn state(part: Option<&Part>, held: &Held, document: Option<&Document>) -> PartState {
    match (&held.content, part.zip(document)) {
        (Content::Damaged, _) => PartState::Damaged,
        (_, None) => PartState::Absent,
        (_, Some((part, document))) => match document.part(part) {
            Some((version, value)) => PartState::Is(*version, value.cloned()),
            None => PartState::Absent,
        },
    }
}

/// The differences that persist across both checks, among nodes whose state did not change.
pub fn lasting(first: &[PartDifference], second: Vec<PartDifference>) -> Vec<PartDifference> {
    let seen_before = |mut now: PartDifference| {
        let before = first.iter().find(|before| before.part == now.part)?;
        for (now, before) in now.states.iter_mut().zip(&before.states) {
            if now != before {
                *now = None;
            }
        }
        let distinct: BTreeSet<&PartState> = now.states.iter().flatten().collect();
        (distinct.len() > 1).then_some(now)
    };
    second.into_iter().filter_map(seen_before).collect()
}
