//! Replicated writes, and the entry that a reader sees for a key.

use bytes::Bytes;

use super::document::{Document, Revision, Write};
use super::{Dot, Key};

/// One write as it is replicated: its key and its live parts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Delta {
    /// The document's key.
    pub key: Key,
    /// What was written to it.
    pub write: Write,
}

impl Delta {
    /// The write's dot.
    pub fn dot(&self) -> Dot {
        self.write.version.dot
    }

    /// An upper estimate of its size in a frame, in bytes.
    pub fn weight(&self) -> usize {
        self.key.weight() + self.write.weight()
    }
}

/// A key as a reader sees it at one moment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The document's revision.
    pub revision: Revision,
    /// The document as JSON text, or `None` where it was deleted or has expired.
    pub value: Option<Bytes>,
    /// When it expires, in milliseconds since 1970.
    pub expires_at: Option<u64>,
}

impl Entry {
    /// The entry that a reader sees at `now_ms`; `None` if the document is empty.
    pub fn of(document: &Document, now_ms: u64) -> Option<Self> {
        Some(Self::new(document.revision()?, document, now_ms))
    }

    /// Like `of`, but with the original versions of writes that came through a link.
    pub(crate) fn at(key: &Key, document: &Document, now_ms: u64) -> Option<Self> {
        Some(Self::new(document.revision_at(key)?, document, now_ms))
    }

    fn new(revision: Revision, document: &Document, now_ms: u64) -> Self {
        Self {
            revision,
            value: document.value(now_ms),
            expires_at: document.expires_at(),
        }
    }

    /// Whether the document was deleted or has expired.
    pub fn is_tombstone(&self) -> bool {
        self.value.is_none()
    }
}

/// A key and its entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    /// The document's key.
    pub key: Key,
    /// The document as a reader sees it.
    pub entry: Entry,
}

impl Change {
    /// Its approximate size in bytes.
    pub fn weight(&self) -> usize {
        self.key.weight() + self.entry.value.as_ref().map_or(0, Bytes::len)
    }
}
