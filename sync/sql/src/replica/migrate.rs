//! Brings local tables to the structure that a delta carries.
//!
//! Every step starts from the catalog, so a migration that MySQL committed in part can be repeated.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Replica;
use super::apply::exclusions_differ;
use super::conflicts::Work;
use super::delta::Header;
use super::shadow::STAGED;
use crate::engine::{Dialect, Mode, Phase};
use crate::error::{Code, Error, Result};
use crate::fragment;
use crate::schema::{Entry, Epoch, PREFIX, Table, table_id};
use crate::vector::Dot;

/// An older copy of an unreplicated table is never dropped, because the peer may be being wiped.
const SCRATCH_AGE_MAX: Duration = Duration::from_secs(3600);

/// The change to one table.
pub(super) struct Step {
    pub(super) label: String,
    /// `None` drops the table.
    pub(super) target: Option<Table>,
    pub(super) epoch: Epoch,
    /// `None` if the target combines concurrent changes, and so is a local write.
    pub(super) dot: Option<Dot>,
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

impl Replica {
    pub(super) fn plan_migration(&self, header: &Header) -> Result<Vec<Step>> {
        let mut steps = Vec::new();
        for (label, theirs) in &header.schema {
            let (own, local) = (self.schema.get(label), self.local(label));
            let newer = theirs.epoch > self.head.epoch(label);
            if self.head.vector.contains(theirs.dot) || theirs.epoch < self.head.epoch(label) {
                continue;
            }
            let mut step = Step {
                label: label.clone(),
                target: theirs.replicated().cloned(),
                epoch: theirs.epoch,
                dot: Some(theirs.dot),
                rows: Rows::Replace,
                last_id: theirs.last_id,
            };
            match (&mut step.target, local) {
                (None, _) if !newer => continue,
                (Some(_), _) if self.excludes(label) => return Err(exclusions_differ(label)),
                // A joining table that does not fit has been checked to be empty.
                (Some(target), Some(local)) if self.head.lineage.is_none() => {
                    let fits = local.skip.is_none() && local.obstacle(target).is_none();
                    step.rows = if fits { Rows::Keep } else { Rows::Replace };
                }
                (Some(target), Some(local)) if !newer => {
                    if let Some(own) = own.filter(|own| !header.head.vector.contains(own.dot)) {
                        target.union(local, own.dot > theirs.dot);
                        step.dot = step.dot.filter(|_| Some(&*target) == theirs.replicated());
                    }
                    if let Some(obstacle) = local.obstacle(target).or_else(|| local.skip.clone()) {
                        return Err(Error::new(
                            Code::SchemaConflict,
                            format!("it differs from a peer's: {obstacle}"),
                        )
                        .table(label));
                    }
                    step.rows = Rows::Keep;
                }
                _ => {}
            }
            if let Some(target) = &step.target {
                self.validate(target)?;
            }
            steps.push(step);
        }
        Ok(steps)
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
        let known: Vec<_> = self.local(&label).into_iter().flat_map(fragments).collect();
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

    pub(super) fn local(&self, label: &str) -> Option<&Table> {
        self.catalog.tables.get(label).map(|local| &local.table)
    }

    /// Does what must precede the transaction: creates types, and saves the rows to be replaced.
    pub(super) fn prepare_migration(
        &mut self,
        steps: &[Step],
    ) -> Result<Option<std::path::PathBuf>> {
        for table in steps.iter().filter_map(|step| step.target.as_ref()) {
            self.ddl(&self.db.prerequisites(table))
                .map_err(|error| error.table(&table.label()))?;
        }
        let replaced: Vec<_> = steps
            .iter()
            .filter(|step| step.rows != Rows::Keep)
            .map(|step| &step.label)
            .collect();
        if replaced.is_empty() {
            Ok(None)
        } else {
            self.save_tables(replaced, true)
        }
    }

    /// Makes the tables ready for the rows. Adds a step for each table that loses a foreign key on the way.
    pub(super) fn expand(&mut self, steps: &mut Vec<Step>, work: &mut Work) -> Result<()> {
        if steps.is_empty() {
            return Ok(());
        }
        for step in steps.iter().filter(|step| step.rows != Rows::Keep) {
            self.tables.remove(&table_id(&step.label));
        }
        self.drain()?;
        // All drops come first, as MySQL refuses a table whose type differs from an old child's.
        let (before, mut statements) = (self.catalog.tables.clone(), Vec::new());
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
            if !local.is_captured() {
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
            self.tables.insert(table.id(), Arc::new(table));
        }
        self.read_catalog()?;
        // A new column resends every row, and until a commit PostgreSQL's lock would block all reads.
        let is_widened = |step: &Step| {
            let old = before.get(&step.label).zip(step.target.as_ref());
            old.is_some_and(|(old, new)| old.table.columns.len() < new.columns.len())
        };
        if self.dialect == Dialect::Postgres
            && self.head.lineage.is_some()
            && self.head.migrating.is_some()
            && !work.fails_on_collision
            && steps.iter().all(|step| step.rows == Rows::Keep)
            && steps.iter().any(is_widened)
        {
            self.commit()?;
            self.begin(Mode::Apply)?;
        }
        for step in steps.iter() {
            let id = table_id(&step.label);
            match (step.rows, &step.target) {
                (Rows::Keep, _) => {}
                (Rows::Refill, Some(table)) => {
                    self.stage_table(id)?;
                    self.records(id, None, &format!("AND state = {STAGED}"), |record| {
                        work.stage(table, &record.key)
                    })?;
                }
                _ => self.forget_table(id)?,
            }
        }
        for (label, old) in before {
            let detached = self
                .local(&label)
                .is_some_and(|now| now.parts.len() < old.table.parts.len());
            if detached && steps.iter().all(|step| step.label != label) {
                let (epoch, dot) = (
                    self.head.epoch(&label),
                    self.schema.get(&label).map(|entry| entry.dot),
                );
                if dot.is_some()
                    && old
                        .table
                        .foreign_keys
                        .iter()
                        .all(|key| self.local(&key.parent).is_some())
                {
                    steps.push(Step {
                        label,
                        target: Some(old.table),
                        epoch,
                        dot,
                        rows: Rows::Keep,
                        last_id: 0,
                    });
                }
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
                    .filter(|_| step.rows == Rows::Keep || same)
                {
                    if step.rows != Rows::Keep {
                        self.delete_rows(table, None)?;
                    }
                    return Ok(alter);
                }
                create.extend(local.app_triggers().map(|(_, sql)| sql.clone()));
            }
        }
        if step.rows == Rows::Keep {
            step.rows = Rows::Refill;
        }
        step.last_id = step.last_id.max(self.last_id(table)?);
        self.drop_table(table)?;
        Ok(create)
    }

    pub(super) fn drop_table(&mut self, table: &Table) -> Result<()> {
        let mut statements = self.db.detach(table)?;
        statements.push(format!("DROP TABLE {}", self.dialect.table(table)));
        self.ddl(&statements)
    }

    /// Completes the tables once the rows are in, and records the new schema.
    pub(super) fn constrain(&mut self, steps: &[Step]) -> Result<()> {
        if steps.is_empty() {
            return Ok(());
        }
        self.complete_tables(
            &steps
                .iter()
                .filter_map(|step| step.target.as_ref())
                .collect::<Vec<_>>(),
        )?;
        for step in steps {
            let local = self.catalog.tables.get(&step.label).cloned();
            let old = self
                .schema
                .get(&step.label)
                .and_then(Entry::replicated)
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
            self.schema.insert(
                step.label.clone(),
                Entry {
                    epoch: step.epoch,
                    last_id: step.last_id,
                    dot,
                    table,
                    storage: storage.unwrap_or_default(),
                },
            );
        }
        self.save_schema()
    }

    fn complete_tables(&mut self, targets: &[&Table]) -> Result<()> {
        for phase in [Phase::Constrain, Phase::Reference] {
            for target in targets {
                let statements = self
                    .local(&target.label())
                    .and_then(|local| self.db.alter(local, target, phase));
                self.ddl(&statements.unwrap_or_default())
                    .map_err(|error| error.table(&target.label()))?;
            }
            self.read_catalog()?;
        }
        Ok(())
    }

    /// Creates the tables that do not exist here, empty and as a local change.
    pub(super) fn create_tables<'t>(
        &mut self,
        tables: impl IntoIterator<Item = &'t Table>,
    ) -> Result<()> {
        let missing: Vec<_> = tables
            .into_iter()
            .filter(|table| self.local(&table.label()).is_none())
            .collect();
        if missing.is_empty() {
            return Ok(());
        }
        for table in &missing {
            self.validate(table)?;
            self.ddl(&self.db.prerequisites(table))?;
        }
        self.transaction(Mode::Apply, |this| {
            for table in &missing {
                this.ddl(&this.db.create(table))
                    .map_err(|error| error.table(&table.label()))?;
            }
            this.read_catalog()?;
            this.complete_tables(&missing)
        })
    }

    /// Creates and drops unreplicated tables like a peer. They are recorded under the peer's dot,
    /// because a change of this node's own would bring a dropped table back to the peer.
    pub(super) fn follow_node_local_tables(
        &mut self,
        header: &Header,
        is_joining: bool,
    ) -> Result<()> {
        let missing: Vec<_> = header
            .schema
            .keys()
            .filter(|label| self.local(label).is_none())
            .collect();
        self.create_node_local_tables(header);
        let mut followed: Vec<_> = missing
            .into_iter()
            .filter(|label| self.local(label).is_some())
            .collect();
        self.scratch
            .retain(|_, created| created.elapsed() < SCRATCH_AGE_MAX);
        if !is_joining {
            self.scratch.extend(
                followed
                    .iter()
                    .map(|label| ((*label).clone(), Instant::now())),
            );
        }
        for (label, theirs) in &header.schema {
            let is_seen = self
                .schema
                .get(label)
                .is_some_and(|own| header.head.vector.contains(own.dot));
            if let Some(table) = self
                .local(label)
                .filter(|table| table.skip.is_some())
                .cloned()
                && theirs.table.is_none()
                && is_seen
                && self.scratch.contains_key(label)
                && !self.excludes(label)
                && self.count_rows(&table)? == 0
            {
                self.ddl(&[format!("DROP TABLE {}", self.dialect.table(&table))])?;
                followed.push(label);
            }
        }
        if followed.is_empty() {
            return Ok(());
        }
        self.read_catalog()?;
        self.transaction(Mode::Capture, |this| {
            for label in followed {
                let local = this.catalog.tables.get(label).cloned();
                if local
                    .as_ref()
                    .is_none_or(|local| local.table.skip.is_some())
                {
                    let (table, storage) = local.map(|local| (local.table, local.storage)).unzip();
                    let entry = Entry {
                        table,
                        storage: storage.unwrap_or_default(),
                        epoch: this.head.epoch(label),
                        ..header.schema[label].clone()
                    };
                    this.schema.insert(label.clone(), entry);
                }
            }
            this.save_schema()
        })
    }

    /// The application needs its unreplicated tables on every node. A failure must not stop replication.
    pub(super) fn create_node_local_tables(&mut self, header: &Header) {
        for table in header
            .schema
            .values()
            .filter_map(|entry| entry.table.as_ref())
        {
            // A copy must not turn out replicable, as that of a partitioned table would.
            let stays_local = table.key.is_empty()
                || table.options.contains("ENGINE=MyISAM")
                || table
                    .skip
                    .as_ref()
                    .is_some_and(|reason| reason.contains(" type "));
            if (stays_local || self.excludes(&table.label()))
                && let Err(error) = self.create_tables([table])
            {
                tracing::warn!(%error, "could not create an unreplicated table; create it on this node");
            }
        }
    }
}
