//! Periodic work: the id stride and garbage collection.

use std::collections::{BTreeMap, BTreeSet};

use basic_database_types::{Code, Error};

use super::shadow::TOMBSTONE;
use super::{Replica, now_micros};
use crate::ID_STRIDE;
use crate::engine::Mode;
use crate::error::Result;
use crate::schema::{Column, Table};
use crate::vector::Vector;

/// The ids that a new writer leaves unused, per unit of its offset.
const ID_GAP: u64 = 1000;
/// Every poll scans PostgreSQL's dead outbox entries, and autovacuum comes once a minute at best.
const VACUUM_AFTER: u64 = 2000;

/// What periodic work remembers.
#[derive(Default)]
pub(crate) struct Upkeep {
    pub(super) scan: super::audit::Scan,
    /// By table, the highest id that arrived already withheld or deleted.
    pub(super) uninserted: BTreeMap<u64, u64>,
    /// By `table.column`, the counter when it was last checked for a jump.
    pub(super) checked_ids: BTreeMap<String, u64>,
    /// Outbox entries deleted since the last VACUUM.
    pub(super) drained: u64,
    /// The tables that they were about, until the worker takes them.
    pub(crate) drained_tables: BTreeSet<String>,
    /// The same for the tables without a key.
    pub(crate) written_multisets: BTreeSet<String>,
    /// The number of withheld rows, unless it has changed since it was counted.
    pub(super) conflict_count: Option<u64>,
    pub(super) left_out: super::left_out::LeftOut,
}

impl Replica {
    /// Sets the id stride. Returns whether it is in force, and what the operator should know.
    pub(crate) fn keep_ids_apart(&mut self, offset: Option<u32>) -> Result<(bool, Option<Error>)> {
        if !self.config.id_stride {
            return self.remove_stride().map(|()| (false, None));
        }
        let problem = |cause: &str| {
            Error::new(
                Code::Ids,
                format!("generated ids may collide with other nodes': {cause}"),
            )
        };
        let Some(offset) = offset else {
            return Ok((
                false,
                Some(
                    problem(&format!("this node has none of the {ID_STRIDE} id offsets"))
                        .next("remove unused nodes"),
                ),
            ));
        };
        let tables: Vec<_> = self.schema.tables.values().map(|table| &**table).collect();
        let Some(statements) = self.db.stride(&tables, ID_STRIDE, offset)? else {
            let (cause, next) = match self.dialect.is_embedded() {
                false => (
                    "something else changes auto_increment_offset",
                    "run one database server per node",
                ),
                _ if self.config.writes_anywhere => (
                    "SQLite has no id stride",
                    "set [database] writes = \"preferred\"",
                ),
                _ => return Ok((false, None)),
            };
            return Ok((false, Some(problem(cause).next(next))));
        };
        match self.ddl(&statements) {
            Err(error) if error.code == Code::Privilege => {
                return Ok((false, Some(problem(&error.message).next(error.next))));
            }
            other => other?,
        }
        let mut columns = self.schema.tables.values().flat_map(|table| &table.columns);
        if columns.any(|column| column.increment.is_some()) {
            return Ok((false, None));
        }
        if let Some(name) = self
            .catalog
            .object_names
            .iter()
            .find(|name| name.starts_with("sequence "))
        {
            let next =
                "make it the default of its column, or give it a range of its own on each node";
            return Ok((
                false,
                Some(problem(&format!("{name} belongs to no column")).next(next)),
            ));
        }
        let stale = (self.db.unstrided_connections()? > 0).then(|| {
            problem("some connections were opened before the id stride was set").next(format!(
                "restart the application, and put auto_increment_increment={ID_STRIDE} and auto_increment_offset={offset} in this server's my.cnf"
            ))
        });
        Ok((true, stale.or_else(|| self.small_key())))
    }

    /// Names a generated column that the stride fills within a few thousand rows.
    fn small_key(&self) -> Option<Error> {
        self.schema.tables.values().find_map(|table| {
            let column = table.stored().find(|column| column.auto && is_small(column))?;
            let message = format!(
                "column {} is a {}, and ids advance in steps of {ID_STRIDE}, so they will soon run out",
                column.name, column.data_type
            );
            let error = Error::new(Code::Ids, message).table(&table.label());
            Some(error.next("widen the column, or set [database] id_stride = false on all nodes"))
        })
    }

    pub(super) fn remove_stride(&mut self) -> Result<()> {
        let tables: Vec<_> = self
            .catalog
            .tables
            .values()
            .map(|local| &local.table)
            .collect();
        let statements = self.db.stride(&tables, 1, 1)?;
        self.ddl(&statements.unwrap_or_default())
    }

    /// The counter of a table's generated key, or zero.
    pub(super) fn last_id(&mut self, table: &Table) -> Result<u64> {
        table
            .generated_key()
            .map_or(Ok(0), |column| self.db.last_id(table, column))
    }

    /// Keeps ids up to `id` from being generated. A token may carry one whose row is gone.
    pub(super) fn reserve_ids(&mut self, table: &Table, id: u64) -> Result<()> {
        match table.generated_key() {
            Some(column) if self.db.last_id(table, column)? < id => {
                let statement = self.db.advance_ids(table, column, id)?;
                self.ddl(statement.as_slice())
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn avoid_withheld_ids(&mut self) -> Result<()> {
        for (table, ids) in self
            .schema
            .by_table(self.upkeep.uninserted.clone().into_iter().collect())
        {
            self.reserve_ids(&table, ids[0])?;
        }
        self.upkeep.uninserted.clear();
        Ok(())
    }

    /// Jumps over the ids that a failed writer may have used for commits that have not arrived.
    pub(crate) fn skip_ids(&mut self, offset: u32) -> Result<()> {
        for id in self.id_columns().iter().filter(|id| !is_small(&id.column)) {
            let last = self.db.last_id(&id.table, &id.column)?;
            let skipped = last.saturating_add(ID_GAP * u64::from(offset));
            let statement = self.db.advance_ids(&id.table, &id.column, skipped)?;
            self.ddl(statement.as_slice())?;
        }
        Ok(())
    }

    /// Deletes the tombstones that are old enough and causally stable. `others` has the vector of
    /// every other node, or is `None` if one is unknown. `released` is what a linked cluster has.
    pub(crate) fn collect_garbage(
        &mut self,
        others: Option<Vec<Vector>>,
        released: Option<&Vector>,
    ) -> Result<()> {
        if self.upkeep.drained >= VACUUM_AFTER {
            // Truncation takes a lock that blocks the application, so it is kept for large backlogs.
            let truncate = std::mem::take(&mut self.upkeep.drained) > 10 * VACUUM_AFTER;
            self.db.vacuum_outbox(truncate)?;
        }
        let (since, mut checkpoint) = self.head.checkpoint.clone();
        released.inspect(|released| checkpoint.meet(released));
        let stable = |other: &Vector| other.covers(&checkpoint) && self.head.vector.covers(other);
        let old =
            u128::from(now_micros().saturating_sub(since)) >= self.config.tombstone_age.as_micros();
        if !old || !others.is_some_and(|others| others.iter().all(stable)) {
            return Ok(());
        }
        self.transaction(Mode::Capture, |this| {
            for dot in checkpoint
                .dots()
                .filter(|dot| !this.head.collected.contains(*dot))
            {
                let mut sql = this.dialect.sql(format!(
                    "DELETE FROM {} WHERE state = {TOMBSTONE} AND origin = ",
                    this.dialect.own("shadow")
                ));
                sql.bind(dot.origin)
                    .push(" AND seq > ")
                    .bind(this.head.collected.of(dot.origin));
                this.db.execute(sql.push(" AND seq <= ").bind(dot.seq))?;
            }
            this.head.low_watermark.join(&checkpoint);
            this.head.collected.join(&checkpoint);
            this.head.checkpoint = (now_micros(), this.head.vector.clone());
            Ok(())
        })
    }
}

fn is_small(column: &Column) -> bool {
    ["tiny", "small"]
        .iter()
        .any(|size| column.data_type.starts_with(size))
}
