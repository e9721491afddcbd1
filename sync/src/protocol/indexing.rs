//! Deferred construction of the dot index for a snapshot.
//!
//! A snapshot arrives in key order, but the dot index is in write order, with [`chunks::CHUNK`]
//! writes per row. Indexing each document on arrival would read, write and journal a different row
//! each time and dominate the cost of bootstrap. Instead, dots are collected and sorted, and each
//! row is written once per batch, as in a database bulk load.
//!
//! Until then, the store records the key after which documents are unindexed
//! ([`Settlement::unindexed`](crate::storage::Settlement)). In that state the snapshot is not
//! claimed, pulls are not served and no backup starts. The other tables are always complete. An
//! unindexed write that arrives again is treated as known, so the unindexed state outlives both the
//! snapshot and a restart.
//!
//! Concurrent writes index themselves and remove the collected dots that they supersede
//! ([`Indexing::record`]). Any other event (a failed commit, a repair, a snapshot that starts
//! elsewhere) discards the collected dots. The documents after the last indexed key are then reread
//! once no more are arriving.
//!
//! Memory: [`Config::index_bytes`](super::Config::index_bytes).

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use super::stability::STEP_BYTES;
use super::{Message, Now, Output, Replica};
use crate::model::document::Document;
use crate::model::{Dot, Key, Origin, Seq};
use crate::storage::chunks::{self, row_of};
use crate::storage::{StoreError, Table, Unindexed, Writer, records, rows_after};

/// Size in bytes of the length prefix of each buffered key.
const LENGTH_BYTES: usize = 2;

/// A buffered dot, or its removal. The last entry for a dot wins.
#[derive(Clone, Copy, Debug)]
struct BufferedDot {
    seq: Seq,
    /// Index of its origin in [`Indexing::origins`].
    origin: u32,
    /// Offset of its key in [`Indexing::keys`]. Later entries have greater offsets.
    at: u32,
}

impl BufferedDot {
    fn place(&self) -> (u32, Seq) {
        (self.origin, self.seq)
    }

    /// The sort key: origin, sequence number, then order of arrival. One integer compares faster than three fields.
    fn rank(&self) -> u128 {
        u128::from(self.origin) << 96 | u128::from(self.seq) << 32 | u128::from(self.at)
    }

    /// The index row that it belongs to.
    fn row(&self) -> (u32, u64) {
        (self.origin, row_of(self.seq))
    }
}

/// Buffered dots that have yet to be written to the index.
#[derive(Debug)]
pub(super) struct Indexing {
    /// The last document whose dots were buffered.
    upto: Option<Key>,
    /// Whether no documents follow `upto`.
    complete: bool,
    origins: BTreeMap<Origin, u32>,
    /// The inverse of `origins`.
    by_place: Vec<Origin>,
    /// In order of arrival; sorted when the flush begins.
    dots: Vec<BufferedDot>,
    /// Document keys, each with a `u16` length prefix. An empty key, which no document has, marks a removed dot.
    keys: Vec<u8>,
    /// During a flush: the index of the next dot to write.
    writing: Option<usize>,
    /// The limit on `dots` and `keys` together. Each is preallocated to this size, because growing
    /// would copy it repeatedly and unused capacity takes no physical memory.
    bytes_max: usize,
}

impl Indexing {
    fn after(upto: Option<Key>, bytes_max: usize) -> Self {
        Self {
            upto,
            complete: false,
            origins: BTreeMap::new(),
            by_place: Vec::new(),
            dots: Vec::with_capacity(bytes_max / size_of::<BufferedDot>()),
            keys: Vec::with_capacity(bytes_max),
            writing: None,
            bytes_max,
        }
    }

    /// Clears the buffer after a flush.
    fn clear_flushed(&mut self) {
        self.dots.clear();
        self.keys.clear();
        self.writing = None;
    }

    /// Removes the dots that `before` had and its replacement `after` does not.
    pub(super) fn record(&mut self, before: &Document, after: &Document) {
        for write in before.writes() {
            let dot = write.version.dot;
            if !after.writes().iter().any(|one| one.version.dot == dot) {
                self.take_out(dot);
            }
        }
    }

    fn take_out(&mut self, Dot { origin, seq }: Dot) {
        // An origin without buffered dots has nothing to remove.
        let Some(origin) = self.origins.get(&origin).copied() else {
            return;
        };
        let at = self.put_key(None);
        let out = BufferedDot { seq, origin, at };
        let Some(next) = self.writing else {
            self.dots.push(out);
            self.write_if_full();
            return;
        };
        let left = &mut self.dots[next..];
        let first = left.partition_point(|one| one.place() < out.place());
        let same = left[first..].iter_mut();
        same.take_while(|one| one.place() == out.place())
            .for_each(|one| *one = out);
    }

    /// Buffers the dots of a document.
    fn gather(&mut self, key: &Key, document: &Document) {
        debug_assert!(self.writing.is_none(), "what is being written is sorted");
        let at = self.put_key(Some(key));
        for write in document.writes() {
            let Dot { origin, seq } = write.version.dot;
            let origin = self.place_of(origin);
            self.dots.push(BufferedDot { seq, origin, at });
        }
    }

    /// Appends a key, or an empty one for `None`. Returns its offset.
    fn put_key(&mut self, key: Option<&Key>) -> u32 {
        let at = self.keys.len();
        self.keys.extend_from_slice(&[0; LENGTH_BYTES]);
        if let Some(key) = key {
            records::put_key(&mut self.keys, key);
        }
        let begin = at + LENGTH_BYTES;
        // A key is at most 64 + 1 + 512 bytes.
        let length = u16::try_from(self.keys.len() - begin).unwrap_or(u16::MAX);
        self.keys[at..begin].copy_from_slice(&length.to_be_bytes());
        u32::try_from(at).unwrap_or(u32::MAX)
    }

    fn key_of(&self, dot: &BufferedDot) -> &[u8] {
        let at = usize::try_from(dot.at).unwrap_or(usize::MAX);
        let item = self.keys.get(at..).unwrap_or_default();
        let Some((length, rest)) = item.split_first_chunk::<LENGTH_BYTES>() else {
            return &[];
        };
        let length = usize::from(u16::from_be_bytes(*length));
        rest.get(..length).unwrap_or_default()
    }

    fn place_of(&mut self, origin: Origin) -> u32 {
        *self.origins.entry(origin).or_insert_with(|| {
            self.by_place.push(origin);
            u32::try_from(self.by_place.len() - 1).unwrap_or(u32::MAX)
        })
    }

    /// Notes that all documents up to `upto` are buffered; `None` means up to the end.
    fn buffered_upto(&mut self, upto: Option<Key>) {
        match upto {
            Some(upto) => self.upto = Some(upto),
            None => self.complete = true,
        }
        self.write_if_full();
    }

    fn write_if_full(&mut self) {
        let bytes = self.keys.len() + size_of_val(self.dots.as_slice());
        if self.writing.is_none() && (self.complete || bytes >= self.bytes_max) {
            self.dots.sort_unstable_by_key(BufferedDot::rank);
            self.writing = Some(0);
        }
    }

    /// Whether a flush is in progress, during which further documents must wait.
    fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    /// Advances the flush by one row. Returns the row's origin and number, and its range in `dots`.
    fn next_row(&mut self) -> Option<(Origin, u64, Range<usize>)> {
        let begin = self.writing?;
        let (origin, row) = self.dots.get(begin)?.row();
        let left = self.dots[begin..].iter();
        let end = begin + left.take_while(|one| one.row() == (origin, row)).count();
        self.writing = Some(end);
        let origin = self.by_place.get(usize::try_from(origin).ok()?)?;
        Some((*origin, row, begin..end))
    }

    /// Writes buffered dots into a row, and leaves its other items unchanged.
    fn fill_row(&self, dots: Range<usize>, row: &mut Vec<u8>) {
        let dots = &self.dots[dots];
        let items = dots.iter().map(|dot| chunks::item_bytes(self.key_of(dot)));
        row.reserve(items.sum());
        // The dots are sorted, so they can be appended if the row has no earlier items.
        let put = match row.is_empty() {
            true => chunks::add,
            false => chunks::set,
        };
        let mut dots = dots.iter().peekable();
        while let Some(dot) = dots.next() {
            let again = dots.peek().is_some_and(|next| next.seq == dot.seq);
            let key = self.key_of(dot);
            if !again && !key.is_empty() {
                put(row, dot.seq, key);
            }
        }
    }
}

impl Replica {
    /// Records that the documents after this key are installed without updating the dot index.
    pub(super) fn leave_unindexed(&mut self, after: Option<&Key>) {
        let known = self.settled.unindexed.as_ref();
        if known.is_none_or(|known| known.after.as_ref() > after) {
            let after = after.cloned();
            self.settled.unindexed = Some(Unindexed { after });
            self.settled.dirty = true;
        }
        let goes_on = |one: &Indexing| {
            let gathers = !one.complete && !one.is_writing();
            gathers && one.upto.as_ref() == after
        };
        if !self.indexing.as_ref().is_some_and(goes_on) {
            let unindexed = self.settled.unindexed.as_ref();
            let all = unindexed.is_some_and(|known| known.after.as_ref() == after);
            self.indexing = all.then(|| self.indexing_after(after.cloned()));
        }
        // Cancel the pulls being served: the index that they scan is no longer complete.
        for pull in std::mem::take(&mut self.serving) {
            let session = pull.session;
            let busy = Message::Busy { session };
            self.messages.push(Output::Send(pull.peer, busy));
        }
    }

    fn indexing_after(&self, after: Option<Key>) -> Indexing {
        Indexing::after(after, self.config.index_bytes)
    }

    /// Buffers the dots of a document from a snapshot, in its final state.
    pub(super) fn gather_taken(&mut self, key: &Key, document: &Document) {
        if let Some(indexing) = &mut self.indexing {
            indexing.gather(key, document);
        }
    }

    /// Notes that all documents of a snapshot range were applied.
    pub(super) fn buffered_upto(&mut self, upto: Option<&Key>) {
        if let Some(indexing) = &mut self.indexing {
            indexing.buffered_upto(upto.cloned());
        }
    }

    /// Whether the buffer must be flushed before more of the snapshot is applied.
    pub(super) fn index_is_full(&self) -> bool {
        self.indexing.as_ref().is_some_and(Indexing::is_writing)
    }

    /// Whether indexing is due, because the buffer is full or no more documents are arriving. Also
    /// true when an indexed snapshot has yet to be claimed.
    pub(super) fn indexes(&self) -> bool {
        let pull = self.pulling.as_ref().filter(|pull| pull.snapshot);
        let has_ended = pull.is_some_and(|pull| pull.last.is_some());
        let is_due = pull.is_none() || self.index_is_full();
        has_ended || self.settled.unindexed.is_some() && is_due
    }

    /// Performs one transaction's worth of indexing.
    pub(super) fn index_on(&mut self, now: Now, writer: &mut dyn Writer) -> Result<(), StoreError> {
        let Some(unindexed) = &self.settled.unindexed else {
            return Ok(());
        };
        if let Some(pull) = &mut self.pulling
            && pull.snapshot
        {
            pull.deadline = now.elapsed + self.config.pull_timeout;
        }
        let after = unindexed.after.clone();
        let kept = self.indexing.take();
        let mut indexing = kept.unwrap_or_else(|| self.indexing_after(after));
        if !indexing.is_writing() {
            self.gather(&mut indexing, writer)?;
            self.indexing = Some(indexing);
            return Ok(());
        }
        let mut bytes = 0;
        for _ in 0..self.config.index_rows {
            let Some((origin, row, dots)) = indexing.next_row() else {
                self.settled.dirty = true;
                self.settled.unindexed = match indexing.complete {
                    true => None,
                    false => Some(Unindexed {
                        after: indexing.upto.clone(),
                    }),
                };
                if !indexing.complete {
                    indexing.clear_flushed();
                    self.indexing = Some(indexing);
                }
                return Ok(());
            };
            let row = records::encode_dots_row(origin, row);
            writer.change(Table::Dots, &row, &mut |row| {
                indexing.fill_row(dots.clone(), row);
                bytes += row.len();
            })?;
            self.changed = true;
            if bytes >= STEP_BYTES {
                break;
            }
        }
        self.indexing = Some(indexing);
        Ok(())
    }

    /// Reads the next stored documents and buffers their dots.
    fn gather(&self, indexing: &mut Indexing, writer: &dyn Writer) -> Result<(), StoreError> {
        let after = indexing.upto.clone();
        let (mut seen, mut bytes) = (0, 0);
        let mut full = false;
        rows_after(writer, after.as_ref(), None, &mut |key, record| {
            // Corrupt rows are left for `verify` to report.
            if let Ok(record) = record {
                indexing.gather(&key, &record.document);
                bytes += record.document.weight();
            }
            seen += 1;
            indexing.upto = Some(key);
            full = seen >= self.config.chunk_changes || bytes >= STEP_BYTES;
            match full {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        })?;
        let upto = indexing.upto.clone().filter(|_| full);
        indexing.buffered_upto(upto);
        Ok(())
    }
}
