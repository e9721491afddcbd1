//! The seam between replication and the database engines.

mod behaviour;
mod dialect;
mod keyless;
mod mysql;
mod postgres;
mod sqlite;

use std::time::Duration;

use basic_database_types::{Code, DatabaseUrl, Error};
use tokio::runtime::Runtime;

pub(crate) use dialect::{Event, Mode, Sql, joined};

pub(crate) use crate::dialect::{Dialect, HasDialect};
use crate::error::Result;
use crate::schema::history::{Change, Rename, shared};
use crate::schema::{Catalog, Column, Local, Part, PartKind, Reading, Sequence, Table};
use crate::value::Value;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const KEEPALIVE: Duration = Duration::from_secs(10);
/// The size above which a result of several rows is not collected in memory.
const RESULT_BYTES_MAX: usize = 16 << 20;

pub(crate) type Sink<'a> = &'a mut dyn FnMut(Vec<Value>) -> Result<()>;

/// A schema change brackets the rows that arrive with it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Before the rows: add columns and relax constraints.
    Expand,
    /// After the rows: tighten columns, add indexes and constraints.
    Constrain,
    /// Last: foreign keys, which need the unique keys of other tables.
    Reference,
}

impl Phase {
    /// The phase that adds a part.
    fn of(part: &Part) -> Self {
        if part.kind == PartKind::ForeignKey {
            Self::Reference
        } else {
            Self::Constrain
        }
    }
}

/// What must be removed from a table, or converted, before the rest of a migration is additions.
pub(crate) struct Edits<'t> {
    pub(crate) parts: Vec<&'t Part>,
    pub(crate) dropped: Vec<&'t Column>,
    /// These get another type or position.
    pub(crate) redefined: Vec<&'t Column>,
}

/// The statements around DDL that may be refused.
pub(crate) struct Attempt {
    pub(crate) begin: Vec<String>,
    pub(crate) undo: String,
    pub(crate) end: Vec<String>,
}

impl<'t> Edits<'t> {
    /// Only what `changes` name is compared, because engines may reword a definition.
    pub(crate) fn between(from: &'t Table, to: &Table, changes: &[Change]) -> Self {
        let is_named = |column: &&Column| {
            changes.iter().any(|change| match change {
                Change::Column(name) | Change::RenamedColumn(Rename { from: name, .. }) => {
                    *name == column.name
                }
                _ => false,
            })
        };
        let is_ordered = shared(from, to)
            .zip(shared(to, from))
            .all(|(old, new)| old.name == new.name);
        let (mut dropped, mut redefined) = (Vec::new(), Vec::new());
        for old in from.columns.iter().filter(is_named) {
            match to.column(&old.name) {
                None => dropped.push(old),
                Some(new) if (old.computed || new.computed) && old.converts(new) => {
                    dropped.push(old);
                }
                Some(new) if old.data_type != new.data_type || !is_ordered => redefined.push(old),
                Some(_) => {}
            }
        }
        let is_changed = |part: &&Part| {
            changes.contains(&Change::Part(part.name.clone())) && !to.parts.contains(part)
        };
        let parts = from.parts.iter().filter(is_changed).collect();
        Self {
            parts,
            dropped,
            redefined,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.parts.is_empty() && self.dropped.is_empty() && self.redefined.is_empty()
    }
}

/// A blocking connection. Its writes fire no capture trigger, cascade or foreign key check.
/// Methods that return statements do not run them.
pub(crate) trait Engine: Send {
    /// Runs statements that have no parameters.
    fn batch(&mut self, sql: &str) -> Result<()>;
    /// Runs DDL without queueing for a lock, where that could deadlock the application.
    fn batch_yielding(&mut self, sql: &str) -> Result<()> {
        self.batch(sql)
    }
    /// Runs one statement, passes its rows to `sink`, and returns the number of rows it changed.
    fn stream(&mut self, sql: &str, params: &[Value], sink: Sink<'_>) -> Result<u64>;
    /// Takes a lock that only one connection to this database can hold, until it closes.
    fn lock(&mut self) -> Result<bool>;
    /// Whether all four of the agent's tables exist.
    fn is_installed(&mut self) -> Result<bool>;
    /// Survives a crash, but not the loading of a dump. `None` if a crash never loses a commit.
    fn incarnation(&mut self) -> Result<Option<String>> {
        Ok(None)
    }
    /// Changes whenever the catalog does, and is cheaper to read. Fails on a read-only database.
    fn fingerprint(&mut self) -> Result<String>;
    /// Whether no table can have been rebuilt between two fingerprints, even if its storage has moved.
    fn rules_out_rebuild(&self, _before: &str, _after: &str) -> bool {
        false
    }
    /// A quick test for a recent change to a table, where even the fingerprint is slow.
    fn may_have_run_ddl(&mut self) -> Result<bool> {
        Ok(true)
    }
    fn catalog(&mut self) -> Result<Catalog>;

    /// The database's scheduled events that are enabled.
    fn events(&mut self) -> Result<Vec<String>> {
        Ok(Vec::new())
    }
    /// The server's other databases in which this one's clients have sessions now. Administrators do not count.
    fn neighbouring_databases(&mut self) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    /// Frees the space of deleted entries, where the engine is slow to.
    fn vacuum_outbox(&mut self, _truncate: bool) -> Result<()> {
        Ok(())
    }
    /// Runs an INSERT that was refused as `error` again, if a session without strict checks could have
    /// stored its values. The caller must then check what was stored.
    fn insert_leniently(&mut self, _sql: &Sql, _error: &Error) -> Option<Result<u64>> {
        None
    }

    /// The privileges that the agent needs.
    fn grants(&self) -> Vec<String>;
    /// Creates the agent's tables.
    fn install(&self) -> Vec<String>;
    /// Adapts the agent's tables to the database's other users. Idempotent.
    fn complete_install(&self) -> Vec<String> {
        Vec::new()
    }
    /// Creates the capture triggers.
    fn triggers(&self, table: &Table) -> Vec<String>;
    /// The stored values of each row that the triggers of a table without a key have logged; `None` if
    /// one can no longer be read.
    fn logged_rows(&mut self, table: &Table, logged: &[Value]) -> Result<Option<Vec<Vec<Value>>>>;
    /// Completes the capture of a table that has its triggers, after a change to the table. Idempotent.
    fn complete_capture(&self, _local: &Local) -> Vec<String> {
        Vec::new()
    }
    /// Prepares what a table needs, such as its types. Idempotent, and run outside a transaction.
    fn prerequisites(&self, _table: &Table) -> Vec<String> {
        Vec::new()
    }
    /// Creates a table in place of [`Phase::Expand`].
    fn create(&self, table: &Table) -> Vec<String>;
    /// One phase of a compatible change; `None` if the table must be recreated instead.
    fn alter(&self, from: &Table, to: &Table, phase: Phase) -> Option<Vec<String>>;
    /// Makes `edits` and keeps the rows; `None` if the table must be recreated instead.
    fn reshape(&self, from: &Table, to: &Table, edits: &Edits<'_>) -> Option<Vec<String>>;
    /// Renames the labels of enum types, outside a transaction. Idempotent.
    fn rename_labels(&self, _from: &Table, _to: &Table, _changes: &[Change]) -> Vec<String> {
        Vec::new()
    }
    fn attempt(&self) -> Attempt {
        Attempt {
            begin: vec!["SAVEPOINT ddl".to_owned()],
            undo: "ROLLBACK TO ddl; RELEASE ddl".to_owned(),
            end: vec!["RELEASE ddl".to_owned()],
        }
    }
    /// Removes what a dropped table has left behind.
    fn after_drop(&self, _table: &Table) -> Vec<String> {
        Vec::new()
    }
    /// Keeps the application from writing to a table until the transaction ends, where that needs a statement.
    fn lock_table(&mut self, _table: &Table) -> Result<()> {
        Ok(())
    }
    /// Removes the foreign keys from and to a table, which would prevent dropping or converting it.
    fn detach(&mut self, _table: &Table) -> Result<Vec<String>> {
        Ok(Vec::new())
    }
    /// An application trigger that would fire on this connection.
    fn unguarded_trigger<'a>(&self, _local: &'a Local) -> Option<&'a str> {
        None
    }

    /// Makes generated ids equal `offset` modulo `step`; `None` if that is impossible.
    fn stride(&mut self, tables: &[&Table], step: u32, offset: u32) -> Result<Option<Vec<String>>>;
    /// The number of open connections that do not use the stride yet.
    fn unstrided_connections(&mut self) -> Result<u64> {
        Ok(0)
    }
    /// Makes ids generated from now on exceed `id`. Returns the DDL that this needs in addition if
    /// `id` was never inserted here.
    fn advance_ids(&mut self, table: &Table, column: &Column, id: u64) -> Result<Option<String>>;
    /// The value of the column's counter, or zero.
    fn last_id(&mut self, table: &Table, column: &Column) -> Result<u64>;
    /// The same for many columns.
    fn last_ids(&mut self, columns: &[(&Table, &Column)]) -> Result<Vec<u64>> {
        let last = |(table, column): &(&Table, &Column)| self.last_id(table, column);
        columns.iter().map(last).collect()
    }

    /// Creates a sequence if it is missing, and gives it its options. It continues at `restart`, if given.
    fn define_sequence(&self, _sequence: &Sequence, _restart: Option<i64>) -> Vec<String> {
        Vec::new()
    }
    /// The position of each sequence, beyond any values that a cache holds.
    fn read_sequences(&mut self, _sequences: &[&Sequence]) -> Result<Vec<Reading>> {
        Ok(Vec::new())
    }
    /// Moves a sequence to a position, unless it is there or beyond it.
    fn advance_sequence(&mut self, _sequence: &Sequence, _to: Reading) -> Result<()> {
        Ok(())
    }

    /// Collects a result. Fails with [`Code::TooLarge`] if the caller should ask for fewer rows.
    fn query(&mut self, sql: &str, params: &[Value]) -> Result<Vec<Vec<Value>>> {
        let (mut rows, mut size) = (Vec::new(), 0);
        self.stream(sql, params, &mut |row| {
            size += row.iter().map(|value| value.bytes().len()).sum::<usize>();
            if size > RESULT_BYTES_MAX && !rows.is_empty() {
                return Err(Error::new(Code::TooLarge, "a result is too large"));
            }
            rows.push(row);
            Ok(())
        })?;
        Ok(rows)
    }

    /// The first value of a result, or NULL.
    fn scalar(&mut self, sql: &str, params: &[Value]) -> Result<Value> {
        Ok(self
            .query(sql, params)?
            .into_iter()
            .flatten()
            .next()
            .unwrap_or(Value::Null))
    }

    fn execute(&mut self, sql: &Sql) -> Result<u64> {
        self.stream(&sql.text, &sql.params, &mut |_| Ok(()))
    }
}

/// Queries whose rows are destructured, so that each column has a name.
pub(crate) trait Select: Engine {
    /// The first `N` columns of each row.
    fn select<const N: usize>(&mut self, sql: &str, params: &[Value]) -> Result<Vec<[Value; N]>> {
        self.query(sql, params)?.into_iter().map(columns).collect()
    }

    /// The first `N` columns of the first row, which must exist.
    fn select_one<const N: usize>(&mut self, sql: &str, params: &[Value]) -> Result<[Value; N]> {
        columns(
            self.query(sql, params)?
                .into_iter()
                .next()
                .unwrap_or_default(),
        )
    }
}

impl<E: Engine + ?Sized> Select for E {}

/// The first `N` values of a row.
pub(crate) fn columns<const N: usize>(mut row: Vec<Value>) -> Result<[Value; N]> {
    row.truncate(N);
    let missing = |_| Error::new(Code::Other, "a query returned fewer values than expected");
    row.try_into().map_err(missing)
}

pub(crate) fn connect(url: &DatabaseUrl) -> Result<Box<dyn Engine>> {
    let connect = || -> Result<Box<dyn Engine>> {
        Ok(match url.dialect() {
            Dialect::Mysql => Box::new(mysql::Mysql::connect(url)?),
            Dialect::Postgres => Box::new(postgres::Postgres::connect(url)?),
            Dialect::Sqlite => Box::new(sqlite::Sqlite::connect(url)?),
        })
    };
    connect().map_err(|error| Error {
        message: format!("cannot connect to {url}: {error}"),
        ..error
    })
}

/// Drives an asynchronous driver on the calling thread. Unlike a runtime, it may be dropped anywhere.
struct Blocking(Option<Runtime>);

impl Blocking {
    fn new() -> Result<Self> {
        Ok(Self(Some(
            tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?,
        )))
    }

    fn run<T>(&self, future: impl Future<Output = T>) -> T {
        self.0
            .as_ref()
            .expect("present until dropped")
            .block_on(future)
    }

    fn connect<T>(&self, future: impl Future<Output = Result<T>>) -> Result<T> {
        let connected = self.run(async { tokio::time::timeout(CONNECT_TIMEOUT, future).await });
        connected.map_err(|_| Error::new(Code::Connection, "the connection timed out"))?
    }
}

impl Drop for Blocking {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Reads two integer `columns` of each sequence in one statement.
fn select_sequences(
    db: &mut dyn Engine,
    dialect: Dialect,
    columns: &str,
    sequences: &[&Sequence],
) -> Result<Vec<[i64; 2]>> {
    let selects = joined(
        sequences.iter().enumerate(),
        " UNION ALL ",
        |(index, sequence)| {
            format!(
                "SELECT {index}, {columns} FROM {}",
                dialect.sequence(sequence)
            )
        },
    );
    let rows = db.select(&format!("{selects} ORDER BY 1"), &[])?;
    rows.iter()
        .map(|[_, first, second]| Ok([first.signed()?, second.signed()?]))
        .collect()
}

/// Fails if a version such as `10.1.48-MariaDB` is older than `oldest`.
pub(crate) fn check_version(product: &str, version: &str, oldest: [u32; 2]) -> Result<()> {
    let numbers = version
        .split(|c: char| !c.is_ascii_digit())
        .map_while(|part| part.parse().ok());
    let numbers: Vec<u32> = numbers.chain([0]).take(2).collect();
    if numbers.len() == 2 && numbers[..] < oldest[..] {
        let error = Error::new(
            Code::Unsupported,
            format!("{product} {version} is not supported"),
        );
        return Err(error.next(format!(
            "upgrade the server to {}.{} or later",
            oldest[0], oldest[1]
        )));
    }
    Ok(())
}

/// Adds the GRANT statements to an error about privileges.
fn with_grants(error: Error, grants: &[String]) -> Error {
    match error.code {
        Code::Privilege => error.next(format!("run as an administrator: {};", grants.join("; "))),
        _ => error,
    }
}
