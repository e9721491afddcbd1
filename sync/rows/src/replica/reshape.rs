//! Follows a peer's renames, drops and conversions in place. What remains afterwards are additions.

use basic_database_types::{Code, Error};

use super::Replica;
use super::audit::Trust;
use super::migrate::{Rows, Step};
use crate::engine::Edits;
use crate::error::Result;
use crate::schema::history::{Change, Rename};
use crate::schema::{Entry, PartKind, Table};
use crate::vector::Vector;

impl Replica {
    /// Gives a table and its records their new name.
    pub(super) fn rename_table(&mut self, step: &Step) -> Result<()> {
        let former = step
            .former
            .as_ref()
            .and_then(|label| self.schema.entries.get(label));
        let Some((old, target)) = former
            .and_then(Entry::replicated)
            .cloned()
            .zip(step.target.as_ref())
        else {
            return Ok(());
        };
        let new = Table {
            name: target.name.clone(),
            ..old.clone()
        };
        self.head.unchecked.insert(step.label.clone(), Trust::All);
        self.move_records(&old, &new, None)?;
        if self.catalog.table(&step.label).is_none() && self.catalog.table(&old.label()).is_some() {
            let (old, new) = (self.dialect.table(&old), self.dialect.quote(&new.name));
            self.ddl(&[format!("ALTER TABLE {old} RENAME TO {new}")])?;
            self.read_catalog()?;
        }
        self.schema.entries.entry(old.label()).or_default().table = None;
        self.schema
            .entries
            .entry(step.label.clone())
            .or_default()
            .table = Some(new);
        Ok(())
    }

    /// Leaves it to [`Rows::Refill`] if the engine cannot do it, or refuses. MySQL shows the emptied
    /// table to the application meanwhile, so there the node must take no writes, and `sender` must have its rows.
    pub(super) fn reshape(&mut self, step: &mut Step, sender: &Vector) -> Result<()> {
        let Some(target) = step.target.clone().filter(|_| step.rows == Rows::Keep) else {
            return Ok(());
        };
        if step.changes.iter().any(|change| change.converts(&target)) {
            self.head
                .unchecked
                .entry(step.label.clone())
                .or_insert(Trust::Redefined);
        }
        let mut refusal = self.alter_in_place(&target, &step.changes)?;
        self.read_catalog()?;
        if !step.changes.is_empty()
            && self
                .catalog
                .table(&step.label)
                .is_some_and(|local| local.key != target.key)
        {
            refusal.get_or_insert_with(|| Error::new(Code::Unsupported, "it has lost its key"));
        }
        let may_refill = self.policy.writer.is_some() && sender.covers(&self.head.vector);
        match refusal {
            Some(refusal) if self.dialect.commits_ddl() && !may_refill => {
                let message = format!("its rows do not fit a peer's migration: {refusal}");
                return Err(Error::new(Code::SchemaConflict, message));
            }
            Some(refusal) => {
                tracing::debug!(%refusal, table = step.label, "rebuilding a table");
                step.rows = Rows::Refill;
            }
            None => {}
        }
        Ok(())
    }

    /// Returns why that is impossible, if it is.
    fn alter_in_place(&mut self, target: &Table, changes: &[Change]) -> Result<Option<Error>> {
        let label = target.label();
        for change in changes {
            if let Change::RenamedColumn(Rename { from, to }) = change
                && let Some(local) = self.catalog.table(&label)
                && local.column(from).is_some()
                && local.column(to).is_none()
            {
                let (from, to) = (self.dialect.quote(from), self.dialect.quote(to));
                let table = self.dialect.table(target);
                let rename = format!("ALTER TABLE {table} RENAME COLUMN {from} TO {to}");
                if let Some(refusal) = self.try_ddl(&[rename])? {
                    return Ok(Some(refusal));
                }
                self.read_catalog()?;
            }
        }
        let Some(mut local) = self.catalog.table(&label).cloned() else {
            return Ok(None);
        };
        let edits = Edits::between(&local, target, changes);
        if edits.is_empty() {
            return Ok(None);
        }
        if !edits.dropped.is_empty() || !edits.redefined.is_empty() {
            self.drop_dependents(&local.name)?;
        }
        if self.may_break_references(&local, &edits) {
            let statements = self.db.detach(&local)?;
            self.ddl(&statements)?;
            self.read_catalog()?;
            local = self.catalog.table(&label).cloned().unwrap_or(local);
        }
        match self
            .db
            .reshape(&local, target, &Edits::between(&local, target, changes))
        {
            Some(statements) => self.try_ddl(&statements),
            None => Ok(Some(Error::new(
                Code::Unsupported,
                "the engine cannot alter it so",
            ))),
        }
    }

    /// Whether a foreign key from or to the table may need a column or index that changes.
    fn may_break_references(&self, table: &Table, edits: &Edits<'_>) -> bool {
        let (label, locals) = (table.label(), self.catalog.tables.values());
        let incoming = locals.flat_map(|local| &local.table.foreign_keys);
        let incoming = incoming.filter(|key| key.parent == label);
        let outgoing = table.foreign_keys.iter().flat_map(|key| &key.columns);
        let used: Vec<_> = outgoing
            .chain(incoming.flat_map(|key| &key.parent_columns))
            .collect();
        let mut parts = edits
            .parts
            .iter()
            .filter(|part| part.kind != PartKind::ForeignKey);
        let mut columns = edits.dropped.iter().chain(&edits.redefined);
        columns.any(|column| used.contains(&&column.name))
            || parts.any(|part| used.iter().any(|name| part.definition.contains(*name)))
    }
}
