//! Row checksums, because redb does not verify its page checksums on reads.
//!
//! The table `checksums` maps a table's index and a row's key to 8 bytes of BLAKE3 over key
//! and value. Older agents ignore it, so the format number is unchanged and a rollback works.
//! Their commits change `meta` without its checksums, which is how [`are_current`] notices them.
//!
//! Indexes have no checksums: a deep verification checks them against the documents.

use std::collections::BTreeSet;
use std::ops::{Bound, ControlFlow};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition, TableError};

use super::{
    Definition, Tables, ascending, database_error, definition, storage_error, table_error,
};
use crate::storage::{Reader, RowChange, StoreError, Table, Visit, Writer};

pub(super) const CHECKSUMS: Definition = TableDefinition::new("checksums");
/// The maximum number of corrupt keys recorded. Others are recorded when they are next read.
const CORRUPT_MAX: usize = 1024;

pub(super) type Corrupt = Arc<Mismatches>;

/// The checksum failures found so far.
#[derive(Debug, Default)]
pub(super) struct Mismatches {
    /// Keys of `entries`.
    pub(super) keys: Mutex<BTreeSet<Vec<u8>>>,
    /// The first table with a corrupt key or corrupt replication state.
    pub(super) table: OnceLock<Table>,
}

fn is_covered(table: Table) -> bool {
    !matches!(table, Table::Dots | Table::Feed | Table::Expiries)
}

fn sum_key(table: Table, key: &[u8]) -> Vec<u8> {
    [&[table.index_u8()], key].concat()
}

fn checksum(key: &[u8], value: &[u8]) -> [u8; 8] {
    let mut hasher = blake3::Hasher::new();
    let mut sum = [0; 8];
    sum.copy_from_slice(&hasher.update(key).update(value).finalize().as_bytes()[..8]);
    sum
}

/// Whether the last writer of the file maintained the checksums.
pub(super) fn are_current(database: &Database) -> Result<bool, StoreError> {
    let transaction = database.begin_read().map_err(database_error)?;
    let sums = match transaction.open_table(CHECKSUMS) {
        Err(TableError::TableDoesNotExist(_)) => return Ok(false),
        sums => sums.map_err(table_error)?,
    };
    let meta = transaction
        .open_table(definition(Table::Meta))
        .map_err(table_error)?;
    for row in meta.iter().map_err(storage_error)? {
        let (key, value) = row.map_err(storage_error)?;
        if !matches(&sums, Table::Meta, key.value(), Some(value.value()))? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Computes all checksums in one transaction. The caller has verified the file's pages.
pub(super) fn rebuild(database: &Database) -> Result<(), StoreError> {
    let mut transaction = database.begin_write().map_err(database_error)?;
    transaction.set_quick_repair(true);
    transaction.delete_table(CHECKSUMS).map_err(table_error)?;
    let mut sums = transaction.open_table(CHECKSUMS).map_err(table_error)?;
    for table in Table::ALL.into_iter().filter(|table| is_covered(*table)) {
        let rows = transaction
            .open_table(definition(table))
            .map_err(table_error)?;
        for row in rows.iter().map_err(storage_error)? {
            let (key, value) = row.map_err(storage_error)?;
            let sum = checksum(key.value(), value.value());
            sums.insert(&sum_key(table, key.value())[..], &sum[..])
                .map_err(storage_error)?;
        }
    }
    drop(sums);
    transaction.commit().map_err(database_error)
}

/// Whether a row, or its absence, is what was written.
fn matches(
    sums: &impl ReadableTable<&'static [u8], &'static [u8]>,
    table: Table,
    key: &[u8],
    value: Option<&[u8]>,
) -> Result<bool, StoreError> {
    let sum = sums.get(&sum_key(table, key)[..]).map_err(storage_error)?;
    Ok(match (sum, value) {
        (Some(sum), Some(value)) => sum.value() == checksum(key, value),
        (None, None) => true,
        _ => false,
    })
}

/// Tables that maintain checksums on writes and verify them on reads.
pub(super) struct Checked<T> {
    pub(super) rows: Tables<T>,
    pub(super) sums: T,
    pub(super) corrupt: Corrupt,
}

impl<T> Checked<T> {
    /// The value returned for a corrupt row. A document becomes a record that cannot be decoded,
    /// not an error, so that verification, repair and trimming can still get past it.
    fn withhold(&self, table: Table, key: &[u8], value: &[u8]) -> Result<Vec<u8>, StoreError> {
        let header = match table {
            Table::Entries => {
                let mut corrupt = self.corrupt.keys.lock();
                if corrupt.len() < CORRUPT_MAX {
                    corrupt.insert(key.to_vec());
                }
                // Up to the feed position, which a repair checks and reuses.
                48
            }
            // Position 0 holds the totals of a key's history, which can start again from zero.
            Table::History if key.ends_with(&[0; 8]) => return Ok(vec![0; 24]),
            // Keep the timestamp, which history trimming uses.
            Table::History => 8,
            Table::Past => 0,
            _ => return Err(self.unrepairable(table, "its checksum is wrong")),
        };
        let mut record = value[..header.min(value.len())].to_vec();
        record.resize(value.len(), 0xff);
        Ok(record)
    }

    fn unrepairable(&self, table: Table, detail: &'static str) -> StoreError {
        self.corrupt.table.get_or_init(|| table);
        StoreError::Damaged { table, detail }
    }
}

impl<T: ReadableTable<&'static [u8], &'static [u8]>> Reader for Checked<T> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let value = self.rows.get(table, key)?;
        if !is_covered(table) || matches(&self.sums, table, key, value.as_deref())? {
            return Ok(value);
        }
        self.withhold(table, key, &value.unwrap_or_default())
            .map(Some)
    }

    fn scan(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        if !is_covered(table) || to.is_some_and(|to| to <= from) {
            return self.rows.scan(table, from, to, visit);
        }
        let first = sum_key(table, from);
        let end = to.map_or_else(|| vec![table.index_u8() + 1], |to| sum_key(table, to));
        let bounds = (Bound::Included(&first[..]), Bound::Excluded(&end[..]));
        let mut sums = self.sums.range(bounds).map_err(storage_error)?;
        let bounds = (
            Bound::Included(from),
            to.map_or(Bound::Unbounded, Bound::Excluded),
        );
        let mut rows = self.rows.of(table).range(bounds).map_err(storage_error)?;
        let mut next_row = || rows.next().transpose().map_err(storage_error);
        let mut next_sum = || sums.next().transpose().map_err(storage_error);
        loop {
            let flow = match (next_row()?, next_sum()?) {
                (None, None) => ControlFlow::Break(()),
                (Some((key, value)), Some((of, sum)))
                    if of.value().get(1..) == Some(key.value()) =>
                {
                    let (key, value) = (key.value(), value.value());
                    match sum.value() == checksum(key, value) {
                        true => visit(key, value),
                        false => visit(key, &self.withhold(table, key, value)?),
                    }
                }
                // With a wrong key, the order of the tree cannot be trusted either.
                _ => return Err(self.unrepairable(table, "a key is corrupt or missing")),
            };
            if flow.is_break() {
                return Ok(());
            }
        }
    }
}

impl Writer for Checked<redb::Table<'_, &'static [u8], &'static [u8]>> {
    fn insert(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        self.apply(table, &mut std::iter::once((key, Some(value))))
    }

    fn remove(&mut self, table: Table, key: &[u8]) -> Result<(), StoreError> {
        self.apply(table, &mut std::iter::once((key, None)))
    }

    fn apply<'r>(
        &mut self,
        table: Table,
        changes: &mut dyn Iterator<Item = RowChange<'r>>,
    ) -> Result<(), StoreError> {
        let mut sums = Vec::new();
        let mut changes = changes.inspect(|(key, value)| {
            if is_covered(table) {
                sums.push((sum_key(table, key), value.map(|value| checksum(key, value))));
            }
        });
        ascending::apply(self.rows.of_mut(table), &mut changes)?;
        let mut sums = sums
            .iter()
            .map(|(key, sum)| (&key[..], sum.as_ref().map(|sum| &sum[..])));
        ascending::apply(&mut self.sums, &mut sums)
    }
}
