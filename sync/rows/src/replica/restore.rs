//! Putting rows back: from a backup as new writes, or from the shadow after drift.

use std::collections::BTreeMap;

use basic_database_types::{Code, Error, Outcome};

use super::conflicts::OnConflict;
use super::migrate::{Rows, Step};
use super::objects::Pass;
use super::shadow::STAGED;
use super::{Delta, Merge, Replica, now_micros};
use crate::engine::Mode;
use crate::error::Result;
use crate::schema::{Entry, Table, table_id};
use crate::value::Key;

impl Replica {
    /// Writes the rows of a backup in one transaction, and creates the tables that are missing.
    pub(crate) fn restore(&mut self, mut backup: Delta, delete_newer: bool) -> Result<Outcome> {
        backup.header.is_foreign = true;
        self.inspect()?;
        let tables = backup.header.schema.values().filter_map(Entry::replicated);
        let tables: Vec<_> = tables
            .filter(|table| !self.excludes(&table.label()))
            .cloned()
            .collect();
        for table in &tables {
            let is_new = self.schema.recorded(&table.label()).is_none();
            if table.is_keyless() && is_new && !self.starts_multisets() {
                let message = "it has no key, and this cluster does not replicate such tables";
                let next = "remove [database] writes = anywhere";
                return Err(Error::new(Code::Unsupported, message)
                    .table(&table.label())
                    .next(next));
            }
            let columns = Table {
                parts: Vec::new(),
                ..table.clone()
            };
            if let Some(obstacle) = self.catalog.table(&table.label()).and_then(|local| {
                columns
                    .obstacle(local)
                    .or_else(|| local.skip.clone().map(String::from))
            }) {
                let error = Error::new(
                    Code::SchemaConflict,
                    format!("since the backup, {obstacle}"),
                )
                .table(&table.label());
                return Err(error.next(
                    "drop the table, run `basic-agent database schema apply`, and restore again",
                ));
            }
        }
        self.capture()?;
        let counters = backup
            .header
            .head
            .counters
            .clone()
            .without_resets(&self.head.counters);
        self.follow_sequences(&counters)?;
        self.create_tables(&tables, true)?;
        self.create_node_local_tables(&backup.header);
        self.inspect()?;
        self.transaction(Mode::Apply, |this| {
            let (mut work, stamp) = (this.work(OnConflict::Withhold), this.stamp(now_micros()));
            let emptied = if delete_newer { &tables[..] } else { &[] };
            this.drain()?;
            this.merge_counters(&counters, Merge::Converge)?;
            this.dot();
            for table in emptied {
                this.delete_rows(table, None)?;
                this.shadow().stage_table(table.id())?;
            }
            while let Some(page) = backup.page()? {
                for (table, records) in this.schema.by_table(page) {
                    let rows: BTreeMap<_, _> = records
                        .iter()
                        .filter_map(|(_, record)| {
                            Some((record.key.clone(), record.visible()?.row()))
                        })
                        .collect();
                    this.edit(
                        &table,
                        &rows.keys().cloned().collect::<Vec<_>>(),
                        &mut work,
                        |record| {
                            record.write(rows.get(&record.key), stamp);
                            None
                        },
                    )?;
                }
            }
            this.settle(&mut work)?;
            // What is still staged is not in the backup.
            let mut newer = this.spool();
            for id in emptied.iter().map(Table::id) {
                this.shadow()
                    .records(id, None, &format!("AND state = {STAGED}"), |record| {
                        newer.push(&(id, record.key))
                    })?;
            }
            let mut newer = newer.pages()?;
            while let Some(page) = newer.page::<(u64, Key)>()? {
                for (table, keys) in this.schema.by_table(page) {
                    this.edit(&table, &keys, &mut work, |record| {
                        record.write(None, stamp);
                        None
                    })?;
                }
            }
            this.settle(&mut work)?;
            Ok(Outcome {
                tables: tables.iter().map(Table::label).collect(),
                saved: None,
            })
        })
    }

    /// Rebuilds the changed tables from the shadow, after saving their rows. With `keep_writes`,
    /// ordinary writes to them that are still in the outbox are captured first.
    pub(crate) fn repair(&mut self, keep_writes: bool) -> Result<Outcome> {
        let tables = self.changed_tables()?;
        self.transaction(Mode::Capture, |this| {
            let broken = this.broken_tables();
            for label in tables
                .iter()
                .filter(|label| !keep_writes || broken.contains_key(*label))
            {
                this.schema.tables.remove(&table_id(label));
            }
            // An interrupted repair leaves the replica paused.
            this.head.drifted.extend(tables.iter().cloned());
            this.drain()
        })?;
        self.schema.index();
        let step = |(label, entry): (&String, &Entry)| Step {
            rows: Rows::Refill,
            ..Step::to(label, entry)
        };
        let mut steps: Vec<_> = self
            .schema
            .entries
            .iter()
            .filter(|(label, _)| tables.contains(*label))
            .map(step)
            .collect();
        let saved = self.prepare_migration(&steps, false)?;
        self.transaction(Mode::Apply, |this| {
            // A write made while a row was missing may have taken its unique key.
            let mut work = this.work(OnConflict::Withhold);
            this.restore_objects();
            this.follow_objects(Pass::BeforeTables)?;
            this.expand(&mut steps, &mut work, &this.head.vector.clone())?;
            this.settle(&mut work)?;
            this.constrain(&mut steps)?;
            this.head.drifted.clear();
            Ok(Outcome { tables, saved })
        })
    }
}
