//! Logs the rows of a table without a key as record literals, which name no column.

use basic_database_types::Code;

use super::{Postgres, SQL};
use crate::engine::{Engine, Event, joined};
use crate::error::Result;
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
    let name = format!("{namespace}.{}", SQL.quote(&table.name));
    sql.push(&format!("]::{name}[]) t"));
    // A record literal lacks the declaration of an XML value, so it does not tell what is stored.
    sql.push(
        " WHERE NOT EXISTS (SELECT FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid \
        WHERE 'xml'::regtype IN (atttypid, typbasetype) AND attrelid = ",
    );
    sql.bind(name.as_str()).push("::text::regclass)");
    db.batch("SAVEPOINT logged")?;
    match db.query(&sql.text, &sql.params) {
        Ok(rows) => {
            db.batch("RELEASE logged")?;
            Ok((rows.len() == logged.len()).then_some(rows))
        }
        Err(error) if error.code == Code::Connection => Err(error),
        // The rows were logged before the table changed.
        Err(_) => (db.batch("ROLLBACK TO logged; RELEASE logged")).map(|()| None),
    }
}
