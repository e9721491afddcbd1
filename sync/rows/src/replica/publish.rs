//! Brings the replicated schema in line with the catalog, and captures the rows that changed with it.
//!
//! After a conversion, a TRUNCATE or a gap in the triggers, the table is compared with its records. On a node
//! other than the writer, the differences lose to any concurrent update.

use std::collections::{BTreeMap, BTreeSet};

use basic_database_types::{Code, Error};

use super::audit::Trust;
use super::{Replica, now_micros};
use crate::engine::Mode;
use crate::error::Result;
use crate::schema::history::Change;
use crate::schema::{Entry, Epoch, Local, PREFIX, Table, table_id};

/// A local change to one table.
struct Update {
    label: String,
    old: Entry,
    new: Entry,
    /// The old table, if its records stay valid.
    continued: Option<Table>,
    changes: Vec<Change>,
}

/// A table to compare with its records.
struct Backfill {
    table: Table,
    trust: Trust,
    /// The table as the records have it, unless they are saved already.
    unsaved: Option<Table>,
}

impl Replica {
    /// `replaced` has the tables that start a new epoch.
    pub(super) fn publish(&mut self, replaced: &BTreeMap<String, Epoch>) -> Result<()> {
        let locals = self.catalog.tables.clone();
        let labels: BTreeSet<_> = self
            .schema
            .entries
            .keys()
            .chain(locals.keys())
            .cloned()
            .collect();
        let mut updates = Vec::new();
        for label in labels {
            let (local, epoch) = (locals.get(&label), replaced.get(&label).copied());
            if let Some(update) = self.update_of(label, local, epoch)? {
                if let Some(local) = local {
                    let captured = self.capture_table(&update, local);
                    captured.map_err(|error| error.table(&update.label))?;
                }
                updates.push(update);
            }
        }
        self.guard_triggers()?;
        self.read_catalog()?;
        let tables = |locals: &BTreeMap<String, Local>| {
            Vec::from_iter(locals.values().map(|local| local.table.clone()))
        };
        let storage = |locals: &BTreeMap<String, Local>| {
            Vec::from_iter(locals.values().map(|local| local.storage.clone()))
        };
        if tables(&locals) != tables(&self.catalog.tables) {
            return Err(Error::new(Code::Busy, "the schema is changing"));
        }
        if updates.is_empty() && self.head.drifted.is_empty() && self.changed_objects().is_empty() {
            self.inspection.is_current = storage(&locals) == storage(&self.catalog.tables);
            self.inspection.unrest = None;
            return Ok(());
        }
        // Creating triggers changes the storage. These tables are about to be read in full anyway.
        for update in &mut updates {
            if let Some(local) = self.catalog.tables.get(&update.label)
                && (update.continued.is_none()
                    || update.old.storage != update.new.storage
                    || self.head.unchecked.contains_key(&update.label))
            {
                update.new.storage.clone_from(&local.storage);
            }
        }
        // The next inspection confirms that nothing else changed while the triggers were created.
        self.transaction(Mode::Capture, |this| this.record_updates(updates))?;
        self.inspection.unrest = None;
        Ok(())
    }

    fn update_of(
        &mut self,
        label: String,
        local: Option<&Local>,
        epoch: Option<Epoch>,
    ) -> Result<Option<Update>> {
        let old = self.schema.entries.get(&label).cloned();
        let mut new = Entry {
            table: local.map(|local| local.table.clone()),
            storage: local.map(|local| local.storage.clone()).unwrap_or_default(),
            is_overruled: false,
            ..old.clone().unwrap_or_default()
        };
        let before = old.as_ref().and_then(Entry::replicated);
        if let Some(epoch) = epoch {
            new.epoch = epoch;
        } else if old.is_some() && before.is_none() && new.replicated().is_some() {
            new.epoch = new.epoch.next(now_micros());
        }
        let wording = |entry: &Entry| entry.table.as_ref().map(|table| table.wording.0.clone());
        let is_intact = local.is_none_or(|local| local.is_captured() || local.table.skip.is_some())
            && !self.head.unchecked.contains_key(&label);
        if is_intact
            && (old.as_ref()).is_some_and(|old| *old == new && wording(old) == wording(&new))
        {
            return Ok(None);
        }
        let continued = before.zip(new.replicated()).filter(|_| epoch.is_none());
        let mut changes = Vec::new();
        if let Some((before, table)) = continued.filter(|_| self.follows_migrations()) {
            let renames = self.renamed_columns(before, table)?;
            changes = new.history.diff(before, table, &renames);
        }
        Ok(Some(Update {
            continued: continued.map(|(before, _)| before.clone()),
            old: old.unwrap_or_default(),
            label,
            new,
            changes,
        }))
    }

    /// Gives a table the triggers that it needs.
    fn capture_table(&mut self, update: &Update, local: &Local) -> Result<()> {
        let Some(before) = &update.continued else {
            return self.ddl(&self.trigger_statements(local));
        };
        if local.is_captured() && before.key == local.table.key {
            // A tool that copies a table may have copied its triggers onto those of the copy.
            let own = local.table.trigger("");
            let stale = local
                .triggers
                .iter()
                .map(|trigger| &trigger.name)
                .filter(|name| name.starts_with(PREFIX) && !name.starts_with(&own));
            let drops = stale.map(|name| self.dialect.drop_trigger(&local.table, name));
            return self.ddl(&Vec::from_iter(
                drops.chain(self.db.complete_capture(local)),
            ));
        }
        if self.follows_migrations() {
            // The copy of a table misses the rows that were applied to the original meanwhile. SQLite locks both.
            let may_be_stale =
                !self.dialect.is_embedded() && self.policy.writer.is_some() && !local.is_captured();
            let trust = if may_be_stale {
                Trust::Redefined
            } else {
                Trust::All
            };
            // If the rest is interrupted, the new triggers must not make the table look intact.
            self.head
                .unchecked
                .entry(update.label.clone())
                .or_insert(trust);
            self.save_head()?;
        }
        self.ddl(&self.trigger_statements(local))
    }

    /// Keeps the application's triggers from firing for replicated rows. One that stays as it is
    /// becomes a finding.
    fn guard_triggers(&mut self) -> Result<()> {
        let locals = self.catalog.tables.values();
        let guards: Vec<_> = locals
            .filter(|local| local.table.skip.is_none() && self.copies_objects())
            .filter(|local| !local.guard.is_empty())
            .map(|local| (local.table.label(), local.guard.clone()))
            .collect();
        for (table, statements) in guards {
            if let Some(error) = self.try_ddl(&statements)? {
                tracing::warn!(%error, table, "could not guard the table's triggers");
            }
        }
        Ok(())
    }

    fn record_updates(&mut self, updates: Vec<Update>) -> Result<()> {
        let (mut backfills, mut fresh) = (Vec::new(), Vec::new());
        for mut update in updates {
            let Update { old, new, .. } = &mut update;
            if (&old.table, old.epoch) != (&new.table, new.epoch) {
                new.dot = self.dot();
                new.last_id = new
                    .replicated()
                    .map_or(Ok(0), |table| self.last_id(table))?;
            }
            match (update.continued.clone(), update.new.replicated().cloned()) {
                (Some(before), Some(table)) => {
                    backfills.extend(self.continue_table(&mut update, before, table)?);
                }
                (_, table) => {
                    let is_migrated = self.follows_migrations() && !self.excludes(&update.label);
                    if let Some(before) = update.old.replicated().filter(|_| is_migrated) {
                        self.save_records(before)?;
                    }
                    self.forget_table(table_id(&update.label))?;
                    self.head.unchecked.remove(&update.label);
                    update.new.history = Default::default();
                    fresh.extend(table);
                }
            }
            self.schema.entries.insert(update.label, update.new);
        }
        self.record_objects();
        self.head.drifted.clear();
        self.schema.index();
        // The outbox entries of a new table are redundant, and may have the keys of an older one.
        for table in &fresh {
            self.schema.tables.remove(&table.id());
        }
        self.drain()?;
        for table in &fresh {
            self.backfill(table, Trust::All)?;
        }
        for backfill in backfills {
            self.recapture(backfill)?;
        }
        self.save_schema()?;
        self.check_fingerprint()
    }

    /// Records the changes to a table that keeps its records. Returns the comparison that it needs.
    fn continue_table(
        &mut self,
        update: &mut Update,
        before: Table,
        table: Table,
    ) -> Result<Option<Backfill>> {
        self.relink(&before, &table)?;
        let is_saved = update.changes.iter().any(Change::discards);
        if is_saved {
            self.save_records(&before)?;
        }

        for change in update.changes.drain(..) {
            update.new.history.add(update.new.dot, change);
        }
        // A database that joins again is compared once it has the rows that it missed.
        if self.head.lineage.is_none() {
            return Ok(None);
        }
        let has_moved = update.old.storage != update.new.storage;
        let trust = match self.head.unchecked.remove(&update.label) {
            Some(trust) => trust,
            None if self.follows_migrations() && (has_moved || is_saved) => Trust::All,
            None if has_moved && self.dialect.alters_by_copying() && before != table => {
                Trust::Present
            }
            None if has_moved || table.stored().any(|new| before.column(&new.name).is_none()) => {
                Trust::NewColumns
            }
            None => return Ok(None),
        };
        let unsaved = (!is_saved).then_some(before);
        Ok(Some(Backfill {
            table,
            trust,
            unsaved,
        }))
    }

    /// Before it accepts that rows have changed without a trigger, it saves the table and has peers do so.
    fn recapture(
        &mut self,
        Backfill {
            table,
            trust,
            unsaved,
        }: Backfill,
    ) -> Result<()> {
        if let Some(before) = unsaved.filter(|_| matches!(trust, Trust::All | Trust::Redefined)) {
            match self.backfill(&table, Trust::NewColumns) {
                Err(error) if error.code == Code::Drift => self.save_records(&before)?,
                unchanged => return unchanged,
            }
            let dot = self.dot();
            let entry = self.schema.entries.entry(table.label()).or_default();
            entry.dot = dot;
            entry.history.add(dot, Change::Rows);
        }
        self.backfill(&table, trust)
    }
}
