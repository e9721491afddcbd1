//! On-demand repair (`verify`) of documents, the index, the feed and the stored digest.
//!
//! Repairs go through the replica like writes, so the digest, index, feed, vector and watchers stay
//! consistent. They replace instead of merging, because a merge keeps the local copy when two
//! copies of one write disagree. The writes in a repaired document count as applied afterwards.
//!
//! **The digest** is valid only for one point in time, and summing a million documents takes
//! seconds. It is therefore recomputed incrementally between other inputs. A change to a key that
//! was already scanned updates both the partial sum and the stored digest. After the last key, the
//! two must be equal. Only one recomputation runs at a time, and a failed transaction cancels it.

use std::ops::ControlFlow;

use super::{Now, Output, Replica, RequestId};
use crate::model::document::Document;
use crate::model::{Dot, Key};
use crate::storage::records::EntryRecord;
use crate::storage::repair::{self, Mend, Mended};
use crate::storage::state::{self, Digest, Merging, Stored};
use crate::storage::{StoreError, Table, Writer, records};

/// Maximum number of documents per step of a digest recomputation.
const STEP_ROWS: usize = 512;
/// Approximate limit on the bytes per step.
const STEP_BYTES: usize = 1024 * 1024;

/// A digest recomputation in progress.
#[derive(Clone, Debug)]
pub(super) struct Sum {
    id: u64,
    /// The key at which the scan resumes.
    next: Vec<u8>,
    sum: Digest,
}

impl Sum {
    pub(super) fn record(&mut self, key: &[u8], before: Option<&Document>, after: &Document) {
        if key < self.next.as_slice() {
            if let Some(before) = before {
                self.sum.subtract(Digest::of(key, before));
            }
            if !after.is_empty() {
                self.sum.add(Digest::of(key, after));
            }
        }
    }
}

impl Replica {
    /// Applies repairs in order.
    pub(super) fn repair(
        &mut self,
        now: Now,
        id: RequestId,
        work: Vec<Mend>,
        writer: &mut dyn Writer,
    ) -> Result<(), StoreError> {
        let mut outcomes = Vec::with_capacity(work.len());
        for one in work {
            outcomes.push(self.repair_one(now, one, writer)?);
        }
        self.replies.push(Output::Mended(id, outcomes));
        Ok(())
    }

    fn repair_one(
        &mut self,
        now: Now,
        work: Mend,
        writer: &mut dyn Writer,
    ) -> Result<Mended, StoreError> {
        if !matches!(work, Mend::Sum { .. }) {
            self.indexing = None;
        }
        match work {
            Mend::Replace {
                key,
                expected,
                document,
            } => self.replace(now, &key, expected, &document, writer),
            Mend::Entry { key } => {
                let head = self.header.feed.head;
                let record = repair::mend_entry(writer, &mut self.header, &key)?;
                if let Some(record) = record {
                    self.record_all(now, &record.document);
                    if self.header.feed.head > head {
                        self.notify_watchers(&key, record)?;
                    }
                }
                self.changed = true;
                Ok(Mended::Done)
            }
            Mend::Dot { dot, key } => {
                repair::mend_dot(writer, dot, &key)?;
                self.changed = true;
                Ok(Mended::Done)
            }
            Mend::Feed { position } => {
                let outcome = repair::mend_feed(writer, &mut self.header, position)?;
                self.changed = true;
                Ok(outcome)
            }
            Mend::Sum { id, begin, settle } => self.sum_on(id, begin, settle, writer),
        }
    }

    fn replace(
        &mut self,
        now: Now,
        key: &[u8],
        expected: Digest,
        document: &Document,
        writer: &mut dyn Writer,
    ) -> Result<Mended, StoreError> {
        let header = &mut self.header;
        let replaced = repair::replace(writer, header, key, expected, document, now.wall_ms)?;
        match replaced {
            Err(outcome) => Ok(outcome),
            Ok((before, record)) => {
                if let Some(sum) = &mut self.sum {
                    sum.record(key, before.as_ref(), document);
                }
                self.record_all(now, document);
                self.notify_watchers(key, record)?;
                Ok(Mended::Done)
            }
        }
    }

    /// Adds all of a document's writes to the version vector.
    fn record_all(&mut self, now: Now, document: &Document) {
        for write in document.writes() {
            let Dot { origin, seq } = write.version.dot;
            if origin == self.header.origin && seq > self.written() {
                self.begin_epoch(now);
            }
            self.add_to_vector(write.version.dot);
        }
    }

    /// Reports a change that was appended to the feed to watchers.
    fn notify_watchers(&mut self, key: &[u8], record: EntryRecord) -> Result<(), StoreError> {
        let ended = None;
        self.record_stored(records::decode_key(key)?, Stored { ended, record });
        Ok(())
    }

    /// Stores a merge result like [`state::store`], and updates any digest recomputation or indexing in progress.
    pub(super) fn store(
        &mut self,
        now: Now,
        writer: &mut dyn Writer,
        key: &Key,
        dot: Dot,
        merging: Merging,
    ) -> Result<Option<Stored>, StoreError> {
        if let Some(sum) = &mut self.sum
            && let (before, true) = merging.change()
        {
            sum.record(&records::encode_key(key), before, &merging.document);
        }
        if let Some(indexing) = &mut self.indexing
            && let (Some(before), true) = merging.change()
        {
            indexing.record(before, &merging.document);
        }
        let storing = self.storing(now, key);
        state::store(writer, &mut self.header, key, dot, storing, merging)
    }

    fn sum_on(
        &mut self,
        id: u64,
        begin: bool,
        settle: bool,
        writer: &mut dyn Writer,
    ) -> Result<Mended, StoreError> {
        let mut sum = match self.sum.take() {
            _ if begin => Sum {
                id,
                next: Vec::new(),
                sum: Digest::default(),
            },
            Some(sum) if sum.id == id => sum,
            other => {
                self.sum = other;
                return Ok(Mended::Lost);
            }
        };
        let mut stopped_at = None;
        let (mut rows, mut bytes) = (0, 0);
        let from = std::mem::take(&mut sum.next);
        writer.scan(Table::Entries, &from, None, &mut |key, row| {
            if rows >= STEP_ROWS || bytes >= STEP_BYTES {
                stopped_at = Some(key.to_vec());
                return ControlFlow::Break(());
            }
            rows += 1;
            bytes += key.len() + row.len();
            if let Ok(record) = records::decode_entry(row) {
                sum.sum.add(Digest::of(key, &record.document));
            }
            ControlFlow::Continue(())
        })?;
        if let Some(next) = stopped_at {
            sum.next = next;
            self.sum = Some(sum);
            return Ok(Mended::More);
        }
        if sum.sum == self.header.digest {
            return Ok(Mended::Done);
        }
        if settle {
            self.header.digest = sum.sum;
            self.changed = true;
        }
        Ok(Mended::WasWrong)
    }
}
