//! Moves the counters of generated ids with the writer, where the rows do not show their position.
//!
//! The writer records a counter with the rows if a default hides its numbers, before a response if a
//! request has moved it, and for the last time before it hands over. A poll finds the other jumps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Replica;
use crate::ID_STRIDE;
use crate::engine::Mode;
use crate::error::Result;
use crate::schema::{Column, Kind, Table};

/// The stride moves an id counter by less than this.
const JUMP_MIN: u64 = 2 * ID_STRIDE as u64;

/// A column with generated ids.
pub(super) struct IdColumn {
    /// `table.column`.
    name: String,
    pub(super) table: Arc<Table>,
    pub(super) column: Column,
}

impl IdColumn {
    /// Whether its default uses a sequence inside an expression, as in `'A-' || nextval(...)`.
    fn hides_ids(&self) -> bool {
        let is_plain =
            |default: &String| default.starts_with("nextval(") && default.ends_with("'::regclass)");
        let column = &self.column;
        column.sequence.is_some()
            && (column.kind != Kind::Int || !column.default.iter().all(is_plain))
    }
}

impl Replica {
    /// Records the id counters that have jumped or were set back, table after table for about `budget`.
    /// Only the writer does this, because the others' counters follow its own.
    pub(crate) fn capture_ids(&mut self, budget: Duration) -> Result<()> {
        if !self.dialect.has_slow_counters() {
            self.capture_jumps()?;
        }
        let (columns, deadline) = (self.id_columns(), Instant::now() + budget);
        let mut moved = BTreeMap::new();
        for _ in columns.iter().take_while(|_| Instant::now() < deadline) {
            self.upkeep.scan.id_turn = (self.upkeep.scan.id_turn + 1) % columns.len();
            let id = &columns[self.upkeep.scan.id_turn];
            let last = self.db.last_id(&id.table, &id.column)?;
            let is_reset = last.saturating_add(JUMP_MIN) < self.head.counters.id(&id.name);
            if is_reset || self.has_jumped(id, last, JUMP_MIN)? {
                moved.insert(id.name.clone(), last);
            }
        }
        self.commit_ids(moved)
    }

    /// Records all id counters that have jumped since the last call.
    pub(super) fn capture_jumps(&mut self) -> Result<()> {
        if self.config.shared {
            return Ok(());
        }
        let (mut moved, mut checked) = (BTreeMap::new(), BTreeMap::new());
        for (id, last) in self.read_ids(self.id_columns())? {
            let is_checked = self.upkeep.checked_ids.get(&id.name) == Some(&last);
            if !is_checked && self.has_jumped(&id, last, JUMP_MIN)? {
                moved.insert(id.name.clone(), last);
            }
            checked.insert(id.name, last);
        }
        self.commit_ids(moved)?;
        self.upkeep.checked_ids = checked;
        Ok(())
    }

    /// Records all id counters for the next writer, which must also avoid the ids of inserts that were
    /// rolled back. If its ids `are_apart` from this node's, small steps are not worth DDL.
    pub(crate) fn hand_over_ids(&mut self, are_apart: bool) -> Result<()> {
        let is_exact = !are_apart || !self.dialect.has_slow_counters();
        let (tolerance, mut moved) = (if is_exact { 0 } else { JUMP_MIN }, BTreeMap::new());
        for (id, last) in self.read_ids(self.id_columns())? {
            if self.has_jumped(&id, last, tolerance)? {
                moved.insert(id.name, last);
            }
        }
        self.commit_ids(moved)
    }

    /// Records, in the open transaction, the sequences whose numbers the rows of these tables hide.
    pub(super) fn capture_hidden_ids(&mut self, tables: &BTreeSet<u64>) -> Result<()> {
        if self.config.shared {
            return Ok(());
        }
        let tables = tables.iter().filter_map(|id| self.schema.tables.get(id));
        let hidden = tables.flat_map(id_columns).filter(IdColumn::hides_ids);
        for (id, last) in self.read_ids(hidden.collect())? {
            if last > self.head.counters.id(&id.name) {
                self.record_id(&id.name, last);
            }
        }
        Ok(())
    }

    /// Advances the counters that a delta has moved. MySQL's need DDL, and so [`Replica::follow_ids`].
    pub(super) fn follow_moved_ids(&mut self, names: &BTreeSet<&String>) -> Result<()> {
        if names.is_empty() {
            return Ok(());
        }
        for id in self
            .id_columns()
            .iter()
            .filter(|id| names.contains(&id.name))
        {
            let last = self.head.counters.id(&id.name);
            self.db.advance_ids(&id.table, &id.column, last)?;
        }
        Ok(())
    }

    /// Advances the id counters that are more than `tolerance` behind the writer's.
    pub(crate) fn follow_ids(&mut self, tolerance: u64) -> Result<()> {
        for id in self.id_columns() {
            if let Some(last) = self.head.counters.id(&id.name).checked_sub(tolerance)
                && last > 0
                && self.db.last_id(&id.table, &id.column)? < last
            {
                let statement = self
                    .db
                    .advance_ids(&id.table, &id.column, last + tolerance)?;
                self.ddl(statement.as_slice())?;
            }
        }
        Ok(())
    }

    /// The highest id that each column is known to have generated.
    pub(super) fn last_ids(&mut self) -> Result<BTreeMap<String, u64>> {
        let ids = self.read_ids(self.id_columns())?.into_iter();
        let highest = |(id, last): (IdColumn, u64)| {
            let recorded = self.head.counters.id(&id.name);
            (id.name, last.max(recorded))
        };
        Ok(ids.map(highest).collect())
    }

    /// Keeps every node from generating ids up to those of [`Replica::last_ids`] again.
    pub(crate) fn restore_ids(&mut self, ids: &BTreeMap<String, u64>) -> Result<()> {
        let mut ids = ids.clone();
        ids.retain(|name, id| *id > self.head.counters.id(name));
        self.commit_ids(ids)?;
        self.follow_ids(0)
    }

    pub(super) fn id_columns(&self) -> Vec<IdColumn> {
        self.schema.tables.values().flat_map(id_columns).collect()
    }

    /// Whether a counter is more than `tolerance` beyond what the other nodes can know.
    fn has_jumped(&mut self, id: &IdColumn, last: u64, tolerance: u64) -> Result<bool> {
        let mut known = self.head.counters.id(&id.name);
        if id.hides_ids() {
            return Ok(last > known);
        }
        if last.saturating_sub(known) > tolerance && id.table.generated_key() == Some(&id.column) {
            self.shadow()
                .records(id.table.id(), None, "ORDER BY id DESC LIMIT 1", |record| {
                    known = record.key.first().and_then(|id| id.unsigned()).unwrap_or(0);
                    Ok(())
                })?;
        }
        Ok(last.saturating_sub(known) > tolerance)
    }

    fn read_ids(&mut self, ids: Vec<IdColumn>) -> Result<Vec<(IdColumn, u64)>> {
        let columns: Vec<_> = ids.iter().map(|id| (&*id.table, &id.column)).collect();
        let last = self.db.last_ids(&columns)?;
        Ok(ids.into_iter().zip(last).collect())
    }

    fn commit_ids(&mut self, ids: BTreeMap<String, u64>) -> Result<()> {
        if ids.is_empty() {
            return Ok(());
        }
        self.transaction(Mode::Capture, |this| {
            ids.iter().for_each(|(name, id)| this.record_id(name, *id));
            Ok(())
        })
    }

    fn record_id(&mut self, name: &str, id: u64) {
        if let Ok(id) = i64::try_from(id) {
            self.head.counters.set_id(name, id);
            self.dot();
        }
    }
}

fn id_columns(table: &Arc<Table>) -> impl Iterator<Item = IdColumn> {
    let columns = table.stored().filter(|column| column.auto);
    columns.map(|column| IdColumn {
        name: format!("{}.{}", table.label(), column.name),
        table: table.clone(),
        column: column.clone(),
    })
}
