//! Compares tables with the shadow: to backfill it, in the background, and for `verify`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use basic_database_types::{Code, Difference, Error};
use serde::{Deserialize, Serialize};

use super::capture::Change;
use super::rows::Pair;
use super::{Replica, now_micros};
use crate::engine::Mode;
use crate::error::Result;
use crate::schema::{Kind, Table, table_id};
use crate::spool::PAGE_ROWS;
use crate::value::Key;

const SCAN_ROWS: usize = 100;
/// The differences that are reported for one table.
const DIFFERENCES_MAX: usize = 20;

/// Which differences are captured as writes. Any other is drift.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Trust {
    /// The table is new, or a migration has changed its rows.
    All,
    /// The values of new columns, and of those that a migration has redefined.
    Redefined,
    /// A migration has copied the table, and may have written to it before the triggers were back.
    Present,
    /// Only the values of new columns.
    NewColumns,
    /// Also rows that SQLite's REPLACE may have deleted.
    Replace,
}

/// A position in one table: first among the shadow's keys, then among the table's.
#[derive(Default)]
struct Cursor {
    in_table: bool,
    after: Option<Key>,
    /// In a table without a key, how many more rows the scan skips before it compares them all.
    skipped: Option<u64>,
}

/// The background scan, which takes tables in turn.
#[derive(Default)]
pub(super) struct Scan {
    turn: usize,
    /// The turn among the id counters.
    pub(super) id_turn: usize,
    cursors: BTreeMap<u64, Cursor>,
}

/// A full comparison in progress.
#[derive(Default)]
pub(crate) struct Audit {
    table: u64,
    cursor: Cursor,
    pub(crate) differences: Vec<Difference>,
    pub(crate) done: bool,
}

pub(super) fn drift(label: &str) -> Error {
    Error::new(
        Code::Drift,
        "rows changed without firing triggers, as after a wipe or a restored dump",
    )
    .table(label)
}

impl Replica {
    /// Scans a page of one table after another, for about `budget`.
    pub(crate) fn scan(&mut self, budget: Duration) -> Result<()> {
        self.inspect_if_stale()?;
        // On SQLite, a drain here could disturb a request.
        let idle_only = self.dialect.is_embedded();
        let tables: Vec<_> = self.schema.tables.values().cloned().collect();
        self.transaction(Mode::Read, |this| {
            if idle_only && this.has_changes()? {
                return Ok(());
            }
            this.drain()?;
            let deadline = Instant::now() + budget;
            for _ in tables.iter().take_while(|_| Instant::now() < deadline) {
                this.upkeep.scan.turn = (this.upkeep.scan.turn + 1) % tables.len();
                let table = &tables[this.upkeep.scan.turn];
                let mut cursor = this
                    .upkeep
                    .scan
                    .cursors
                    .remove(&table.id())
                    .unwrap_or_default();
                let continues = match table.is_keyless() {
                    true => this.scan_multiset(table, &mut cursor)?,
                    false => this.next_page(table, &mut cursor, SCAN_ROWS, |this, pairs| {
                        this.audit_pairs(table, pairs, Trust::Replace)
                    })?,
                };
                if continues {
                    this.upkeep.scan.cursors.insert(table.id(), cursor);
                }
            }
            Ok(())
        })
    }

    /// A table without a key has no pages. It is compared whole, as often as it would be page by page.
    fn scan_multiset(&mut self, table: &Table, cursor: &mut Cursor) -> Result<bool> {
        let rows = (cursor.skipped).map_or_else(|| self.shadow().count(table), Ok)?;
        cursor.skipped = rows.checked_sub(SCAN_ROWS as u64);
        if cursor.skipped.is_none() {
            self.backfill(table, Trust::Replace)?;
        }
        Ok(cursor.skipped.is_some())
    }

    /// Compares a whole table. The outbox must have been drained in this snapshot.
    pub(super) fn backfill(&mut self, table: &Table, trust: Trust) -> Result<()> {
        self.upkeep.scan.cursors.remove(&table.id());
        if table.is_keyless() {
            return self.backfill_multiset(table, trust);
        }
        let mut cursor = Cursor::default();
        while self.next_page(table, &mut cursor, PAGE_ROWS, |this, pairs| {
            this.audit_pairs(table, pairs, trust)
        })? {}
        Ok(())
    }

    fn backfill_multiset(&mut self, table: &Table, trust: Trust) -> Result<()> {
        // Without a snapshot, a concurrent write would look like drift.
        if trust == Trust::All || self.open.mode == Some(Mode::Apply) {
            self.recapture_multiset(table, now_micros())?;
        } else if self.multiset_difference(table)?.is_some() {
            self.check_fingerprint()?;
            return Err(drift(&table.label()));
        }
        Ok(())
    }

    pub(super) fn audit_pairs(
        &mut self,
        table: &Table,
        mut pairs: Vec<Pair>,
        trust: Trust,
    ) -> Result<()> {
        if trust != Trust::All
            && (trust != Trust::Present
                || pairs
                    .iter()
                    .any(|pair| pair.row.is_none() && !pair.agrees()))
        {
            let entry = self
                .schema
                .entries
                .get(&table.label())
                .filter(|_| trust == Trust::Redefined);
            let is_redefined =
                |name: &String| entry.is_some_and(|entry| entry.history.mentions(name));
            let is_drift =
                |columns: Vec<String>| columns.is_empty() || !columns.iter().all(is_redefined);
            let drifted: Vec<_> = pairs
                .iter()
                .filter(|pair| pair.drift(table).is_some_and(is_drift))
                .collect();
            if !drifted.is_empty() {
                self.check_fingerprint()?;
                let replaced = trust == Trust::Replace && !self.replaceable(table).is_empty();
                if !replaced || drifted.iter().any(|pair| pair.row.is_some()) {
                    return Err(drift(&table.label()));
                }
            }
            // JSON that still differs is only printed differently.
            for pair in pairs
                .iter_mut()
                .filter(|pair| !pair.agrees() && pair.drift(table).is_none())
            {
                if let Some((row, instance)) = pair.row.as_mut().zip(pair.shadow.record.visible()) {
                    let json = table.stored().filter(|column| column.kind == Kind::Json);
                    row.extend(json.filter_map(|column| {
                        Some((column.id, instance.value(column.id)?.clone()))
                    }));
                }
            }
        }
        let is_migrated = matches!(trust, Trust::All | Trust::Redefined);
        let change =
            Change::at(now_micros()).backdated(is_migrated && self.policy.writer.is_some());
        self.capture_pairs(table, &pairs, &|_| change.clone())
    }

    /// Continues a full comparison for about `budget`, and changes nothing. It works while paused.
    pub(crate) fn audit(&mut self, audit: &mut Audit, budget: Duration) -> Result<()> {
        self.read_catalog()?;
        for (label, reason) in self.broken_tables() {
            self.schema.tables.remove(&table_id(&label));
            audit.note(Difference::new(&self.config.node, &label, reason));
        }
        let compared = self
            .begin(Mode::Capture)
            .and_then(|()| self.audit_pages(audit, budget));
        self.rollback()?;
        compared
    }

    /// What a comparison of the replicated rows does not cover, although it may differ between nodes.
    pub(crate) fn omissions(&mut self) -> Result<Vec<Difference>> {
        if self.config.shared {
            return Ok(Vec::new());
        }
        let mut tables = self.unreplicated_tables()?;
        tables.retain(|_, has_rows| *has_rows);
        let node = &self.config.node;
        let tables = tables
            .keys()
            .map(|label| Difference::new(node, label, "its rows are not replicated"));
        let objects = self.object_problems().into_iter();
        Ok(tables
            .chain(objects.map(|problem| Difference::new(node, "", problem.message)))
            .collect())
    }

    fn audit_pages(&mut self, audit: &mut Audit, budget: Duration) -> Result<()> {
        let began = Instant::now();
        self.drain()?;
        // A paused replica drains its whole backlog again each time.
        let budget = budget.max(began.elapsed() * 10);
        while let Some(table) = self
            .schema
            .tables
            .range(audit.table..)
            .next()
            .map(|(_, table)| table.clone())
        {
            let mut cursor = std::mem::take(&mut audit.cursor);
            if table.id() != audit.table {
                (audit.table, cursor) = (table.id(), Cursor::default());
            }
            if table.is_keyless()
                && let Some(detail) = self.multiset_difference(&table)?
            {
                audit.note(Difference::new(&self.config.node, &table.label(), detail));
            }
            let more = !table.is_keyless()
                && self.next_page(&table, &mut cursor, PAGE_ROWS, |this, pairs| {
                    for (pair, columns) in pairs
                        .iter()
                        .filter_map(|pair| Some((pair, pair.drift(&table)?)))
                    {
                        let detail = match pair.row {
                            None => "the row is missing".to_owned(),
                            Some(_) if columns.is_empty() => "the row exists only here".to_owned(),
                            Some(_) => format!("differs in {}", columns.join(", ")),
                        };
                        audit.note(Difference {
                            key: table.key_json(pair.key()),
                            ..Difference::new(&this.config.node, &table.label(), detail)
                        });
                    }
                    Ok(())
                })?;
            if more {
                audit.cursor = cursor;
            } else {
                audit.table += 1;
            }
            if began.elapsed() > budget {
                return Ok(());
            }
        }
        audit.done = true;
        Ok(())
    }

    /// Passes the next pairs to `each`, and returns whether more follow.
    fn next_page(
        &mut self,
        table: &Table,
        cursor: &mut Cursor,
        limit: usize,
        each: impl FnMut(&mut Self, Vec<Pair>) -> Result<()>,
    ) -> Result<bool> {
        let named = |error: Error| error.table(&table.label());
        let mut keys = Vec::new();
        if cursor.in_table {
            let mut sql = self.dialect.select(table, &table.key_columns());
            sql.page(
                &table.key_columns(),
                cursor
                    .after
                    .as_ref()
                    .filter(|key| key.len() == table.key.len()),
                limit,
            );
            keys = self.db.query(&sql.text, &sql.params).map_err(named)?;
        } else {
            self.shadow().records(
                table.id(),
                cursor.after.as_ref(),
                &format!("ORDER BY id LIMIT {limit}"),
                |record| {
                    keys.push(record.key);
                    Ok(())
                },
            )?;
        }
        self.in_portions(&keys, |this, keys| this.pairs(table, keys), each)
            .map_err(named)?;
        cursor.after = keys.get(limit - 1).cloned();
        Ok(cursor.after.is_some() || !std::mem::replace(&mut cursor.in_table, true))
    }
}

impl Audit {
    fn note(&mut self, difference: Difference) {
        let known = self
            .differences
            .iter()
            .filter(|known| known.table == difference.table);
        if known.count() < DIFFERENCES_MAX && !self.differences.contains(&difference) {
            self.differences.push(difference);
        }
    }
}
