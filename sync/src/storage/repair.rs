//! Store repairs: replacing a key's document, and rebuilding index, vector and feed entries from
//! the documents.
//!
//! Repairs share a transaction with other changes and do not trust the data being repaired. A row
//! that should refer to this key but refers to another is left alone.

use bytes::Bytes;

use super::chunks::{self, Chunk, row_of};
use super::records::{self, EntryRecord};
use super::state::{Digest, Header, put_at_head};
use super::{StoreError, Table, Writer, expiries, feed_bounds};
use crate::model::Dot;
use crate::model::document::Document;
use crate::verify::{content, indexes};

/// The maximum number of feed positions that one repair step trims.
const TRIM_MAX: u64 = 1024;

/// One repair step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Mend {
    /// Replaces a key's document, if its current content has the expected digest.
    Replace {
        /// The key of `entries`.
        key: Bytes,
        /// The expected digest of the current content.
        expected: Digest,
        /// The new document.
        document: Document,
    },
    /// Rebuilds a key's index, vector and feed entries from its document.
    Entry {
        /// The key of `entries`.
        key: Bytes,
    },
    /// Makes the dot index entry for one write agree with the key's document.
    Dot {
        /// The write.
        dot: Dot,
        /// The key of `entries`.
        key: Bytes,
    },
    /// Repairs a feed position so that it holds a live or superseded change, or else trims the feed
    /// up to and including it.
    Feed {
        /// The position to repair.
        position: u64,
    },
    /// Continues recomputing the digest over all documents. After the last document, compares the
    /// result with the stored digest.
    Sum {
        /// Identifies the computation.
        id: u64,
        /// Whether this step starts the computation, which cancels any other.
        begin: bool,
        /// Whether to store the result.
        settle: bool,
    },
}

/// The outcome of a repair step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mended {
    /// The repair is complete, or none was needed.
    Done,
    /// More work remains. Submit the step again.
    More,
    /// The key's content has changed, so nothing was done.
    Changed,
    /// The digest was recomputed, and the stored one was wrong.
    WasWrong,
    /// Another digest computation has started meanwhile, so this one must restart.
    Lost,
}

/// Replaces a key's document, if its current content has the expected digest. Returns the old
/// document, if it was readable, and the new record.
///
/// # Errors
/// [`StoreError`]; the transaction must be aborted.
pub fn replace(
    writer: &mut dyn Writer,
    header: &mut Header,
    key: &[u8],
    expected: Digest,
    document: &Document,
    now_ms: u64,
) -> Result<Result<(Option<Document>, EntryRecord), Mended>, StoreError> {
    let row = writer.get(Table::Entries, key)?;
    let found = match &row {
        Some(row) => content::of_entry(writer, key, row)?,
        None => Digest::default(),
    };
    if found != expected {
        return Ok(Err(Mended::Changed));
    }
    if found == content::of_document(key, document) {
        return Ok(Err(Mended::Done));
    }
    let row = row.unwrap_or_default();
    let before = records::decode_entry(&row).ok();
    if let Some(before) = &before {
        header.digest.subtract(Digest::of(key, &before.document));
        expiries::remove(writer, key, before)?;
        for write in before.document.writes() {
            let dot = write.version.dot;
            if !indexes::has(document, dot) && indexes::names(writer, dot, key)? {
                unset_dot(writer, dot)?;
            }
        }
    }
    // The feed position may be intact even if the row cannot be decoded.
    let position = before.as_ref().map(|before| before.position);
    let position = position.or_else(|| row.get(40..48)?.try_into().ok().map(u64::from_be_bytes));
    let added = retire(writer, header, key, before.as_ref(), position, document)?;
    header.digest.add(Digest::of(key, document));
    for write in document.writes() {
        set_dot(writer, write.version.dot, key)?;
    }
    let record = EntryRecord {
        document: document.clone(),
        position: header.feed.head + 1,
        expired: document.is_expired(now_ms),
    };
    expiries::set(writer, key, &record)?;
    put_at_head(writer, header, key, &record, added)?;
    Ok(Ok((before.map(|before| before.document), record)))
}

/// Moves a key's latest change to `past`, if the feed still has it. Returns the bytes added.
fn retire(
    writer: &mut dyn Writer,
    header: &mut Header,
    key: &[u8],
    before: Option<&EntryRecord>,
    position: Option<u64>,
    document: &Document,
) -> Result<usize, StoreError> {
    let kept = header.feed.floor + 1..=header.feed.head;
    let Some(position) = position.filter(|position| kept.contains(position)) else {
        return Ok(0);
    };
    if !indexes::is_last(writer, position, key)? {
        return Ok(0);
    }
    unset_feed(writer, position)?;
    // If the old document is unreadable, feed readers see the repaired one at this position.
    let past = before.cloned().unwrap_or_else(|| EntryRecord {
        document: document.clone(),
        position,
        expired: false,
    });
    let past = records::encode_past(key, &past);
    set_past(writer, header, position, &past)?;
    Ok(past.len())
}

fn set_past(
    writer: &mut dyn Writer,
    header: &mut Header,
    position: u64,
    past: &[u8],
) -> Result<(), StoreError> {
    unset_past(writer, header, position)?;
    header.feed.past_bytes += feed_bounds::length(past);
    writer.insert(Table::Past, &position.to_be_bytes(), past)
}

fn unset_past(
    writer: &mut dyn Writer,
    header: &mut Header,
    position: u64,
) -> Result<(), StoreError> {
    let at = position.to_be_bytes();
    if let Some(past) = writer.get(Table::Past, &at)? {
        let length = feed_bounds::length(&past);
        header.feed.past_bytes = header.feed.past_bytes.saturating_sub(length);
        writer.remove(Table::Past, &at)?;
    }
    Ok(())
}

/// Rebuilds a key's index and feed entries from its document, and returns the record.
///
/// # Errors
/// [`StoreError`]; the transaction must be aborted.
pub fn mend_entry(
    writer: &mut dyn Writer,
    header: &mut Header,
    key: &[u8],
) -> Result<Option<EntryRecord>, StoreError> {
    let row = writer.get(Table::Entries, key)?;
    let Some(record) = row.and_then(|row| records::decode_entry(&row).ok()) else {
        return Ok(None);
    };
    for write in record.document.writes() {
        set_dot(writer, write.version.dot, key)?;
    }
    expiries::set(writer, key, &record)?;
    let position = record.position;
    let kept = header.feed.floor + 1..=header.feed.head;
    if position <= header.feed.floor || indexes::is_last(writer, position, key)? {
        return Ok(Some(record));
    }
    if kept.contains(&position) && is_free(writer, position)? {
        let row = row_of(position);
        writer.change(Table::Feed, &row.to_be_bytes(), &mut |bytes| {
            keep_readable(Table::Feed, row, bytes);
            chunks::set(bytes, position, key);
        })?;
        return Ok(Some(record));
    }
    let position = header.feed.head + 1;
    let record = EntryRecord { position, ..record };
    put_at_head(writer, header, key, &record, 0)?;
    Ok(Some(record))
}

/// Whether the feed has nothing at a position.
fn is_free(writer: &dyn Writer, position: u64) -> Result<bool, StoreError> {
    let past = writer.get(Table::Past, &position.to_be_bytes())?;
    Ok(past.is_none() && indexes::last_at(writer, position)?.is_none())
}

/// Makes the dot index entry for one write agree with the key's document.
///
/// # Errors
/// [`StoreError`]; the transaction must be aborted.
pub fn mend_dot(writer: &mut dyn Writer, dot: Dot, key: &[u8]) -> Result<(), StoreError> {
    let row = writer.get(Table::Entries, key)?;
    let record = row.and_then(|row| records::decode_entry(&row).ok());
    if record.is_some_and(|record| indexes::has(&record.document, dot)) {
        return set_dot(writer, dot, key);
    }
    if indexes::names(writer, dot, key)? {
        return unset_dot(writer, dot);
    }
    // Drop any undecodable items from the row.
    let row = records::encode_dots_row(dot.origin, row_of(dot.seq));
    writer.change(Table::Dots, &row, &mut |bytes| {
        keep_readable(Table::Dots, row_of(dot.seq), bytes);
    })
}

/// Repairs a feed position, or trims the feed past it. Trimming may take several calls.
///
/// # Errors
/// [`StoreError`]; the transaction must be aborted.
pub fn mend_feed(
    writer: &mut dyn Writer,
    header: &mut Header,
    position: u64,
) -> Result<Mended, StoreError> {
    if position <= header.feed.floor || position > header.feed.head {
        return Ok(Mended::Done);
    }
    let number = row_of(position);
    writer.change(Table::Feed, &number.to_be_bytes(), &mut |bytes| {
        keep_readable(Table::Feed, number, bytes);
    })?;
    let key = indexes::last_at(writer, position)?;
    if let Some(key) = key {
        let entry = writer.get(Table::Entries, &key)?;
        let record = entry.and_then(|row| records::decode_entry(&row).ok());
        match record {
            Some(record) if record.position == position => return Ok(Mended::Done),
            Some(record) => {
                unset_feed(writer, position)?;
                let past = records::encode_past(&key, &EntryRecord { position, ..record });
                set_past(writer, header, position, &past)?;
                return Ok(Mended::Done);
            }
            None => {}
        }
    } else if writer.get(Table::Past, &position.to_be_bytes())?.is_some() {
        return Ok(Mended::Done);
    }
    trim(writer, header, position)
}

/// Trims the feed towards `upto`, by at most `TRIM_MAX` positions.
fn trim(writer: &mut dyn Writer, header: &mut Header, upto: u64) -> Result<Mended, StoreError> {
    let end = upto.min(header.feed.floor.saturating_add(TRIM_MAX));
    for position in header.feed.floor + 1..=end {
        unset_past(writer, header, position)?;
        if row_of(position) != row_of(position + 1) {
            writer.remove(Table::Feed, &row_of(position).to_be_bytes())?;
        }
    }
    header.feed.floor = end;
    Ok(match end < upto {
        true => Mended::More,
        false => Mended::Done,
    })
}

fn keep_readable(table: Table, number: u64, bytes: &mut Vec<u8>) {
    let mut kept = Vec::new();
    for (number, text) in Chunk::new(table, number, bytes).map_while(Result::ok) {
        chunks::set(&mut kept, number, text);
    }
    *bytes = kept;
}

fn set_dot(writer: &mut dyn Writer, dot: Dot, key: &[u8]) -> Result<(), StoreError> {
    let number = row_of(dot.seq);
    let row = records::encode_dots_row(dot.origin, number);
    writer.change(Table::Dots, &row, &mut |bytes| {
        keep_readable(Table::Dots, number, bytes);
        chunks::set(bytes, dot.seq, key);
    })
}

fn unset_dot(writer: &mut dyn Writer, dot: Dot) -> Result<(), StoreError> {
    let row = records::encode_dots_row(dot.origin, row_of(dot.seq));
    writer.change(Table::Dots, &row, &mut |bytes| {
        chunks::remove(bytes, dot.seq);
    })
}

fn unset_feed(writer: &mut dyn Writer, position: u64) -> Result<(), StoreError> {
    let row = row_of(position).to_be_bytes();
    writer.change(Table::Feed, &row, &mut |bytes| {
        chunks::remove(bytes, position);
    })
}
