//! Recovers the enum labels and defaults that `SHOW CREATE TABLE` cannot print.
//!
//! It prints a question mark for an emoji, and for a byte that is no character. A definition gets a
//! hex literal in place of each such string.

use basic_database_types::Code;

use super::{Mysql, SQL};
use crate::engine::Engine;
use crate::error::Result;
use crate::fragment::{self, Class};
use crate::schema::{Kind, Local};
use crate::value::Value;

pub(super) fn restore(db: &mut Mysql, local: &mut Local) -> Result<()> {
    let (table, mut unreadable) = (SQL.table(&local.table), None);
    for column in &mut local.table.columns {
        let (name, printed) = (SQL.quote(&column.name), column.definition.clone());
        let tokens = fragment::tokens(SQL, &printed);
        let labels_end = tokens.iter().position(|token| token.is(")"));
        for (at, token) in tokens.iter().enumerate().rev() {
            let is_corrupt = token.text.contains(char::REPLACEMENT_CHARACTER);
            if token.class != Class::String || !(is_corrupt || token.text.contains('?')) {
                continue;
            }
            let exact = if column.kind == Kind::Enum && Some(at) < labels_end {
                // The tokens are the type, a parenthesis, and labels with commas between them.
                let index = at / 2 - 1;
                let number = if tokens[0].is("set") {
                    1 << index
                } else {
                    index as u64 + 1
                };
                match label(db, &table, &name, number) {
                    Err(error) if error.code == Code::Privilege => {
                        unreadable = Some(column.name.clone());
                        continue;
                    }
                    label => label?,
                }
            } else if db.mariadb && tokens[at - 1].is("default") {
                // MySQL prints such a default in hex itself. The parentheses keep the driver from preparing
                // the statement, which MariaDB evaluates correctly only once.
                let sql = format!(
                    "(SELECT CAST(DEFAULT({name}) AS BINARY) FROM (SELECT 1) one LEFT JOIN (SELECT {name} FROM {table} LIMIT 0) t ON TRUE)"
                );
                db.scalar(&sql, &[])?
            } else {
                continue;
            };
            let marks = |bytes: &[u8]| bytes.split(|byte| *byte == b'?').count();
            if exact != Value::Null
                && (is_corrupt || marks(exact.bytes()) != marks(token.text.as_bytes()))
            {
                let literal = format!("x'{}'", hex::encode(exact.bytes()));
                column
                    .definition
                    .replace_range(token.span.clone(), &literal);
            }
        }
    }
    if let Some(name) = unreadable {
        local.add_gap(
            &format!("a question mark in a label of column {name} may stand for another character"),
            "grant CREATE TEMPORARY TABLES on the database to the agent's user, and restart the agent",
        );
    }
    // In an expression, MySQL prints a question mark for each byte of an emoji.
    let columns = local.table.columns.iter().map(|column| &column.definition);
    let is_lossy = |definition: &String| {
        let tokens = fragment::tokens(SQL, definition);
        tokens
            .windows(2)
            .any(|pair| pair[0].is("_utf8mb4") && pair[1].text.contains("????"))
    };
    if columns
        .chain(local.table.parts.iter().map(|part| &part.definition))
        .any(is_lossy)
    {
        local.add_gap(
            "an expression has a character that the server cannot print",
            "write that string as a hex literal",
        );
    }
    Ok(())
}

/// The bytes of the value that a number stands for in an ENUM or SET column.
fn label(db: &mut Mysql, table: &str, column: &str, number: u64) -> Result<Value> {
    if db.mariadb {
        let sql = format!(
            "BEGIN NOT ATOMIC DECLARE v TYPE OF {table}.{column}; SET v = {number}; SELECT CAST(v AS BINARY); END"
        );
        return db.scalar(&sql, &[]);
    }
    let probe = SQL.own("label");
    db.batch(&format!(
        "DROP TEMPORARY TABLE IF EXISTS {probe}; CREATE TEMPORARY TABLE {probe} SELECT {column} FROM {table} LIMIT 0; \
        INSERT INTO {probe} VALUES ({number})"
    ))?;
    db.scalar(
        &format!("SELECT CAST({column} AS BINARY) FROM {probe}"),
        &[],
    )
}
