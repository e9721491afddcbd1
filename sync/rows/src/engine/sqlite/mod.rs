//! SQLite.

mod catalog;
mod driver;
mod keyless;

use std::fs::{File, TryLockError};
use std::path::PathBuf;

use basic_database_types::{Code, Error};
use basic_os::paths;
use rusqlite::Connection;

use super::{Dialect, Edits, Engine, Event, Phase, Sink, joined};
use crate::error::Result;
use crate::fragment::{self, Class, Token};
use crate::schema::{Catalog, Column, Part, PartKind, Table};
use crate::value::Value;

const SQL: Dialect = Dialect::Sqlite;
/// The clock has milliseconds. The random part keeps apart the inserts of cloned databases.
const NOW_MICROS: &str =
    "CAST((julianday('now') - 2440587.5) * 86400000000 AS INTEGER) - abs(random() % 900)";

pub(super) struct Sqlite {
    conn: Connection,
    path: PathBuf,
    inode: Option<u64>,
    lock: Option<File>,
}

impl Engine for Sqlite {
    fn batch(&mut self, sql: &str) -> Result<()> {
        self.check_file()?;
        Ok(self.conn.execute_batch(sql)?)
    }

    fn stream(&mut self, sql: &str, params: &[Value], sink: Sink<'_>) -> Result<u64> {
        self.check_file()?;
        driver::run(&self.conn, sql, params, sink)
    }

    fn lock(&mut self) -> Result<bool> {
        // A separate file: closing any descriptor of the database would release SQLite's own locks.
        let path = self.path.with_added_extension("basic-agent-lock");
        let failed = |error| {
            Error::new(
                Code::ReadOnly,
                format!("cannot lock {}: {error}", path.display()),
            )
        };
        // Another user's `doctor` may have created it, and a lock needs no write access.
        let file = paths::open(&path).or_else(|_| paths::create_new(&path, 0o666));
        let file = file.map_err(failed)?;
        basic_database_types::share_sqlite_files(&self.path);
        match self.lock.insert(file).try_lock() {
            Err(TryLockError::Error(error)) => Err(failed(error)),
            locked => Ok(locked.is_ok()),
        }
    }

    fn is_installed(&mut self) -> Result<bool> {
        let sql = "SELECT 1 FROM sqlite_master WHERE type = 'table' AND name GLOB '_basic_agent_*'";
        Ok(self.query(sql, &[])?.len() >= 4)
    }

    fn fingerprint(&mut self) -> Result<String> {
        if self.conn.is_readonly("main")? {
            return Err(Error::new(Code::ReadOnly, "the database is read-only"));
        }
        Ok(self.scalar("PRAGMA schema_version", &[])?.text())
    }

    /// VACUUM counts as one change to the schema, and copying a table takes several.
    fn rules_out_rebuild(&self, before: &str, after: &str) -> bool {
        before
            .parse::<i64>()
            .is_ok_and(|version| after.parse() == Ok(version + 1))
    }

    fn catalog(&mut self) -> Result<Catalog> {
        catalog::read(self)
    }

    fn grants(&self) -> Vec<String> {
        Vec::new()
    }

    fn install(&self) -> Vec<String> {
        [
            "TABLE _basic_agent_outbox (id INTEGER PRIMARY KEY, tbl INTEGER, row_key TEXT, event INTEGER, micros INTEGER)",
            "TABLE _basic_agent_shadow (id BLOB PRIMARY KEY, origin INTEGER, seq INTEGER, state INTEGER, record BLOB)",
            "INDEX _basic_agent_dot ON _basic_agent_shadow (origin, seq)",
            "TABLE _basic_agent_links (link BLOB PRIMARY KEY) WITHOUT ROWID",
            "TABLE _basic_agent_state (name TEXT PRIMARY KEY, revision INTEGER, content BLOB)",
        ]
        .map(|object| format!("CREATE {object}"))
        .into()
    }

    fn triggers(&self, table: &Table) -> Vec<String> {
        if table.is_keyless() {
            return keyless::triggers(table);
        }
        let key = |row| {
            joined(table.key_columns(), " || ',' || ", |column| {
                let value = SQL.read(row, column);
                format!(
                    "substr(typeof({value}), 1, 1) || hex(CASE typeof({value}) WHEN 'real' THEN quote({value}) ELSE {value} END)"
                )
            })
        };
        let log = |row, event| {
            format!(
                "INSERT INTO _basic_agent_outbox (tbl, row_key, event, micros) SELECT {}, {}, {event}, {NOW_MICROS}",
                table.id(),
                key(row)
            )
        };
        let (insert, delete) = (log("NEW", Event::INSERT), log("OLD", Event::DELETE));
        let update = format!(
            "{delete} WHERE {} <> {}; {}",
            key("OLD"),
            key("NEW"),
            log("NEW", Event::UPDATE)
        );
        let create = |(event, body)| {
            format!(
                "CREATE TRIGGER {} AFTER {event} ON {} BEGIN {body}; END",
                table.trigger(event),
                SQL.table(table)
            )
        };
        [("insert", insert), ("update", update), ("delete", delete)]
            .map(create)
            .into()
    }

    fn logged_rows(&mut self, table: &Table, logged: &[Value]) -> Result<Option<Vec<Vec<Value>>>> {
        keyless::logged_rows(self, table, logged)
    }

    fn create(&self, table: &Table) -> Vec<String> {
        let (constraints, indexes): (Vec<_>, Vec<_>) = table
            .parts
            .iter()
            .partition(|part| part.kind == PartKind::Constraint);
        let constraints = constraints.iter().map(|part| part.definition.clone());
        let items: Vec<_> = table
            .columns
            .iter()
            .map(declare)
            .chain(constraints)
            .collect();
        let create = format!(
            "CREATE TABLE {} ({}) {}",
            SQL.table(table),
            items.join(", "),
            catalog::options(&table.options)
        );
        [as_written(&table.wording.0, create)]
            .into_iter()
            .chain(indexes.into_iter().map(|part| index(table, part)))
            .collect()
    }

    fn alter(&self, from: &Table, to: &Table, phase: Phase) -> Option<Vec<String>> {
        let mut statements = Vec::new();
        let create = to
            .wording
            .0
            .first()
            .map(|sql| fragment::uncommented(SQL, sql))
            .unwrap_or_default();
        let written_columns = fragment::list(SQL, &create).0;
        for (position, column) in to.columns.iter().enumerate() {
            match from.columns.get(position) {
                Some(old) if declare(old) == declare(column) => {}
                // ADD COLUMN refuses most constraints and many defaults.
                None if column.definition.eq_ignore_ascii_case(&column.data_type) => {
                    statements.push(format!(
                        "ALTER TABLE {} ADD COLUMN {}",
                        SQL.table(to),
                        as_written(&written_columns, declare(column))
                    ));
                }
                _ => return None,
            }
        }
        let added: Vec<_> = to
            .parts
            .iter()
            .filter(|part| !from.has_part(part))
            .collect();
        if from.options != to.options || added.iter().any(|part| part.kind == PartKind::Constraint)
        {
            return None;
        }
        if phase == Phase::Constrain {
            let dropped = from
                .parts
                .iter()
                .filter(|part| part.kind == PartKind::Index && !to.has_part(part));
            statements.extend(dropped.map(|part| format!("DROP INDEX {}", SQL.quote(&part.name))));
            statements.extend(added.into_iter().map(|part| index(to, part)));
        }
        Some(statements)
    }

    /// Only indexes: a table that is recreated has the original's wording.
    fn reshape(&self, _: &Table, _: &Table, edits: &Edits<'_>) -> Option<Vec<String>> {
        let drop = |part: &&Part| {
            (part.kind != PartKind::Constraint)
                .then(|| format!("DROP INDEX {}", SQL.quote(&part.name)))
        };
        let keeps_columns = edits.dropped.is_empty() && edits.redefined.is_empty();
        edits
            .parts
            .iter()
            .map(drop)
            .collect::<Option<_>>()
            .filter(|_| keeps_columns)
    }

    fn stride(&mut self, tables: &[&Table], _: u32, _: u32) -> Result<Option<Vec<String>>> {
        let generates_ids = tables
            .iter()
            .flat_map(|table| &table.columns)
            .any(|column| column.auto);
        Ok((!generates_ids).then(Vec::new))
    }

    fn advance_ids(&mut self, table: &Table, column: &Column, id: u64) -> Result<Option<String>> {
        if has_counter(column) {
            let params = [table.name.as_str().into(), id.into()];
            self.query("INSERT INTO sqlite_sequence SELECT ?1, ?2 WHERE ?1 NOT IN (SELECT name FROM sqlite_sequence)", &params)?;
            self.query(
                "UPDATE sqlite_sequence SET seq = ?2 WHERE name = ?1 AND seq < ?2",
                &params,
            )?;
        }
        Ok(None)
    }

    fn last_id(&mut self, table: &Table, column: &Column) -> Result<u64> {
        if !has_counter(column) {
            return Ok(0);
        }
        Ok(self
            .scalar(
                "SELECT seq FROM sqlite_sequence WHERE name = ?",
                &[table.name.as_str().into()],
            )?
            .unsigned()
            .unwrap_or(0))
    }
}

/// Without AUTOINCREMENT, the next id is always the largest one plus one.
fn has_counter(column: &Column) -> bool {
    fragment::tokens(SQL, &column.definition)
        .iter()
        .any(|token| token.is("autoincrement"))
}

fn declare(column: &Column) -> String {
    format!("{} {}", SQL.quote(&column.name), column.definition)
}

fn index(table: &Table, part: &Part) -> String {
    let unique = if part.kind == PartKind::UniqueIndex {
        "UNIQUE "
    } else {
        ""
    };
    let create = format!(
        "CREATE {unique}INDEX {} ON {} {}",
        SQL.quote(&part.name),
        SQL.table(table),
        part.definition
    );
    as_written(&table.wording.0, create)
}

/// The original that differs from `built` only in quoting, case, spacing and comments, or else
/// `built`. So a peer's text can do no more than its validated fragments.
fn as_written(originals: &[impl AsRef<str>], built: String) -> String {
    let significant = |text| {
        let mut tokens = fragment::tokens(SQL, text);
        tokens.retain(|token| token.class != Class::Comment);
        tokens
    };
    let is_same = |(own, other): (&Token<'_>, &Token<'_>)| match own.class {
        // SQLite also accepts a name in single quotes.
        Class::Identifier if other.class == Class::String => {
            own.name() == Some(other.text.replace('\'', ""))
        }
        Class::Identifier => own
            .name()
            .zip(other.name())
            .is_some_and(|(own, other)| own.eq_ignore_ascii_case(&other)),
        Class::Word => own.is(other.text),
        _ => own.text == other.text,
    };
    let wanted = significant(&built);
    let original = originals.iter().map(AsRef::as_ref).find(|text| {
        let tokens = significant(text);
        !text.contains('\0')
            && tokens.len() == wanted.len()
            && wanted.iter().zip(&tokens).all(is_same)
    });
    original.map_or_else(|| built.clone(), str::to_owned)
}
