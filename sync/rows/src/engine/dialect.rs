//! Statement building. Names are always quoted and row values are always bound.

use crate::dialect::Dialect;
use crate::schema::{BYTES_FOLLOW, Column, Kind, PREFIX, Sequence, Table};
use crate::value::{Key, Value};

/// The kinds of transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// One snapshot, seldom written to.
    Read,
    /// One snapshot, with writes to the agent's tables.
    Capture,
    /// Reads the latest rows and writes the application's tables.
    Apply,
}

/// The `event` column of the outbox. A changed key is a delete and an insert.
pub(crate) struct Event;

impl Event {
    pub(crate) const UPDATE: u64 = 0;
    pub(crate) const INSERT: u64 = 1;
    pub(crate) const DELETE: u64 = 2;
}

pub(crate) struct Sql {
    dialect: Dialect,
    pub(crate) text: String,
    pub(crate) params: Vec<Value>,
}

pub(crate) fn joined<T>(
    items: impl IntoIterator<Item = T>,
    separator: &str,
    text: impl FnMut(T) -> String,
) -> String {
    items
        .into_iter()
        .map(text)
        .collect::<Vec<_>>()
        .join(separator)
}

impl Dialect {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Mysql => "mysql",
            Self::Postgres => "postgres",
            Self::Sqlite => "sqlite",
        }
    }

    pub(crate) fn sql(self, text: impl Into<String>) -> Sql {
        Sql {
            dialect: self,
            text: text.into(),
            params: Vec::new(),
        }
    }

    pub(crate) fn quote(self, name: &str) -> String {
        match self {
            Self::Mysql => format!("`{}`", name.replace('`', "``")),
            _ => format!("\"{}\"", name.replace('"', "\"\"")),
        }
    }

    pub(crate) fn table(self, table: &Table) -> String {
        joined(table.namespace.iter().chain([&table.name]), ".", |name| {
            self.quote(name)
        })
    }

    pub(crate) fn sequence(self, sequence: &Sequence) -> String {
        let names = sequence.namespace.iter().chain([&sequence.name]);
        joined(names, ".", |name| self.quote(name))
    }

    /// The numbers that an application can store outside its tables.
    pub(crate) fn pragmas(self) -> &'static [&'static str] {
        match self {
            Self::Sqlite => &["user_version", "application_id"],
            _ => &[],
        }
    }

    /// One of the agent's own tables.
    pub(crate) fn own(self, name: &str) -> String {
        format!(
            "{PREFIX}{}{name}",
            if self == Self::Postgres { '.' } else { '_' }
        )
    }

    pub(crate) fn names(self, columns: &[&Column]) -> String {
        joined(columns, ",", |column| self.quote(&column.name))
    }

    pub(crate) fn begin(self, mode: Mode) -> &'static str {
        match (self, mode) {
            (Self::Mysql, Mode::Apply) => {
                "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; START TRANSACTION"
            }
            (Self::Mysql, _) => "START TRANSACTION WITH CONSISTENT SNAPSHOT",
            (Self::Postgres, Mode::Apply) => {
                "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL session_replication_role = replica; \
                 SET LOCAL basic_agent.applying = 'on'; SET LOCAL synchronous_commit = on"
            }
            // Peers rely on what this node reports as committed, whatever the server's default is.
            (Self::Postgres, _) => {
                "BEGIN ISOLATION LEVEL REPEATABLE READ; SET LOCAL synchronous_commit = on"
            }
            (Self::Sqlite, Mode::Read) => "BEGIN",
            (Self::Sqlite, _) => "BEGIN IMMEDIATE",
        }
    }

    /// Locks the selected rows against any change.
    pub(crate) fn for_update(self) -> &'static str {
        match self {
            Self::Mysql => " FOR UPDATE",
            Self::Postgres => " FOR NO KEY UPDATE",
            Self::Sqlite => "",
        }
    }

    /// Locks the selected rows against deletion.
    pub(crate) fn for_share(self) -> &'static str {
        match self {
            Self::Mysql => " LOCK IN SHARE MODE",
            Self::Postgres => " FOR KEY SHARE",
            Self::Sqlite => "",
        }
    }

    /// The expression that reads a column of `row` exactly.
    pub(crate) fn read(self, row: &str, column: &Column) -> String {
        let name = format!("{row}.{}", self.quote(&column.name));
        if let Some((charset, _)) = column.legacy_charset() {
            let text = format!("CONVERT({name} USING utf8mb4)");
            return format!(
                "IF(HEX(CONVERT({text} USING {charset})) = HEX({name}), {text}, CONCAT({text}, _utf8mb4 x'{}', HEX({name})))",
                hex::encode(BYTES_FOLLOW.to_string())
            );
        }
        match (self, column.kind) {
            (Self::Postgres, Kind::Text) => format!("{name}::text"),
            (_, Kind::Printed | Kind::Timestamp | Kind::Decimal | Kind::Json) => {
                format!("CAST({name} AS CHAR CHARACTER SET utf8mb4)")
            }
            // The error value prints as the empty label. A peer stores this text, which is no label, as that value.
            (_, Kind::Enum) if column.has_empty_label() => {
                format!("IF({name} + 0 = 0, '(basic-agent: no label)', {name})")
            }
            (_, Kind::Bit) => format!("CAST({name} AS UNSIGNED)"),
            _ => name,
        }
    }

    /// `SELECT columns FROM table t WHERE `, to be completed.
    pub(crate) fn select(self, table: &Table, columns: &[&Column]) -> Sql {
        let columns = joined(columns, ",", |column| self.read("t", column));
        self.sql(format!(
            "SELECT {columns} FROM {} t WHERE ",
            self.table(table)
        ))
    }

    /// An INSERT up to its rows, which takes every value as it is and fails on any conflict.
    pub(crate) fn insert(self, table: &Table, columns: &[&Column]) -> Sql {
        let target = format!("INTO {} ({})", self.table(table), self.names(columns));
        self.sql(match self {
            Self::Mysql => format!("INSERT {target} "),
            Self::Postgres => format!("INSERT {target} OVERRIDING SYSTEM VALUE "),
            Self::Sqlite => format!("INSERT OR ABORT {target} "),
        })
    }

    /// Selects the id, table, key, event and time of every outbox entry, oldest first.
    pub(crate) fn select_entries(self) -> String {
        let (id, order) = match self {
            Self::Postgres => ("ctid::text", "micros"),
            _ => ("id", "id"),
        };
        format!(
            "SELECT {id}, tbl, row_key, event, micros FROM {} ORDER BY {order}",
            self.own("outbox")
        )
    }

    /// Turns an INSERT into an update of `columns` where `key` exists. The names are quoted.
    pub(crate) fn upsert(self, key: &str, columns: &[String]) -> String {
        match self {
            Self::Mysql => {
                let set = joined(columns, ",", |name| format!("{name}=VALUES({name})"));
                format!(" ON DUPLICATE KEY UPDATE {set}")
            }
            _ => {
                let set = joined(columns, ",", |name| format!("{name}=excluded.{name}"));
                format!(" ON CONFLICT ({key}) DO UPDATE SET {set}")
            }
        }
    }

    /// Deletes outbox entries. Given a list, MySQL may scan the table and so wait for the
    /// application's uncommitted entries; the join makes it look up each id.
    pub(crate) fn delete_entries(self, ids: impl ExactSizeIterator<Item = Value>) -> Sql {
        let (mut sql, outbox) = (self.sql("DELETE "), self.own("outbox"));
        match self {
            Self::Mysql if ids.len() > 1 => {
                sql.push("o FROM ").list(ids, " UNION ALL ", |sql, id| {
                    sql.push("SELECT CAST(").bind(id).push(" AS SIGNED) id")
                });
                sql.push(&format!(
                    " ids STRAIGHT_JOIN {outbox} o FORCE INDEX (PRIMARY) ON o.id = ids.id"
                ))
            }
            Self::Postgres => sql
                .push(&format!("FROM {outbox} WHERE ctid IN "))
                .values(ids),
            _ => sql.push(&format!("FROM {outbox} WHERE id IN ")).values(ids),
        };
        sql
    }

    pub(crate) fn drop_trigger(self, table: &Table, name: &str) -> String {
        let drop = format!("DROP TRIGGER IF EXISTS {}", self.quote(name));
        match self {
            Self::Postgres => format!("{drop} ON {}", self.table(table)),
            _ => drop,
        }
    }

    /// Drops the agent's tables, the state first, so that an interruption leaves it uninstalled.
    pub(crate) fn uninstall(self) -> Vec<String> {
        let drop = |name| format!("DROP TABLE IF EXISTS {}", self.own(name));
        match self {
            Self::Postgres => vec![format!("DROP SCHEMA IF EXISTS {PREFIX} CASCADE")],
            _ => ["state", "shadow", "links", "outbox"].map(drop).into(),
        }
    }
}

impl Sql {
    pub(crate) fn push(&mut self, text: &str) -> &mut Self {
        self.text.push_str(text);
        self
    }

    pub(crate) fn bind(&mut self, value: impl Into<Value>) -> &mut Self {
        self.params.push(value.into());
        match self.dialect {
            Dialect::Postgres => self.push(&format!("${}", self.params.len())),
            _ => self.push("?"),
        }
    }

    /// Binds a value for comparison with a column. MySQL would compare decimal text as a float.
    pub(crate) fn operand(&mut self, column: &Column, value: &Value) -> &mut Self {
        match column.data_type.split(' ').next() {
            Some(decimal) if column.kind == Kind::Decimal => self
                .push("CAST(")
                .bind(value.clone())
                .push(" AS ")
                .push(decimal)
                .push(")"),
            _ => self.value(column, value),
        }
    }

    /// Binds a value in an expression that does not tell its type.
    pub(crate) fn typed(&mut self, column: &Column, value: &Value) -> &mut Self {
        match self.dialect {
            Dialect::Postgres => self
                .push("CAST(")
                .bind(value.clone())
                .push(&format!(" AS {})", column.data_type)),
            _ => self.operand(column, value),
        }
    }

    /// Binds a value that was read by [`Dialect::read`].
    pub(crate) fn value(&mut self, column: &Column, value: &Value) -> &mut Self {
        match column.legacy_charset().zip(column.split_legacy(value)) {
            Some(((charset, collation), (_, hex))) => self
                .push("CONVERT(UNHEX(")
                .bind(hex)
                .push(&format!(") USING {charset}) COLLATE {collation}")),
            None => self.bind(value.clone()),
        }
    }

    /// Appends the items in parentheses.
    pub(crate) fn list<T>(
        &mut self,
        items: impl IntoIterator<Item = T>,
        separator: &str,
        mut each: impl FnMut(&mut Self, T) -> &mut Self,
    ) -> &mut Self {
        self.push("(");
        for (index, item) in items.into_iter().enumerate() {
            each(self.push(if index == 0 { "" } else { separator }), item);
        }
        self.push(")")
    }

    pub(crate) fn values(&mut self, values: impl IntoIterator<Item = Value>) -> &mut Self {
        self.list(values, ",", |sql, value| sql.bind(value))
    }

    pub(crate) fn rows(&mut self, rows: &[Vec<Value>]) -> &mut Self {
        for (index, row) in rows.iter().enumerate() {
            self.push(if index == 0 { "VALUES " } else { "," })
                .values(row.iter().cloned());
        }
        self
    }

    /// The condition that `columns` equal one of `keys`.
    pub(crate) fn any_of<'k>(
        &mut self,
        columns: &[&Column],
        keys: impl IntoIterator<Item = &'k Key>,
    ) -> &mut Self {
        let dialect = self.dialect;
        if let [column] = columns {
            self.push(&dialect.quote(&column.name)).push(" IN ");
            return self.list(keys.into_iter().flatten(), ",", |sql, value| {
                sql.operand(column, value)
            });
        }
        self.list(keys, " OR ", |sql, key| {
            sql.list(columns.iter().zip(key), " AND ", |sql, (column, value)| {
                sql.push(&dialect.quote(&column.name))
                    .push("=")
                    .operand(column, value)
            })
        })
    }

    /// Completes a [`Dialect::select`] with the `limit` rows that follow a key.
    pub(crate) fn page(&mut self, columns: &[&Column], after: Option<&Key>, limit: usize) {
        let dialect = self.dialect;
        // MySQL sorts an enum by position but compares it as text.
        let term = |column: &&Column| match column.kind {
            Kind::Enum => format!("CONCAT(t.{})", dialect.quote(&column.name)),
            _ => format!("t.{}", dialect.quote(&column.name)),
        };
        let order = joined(columns, ",", term);
        match after {
            None => self.push("1=1"),
            // MySQL uses no index for a comparison of rows.
            Some(key) if dialect == Dialect::Mysql => {
                self.list(0..key.len(), " OR ", |sql, last| {
                    sql.list(0..=last, " AND ", |sql, at| {
                        sql.push(&term(&columns[at]))
                            .push(if at == last { ">" } else { "=" });
                        sql.operand(columns[at], &key[at])
                    })
                })
            }
            Some(key) => self.push(&format!("({order}) > ")).values(key.clone()),
        };
        self.push(&format!(" ORDER BY {order} LIMIT {limit}"));
    }
}
