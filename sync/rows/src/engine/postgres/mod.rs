//! PostgreSQL.

mod ddl;
mod driver;
mod keyless;

use std::collections::{BTreeSet, HashMap};

use basic_database_types::{Code, DatabaseUrl, Error};
use tokio_postgres::{Client, Statement};

use super::{Blocking, Dialect, Edits, Engine, Event, Phase, Select, Sink, joined};
use crate::error::Result;
use crate::object::Object;
use crate::schema::history::Change;
use crate::schema::{Catalog, Column, Kind, Local, Reading, Sequence, Table};
use crate::value::Value;

const SQL: Dialect = Dialect::Postgres;
/// The settings on which the text form of a value depends.
const FORMATS: [&str; 6] = [
    "SET timezone = 'UTC'",
    "SET datestyle = 'ISO, YMD'",
    "SET intervalstyle = 'postgres'",
    "SET extra_float_digits = 3",
    "SET bytea_output = 'hex'",
    "SET lc_monetary = 'C'",
];
/// Users' objects have ids from 16384. `pg_relation_filenode` ignores the snapshot, so it shows a
/// rewrite that makes a table look empty to the current transaction.
const FINGERPRINT: &str = "WITH own AS (SELECT oid, xmin, relkind FROM pg_class WHERE oid >= 16384 AND relpersistence <> 't') \
    SELECT current_setting('transaction_read_only'), concat_ws(',', \
    (SELECT sum(xmin::text::int8) || '/' || sum(pg_relation_filenode(oid)::int8) FROM own), \
    (SELECT sum(a.xmin::text::int8) FROM pg_attribute a JOIN own ON own.oid = attrelid WHERE attrelid >= 16384), \
    (SELECT sum(i.xmin::text::int8 + indisvalid::int) FROM pg_index i JOIN own ON own.oid = indexrelid), \
    (SELECT sum(c.xmin::text::int8) FROM pg_constraint c JOIN own ON own.oid = conrelid), \
    (SELECT sum(xmin::text::int8) FROM pg_trigger), (SELECT sum(xmin::text::int8) FROM pg_enum), \
    (SELECT sum(xmin::text::int8) FROM pg_sequence), (SELECT sum(xmin::text::int8) FROM pg_description WHERE objoid >= 16384), \
    (SELECT sum(xmin::text::int8) FROM (SELECT xmin FROM pg_proc WHERE oid >= 16384 \
    UNION ALL SELECT xmin FROM pg_type WHERE oid >= 16384 AND typrelid = 0 AND typelem = 0 \
    UNION ALL SELECT xmin FROM pg_constraint WHERE contypid >= 16384 \
    UNION ALL SELECT xmin FROM pg_rewrite WHERE oid >= 16384 UNION ALL SELECT xmin FROM pg_extension \
    UNION ALL SELECT xmin FROM pg_collation WHERE oid >= 16384 UNION ALL SELECT xmin FROM pg_operator WHERE oid >= 16384 \
    UNION ALL SELECT xmin FROM pg_cast WHERE oid >= 16384 UNION ALL SELECT xmin FROM pg_ts_config WHERE oid >= 16384 \
    UNION ALL SELECT xmin FROM pg_ts_dict WHERE oid >= 16384 UNION ALL SELECT xmin FROM pg_namespace WHERE nspname !~ '^pg_') o), \
    (SELECT sum(pg_stat_get_tuples_inserted(oid) + pg_stat_get_tuples_deleted(oid)) FROM own WHERE relkind = 'm'))";
const OBJECT_NAMES: &str = "SELECT label FROM (\
    SELECT oid, relnamespace, CASE relkind WHEN 'S' THEN 'sequence ' ELSE 'view ' END || oid::regclass::text \
    FROM pg_class WHERE oid >= 16384 AND relkind IN ('v', 'm', 'S') AND relpersistence <> 't' \
    UNION ALL SELECT oid, pronamespace, 'routine ' || proname FROM pg_proc WHERE oid >= 16384) o(id, namespace, label) \
    WHERE namespace::regnamespace::text <> '_basic_agent' \
    AND id NOT IN (SELECT objid FROM pg_depend WHERE deptype IN ('e', 'a', 'i')) \
    AND id NOT IN (SELECT refobjid FROM pg_depend WHERE classid = 'pg_attrdef'::regclass)";

pub(super) struct Postgres {
    client: Client,
    statements: HashMap<String, Statement>,
    runtime: Blocking,
    url: DatabaseUrl,
    /// The roles that exist here, and the owners of the tables, as of the last catalog.
    roles: BTreeSet<String>,
    owners: BTreeSet<String>,
    /// Which transactions had ended at the last quick test for DDL.
    snapshot: String,
}

impl Engine for Postgres {
    fn batch(&mut self, sql: &str) -> Result<()> {
        let result = self.runtime.run(self.client.batch_execute(sql));
        result.map_err(|error| super::with_grants(error.into(), &self.grants()))
    }

    fn stream(&mut self, sql: &str, params: &[Value], sink: Sink<'_>) -> Result<u64> {
        self.run(sql, params, sink)
            .map_err(|error| super::with_grants(error, &self.grants()))
    }

    fn lock(&mut self) -> Result<bool> {
        let sql = "SELECT pg_try_advisory_lock(hashtextextended('basic_agent', 0))::int";
        Ok(self.scalar(sql, &[])?.is_true())
    }

    fn is_installed(&mut self) -> Result<bool> {
        Ok(self
            .query(
                "SELECT 1 FROM pg_tables WHERE schemaname = '_basic_agent'",
                &[],
            )?
            .len()
            >= 4)
    }

    fn incarnation(&mut self) -> Result<Option<String>> {
        let sql = "SELECT '_basic_agent.state'::regclass::oid::text";
        Ok(self.scalar(sql, &[])?.optional())
    }

    fn fingerprint(&mut self) -> Result<String> {
        match self.query(FINGERPRINT, &[])?.concat().as_slice() {
            [read_only, fingerprint] if read_only.text() == "off" => Ok(fingerprint.text()),
            _ => Err(Error::new(Code::ReadOnly, "the database is read-only")),
        }
    }

    /// DDL is a transaction that writes, so there was none if the snapshot is the same.
    fn may_have_run_ddl(&mut self) -> Result<bool> {
        let snapshot = self
            .scalar("SELECT txid_current_snapshot()::text", &[])?
            .text();
        Ok(std::mem::replace(&mut self.snapshot, snapshot) != self.snapshot)
    }

    fn catalog(&mut self) -> Result<Catalog> {
        // The types of their parameters may have changed.
        self.statements.clear();
        let mut catalog = Catalog::default();
        for [local] in self.select(
            include_str!("catalog.sql"),
            &[u64::from(crate::ID_STRIDE).into()],
        )? {
            let mut local: Local = serde_json::from_slice(local.bytes())?;
            let goes_down = |column: &&Column| {
                column.increment.is_some_and(i64::is_negative)
                    || column.sequence_options.is_some_and(|options| options.cycle)
            };
            if let Some(column) = local.table.columns.iter().find(goes_down) {
                local.add_gap(
                    &format!("the sequence of column {} descends or cycles, and other nodes follow it only upwards", column.name),
                    "set the sequence with setval() on a node before it becomes the writer",
                );
            }
            if let Some(column) = local.table.columns.iter().find(uses_several_sequences) {
                local.add_gap(
                    &format!("the default of column {} uses several sequences, and other nodes follow only one", column.name),
                    "use one sequence in each default, or topology \"primary\"",
                );
            }
            catalog.insert(local);
        }
        for [sequence, is_replicated] in self.select(include_str!("sequences.sql"), &[])? {
            let sequence: Sequence = serde_json::from_slice(sequence.bytes())?;
            catalog.sequences.insert(
                sequence.label(),
                is_replicated.is_true().then_some(sequence),
            );
        }
        catalog.object_names.extend(self.texts(OBJECT_NAMES, &[])?);
        for [label, object, labels] in self.select(include_str!("objects.sql"), &[])? {
            let mut object: Object = serde_json::from_slice(object.bytes())?;
            if let Some(labels) = labels.optional() {
                object
                    .create
                    .insert(0, ddl::define_enum(&serde_json::from_str(&labels)?));
            }
            catalog.objects.insert(label.text(), object);
        }
        self.roles = self
            .texts(
                "SELECT rolname::text FROM pg_roles UNION SELECT 'public'",
                &[],
            )?
            .into_iter()
            .collect();
        self.owners = catalog
            .tables
            .values()
            .filter_map(|local| local.table.owner.clone())
            .collect();
        Ok(catalog)
    }

    fn neighbouring_databases(&mut self) -> Result<Vec<String>> {
        let sql = "WITH apps AS (SELECT usename, datname FROM pg_stat_activity JOIN pg_roles ON oid = usesysid \
            WHERE NOT rolsuper AND application_name NOT IN ('basic-agent', 'psql', 'pg_dump')) \
            SELECT DISTINCT datname::text FROM apps WHERE datname NOT IN (current_database(), 'postgres') \
            AND usename IN (SELECT usename FROM apps WHERE datname = current_database())";
        self.texts(sql, &[])
    }

    fn vacuum_outbox(&mut self, truncate: bool) -> Result<()> {
        self.batch(&format!(
            "VACUUM (SKIP_LOCKED, TRUNCATE {truncate}) {}",
            SQL.own("outbox")
        ))
    }

    fn grants(&self) -> Vec<String> {
        driver::grants(&self.url, &self.owners)
    }

    fn install(&self) -> Vec<String> {
        let user = SQL.quote(&self.url.user);
        // The outbox has no sequence, which would change the application's lastval().
        vec![format!(
            "CREATE SCHEMA _basic_agent AUTHORIZATION {user}\n\
            CREATE TABLE outbox (tbl int8 NOT NULL, row_key text, event int2 NOT NULL, micros int8 NOT NULL)\n\
            CREATE TABLE shadow (id bytea PRIMARY KEY, origin int8 NOT NULL, seq int8 NOT NULL, state int2 NOT NULL, record bytea NOT NULL)\n\
            CREATE INDEX dot ON shadow (origin, seq)\n\
            CREATE TABLE links (link bytea PRIMARY KEY)\n\
            CREATE TABLE state (name text PRIMARY KEY, revision int8 NOT NULL, content bytea NOT NULL)"
        )]
    }

    /// The owner's `pg_dump` reads every table, and a publication of all tables forbids deleting from
    /// one without a replica identity.
    fn complete_install(&self) -> Vec<String> {
        let block = "DECLARE owner name := (SELECT pg_get_userbyid(datdba) FROM pg_database WHERE datname = current_database()); BEGIN \
            IF NOT has_table_privilege(owner, '_basic_agent.state', 'SELECT') THEN \
            EXECUTE format('GRANT USAGE ON SCHEMA _basic_agent TO %1$I; GRANT SELECT ON ALL TABLES IN SCHEMA _basic_agent TO %1$I', owner); END IF; \
            IF (SELECT relreplident <> 'f' FROM pg_class WHERE oid = '_basic_agent.outbox'::regclass) THEN \
            ALTER TABLE _basic_agent.outbox REPLICA IDENTITY FULL; END IF; END";
        vec![format!("DO {}", ddl::literal(block))]
    }

    fn triggers(&self, table: &Table) -> Vec<String> {
        let columns = table.key_columns();
        let key = |row| {
            joined(&columns, " || ',' || ", |column| {
                match (column.kind, SQL.read(row, column)) {
                    (Kind::Blob, value) => format!("'b' || encode({value}, 'hex')"),
                    (Kind::Int, value) => format!("'i' || encode({value}::text::bytea, 'hex')"),
                    (_, value) => format!("'t' || encode(convert_to({value}, 'UTF8'), 'hex')"),
                }
            })
        };
        let entry = |logged: &str, event| {
            format!(
                "INSERT INTO _basic_agent.outbox VALUES ({}, {logged}, {event}, date_part('epoch', clock_timestamp()) * 1000000);",
                table.id()
            )
        };
        let log = |row, event| entry(&key(row), event);
        let (insert, delete) = (log("NEW", Event::INSERT), log("OLD", Event::DELETE));
        let body = ddl::literal(&match table.is_keyless() {
            true => keyless::capture(entry),
            false => format!(
                "BEGIN IF TG_OP = 'INSERT' THEN {insert} ELSIF TG_OP = 'DELETE' THEN {delete} ELSIF {} = {} THEN {} ELSE {delete} {insert} END IF; RETURN NULL; END",
                key("OLD"),
                key("NEW"),
                log("NEW", Event::UPDATE)
            ),
        });
        let formats =
            if table.is_keyless() || columns.iter().any(|column| column.kind == Kind::Text) {
                FORMATS.join(" ")
            } else {
                String::new()
            };
        let function = capture_function(table);
        let mut statements = vec![
            format!("DROP FUNCTION IF EXISTS {function} CASCADE"),
            format!(
                "CREATE FUNCTION {function} RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp {formats} AS {body}"
            ),
        ];
        statements.extend(["insert", "update", "delete"].map(|event| {
            format!(
                "CREATE TRIGGER {} AFTER {event} ON {} FOR EACH ROW EXECUTE FUNCTION {function}",
                table.trigger(event),
                SQL.table(table)
            )
        }));
        statements.extend(replica_trigger(table));
        vec![statements.join(";\n")]
    }

    fn logged_rows(&mut self, table: &Table, logged: &[Value]) -> Result<Option<Vec<Vec<Value>>>> {
        keyless::logged_rows(self, table, logged)
    }

    fn complete_capture(&self, local: &Local) -> Vec<String> {
        let (name, [create, enable]) = (
            local.table.trigger("replica"),
            replica_trigger(&local.table),
        );
        match local.triggers.iter().find(|trigger| trigger.name == name) {
            None => vec![format!("{create}; {enable}")],
            Some(trigger) if trigger.sql != "R" => vec![enable],
            Some(_) => Vec::new(),
        }
    }

    fn prerequisites(&self, table: &Table) -> Vec<String> {
        ddl::prerequisites(table, &self.roles)
    }

    fn create(&self, table: &Table) -> Vec<String> {
        ddl::create(table, &self.roles)
    }

    fn alter(&self, from: &Table, to: &Table, phase: Phase) -> Option<Vec<String>> {
        ddl::alter(from, to, phase, &self.roles)
    }

    fn reshape(&self, from: &Table, to: &Table, edits: &Edits<'_>) -> Option<Vec<String>> {
        ddl::reshape(from, to, edits)
    }

    fn rename_labels(&self, from: &Table, to: &Table, changes: &[Change]) -> Vec<String> {
        let is_named = |column: &&Column| changes.contains(&Change::Column(column.name.clone()));
        let types = from.columns.iter().filter(is_named).filter_map(|old| {
            old.labels
                .as_ref()
                .zip(to.column(&old.name)?.labels.as_ref())
        });
        types
            .flat_map(|(old, new)| ddl::rename_labels(old, new))
            .collect()
    }

    fn after_drop(&self, table: &Table) -> Vec<String> {
        table
            .columns
            .iter()
            .filter_map(ddl::drop_unowned_sequence)
            .collect()
    }

    fn lock_table(&mut self, table: &Table) -> Result<()> {
        self.batch(&format!("LOCK TABLE {}", SQL.table(table)))
    }

    fn detach(&mut self, table: &Table) -> Result<Vec<String>> {
        let sql = "SELECT format('ALTER TABLE %s DROP CONSTRAINT %I', conrelid::regclass, conname) \
            FROM pg_constraint WHERE contype = 'f' AND conparentid = 0 AND to_regclass($1) IN (confrelid, conrelid)";
        self.texts(sql, &[SQL.table(table).as_str().into()])
    }

    fn stride(&mut self, tables: &[&Table], step: u32, offset: u32) -> Result<Option<Vec<String>>> {
        let mut statements = Vec::new();
        let columns = tables.iter().flat_map(|table| &table.columns);
        for name in columns
            .filter(|column| column.increment.is_none())
            .filter_map(ddl::sequence)
            .collect::<BTreeSet<_>>()
        {
            let literal = ddl::literal(&name);
            let check = format!(
                "SELECT seqincrement, ((last_value - {offset}) % {step} = 0)::int FROM {name}, pg_sequence WHERE seqrelid = {literal}::regclass"
            );
            let [increment, is_aligned] = self.select_one(&check, &[])?;
            if increment.signed()? != i64::from(step) || !is_aligned.is_true() {
                // One transaction, in which ALTER SEQUENCE blocks nextval().
                statements.push(format!(
                    "ALTER SEQUENCE {name} INCREMENT BY {step}; \
                    SELECT setval({literal}, next + (({offset} - next) % {step} + {step}) % {step}, false) \
                    FROM (SELECT last_value + is_called::int AS next FROM {name}) s"
                ));
            }
        }
        Ok(Some(statements))
    }

    fn advance_ids(&mut self, _: &Table, column: &Column, id: u64) -> Result<Option<String>> {
        let Some(name) = ddl::sequence(column) else {
            return Ok(None);
        };
        // setval() could undo a concurrent nextval(), so it is used only for long jumps, and where
        // nextval() would count within this session's cache.
        let sql = format!(
            "SELECT count(CASE WHEN steps > 1000 OR seqcache > 1 THEN setval(seqrelid::regclass, last_value + steps * seqincrement) ELSE nextval(seqrelid::regclass) END) \
            FROM {name}, pg_sequence, LATERAL (SELECT ($1 - last_value) / seqincrement AS steps) s, \
            generate_series(1, CASE WHEN steps > 1000 OR seqcache > 1 THEN 1 ELSE steps + (NOT is_called)::int END) \
            WHERE seqrelid = {}::regclass AND seqincrement > 0 AND $1 BETWEEN last_value AND seqmax",
            ddl::literal(&name)
        );
        self.query(&sql, &[id.into()]).map(|_| None)
    }

    fn last_id(&mut self, table: &Table, column: &Column) -> Result<u64> {
        Ok(self.last_ids(&[(table, column)])?.pop().unwrap_or(0))
    }

    fn last_ids(&mut self, columns: &[(&Table, &Column)]) -> Result<Vec<u64>> {
        let mut ids = Vec::new();
        // The server's stack limits the size of a statement.
        for columns in columns.chunks(500) {
            let counters = joined(columns, ",", |(_, column)| match ddl::sequence(column) {
                Some(name) => format!("(SELECT last_value - (NOT is_called)::int FROM {name})"),
                None => "0".to_owned(),
            });
            let row = self.query(&format!("SELECT {counters}"), &[])?.concat();
            ids.extend(row.iter().map(|id| id.unsigned().unwrap_or(0)));
        }
        Ok(ids)
    }

    fn define_sequence(&self, sequence: &Sequence, restart: Option<i64>) -> Vec<String> {
        vec![ddl::define_sequence(sequence, restart, &self.roles)]
    }

    fn read_sequences(&mut self, sequences: &[&Sequence]) -> Result<Vec<Reading>> {
        let rows = super::select_sequences(self, SQL, "last_value, is_called::int", sequences)?;
        let reading = |&[value, is_called]: &[i64; 2]| Reading {
            value,
            used: is_called == 1,
        };
        Ok(rows.iter().map(reading).collect())
    }

    fn advance_sequence(
        &mut self,
        sequence: &Sequence,
        Reading { value, used }: Reading,
    ) -> Result<()> {
        let (name, before) = (
            SQL.sequence(sequence),
            if sequence.increment < 0 { ">" } else { "<" },
        );
        self.batch(&format!(
            "SELECT setval({}, {value}, {used}) FROM {name} WHERE last_value {before} {value} OR last_value = {value} AND NOT is_called",
            ddl::literal(&name)
        ))
    }
}

impl Postgres {
    fn texts(&mut self, sql: &str, params: &[Value]) -> Result<Vec<String>> {
        Ok(self
            .query(sql, params)?
            .iter()
            .flatten()
            .map(Value::text)
            .collect())
    }
}

fn uses_several_sequences(column: &&Column) -> bool {
    let calls = column
        .default
        .iter()
        .flat_map(|it| it.split("nextval(").skip(1));
    BTreeSet::from_iter(calls.filter_map(|call| call.split("::regclass").next())).len() > 1
}

fn capture_function(table: &Table) -> String {
    format!("_basic_agent.capture_{:012x}()", table.id())
}

/// Creates and enables the trigger for other sessions with `session_replication_role = replica`.
fn replica_trigger(table: &Table) -> [String; 2] {
    let (name, function) = (table.trigger("replica"), capture_function(table));
    let table = SQL.table(table);
    [
        format!(
            "CREATE TRIGGER {name} AFTER insert OR update OR delete ON {table} FOR EACH ROW \
            WHEN (current_setting('basic_agent.applying', true) IS DISTINCT FROM 'on') EXECUTE FUNCTION {function}"
        ),
        format!("ALTER TABLE {table} ENABLE REPLICA TRIGGER {name}"),
    ]
}
