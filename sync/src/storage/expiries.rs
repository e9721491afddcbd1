//! The expiry index: which documents expire when.
//!
//! The table has one row, ordered by time, for each document whose expiry has not been reported to
//! this node's watchers. It is updated in the same transactions as the documents. An expiring
//! document gets a new feed position and is marked as expired there, so watchers see the expiry
//! once, in order, even after a restart. Its writes, dots and digest do not change, so other nodes
//! are unaffected.
//!
//! `set` and `remove` maintain the index. [`due`] returns the expired documents and [`first`] the
//! next expiry time. Only storage can fail. [`complete`] builds the index when a store in an older
//! format is opened.
//!
//! The index keeps no state in memory. Each scan resumes where the last ended, to avoid skipping
//! over recently removed rows again.

use std::ops::ControlFlow;

use super::records::{self, EntryRecord};
use super::state::{self, Header, Storing};
use super::{Finish, Reader, Storage, StoreError, Table, Writer};
use crate::model::Key;

/// The maximum number of entries scanned per transaction while building the index.
const COMPLETE_ENTRIES_MAX: usize = 4096;

/// A document whose expiry time has passed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Due {
    /// The expiry time, in milliseconds since 1970.
    pub at_ms: u64,
    key: Vec<u8>,
}

impl Due {
    /// The document's key.
    ///
    /// # Errors
    /// [`StoreError::Damaged`].
    pub fn key(&self) -> Result<Key, StoreError> {
        records::decode_key(&self.key)
    }
}

fn row(at_ms: u64, key: &[u8]) -> Vec<u8> {
    [&at_ms.to_be_bytes(), key].concat()
}

fn decode_row(row: &[u8]) -> Result<Due, StoreError> {
    let corrupted = StoreError::Damaged {
        table: Table::Expiries,
        detail: "a row is too short",
    };
    let (at_ms, key) = row.split_first_chunk().ok_or(corrupted)?;
    Ok(Due {
        at_ms: u64::from_be_bytes(*at_ms),
        key: key.to_vec(),
    })
}

/// Indexes a record that is being stored, if it has a pending expiry.
pub(super) fn set(
    writer: &mut dyn Writer,
    key: &[u8],
    record: &EntryRecord,
) -> Result<(), StoreError> {
    match record.expires_at() {
        Some(at_ms) => writer.insert(Table::Expiries, &row(at_ms, key), &[]),
        None => Ok(()),
    }
}

/// Removes a record from the index.
pub(super) fn remove(
    writer: &mut dyn Writer,
    key: &[u8],
    record: &EntryRecord,
) -> Result<(), StoreError> {
    match record.expires_at() {
        Some(at_ms) => writer.remove(Table::Expiries, &row(at_ms, key)),
        None => Ok(()),
    }
}

/// The earliest expiry time at or after `from_ms`, in milliseconds since 1970.
///
/// # Errors
/// [`StoreError`].
pub fn first(reader: &dyn Reader, from_ms: u64) -> Result<Option<u64>, StoreError> {
    let found = due(reader, from_ms, u64::MAX, 1)?;
    Ok(found.first().map(|due| due.at_ms))
}

/// The first `limit` documents, at most, with an expiry time in `from_ms..=now_ms`.
///
/// # Errors
/// [`StoreError`].
pub fn due(
    reader: &dyn Reader,
    from_ms: u64,
    now_ms: u64,
    limit: usize,
) -> Result<Vec<Due>, StoreError> {
    let mut all = Vec::new();
    state::each(
        reader,
        Table::Expiries,
        &from_ms.to_be_bytes(),
        None,
        |row, _| {
            let due = decode_row(row)?;
            if due.at_ms > now_ms || all.len() >= limit {
                return Ok(ControlFlow::Break(()));
            }
            all.push(due);
            Ok(ControlFlow::Continue(()))
        },
    )?;
    Ok(all)
}

/// Expires a due document. Returns the record to report to watchers if its visible value changed. A
/// stale index row, whose document is gone or has another expiry time, is simply removed so that it
/// does not block later rows.
///
/// # Errors
/// [`StoreError`]; the transaction must be aborted.
pub fn expire(
    writer: &mut dyn Writer,
    header: &mut Header,
    due: &Due,
    storing: Storing,
) -> Result<Option<EntryRecord>, StoreError> {
    let record = writer.get(Table::Entries, &due.key)?;
    // A corrupt document is indexed again when it is repaired.
    let record = record.and_then(|record| records::decode_entry(&record).ok());
    let Some(record) = record.filter(|record| record.expires_at() == Some(due.at_ms)) else {
        writer.remove(Table::Expiries, &row(due.at_ms, &due.key))?;
        return Ok(None);
    };
    let head = header.feed.head;
    let record = state::expire(writer, header, &due.key, record, storing)?;
    Ok((header.feed.head > head).then_some(record))
}

/// Builds the index if the store has none, in transactions of bounded size. An interrupted build
/// restarts when the store is next opened. Documents that expired while there was no index are
/// reported once it exists.
///
/// # Errors
/// [`StoreError`].
pub fn complete(storage: &dyn Storage) -> Result<(), StoreError> {
    let done = super::read(storage, |reader| {
        Ok(reader.get(Table::Meta, records::META_EXPIRIES)?.is_some())
    })?;
    let mut from = (!done).then(Vec::new);
    while let Some(begin) = from.take() {
        storage.write(&mut |writer| {
            from = complete_from(writer, &begin)?;
            Ok(Finish::Commit)
        })?;
    }
    Ok(())
}

/// Indexes one batch. Returns the first key of the next, or `None` when the index is complete.
fn complete_from(writer: &mut dyn Writer, begin: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
    let mut looked_at = 0;
    let mut found = Vec::new();
    let mut next = None;
    state::each(writer, Table::Entries, begin, None, |key, record| {
        if looked_at == COMPLETE_ENTRIES_MAX {
            next = Some(key.to_vec());
            return Ok(ControlFlow::Break(()));
        }
        looked_at += 1;
        let at_ms = records::decode_entry(record)?.expires_at();
        found.extend(at_ms.map(|at_ms| row(at_ms, key)));
        Ok(ControlFlow::Continue(()))
    })?;
    for row in found {
        writer.insert(Table::Expiries, &row, &[])?;
    }
    if next.is_none() {
        writer.insert(Table::Meta, records::META_EXPIRIES, &[1])?;
    }
    Ok(next)
}

#[cfg(test)]
mod tests;
