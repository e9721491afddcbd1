//! Logs the rows of a table without a key, in the format of an outbox key.

use super::{NOW_MICROS, SQL, key_part};
use crate::engine::joined;
use crate::schema::{Column, Kind, Table};
use crate::value::{Value, parse_key};

/// The size of the outbox's `row_key`.
const LOGGED_BYTES_MAX: usize = 25000;

/// The statement that logs `row`. It logs NULL where it cannot log the row exactly, and so keeps
/// the application's write from failing after a column was dropped or converted.
pub(super) fn log(table: &Table, row: &str, event: u64) -> String {
    let size = joined(table.stored(), " + ", |column| {
        format!("IFNULL(LENGTH({row}.{}), 0)", SQL.quote(&column.name))
    });
    let values = joined(table.stored(), ", ',', ", |column| value(row, column));
    format!(
        "BEGIN DECLARE logged LONGBLOB; \
        BEGIN DECLARE EXIT HANDLER FOR SQLEXCEPTION, SQLWARNING SET logged = NULL; \
        SET logged = IF({size} < {LOGGED_BYTES_MAX}, CONCAT({values}), NULL); END; \
        INSERT INTO _basic_agent_outbox (tbl, row_key, event, micros) \
        VALUES ({}, IF(LENGTH(logged) <= {LOGGED_BYTES_MAX}, logged, NULL), {event}, {NOW_MICROS}); END;",
        table.id()
    )
}

pub(super) fn logged_rows(table: &Table, logged: &[Value]) -> Option<Vec<Vec<Value>>> {
    let width = table.stored().count();
    let row = |text: &Value| parse_key(text.bytes()).filter(|row| row.len() == width);
    logged.iter().map(row).collect()
}

fn value(row: &str, column: &Column) -> String {
    let name = format!("{row}.{}", SQL.quote(&column.name));
    let text = match column.kind {
        Kind::Real => format!(
            "IF(CONCAT({name} * 1e0) * 1e0 = {name} * 1e0, CONCAT('r', HEX(CONVERT({name} * 1e0 USING ascii))), NULL)"
        ),
        // The zero timestamp is no point in time.
        Kind::Timestamp => format!(
            "IF(UNIX_TIMESTAMP({name}) > 0, {}, NULL)",
            key_part(row, column)
        ),
        Kind::Enum if column.data_type.ends_with(" binary") => "NULL".to_owned(),
        _ => key_part(row, column),
    };
    format!("IF({name} <=> NULL, 'n', {text})")
}
