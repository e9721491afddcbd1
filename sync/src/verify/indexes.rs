//! Checks a store's internal consistency. Every write of every document must be in the dot index
//! and the version vector, and its last change in the feed. Every index and feed row must point to
//! a matching document.
//!
//! Each range is checked in one read snapshot, where all tables must agree because they change in
//! one transaction. The stored digest needs all documents at one point in time and is checked in
//! `protocol/repair.rs`.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::survey::STRETCH_BYTES;
use crate::model::document::Document;
use crate::model::{Dot, VersionVector};
use crate::storage::chunks::{CHUNK, Chunk, row_of};
use crate::storage::repair::Mend;
use crate::storage::state::{self, FeedEnds, each};
use crate::storage::{self, Reader, StoreError, Table, Unindexed, records};

/// Approximate limit on the lookups per batch.
const LOOKUPS_MAX: usize = 256;
/// A batch ends once it has this many faults. Any others are found after these are repaired.
pub const FAULTS_MAX: usize = 256;

/// The position at which a check resumes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Place {
    /// The table.
    pub stage: Stage,
    /// The first row to check.
    pub row: Bytes,
}

/// The tables in the order in which they are checked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Stage {
    /// The documents, checked against the index, the vector and the feed.
    #[default]
    Entries,
    /// The dot index, checked against the documents.
    Dots,
    /// The feed, checked against the documents and for missing positions.
    Feed,
}

/// An inconsistency between a store's tables.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fault {
    /// The kind of fault.
    pub kind: FaultKind,
    /// The affected key of `entries`; empty if there is none.
    pub key: Bytes,
    /// The affected write, if any.
    pub dot: Option<Dot>,
    /// The affected feed position; 0 if there is none.
    pub position: u64,
}

/// What is wrong.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FaultKind {
    /// A key that is not a valid document name.
    KeyUnreadable,
    /// A document that cannot be decoded.
    EntryUnreadable,
    /// A write of a document is not in the index.
    DotMissing,
    /// The index lists a write that is not in the document.
    DotStray,
    /// A write of a document is not in the version vector.
    VectorLacks,
    /// A document's last change is not in the feed.
    FeedMissing,
    /// The feed lists a position as a document's last change, but the document disagrees.
    FeedStray,
    /// A feed position has neither a current nor a past version of a document.
    FeedHole,
    /// A row of the index or of the feed cannot be decoded.
    RowUnreadable,
    /// The stored digest does not match the documents.
    Digest,
}

impl Fault {
    /// The repair for this fault, if it can be fixed without a backup.
    pub fn remedy(&self) -> Option<Mend> {
        let key = self.key.clone();
        match (self.kind, self.dot) {
            (FaultKind::DotMissing | FaultKind::VectorLacks | FaultKind::FeedMissing, _) => {
                Some(Mend::Entry { key })
            }
            (FaultKind::DotStray | FaultKind::RowUnreadable, Some(dot)) => {
                Some(Mend::Dot { dot, key })
            }
            (FaultKind::FeedStray | FaultKind::FeedHole | FaultKind::RowUnreadable, None)
                if self.position > 0 =>
            {
                Some(Mend::Feed {
                    position: self.position,
                })
            }
            _ => None,
        }
    }
}

/// Whether the dot index maps this write to this key.
///
/// # Errors
/// [`StoreError`].
pub fn names(reader: &dyn Reader, dot: Dot, key: &[u8]) -> Result<bool, StoreError> {
    let row = row_of(dot.seq);
    let bytes = reader.get(Table::Dots, &records::encode_dots_row(dot.origin, row))?;
    let bytes = bytes.unwrap_or_default();
    let found = Chunk::new(Table::Dots, row, &bytes)
        .map_while(Result::ok)
        .find(|(seq, _)| *seq == dot.seq);
    Ok(found.is_some_and(|(_, named)| named == key))
}

/// Whether the feed lists this position as the last change of this key.
///
/// # Errors
/// [`StoreError`].
pub fn is_last(reader: &dyn Reader, position: u64, key: &[u8]) -> Result<bool, StoreError> {
    Ok(last_at(reader, position)?.is_some_and(|named| named == key))
}

/// The key whose last change is at this position, according to the feed.
///
/// # Errors
/// [`StoreError`].
pub fn last_at(reader: &dyn Reader, position: u64) -> Result<Option<Vec<u8>>, StoreError> {
    let row = row_of(position);
    let bytes = reader.get(Table::Feed, &row.to_be_bytes())?;
    let bytes = bytes.unwrap_or_default();
    let found = Chunk::new(Table::Feed, row, &bytes)
        .map_while(Result::ok)
        .find(|(found, _)| *found == position);
    Ok(found.map(|(_, named)| named.to_vec()))
}

/// The result of checking one batch.
#[derive(Clone, Debug, Default)]
pub struct Checked {
    /// The number of rows checked.
    pub rows: u64,
    /// The faults found.
    pub faults: Vec<Fault>,
    /// Where to resume; `None` when all tables are done.
    pub next: Option<Place>,
}

/// Checks one batch of rows of one table.
///
/// # Errors
/// [`StoreError`].
pub fn check(reader: &dyn Reader, from: &Place) -> Result<Checked, StoreError> {
    let settled = storage::settlement(reader)?;
    let mut check = Check {
        reader,
        vector: state::vector(reader)?,
        bootstrapping: settled.fill.is_some(),
        unindexed: settled.unindexed,
        ends: state::feed_ends(reader)?,
        faults: Vec::new(),
        rows: 0,
        lookups: 0,
    };
    let next = match from.stage {
        Stage::Entries => check
            .walk(Table::Entries, from, Check::entry)?
            .unwrap_or_else(|| Place::begin(Stage::Dots)),
        Stage::Dots => check
            .walk(Table::Dots, from, Check::dots)?
            .unwrap_or_else(|| Place::begin(Stage::Feed)),
        Stage::Feed => {
            let next = check.feed(&from.row)?;
            return Ok(check.done(next));
        }
    };
    Ok(check.done(Some(next)))
}

impl Place {
    fn begin(stage: Stage) -> Self {
        Self {
            stage,
            row: Bytes::new(),
        }
    }
}

struct Check<'r> {
    reader: &'r dyn Reader,
    vector: VersionVector,
    /// Whether a snapshot is being installed.
    bootstrapping: bool,
    unindexed: Option<Unindexed>,
    ends: FeedEnds,
    faults: Vec<Fault>,
    rows: usize,
    lookups: usize,
}

impl Check<'_> {
    /// Checks one batch of a table's rows. Returns where to resume.
    fn walk(
        &mut self,
        table: Table,
        from: &Place,
        look: impl Fn(&mut Self, &[u8], &[u8]) -> Result<(), StoreError>,
    ) -> Result<Option<Place>, StoreError> {
        let (mut bytes, mut next) = (0, None);
        each(self.reader, table, &from.row, None, |key, row| {
            if self.is_full() || bytes >= STRETCH_BYTES {
                let row = Bytes::copy_from_slice(key);
                let stage = from.stage;
                next = Some(Place { stage, row });
                return Ok(ControlFlow::Break(()));
            }
            self.rows += 1;
            self.lookups += 1;
            bytes += key.len() + row.len();
            look(self, key, row)?;
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(next)
    }

    fn is_full(&self) -> bool {
        self.lookups >= LOOKUPS_MAX || self.faults.len() >= FAULTS_MAX
    }

    fn done(self, next: Option<Place>) -> Checked {
        Checked {
            rows: u64::try_from(self.rows).unwrap_or(u64::MAX),
            faults: self.faults,
            next,
        }
    }

    fn found(&mut self, kind: FaultKind, key: &[u8], dot: Option<Dot>, position: u64) {
        self.faults.push(Fault {
            kind,
            key: Bytes::copy_from_slice(key),
            dot,
            position,
        });
    }

    fn entry(&mut self, key: &[u8], row: &[u8]) -> Result<(), StoreError> {
        let Ok(name) = records::decode_key(key) else {
            self.found(FaultKind::KeyUnreadable, key, None, 0);
            return Ok(());
        };
        let Ok(record) = records::decode_entry(row) else {
            self.found(FaultKind::EntryUnreadable, key, None, 0);
            return Ok(());
        };
        // Documents from a snapshot in progress are not indexed yet, and are not claimed until all of them are.
        let is_to_be_indexed = |one: &Unindexed| Some(&name) > one.after.as_ref();
        let indexed = !self.unindexed.as_ref().is_some_and(is_to_be_indexed);
        for write in record.document.writes().iter().filter(|_| indexed) {
            self.lookups += 1;
            let dot = write.version.dot;
            if !names(self.reader, dot, key)? {
                self.found(FaultKind::DotMissing, key, Some(dot), 0);
            }
            if !self.bootstrapping && !self.vector.contains(dot) {
                self.found(FaultKind::VectorLacks, key, Some(dot), 0);
            }
        }
        let position = record.position;
        let is_there = position <= self.ends.floor
            || (position <= self.ends.head && is_last(self.reader, position, key)?);
        if !is_there {
            self.found(FaultKind::FeedMissing, key, None, position);
        }
        Ok(())
    }

    fn dots(&mut self, key: &[u8], row: &[u8]) -> Result<(), StoreError> {
        let Ok((origin, number)) = records::decode_dots_row(key) else {
            self.found(FaultKind::RowUnreadable, key, None, 0);
            return Ok(());
        };
        for item in Chunk::new(Table::Dots, number, row) {
            let Ok((seq, named)) = item else {
                let seq = number.saturating_mul(CHUNK).max(1);
                self.found(FaultKind::RowUnreadable, &[], Some(Dot { origin, seq }), 0);
                break;
            };
            self.lookups += 1;
            let dot = Dot { origin, seq };
            let document = self.document(named)?;
            if !document.is_some_and(|(document, _)| has(&document, dot)) {
                self.found(FaultKind::DotStray, named, Some(dot), 0);
            }
        }
        Ok(())
    }

    /// Checks feed rows by number, so that a missing row is detected. Returns where to resume.
    fn feed(&mut self, from: &[u8]) -> Result<Option<Place>, StoreError> {
        let FeedEnds { head, floor, .. } = self.ends;
        let from = from.try_into().map_or(0, u64::from_be_bytes);
        for number in from.max(row_of(floor + 1))..=row_of(head) {
            if self.is_full() {
                let row = Bytes::copy_from_slice(&number.to_be_bytes());
                let stage = Stage::Feed;
                return Ok(Some(Place { stage, row }));
            }
            self.rows += 1;
            self.lookups += 1;
            self.feed_row(number)?;
        }
        Ok(None)
    }

    fn feed_row(&mut self, number: u64) -> Result<(), StoreError> {
        let row = self.reader.get(Table::Feed, &number.to_be_bytes())?;
        let row = row.unwrap_or_default();
        let first = (number * CHUNK).max(self.ends.floor + 1);
        let last = (number * CHUNK + CHUNK - 1).min(self.ends.head);
        let mut live = Vec::new();
        for item in Chunk::new(Table::Feed, number, &row) {
            let Ok((position, named)) = item else {
                self.found(FaultKind::RowUnreadable, &[], None, first);
                break;
            };
            self.lookups += 1;
            live.push(position);
            let document = self.document(named)?;
            let is_kept = (first..=last).contains(&position);
            if is_kept && document.is_none_or(|(_, at)| at != position) {
                self.found(FaultKind::FeedStray, named, None, position);
            }
        }
        for position in first..=last {
            let past = || self.reader.get(Table::Past, &position.to_be_bytes());
            self.lookups += 1;
            if !live.contains(&position) && past()?.is_none() {
                self.found(FaultKind::FeedHole, &[], None, position);
            }
        }
        Ok(())
    }

    fn document(&self, key: &[u8]) -> Result<Option<(Document, u64)>, StoreError> {
        let row = self.reader.get(Table::Entries, key)?;
        let record = row.and_then(|row| records::decode_entry(&row).ok());
        Ok(record.map(|record| (record.document, record.position)))
    }
}

/// Whether a document contains any part of a write.
pub fn has(document: &Document, dot: Dot) -> bool {
    let mut writes = document.writes().iter();
    writes.any(|write| write.version.dot == dot)
}
