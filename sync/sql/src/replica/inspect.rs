//! Notices local schema changes: publishes those that peers can follow, and pauses on the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use wildmatch::WildMatch;

use super::audit::{Audit, Trust, drift};
use super::{Outcome, Replica, now_micros};
use crate::engine::{Dialect, Mode};
use crate::error::{Code, Error, Result};
use crate::schema::{Catalog, Entry, Local, Table, table_id};

const EXCLUDED: &str = "it is excluded";

impl Replica {
    pub(crate) fn inspect(&mut self) -> Result<()> {
        self.has_changes()?;
        self.read_catalog()?;
        if self.inspected {
            return Ok(());
        }
        self.check_not_migrating()?;
        if let Some((label, reason)) = self.broken_tables().pop_first() {
            return Err(Error::new(Code::SchemaChanged, reason).table(&label));
        }
        if let Some(label) = self.head.drifted.iter().find(|label| !self.excludes(label)) {
            return Err(drift(label));
        }
        self.publish(&BTreeSet::new())
    }

    pub(super) fn inspect_if_stale(&mut self) -> Result<()> {
        if self.inspected {
            Ok(())
        } else {
            self.inspect()
        }
    }

    /// Inspects if that may be necessary: a request can create a table and write to it.
    pub(crate) fn inspect_quickly(&mut self) -> Result<()> {
        if self.db.may_have_run_ddl()? {
            self.inspect()
        } else {
            Ok(())
        }
    }

    /// Makes this database's version of every changed table the cluster's.
    pub(crate) fn accept(&mut self) -> Result<Outcome> {
        let tables = self.changed_tables()?;
        let saved = self.save_tables(&tables, false)?;
        self.publish(&tables)?;
        Ok(Outcome { tables, saved })
    }

    /// The tables whose structure or rows have changed in a way that is not replicated.
    pub(crate) fn changed_tables(&mut self) -> Result<BTreeSet<String>> {
        self.check_not_migrating()?;
        let mut audit = Audit::default();
        self.audit(&mut audit, Duration::MAX)?;
        Ok(audit
            .differences
            .into_iter()
            .map(|difference| difference.table)
            .collect())
    }

    /// The standing problems of the tables, as of the last catalog.
    pub(crate) fn problems(&self) -> Vec<Error> {
        let problem = |(label, local): (&String, &Local)| match &local.table.skip {
            Some(reason) if reason == EXCLUDED => None,
            Some(reason) => Some(
                Error::new(Code::Unsupported, format!("not replicated: {reason}")).table(label),
            ),
            None => self
                .check_triggers(label)
                .err()
                .filter(|_| !self.config.shared),
        };
        let replicated = self
            .catalog
            .tables
            .values()
            .filter(|local| local.table.skip.is_none());
        let gaps = replicated.flat_map(|local| local.gaps.iter().cloned());
        let problems = self.catalog.tables.iter().filter_map(problem);
        problems.chain(gaps).collect()
    }

    /// The local tables that can be replicated.
    pub(crate) fn replicable(&self) -> impl Iterator<Item = &Table> {
        self.catalog
            .tables
            .values()
            .map(|local| &local.table)
            .filter(|table| table.skip.is_none())
    }

    pub(super) fn excludes(&self, label: &str) -> bool {
        let mut patterns = self.config.exclude.iter();
        patterns.any(|pattern| WildMatch::new(pattern).matches(label))
            || self.only.as_ref().is_some_and(|only| !only.contains(label))
    }

    pub(crate) fn read_catalog(&mut self) -> Result<()> {
        let fingerprint = self.db.fingerprint()?;
        if fingerprint == self.fingerprint {
            return Ok(());
        }
        let mut catalog = self.db.catalog()?;
        for (_, local) in catalog
            .tables
            .iter_mut()
            .filter(|(label, _)| self.excludes(label))
        {
            local.table.skip = Some(EXCLUDED.to_owned());
        }
        for (label, sequence) in &mut catalog.sequences {
            sequence.take_if(|_| self.excludes(label));
        }
        catalog.note_unseen_cascades();
        let rows_are_intact = self.db.rules_out_rebuild(&self.fingerprint, &fingerprint);
        let before = std::mem::replace(&mut self.catalog, catalog);
        (self.fingerprint, self.inspected) = (fingerprint, false);
        self.check_fingerprint()
            .inspect_err(|_| self.fingerprint.clear())?;
        if rows_are_intact {
            self.accept_storage(&before)?;
        }
        Ok(())
    }

    /// Spares the tables that have only moved a comparison, which would block SQLite's writers.
    fn accept_storage(&mut self, before: &Catalog) -> Result<()> {
        let mut has_moved = false;
        for (label, entry) in &mut self.schema {
            if let Some((old, new)) = before.tables.get(label).zip(self.catalog.tables.get(label))
                && old.storage == entry.storage
                && new.storage != entry.storage
            {
                entry.storage.clone_from(&new.storage);
                has_moved = true;
            }
        }
        if has_moved {
            self.save_schema()
        } else {
            Ok(())
        }
    }

    pub(super) fn check_fingerprint(&mut self) -> Result<()> {
        if self.db.fingerprint()? != self.fingerprint {
            return Err(Error::new(Code::Busy, "the schema is changing"));
        }
        Ok(())
    }

    fn check_not_migrating(&self) -> Result<()> {
        if self.head.migrating.is_some() {
            let error = Error::new(
                Code::SchemaConflict,
                "a schema change from another node was interrupted",
            );
            return Err(error.next(
                "start a node that has the change, or run `basic-agent database adopt` here",
            ));
        }
        Ok(())
    }

    /// The replicated tables that have changed in a way that peers cannot follow, with the reason.
    pub(super) fn broken_tables(&self) -> BTreeMap<String, String> {
        let reason = |old: &Table| {
            let Some(local) = self.catalog.tables.get(&old.label()) else {
                return Some("it was dropped or renamed".to_owned());
            };
            let new = &local.table;
            let part = old
                .parts
                .iter()
                .find(|part| new.has_part(part) && !new.parts.contains(part));
            let column = old
                .columns
                .iter()
                .find(|column| column.computed && !new.columns.contains(column));
            let redefined = part
                .map(|part| &part.name)
                .or(column.map(|column| &column.name));
            // SQLite migrations add columns by copying the table. The backfill checks the copy.
            let copied = self.dialect == Dialect::Sqlite && old != new;
            old.obstacle(new)
                .or_else(|| new.skip.clone())
                .or_else(|| redefined.map(|name| format!("the definition of {name} changed")))
                .or_else(|| {
                    let name = &old.relabelled(new)?.name;
                    Some(format!("an enum label of column {name} was renamed"))
                })
                .or_else(|| {
                    (!local.is_captured() && !copied)
                        .then(|| "its capture triggers were lost".to_owned())
                })
        };
        let tables = self
            .schema
            .values()
            .filter_map(Entry::replicated)
            .filter(|table| !self.excludes(&table.label()));
        tables
            .filter_map(|table| Some((table.label(), reason(table)?)))
            .collect()
    }

    /// Brings the replicated schema in line with the catalog. `replaced` tables start a new epoch.
    pub(super) fn publish(&mut self, replaced: &BTreeSet<String>) -> Result<()> {
        let locals = self.catalog.tables.clone();
        let labels: BTreeSet<_> = self.schema.keys().chain(locals.keys()).cloned().collect();
        // If this is interrupted, new triggers must not make the tables look intact.
        self.head.drifted.extend(replaced.iter().cloned());
        if self.head.lineage.is_some() && !replaced.is_empty() {
            self.save_head()?;
        }
        let mut changes = Vec::new();
        for label in labels {
            let (old, local) = (self.schema.get(&label).cloned(), locals.get(&label));
            let mut new = old.clone().unwrap_or_default();
            new.table = local.map(|local| local.table.clone());
            new.storage = local.map(|local| local.storage.clone()).unwrap_or_default();
            let continued = old
                .as_ref()
                .and_then(Entry::replicated)
                .filter(|_| !replaced.contains(&label))
                .cloned();
            if old.is_some()
                && continued.is_none()
                && (new.replicated().is_some() || replaced.contains(&label))
            {
                new.epoch = new.epoch.next(now_micros());
            }
            let wording = |entry: &Entry| entry.table.as_ref().map(|table| table.wording.0.clone());
            if old
                .as_ref()
                .is_some_and(|old| *old == new && wording(old) == wording(&new))
            {
                continue;
            }
            let continued = continued.filter(|_| new.replicated().is_some());
            let statements = match local {
                Some(local) if continued.is_some() && local.is_captured() => {
                    self.db.complete_capture(local)
                }
                Some(local) => self.trigger_statements(local),
                None => Vec::new(),
            };
            self.ddl(&statements).map_err(|error| error.table(&label))?;
            changes.push((label, old.unwrap_or_default(), new, continued));
        }
        if !changes.is_empty() || !self.head.drifted.is_empty() {
            self.read_catalog()?;
            let same = |(label, local): (&String, &Local)| {
                self.catalog
                    .tables
                    .get(label)
                    .is_some_and(|now| now.table == local.table)
            };
            if locals.len() != self.catalog.tables.len() || !locals.iter().all(same) {
                return Err(Error::new(Code::Busy, "the schema is changing"));
            }
            // Creating triggers changes the storage. These tables are about to be read in full anyway.
            for (label, old, new, continued) in &mut changes {
                if let Some(local) = self.catalog.tables.get(label)
                    && (continued.is_none() || old.storage != new.storage)
                {
                    new.storage.clone_from(&local.storage);
                }
            }
            self.transaction(Mode::Capture, |this| this.record_changes(changes))?;
            // The next inspection confirms that nothing else changed while the triggers were created.
            return Ok(());
        }
        self.inspected = true;
        Ok(())
    }

    /// Each change is a label, the old and new entries, and the old table if its shadow stays valid.
    fn record_changes(
        &mut self,
        changes: Vec<(String, Entry, Entry, Option<Table>)>,
    ) -> Result<()> {
        let mut backfills = Vec::new();
        for (label, old, mut new, continued) in changes {
            if (&old.table, old.epoch) != (&new.table, new.epoch) {
                new.dot = self.dot();
                new.last_id = new
                    .replicated()
                    .map_or(Ok(0), |table| self.last_id(table))?;
            }
            match (continued, new.replicated()) {
                (Some(before), Some(table)) => {
                    self.relink(&before, table)?;
                    if old.storage != new.storage
                        || before.stored().count() != table.stored().count()
                    {
                        let copied = self.dialect == Dialect::Sqlite
                            && old.storage != new.storage
                            && before != *table;
                        backfills.push((
                            table.clone(),
                            if copied {
                                Trust::Present
                            } else {
                                Trust::NewColumns
                            },
                        ));
                    }
                }
                (_, table) => {
                    self.forget_table(table_id(&label))?;
                    backfills.extend(table.map(|table| (table.clone(), Trust::All)));
                }
            }
            self.schema.insert(label, new);
        }
        self.head.drifted.clear();
        self.save_schema()?;
        // The outbox entries of a new table are redundant, and may have the keys of an older one.
        for (table, _) in backfills.iter().filter(|(_, trust)| *trust == Trust::All) {
            self.tables.remove(&table.id());
        }
        self.drain()?;
        backfills
            .iter()
            .try_for_each(|(table, trust)| self.backfill(table, *trust))?;
        self.index_tables();
        self.check_fingerprint()
    }
}
