//! Apply: merges a peer's delta into the shadow and the tables, in one transaction.

use basic_database_types::{Code, Error};

use super::audit::Trust;
use super::conflicts::{OnConflict, Work};
use super::merge::Merging;
use super::migrate::{Migration, exclusions_differ};
use super::objects::Pass;
use super::rows::Pair;
use super::shadow::Shadow;
use super::{Delta, Head, Journal, Merge, Replica, grouped};
use crate::engine::Mode;
use crate::error::Result;
use crate::record::Record;
use crate::schema::{Table, table_id};
use crate::value::{Key, Row, Value};
use crate::vector::Dot;

impl Replica {
    /// Applies a delta that was exported from this replica's vector.
    pub(crate) fn apply(&mut self, delta: Delta) -> Result<()> {
        self.apply_as(delta, Merge::Converge)
    }

    pub(crate) fn apply_as(&mut self, mut delta: Delta, merge: Merge) -> Result<()> {
        let (own, theirs) = (&self.head, &delta.header.head);
        if own.lineage.map(|lineage| lineage.id) != theirs.lineage.map(|lineage| lineage.id)
            || !theirs.vector.covers(&own.low_watermark)
            || own
                .migrating
                .as_ref()
                .is_some_and(|needed| !theirs.vector.covers(needed))
        {
            return Err(Error::new(
                Code::Peer,
                "the peer must catch up or rejoin first",
            ));
        }
        if !own.vector.covers(&theirs.low_watermark) {
            return Err(Error::new(
                Code::DifferentRows,
                "the database has missed deletions that are no longer recorded",
            ));
        }
        self.check_not_restored(theirs)?;
        if own.migrating.is_some() {
            self.read_catalog()?;
        } else if !self.inspection.is_current || delta.header.changes_schema() {
            self.inspect()?;
        }
        match self.merge_delta(&mut delta, merge) {
            Err(error) if error.code == Code::Collision && merge == Merge::Arbitrate => {
                tracing::warn!(
                    table = error.table,
                    "rolling back changes made under a deposed writer"
                );
                self.read_catalog()?;
                self.merge_delta(&mut delta.rewind()?, Merge::RollBack)
            }
            other => other,
        }
    }

    pub(super) fn merge_delta(&mut self, delta: &mut Delta, merge: Merge) -> Result<()> {
        let expected = delta.header.keyless_tables();
        self.expecting(expected, |this| this.merge_expected(delta, merge))
    }

    fn merge_expected(&mut self, delta: &mut Delta, merge: Merge) -> Result<()> {
        let (theirs, is_joining) = (delta.header.head.clone(), self.head.lineage.is_none());
        self.follow_sequences(&theirs.counters)?;
        let Migration {
            mut steps,
            overruled,
        } = self.plan_migration(&delta.header, merge)?;
        let copies_extensions = theirs.is_upgraded && !delta.header.is_foreign;
        self.prepare_migration(&steps, !copies_extensions)?;
        let has_objects = !delta.header.objects.is_empty() && !delta.header.is_foreign;
        let migrates = !steps.is_empty() || has_objects;
        self.transaction(Mode::Apply, |this| {
            if theirs.is_upgraded && !this.head.is_upgraded && !delta.header.is_foreign {
                (this.head.is_upgraded, this.inspection.is_current) = (true, false);
            }
            if delta.header.is_foreign {
                this.note_unlinked_objects(&delta.header.objects);
            }
            if migrates {
                this.head.migrating = Some(theirs.vector.clone());
                if has_objects {
                    this.receive_objects(&delta.header.objects)?;
                }
                this.follow_objects(Pass::BeforeTables)?;
            }
            let mut work = this.work(match this.head.lineage {
                Some(_) => OnConflict::WithholdIfConcurrent(theirs.vector.clone()),
                None => OnConflict::Unchecked,
            });
            work.fails_on_collision = merge.fails_on_collision();
            let mut merging = Merging {
                merge,
                sender: &theirs,
                lost: this.spool(),
            };
            this.expand(&mut steps, &mut work, &theirs.vector)?;
            this.check_exclusions(
                &theirs,
                theirs
                    .skipped
                    .iter()
                    .filter(|label| this.schema.tables.contains_key(&table_id(label))),
            )?;
            while let Some(page) = delta.page()? {
                let unwanted = |label: &&String| {
                    let id = table_id(label);
                    !this.schema.tables.contains_key(&id)
                        && page.iter().any(|(table, _)| *table == id)
                };
                this.check_exclusions(&theirs, this.head.skipped.iter().filter(unwanted))?;
                for (id, records) in grouped(page) {
                    let Some(table) = this.schema.table(id).cloned() else {
                        continue;
                    };
                    let label = table.label();
                    // The sender saves the rows of an older epoch when it rebuilds the table.
                    let is_outdated =
                        id == table.id() && theirs.epoch(&label) < this.head.epoch(&label);
                    if !is_outdated && !overruled.contains_key(&label) {
                        this.note_unconverted(&table, &theirs);
                        this.merge_records(&table, records, &mut merging, &mut work)?;
                    }
                }
            }
            this.settle(&mut work)?;
            if migrates {
                this.constrain(&mut steps)?;
            }
            this.capture_converted()?;
            this.overrule(&overruled)?;
            this.merge_counters(&theirs.counters, merge)?;
            Journal::new(&this.config).append(merging.lost, merge.loss())?;
            this.head.migrating = None;
            this.head.term = this.term_after(merge, &theirs);
            this.head.merged_term = this.head.merged_term.max(delta.newest_term());
            this.head.vector.join(&theirs.vector);
            this.head.clocks.join(&theirs.clocks);
            this.head.low_watermark.join(&theirs.low_watermark);
            this.head.lineage = this
                .head
                .lineage
                .into_iter()
                .chain(theirs.lineage)
                .max_by_key(|lineage| lineage.rank());
            Ok(())
        })?;
        match self.follow_node_local_tables(&delta.header, is_joining) {
            Err(error) if error.code == Code::Connection => return Err(error),
            Err(error) => {
                tracing::warn!(%error, "could not drop an unreplicated table that a peer has dropped");
            }
            Ok(()) => {}
        }
        Ok(())
    }

    /// The database converts the values of a sender that lacks a migration, so they may read differently.
    fn note_unconverted(&mut self, table: &Table, sender: &Head) {
        let label = table.label();
        let unseen = self
            .schema
            .entries
            .get(&label)
            .map(|entry| entry.history.unseen(&sender.vector));
        if unseen.iter().flatten().any(|change| change.converts(table)) {
            self.head.unchecked.entry(label).or_insert(Trust::Redefined);
        }
    }

    fn capture_converted(&mut self) -> Result<()> {
        for (label, trust) in self.head.unchecked.clone() {
            if let Some(table) = self.schema.tables.get(&table_id(&label)).cloned() {
                self.drain()?;
                self.backfill(&table, trust)?;
            }
        }
        self.head.unchecked.clear();
        Ok(())
    }

    /// A vector must not claim the changes of a table that only one side replicates.
    fn check_exclusions<'l>(
        &self,
        theirs: &Head,
        mut labels: impl Iterator<Item = &'l String>,
    ) -> Result<()> {
        match labels.find(|label| theirs.epoch(label) >= self.head.epoch(label)) {
            Some(label) => Err(exclusions_differ(label)),
            None => Ok(()),
        }
    }

    /// Locks rows, lets `change` edit their records, and writes the result to the table and the shadow.
    /// `change` returns the dot of the result if it has one; otherwise the edit is a local write.
    pub(super) fn edit(
        &mut self,
        table: &Table,
        keys: &[Key],
        work: &mut Work,
        mut change: impl FnMut(&mut Record) -> Option<Dot>,
    ) -> Result<()> {
        self.edit_shadows(table, keys, work, |shadow, _| change(&mut shadow.record))
    }

    /// Like [`Replica::edit`], for a change that depends on dots. It may only change the record.
    pub(super) fn edit_shadows(
        &mut self,
        table: &Table,
        keys: &[Key],
        work: &mut Work,
        mut change: impl FnMut(&mut Shadow, &Head) -> Option<Dot>,
    ) -> Result<()> {
        let moved = self.schema.moved_cells(table);
        let is_unchecked = self.head.unchecked.contains_key(&table.label());
        let edited = self.in_portions(
            keys,
            |this, keys| this.lock_pairs(table, keys),
            |this, pairs| {
                let mut edits = Vec::new();
                for pair in &pairs {
                    let mut shadow = Shadow {
                        staged: false,
                        ..pair.shadow.clone()
                    };
                    let mut dot = change(&mut shadow, &this.head);
                    if shadow.record.move_cells(&moved) {
                        dot = None;
                    }
                    if shadow.record != pair.shadow.record {
                        shadow.dot = dot.unwrap_or_else(|| this.dot());
                    } else if !pair.shadow.staged {
                        continue;
                    }
                    if this.head.lineage.is_none()
                        && !is_unchecked
                        && pair.row.is_some()
                        && !shadow.record.matches(pair.row.as_ref())
                    {
                        return Err(Error::new(
                            Code::DifferentRows,
                            "a row changed while the database was joining",
                        ));
                    }
                    edits.push((pair, shadow));
                }
                this.write(table, edits, work)
            },
        );
        edited.map_err(|error| error.table(&table.label()))
    }

    /// Locks rows, and first captures any local change that would otherwise be overwritten.
    pub(super) fn lock_pairs(&mut self, table: &Table, keys: &[Key]) -> Result<Vec<Pair>> {
        let pairs = self.pairs(table, keys)?;
        if self.head.lineage.is_none() || pairs.iter().all(Pair::agrees) {
            return Ok(pairs);
        }
        self.drain()?;
        let again = self.pairs(table, keys)?;
        // An absent row cannot be locked.
        if pairs
            .iter()
            .zip(&again)
            .any(|(first, second)| first.row != second.row)
        {
            return Err(Error::new(
                Code::Busy,
                "a row was inserted while it was being applied",
            ));
        }
        if self.head.unchecked.contains_key(&table.label()) {
            return Ok(again);
        }
        self.audit_pairs(
            table,
            again.into_iter().filter(|pair| !pair.agrees()).collect(),
            Trust::Replace,
        )?;
        let last = self.pairs(table, keys)?;
        Ok(pairs
            .into_iter()
            .zip(last)
            .map(|(first, last)| Pair {
                row: first.row,
                ..last
            })
            .collect())
    }

    /// Rows that violate a constraint are staged: a later row of the delta may make room for them.
    fn write(
        &mut self,
        table: &Table,
        mut edits: Vec<(&Pair, Shadow)>,
        work: &mut Work,
    ) -> Result<()> {
        let (mut deletes, mut updates, mut inserts) = (Vec::new(), Vec::new(), Vec::new());
        let mut copies = Vec::new();
        for (number, (pair, shadow)) in edits.iter().enumerate() {
            match (&pair.row, shadow.record.visible()) {
                (Some(row), None) if table.is_keyless() => copies.push(row),
                (Some(_), None) => deletes.push(pair.key()),
                (None, Some(wanted)) => inserts.push((number, wanted.row())),
                (Some(row), Some(wanted)) if !shadow.record.matches(Some(row)) => {
                    let new: Row = row.clone().into_iter().chain(wanted.row()).collect();
                    let mut fixed = table.stored().filter(|column| column.is_always_identity());
                    if fixed.any(|column| row.get(&column.id) != new.get(&column.id)) {
                        deletes.push(pair.key());
                        inserts.push((number, new));
                    } else {
                        updates.push((number, new));
                    }
                }
                _ => {}
            }
        }
        let must_refill = !self.delete_copies(table, copies, work)?;
        self.delete_rows(table, Some(deletes))?;
        let mut rejected = self.put_rows(table, updates, true)?;
        self.delete_rows(
            table,
            Some(
                rejected
                    .keys()
                    .map(|number| edits[*number].0.key())
                    .collect(),
            ),
        )?;
        rejected.extend(self.put_rows(table, inserts, false)?);
        for (number, violation) in rejected {
            edits[number].1.staged = true;
            work.stage(table, edits[number].0.key())?;
            work.violation = Some(violation);
        }
        for column in table.stored().filter(|column| column.auto) {
            let new = edits
                .iter()
                .filter(|(pair, _)| pair.row.is_none() || !table.key.contains(&column.name))
                .map(|(_, shadow)| &shadow.record);
            let ids = new.filter_map(|record| {
                match table.key.iter().position(|name| *name == column.name) {
                    Some(at) => record.key.get(at),
                    None => record.instances.first()?.value(column.id),
                }
            });
            if let Some(id) = ids.filter_map(Value::unsigned).max()
                && self.db.advance_ids(table, column, id)?.is_some()
            {
                let inserted = |(_, shadow): &(_, Shadow)| {
                    shadow
                        .record
                        .visible()
                        .is_some_and(|row| row.value(column.id) == Some(&id.into()))
                };
                let known = self
                    .upkeep
                    .uninserted
                    .get(&table.id())
                    .copied()
                    .unwrap_or(0);
                if id > known && !edits.iter().any(inserted) {
                    self.upkeep.uninserted.insert(table.id(), id);
                }
            }
        }
        let changes: Vec<_> = edits
            .into_iter()
            .map(|(pair, shadow)| (&pair.shadow.record, shadow))
            .collect();
        self.note_references(table, &changes, work)?;
        self.store(table, &changes)?;
        if must_refill {
            self.refill_multiset(table, work)?;
        }
        Ok(())
    }
}
