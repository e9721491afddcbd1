//! Keeps the state, dot index, feed, vector and digest consistent, by changing them only here and
//! in one transaction.
//!
//! **Feed.** Every applied change gets the next local position, and so does a document's expiry
//! (`expiries.rs`). Watchers and sinks read from a position on and see each change once, in order.
//! The last positions are kept (`feed_bounds.rs`); a reader that is further behind is notified, and
//! so is one that had read changes that the store has since lost (`feed_epochs.rs`).
//!
//! **Digest.** The sum mod 2^256 of `blake3(key, version)` over all entries, including tombstones.
//! For an entry with several parts, all parts and their versions are hashed. The sum is independent
//! of the order in which changes arrived, so two replicas with the same digest hold the same
//! entries.

use std::ops::ControlFlow;

use super::chunks::{self, Chunk, row_of};
use super::expiries;
use super::feed_bounds::{self, FeedBounds};
use super::history::{self, Keep};
use super::records::{self, EntryRecord};
use super::{Reader, StoreError, Table, Writer};
use crate::model::document::{Document, Merged, Write};
use crate::model::{
    Change, Collection, Delta, Dot, Entry, Frontier, Key, Origin, Seq, SeqRange, SeqSet, Timestamp,
    VersionVector,
};

/// A page of documents or changes ends once it reaches this size, regardless of the requested count.
pub const PAGE_BYTES: usize = 1024 * 1024;

/// Ends of the feed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FeedEnds {
    /// The position of the latest change; 0 when there was none.
    pub head: u64,
    /// The low watermark: the last trimmed position, or 0 if none was trimmed.
    pub floor: u64,
    /// The total size of the superseded documents retained, in bytes.
    pub past_bytes: u64,
}

/// Order-independent fingerprint of a store's entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Digest([u64; 4]);

impl Digest {
    /// The digest's bytes, least significant first.
    pub fn to_bytes(self) -> [u8; 32] {
        let mut bytes = [0; 32];
        for (chunk, limb) in bytes.as_chunks_mut().0.iter_mut().zip(self.0) {
            *chunk = limb.to_le_bytes();
        }
        bytes
    }

    pub(crate) fn from_bytes(bytes: &[u8; 32]) -> Self {
        let mut limbs = [0; 4];
        for (limb, chunk) in limbs.iter_mut().zip(bytes.as_chunks::<8>().0) {
            *limb = u64::from_le_bytes(*chunk);
        }
        Self(limbs)
    }

    pub(crate) fn add(&mut self, other: Digest) {
        let mut carry = false;
        for (limb, addend) in self.0.iter_mut().zip(other.0) {
            (*limb, carry) = carrying_add(*limb, addend, carry);
        }
    }

    pub(crate) fn subtract(&mut self, other: Digest) {
        // a - b = a + !b + 1, mod 2^256.
        let mut carry = true;
        for (limb, subtrahend) in self.0.iter_mut().zip(other.0) {
            (*limb, carry) = carrying_add(*limb, !subtrahend, carry);
        }
    }

    pub(crate) fn of(key: &[u8], document: &Document) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&(key.len() as u64).to_be_bytes());
        hasher.update(key);
        document.hash_into(&mut hasher);
        Self::from_bytes(hasher.finalize().as_bytes())
    }
}

fn carrying_add(a: u64, b: u64, carry: bool) -> (u64, bool) {
    let (sum, first) = a.overflowing_add(b);
    let (sum, second) = sum.overflowing_add(u64::from(carry));
    (sum, first | second)
}

/// Store metadata, loaded when the store is opened.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Header {
    /// The origin of this store's writes.
    pub origin: Origin,
    /// The latest timestamp that it issued or adopted.
    pub clock: Timestamp,
    /// Its feed.
    pub feed: FeedEnds,
    /// The feed's retention limits. They are not persisted.
    pub bounds: FeedBounds,
    /// Its digest.
    pub digest: Digest,
}

/// Reads the header, or `None` if the store is uninitialized.
///
/// # Errors
/// [`StoreError`].
pub fn header(reader: &dyn Reader) -> Result<Option<Header>, StoreError> {
    let Some(origin) = reader.get(Table::Meta, records::META_ORIGIN)? else {
        return Ok(None);
    };
    let origin = records::decode_origin(Table::Meta, &origin)?;
    let clock = Timestamp(u64::from_be_bytes(
        meta(reader, records::META_CLOCK)?.unwrap_or_default(),
    ));
    let digest = Digest::from_bytes(&meta(reader, records::META_DIGEST)?.unwrap_or_default());
    Ok(Some(Header {
        origin,
        clock,
        feed: feed_ends(reader)?,
        bounds: FeedBounds::default(),
        digest,
    }))
}

/// Writes the header, which changes with every transaction.
///
/// # Errors
/// [`StoreError`].
pub fn set_header(writer: &mut dyn Writer, header: &Header) -> Result<(), StoreError> {
    let mut set = |key, value: &[u8]| writer.insert(Table::Meta, key, value);
    set(records::META_ORIGIN, &records::encode_origin(header.origin))?;
    set(records::META_CLOCK, &header.clock.0.to_be_bytes())?;
    set(records::META_DIGEST, &header.digest.to_bytes())?;
    set(records::META_PAST, &header.feed.past_bytes.to_be_bytes())?;
    let mut feed = header.feed.head.to_be_bytes().to_vec();
    feed.extend(header.feed.floor.to_be_bytes());
    set(records::META_FEED, &feed)
}

/// Reads the ends of the feed.
///
/// # Errors
/// [`StoreError`].
pub fn feed_ends(reader: &dyn Reader) -> Result<FeedEnds, StoreError> {
    let bytes: [u8; 16] = meta(reader, records::META_FEED)?.unwrap_or_default();
    let number = u128::from_be_bytes(bytes);
    let half = |shift: u32| u64::try_from((number >> shift) & u128::from(u64::MAX)).unwrap_or(0);
    let past_bytes = meta(reader, records::META_PAST)?.unwrap_or_default();
    Ok(FeedEnds {
        head: half(64),
        floor: half(0),
        past_bytes: u64::from_be_bytes(past_bytes),
    })
}

fn meta<const N: usize>(reader: &dyn Reader, key: &[u8]) -> Result<Option<[u8; N]>, StoreError> {
    let corrupted = StoreError::Damaged {
        table: Table::Meta,
        detail: "a value has the wrong length",
    };
    reader
        .get(Table::Meta, key)?
        .map(|bytes| bytes.try_into())
        .transpose()
        .map_err(|_| corrupted)
}

/// Reads the version vector.
///
/// # Errors
/// [`StoreError`].
pub fn vector(reader: &dyn Reader) -> Result<VersionVector, StoreError> {
    let mut vector = VersionVector::default();
    each(reader, Table::Vector, &[], None, |key, value| {
        let origin = records::decode_origin(Table::Vector, key)?;
        for range in records::decode_set(value)?.ranges() {
            vector.insert_range(origin, range);
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(vector)
}

/// Writes one origin's part of the version vector; `None` removes it.
///
/// # Errors
/// [`StoreError`].
pub fn set_vector(
    writer: &mut dyn Writer,
    origin: Origin,
    set: Option<&SeqSet>,
) -> Result<(), StoreError> {
    let key = records::encode_origin(origin);
    match set {
        Some(set) => writer.insert(Table::Vector, &key, &records::encode_set(set)),
        None => writer.remove(Table::Vector, &key),
    }
}

/// Reads one key's document and its feed position.
///
/// # Errors
/// [`StoreError`].
pub fn entry(reader: &dyn Reader, key: &Key) -> Result<Option<EntryRecord>, StoreError> {
    reader
        .get(Table::Entries, &records::encode_key(key))?
        .map(|bytes| records::decode_entry(&bytes))
        .transpose()
}

/// The result of merging a write into a key's document.
#[derive(Clone, Debug)]
pub struct Merging {
    before: Option<EntryRecord>,
    /// The merged document, including the write's parts that are not superseded.
    pub document: Document,
    merged: Merged,
}

impl Merging {
    /// Merges a write into the key's current record.
    pub fn of(before: Option<EntryRecord>, write: &Write) -> Self {
        let mut document = before
            .as_ref()
            .map_or_else(Document::default, |before| before.document.clone());
        let merged = document.merge(write);
        Self {
            before,
            document,
            merged,
        }
    }

    /// The previous document, and whether the merge changed it.
    pub(crate) fn change(&self) -> (Option<&Document>, bool) {
        let before = self.before.as_ref().map(|before| &before.document);
        (before, self.merged.taken)
    }
}

/// The current time and the history policy, for storing a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Storing {
    /// Milliseconds since 1970 by this node's clock.
    pub now_ms: u64,
    /// The collection's history retention policy.
    pub keep: Keep,
}

/// The result of storing a write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Stored {
    /// The previous document's expiry, if it was due but not yet reported to watchers. It has its
    /// own feed position, before that of the write.
    pub ended: Option<EntryRecord>,
    /// The new record, at the feed's head.
    pub record: EntryRecord,
}

/// Stores the result of merging the write `dot` in the state, dot index, expiry index, history and
/// feed. Updates `header`, which [`set_header`] writes later. Returns `None` if the write was
/// entirely superseded.
///
/// # Errors
/// [`StoreError`]; the transaction must be aborted.
pub fn store(
    writer: &mut dyn Writer,
    header: &mut Header,
    key: &Key,
    dot: Dot,
    storing: Storing,
    merging: Merging,
) -> Result<Option<Stored>, StoreError> {
    let Merging {
        before,
        document,
        merged,
    } = merging;
    if !merged.taken {
        return Ok(None);
    }
    let key = records::encode_key(key);
    let (mut ended, mut added) = (None, 0);
    if let Some(mut current) = before {
        if current
            .expires_at()
            .is_some_and(|at_ms| at_ms <= storing.now_ms)
        {
            let head = header.feed.head;
            current = expire(writer, header, &key, current, storing)?;
            ended = (header.feed.head > head).then(|| current.clone());
        }
        header.digest.subtract(Digest::of(&key, &current.document));
        for Dot { origin, seq } in merged.died {
            let row = records::encode_dots_row(origin, row_of(seq));
            writer.change(Table::Dots, &row, &mut |row| chunks::remove(row, seq))?;
        }
        expiries::remove(writer, &key, &current)?;
        added = retire(writer, header, &key, &current, storing)?;
    }
    header.digest.add(Digest::of(&key, &document));
    let Dot { origin, seq } = dot;
    let row = records::encode_dots_row(origin, row_of(seq));
    writer.change(Table::Dots, &row, &mut |row| chunks::set(row, seq, &key))?;
    let record = EntryRecord {
        expired: document.is_expired(storing.now_ms),
        document,
        position: header.feed.head + 1,
    };
    expiries::set(writer, &key, &record)?;
    put_at_head(writer, header, &key, &record, added)?;
    Ok(Some(Stored { ended, record }))
}

/// Marks a document as expired. It gets the next feed position if its visible value changes.
///
/// # Errors
/// [`StoreError`]; the transaction must be aborted.
pub(super) fn expire(
    writer: &mut dyn Writer,
    header: &mut Header,
    key: &[u8],
    current: EntryRecord,
    storing: Storing,
) -> Result<EntryRecord, StoreError> {
    expiries::remove(writer, key, &current)?;
    let mut record = EntryRecord {
        expired: true,
        ..current.clone()
    };
    if record.entry() == current.entry() {
        writer.insert(Table::Entries, key, &records::encode_entry(&record))?;
    } else {
        record.position = header.feed.head + 1;
        let added = retire(writer, header, key, &current, storing)?;
        put_at_head(writer, header, key, &record, added)?;
    }
    Ok(record)
}

/// Saves a superseded record for feed readers, and in the history if that is enabled. Returns the
/// bytes added to `past`.
pub(super) fn retire(
    writer: &mut dyn Writer,
    header: &mut Header,
    key: &[u8],
    current: &EntryRecord,
    storing: Storing,
) -> Result<usize, StoreError> {
    history::keep(writer, key, current, storing.keep, storing.now_ms)?;
    let position = current.position;
    if position <= header.feed.floor {
        return Ok(0);
    }
    let row = row_of(position).to_be_bytes();
    writer.change(Table::Feed, &row, &mut |row| chunks::remove(row, position))?;
    let past = records::encode_past(key, current);
    writer.insert(Table::Past, &position.to_be_bytes(), &past)?;
    header.feed.past_bytes += feed_bounds::length(&past);
    Ok(past.len())
}

/// Stores a record at the next feed position. `added` is the number of bytes that this change added
/// to `past`.
pub(super) fn put_at_head(
    writer: &mut dyn Writer,
    header: &mut Header,
    key: &[u8],
    record: &EntryRecord,
    added: usize,
) -> Result<(), StoreError> {
    header.feed.head += 1;
    let position = record.position;
    writer.insert_owned(Table::Entries, key.to_vec(), records::encode_entry(record))?;
    let row = row_of(position).to_be_bytes();
    writer.change(Table::Feed, &row, &mut |row| {
        if row.is_empty() {
            // The rest of the row usually follows in the same transaction.
            row.reserve(FEED_ROW_BYTES);
        }
        chunks::set(row, position, key);
    })?;
    feed_bounds::trim(writer, header, added)
}

/// The initial capacity of a feed row, sized for typical keys.
const FEED_ROW_BYTES: usize = 1024;

/// One change of the feed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FeedItem {
    /// Its position.
    pub position: u64,
    /// The change.
    pub change: Change,
    /// Whether the change, a partial or complete removal, is the result of expiry.
    pub expired: bool,
}

impl FeedItem {
    /// The feed item for a record, or `None` if the document was never written.
    pub fn of(key: Key, record: &EntryRecord) -> Option<Self> {
        let entry = Entry::at(&key, &record.document, record.seen_at())?;
        Some(Self {
            position: record.position,
            change: Change { key, entry },
            expired: record.expired,
        })
    }
}

/// Reads the changes after a position in order, up to `limit` items and about `bytes`. Each shows
/// the document as of that change. A document that has since expired is still returned, and its
/// expiry follows at a later position.
///
/// # Errors
/// [`StoreError`].
pub fn feed_after(
    reader: &dyn Reader,
    after: u64,
    limit: usize,
    bytes: usize,
) -> Result<Vec<FeedItem>, StoreError> {
    let mut items = Vec::new();
    let mut weight = 0;
    let FeedEnds { head, floor, .. } = feed_ends(reader)?;
    let mut position = after.saturating_add(1).max(floor + 1);
    while position <= head && items.len() < limit && weight < bytes {
        let row = row_of(position);
        let live = reader.get(Table::Feed, &row.to_be_bytes())?;
        let mut live = Chunk::new(Table::Feed, row, live.as_deref().unwrap_or_default());
        let mut next = live.next().transpose()?;
        // Visit all positions of this row, both live and superseded.
        while position <= head && row_of(position) == row && items.len() < limit && weight < bytes {
            while next.is_some_and(|(live, _)| live < position) {
                next = live.next().transpose()?;
            }
            let key = next.filter(|(live, _)| *live == position);
            let item = feed_item(reader, position, key.map(|(_, key)| key))?;
            weight += item.change.weight();
            items.push(item);
            position += 1;
        }
    }
    Ok(items)
}

/// The change at a position: the entry of `last_of` if the change is live, otherwise from `past`.
fn feed_item(
    reader: &dyn Reader,
    position: u64,
    last_of: Option<&[u8]>,
) -> Result<FeedItem, StoreError> {
    let corrupted = |detail| StoreError::Damaged {
        table: Table::Feed,
        detail,
    };
    let (key, record) = match last_of {
        Some(key) => {
            let record = reader.get(Table::Entries, key)?;
            let record = record.ok_or(corrupted("a position refers to a missing key"))?;
            (records::decode_key(key)?, records::decode_entry(&record)?)
        }
        None => {
            let past = reader.get(Table::Past, &position.to_be_bytes())?;
            let past = past.ok_or(corrupted("a position is missing"))?;
            let (key, record) = records::decode_past(&past)?;
            (records::decode_key(&key)?, record)
        }
    };
    let item = FeedItem::of(key, &record);
    item.ok_or(corrupted("a position refers to a key without a version"))
}

/// Visits one origin's live writes in a range of sequence numbers, in ascending order. Each write
/// has only its parts that are not superseded. `take` returns whether to continue.
///
/// # Errors
/// [`StoreError`].
pub fn live_writes(
    reader: &dyn Reader,
    origin: Origin,
    range: SeqRange,
    take: &mut dyn FnMut(Seq, Delta) -> ControlFlow<()>,
) -> Result<(), StoreError> {
    let corrupted = |detail| StoreError::Damaged {
        table: Table::Dots,
        detail,
    };
    let from = records::encode_dots_row(origin, row_of(range.first));
    each(reader, Table::Dots, &from, None, |row, bytes| {
        let (found, row) = records::decode_dots_row(row)?;
        if found != origin || row > row_of(range.last) {
            return Ok(ControlFlow::Break(()));
        }
        for item in Chunk::new(Table::Dots, row, bytes) {
            let (seq, key) = item?;
            if seq < range.first {
                continue;
            }
            if seq > range.last {
                break;
            }
            let record = reader.get(Table::Entries, key)?;
            let record = record.ok_or(corrupted("a dot refers to a missing key"))?;
            let document = records::decode_entry(&record)?.document;
            let write = document.into_write(Dot { origin, seq }).ok_or(corrupted(
                "a dot refers to a key that does not contain its write",
            ))?;
            let key = records::decode_key(key)?;
            if take(seq, Delta { key, write }).is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    })
}

/// A page of a collection's documents, in key order.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Page {
    /// The documents, without tombstones.
    pub documents: Vec<Change>,
    /// Whether more documents follow. Resume after the page's last key.
    pub more: bool,
    /// The writes that the page depends on, including the tombstones in its key range.
    pub seen: Frontier,
}

/// A page of the documents of a collection: those whose names begin with `prefix` and
/// come after `after`, at most `limit` and about [`PAGE_BYTES`], as they are at `now_ms`.
///
/// # Errors
/// [`StoreError`].
pub fn documents(
    reader: &dyn Reader,
    collection: &Collection,
    prefix: &str,
    after: Option<&str>,
    limit: usize,
    now_ms: u64,
) -> Result<Page, StoreError> {
    let begin = records::encode_prefix(collection, prefix);
    let mut from = begin.clone();
    if let Some(after) = after {
        // The smallest key after `after`, where that lies beyond the prefix's start.
        let mut next = records::encode_prefix(collection, after);
        next.push(0);
        from = from.max(next);
    }
    let mut page = Page::default();
    let mut bytes = 0;
    each(reader, Table::Entries, &from, None, |key, record| {
        if !key.starts_with(&begin) {
            return Ok(ControlFlow::Break(()));
        }
        let document = records::decode_entry(record)?.document;
        let key = records::decode_key(key)?;
        let entry = Entry::at(&key, &document, now_ms).filter(|entry| !entry.is_tombstone());
        let Some(entry) = entry else {
            document.note_writes(&mut page.seen);
            return Ok(ControlFlow::Continue(()));
        };
        if page.documents.len() >= limit || bytes >= PAGE_BYTES {
            page.more = true;
            return Ok(ControlFlow::Break(()));
        }
        let change = Change { key, entry };
        bytes += change.weight();
        document.note_writes(&mut page.seen);
        page.documents.push(change);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(page)
}

/// The collections that have any entry, even only a tombstone, in order.
///
/// # Errors
/// [`StoreError`].
pub fn collections(reader: &dyn Reader) -> Result<Vec<Collection>, StoreError> {
    let mut found = Vec::new();
    let mut from = Vec::new();
    loop {
        let mut next = None;
        each(reader, Table::Entries, &from, None, |key, _| {
            next = Some(records::decode_key(key)?.collection().clone());
            Ok(ControlFlow::Break(()))
        })?;
        let Some(next) = next else {
            return Ok(found);
        };
        // Skip this collection's keys: each starts with its name and a zero byte, which no name contains.
        from = [next.as_str().as_bytes(), &[1]].concat();
        found.push(next);
    }
}

/// Every document with its key, tombstones included, in order: for comparison in tests.
///
/// # Errors
/// [`StoreError`].
pub fn dump(reader: &dyn Reader) -> Result<Vec<(Key, Document)>, StoreError> {
    let mut all = Vec::new();
    each(reader, Table::Entries, &[], None, |key, record| {
        let document = records::decode_entry(record)?.document;
        all.push((records::decode_key(key)?, document));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(all)
}

/// A scan whose visitor can fail.
pub(crate) fn each(
    reader: &dyn Reader,
    table: Table,
    from: &[u8],
    to: Option<&[u8]>,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, StoreError>,
) -> Result<(), StoreError> {
    let mut outcome = Ok(());
    reader.scan(table, from, to, &mut |key, value| match visit(key, value) {
        Ok(flow) => flow,
        Err(error) => {
            outcome = Err(error);
            ControlFlow::Break(())
        }
    })?;
    outcome
}
