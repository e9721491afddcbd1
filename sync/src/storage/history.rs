//! Older versions of documents, for collections that enable history.
//!
//! **History is local to each node.** A version is kept when a change supersedes it as this node's
//! current version. A version that arrived after a newer one was never current and is not listed,
//! and a new node has no history. Nodes may therefore list different versions, but never disagree
//! on a version's content. This is correct at no network cost: history is not replicated, and
//! nothing depends on it.
//!
//! The table holds each key's older versions by feed position, and a summary. `keep` stores a
//! version in the transaction that supersedes it, and [`versions`] lists them. Each key is bounded
//! by its collection's count and age limits ([`Keep`]) and by [`BYTES_MAX`]. Excess versions are
//! hidden, and the next change removes up to `REMOVED_MAX` of them, oldest first. If the policy is
//! removed, existing history stays on disk until the document changes under a policy again. Only
//! storage can fail.
//!
//! A key in the table is the length of the document's key u16, that key as in `entries`, and the
//! position u64, big-endian; the value is the time when it was superseded (u64, milliseconds since
//! 1970), then the record as in `entries`. Position 0 holds the summary: count u64, total bytes
//! u64, and a lower bound of the first position u64.

use std::ops::ControlFlow;
use std::time::Duration;

use super::records::{self, Cursor, EntryRecord};
use super::state::{self, FeedItem};
use super::{Reader, StoreError, Table, Writer};
use crate::model::Key;
use crate::model::document::Revision;

/// The maximum total size of one key's older versions.
pub const BYTES_MAX: u64 = 16 * 1024 * 1024;
/// The maximum number of versions that one change removes.
const REMOVED_MAX: usize = 64;

/// A collection's history retention policy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Keep {
    /// The number of older versions to keep per document. 0 disables history.
    pub versions: usize,
    /// How long to keep a version after it is superseded. `None` means no age limit.
    pub age: Option<Duration>,
}

impl Keep {
    fn is_over(&self, superseded_ms: u64, now_ms: u64) -> bool {
        let age_ms = |age: Duration| u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        let until_ms = |age| superseded_ms.saturating_add(age_ms(age));
        self.age.is_some_and(|age| until_ms(age) <= now_ms)
    }
}

/// A version of a document.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Kept {
    /// The feed item that was reported when this version became current.
    pub item: FeedItem,
    /// When it became current by the writer's clock, in milliseconds since 1970. For an expired
    /// document, the time of expiry.
    pub since_ms: u64,
    /// When it was superseded on this node, or `None` for the current version.
    pub superseded_ms: Option<u64>,
}

/// Totals over one key's older versions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Summary {
    count: u64,
    bytes: u64,
    /// A lower bound on the position of the oldest version.
    first: u64,
}

fn row(key: &[u8], position: u64) -> Vec<u8> {
    // A key is at most 64 + 1 + 512 bytes.
    let length = u16::try_from(key.len()).unwrap_or(u16::MAX);
    [&length.to_be_bytes(), key, &position.to_be_bytes()].concat()
}

impl Summary {
    fn of(reader: &dyn Reader, key: &[u8]) -> Result<Self, StoreError> {
        let Some(bytes) = reader.get(Table::History, &row(key, 0))? else {
            return Ok(Self::default());
        };
        let mut cursor = Cursor::new(Table::History, &bytes);
        Ok(Self {
            count: cursor.u64()?,
            bytes: cursor.u64()?,
            first: cursor.u64()?,
        })
    }

    fn save(&self, writer: &mut dyn Writer, key: &[u8]) -> Result<(), StoreError> {
        let Self {
            count,
            bytes,
            first,
        } = *self;
        let value = [count, bytes, first].map(u64::to_be_bytes).concat();
        writer.insert(Table::History, &row(key, 0), &value)
    }
}

/// Stores a version that is superseded at `now_ms`, and removes versions beyond the limits.
pub(super) fn keep(
    writer: &mut dyn Writer,
    key: &[u8],
    superseded: &EntryRecord,
    keep: Keep,
    now_ms: u64,
) -> Result<(), StoreError> {
    if keep.versions == 0 {
        return Ok(());
    }
    let mut summary = Summary::of(writer, key)?;
    let mut value = now_ms.to_be_bytes().to_vec();
    value.extend(records::encode_entry(superseded));
    writer.insert(Table::History, &row(key, superseded.position), &value)?;
    summary.count += 1;
    summary.bytes += value.len() as u64;
    for _ in 0..REMOVED_MAX {
        let many = summary.count > keep.versions as u64 || summary.bytes > BYTES_MAX;
        if !many && keep.age.is_none() {
            break;
        }
        let Some(oldest) = oldest(writer, key, summary.first)? else {
            break;
        };
        summary.first = oldest.position;
        if !many && !keep.is_over(oldest.superseded_ms, now_ms) {
            break;
        }
        writer.remove(Table::History, &row(key, oldest.position))?;
        summary.first = oldest.position + 1;
        summary.count = summary.count.saturating_sub(1);
        summary.bytes = summary.bytes.saturating_sub(oldest.bytes);
    }
    summary.save(writer, key)
}

struct Oldest {
    position: u64,
    superseded_ms: u64,
    bytes: u64,
}

fn oldest(reader: &dyn Reader, key: &[u8], first: u64) -> Result<Option<Oldest>, StoreError> {
    let mut found = None;
    each(reader, key, first, |position, value| {
        found = Some(Oldest {
            position,
            superseded_ms: Cursor::new(Table::History, value).u64()?,
            bytes: value.len() as u64,
        });
        Ok(ControlFlow::Break(()))
    })?;
    Ok(found)
}

/// Visits the older versions of a key with their positions, the oldest first.
fn each(
    reader: &dyn Reader,
    key: &[u8],
    first: u64,
    mut visit: impl FnMut(u64, &[u8]) -> Result<ControlFlow<()>, StoreError>,
) -> Result<(), StoreError> {
    let corrupted = || StoreError::Damaged {
        table: Table::History,
        detail: "a row is too short",
    };
    let (from, to) = (row(key, first.max(1)), row(key, u64::MAX));
    state::each(reader, Table::History, &from, Some(&to), |at, value| {
        let position = at.last_chunk().ok_or_else(corrupted)?;
        visit(u64::from_be_bytes(*position), value)
    })
}

/// The versions of a key, newest first: the current one, then the older ones that the policy
/// retains at `now_ms`. All are loaded at once, which takes up to [`BYTES_MAX`] plus the current
/// version.
///
/// # Errors
/// [`StoreError`].
pub fn versions(
    reader: &dyn Reader,
    key: &Key,
    keep: Keep,
    now_ms: u64,
) -> Result<Vec<Kept>, StoreError> {
    let Some(present) = state::entry(reader, key)? else {
        return Ok(Vec::new());
    };
    let mut all = Vec::new();
    if keep.versions > 0 {
        let bytes = records::encode_key(key);
        let first = Summary::of(reader, &bytes)?.first;
        each(reader, &bytes, first, |_, value| {
            let (superseded, record) = value.split_first_chunk().ok_or(StoreError::Damaged {
                table: Table::History,
                detail: "a version is too short",
            })?;
            let superseded_ms = u64::from_be_bytes(*superseded);
            if !keep.is_over(superseded_ms, now_ms) {
                let record = records::decode_entry(record)?;
                all.extend(Kept::of(key, &record, Some(superseded_ms)));
            }
            Ok(ControlFlow::Continue(()))
        })?;
        all.drain(..all.len().saturating_sub(keep.versions));
    }
    all.extend(Kept::of(key, &present, None));
    all.reverse();
    Ok(all)
}

impl Kept {
    fn of(key: &Key, record: &EntryRecord, superseded_ms: Option<u64>) -> Option<Self> {
        let item = FeedItem::of(key.clone(), record)?;
        let written_ms = item.change.entry.revision.version.clock.millis();
        let since_ms = match (item.expired, item.change.entry.expires_at) {
            (true, Some(at_ms)) => written_ms.max(at_ms),
            _ => written_ms,
        };
        Some(Self {
            item,
            since_ms,
            superseded_ms,
        })
    }

    /// The document's revision at this version.
    pub fn revision(&self) -> Revision {
        self.item.change.entry.revision
    }
}

#[cfg(test)]
mod tests;
