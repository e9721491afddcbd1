//! Logs the rows of a table without a key as record literals, which name no column.

use super::{Postgres, SQL};
use crate::engine::{Engine, Event, joined};
use crate::error::{Code, Result};
use crate::schema::Table;
use crate::spool::PAGE_BYTES;
use crate::value::Value;

/// The body of the capture function. `log` makes the statement that adds a value and an event to the outbox.
pub(super) fn capture(log: impl Fn(&str, u64) -> String) -> String {
    let value = format!("CASE WHEN octet_length(logged) <= {PAGE_BYTES} THEN logged END");
    format!(
        "DECLARE logged text; BEGIN \
        IF TG_OP <> 'INSERT' THEN logged := OLD::text; {} END IF; \
        IF TG_OP <> 'DELETE' THEN logged := NEW::text; {} END IF; RETURN NULL; END",
        log(&value, Event::DELETE),
        log(&value, Event::INSERT)
    )
}

pub(super) fn logged_rows(
    db: &mut Postgres,
    table: &Table,
    logged: &[Value],
) -> Result<Option<Vec<Vec<Value>>>> {
    let columns = joined(table.stored(), ",", |column| SQL.read("t", column));
    let mut sql = SQL.sql(format!("SELECT {columns} FROM unnest(ARRAY["));
    for (index, text) in logged.iter().enumerate() {
        let separator = if index == 0 { "" } else { "," };
        sql.push(separator).bind(text.clone()).push("::text");
    }
    // Without its schema, a table named `line` or `date` would mean the built-in type.
    let namespace = SQL.quote(table.namespace.as_deref().unwrap_or("public"));
    sql.push(&format!("]::{namespace}.{}[]) t", SQL.quote(&table.name)));
    db.batch("SAVEPOINT logged")?;
    match db.query(&sql.text, &sql.params) {
        Ok(rows) => db.batch("RELEASE logged").map(|()| Some(rows)),
        Err(error) if error.code == Code::Connection => Err(error),
        // The rows were logged before the table changed.
        Err(_) => (db.batch("ROLLBACK TO logged; RELEASE logged")).map(|()| None),
    }
}
