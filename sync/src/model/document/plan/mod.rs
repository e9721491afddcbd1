//! Translates a client operation into document parts.
//!
//! This is the only place where a collection's merge rule applies. The parts merge without it (see
//! the parent module), so a changed rule, or one that differs between nodes, affects only what
//! later operations write.
//!
//! **Overwriting an expired document.** Expired data must not reappear, and the expiry itself must
//! be cleared. Such a write therefore always includes a root, which supersedes both. Data that is
//! still visible (written later by a node unaware of the expiry) goes into the root or is
//! rewritten. A root does not supersede tallies, so hidden ones are also reset.

mod counter;
mod fields;
mod set;
#[cfg(test)]
mod tests;

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use thiserror::Error;

pub use set::ELEMENTS_MAX;

use super::tally::Tally;
use super::{Document, FIELD_BYTES_MAX, Part, PartWrite, json};
use crate::model::{Dot, Origin};

/// The merge rule of a collection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Merge {
    /// The last write of the whole document wins.
    Lww,
    /// The last write of each top-level field wins.
    Fields,
    /// Concurrent additions are summed.
    Counter,
    /// Elements are added and removed individually. An addition wins over a concurrent removal.
    Set,
}

impl fmt::Display for Merge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Lww => "lww",
            Self::Fields => "fields",
            Self::Counter => "counter",
            Self::Set => "set",
        })
    }
}

/// The text is not the name of a merge rule.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("no such merge rule; use \"lww\", \"fields\", \"counter\" or \"set\"")]
pub struct ParseMergeError;

impl FromStr for Merge {
    type Err = ParseMergeError;

    fn from_str(text: &str) -> Result<Self, ParseMergeError> {
        [Self::Lww, Self::Fields, Self::Counter, Self::Set]
            .into_iter()
            .find(|merge| merge.to_string() == text)
            .ok_or(ParseMergeError)
    }
}

/// A client's operation on a document. Bodies are JSON text.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Replace the document.
    Put(Bytes),
    /// Apply a patch to the document.
    Patch(Bytes),
    /// Delete the document.
    Delete,
}

/// The inputs of a plan besides the action and the current document.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Context {
    /// The writer's hybrid logical clock in milliseconds, which may be ahead of its wall clock. A
    /// document that has expired by then is overwritten, not modified.
    pub now_ms: u64,
    /// The new write's timestamp in milliseconds. It is later than `now_ms` if the document's timestamp is far ahead.
    pub dated_ms: u64,
    /// The new write's dot.
    pub dot: Dot,
    /// When the document expires, in milliseconds since 1970. If `None`, a put clears the expiry and a patch keeps it.
    pub expires_at: Option<u64>,
}

/// A client's operation is invalid. Nothing was changed; the client is at fault.
#[derive(Debug, Error)]
pub enum PlanError {
    /// The body is not valid JSON.
    #[error("the body is not valid JSON; send one JSON value")]
    NotJson(#[source] serde_json::Error),
    /// The body nests too deep.
    #[error(
        "lists and objects nest too deep; at most {} levels are allowed: move deeper values to a separate document",
        json::DEPTH_MAX
    )]
    TooDeep,
    /// A field's name is too long for a separate part.
    #[error(
        "a field has a name of {0} bytes; at most {FIELD_BYTES_MAX} are allowed where fields are merged one by one"
    )]
    FieldName(usize),
    /// A put to a counter is not an integer.
    #[error("a counter holds an integer from -2^63 to 2^63-1; send one, as in 42")]
    CounterPut,
    /// A counter patch is malformed.
    #[error("to add to a counter send {{\"add\": 5}}, with an integer; a negative one subtracts")]
    CounterPatch,
    /// The counter would overflow.
    #[error(
        "the counter would overflow the range -2^63 to 2^63-1; send a smaller step, or delete the counter to reset it"
    )]
    CounterOverflow,
    /// The key's current value is not an integer.
    #[error("the key holds {0}, which is not a 64-bit integer; delete it first")]
    NotACounter(&'static str),
    /// A put to a set is not a list.
    #[error("a set is written as a list; send one, as in [\"a\", \"b\"]")]
    SetPut,
    /// A set patch is malformed.
    #[error(
        "to change a set send {{\"add\": [\"a\"], \"remove\": [\"b\"]}}; either field may be omitted"
    )]
    SetPatch,
    /// A patch both adds and removes an element.
    #[error("{0} is listed in both add and remove; list it once")]
    SetBoth(String),
    /// Too many elements at once.
    #[error("{0} elements at once; send at most {ELEMENTS_MAX} and change the rest by patches")]
    SetTooMany(usize),
    /// The document that is to become a set has too many elements.
    #[error(
        "the key holds {0} elements that must be rewritten, and the limit is 65536; delete it first"
    )]
    SetTooLarge(usize),
    /// The key's current value cannot be converted to a set.
    #[error("the key holds {0}, which is not a list; delete it first")]
    NotASet(&'static str),
}

/// The parts that a client's operation writes over `current`: sorted, unique and never empty.
///
/// The result may be large, because a put can remove every existing part. The caller checks its
/// size before making it a [`Write`](super::Write).
///
/// # Errors
/// [`PlanError`] tells the client what to send instead.
pub fn plan(
    merge: Merge,
    action: &Action,
    current: &Document,
    context: Context,
) -> Result<Vec<PartWrite>, PlanError> {
    if let Action::Put(body) | Action::Patch(body) = action {
        json::check(body, json::DEPTH_MAX).map_err(|error| match json::is_too_deep(&error) {
            true => PlanError::TooDeep,
            false => PlanError::NotJson(error),
        })?;
    }
    let mut parts = match (merge, action) {
        (Merge::Lww | Merge::Fields | Merge::Counter, Action::Delete) => whole(None, current),
        (Merge::Set, Action::Delete) => set::delete(current, context),
        (Merge::Lww, Action::Put(body)) => whole(Some(body.clone()), current),
        (Merge::Lww, Action::Patch(body)) => {
            whole(Some(patched(current, body, context.now_ms)), current)
        }
        (Merge::Fields, Action::Put(body)) => fields::put(body, current, context)?,
        (Merge::Fields, Action::Patch(body)) => fields::patch(body, current, context)?,
        (Merge::Counter, Action::Put(body)) => counter::put(body, current, context)?,
        (Merge::Counter, Action::Patch(body)) => counter::patch(body, current, context)?,
        (Merge::Set, Action::Put(body)) => set::put(body, current, context)?,
        (Merge::Set, Action::Patch(body)) => set::patch(body, current, context)?,
    };
    parts.extend(expiry(action, &parts, current, context));
    parts.sort_by(|a, b| a.part.cmp(&b.part));
    Ok(parts)
}

/// The parts that replace the whole document: a root, and a reset for each tally, which a root does not supersede.
fn whole(text: Option<Bytes>, current: &Document) -> Vec<PartWrite> {
    let counted = current.tallies();
    let counted = counted.iter().filter(|tally| !tally.is_reset());
    let mut parts: Vec<PartWrite> = counted.map(reset).collect();
    parts.push(write(Part::Root, text));
    parts
}

/// Applies a merge patch to the visible value.
fn patched(current: &Document, patch: &[u8], now_ms: u64) -> Bytes {
    let seen = current.value(now_ms);
    json::merge_patch(seen.as_deref().map(text), text(patch)).into()
}

/// The expiry part that must be written along with `parts`, if any.
fn expiry(
    action: &Action,
    parts: &[PartWrite],
    current: &Document,
    context: Context,
) -> Option<PartWrite> {
    let moment = |ms: u64| Some(Bytes::copy_from_slice(&ms.to_be_bytes()));
    let alive = current
        .expires_at()
        .filter(|_| !current.is_expired(context.now_ms));
    let ends_it = parts.iter().any(|write| write.part == Part::Root);
    // A write with a timestamp after the expiry would outlive it, unless it sets the expiry again.
    let outlives = alive.is_some_and(|ms| context.dated_ms >= ms);
    let value = match (action, context.expires_at, alive) {
        (Action::Put(_) | Action::Patch(_), Some(ms), _) => moment(ms),
        (Action::Patch(_), None, Some(ms)) if ends_it || outlives => moment(ms),
        (Action::Put(_) | Action::Delete, _, Some(_)) if !ends_it => None,
        _ => return None,
    };
    Some(write(Part::Expiry, value))
}

fn write(part: Part, value: Option<Bytes>) -> PartWrite {
    PartWrite { part, value }
}

fn reset(tally: &Tally) -> PartWrite {
    write(Part::Reset(tally.origin), Some(tally.seen().encode()))
}

fn tally_of(current: &Document, origin: Origin) -> Option<Tally> {
    let mut tallies = current.tallies().into_iter();
    tallies.find(|tally| tally.origin == origin)
}

/// Converts a validated value to text. Invalid UTF-8 yields an empty string, which is not valid JSON.
pub(super) fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap_or_default()
}
