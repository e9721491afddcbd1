//! Explains a withheld row: the rows and columns that keep it from being restored as it is.

use std::slice::from_ref;

use basic_database_types::Clash;

use super::Replica;
use super::rows::row_json;
use super::shadow::record_id;
use crate::error::Result;
use crate::record::Instance;
use crate::schema::{Column, Table, table_id};
use crate::value::{Key, Value};

impl Replica {
    /// Judged by the current rows, which may have changed since the row was withheld.
    pub(crate) fn clashes(&mut self, id: &str) -> Result<Vec<Clash>> {
        let (_, table, key, instance) = self.find_conflict(id)?;
        let mut clashes = self.primary_key_clashes(&table, &key, &instance)?;
        for (rival, ids) in self.rivals(&table, &instance)? {
            let columns = table.stored().filter(|column| ids.contains(&column.id));
            let row = self.rows(&table, from_ref(&rival))?.remove(&rival);
            let columns = columns.map(|column| column.name.clone()).collect();
            clashes.push(Clash::with_row(
                columns,
                row.map(|row| row_json(&table, &row)),
                false,
            ));
        }
        clashes.extend(self.foreign_key_clashes(&table, &instance)?);
        Ok(clashes)
    }

    fn primary_key_clashes(
        &mut self,
        table: &Table,
        key: &Key,
        instance: &Instance,
    ) -> Result<Vec<Clash>> {
        let shadows = self.shadow().get([record_id(table.id(), key)])?;
        let others = shadows
            .values()
            .flat_map(|shadow| &shadow.record.instances)
            .filter(|other| other.created != instance.created);
        let clash = |other: &Instance| {
            let row = row_json(table, &other.row());
            Clash::with_row(
                names(&table.key_columns()),
                Some(row),
                other.withheld.is_some(),
            )
        };
        Ok(others.map(clash).collect())
    }

    fn foreign_key_clashes(&mut self, table: &Table, instance: &Instance) -> Result<Vec<Clash>> {
        let mut clashes = Vec::new();
        for key in &table.foreign_keys {
            let Some(parent) = self.schema.tables.get(&table_id(&key.parent)).cloned() else {
                continue;
            };
            let (columns, targets) = (table.named(&key.columns), parent.named(&key.parent_columns));
            let reference = values(instance, &columns);
            // A reference with a NULL needs no parent, and a row may be its own.
            let is_own_parent =
                parent.id() == table.id() && reference == values(instance, &targets);
            if reference.is_empty()
                || reference.len() != targets.len()
                || reference.contains(&Value::Null)
                || is_own_parent
            {
                continue;
            }
            let mut sql = self.dialect.select(&parent, &targets);
            sql.any_of(&targets, [&reference]).push(" LIMIT 1");
            if self.db.query(&sql.text, &sql.params)?.is_empty() {
                clashes.push(Clash::without_parent(names(&columns), parent.label()));
            }
        }
        Ok(clashes)
    }
}

fn names(columns: &[&Column]) -> Vec<String> {
    columns.iter().map(|column| column.name.clone()).collect()
}

fn values(instance: &Instance, columns: &[&Column]) -> Key {
    let value = |column: &&Column| instance.value(column.id).cloned().unwrap_or(Value::Null);
    columns.iter().map(value).collect()
}
