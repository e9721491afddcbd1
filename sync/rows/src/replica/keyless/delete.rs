//! Deletes a peer's rows from a table without a key.
//!
//! Each DELETE names a row's values, and without an index it scans the table. So once a delta's
//! deletions have taken about as long as writing the whole table would, the table is refilled instead.

use std::time::{Duration, Instant};

use basic_database_types::{Code, Error};

use crate::error::Result;
use crate::replica::audit::drift;
use crate::replica::conflicts::Work;
use crate::replica::deletions::Cost;
use crate::replica::{Replica, grouped};
use crate::schema::{Kind, Table};
use crate::value::Row;

/// Deletions that take less are never worth counting the table's rows.
const BUDGET_MIN: Duration = Duration::from_millis(100);
const REFILL_TIME_PER_ROW: Duration = Duration::from_micros(20);

impl Replica {
    /// Deletes one copy for each of `rows`. Returns false if the table must be refilled instead.
    pub(in crate::replica) fn delete_copies(
        &mut self,
        table: &Table,
        rows: Vec<&Row>,
        work: &mut Work,
    ) -> Result<bool> {
        for (row, copies) in grouped(rows.into_iter().map(|row| (row, ()))) {
            self.check_triggers(&table.label())?;
            self.inspection.rowids_are_stable = false;
            let (began, copies) = (Instant::now(), copies.len() as u64);
            let sql = self.dialect.delete_copies(table, row, copies);
            if self.db.execute(&sql)? < copies {
                self.check_not_written(table)?;
                // A migration may have changed the values, and MySQL may print JSON differently.
                let may_read_differently = self.head.migrating.is_some()
                    || table.stored().any(|column| column.kind == Kind::Json);
                if may_read_differently && work.deletions.is_some() {
                    return Ok(false);
                }
                self.check_fingerprint()?;
                return Err(drift(&table.label()));
            }
            if let Some(deletions) = &mut work.deletions {
                let cost = deletions.0.entry(table.id()).or_default();
                cost.spent += began.elapsed();
                if self.exceeds_budget(table, cost)? && !self.has_entries(table)? {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Empties a table, and leaves it to [`Replica::settle`] to insert the rows of its records.
    pub(in crate::replica) fn refill_multiset(
        &mut self,
        table: &Table,
        work: &mut Work,
    ) -> Result<()> {
        self.delete_rows(table, None)?;
        self.check_not_written(table)?;
        self.stage_records(table, work)
    }

    fn exceeds_budget(&mut self, table: &Table, cost: &mut Cost) -> Result<bool> {
        if cost.budget.is_none() && cost.spent > BUDGET_MIN {
            let rows = u32::try_from(self.shadow().count(table)?).unwrap_or(u32::MAX);
            cost.budget = Some(REFILL_TIME_PER_ROW * rows);
        }
        Ok(cost.budget.is_some_and(|budget| cost.spent > budget))
    }

    /// The next round captures the write, and then applies the delta again.
    fn check_not_written(&mut self, table: &Table) -> Result<()> {
        if self.has_entries(table)? {
            let message = "it was written here while a peer's rows were being applied";
            return Err(Error::new(Code::Busy, message));
        }
        Ok(())
    }

    fn has_entries(&mut self, table: &Table) -> Result<bool> {
        let (outbox, id) = (self.dialect.own("outbox"), table.id());
        let sql = format!("SELECT 1 FROM {outbox} WHERE tbl = {id} LIMIT 1");
        Ok(self.db.scalar(&sql, &[])?.is_true())
    }
}
