//! Reading and writing the application's rows, in pages of bounded size.

use std::collections::BTreeMap;

use basic_database_types::{Code, Error};

use super::chunks::chunks;
use super::shadow::{Shadow, record_id};
use super::{Replica, grouped};
use crate::engine::{Mode, Sql, joined};
use crate::error::Result;
use crate::record::Record;
use crate::schema::{Column, Kind, Table};
use crate::value::{Key, Row, Value};
use crate::vector::Dot;

/// What the table and the shadow hold under one key.
pub(super) struct Pair {
    pub(super) row: Option<Row>,
    pub(super) shadow: Shadow,
}

impl Pair {
    pub(super) fn key(&self) -> &Key {
        &self.shadow.record.key
    }

    pub(super) fn agrees(&self) -> bool {
        if self.shadow.staged {
            self.row.is_none()
        } else {
            self.shadow.record.matches(self.row.as_ref())
        }
    }

    /// The columns that differ, or `None` if the row agrees. An empty list is a missing or extra row.
    pub(super) fn drift(&self, table: &Table) -> Option<Vec<String>> {
        if self.agrees() {
            return None;
        }
        let (Some(row), Some(instance)) = (&self.row, self.shadow.record.visible()) else {
            return Some(Vec::new());
        };
        // MySQL's binary JSON may print a number differently after parsing its own output.
        let digitless = |value: Option<&Value>| {
            value.map(|value| value.text().replace(|c: char| c.is_ascii_digit(), ""))
        };
        let differing = instance
            .differences(row)
            .filter_map(|id| table.stored().find(|column| column.id == id));
        let names: Vec<_> = differing
            .filter(|column| {
                let (own, recorded) = (row.get(&column.id), instance.value(column.id));
                // Older agents recorded only the text of a value in a legacy character set.
                match own.and_then(|own| column.split_legacy(own)) {
                    Some((text, _)) => recorded != Some(&text.into()),
                    None => column.kind != Kind::Json || digitless(own) != digitless(recorded),
                }
            })
            .map(|column| column.name.clone())
            .collect();
        (!names.is_empty()).then_some(names)
    }
}

pub(super) fn key_of(table: &Table, row: &Row) -> Key {
    let columns = table.key_columns().into_iter();
    columns
        .filter_map(|column| row.get(&column.id).cloned())
        .collect()
}

pub(super) fn row_json(table: &Table, row: &Row) -> serde_json::Value {
    table
        .stored()
        .filter_map(|column| Some((column.name.clone(), row.get(&column.id)?.json())))
        .collect()
}

impl Replica {
    /// Passes what `read` finds for `items` to `each`, in smaller portions where it is too large.
    pub(super) fn in_portions<I, T>(
        &mut self,
        mut items: &[I],
        read: impl Fn(&mut Self, &[I]) -> Result<T>,
        mut each: impl FnMut(&mut Self, T) -> Result<()>,
    ) -> Result<()> {
        let mut size = items.len();
        while !items.is_empty() {
            let (portion, rest) = items.split_at(size.min(items.len()));
            match read(self, portion) {
                Err(error) if error.code == Code::TooLarge && size > 1 => size = size.div_ceil(4),
                found => {
                    each(self, found?)?;
                    items = rest;
                }
            }
        }
        Ok(())
    }

    /// The rows with exactly these keys; a collation may find others. An apply locks them.
    pub(super) fn rows(&mut self, table: &Table, keys: &[Key]) -> Result<BTreeMap<Key, Row>> {
        let (columns, key_columns): (Vec<_>, _) = (table.stored().collect(), table.key_columns());
        if keys.iter().any(|key| key.len() != key_columns.len()) {
            return Err(crate::codec::corrupt());
        }
        let mut sql = self.dialect.select(table, &columns);
        sql.any_of(&key_columns, keys);
        // SQLite allows NULL in a primary key.
        if keys.iter().any(|key| key.contains(&Value::Null)) {
            sql.push(&joined(&key_columns, "", |column| {
                format!(" OR {} IS NULL", self.dialect.quote(&column.name))
            }));
        }
        if self.open.mode == Some(Mode::Apply) {
            sql.push(self.dialect.for_update());
        }
        let keyed = |values: Vec<Value>| {
            let row: Row = columns.iter().map(|column| column.id).zip(values).collect();
            let key: Key = key_columns
                .iter()
                .map(|column| row[&column.id].clone())
                .collect();
            if key.contains(&Value::Null) {
                return Err(Error::new(Code::Unsupported, "a row has a NULL key")
                    .next("give the row a key, or delete it"));
            }
            Ok((key, row))
        };
        self.db
            .query(&sql.text, &sql.params)?
            .into_iter()
            .map(keyed)
            .collect()
    }

    /// One pair for each of these distinct keys. A table without a key is assumed to agree with its records.
    pub(super) fn pairs(&mut self, table: &Table, keys: &[Key]) -> Result<Vec<Pair>> {
        let (mut rows, id) = (BTreeMap::new(), table.id());
        if !table.is_keyless() {
            rows = self.rows(table, keys)?;
        }
        let mut shadows = self
            .shadow()
            .get(keys.iter().map(|key| record_id(id, key)))?;
        if table.is_keyless() {
            let present = shadows.iter().filter(|(_, shadow)| !shadow.staged);
            rows.extend(
                present.filter_map(|(key, it)| Some((key.clone(), it.record.visible()?.row()))),
            );
        }
        let unknown = |key: &Key| Shadow {
            dot: Dot::default(),
            record: Record::new(key.clone()),
            staged: false,
        };
        let pair = |key| Pair {
            row: rows.remove(key),
            shadow: shadows.remove(key).unwrap_or_else(|| unknown(key)),
        };
        Ok(keys.iter().map(pair).collect())
    }

    pub(super) fn count_rows(&mut self, table: &Table) -> Result<u64> {
        let count = self.db.scalar(
            &format!("SELECT COUNT(*) FROM {}", self.dialect.table(table)),
            &[],
        );
        count.map_err(|error| error.table(&table.label()))?.number()
    }

    pub(super) fn has_rows(&mut self, table: &Table) -> Result<bool> {
        let sql = format!("SELECT 1 FROM {} LIMIT 1", self.dialect.table(table));
        Ok(!self.db.query(&sql, &[])?.is_empty())
    }

    /// Deletes the rows with these keys, or all of them.
    pub(super) fn delete_rows(&mut self, table: &Table, keys: Option<Vec<&Key>>) -> Result<()> {
        let mut sql = self
            .dialect
            .sql(format!("DELETE FROM {}", self.dialect.table(table)));
        match keys {
            Some(keys) if keys.is_empty() => return Ok(()),
            Some(keys) => drop(sql.push(" WHERE ").any_of(&table.key_columns(), keys)),
            None => {}
        }
        self.check_triggers(&table.label())?;
        self.db.execute(&sql).map(drop)
    }

    /// Writes numbered rows, and returns the numbers of those whose statement violated a constraint.
    /// With `exist`, the rows are locked, so MySQL's upsert cannot hit another row through a second key.
    pub(super) fn put_rows(
        &mut self,
        table: &Table,
        rows: Vec<(usize, Row)>,
        exist: bool,
    ) -> Result<BTreeMap<usize, Error>> {
        let dialect = self.dialect;
        let mut rejected = BTreeMap::new();
        let shape = |row: &Row| -> Vec<bool> {
            table
                .stored()
                .map(|column| row.contains_key(&column.id))
                .collect()
        };
        for rows in grouped(rows.into_iter().map(|row| (shape(&row.1), row))).into_values() {
            self.check_triggers(&table.label())?;
            let columns: Vec<_> = table
                .stored()
                .filter(|column| rows[0].1.contains_key(&column.id))
                .collect();
            let values: Vec<Vec<_>> = rows
                .iter()
                .map(|(_, row)| {
                    columns
                        .iter()
                        .map(|column| row[&column.id].clone())
                        .collect()
                })
                .collect();
            for chunk in chunks(&values) {
                let mut sql = dialect.insert(table, &columns);
                for (index, row) in values[chunk.clone()].iter().enumerate() {
                    sql.push(if index == 0 { "VALUES " } else { "," });
                    sql.list(columns.iter().zip(row), ",", |sql, (column, value)| {
                        sql.value(column, value)
                    });
                }
                if exist {
                    let assignable = columns.iter().filter(|column| !column.is_always_identity());
                    let names: Vec<_> = assignable
                        .map(|column| dialect.quote(&column.name))
                        .collect();
                    sql.push(&dialect.upsert(&dialect.names(&table.key_columns()), &names));
                }
                if let Some(error) = self.attempt(table, &sql, &rows[chunk.clone()])? {
                    rejected.extend(
                        rows[chunk]
                            .iter()
                            .map(|(number, _)| (*number, error.clone())),
                    );
                }
            }
        }
        Ok(rejected)
    }

    /// Runs a statement. A constraint violation is returned and leaves the transaction usable.
    fn attempt(
        &mut self,
        table: &Table,
        sql: &Sql,
        rows: &[(usize, Row)],
    ) -> Result<Option<Error>> {
        let savepoint = self.dialect.aborts_on_error();
        if savepoint {
            self.db.batch("SAVEPOINT attempt")?;
        }
        let mut result = self.db.execute(sql);
        if let Err(error) = &result
            && let Some(lenient) = self.db.insert_leniently(sql, error)
        {
            result = lenient;
            if result.is_ok() && !table.is_keyless() {
                self.check_stored(table, rows)?;
            }
        }
        let violation = match result.and_then(|_| self.check_deferrable(table, rows)) {
            Err(error) if error.code != Code::Constraint => return Err(error),
            result => result.err(),
        };
        if savepoint {
            self.db.batch(if violation.is_some() {
                "ROLLBACK TO attempt; RELEASE attempt"
            } else {
                "RELEASE attempt"
            })?;
        }
        Ok(violation)
    }

    /// Fails if the database has altered a value instead of refusing it.
    fn check_stored(&mut self, table: &Table, rows: &[(usize, Row)]) -> Result<()> {
        for (_, row) in rows {
            let key = key_of(table, row);
            let stored = self
                .rows(table, std::slice::from_ref(&key))?
                .remove(&key)
                .unwrap_or_default();
            let is_altered = |column: &&Column| {
                let wanted = row.get(&column.id).filter(|_| column.kind != Kind::Json);
                wanted.is_some() && wanted != stored.get(&column.id)
            };
            if let Some(column) = table.stored().find(is_altered) {
                let message = format!("column {} cannot store a peer's value", column.name);
                return Err(Error::new(Code::SchemaConflict, message));
            }
        }
        Ok(())
    }

    /// PostgreSQL's replica role does not enforce deferrable unique keys.
    fn check_deferrable(&mut self, table: &Table, rows: &[(usize, Row)]) -> Result<()> {
        for unique in table.uniques.iter().filter(|unique| unique.deferrable) {
            let columns = table.key_columns();
            let keys: Vec<_> = rows.iter().map(|(_, row)| key_of(table, row)).collect();
            let equal = joined(&unique.terms, " AND ", |name| {
                format!("o.{name} = t.{name}")
            });
            let mut sql = self.dialect.select(table, &columns);
            sql.any_of(&columns, &keys).push(&format!(
                " AND EXISTS (SELECT FROM {} o WHERE o.ctid <> t.ctid AND {equal})",
                self.dialect.table(table)
            ));
            if !self.db.query(&sql.text, &sql.params)?.is_empty() {
                return Err(Error::new(
                    Code::Constraint,
                    format!("duplicate value in {}", unique.terms.join(", ")),
                ));
            }
        }
        Ok(())
    }

    pub(super) fn check_triggers(&self, label: &str) -> Result<()> {
        match self
            .catalog
            .tables
            .get(label)
            .and_then(|local| self.db.unguarded_trigger(local))
        {
            Some(name) => Err(Error::new(
                Code::Trigger,
                format!("trigger {name} would fire again for replicated rows"),
            )
            .table(label)),
            None => Ok(()),
        }
    }
}
