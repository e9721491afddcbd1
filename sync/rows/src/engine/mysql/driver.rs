//! Connections, values and errors of the MySQL driver.

use std::time::Instant;

use basic_database_types::DatabaseUrl;
use mysql_async::prelude::{Protocol, Queryable};
use mysql_async::{Conn, OptsBuilder, QueryResult, SslOpts, Value as Wire};

use super::{Mysql, SQL};
use crate::engine::{Blocking, Engine, KEEPALIVE, Sink, check_version, with_grants};
use crate::error::Result;
use crate::value::Value;

/// The lock timeouts are short because a waiting statement stalls the application behind it.
const SESSION: &str = "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ; \
    SET @basic_agent_applying = 1, time_zone = '+00:00', foreign_key_checks = 0, autocommit = 1, sql_safe_updates = 0, \
    sql_quote_show_create = 1, lock_wait_timeout = 1, innodb_lock_wait_timeout = 2, \
    sql_select_limit = 18446744073709551615, sql_big_selects = 1, sql_auto_is_null = 0, completion_type = 0, \
    wait_timeout = 28800";
const MARIADB_TIMEOUTS: &str = "SET max_statement_time = 0, idle_transaction_timeout = 0, \
    idle_readonly_transaction_timeout = 0, idle_write_transaction_timeout = 0";
/// The settings that the definition of a view, routine or trigger replaces with its own.
pub(super) const TEXT_SETTINGS: &str = "SET NAMES utf8mb4; SET sql_mode = 'STRICT_ALL_TABLES,NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES'";
const BINARY_CHARSET: u16 = 63;
/// Codes of warnings.
pub(super) const NO_SUCH_USER: u64 = 1449;
pub(super) const INVALID_VIEW: u64 = 1356;
pub(super) const OMITTED_TABLE: [u64; 3] = [1205, 1213, 1684];

impl Mysql {
    pub(in crate::engine) fn connect(url: &DatabaseUrl) -> Result<Self> {
        let roots = url.ca_file.iter().map(|path| path.clone().into()).collect();
        let tls = SslOpts::default()
            .with_root_certs(roots)
            .with_disable_built_in_roots(url.ca_file.is_some());
        let options = OptsBuilder::default()
            .ip_or_hostname(&url.host)
            .tcp_port(url.port)
            .socket(url.host.starts_with('/').then_some(&url.host))
            .prefer_socket(false)
            .tcp_keepalive(Some(KEEPALIVE))
            .user(Some(&url.user))
            .pass(url.password()?)
            .db_name(Some(&url.name))
            .stmt_cache_size(128)
            .ssl_opts(url.tls.then_some(tls));
        let runtime = Blocking::new()?;
        let conn = runtime.connect(async { Ok(Conn::new(options).await?) });
        let conn = conn.map_err(|error| with_grants(error, &grants(url, "%")))?;
        let mut db = Self {
            conn,
            runtime,
            mariadb: false,
            is_encrypted: false,
            grants: Vec::new(),
            stride: None,
            ddl: (0, Instant::now()),
        };
        let version = db.scalar("SELECT VERSION() LIMIT 1", &[])?.text();
        db.mariadb = version.contains("MariaDB");
        if db.mariadb {
            check_version("MariaDB", &version, [10, 3])?;
            db.batch(MARIADB_TIMEOUTS)?;
        } else {
            check_version("MySQL", &version, [8, 0])?;
            db.batch("SET max_execution_time = 0")?;
        }
        db.batch(&format!("{TEXT_SETTINGS}; {SESSION}"))?;
        // InnoDB refuses to log a write under READ COMMITTED as a statement.
        let logs_statements =
            db.scalar("SELECT @@log_bin AND @@binlog_format = 'STATEMENT'", &[])?;
        if logs_statements.is_true() {
            // Without SUPER, only an apply fails, and the server then names the setting.
            let _ = db.batch("SET binlog_format = 'ROW'");
        }
        db.grants = grants(
            url,
            &db.scalar("SELECT SUBSTRING_INDEX(CURRENT_USER(), '@', -1)", &[])?
                .text(),
        );
        // Marks the connection as the agent's. Galera may refuse, and is then shared and needs no mark.
        let _ = db.batch("DO GET_LOCK(CONCAT('basic_agent_connection_', CONNECTION_ID()), 0)");
        Ok(db)
    }
}

fn grants(url: &DatabaseUrl, host: &str) -> Vec<String> {
    let account = format!("{}@{}", SQL.quote(&url.user), SQL.quote(host));
    let privileges = "SELECT, INSERT, UPDATE, DELETE, CREATE, ALTER, DROP, INDEX, REFERENCES, TRIGGER, \
        LOCK TABLES, CREATE VIEW, SHOW VIEW, CREATE ROUTINE, ALTER ROUTINE, EXECUTE, EVENT";
    vec![
        format!(
            "GRANT {privileges} ON {}.* TO {account}",
            SQL.quote(&url.name)
        ),
        format!("GRANT PROCESS, SUPER ON *.* TO {account}"),
    ]
}

pub(super) async fn run(
    conn: &mut Conn,
    sql: &str,
    params: &[Value],
    sink: Sink<'_>,
) -> Result<u64> {
    // Rows are always read with the binary protocol, because FLOAT loses digits as text.
    if params.is_empty() && !sql.starts_with("SELECT") {
        return read(conn.query_iter(sql).await?, sink).await;
    }
    let params: Vec<_> = params.iter().map(to_wire).collect();
    read(conn.exec_iter(sql, params).await?, sink).await
}

async fn read(mut result: QueryResult<'_, '_, impl Protocol>, sink: Sink<'_>) -> Result<u64> {
    while let Some(row) = result.next().await? {
        let columns = row.columns();
        let values = row.unwrap().into_iter().zip(columns.iter());
        sink(
            values
                .map(|(value, column)| from_wire(value, column.character_set() == BINARY_CHARSET))
                .collect(),
        )?;
    }
    let changed = result.affected_rows();
    result.drop_result().await?;
    Ok(changed)
}

fn to_wire(value: &Value) -> Wire {
    match value {
        Value::Null => Wire::NULL,
        Value::Int(number) => match (i64::try_from(*number), value.unsigned()) {
            (Ok(signed), _) => Wire::Int(signed),
            (_, Some(unsigned)) => Wire::UInt(unsigned),
            _ => Wire::Bytes(value.text().into_bytes()),
        },
        Value::Real(bits) => Wire::Double(f64::from_bits(*bits)),
        Value::Text(bytes) | Value::Blob(bytes) => Wire::Bytes(bytes.to_vec()),
    }
}

fn from_wire(value: Wire, binary: bool) -> Value {
    match value {
        Wire::NULL => Value::Null,
        Wire::Int(number) => Value::Int(number.into()),
        Wire::UInt(number) => number.into(),
        Wire::Float(number) => Value::Real(f64::from(number).to_bits()),
        Wire::Double(number) => Value::Real(number.to_bits()),
        Wire::Bytes(bytes) if binary => Value::Blob(bytes.into()),
        Wire::Bytes(bytes) => Value::Text(bytes.into()),
        Wire::Date(..) | Wire::Time(..) => value.as_sql(true).trim_matches('\'').into(),
    }
}
