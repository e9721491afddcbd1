//! The latest state of the documents that a version vector lacks.
//!
//! Unlike a feed position, a vector means the same on every node and is never too old. Only garbage-collected
//! tombstones are missing from the result.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Arc;

use super::{ReadError, wall_ms};
use crate::model::document::Document;
use crate::model::{Change, Collection, Dot, Entry, Origin, SeqRange, VersionVector};
use crate::storage::chunks::each_write;
use crate::storage::{self, Reader, Storage, StoreError, records, state};

/// A page ends after this many documents, or this many writes to any collection.
const DOCUMENTS_MAX: usize = 1000;
const WRITES_MAX: usize = 50_000;

/// One pass over the changed documents of a collection. It holds no transaction between pages.
pub struct Changes {
    storage: Arc<dyn Storage>,
    prefix: Vec<u8>,
    base: VersionVector,
    vector: VersionVector,
    ranges: VecDeque<(Origin, SeqRange)>,
}

impl Changes {
    pub(super) fn begin(
        storage: Arc<dyn Storage>,
        collection: &Collection,
        base: &VersionVector,
    ) -> Result<Option<Self>, ReadError> {
        let (stability, vector) = storage::read(&*storage, |reader| {
            Ok((storage::settlement(reader)?, state::vector(reader)?))
        })?;
        let indexed = stability.fill.is_none() && stability.unindexed.is_none();
        Ok(indexed.then(|| Self {
            storage,
            prefix: records::encode_prefix(collection, ""),
            ranges: base.missing_from(&vector).into(),
            base: base.clone(),
            vector,
        }))
    }

    /// The vector at the start. A document written since is left to a pass from this vector.
    pub fn vector(&self) -> &VersionVector {
        &self.vector
    }

    /// The next documents and tombstones, or `None` at the end. A page may be empty. No key is listed twice.
    /// After an error, begin a new pass.
    pub fn page(&mut self) -> Result<Option<Vec<Change>>, ReadError> {
        if self.ranges.is_empty() {
            return Ok(None);
        }
        // A page spans origins, so that writes on different nodes can share a batch.
        let mut page = Vec::new();
        while let Some((origin, range)) = self.ranges.pop_front() {
            let (found, rest) = storage::read(&*self.storage, |reader| {
                self.read(reader, origin, range, &page)
            })?;
            page.extend(found);
            if let Some(rest) = rest {
                self.ranges.push_front((origin, rest));
                break;
            }
        }
        Ok(Some(page))
    }

    /// A document with several new writes is listed once, at the first of them.
    fn lists_at(&self, document: &Document, dot: Dot) -> bool {
        let dots = document.writes().iter().map(|write| write.version.dot);
        dots.clone().all(|dot| self.vector.contains(dot))
            && dots.filter(|dot| !self.base.contains(*dot)).min() == Some(dot)
    }

    /// The documents that still fit in the page, and the rest of the range.
    fn read(
        &self,
        reader: &dyn Reader,
        origin: Origin,
        range: SeqRange,
        page: &[Change],
    ) -> Result<(Vec<Change>, Option<SeqRange>), StoreError> {
        let (mut found, mut writes) = (Vec::new(), 0);
        let mut bytes: usize = page.iter().map(Change::weight).sum();
        let stopped = each_write(reader, origin, range, |seq, key| {
            writes += 1;
            if page.len() + found.len() >= DOCUMENTS_MAX
                || bytes >= state::PAGE_BYTES
                || writes > WRITES_MAX
            {
                return Ok(ControlFlow::Break(()));
            }
            if key.starts_with(&self.prefix) {
                let key = records::decode_key(key)?;
                if let Some(record) = state::entry(reader, &key)?
                    && self.lists_at(&record.document, Dot { origin, seq })
                    && let Some(entry) = Entry::at(&key, &record.document, wall_ms())
                {
                    bytes += record.document.weight();
                    found.push(Change { key, entry });
                }
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok((found, stopped.map(|first| SeqRange { first, ..range })))
    }
}
