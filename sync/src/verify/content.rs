//! Content digests: a key and its whole row, except for tombstones and the node-local feed
//! position.
//!
//! **Tombstones.** Nodes garbage-collect at different times, so a retained tombstone must hash like
//! a collected one. A document is hashed as it will be once fully causally stable; if nothing would
//! remain, it counts as a key without a row. (Omitting only the tombstones that are *already*
//! stable would need a common low watermark, and a missing tombstone is harmless while no node has
//! the document.) A deleted document that is *present* on one node still differs. So does a row
//! with a write missing from its node's index, which is corrupt.
//!
//! This must stay compatible across versions: the hash is over the row as [`records`] encodes it in
//! format 3, without bytes 40 to 48. A row that cannot be decoded has a digest too. A key without a
//! row has the digest of zeros.

use std::borrow::Cow;

use super::indexes;
use crate::model::Timestamp;
use crate::model::document::Document;
use crate::storage::records::{self, EntryRecord};
use crate::storage::state::Digest;
use crate::storage::{Reader, StoreError};

/// The byte range of a row's feed position.
const POSITION: std::ops::Range<usize> = 40..48;

/// What remains of a document once all its writes are causally stable and garbage-collected.
pub fn lasting(document: &Document) -> Cow<'_, Document> {
    if !document.has_settled(Timestamp::LAST) {
        return Cow::Borrowed(document);
    }
    let mut document = document.clone();
    document.collect(Timestamp::LAST, &|_| true);
    Cow::Owned(document)
}

/// The digest of a key and its row of `entries` in this store.
///
/// # Errors
/// [`StoreError`].
pub fn of_entry(reader: &dyn Reader, key: &[u8], row: &[u8]) -> Result<Digest, StoreError> {
    // Fast path: most rows are a single live root.
    if row.get(POSITION.end) == Some(&records::KIND_DOCUMENT) {
        return Ok(of_row(key, row));
    }
    let Ok(record) = records::decode_entry(row) else {
        return Ok(of_row(key, row));
    };
    let document = record.document;
    if !document.has_settled(Timestamp::LAST) {
        return Ok(of_row(key, row));
    }
    for write in document.writes() {
        if !indexes::names(reader, write.version.dot, key)? {
            return Ok(of_row(key, row));
        }
    }
    Ok(of_document(key, &document))
}

/// The digest of a key and its raw row, including tombstones.
fn of_row(key: &[u8], row: &[u8]) -> Digest {
    let (before, after) = match (row.get(..POSITION.start), row.get(POSITION.end..)) {
        (Some(before), Some(after)) => (before, after),
        _ => (row, &[][..]),
    };
    let mut hasher = blake3::Hasher::new();
    hasher.update(&(key.len() as u64).to_be_bytes());
    hasher.update(key);
    hasher.update(before);
    // Whether a node has notified its watchers of an expiry is local state, and not a difference.
    match after.split_first() {
        Some((&records::KIND_PARTS_EXPIRED, rest)) => {
            hasher.update(&[records::KIND_PARTS]);
            hasher.update(rest);
        }
        _ => {
            hasher.update(after);
        }
    }
    Digest::from_bytes(hasher.finalize().as_bytes())
}

/// The digest that a key would have if it held `document`.
pub fn of_document(key: &[u8], document: &Document) -> Digest {
    let document = lasting(document);
    if document.is_empty() {
        return Digest::default();
    }
    let record = EntryRecord {
        document: document.into_owned(),
        position: 0,
        expired: false,
    };
    of_row(key, &records::encode_entry(&record))
}
