//! Statements for tables without a key.

use super::{Dialect, Event, Sql};
use crate::schema::{Column, Kind, Table};
use crate::value::{Row, Value};

/// No index holds a longer value, so it is sent only once.
const INDEXED_BYTES_MAX: usize = 3072;
/// The PostgreSQL types that are read as text, have an equality operator, and are often indexed.
const INDEXED_TYPES: [&str; 6] = ["text", "character", "uuid", "date", "timestamp", "numeric"];

impl Dialect {
    /// Adds an outbox entry that has the next drain compare the whole table.
    pub(crate) fn insert_rowless_entry(self, table: &Table, micros: u64) -> Sql {
        let mut sql = self.sql(format!(
            "INSERT INTO {} (tbl, event, micros) VALUES ",
            self.own("outbox")
        ));
        sql.values([table.id(), Event::UPDATE, micros].map(Value::from));
        sql
    }

    /// Deletes up to `count` rows that equal `row` exactly, whatever their collations consider equal.
    pub(crate) fn delete_copies(self, table: &Table, row: &Row, count: u64) -> Sql {
        let name = self.table(table);
        let (start, end) = match self {
            Self::Mysql => (String::new(), ""),
            Self::Postgres => (
                format!("ctid = ANY (ARRAY(SELECT ctid FROM {name} WHERE "),
                "))",
            ),
            Self::Sqlite => (
                format!("_rowid_ IN (SELECT _rowid_ FROM {name} WHERE "),
                ")",
            ),
        };
        let mut sql = self.sql(format!("DELETE FROM {name} WHERE {start}"));
        sql.list(table.stored(), " AND ", |sql, column| {
            let value = row.get(&column.id).unwrap_or(&Value::Null);
            self.equals(sql, &name, column, value)
        });
        sql.push(&format!(" LIMIT {count}{end}"));
        sql
    }

    /// The column's own equality lets the engine use an index, and a comparison of bytes makes it exact.
    fn equals<'s>(
        self,
        sql: &'s mut Sql,
        table: &str,
        column: &Column,
        value: &Value,
    ) -> &'s mut Sql {
        let (name, read) = (self.quote(&column.name), self.read(table, column));
        if *value == Value::Null {
            // MySQL's IS NULL also matches a zero date.
            let test = if self == Self::Mysql { "<=>" } else { "IS" };
            return sql.push(&format!("{name} {test} NULL"));
        }
        let is_text = matches!(value, Value::Text(_));
        let family = column.data_type.split(['(', ' ']).next();
        let has_equality = match self {
            Self::Postgres => family.is_some_and(|family| INDEXED_TYPES.contains(&family)),
            _ => column.kind != Kind::Json,
        };
        sql.push("(");
        if !is_text || (has_equality && value.bytes().len() <= INDEXED_BYTES_MAX) {
            sql.push(&format!("{name} = ")).operand(column, value);
        } else {
            sql.push("1=1");
        }
        let (before, after) = match self {
            Self::Mysql if is_text => (
                format!("CAST(CONVERT({read} USING utf8mb4) AS BINARY) = CAST("),
                " AS BINARY)",
            ),
            Self::Postgres if is_text => (format!("{read} COLLATE \"C\" = "), ""),
            Self::Sqlite if is_text => (format!("{name} COLLATE BINARY = "), ""),
            // 1 equals 1.0 there.
            Self::Sqlite => (format!("typeof({name}) = typeof("), ")"),
            _ => return sql.push(")"),
        };
        sql.push(" AND ").push(&before).bind(value.clone());
        sql.push(after).push(")")
    }
}
