//! The agent's statements on a running MariaDB or MySQL server.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_trait::async_trait;
use basic_sql::{Code, Error};
use basic_writer::Confirmation;
use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, OptsBuilder, Row, Value};
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::{Mysql, SYSTEM_DATABASES, gtid, identifier, literal};
use crate::Result;
use crate::engine::{Maintenance, Observation, Session, advice, login_failed, socket_advice};
use crate::history::{Lineage, Log};

/// A file with the GTIDs of a new copy, until the server has been told.
pub(super) const COPY_POSITION: &str = "basic-agent-position";
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The source no longer has, or never had, the transaction after which this standby would resume.
const LOG_MISSING: [&str; 2] = ["1236", "13114"];
const EVENTS: &str =
    "SELECT event_schema, event_name, status, definer FROM information_schema.events";

pub(super) struct Connection {
    engine: Mysql,
    connection: Mutex<Conn>,
}

impl Connection {
    pub(super) async fn open(engine: &Mysql, host: &str, port: u16) -> Result<Self> {
        let options = OptsBuilder::default()
            .ip_or_hostname(host)
            .tcp_port(port)
            .prefer_socket(false)
            .user(Some(engine.config.endpoint().user))
            .pass(engine.config.url.password()?);
        let connection = Conn::new(options)
            .await
            .map_err(|error| login_failed(error.into()))?;
        let this = Self {
            engine: engine.clone(),
            connection: Mutex::new(connection),
        };
        let limit = this.either("max_statement_time", "max_execution_time");
        let settings = format!(
            "SET NAMES utf8mb4, sql_log_bin = 0, sql_mode = '', autocommit = 1, wait_timeout = 2000000, {limit} = 0"
        );
        this.rows(&settings).await.map_err(login_failed)?;
        Ok(this)
    }

    /// The first value of each row, as text.
    pub(super) async fn column(&self, sql: &str) -> Result<Vec<String>> {
        Ok(self
            .rows(sql)
            .await?
            .iter()
            .map(|row| text(row.as_ref(0)))
            .collect())
    }

    async fn rows(&self, sql: &str) -> Result<Vec<Row>> {
        Ok(self.connection.lock().await.query(sql).await?)
    }

    async fn table<const N: usize>(&self, sql: &str) -> Result<Vec<[String; N]>> {
        let texts = |row: &Row| std::array::from_fn(|index| text(row.as_ref(index)));
        Ok(self.rows(sql).await?.iter().map(texts).collect())
    }

    /// MariaDB's word, or MySQL's.
    fn either<'a>(&self, mariadb: &'a str, mysql: &'a str) -> &'a str {
        if self.engine.is_mariadb {
            mariadb
        } else {
            mysql
        }
    }

    /// Gives a standby's copy of each event the state that it had on the last writer.
    async fn resume_events(&self, lineage: &Lineage) -> Result<()> {
        for [schema, name, status, definer] in self.table(EVENTS).await? {
            let event = format!("{}.{}", identifier(&schema), identifier(&name));
            let Some(enabled) = lineage
                .events
                .get(&event)
                .filter(|_| is_replicated(&status))
            else {
                continue;
            };
            let (user, host) = definer.rsplit_once('@').unwrap_or((&definer, ""));
            let (user, host, state) = (
                literal(user),
                literal(host),
                if *enabled { "ENABLE" } else { "DISABLE" },
            );
            // One that fails stays disabled, and is reported as a warning.
            if let Err(error) = self
                .rows(&format!(
                    "ALTER DEFINER = {user}@{host} EVENT {event} {state}"
                ))
                .await
            {
                tracing::warn!(%error, event, "cannot resume a scheduled event");
            }
        }
        Ok(())
    }

    async fn trim_log(&self) -> Result<()> {
        let (mut size, files) = (0, self.table("SHOW BINARY LOGS").await?);
        let first_kept = files.iter().skip(1).rev().find(|[_, bytes]| {
            size += bytes.parse().unwrap_or(0);
            size >= self.engine.config.log_max
        });
        if let Some([name, _]) = first_kept {
            // It is refused during a backup, and then tried again.
            if let Err(error) = self
                .rows(&format!("PURGE BINARY LOGS TO {}", literal(name)))
                .await
            {
                tracing::debug!(%error, "cannot trim the binary log");
            }
        }
        Ok(())
    }
}

#[async_trait]
impl Session for Connection {
    async fn observe(&self) -> Result<Observation> {
        let standby = self.rows("SHOW REPLICA STATUS").await?.pop();
        let field = |mariadb, mysql| {
            let row = standby.as_ref();
            text(
                row.and_then(|row| row.get::<Value, _>(self.either(mariadb, mysql)))
                    .as_ref(),
            )
        };
        let variables = self.either(
            "SELECT @@read_only, @@gtid_binlog_pos, @@gtid_slave_pos, ''",
            "SELECT @@read_only, @@global.gtid_executed, '', @@global.gtid_owned",
        );
        let [read_only, written, replayed, committing] =
            self.table(variables).await?.pop().unwrap_or_default();
        let (writable, mut applied) = (matches!(read_only.as_str(), "0" | "OFF"), Log::default());
        gtid::add(&mut applied, &format!("{written},{replayed}"));
        let mut received = applied.clone();
        let mut waiting = None;
        if writable {
            gtid::add(&mut received, &committing);
            let prefix = self.either("Rpl_semi_sync_master", "Rpl_semi_sync_source");
            let counters = self
                .table(&format!("SHOW GLOBAL STATUS LIKE '{prefix}%'"))
                .await?;
            let counter = |wanted| {
                counters
                    .iter()
                    .find(|[name, _]| name.ends_with(wanted))
                    .and_then(|[_, value]| value.parse().ok())
            };
            waiting = counter("_yes_tx").filter(|_| counter("_wait_sessions") > Some(0));
        } else {
            gtid::add(&mut received, &field("Gtid_IO_Pos", "Retrieved_Gtid_Set"));
        }
        let receiving = field("Slave_IO_Running", "Replica_IO_Running");
        let (io_error, sql_error) = (
            field("Last_IO_Errno", "Last_IO_Errno"),
            field("Last_SQL_Errno", "Last_SQL_Errno"),
        );
        let broken = if LOG_MISSING.contains(&io_error.as_str()) {
            Some("the other server no longer has the log that this one needs".to_owned())
        } else {
            // The message may quote a row.
            let has_stopped =
                field("Slave_SQL_Running", "Replica_SQL_Running") == "No" && sql_error != "0";
            has_stopped.then(|| format!("applying the log failed with error {sql_error}"))
        };
        Ok(Observation {
            received: Some(received),
            applied,
            writable,
            streaming: receiving == "Yes",
            has_given_up: receiving == "No",
            is_paused: false,
            waiting,
            interruption: Some(field("Last_IO_Error", "Last_IO_Error"))
                .filter(|error| !error.is_empty()),
            broken,
        })
    }

    /// Discards the relay log, as MariaDB would anyway, and sets the position of a new copy.
    async fn resume(&self) -> Result<()> {
        self.rows("RESET REPLICA ALL").await?;
        if !self.engine.is_mariadb {
            return Ok(());
        }
        if let Some(position) = self.engine.directory.read(COPY_POSITION)? {
            let position = literal(&String::from_utf8_lossy(&position));
            self.rows(&format!("SET GLOBAL gtid_slave_pos = {position}"))
                .await?;
            self.engine.directory.remove(COPY_POSITION)?;
        }
        // Otherwise a standby at an earlier position would take this log for complete.
        let unlogged = "SELECT @@gtid_slave_pos FROM DUAL WHERE @@gtid_binlog_state = '' AND @@gtid_slave_pos <> ''";
        for position in self.column(unlogged).await? {
            // The server deadlocks if the value is a variable.
            self.rows(&format!(
                "SET GLOBAL gtid_binlog_state = {}",
                literal(&position)
            ))
            .await?;
        }
        Ok(())
    }

    async fn follow(&self, upstream: u16) -> Result<()> {
        let config = &self.engine.config;
        let (user, password) = (
            literal(config.endpoint().user),
            literal(&config.url.password()?.unwrap_or_default()),
        );
        let status = self.rows("SHOW REPLICA STATUS").await?.pop();
        let receiving =
            status.and_then(|row| row.get(self.either("Slave_IO_Running", "Replica_IO_Running")));
        if !matches!(text(receiving.as_ref()).as_str(), "" | "No") {
            return Ok(());
        }
        // Restarting both threads discards the relay log, which may hold confirmed transactions.
        self.secure().await?;
        let statements = match self.engine.is_mariadb {
            true => format!(
                "SET GLOBAL rpl_semi_sync_slave_enabled = ON, GLOBAL gtid_slave_pos = @@gtid_current_pos;
                CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_PORT = {upstream}, MASTER_USER = {user},
                MASTER_PASSWORD = {password}, MASTER_USE_GTID = slave_pos, MASTER_SSL = 0, MASTER_CONNECT_RETRY = 1;
                START REPLICA"
            ),
            false => format!(
                "SET GLOBAL rpl_semi_sync_replica_enabled = ON;
                CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {upstream}, SOURCE_AUTO_POSITION = 1,
                GET_SOURCE_PUBLIC_KEY = 1, SOURCE_CONNECT_RETRY = 1, SOURCE_RETRY_COUNT = 0;
                START REPLICA USER = {user} PASSWORD = {password}"
            ),
        };
        let mut connection = self.connection.lock().await;
        Ok(connection
            .query_drop(format!("STOP REPLICA; RESET REPLICA ALL; {statements}"))
            .await?)
    }

    async fn secure(&self) -> Result<()> {
        loop {
            let now = self.observe().await?;
            if now
                .received
                .is_some_and(|received| now.applied.covers(&received))
            {
                return Ok(());
            } else if let Some(cause) = now.broken {
                return Err(Error::new(Code::Server, cause));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn promote(&self, _: &Log, lineage: &Lineage) -> Result<()> {
        self.rows("STOP REPLICA").await?;
        self.rows("RESET REPLICA ALL").await?;
        self.require(&Confirmation::ByOneOf([].into())).await?;
        self.rows("SET GLOBAL read_only = OFF").await?;
        self.resume_events(lineage).await?;
        if self.engine.runs_events {
            self.rows("SET GLOBAL event_scheduler = ON").await?;
        }
        Ok(())
    }

    async fn require(&self, confirmation: &Confirmation) -> Result<()> {
        let variable = self.either(
            "rpl_semi_sync_master_enabled",
            "rpl_semi_sync_source_enabled",
        );
        let waits = u8::from(*confirmation != Confirmation::NotRequired);
        if self
            .column(&format!("SELECT @@{variable} = {waits}"))
            .await?
            != ["1"]
        {
            self.rows(&format!("SET GLOBAL {variable} = {waits}"))
                .await?;
        }
        Ok(())
    }

    async fn transactions(&self) -> Result<BTreeSet<String>> {
        // The second half finds long statements that InnoDB does not know of, such as ALTER TABLE.
        let sql = "SELECT CONCAT(trx_mysql_thread_id, ' ', trx_id, ' ', trx_started) FROM information_schema.innodb_trx \
            WHERE trx_mysql_thread_id <> 0 UNION SELECT CONCAT(id, ' ', CRC32(info)) FROM information_schema.processlist \
            WHERE command IN ('Query', 'Execute') AND user <> 'system user' AND info IS NOT NULL AND time > 0";
        Ok(self.column(sql).await?.into_iter().collect())
    }

    async fn quiesce(&self) -> Result<bool> {
        self.rows("SET GLOBAL event_scheduler = OFF").await?;
        self.rows("SET GLOBAL read_only = ON").await.map(|_| true)
    }

    async fn maintenance(&self) -> Result<Maintenance> {
        self.trim_log().await?;
        let events = self.table::<4>(EVENTS).await?.into_iter();
        let events = events.filter(|[_, _, status, _]| !is_replicated(status));
        let state = |[schema, name, status, _]: [String; 4]| {
            (
                format!("{}.{}", identifier(&schema), identifier(&name)),
                status == "ENABLED",
            )
        };
        let saturated = "SELECT COUNT(*) >= @@max_connections FROM information_schema.processlist WHERE host LIKE '%:%'";
        Ok(Maintenance {
            is_saturated: self.column(saturated).await? == ["1"],
            events: events.map(state).collect(),
            ..Maintenance::default()
        })
    }

    async fn warnings(&self) -> Result<Vec<Error>> {
        let memory = "SELECT CONCAT(table_schema, '.', table_name) FROM information_schema.tables \
            WHERE engine = 'MEMORY' AND table_type = 'BASE TABLE' LIMIT 20";
        let memory = advice(
            &self.column(memory).await?,
            "MEMORY tables are empty after a restart, and a standby then needs a new copy",
            "convert them with ALTER TABLE ... ENGINE = InnoDB",
        );
        let events = "SELECT CONCAT(event_schema, '.', event_name) FROM information_schema.events \
            WHERE status LIKE '%SIDE_DISABLED' LIMIT 20";
        let events = advice(
            &self.column(events).await?,
            "these events were changed just before a failover, and do not run",
            "enable or disable each with ALTER EVENT",
        );
        let status = self
            .table::<4>(self.either("SHOW MASTER STATUS", "SHOW BINARY LOG STATUS"))
            .await?;
        let filters = status
            .into_iter()
            .flat_map(|[_, _, only, ignored]| [only, ignored]);
        let filters = advice(
            &Vec::from_iter(filters.filter(|names| !names.is_empty())),
            "the server's settings keep some databases from the standbys, by naming",
            "remove binlog-do-db and binlog-ignore-db, then run `basic-agent database adopt` on each standby",
        );
        let peers = "SELECT user FROM mysql.user WHERE plugin IN ('unix_socket', 'auth_socket')";
        let peers = socket_advice(&self.engine.config, &self.column(peers).await?);
        Ok([memory, events, filters, peers]
            .into_iter()
            .flatten()
            .collect())
    }

    async fn databases(&self) -> Result<BTreeSet<String>> {
        let names = self.column("SHOW DATABASES").await?.into_iter();
        Ok(names
            .filter(|name| !SYSTEM_DATABASES.contains(&name.as_str()))
            .collect())
    }

    /// A dump does that, and so does a new server.
    async fn create_database(&self) -> Result<()> {
        Ok(())
    }

    async fn tables(&self) -> Result<Vec<String>> {
        let sql = format!(
            "SELECT table_name FROM information_schema.tables WHERE table_schema = {} \
            AND table_type IN ('BASE TABLE', 'SYSTEM VERSIONED') ORDER BY 1",
            literal(self.engine.config.endpoint().name)
        );
        self.column(&sql).await
    }

    async fn checksums(&self) -> Result<BTreeMap<String, String>> {
        let (mut checksums, database) = (
            BTreeMap::new(),
            identifier(self.engine.config.endpoint().name),
        );
        for table in self.tables().await? {
            let rows = self
                .table(&format!("CHECKSUM TABLE {database}.{}", identifier(&table)))
                .await?;
            checksums.insert(
                table,
                rows.into_iter().map(|[_, checksum]| checksum).collect(),
            );
        }
        Ok(checksums)
    }
}

/// Whether an event arrived through the log, which disables it.
fn is_replicated(status: &str) -> bool {
    status.ends_with("SIDE_DISABLED")
}

fn text(value: Option<&Value>) -> String {
    match value {
        Some(Value::Bytes(bytes)) => String::from_utf8_lossy(bytes).into_owned(),
        _ => String::new(),
    }
}
