//! Keeps the application's DDL on a table to which a peer's migration is being applied.
//!
//! MySQL commits each DDL statement, so the application can alter the table between two of the agent's,
//! or before an interrupted migration is repeated. The other engines hold their lock until the commit.

use super::Replica;
use super::audit::Trust;
use super::migrate::{Rows, Step};
use crate::engine::Phase;
use crate::error::Result;
use crate::schema::history::{Change, replayed};
use crate::schema::{Column, Part, PartKind, Table};

impl Replica {
    /// Whether the catalog may hold both a part of a peer's migration and the application's changes.
    pub(super) fn may_overlap(&self) -> bool {
        self.dialect.commits_ddl()
            && self.follows_migrations()
            && self.head.lineage.is_some()
            && self.head.migrating.is_some()
    }

    /// Makes each target include what the application has changed, as a local write. `next` is the
    /// phase that is about to run.
    pub(super) fn keep_local_ddl(&mut self, steps: &mut [Step], next: Phase) -> Result<()> {
        if !self.may_overlap() {
            return Ok(());
        }
        for step in steps.iter_mut().filter(|step| step.rows == Rows::Keep) {
            let tables = (
                self.schema.recorded(&step.label),
                self.catalog.table(&step.label),
                &step.target,
            );
            let (Some(recorded), Some(local), Some(target)) = tables else {
                continue;
            };
            if local.skip.is_some() || local.key != target.key {
                continue;
            }
            let expected = replayed(recorded, &step.changes, target);
            let changes = self.local_changes(step, target, &expected, local, next);
            let mut added = local.clone();
            added.parts.retain(|part| !expected.has_part(part));
            let mut combined = replayed(target, &changes, local);
            combined.union(&added, false);
            if (&combined.columns, &combined.parts) == (&target.columns, &target.parts) {
                continue;
            }
            if changes.iter().any(Change::discards) {
                self.save_records(&recorded.clone())?;
            }
            self.head.unchecked.insert(step.label.clone(), Trust::All);
            (step.target, step.dot) = (Some(combined), None);
            step.local_changes.extend(changes);
        }
        Ok(())
    }

    /// The drops and conversions that lead from `expected` to `local`, and that the peer did not make.
    fn local_changes(
        &self,
        step: &Step,
        target: &Table,
        expected: &Table,
        local: &Table,
        next: Phase,
    ) -> Vec<Change> {
        let is_peers = |change: Change| step.changes.contains(&change);
        let is_changed = |column: &&Column| {
            let before = (expected.column(&column.name))
                .filter(|_| !is_peers(Change::Column(column.name.clone())));
            match local.column(&column.name) {
                Some(now) => before.is_some_and(|before| before.converts(now)),
                None => before.is_some() || next != Phase::Expand,
            }
        };
        let columns: Vec<_> = target.columns.iter().filter(is_changed).collect();
        let has_lost_column = |part: &Part| {
            columns.iter().any(|column| {
                local.column(&column.name).is_none()
                    && part.definition.contains(&self.dialect.quote(&column.name))
            })
        };
        // The agent itself drops the foreign keys that are in its way.
        let is_dropped = |part: &Part| {
            part.kind != PartKind::ForeignKey
                && expected.has_part(part)
                && !local.has_part(part)
                && !is_peers(Change::Part(part.name.clone()))
        };
        let parts = target.parts.iter();
        let parts = parts.filter(|part| has_lost_column(part) || is_dropped(part));
        let parts = parts.map(|part| Change::Part(part.name.clone()));
        let names = columns.iter().map(|column| column.name.clone());
        names.map(Change::Column).chain(parts).collect()
    }
}
