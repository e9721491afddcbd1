//! Founding a lineage with the local rows, and joining one from a full delta.

use std::collections::{BTreeMap, BTreeSet};

use basic_database_types::{Code, Error, Outcome};

use super::delta::Header;
use super::objects::Pass;
use super::{Delta, Lineage, Merge, Replica, grouped, now_micros};
use crate::engine::Mode;
use crate::error::Result;
use crate::schema::Table;

impl Replica {
    /// The number of rows and tables. The largest database founds the cluster.
    pub(crate) fn size(&mut self) -> Result<(u64, usize)> {
        self.read_catalog()?;
        let tables: Vec<_> = self.catalog.replicable().cloned().collect();
        Ok((
            tables
                .iter()
                .map(|table| self.count_rows(table))
                .sum::<Result<_>>()?,
            tables.len(),
        ))
    }

    pub(crate) fn found(&mut self, priority: u64) -> Result<Outcome> {
        self.install()?;
        self.note_upgraded()?;
        self.publish(&BTreeMap::new())?;
        let rows = self.db.query(
            &format!("SELECT seq FROM {} LIMIT 1", self.dialect.own("shadow")),
            &[],
        )?;
        let now = now_micros();
        self.transaction(Mode::Capture, |this| {
            this.head.lineage = Some(Lineage {
                id: (now, this.origin),
                priority,
                populated: (!rows.is_empty()).then_some(now),
            });
            this.capture_counters(&BTreeSet::new())
        })?;
        self.capture_jumps()?;
        Ok(Outcome {
            tables: self.catalog.replicable().map(Table::label).collect(),
            saved: None,
        })
    }

    /// Copies the cluster's schema and rows. Local rows that the cluster does not have block this,
    /// and nothing is changed, unless `adopt` allows saving and deleting them.
    pub(crate) fn join(&mut self, delta: Delta, adopt: bool) -> Result<Outcome> {
        let expected = delta.header.keyless_tables();
        self.expecting(expected, |this| this.join_expected(delta, adopt))
    }

    fn join_expected(&mut self, mut delta: Delta, adopt: bool) -> Result<Outcome> {
        self.read_catalog()?;
        let tables = self.foreign_tables(&mut delta)?;
        if !adopt {
            refuse(&tables).map_err(|refusal| {
                match self.check_not_restored(&delta.header.head) {
                    Err(cause) => Error {
                        message: format!("{cause}; {refusal}"),
                        ..refusal
                    },
                    Ok(()) => refusal,
                }
            })?;
        }
        let saved = self.save_tables(&tables, true)?;
        self.drop_superseded(&delta.header)?;
        self.install()?;
        self.transaction(Mode::Apply, |this| {
            for table in tables
                .iter()
                .filter_map(|label| this.catalog.table(label))
                .cloned()
                .collect::<Vec<_>>()
            {
                match delta.header.schema.contains_key(&table.label()) {
                    true => this.delete_rows(&table, None)?,
                    false => this.drop_table(&table)?,
                }
            }
            this.read_catalog()
        })?;
        // The cluster may know dots of this origin that this delta lacks.
        self.origin += 1;
        self.merge_delta(&mut delta.rewind()?, Merge::Converge)?;
        Ok(Outcome { tables, saved })
    }

    /// A restore or `adopt --as-source` has replaced the lineage. The empty tables and the objects that
    /// only the old one had would otherwise return from here.
    fn drop_superseded(&mut self, header: &Header) -> Result<()> {
        let lineages = self.head.lineage.zip(header.head.lineage);
        if header.is_foreign || lineages.is_none_or(|(own, theirs)| own.priority >= theirs.priority)
        {
            return Ok(());
        }
        let labels = self.schema.entries.keys();
        let labels =
            labels.filter(|label| !header.schema.contains_key(*label) && !self.excludes(label));
        let tables: Vec<_> = labels
            .filter_map(|label| self.catalog.table(label))
            .cloned()
            .collect();
        self.transaction(Mode::Apply, |this| {
            this.drop_objects_except(&header.objects)?;
            for table in &tables {
                if !this.has_rows(table)? {
                    this.drop_table(table)?;
                }
            }
            this.follow_objects(Pass::BeforeTables)
        })
    }

    /// Fails where [`Replica::join`] would need `adopt`.
    pub(crate) fn check_join(&mut self, delta: &mut Delta) -> Result<()> {
        self.inspect()?;
        let expected = delta.header.keyless_tables();
        refuse(&self.expecting(expected, |this| this.foreign_tables(delta))?)
    }

    /// The tables that have a row which the delta does not have.
    fn foreign_tables(&mut self, delta: &mut Delta) -> Result<BTreeSet<String>> {
        let (mut foreign, mut unmatched) = (BTreeSet::new(), BTreeMap::new());
        for (label, local) in self.catalog.tables.clone() {
            let (table, theirs) = (
                local.table,
                delta
                    .header
                    .schema
                    .get(&label)
                    .and_then(|entry| entry.replicated()),
            );
            if self.excludes(&label) || (table.skip.is_some() && theirs.is_none()) {
                continue;
            }
            let fits = table.skip.is_none()
                && theirs.is_some_and(|theirs| table.obstacle(theirs).is_none());
            match self.count_rows(&table)? {
                0 => {}
                count if fits => drop(unmatched.insert(table.id(), (table, count))),
                _ => drop(foreign.insert(label)),
            }
        }
        let mut censuses = BTreeMap::new();
        for (id, (table, _)) in unmatched.iter().filter(|(_, it)| it.0.is_keyless()) {
            censuses.insert(*id, self.census(table)?);
        }
        while !unmatched.is_empty()
            && let Some(page) = delta.page()?
        {
            for (id, records) in grouped(page) {
                let Some((table, count)) = unmatched.get_mut(&id) else {
                    continue;
                };
                if let Some(census) = censuses.get_mut(&id) {
                    let rows = records.iter().filter_map(|(_, record)| record.visible());
                    let equal = rows.filter_map(|row| census.take(&row.row())).count();
                    *count = count.saturating_sub(equal as u64);
                    continue;
                }
                let count_equal = |this: &mut Self, records: &[(_, crate::record::Record)]| {
                    let keys: Vec<_> = records
                        .iter()
                        .map(|(_, record)| record.key.clone())
                        .collect();
                    let rows = this.rows(table, &keys)?;
                    Ok(records
                        .iter()
                        .filter(|(_, record)| {
                            record.visible().is_some() && record.matches(rows.get(&record.key))
                        })
                        .count())
                };
                self.in_portions(&records, count_equal, |_, equal| {
                    *count = count.saturating_sub(equal as u64);
                    Ok(())
                })?;
            }
        }
        foreign.extend(
            unmatched
                .values()
                .filter(|(_, count)| *count > 0)
                .map(|(table, _)| table.label()),
        );
        Ok(foreign)
    }
}

fn refuse(foreign: &BTreeSet<String>) -> Result<()> {
    let message = "it has rows that differ from the cluster's, so the database was left untouched";
    match foreign.first() {
        Some(label) => Err(Error::new(Code::DifferentRows, message).table(label)),
        None => Ok(()),
    }
}
