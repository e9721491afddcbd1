//! Memtables, and merged reads across several of them.

use std::iter::Peekable;
use std::ops::ControlFlow;

use super::super::{Reader, RowChange, StoreError, Table, Visit};
use super::rows::Rows;

/// The approximate memory overhead per row.
const ROW_OVERHEAD_BYTES: usize = 96;

/// The last change of each row: its new value, or `None` where it was removed.
#[derive(Clone, Debug, Default)]
pub(super) struct Batch {
    tables: [Rows; Table::ALL.len()],
    bytes: usize,
}

impl Batch {
    /// Sets or removes a row.
    pub(super) fn set(&mut self, table: Table, key: Vec<u8>, value: Option<Vec<u8>>) {
        let size = |value: &Option<Vec<u8>>| value.as_ref().map_or(0, Vec::len);
        self.bytes += size(&value);
        let key_bytes = key.len();
        match self.tables[table.index()].insert(key, value) {
            Some(before) => self.bytes -= size(&before),
            None => self.bytes += key_bytes + ROW_OVERHEAD_BYTES,
        }
    }

    /// Modifies a row in place if this batch has it. Returns whether it did.
    pub(super) fn change(
        &mut self,
        table: Table,
        key: &[u8],
        change: &mut dyn FnMut(&mut Vec<u8>),
    ) -> bool {
        let Some(row) = self.tables[table.index()].get_mut(key) else {
            return false;
        };
        let mut value = row.take().unwrap_or_default();
        self.bytes -= value.len();
        change(&mut value);
        self.bytes += value.len();
        *row = Some(value).filter(|value| !value.is_empty());
        true
    }

    /// Merges a later batch into this one.
    pub(super) fn absorb(&mut self, later: Batch) {
        for (table, rows) in Table::ALL.into_iter().zip(later.tables) {
            for (key, value) in rows.into_rows() {
                self.set(table, key, value);
            }
        }
    }

    /// The approximate memory use.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tables.iter().all(Rows::is_empty)
    }

    /// All changes, by table and key.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Table, &[u8], Option<&[u8]>)> {
        let tables = Table::ALL.into_iter().zip(&self.tables);
        tables.flat_map(|(table, rows)| {
            let rows = rows.range(&[], None);
            rows.map(move |(key, value)| (table, key, value))
        })
    }

    /// The changes of one table.
    pub(super) fn rows(&self, table: Table) -> &Rows {
        &self.tables[table.index()]
    }
}

/// Memtables, newest first, layered over a base.
pub(super) struct View<'l> {
    memtables: [Option<&'l Batch>; 3],
    base: &'l dyn Reader,
}

impl<'l> View<'l> {
    pub(super) fn new(memtables: [Option<&'l Batch>; 3], base: &'l dyn Reader) -> Self {
        Self { memtables, base }
    }
}

impl Reader for View<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let mut memtables = self.memtables.iter().flatten();
        match memtables.find_map(|layer| layer.rows(table).get(key)) {
            Some(changed) => Ok(changed.clone()),
            None => self.base.get(table, key),
        }
    }

    fn scan(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        if to.is_some_and(|to| to <= from) {
            return Ok(());
        }
        let mut changes = Merged {
            memtables: self
                .memtables
                .map(|layer| layer.map(|layer| layer.rows(table).range(from, to).peekable())),
        };
        let mut flow = ControlFlow::Continue(());
        let mut next = changes.next_key();
        self.base.scan(table, from, to, &mut |key, value| {
            // Most rows lie before the next change.
            if next.is_none_or(|next| key < next) {
                flow = visit(key, value);
                return flow;
            }
            // Visit the changes before the base's row, then the row or the change that shadows it.
            flow = changes.visit_before(Some(key), visit);
            if flow.is_break() {
                return flow;
            }
            flow = match changes.take_at(key) {
                Some(Some(changed)) => visit(key, changed),
                Some(None) => ControlFlow::Continue(()),
                None => visit(key, value),
            };
            next = changes.next_key();
            flow
        })?;
        if flow.is_continue() {
            let _ = changes.visit_before(None, visit);
        }
        Ok(())
    }
}

/// Merges the memtables in key order. For each key, the newest memtable wins.
struct Merged<I: Iterator> {
    memtables: [Option<Peekable<I>>; 3],
}

impl<'l, I: Iterator<Item = RowChange<'l>>> Merged<I> {
    fn next_key(&mut self) -> Option<&'l [u8]> {
        let heads = self.memtables.iter_mut().flatten();
        heads
            .filter_map(|rows| rows.peek().map(|(key, _)| *key))
            .min()
    }

    /// Consumes the changes to `key` if it is the next key, and returns the newest.
    fn take_at(&mut self, key: &[u8]) -> Option<Option<&'l [u8]>> {
        let mut newest = None;
        for rows in self.memtables.iter_mut().flatten() {
            if let Some((_, value)) = rows.next_if(|(next, _)| *next == key) {
                newest = newest.or(Some(value));
            }
        }
        newest
    }

    /// Visits the rows before a key, or all remaining rows.
    fn visit_before(&mut self, before: Option<&[u8]>, visit: &mut Visit<'_>) -> ControlFlow<()> {
        while let Some(key) = self.next_key() {
            if before.is_some_and(|before| key >= before) {
                break;
            }
            if let Some(Some(value)) = self.take_at(key) {
                visit(key, value)?;
            }
        }
        ControlFlow::Continue(())
    }
}
