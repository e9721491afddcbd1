//! The schema that the cluster has agreed on, as this replica knows it. No IO.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::grouped;
use crate::schema::{Entry, Schema, Table, table_id};

#[derive(Default)]
pub(super) struct Replicated {
    pub(super) entries: Schema,
    /// The tables whose rows are replicated, by id. A migration edits it ahead of `entries`.
    pub(super) tables: BTreeMap<u64, Arc<Table>>,
    /// The id of each renamed table, by its former id.
    renamed: BTreeMap<u64, u64>,
}

impl Replicated {
    /// Derives the rest from `entries`.
    pub(super) fn index(&mut self) {
        let tables = self.entries.values().filter_map(Entry::replicated);
        self.tables = tables
            .map(|table| (table.id(), Arc::new(table.clone())))
            .collect();
        self.renamed.clear();
        for (label, entry) in &self.entries {
            let former = entry.history.former_labels().map(|label| table_id(label));
            let former = former.filter(|id| !self.tables.contains_key(id));
            self.renamed.extend(former.map(|id| (id, table_id(label))));
        }
    }

    /// A table as its entry has it, if its rows are replicated.
    pub(super) fn recorded(&self, label: &str) -> Option<&Table> {
        self.entries.get(label)?.replicated()
    }

    /// The table that has this id, or had it before a rename.
    pub(super) fn table(&self, id: u64) -> Option<&Arc<Table>> {
        self.tables
            .get(&id)
            .or_else(|| self.tables.get(self.renamed.get(&id)?))
    }

    /// The columns whose values a record may have under a former name, as old and new id.
    pub(super) fn moved_cells(&self, table: &Table) -> Vec<(u32, u32)> {
        let entry = self.entries.get(&table.label());
        entry
            .map(|entry| entry.history.moved_cells(table))
            .unwrap_or_default()
    }

    /// The tables that refer to `parent`, each with the index of the foreign key.
    pub(super) fn children(&self, parent: &Table) -> Vec<(Arc<Table>, usize)> {
        let label = parent.label();
        let keys = self
            .tables
            .values()
            .flat_map(|child| (0..child.foreign_keys.len()).map(move |index| (child, index)));
        keys.filter(|(child, index)| child.foreign_keys[*index].parent == label)
            .map(|(child, index)| (child.clone(), index))
            .collect()
    }

    /// Groups items by table, leaving out those of tables that are not replicated.
    pub(super) fn by_table<T>(&self, items: Vec<(u64, T)>) -> Vec<(Arc<Table>, Vec<T>)> {
        let groups = grouped(items).into_iter();
        groups
            .filter_map(|(id, items)| Some((self.tables.get(&id)?.clone(), items)))
            .collect()
    }
}
