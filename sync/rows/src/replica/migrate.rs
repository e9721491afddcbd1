//! Brings local tables to the structure that a delta carries.
//!
//! Every step starts from the catalog, so a migration that MySQL committed in part can be repeated.

use std::collections::BTreeMap;
use std::sync::Arc;

use basic_database_types::{Code, Error};

use super::audit::Trust;
use super::conflicts::{Work, collision};
use super::delta::Header;
use super::objects::Pass;
use super::{Merge, Replica};
use crate::engine::{Mode, Phase};
use crate::error::Result;
use crate::fragment;
use crate::schema::history::{self, Change, History};
use crate::schema::{Entry, Epoch, PREFIX, PartKind, Table, table_id};
use crate::vector::{Dot, Vector};

/// What a delta means for the local tables.
#[derive(Default)]
pub(super) struct Migration {
    pub(super) steps: Vec<Step>,
    /// The tables that a deposed writer has changed in vain, with its epoch of each.
    pub(super) overruled: BTreeMap<String, Epoch>,
}

/// The change to one table.
pub(super) struct Step {
    pub(super) label: String,
    /// The label under which this node still has the table.
    pub(super) former: Option<String>,
    /// `None` drops the table.
    pub(super) target: Option<Table>,
    pub(super) epoch: Epoch,
    /// `None` if the target combines concurrent changes, and so is a local write.
    pub(super) dot: Option<Dot>,
    /// The table's history afterwards, and the part of it that is new here.
    pub(super) history: History,
    pub(super) changes: Vec<Change>,
    /// What the application has changed while the step was under way.
    pub(super) local_changes: Vec<Change>,
    pub(super) rows: Rows,
    /// Ids up to this one have been used.
    pub(super) last_id: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Rows {
    Keep,
    /// Empty the table and fill it from the shadow.
    Refill,
    /// Empty the table and the shadow. The delta has all the rows.
    Replace,
}

impl Step {
    pub(super) fn to(label: &str, entry: &Entry) -> Self {
        Self {
            label: label.to_owned(),
            former: None,
            target: entry.table.clone(),
            epoch: entry.epoch,
            dot: Some(entry.dot),
            history: entry.history.clone(),
            changes: Vec::new(),
            local_changes: Vec::new(),
            rows: Rows::Keep,
            last_id: entry.last_id,
        }
    }
}

impl Replica {
    pub(super) fn plan_migration(&self, header: &Header, merge: Merge) -> Result<Migration> {
        let mut migration = Migration::default();
        for (label, theirs) in &header.schema {
            let Some(step) = self.plan_step(header, label, theirs)? else {
                continue;
            };
            if let Some(target) = step.target.as_ref().filter(|_| header.is_foreign) {
                self.validate(target)?;
            }
            let removes = !step.changes.is_empty()
                || (step.rows == Rows::Replace && self.catalog.table(label).is_some());
            match merge {
                // It could discard writes that this writer has acknowledged since.
                Merge::Arbitrate if removes && !header.head.vector.covers(&self.head.vector) => {
                    return Err(collision().table(label));
                }
                Merge::RollBack if removes => {
                    migration.overruled.insert(step.label, step.epoch);
                }
                _ => migration.steps.push(step),
            }
        }
        Ok(migration)
    }

    fn plan_step(&self, header: &Header, label: &str, theirs: &Entry) -> Result<Option<Step>> {
        let (seen, epoch) = (&self.head.vector, self.head.epoch(label));
        if seen.contains(theirs.dot) || theirs.epoch < epoch {
            return Ok(None);
        }
        let mut step = Step {
            target: theirs.replicated().cloned(),
            rows: Rows::Replace,
            ..Step::to(label, theirs)
        };
        let Some(target) = theirs.replicated() else {
            return Ok((theirs.epoch > epoch).then_some(step));
        };
        if self.excludes(label) {
            return Err(exclusions_differ(label));
        }
        let is_replicated = |label: &str| self.schema.recorded(label).is_some();
        let former = theirs
            .history
            .unseen(seen)
            .into_iter()
            .find_map(|change| match change {
                Change::RenamedTable(former) if is_replicated(&former) && !is_replicated(label) => {
                    Some(former)
                }
                _ => None,
            });
        let is_refilling = self.head.refilling.contains(label);
        let recorded = self.schema.recorded(former.as_deref().unwrap_or(label));
        let present = (self.catalog.table(label)).or_else(|| self.catalog.table(former.as_ref()?));
        let local = match present {
            _ if is_refilling => recorded,
            Some(table) if self.may_overlap() && table.skip.is_none() => recorded.or(present),
            _ => present,
        };
        match local {
            // Nothing tells which of its rows are the peer's.
            Some(_) if target.is_keyless() && recorded.is_none() => {}
            // A joining table that does not fit has been checked to be empty.
            Some(local) if self.head.lineage.is_none() => {
                let fits = local.skip.is_none() && local.obstacle(target).is_none();
                step.rows = if fits { Rows::Keep } else { Rows::Replace };
            }
            Some(local) if theirs.epoch == epoch || former.is_some() => {
                step.rows = if is_refilling {
                    Rows::Refill
                } else {
                    Rows::Keep
                };
                step.former = former;
                self.combine(&mut step, local, theirs, header)
                    .map_err(|cause| {
                        let message = format!("it differs from a peer's: {cause}");
                        Error::new(Code::SchemaConflict, message).table(label)
                    })?;
            }
            _ => {}
        }
        Ok(Some(step))
    }

    /// Adds to a step what this node has changed at the same time. The error says what conflicts.
    fn combine(
        &self,
        step: &mut Step,
        local: &Table,
        theirs: &Entry,
        header: &Header,
    ) -> Result<(), String> {
        let (Some(table), sender) = (theirs.replicated(), &header.head.vector) else {
            return Ok(());
        };
        let own = self
            .schema
            .entries
            .get(step.former.as_ref().unwrap_or(&step.label));
        step.history = own.map(|own| own.history.clone()).unwrap_or_default();
        step.changes = theirs.history.unseen(&self.head.vector);
        let own_changes = step.history.unseen(sender);
        step.history.merge(&theirs.history, &self.head.vector);
        if let Some(clash) = history::clash((local, &own_changes), (table, &step.changes)) {
            return Err(clash);
        }
        let base = history::replayed(local, &step.changes, table);
        let mut target = history::replayed(table, &own_changes, local);
        if let Some(own) = own.filter(|own| !sender.contains(own.dot)) {
            target.union(&base, own.dot > theirs.dot);
            step.dot = step.dot.filter(|_| target == *table);
        }
        let obstacle = base
            .obstacle(&target)
            .or_else(|| local.skip.clone().map(String::from))
            .or_else(|| {
                let has_other_keys = table.is_keyless() && !table.keeps_keys(&target);
                has_other_keys.then(|| "it has no key, and other columns".to_owned())
            });
        step.target = Some(target);
        obstacle.map_or(Ok(()), Err)
    }

    /// Has the next inspection replace these tables everywhere with this node's.
    pub(super) fn overrule(&mut self, tables: &BTreeMap<String, Epoch>) -> Result<()> {
        if tables.is_empty() {
            return Ok(());
        }
        for (label, epoch) in tables {
            let entry = self.schema.entries.entry(label.clone()).or_default();
            (entry.epoch, entry.is_overruled) = (*epoch, true);
        }
        self.inspection.is_current = false;
        self.save_schema()
    }

    /// Checks every fragment of a peer's table that the local table does not already have.
    fn validate(&self, table: &Table) -> Result<()> {
        fn fragments(table: &Table) -> impl Iterator<Item = &String> {
            let columns = table.columns.iter().flat_map(|column| {
                [&column.data_type, &column.definition]
                    .into_iter()
                    .chain(&column.default)
            });
            columns.chain(table.parts.iter().map(|part| &part.definition))
        }
        let label = table.label();
        let known: Vec<_> = self
            .catalog
            .table(&label)
            .into_iter()
            .flat_map(fragments)
            .collect();
        let mut new = fragments(table).filter(|text| !known.contains(text));
        let refused = match label.starts_with(PREFIX) {
            true => Some("a reserved name".to_owned()),
            false => new.find_map(|text| fragment::validate(self.dialect, text).err()),
        };
        match refused {
            Some(what) => Err(Error::new(
                Code::SchemaConflict,
                format!("its definition uses {what}, which is not accepted from a peer"),
            )
            .table(&label)),
            None => Ok(()),
        }
    }

    /// Does what must precede the transaction: creates types, and saves the rows to be replaced.
    pub(super) fn prepare_migration(
        &mut self,
        steps: &[Step],
        with_extensions: bool,
    ) -> Result<Option<std::path::PathBuf>> {
        for step in steps {
            let Some(mut table) = step.target.clone() else {
                continue;
            };
            table.extensions.retain(|_| with_extensions);
            let local = self
                .catalog
                .table(step.former.as_ref().unwrap_or(&step.label));
            let relabel = local.map(|local| self.db.rename_labels(local, &table, &step.changes));
            self.ddl(&[relabel.unwrap_or_default(), self.db.prerequisites(&table)].concat())
                .map_err(|error| error.table(&step.label))?;
        }
        let is_renamed =
            |label: &String| steps.iter().any(|step| step.former.as_ref() == Some(label));
        let replaced: Vec<_> = steps
            .iter()
            .filter(|step| step.rows != Rows::Keep && !is_renamed(&step.label))
            .map(|step| &step.label)
            .collect();
        if replaced.is_empty() {
            Ok(None)
        } else {
            self.save_tables(replaced, true)
        }
    }

    /// Makes the tables ready for the rows. Adds a step for each table that loses a foreign key on the way.
    pub(super) fn expand(
        &mut self,
        steps: &mut Vec<Step>,
        work: &mut Work,
        sender: &Vector,
    ) -> Result<()> {
        if steps.is_empty() {
            return Ok(());
        }
        let before = self.catalog.tables.clone();
        for step in steps.iter() {
            self.rename_table(step)
                .map_err(|error| error.table(&step.label))?;
            self.schema
                .entries
                .entry(step.label.clone())
                .or_default()
                .history = step.history.clone();
        }
        self.schema.index();
        for step in steps.iter() {
            // MySQL may have committed a part of the step before.
            match self
                .catalog
                .table(&step.label)
                .filter(|_| step.rows == Rows::Keep)
                .cloned()
            {
                Some(local) => self.schema.tables.insert(local.id(), Arc::new(local)),
                None => self.schema.tables.remove(&table_id(&step.label)),
            };
        }
        self.drain()?;
        for step in steps.iter_mut() {
            let old = self.schema.recorded(&step.label);
            if let Some(old) = old.filter(|_| step.changes.iter().any(Change::discards)) {
                self.save_records(&old.clone())?;
            }
            self.reshape(step, sender)
                .map_err(|error| error.table(&step.label))?;
        }
        self.read_catalog()?;
        self.keep_local_ddl(steps, Phase::Expand)?;
        // All drops come first, as MySQL refuses a table whose type differs from an old child's.
        let mut statements = Vec::new();
        for step in steps.iter_mut() {
            statements.push(
                self.make_way(step)
                    .map_err(|error| error.table(&step.label))?,
            );
        }
        for (step, statements) in steps.iter().zip(statements) {
            self.ddl(&statements)
                .map_err(|error| error.table(&step.label))?;
        }
        self.read_catalog()?;
        for step in steps.iter() {
            let Some(target) = &step.target else { continue };
            let local = self
                .catalog
                .tables
                .get(&step.label)
                .filter(|local| local.table.skip.is_none());
            let local = local.ok_or_else(|| exclusions_differ(&step.label))?.clone();
            // The triggers name the key's columns.
            let old = self.schema.recorded(&step.label);
            let is_rekeyed =
                step.rows == Rows::Keep && old.is_some_and(|old| old.key != target.key);
            if is_rekeyed {
                self.head.unchecked.insert(step.label.clone(), Trust::All);
            }
            if is_rekeyed || !local.is_captured() {
                self.ddl(&self.trigger_statements(&local))
                    .map_err(|error| error.table(&step.label))?;
            }
            // Orphans must be withheld before a foreign key can be added.
            let mut table = local.table;
            let added: Vec<_> = target
                .foreign_keys
                .iter()
                .filter(|key| !table.foreign_keys.contains(key))
                .cloned()
                .collect();
            table.foreign_keys.extend(added);
            self.schema.tables.insert(table.id(), Arc::new(table));
        }
        self.read_catalog()?;
        // A new column resends every row, and until a commit PostgreSQL's lock would block all reads.
        let is_widened = |step: &Step| {
            let old = before.get(&step.label).zip(step.target.as_ref());
            old.is_some_and(|(old, new)| old.table.columns.len() < new.columns.len())
        };
        if self.dialect.ddl_blocks_reads()
            && self.head.lineage.is_some()
            && self.head.migrating.is_some()
            && !work.fails_on_collision
            && steps
                .iter()
                .all(|step| step.rows == Rows::Keep && step.changes.is_empty())
            && !self.lacks_objects()
            && steps.iter().any(is_widened)
        {
            self.commit()?;
            self.begin(Mode::Apply)?;
        }
        for step in steps.iter() {
            let id = table_id(&step.label);
            match (step.rows, &step.target) {
                (Rows::Keep, _) => {}
                (Rows::Refill, Some(table)) => self.stage_records(table, work)?,
                _ => self.forget_table(id)?,
            }
        }
        let references = |table: &Table| {
            table
                .parts
                .iter()
                .filter(|part| part.kind == PartKind::ForeignKey)
                .count()
        };
        for (label, entry) in &self.schema.entries {
            if let Some((old, now)) = entry.table.as_ref().zip(self.catalog.table(label))
                && references(now) < references(old)
                && steps.iter().all(|step| step.label != *label)
            {
                // A key whose parent is gone here stays lost, but must not count as a local change.
                let has_parents = old
                    .foreign_keys
                    .iter()
                    .all(|key| self.catalog.table(&key.parent).is_some());
                let target = Some(if has_parents { old } else { now }.clone());
                steps.push(Step {
                    target,
                    ..Step::to(label, entry)
                });
            }
        }
        Ok(())
    }

    /// Empties or drops a table as needed, and returns the statements that then expand or create it.
    fn make_way(&mut self, step: &mut Step) -> Result<Vec<String>> {
        let mut create = step
            .target
            .as_ref()
            .map(|target| self.db.create(target))
            .unwrap_or_default();
        let Some(local) = self.catalog.tables.get(&step.label).cloned() else {
            return Ok(create);
        };
        let table = &local.table;
        match &step.target {
            None if table.skip.is_some() => return Ok(Vec::new()),
            None => {}
            Some(target) => {
                // Where possible the table stays, for the sake of the views that depend on it.
                let same = table.columns == target.columns
                    && table.parts == target.parts
                    && table.skip.is_none();
                if let Some(alter) = self
                    .db
                    .alter(table, target, Phase::Expand)
                    .filter(|_| step.rows == Rows::Keep || (same && step.changes.is_empty()))
                {
                    if step.rows != Rows::Keep {
                        self.delete_rows(table, None)?;
                    }
                    return Ok(alter);
                }
                let triggers = local
                    .app_triggers()
                    .filter(|trigger| !self.is_copied(&trigger.name));
                create.extend(triggers.map(|trigger| trigger.sql.clone()));
            }
        }
        if step.rows == Rows::Keep {
            step.rows = Rows::Refill;
        }
        if step.rows == Rows::Refill && self.schema.tables.contains_key(&table.id()) {
            self.head.refilling.insert(step.label.clone());
            // Writes since the last drain would be lost with the table.
            self.db.lock_table(table)?;
            self.drain_table(table)?;
        }
        step.last_id = step.last_id.max(self.last_id(table)?);
        self.drop_table(table)?;
        Ok(create)
    }

    /// Drains with the table as it is now, but with the key that its triggers record.
    fn drain_table(&mut self, table: &Table) -> Result<()> {
        let mut table = table.clone();
        if let Some(known) = self
            .schema
            .tables
            .get(&table.id())
            .filter(|known| !table.named(&known.key).is_empty())
        {
            table.key.clone_from(&known.key);
        }
        self.schema.tables.insert(table.id(), Arc::new(table));
        self.drain()
    }

    pub(super) fn drop_table(&mut self, table: &Table) -> Result<()> {
        self.drop_dependents(&table.name)?;
        let mut statements = self.db.detach(table)?;
        statements.push(format!("DROP TABLE {}", self.dialect.table(table)));
        statements.extend(self.db.after_drop(table));
        self.ddl(&statements)
    }

    /// Completes the tables once the rows are in, and records the new schema.
    pub(super) fn constrain(&mut self, steps: &mut [Step]) -> Result<()> {
        for phase in [Phase::Constrain, Phase::Reference] {
            self.keep_local_ddl(steps, phase)?;
            self.run_phase(steps.iter().filter_map(|step| step.target.as_ref()), phase)?;
        }
        if !steps.is_empty() {
            self.restore_objects();
        }
        self.follow_objects(Pass::AfterRows)?;
        self.keep_local_ddl(steps, Phase::Reference)?;
        for step in steps {
            let local = self.catalog.tables.get(&step.label).cloned();
            let old = self
                .schema
                .recorded(&step.label)
                .filter(|_| step.rows != Rows::Replace)
                .cloned();
            if let Some((old, local)) = old.zip(local.as_ref()) {
                self.relink(&old, &local.table)?;
            }
            if let Some(local) = &local {
                self.reserve_ids(&local.table, step.last_id)?;
            }
            let (table, storage) = local.map(|local| (local.table, local.storage)).unzip();
            let dot = step.dot.unwrap_or_else(|| self.dot());
            for change in step.local_changes.drain(..) {
                step.history.add(dot, change);
            }
            self.schema.entries.insert(
                step.label.clone(),
                Entry {
                    epoch: step.epoch,
                    last_id: step.last_id,
                    dot,
                    table,
                    storage: storage.unwrap_or_default(),
                    history: step.history.clone(),
                    is_overruled: false,
                },
            );
        }
        self.head.refilling.clear();
        self.save_schema()
    }

    fn run_phase<'t>(
        &mut self,
        targets: impl Iterator<Item = &'t Table>,
        phase: Phase,
    ) -> Result<()> {
        for target in targets {
            let statements = self
                .catalog
                .table(&target.label())
                .and_then(|local| self.db.alter(local, target, phase));
            self.ddl(&statements.unwrap_or_default())
                .map_err(|error| error.table(&target.label()))?;
        }
        self.read_catalog()
    }

    /// Creates the tables that do not exist here, empty and as a local change.
    pub(super) fn create_tables<'t>(
        &mut self,
        tables: impl IntoIterator<Item = &'t Table>,
        is_foreign: bool,
    ) -> Result<()> {
        let missing: Vec<_> = tables
            .into_iter()
            .filter(|table| self.catalog.table(&table.label()).is_none())
            .collect();
        if missing.is_empty() {
            return Ok(());
        }
        for table in &missing {
            if is_foreign {
                self.validate(table)?;
            }
            self.ddl(&self.db.prerequisites(table))?;
        }
        self.transaction(Mode::Apply, |this| {
            for table in &missing {
                this.ddl(&this.db.create(table))
                    .map_err(|error| error.table(&table.label()))?;
            }
            this.read_catalog()?;
            this.run_phase(missing.iter().copied(), Phase::Constrain)?;
            this.run_phase(missing.iter().copied(), Phase::Reference)
        })
    }
}

pub(super) fn exclusions_differ(label: &str) -> Error {
    let error =
        Error::new(Code::SchemaConflict, "it is replicated on some nodes only").table(label);
    error.next("give all nodes the same [database] exclude")
}
