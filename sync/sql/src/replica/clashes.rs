//! Explains a withheld row: the rows and columns that keep it from being restored as it is.

use std::slice::from_ref;

use serde::{Deserialize, Serialize};

use super::Replica;
use super::rows::row_json;
use super::shadow::record_id;
use crate::error::Result;
use crate::record::Instance;
use crate::schema::{Column, Table, table_id};
use crate::value::{Key, Value};

/// One obstacle to restoring a withheld row. A violated `CHECK` constraint has none.
#[derive(Clone, Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(default)]
#[non_exhaustive]
#[schema(as = database::Clash)]
pub struct Clash {
    /// The columns of the unique key or the foreign key.
    pub columns: Vec<String>,
    /// The other row that has this unique key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub row: Option<serde_json::Value>,
    /// Whether the other row is withheld too.
    pub withheld: bool,
    /// The table that lacks the row to which this foreign key refers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing_parent: Option<String>,
}

impl Replica {
    /// Judged by the current rows, which may have changed since the row was withheld.
    pub(crate) fn clashes(&mut self, id: &str) -> Result<Vec<Clash>> {
        let (_, table, key, instance) = self.find_conflict(id)?;
        let mut clashes = self.primary_key_clashes(&table, &key, &instance)?;
        for (rival, ids) in self.rivals(&table, &instance)? {
            let columns = table.stored().filter(|column| ids.contains(&column.id));
            let row = self.rows(&table, from_ref(&rival))?.remove(&rival);
            clashes.push(Clash {
                columns: columns.map(|column| column.name.clone()).collect(),
                row: row.map(|row| row_json(&table, &row)),
                ..Clash::default()
            });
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
        let clash = |other: &Instance| Clash {
            columns: names(&table.key_columns()),
            row: Some(row_json(table, &other.row())),
            withheld: other.withheld.is_some(),
            missing_parent: None,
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
                clashes.push(Clash {
                    columns: names(&columns),
                    missing_parent: Some(parent.label()),
                    ..Clash::default()
                });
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
