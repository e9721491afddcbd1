//! Logs the inserts into a table without a key by rowid.
//!
//! SQLite refuses to drop a column that a trigger names, so an update or a delete logs no row.

use std::collections::BTreeMap;

use super::{NOW_MICROS, SQL, Sqlite};
use crate::engine::{Engine, Event, joined};
use crate::error::Result;
use crate::schema::Table;
use crate::value::Value;

pub(super) fn triggers(table: &Table) -> Vec<String> {
    let create = |name, when, condition, logged, event| {
        format!(
            "CREATE TRIGGER {} {when} ON {} {condition}BEGIN \
            INSERT INTO _basic_agent_outbox (tbl, row_key, event, micros) VALUES ({}, {logged}, {event}, {NOW_MICROS}); END",
            table.trigger(name),
            SQL.table(table),
            table.id()
        )
    };
    // REPLACE deletes without a trigger: through a unique key, or through a rowid that the statement gives.
    // Before the insert, -1 stands for a generated rowid, so a given -1 shows only afterwards.
    let inserted = match table.uniques.is_empty() {
        true => "nullif(NEW._rowid_, -1)",
        false => "NULL",
    };
    let has_rowid = "WHEN NEW._rowid_ <> -1 ";
    vec![
        SQL.drop_trigger(table, &table.trigger("replace")),
        create("replace", "BEFORE INSERT", has_rowid, "NULL", Event::DELETE),
        create("insert", "AFTER INSERT", "", inserted, Event::INSERT),
        create("update", "AFTER UPDATE", "", "NULL", Event::UPDATE),
        create("delete", "AFTER DELETE", "", "NULL", Event::DELETE),
    ]
}

pub(super) fn logged_rows(
    db: &mut Sqlite,
    table: &Table,
    logged: &[Value],
) -> Result<Option<Vec<Vec<Value>>>> {
    let columns = joined(table.stored(), ",", |column| SQL.read("t", column));
    let mut sql = SQL.sql(format!(
        "SELECT {columns}, _rowid_ FROM {} t WHERE _rowid_ IN ",
        SQL.table(table)
    ));
    sql.values(logged.iter().cloned());
    let by_rowid = |mut row: Vec<Value>| Some((row.pop()?.text(), row));
    let found = db.query(&sql.text, &sql.params)?;
    let mut rows: BTreeMap<_, _> = found.into_iter().filter_map(by_rowid).collect();
    let row = |rowid: &Value| rows.remove(&rowid.text());
    Ok(logged.iter().map(row).collect())
}
