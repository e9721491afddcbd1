//! Verification requests and responses. They use raw `entries` keys, so they can also refer to keys
//! that cannot be decoded.

use bytes::Bytes;

use super::indexes::{Fault, Place};
use crate::model::document::Document;
use crate::model::{Dot, VersionVector};
use crate::storage::repair::{Mend, Mended};
use crate::storage::state::Digest;

/// Maximum number of ranges per request.
pub const RANGES_MAX: usize = 64;
/// Maximum number of keys per request.
pub const KEYS_MAX: usize = 64;

/// A verification request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Request {
    /// Requests the digests of consecutive key ranges. The first starts at `from`, and each ends
    /// before one of `bounds`. With `to_end`, a final range covers the remaining keys.
    Digests {
        /// Where the first range begins.
        from: Bytes,
        /// The exclusive end of each range, ascending.
        bounds: Vec<Bytes>,
        /// Whether a final range covers the remaining keys.
        to_end: bool,
    },
    /// Requests the keys of a range with their content digests.
    Items {
        /// Where the range begins.
        from: Bytes,
        /// The exclusive end of the range, if any.
        to: Option<Bytes>,
    },
    /// Requests documents, and the node's vector from the same read snapshot.
    Documents {
        /// The keys; an empty list requests only the vector.
        keys: Vec<Bytes>,
    },
    /// Checks one batch of the node's tables against each other.
    Check {
        /// Where to begin.
        from: Place,
    },
    /// Applies repairs in order.
    Mend {
        /// The repairs.
        work: Vec<Mend>,
    },
}

/// A response. Each variant corresponds to the [`Request`] variant in the same position, or reports a failure.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// The digest of each range.
    Digests(Vec<RangeDigest>),
    /// The first keys of the range, in order.
    Items {
        /// The keys.
        items: Vec<Item>,
        /// Whether there are more after them.
        more: bool,
    },
    /// The documents for a prefix of the requested keys; at least one if any were requested.
    Documents {
        /// The node's version vector.
        vector: VersionVector,
        /// The documents, in request order.
        held: Vec<Held>,
    },
    /// The result of checking one batch.
    Checked {
        /// The number of rows checked.
        rows: u64,
        /// The faults found.
        faults: Vec<Fault>,
        /// Where to resume, if rows remain.
        next: Option<Place>,
    },
    /// The result of each repair.
    Mended(Vec<Mended>),
    /// The node is at its limit of concurrent comparisons.
    Busy,
    /// The request failed for this reason.
    Failed(String),
}

/// The digest of a key range.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RangeDigest {
    /// The sum of the content digests of its keys, mod 2^256.
    pub sum: Digest,
    /// The number of keys, excluding deleted ones.
    pub count: u64,
}

impl RangeDigest {
    /// Adds a key's content digest. The zero digest of an absent or deleted key is ignored.
    pub fn add(&mut self, content: Digest) {
        if content != Digest::default() {
            self.sum.add(content);
            self.count += 1;
        }
    }
}

/// A key and its content digest.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Item {
    /// The raw key.
    pub key: Bytes,
    /// The content digest.
    pub content: Digest,
}

/// What a node holds for a key.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Held {
    /// The content digest of the row on the node's disk.
    pub digest: Digest,
    /// The document.
    pub content: Content,
    /// The document's writes that are missing from the node's own index or vector. The node never
    /// applied these dots to this key.
    pub loose: Vec<Dot>,
}

/// A document, or why there is none.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Content {
    /// The key has no row.
    #[default]
    Nothing,
    /// The row is corrupt.
    Damaged,
    /// A readable document.
    Document(Document),
}

impl Held {
    /// The document, if there is a readable one.
    pub fn document(&self) -> Option<&Document> {
        match &self.content {
            Content::Document(document) => Some(document),
            Content::Nothing | Content::Damaged => None,
        }
    }
}
