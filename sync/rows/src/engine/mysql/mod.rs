//! MySQL and MariaDB.

mod catalog;
mod driver;
mod keyless;
mod literals;
mod objects;

use std::time::{Duration, Instant};

use basic_database_types::{Code, Error};
use mysql_async::Conn;

use super::{Attempt, Blocking, Dialect, Edits, Engine, Event, Phase, Select, Sink, Sql, joined};
use crate::error::Result;
use crate::fragment;
use crate::schema::{
    Catalog, Column, Kind, Local, Part, PartKind, Reading, Sequence, SequenceOptions, Table,
};
use crate::value::Value;

const SQL: Dialect = Dialect::Mysql;
/// Set on the agent's connections, so that triggers can recognise them.
const GUARD: &str = "@basic_agent_applying";
const NOW_MICROS: &str = "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6))";

pub(super) struct Mysql {
    conn: Conn,
    runtime: Blocking,
    mariadb: bool,
    /// Whether the agent's tables are encrypted, as of the last catalog.
    is_encrypted: bool,
    grants: Vec<String>,
    /// The offset that this connection has found or set, and the last connection id before it was set.
    stride: Option<(u32, u64)>,
    /// The number of DDL statements that the server has started, and when it last changed.
    ddl: (u64, Instant),
}

impl Engine for Mysql {
    fn batch(&mut self, sql: &str) -> Result<()> {
        self.stream(sql, &[], &mut |_| Ok(())).map(drop)
    }

    /// A transaction that has read a table and then writes it loses a deadlock to DDL that waits for
    /// the table. MySQL cannot decline to wait, and an ALTER would have to repeat its work.
    fn batch_yielding(&mut self, sql: &str) -> Result<()> {
        if !self.mariadb || !sql.splitn(6, ' ').any(|word| word == "TRIGGER") {
            return self.define(sql);
        }
        self.batch("SET @lock_wait = @@lock_wait_timeout, lock_wait_timeout = 0")?;
        let deadline = Instant::now() + Duration::from_secs(1);
        let mut result = self.define(sql);
        while result.as_ref().is_err_and(|error| error.code == Code::Busy)
            && Instant::now() < deadline
        {
            std::thread::sleep(Duration::from_millis(1));
            result = self.define(sql);
        }
        self.batch("SET lock_wait_timeout = @lock_wait").and(result)
    }

    fn stream(&mut self, sql: &str, params: &[Value], sink: Sink<'_>) -> Result<u64> {
        let result = self
            .runtime
            .run(driver::run(&mut self.conn, sql, params, sink));
        result.map_err(|error| super::with_grants(error, &self.grants))
    }

    fn lock(&mut self) -> Result<bool> {
        let sql = "SELECT GET_LOCK(CONCAT('basic_agent_', LEFT(SHA2(DATABASE(), 256), 32)), 0)";
        Ok(self.scalar(sql, &[])?.is_true())
    }

    fn is_installed(&mut self) -> Result<bool> {
        Ok(self
            .query(r"SHOW TABLES LIKE '\_basic\_agent\_%'", &[])?
            .len()
            >= 4)
    }

    fn incarnation(&mut self) -> Result<Option<String>> {
        let sql = "SELECT CAST(create_time AS CHAR) FROM information_schema.tables \
            WHERE table_schema = DATABASE() AND table_name = '_basic_agent_state'";
        Ok(Some(self.scalar(sql, &[])?.text()))
    }

    fn fingerprint(&mut self) -> Result<String> {
        catalog::fingerprint(self)
    }

    fn events(&mut self) -> Result<Vec<String>> {
        let sql = "SELECT event_name FROM information_schema.events \
            WHERE event_schema = DATABASE() AND status = 'ENABLED' AND @@event_scheduler = 'ON' ORDER BY 1";
        Ok(self
            .select(sql, &[])?
            .iter()
            .map(|[it]| it.text())
            .collect())
    }

    fn neighbouring_databases(&mut self) -> Result<Vec<String>> {
        let sql = "SELECT user, db, db = DATABASE() FROM information_schema.processlist \
            WHERE db NOT IN ('mysql', 'information_schema', 'performance_schema', 'sys') AND user <> 'root' \
            AND IS_USED_LOCK(CONCAT('basic_agent_connection_', id)) IS NULL";
        let sessions = self.select(sql, &[])?;
        let (own, others): (Vec<_>, Vec<_>) = sessions.iter().partition(|[_, _, it]| it.is_true());
        let others = others.into_iter();
        let of_app = others.filter(|[user, ..]| own.iter().any(|[own, ..]| own == user));
        Ok(of_app.map(|[_, database, _]| database.text()).collect())
    }

    fn may_have_run_ddl(&mut self) -> Result<bool> {
        let is_ddl = |name: &str| {
            name == "Com_truncate" || (name.ends_with("_table") && !name.contains("show"))
        };
        let counters = self.select(r"SHOW GLOBAL STATUS LIKE 'Com\_%t%e'", &[])?;
        let count = counters
            .iter()
            .filter(|[name, _]| is_ddl(&name.text()))
            .map(|[_, count]| count.number())
            .sum::<Result<_>>()?;
        if count != self.ddl.0 {
            self.ddl = (count, Instant::now());
        }
        // A statement is counted when it starts.
        Ok(self.ddl.1.elapsed() < Duration::from_secs(1))
    }

    fn catalog(&mut self) -> Result<Catalog> {
        catalog::read(self)
    }

    /// Without strict mode, an application can store values such as an empty enum.
    fn insert_leniently(&mut self, sql: &Sql, error: &Error) -> Option<Result<u64>> {
        let is_truncated = ["Data truncated", "Truncated"]
            .iter()
            .any(|start| error.message.starts_with(start));
        is_truncated.then(|| {
            self.batch("SET sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES'")?;
            let result = self.execute(sql);
            self.batch(driver::TEXT_SETTINGS).and(result)
        })
    }

    fn grants(&self) -> Vec<String> {
        self.grants.clone()
    }

    fn install(&self) -> Vec<String> {
        [
            "outbox (id BIGINT AUTO_INCREMENT PRIMARY KEY, tbl BIGINT NOT NULL, row_key VARBINARY(25000), event TINYINT NOT NULL, micros BIGINT NOT NULL)",
            "shadow (id VARBINARY(80) PRIMARY KEY, origin BIGINT NOT NULL, seq BIGINT NOT NULL, state TINYINT NOT NULL, record LONGBLOB NOT NULL, KEY dot (origin, seq))",
            "links (link VARBINARY(96) PRIMARY KEY)",
            "state (name VARCHAR(16) PRIMARY KEY, revision BIGINT NOT NULL, content LONGBLOB NOT NULL)",
        ]
        .map(|table| format!("CREATE TABLE _basic_agent_{table} ENGINE=InnoDB"))
        .into()
    }

    fn triggers(&self, table: &Table) -> Vec<String> {
        let key = |row| {
            format!(
                "CONCAT_WS(',', {})",
                joined(table.key_columns(), ", ", |column| key_part(row, column))
            )
        };
        // In strict mode, MariaDB would fail the application's write for a byte that is no character.
        let is_legacy = |column: &&Column| column.legacy_charset().is_some();
        let verb = if table.key_columns().iter().any(is_legacy) {
            "INSERT IGNORE"
        } else {
            "INSERT"
        };
        let log = |row, event| {
            if table.is_keyless() {
                return keyless::log(table, row, event);
            }
            format!(
                "{verb} INTO _basic_agent_outbox (tbl, row_key, event, micros) VALUES ({}, {}, {event}, {NOW_MICROS});",
                table.id(),
                key(row)
            )
        };
        let (insert, delete) = (log("NEW", Event::INSERT), log("OLD", Event::DELETE));
        let update = match table.is_keyless() {
            true => format!("{delete} {insert}"),
            false => format!(
                "IF {} = {} THEN {} ELSE {delete} {insert} END IF;",
                key("OLD"),
                key("NEW"),
                log("NEW", Event::UPDATE)
            ),
        };
        let create = |(event, body)| {
            format!(
                "CREATE TRIGGER {} AFTER {event} ON {} FOR EACH ROW IF {GUARD} IS NULL THEN {body} END IF",
                table.trigger(event),
                SQL.table(table)
            )
        };
        let triggers = [("insert", insert), ("update", update), ("delete", delete)].map(create);
        self.prerequisites(table)
            .into_iter()
            .chain(triggers)
            .collect()
    }

    fn logged_rows(&mut self, table: &Table, logged: &[Value]) -> Result<Option<Vec<Vec<Value>>>> {
        Ok(keyless::logged_rows(table, logged))
    }

    fn complete_capture(&self, local: &Local) -> Vec<String> {
        self.prerequisites(&local.table)
    }

    /// The agent's tables hold the keys and values of an encrypted table too.
    fn prerequisites(&self, table: &Table) -> Vec<String> {
        let options = catalog::encryption(&table.options).filter(|_| !self.is_encrypted);
        let encrypt = |options| {
            ["outbox", "links", "shadow"]
                .map(|name| format!("ALTER TABLE {} {options}", SQL.own(name)))
        };
        options.into_iter().flat_map(encrypt).collect()
    }

    fn create(&self, table: &Table) -> Vec<String> {
        let columns = table
            .columns
            .iter()
            .map(|column| format!("{} {}", SQL.quote(&column.name), column.definition));
        let items: Vec<_> = columns
            .chain(table.parts.iter().map(|part| part.definition.clone()))
            .collect();
        vec![format!(
            "CREATE TABLE {} ({}) {}",
            SQL.table(table),
            items.join(", "),
            catalog::options(&table.options)
        )]
    }

    fn alter(&self, from: &Table, to: &Table, phase: Phase) -> Option<Vec<String>> {
        let mut clauses = Vec::new();
        let mut position = "FIRST".to_owned();
        for column in &to.columns {
            let (name, definition) = (SQL.quote(&column.name), &column.definition);
            let due = if column.nullable {
                Phase::Expand
            } else {
                Phase::Constrain
            };
            match from.column(&column.name) {
                // Only the definition has the exact labels of an enum.
                None if column.nullable
                    || column.computed
                    || column.default.is_some()
                    || column.kind == Kind::Enum =>
                {
                    clauses.push(format!("ADD COLUMN {name} {definition} {position}"));
                }
                None => clauses.push(format!(
                    "ADD COLUMN {name} {} NULL {position}",
                    column.data_type
                )),
                Some(old) if phase == due && old.definition != *definition => {
                    clauses.push(format!("MODIFY COLUMN {name} {definition}"));
                }
                Some(_) => {}
            }
            position = format!("AFTER {name}");
        }
        if phase == Phase::Constrain {
            let dropped = from
                .parts
                .iter()
                .filter(|part| part.kind == PartKind::Index && !to.has_part(part));
            clauses.extend(dropped.map(|part| format!("DROP INDEX {}", SQL.quote(&part.name))));
        }
        for part in to.parts.iter().filter(|part| !from.has_part(part)) {
            if phase == Phase::of(part) {
                clauses.push(format!("ADD {}", part.definition));
            }
        }
        // A peer never decrypts a table: its agent may be one that does not know these options.
        let encryption = catalog::encryption(&to.options);
        if phase == Phase::Expand && encryption != catalog::encryption(&from.options) {
            clauses.extend(encryption);
        }
        let statement = format!("ALTER TABLE {} {}", SQL.table(to), clauses.join(", "));
        Some(if clauses.is_empty() {
            Vec::new()
        } else {
            vec![statement]
        })
    }

    fn reshape(&self, from: &Table, to: &Table, edits: &Edits<'_>) -> Option<Vec<String>> {
        let drop_part = |part: &&Part| {
            let what = match part.kind {
                PartKind::Index | PartKind::UniqueIndex => "INDEX",
                PartKind::ForeignKey => "FOREIGN KEY",
                PartKind::Constraint => "CONSTRAINT",
            };
            format!("DROP {what} {}", SQL.quote(&part.name))
        };
        let mut clauses: Vec<_> = edits.parts.iter().map(drop_part).collect();
        clauses.extend(
            edits
                .dropped
                .iter()
                .map(|column| format!("DROP COLUMN {}", SQL.quote(&column.name))),
        );
        let mut position = "FIRST".to_owned();
        for new in &to.columns {
            let Some(old) = from
                .column(&new.name)
                .filter(|old| !edits.dropped.contains(old))
            else {
                continue;
            };
            let name = SQL.quote(&new.name);
            if edits.redefined.contains(&old) {
                clauses.push(format!(
                    "MODIFY COLUMN {name} {} {position}",
                    new.definition
                ));
            }
            position = format!("AFTER {name}");
        }
        // A unique index may be the key, which the rows need.
        let is_unique = |part: &&Part| part.kind == PartKind::UniqueIndex;
        if edits.parts.iter().any(is_unique) {
            let renamed = to.parts.iter().filter(is_unique).filter(|new| {
                edits.parts.iter().any(|old| {
                    fragment::list(SQL, &old.definition) == fragment::list(SQL, &new.definition)
                })
            });
            clauses.extend(
                renamed
                    .filter(|new| !from.has_part(new))
                    .map(|new| format!("ADD {}", new.definition)),
            );
        }
        if from.options != to.options {
            clauses.push(catalog::options(&to.options));
        }
        let statement = format!("ALTER TABLE {} {}", SQL.table(to), clauses.join(", "));
        Some(Vec::from_iter((!clauses.is_empty()).then_some(statement)))
    }

    /// Nothing can be undone, but a definition may have changed the session.
    fn attempt(&self) -> Attempt {
        let reset = format!("UNLOCK TABLES; {}", driver::TEXT_SETTINGS);
        Attempt {
            begin: Vec::new(),
            end: vec![reset.clone()],
            undo: reset,
        }
    }

    fn detach(&mut self, table: &Table) -> Result<Vec<String>> {
        let sql = "SELECT table_name, constraint_name FROM information_schema.referential_constraints \
            WHERE constraint_schema = DATABASE() AND CAST(? AS BINARY) IN (table_name, referenced_table_name)";
        let drop = |[table, name]: [Value; 2]| {
            format!(
                "ALTER TABLE {} DROP FOREIGN KEY {}",
                SQL.quote(&table.text()),
                SQL.quote(&name.text())
            )
        };
        Ok(self
            .select(sql, &[table.name.as_str().into()])?
            .into_iter()
            .map(drop)
            .collect())
    }

    fn unguarded_trigger<'a>(&self, local: &'a Local) -> Option<&'a str> {
        let unguarded = local
            .app_triggers()
            .find(|trigger| !is_guarded(&trigger.sql));
        unguarded.map(|trigger| trigger.name.as_str())
    }

    fn stride(&mut self, _: &[&Table], step: u32, offset: u32) -> Result<Option<Vec<String>>> {
        let [own_step, own_offset] = self.select_one(
            "SELECT @@global.auto_increment_increment, @@global.auto_increment_offset",
            &[],
        )?;
        let known = self.stride.filter(|(known, _)| *known == offset);
        if own_step.number()? == u64::from(step) {
            if own_offset.number()? == u64::from(offset) {
                self.stride = known.or(Some((offset, 0)));
                return Ok(Some(Vec::new()));
            }
            if known.is_some() {
                // Another node's database is on the same server, and the setting is global.
                return Ok(None);
            }
        }
        let last = self.scalar("SELECT MAX(id) FROM information_schema.processlist", &[])?;
        self.stride = Some((offset, last.number()?));
        Ok(Some(vec![format!(
            "SET GLOBAL auto_increment_increment = {step}, GLOBAL auto_increment_offset = {offset}"
        )]))
    }

    fn unstrided_connections(&mut self) -> Result<u64> {
        let Some((offset, last @ 1..)) = self.stride else {
            return Ok(0);
        };
        let sql = "SELECT COUNT(*) FROM information_schema.processlist \
            WHERE db = DATABASE() AND id <= ? AND IS_USED_LOCK(CONCAT('basic_agent_connection_', id)) IS NULL";
        let count = self.scalar(sql, &[last.into()])?.number()?;
        self.stride = Some((offset, if count == 0 { 0 } else { last }));
        Ok(count)
    }

    fn advance_ids(&mut self, table: &Table, _: &Column, id: u64) -> Result<Option<String>> {
        // InnoDB advances its counter on every insert.
        Ok(Some(format!(
            "ALTER TABLE {} AUTO_INCREMENT = {}",
            SQL.table(table),
            id.saturating_add(1)
        )))
    }

    fn last_id(&mut self, table: &Table, _: &Column) -> Result<u64> {
        // `information_schema` caches the counter.
        let create = catalog::show_create(self, &table.name)?;
        let next = create
            .split_once("\n) ENGINE=InnoDB AUTO_INCREMENT=")
            .and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
        Ok(next.unwrap_or(1_u64) - 1)
    }

    fn define_sequence(&self, sequence: &Sequence, restart: Option<i64>) -> Vec<String> {
        let SequenceOptions {
            min,
            max,
            start,
            cache,
            cycle,
            ..
        } = sequence.options;
        let (name, cycle) = (
            SQL.sequence(sequence),
            if cycle { "CYCLE" } else { "NOCYCLE" },
        );
        let options = format!(
            "INCREMENT BY {} MINVALUE {min} MAXVALUE {max} START WITH {start} CACHE {cache} {cycle}",
            sequence.increment
        );
        let restart = restart
            .map(|value| format!(" RESTART WITH {value}"))
            .unwrap_or_default();
        vec![
            format!("CREATE SEQUENCE IF NOT EXISTS {name} {options}"),
            format!("ALTER SEQUENCE {name} {options}{restart}"),
        ]
    }

    fn read_sequences(&mut self, sequences: &[&Sequence]) -> Result<Vec<Reading>> {
        let columns = "next_not_cached_value, LEAST(GREATEST(next_not_cached_value, minimum_value), maximum_value)";
        let rows = super::select_sequences(self, SQL, columns, sequences)?;
        let reading = |&[next, value]: &[i64; 2]| Reading {
            value,
            used: next != value,
        };
        Ok(rows.iter().map(reading).collect())
    }

    fn advance_sequence(
        &mut self,
        sequence: &Sequence,
        Reading { value, used }: Reading,
    ) -> Result<()> {
        self.batch(&format!(
            "DO SETVAL({}, {value}, {used})",
            SQL.sequence(sequence)
        ))
    }
}

impl Mysql {
    /// Runs DDL. The server accepts a definer that does not exist, and fails only when the object is used.
    fn define(&mut self, sql: &str) -> Result<()> {
        self.batch(sql)?;
        match self.warning(&[driver::NO_SUCH_USER])? {
            Some(message) => Err(Error::new(Code::Other, message)),
            None => Ok(()),
        }
    }

    /// The message of the last statement's warning, if it has one of these codes.
    fn warning(&mut self, codes: &[u64]) -> Result<Option<String>> {
        if self.conn.get_warnings() == 0 {
            return Ok(None);
        }
        let mut warnings = self.select("SHOW WARNINGS", &[])?.into_iter();
        Ok(warnings
            .find(|[_, code, _]| code.unsigned().is_some_and(|code| codes.contains(&code)))
            .map(|[_, _, message]| message.text()))
    }

    /// Reads the catalog. A session that holds a lock is not made to wait for a table under ALTER:
    /// the server omits the table, with a warning.
    fn list<const N: usize>(&mut self, sql: &str, params: &[Value]) -> Result<Vec<[Value; N]>> {
        let rows = self.select(sql, params)?;
        match self.warning(&driver::OMITTED_TABLE)? {
            Some(message) => Err(Error::new(Code::Busy, message)),
            None => Ok(rows),
        }
    }
}

fn is_guarded(trigger: &str) -> bool {
    trigger.to_ascii_lowercase().contains(GUARD)
}

/// One value of an outbox key, independent of the session's time zone and character set.
fn key_part(row: &str, column: &Column) -> String {
    let value = match column.kind {
        Kind::Timestamp => format!(
            "CAST(TIMESTAMP'1970-01-01 00:00:00' + INTERVAL UNIX_TIMESTAMP({row}.{}) SECOND AS {})",
            SQL.quote(&column.name),
            column.data_type.replace("timestamp", "DATETIME")
        ),
        _ => SQL.read(row, column),
    };
    match column.kind {
        Kind::Blob => format!("CONCAT('b', HEX({value}))"),
        Kind::Int | Kind::Bit => format!("CONCAT('i', HEX(CONVERT({value} USING ascii)))"),
        _ => format!("CONCAT('t', HEX(CONVERT({value} USING utf8mb4)))"),
    }
}
