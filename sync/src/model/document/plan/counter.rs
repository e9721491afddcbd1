//! Operations on a counter.
//!
//! Each origin writes only the running total of its own additions, so concurrent additions sum. A
//! put adds the difference from the value that its writer saw.

use bytes::Bytes;

use super::super::json::{self, Members};
use super::super::{Amount, Document, Kind, Part, PartWrite};
use super::{Context, PlanError, reset, tally_of, write};

pub(super) fn put(
    body: &Bytes,
    current: &Document,
    context: Context,
) -> Result<Vec<PartWrite>, PlanError> {
    let wanted = json::integer(body).ok_or(PlanError::CounterPut)?;
    let seen = seen(current, context)?;
    add(i128::from(wanted) - seen, current, context)
}

pub(super) fn patch(
    body: &Bytes,
    current: &Document,
    context: Context,
) -> Result<Vec<PartWrite>, PlanError> {
    let members = Members::of(body).ok_or(PlanError::CounterPatch)?;
    if members.iter().any(|(name, _)| name != "add") {
        return Err(PlanError::CounterPatch);
    }
    let step = members
        .get("add")
        .and_then(|text| json::integer(text.as_bytes()))
        .ok_or(PlanError::CounterPatch)?;
    let sum = seen(current, context)? + i128::from(step);
    i64::try_from(sum).map_err(|_| PlanError::CounterOverflow)?;
    add(i128::from(step), current, context)
}

/// The counter's value as it will be read once a tally is its newest part. This includes additions
/// that a later root currently hides.
fn seen(current: &Document, context: Context) -> Result<i128, PlanError> {
    if current.kind() != Kind::Counter
        && let Some(value) = current.value(context.now_ms)
        && json::integer(&value).is_none()
    {
        return Err(PlanError::NotACounter(json::sort_of(&value)));
    }
    Ok(current.count(context.now_ms).unwrap_or(0))
}

fn add(step: i128, current: &Document, context: Context) -> Result<Vec<PartWrite>, PlanError> {
    let origin = context.dot.origin;
    // A fully reset tally restarts from zero, because nodes that have garbage-collected the reset
    // no longer know how much to subtract from the old total.
    let counting = tally_of(current, origin).filter(|tally| !tally.is_reset());
    let count = match counting {
        Some(tally) => Amount {
            seq: tally.since,
            total: tally.total,
        },
        None => Amount {
            seq: context.dot.seq,
            total: 0,
        },
    };
    let total =
        i64::try_from(i128::from(count.total) + step).map_err(|_| PlanError::CounterOverflow)?;
    let count = Amount { total, ..count };
    let mut parts = expired(current, context);
    parts.push(write(Part::Tally(origin), Some(count.encode())));
    Ok(parts)
}

/// The parts that clear an expired counter.
fn expired(current: &Document, context: Context) -> Vec<PartWrite> {
    let Some(horizon) = current.horizon(context.now_ms) else {
        return Vec::new();
    };
    let tallies = current.tallies();
    let mut parts: Vec<PartWrite> = tallies
        .iter()
        .filter(|tally| horizon.hides(&tally.version) && !tally.is_reset())
        .map(reset)
        .collect();
    let root = current.root(context.now_ms).cloned();
    parts.push(write(Part::Root, root));
    parts
}
