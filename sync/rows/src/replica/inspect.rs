//! Reads the catalog, and notices local schema changes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::{Duration, Instant};

use basic_database_types::{Code, Error, Outcome};
use wildmatch::WildMatch;

use super::audit::{Audit, drift};
use super::keyless::{Expected, can_be_multiset};
use super::{Replica, now_micros};
use crate::error::Result;
use crate::schema::{Catalog, Column, Entry, Local, Skip, Table};

/// What is known about recent schema changes.
#[derive(Default)]
pub(super) struct Inspection {
    /// The engine's, when the catalog was read.
    pub(super) fingerprint: String,
    /// Whether the replicated schema has been reconciled with the catalog.
    pub(super) is_current: bool,
    pub(super) unrest: Option<super::follow::Unrest>,
    /// When each table last lost rows without a trigger.
    pub(super) losses: BTreeMap<String, Instant>,
    /// When this connection copied each of a peer's new unreplicated tables.
    pub(super) scratch: BTreeMap<String, Instant>,
    /// From the first to the last of the recent times that DDL found a table locked.
    pub(super) ddl_blocked: Option<Range<Instant>>,
    /// See [`Replica::expecting`].
    pub(super) expected: Expected,
    /// Since the outbox was last empty, neither a VACUUM nor the agent can have given a rowid to another row.
    pub(super) rowids_are_stable: bool,
}

impl Replica {
    pub(crate) fn inspect(&mut self) -> Result<()> {
        self.has_changes()?;
        self.read_catalog()?;
        if self.inspection.is_current {
            return Ok(());
        }
        self.check_not_migrating()?;

        if let Some(label) = self.head.drifted.iter().find(|label| !self.excludes(label)) {
            return Err(drift(label));
        }
        let replaced = self.judge_changes()?;
        self.publish(&replaced)
    }

    pub(super) fn inspect_if_stale(&mut self) -> Result<()> {
        if self.inspection.is_current {
            Ok(())
        } else {
            self.inspect()
        }
    }

    /// Inspects if that may be necessary: a request can create a table and write to it, or restart a sequence.
    pub(crate) fn inspect_quickly(&mut self) -> Result<()> {
        if self.db.may_have_run_ddl()? {
            self.inspect()?;
            self.capture_jumps()?;
        }
        Ok(())
    }

    /// Makes this database's version of every changed table the cluster's.
    pub(crate) fn accept(&mut self) -> Result<Outcome> {
        let tables = self.changed_tables()?;
        let saved = self.save_tables(&tables, false)?;
        // If this is interrupted, new triggers must not make the tables look intact.
        self.head.drifted.extend(tables.iter().cloned());
        self.save_head()?;
        let epoch = |label: &String| (label.clone(), self.head.epoch(label).next(now_micros()));
        self.publish(&tables.iter().map(epoch).collect())?;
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
            Some(Skip::Excluded) => None,
            Some(reason) if can_be_multiset(&local.table) && !self.config.shared => {
                let error = Error::new(Code::Unsupported, format!("not replicated: {reason}"));
                let next = "use one writer, with which it is replicated; or give it a key, or add it to [database] exclude on all nodes";
                Some(error.table(label).next(next))
            }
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
        let problems = problems.chain(gaps).chain(self.unfenced_multisets());
        let problems = problems.chain(self.object_problems());
        problems.chain(self.left_out_problems()).collect()
    }

    pub(super) fn excludes(&self, label: &str) -> bool {
        let mut patterns = self.config.exclude.iter();
        patterns.any(|pattern| WildMatch::new(pattern).matches(label))
            || self
                .policy
                .only
                .as_ref()
                .is_some_and(|only| !only.contains(label))
    }

    pub(crate) fn read_catalog(&mut self) -> Result<()> {
        let fingerprint = self.db.fingerprint()?;
        if fingerprint == self.inspection.fingerprint {
            return Ok(());
        }
        let mut catalog = self.db.catalog()?;
        for (_, local) in catalog
            .tables
            .iter_mut()
            .filter(|(label, _)| self.excludes(label))
        {
            local.table.skip = Some(Skip::Excluded);
        }
        for (label, sequence) in &mut catalog.sequences {
            sequence.take_if(|_| self.excludes(label));
        }
        self.admit_multisets(&mut catalog);
        catalog.note_unseen_cascades();
        self.inspection.rowids_are_stable = false;
        let rows_are_intact = self
            .db
            .rules_out_rebuild(&self.inspection.fingerprint, &fingerprint);
        let before = std::mem::replace(&mut self.catalog, catalog);
        (self.inspection.fingerprint, self.inspection.is_current) = (fingerprint, false);
        self.check_fingerprint()
            .inspect_err(|_| self.inspection.fingerprint.clear())?;
        if rows_are_intact {
            self.accept_storage(&before)?;
        }
        Ok(())
    }

    /// Spares the tables that have only moved a comparison, which would block SQLite's writers.
    fn accept_storage(&mut self, before: &Catalog) -> Result<()> {
        let mut has_moved = false;
        for (label, entry) in &mut self.schema.entries {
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
        if self.db.fingerprint()? != self.inspection.fingerprint {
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
            let copied = self.dialect.alters_by_copying() && old != new;
            old.obstacle(new)
                .or_else(|| new.skip.clone().map(String::from))
                .or_else(|| redefined.map(|name| format!("the definition of {name} changed")))
                .or_else(|| {
                    let is_relabelled = |was: &&Column| {
                        new.column(&was.name)
                            .is_some_and(|now| was.loses_labels(now))
                    };
                    let name = &old.columns.iter().find(is_relabelled)?.name;
                    Some(format!("an enum label of column {name} was renamed"))
                })
                .or_else(|| {
                    (!local.is_captured() && !copied)
                        .then(|| "its capture triggers were lost".to_owned())
                })
        };
        let tables = self
            .schema
            .entries
            .values()
            .filter_map(Entry::replicated)
            .filter(|table| !self.excludes(&table.label()));
        tables
            .filter_map(|table| Some((table.label(), reason(table)?)))
            .collect()
    }
}
