//! Replaces documents without merging, for snapshot installation and garbage collection.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use super::chunks::{self, row_of};
use super::records::{self, EntryRecord};
use super::state::{self, Digest, Header, Storing};
use super::{Reader, StoreError, Table, Writer, expiries, feed_bounds};
use crate::model::document::Document;
use crate::model::{Dot, Key};

/// Options for replacing a document.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Placing {
    /// Whether to report a removed document in the feed.
    pub tell: bool,
    /// Whether to add new writes to the dot index now. Otherwise they must be indexed later.
    pub index: bool,
}

/// Replaces `before` with `after` in the state, dot index, digest and feed. An empty document
/// stands for an absent key. Every new document is reported in the feed. Returns the record that
/// was reported, if any.
///
/// # Errors
/// [`StoreError`]; the transaction must be aborted.
pub fn replace(
    writer: &mut dyn Writer,
    header: &mut Header,
    key: &Key,
    before: &EntryRecord,
    after: Document,
    placing: Placing,
    storing: Storing,
) -> Result<Option<EntryRecord>, StoreError> {
    let key = records::encode_key(key);
    // Most documents from a snapshot need no index change here.
    if placing.index || !before.document.is_empty() {
        reindex(writer, &key, &before.document, &after, placing)?;
    }
    let mut added = 0;
    if !before.document.is_empty() {
        header.digest.subtract(Digest::of(&key, &before.document));
        expiries::remove(writer, &key, before)?;
        added = state::retire(writer, header, &key, before, storing)?;
    }
    if !after.is_empty() {
        header.digest.add(Digest::of(&key, &after));
        let record = EntryRecord {
            expired: after.is_expired(storing.now_ms),
            document: after,
            position: header.feed.head + 1,
        };
        expiries::set(writer, &key, &record)?;
        state::put_at_head(writer, header, &key, &record, added)?;
        return Ok(Some(record));
    }
    writer.remove(Table::Entries, &key)?;
    let Some(version) = before.document.version().filter(|_| placing.tell) else {
        return Ok(None);
    };
    let position = header.feed.head + 1;
    let gone = EntryRecord {
        document: Document::of_root(version, None),
        position,
        expired: false,
    };
    let past = records::encode_past(&key, &gone);
    writer.insert(Table::Past, &position.to_be_bytes(), &past)?;
    header.feed.head = position;
    header.feed.past_bytes += feed_bounds::length(&past);
    feed_bounds::trim(writer, header, added + past.len())?;
    Ok(Some(gone))
}

/// Removes dropped writes from the dot index, and adds new ones if `placing.index` is set.
fn reindex(
    writer: &mut dyn Writer,
    key: &[u8],
    before: &Document,
    after: &Document,
    placing: Placing,
) -> Result<(), StoreError> {
    let dots = |document: &Document| -> BTreeSet<Dot> {
        let writes = document.writes().iter();
        writes.map(|write| write.version.dot).collect()
    };
    let (old, new) = (dots(before), dots(after));
    for Dot { origin, seq } in old.difference(&new).copied() {
        let row = records::encode_dots_row(origin, row_of(seq));
        writer.change(Table::Dots, &row, &mut |row| chunks::remove(row, seq))?;
    }
    let added = new.difference(&old).copied();
    for Dot { origin, seq } in added.filter(|_| placing.index) {
        let row = records::encode_dots_row(origin, row_of(seq));
        writer.change(Table::Dots, &row, &mut |row| chunks::set(row, seq, key))?;
    }
    Ok(())
}

/// Visits the entries in key order, from `after` (exclusive) to `upto` (inclusive). `take` returns
/// whether to continue.
///
/// # Errors
/// [`StoreError`].
pub fn entries_after(
    reader: &dyn Reader,
    after: Option<&Key>,
    upto: Option<&Key>,
    take: &mut dyn FnMut(Key, EntryRecord) -> ControlFlow<()>,
) -> Result<(), StoreError> {
    let mut outcome = Ok(());
    rows_after(reader, after, upto, &mut |key, record| match record {
        Ok(record) => take(key, record),
        Err(error) => {
            outcome = Err(error);
            ControlFlow::Break(())
        }
    })?;
    outcome
}

/// Like `entries_after`, but passes a corrupt record to `take` as an error instead of failing.
///
/// # Errors
/// [`StoreError`].
pub fn rows_after(
    reader: &dyn Reader,
    after: Option<&Key>,
    upto: Option<&Key>,
    take: &mut dyn FnMut(Key, Result<EntryRecord, StoreError>) -> ControlFlow<()>,
) -> Result<(), StoreError> {
    // Appending a zero byte gives the smallest greater key.
    let next = |key: &Key| {
        let mut next = records::encode_key(key);
        next.push(0);
        next
    };
    let from = after.map(next).unwrap_or_default();
    let to = upto.map(next);
    let mut collection = None;
    state::each(
        reader,
        Table::Entries,
        &from,
        to.as_deref(),
        |key, record| {
            Ok(take(
                records::decode_next_key(key, &mut collection)?,
                records::decode_entry(record),
            ))
        },
    )
}
