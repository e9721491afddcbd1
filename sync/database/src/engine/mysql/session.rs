//! The agent's statements on a running MariaDB or MySQL server.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basic_database_types::{Code, Error};
use basic_writer::Confirmation;
use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, OptsBuilder, Row, Value};
use tokio::sync::Mutex;

use super::{ACCOUNT, Mysql, SYSTEM_DATABASES, gtid, identifier, literal};
use crate::Result;
use crate::data::history::{Lineage, Log};
use crate::engine::behavior::Behavior;
use crate::engine::confirmed_log::FilePosition;
use crate::engine::connection_limit::{self, ConnectionLimit};
use crate::engine::guard::ConnectionKey;
use crate::engine::logins::{self, Transport};
use crate::engine::settings::{self, Rule};
use crate::engine::{Maintenance, Observation, Occasion, Session, advice, login_failed};

/// A file with the GTIDs of a new copy, until the server has been told.
pub(super) const COPY_POSITION: &str = "basic-agent-position";
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// MySQL only: the ids of the clients whose writes bypass the log. The agents' own set a variable.
pub(super) const UNLOGGED_SESSIONS: &str = "SELECT processlist_id FROM performance_schema.variables_by_thread \
    JOIN performance_schema.threads USING (thread_id) \
    WHERE variable_name = 'sql_log_bin' AND variable_value = 'OFF' AND name = 'thread/sql/one_connection' \
    AND thread_id NOT IN (SELECT thread_id FROM performance_schema.user_variables_by_thread WHERE variable_name = 'basic_agent')";
const EVENTS: &str =
    "SELECT event_schema, event_name, status, definer FROM information_schema.events";
/// The variables of [`Behavior`]. Each version has one of the two names for the isolation level.
const BEHAVIOR: &str = "SHOW GLOBAL VARIABLES WHERE variable_name IN ('sql_mode', 'character_set_server', 'collation_server', \
    'tx_isolation', 'transaction_isolation', 'lower_case_table_names', 'max_allowed_packet', 'group_concat_max_len', \
    'explicit_defaults_for_timestamp', 'ft_min_word_len', 'innodb_ft_min_token_size', 'event_scheduler')";
const ZONE_OFFSETS: &str = "SELECT DISTINCT REPLACE(CONCAT('+', \
    TIME_FORMAT(TIMEDIFF(CONVERT_TZ(noon, '+00:00', @@global.time_zone), noon), '%H:%i')), '+-', '-') \
    FROM (SELECT TIMESTAMP '2025-01-15 12:00:00' AS noon UNION SELECT TIMESTAMP '2025-07-15 12:00:00') AS days ORDER BY 1";

pub(super) struct Connection {
    pub(super) engine: Mysql,
    pub(super) connection: Mutex<Conn>,
}

/// The writer's counters of semi-synchronous replication.
struct Counters {
    is_on: bool,
    waiting: u64,
    confirmed: u64,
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
            "SET NAMES utf8mb4, @basic_agent = 1, sql_log_bin = 0, sql_mode = '', autocommit = 1, wait_timeout = 2000000, {limit} = 0,
            sql_select_limit = 18446744073709551615, sql_big_selects = 1, sql_safe_updates = 0, lock_wait_timeout = 31536000;
            SET SESSION TRANSACTION READ WRITE"
        );
        this.run(&settings).await.map_err(login_failed)?;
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

    /// Runs several statements, and fails if any does.
    pub(super) async fn run(&self, sql: &str) -> Result<()> {
        Ok(self.connection.lock().await.query_drop(sql).await?)
    }

    pub(super) async fn rows(&self, sql: &str) -> Result<Vec<Row>> {
        Ok(self.connection.lock().await.query(sql).await?)
    }

    pub(super) async fn table<const N: usize>(&self, sql: &str) -> Result<Vec<[String; N]>> {
        let texts = |row: &Row| std::array::from_fn(|index| text(row.as_ref(index)));
        Ok(self.rows(sql).await?.iter().map(texts).collect())
    }

    /// MariaDB's word, or MySQL's.
    pub(super) fn either<'a>(&self, mariadb: &'a str, mysql: &'a str) -> &'a str {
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
            // An event that fails stays disabled, and is reported as a warning.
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

    async fn counters(&self) -> Result<Counters> {
        let prefix = self.either("Rpl_semi_sync_master", "Rpl_semi_sync_source");
        let rows = self
            .table(&format!("SHOW GLOBAL STATUS LIKE '{prefix}%'"))
            .await?;
        let value = |end| {
            let row = rows.iter().find(|[name, _]| name.ends_with(end));
            row.map_or("", |[_, value]| value.as_str())
        };
        let number = |end| value(end).parse().unwrap_or(0);
        Ok(Counters {
            is_on: value("_status") == "ON",
            waiting: number("_wait_sessions"),
            confirmed: number("_yes_tx"),
        })
    }

    /// `SET GLOBAL` and MySQL's persisted variables both override the agent's options.
    async fn restore_settings(&self) -> Result<()> {
        let product = self.engine.product();
        let sql = format!(
            "SHOW GLOBAL VARIABLES WHERE variable_name IN ({})",
            settings::names(product)
        );
        for [name, value] in self.table(&sql).await? {
            let wanted = match settings::broken_rule(product, &name, &value) {
                None => continue,
                Some(Rule::Forced(wanted)) => wanted,
                Some(_) => return Err(settings::refusal(&name, &value)),
            };
            let is_number = wanted.parse::<u64>().is_ok();
            let text = if is_number {
                wanted.to_owned()
            } else {
                literal(wanted)
            };
            match self.run(&format!("SET GLOBAL {name} = {text}")).await {
                Ok(()) => tracing::warn!(name, value, wanted, "restored a setting of the server"),
                Err(error) if error.code == Code::Connection => return Err(error),
                Err(_) => return Err(settings::refusal(&name, &value)),
            }
        }
        Ok(())
    }

    /// The binary log's current file, its length, and the databases that it is limited to and that it ignores.
    pub(super) async fn log_status(&self) -> Result<[String; 4]> {
        let status = self.table(
            match self.engine.is_mariadb || self.engine.version == "MySQL 8.0" {
                true => "SHOW MASTER STATUS",
                false => "SHOW BINARY LOG STATUS",
            },
        );
        Ok(status.await?.pop().unwrap_or_default())
    }

    /// The options that keep databases out of the binary log, with their values.
    async fn log_filter(&self) -> Result<Option<Error>> {
        let [_, _, only, ignored] = self.log_status().await?;
        let mut filters = [("binlog-do-db", only), ("binlog-ignore-db", ignored)].into_iter();
        let found = filters.find(|(_, names)| !names.is_empty());
        Ok(found.map(|(option, names)| settings::refusal(option, &names)))
    }

    async fn login_warnings(&self) -> Result<Vec<Error>> {
        let config = &self.engine.config;
        let socket_only = self.column(&logins::socket_only(false)).await?;
        let open = (self.column(&logins::passwordless(false, Transport::Tcp))).await?;
        let host_bound = self.column(&logins::mysql_host_bound()).await?;
        let limited =
            "SELECT 'max_user_connections' FROM DUAL WHERE @@global.max_user_connections > 0";
        let mut limited = self.column(limited).await?;
        let accounts = "SELECT DISTINCT user FROM mysql.user WHERE max_user_connections > 0 ORDER BY 1 LIMIT 20";
        limited.extend(self.column(accounts).await?);
        let warnings = [
            logins::socket_advice(config, &socket_only),
            logins::passwordless_advice(config, &open, self.engine.is_closed),
            logins::host_bound_advice(&host_bound).filter(|_| config.admits_other_hosts()),
            connection_limit::own_limits(config, &limited),
        ];
        Ok(warnings.into_iter().flatten().collect())
    }

    async fn trim_log(&self) -> Result<()> {
        let (mut size, files) = (0, self.table("SHOW BINARY LOGS").await?);
        let first_kept = files.iter().skip(1).rev().find(|[_, bytes]| {
            size += bytes.parse().unwrap_or(0);
            size >= self.engine.config.log_max
        });
        if let Some([name, _]) = first_kept {
            // The statement is refused during a backup, and then tried again.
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
        let standby = self.replica_status().await?;
        let variables = self.either(
            "SELECT @@read_only, @@gtid_binlog_pos, @@gtid_slave_pos, ''",
            "SELECT @@read_only, @@global.gtid_executed, '', @@global.gtid_owned",
        );
        let [read_only, written, replayed, committing] =
            self.table(variables).await?.pop().unwrap_or_default();
        let mut seen = Observation {
            writable: matches!(read_only.as_str(), "0" | "OFF"),
            ..Observation::default()
        };
        gtid::add(&mut seen.logged, &written);
        gtid::add(&mut seen.applied, &format!("{written},{replayed}"));
        let received = seen.received.insert(seen.applied.clone());
        if seen.writable {
            gtid::add(received, &committing);
            let counters = self.counters().await?;
            seen.waiting = (counters.waiting > 0).then_some(counters.confirmed);
            seen.requirement = counters.is_on.to_string();
        }
        let seen = standby.describe(seen);
        // A position that is reported must survive a power cut.
        if !seen.writable && seen.received.as_ref() != Some(&seen.applied) {
            let directory = self.engine.directory.path.clone();
            let syncing = tokio::task::spawn_blocking(move || super::relay_log::sync(&directory));
            syncing.await.map_err(std::io::Error::other)??;
        }
        Ok(seen)
    }

    async fn recover(&self) -> Result<bool> {
        self.restore_settings().await?;
        if let Some(refusal) = self.log_filter().await? {
            return Err(refusal);
        }
        // MySQL's persisted variables may have overridden the options.
        self.run("SET GLOBAL read_only = ON, GLOBAL event_scheduler = OFF")
            .await?;
        self.require(&Confirmation::NotRequired).await?;
        self.apply_relay_log().await
    }

    /// Discards a relay log that cannot be applied, and sets the position of a new copy.
    async fn resume(&self) -> Result<()> {
        let now = self.observe().await?;
        if now.broken.is_some() || now.received != Some(now.applied) {
            self.stop_following().await?;
        }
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

    async fn follow(&self, upstream: u16, lineage: &Lineage) -> Result<()> {
        self.start_following(upstream, lineage).await
    }

    async fn secure(&self) -> Result<()> {
        let received = self.observe().await?.received.unwrap_or_default();
        self.apply_until(&received).await
    }

    async fn promote(&self, _: &Log, lineage: &Lineage) -> Result<()> {
        self.stop_following().await?;
        if self.engine.is_mariadb {
            // A copy begins at this position, which omits what the server has logged under an earlier server id.
            let mut current = Log::default();
            let position = self.column("SELECT @@gtid_current_pos").await?;
            gtid::add(&mut current, &position.concat());
            if !current.covers(&self.observe().await?.logged) {
                self.forget_position().await?;
            }
        }
        self.create_account(lineage).await?;
        self.require(&Confirmation::ByOneOf([].into())).await?;
        self.rows("SET GLOBAL read_only = OFF").await?;
        self.resume_events(lineage).await?;
        if self.engine.runs_events {
            self.rows("SET GLOBAL event_scheduler = ON").await?;
        }
        Ok(())
    }

    async fn require(&self, confirmation: &Confirmation) -> Result<String> {
        let variable = self.engine.semi_sync_switch();
        let waits = *confirmation != Confirmation::NotRequired;
        // After a timeout the server no longer waits, although the variable is still set.
        if self.counters().await?.is_on != waits || !waits {
            self.restore_settings().await?;
            self.run(&format!(
                "SET GLOBAL {variable} = 0; SET GLOBAL {variable} = {}",
                u8::from(waits)
            ))
            .await?;
        }
        Ok(waits.to_string())
    }

    async fn log_end(&self) -> Result<Option<FilePosition>> {
        let [file, offset, ..] = self.log_status().await?;
        Ok(file_position(&file, &offset))
    }

    async fn visible_end(&self) -> Result<Option<FilePosition>> {
        let rows = self.table("SHOW STATUS LIKE 'Binlog_snapshot_%'").await?;
        Ok(match &rows[..] {
            [[_, file], [_, offset]] => file_position(file, offset),
            _ => None,
        })
    }

    async fn replicas(&self) -> Result<BTreeSet<ConnectionKey>> {
        // The thread of a closed connection may linger while another has its port.
        let sql = "SELECT IF(host LIKE '%:%', SUBSTRING_INDEX(host, ':', -1), CONCAT('#', id)) AS connection_key \
            FROM information_schema.processlist GROUP BY connection_key HAVING MIN(command LIKE 'Binlog Dump%')";
        let parse = |key: &String| match key.strip_prefix('#') {
            Some(id) => id.parse().ok().map(ConnectionKey::Id),
            None => key.parse().ok().map(ConnectionKey::Port),
        };
        Ok(self.column(sql).await?.iter().filter_map(parse).collect())
    }

    async fn forget_position(&self) -> Result<()> {
        match self.engine.is_mariadb {
            true => {
                self.run("SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos")
                    .await
            }
            false => Ok(()),
        }
    }

    async fn stand_in(&self, client: IpAddr) -> Result<Ipv4Addr> {
        if self.column(&logins::mysql_gained(client)).await?.is_empty() {
            return Ok(logins::MYSQL_STAND_IN);
        }
        let message = "clients on other hosts are refused, because an account for a pattern such as '127.%' would admit them; limit it to 127.0.0.1";
        Err(Error::new(Code::Privilege, message))
    }

    async fn transactions(&self) -> Result<BTreeSet<String>> {
        // The second half finds long statements that InnoDB does not know of, such as ALTER TABLE.
        let sql = "SELECT CONCAT(trx_mysql_thread_id, ' ', trx_id, ' ', trx_started) FROM information_schema.innodb_trx \
            WHERE trx_mysql_thread_id <> 0 UNION SELECT CONCAT(id, ' ', CRC32(info)) FROM information_schema.processlist \
            WHERE command IN ('Query', 'Execute') AND user <> 'system user' AND info IS NOT NULL AND time > 0";
        Ok(self.column(sql).await?.into_iter().collect())
    }

    async fn close(self: Arc<Self>) {
        if let Some(session) = Arc::into_inner(self) {
            // After a failure, the connection is closed all the same.
            let _ = session.connection.into_inner().disconnect().await;
        }
    }

    async fn has_lock_wait(&self) -> Result<bool> {
        // The server has only these state names for the locks outside InnoDB.
        let sql = "SELECT 'table' FROM information_schema.processlist \
            WHERE time > 0 AND (state LIKE 'Waiting for %lock' OR state = 'Waiting for table flush') \
            UNION SELECT 'row' FROM information_schema.innodb_trx \
            JOIN information_schema.processlist ON id = trx_mysql_thread_id WHERE trx_state = 'LOCK WAIT' AND time > 0";
        Ok(!self.column(sql).await?.is_empty())
    }

    /// Any stop empties MEMORY tables, also on one server.
    async fn log_volatile_tables(&self, occasion: Occasion) -> Result<()> {
        match occasion {
            Occasion::Closed => self.log_memory_tables().await,
            Occasion::Draining | Occasion::Stopping => Ok(()),
        }
    }

    async fn restore_volatile_tables(&self) -> Result<()> {
        Ok(())
    }

    async fn quiesce(&self) -> Result<bool> {
        self.rows("SET GLOBAL event_scheduler = OFF").await?;
        self.rows("SET GLOBAL read_only = ON").await.map(|_| true)
    }

    async fn maintenance(&self, lineage: &Lineage) -> Result<Maintenance> {
        // Loading a dump of the accounts removes it.
        let account = format!("SELECT user FROM mysql.user WHERE user = '{ACCOUNT}'");
        if self.column(&account).await?.is_empty() {
            self.create_account(lineage).await?;
        }
        self.restore_settings().await?;
        self.trim_log().await?;
        let mut oldest = Log::default();
        if !self.engine.is_mariadb {
            gtid::add(
                &mut oldest,
                &self.column("SELECT @@global.gtid_purged").await?.concat(),
            );
        }
        let events = self.table::<4>(EVENTS).await?.into_iter();
        let events = events.filter(|[_, _, status, _]| !is_replicated(status));
        let state = |[schema, name, status, _]: [String; 4]| {
            (
                format!("{}.{}", identifier(&schema), identifier(&name)),
                status == "ENABLED",
            )
        };
        let saturated = "SELECT COUNT(*) >= @@max_connections FROM information_schema.processlist \
            WHERE host LIKE '%:%' OR host = 'localhost' AND command <> 'Daemon'";
        let effective = self.column("SELECT @@max_connections").await?.concat();
        Ok(Maintenance {
            connection_limit: ConnectionLimit {
                own: self.engine.max_connections,
                effective: effective.parse().unwrap_or(0),
            },
            is_saturated: self.column(saturated).await? == ["1"],
            events: events.map(state).collect(),
            oldest,
            ..Maintenance::default()
        })
    }

    async fn behavior(&self) -> Result<Behavior> {
        let variables = self.table::<2>(BEHAVIOR).await?.into_iter();
        let mut behavior = Behavior::from_iter(variables.map(|[name, value]| (name, value)));
        let offsets = self.column(ZONE_OFFSETS).await?;
        behavior.insert("time_zone".to_owned(), offsets.join("/"));
        if self.engine.runs_events {
            // The agent keeps it off until the server is the writer.
            behavior.insert("event_scheduler".to_owned(), "ON".to_owned());
        }
        Ok(behavior)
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
        let filters = self.log_filter().await?;
        let unlogged = match self.engine.is_mariadb {
            true => Vec::new(),
            false => self.column(UNLOGGED_SESSIONS).await?,
        };
        let unlogged = advice(
            &unlogged,
            "the writes of these sessions do not reach the standbys, because they have sql_log_bin = 0",
            "once they have ended, run `basic-agent database verify`",
        );
        Ok([memory, events, filters, unlogged]
            .into_iter()
            .flatten()
            .chain(self.login_warnings().await?)
            .collect())
    }

    async fn databases(&self) -> Result<BTreeSet<String>> {
        let names = self.column("SHOW DATABASES").await?.into_iter();
        Ok(names
            .filter(|name| !SYSTEM_DATABASES.contains(&name.as_str()))
            .collect())
    }

    async fn used_databases(&self) -> Result<BTreeSet<String>> {
        let sql = "SELECT table_schema FROM information_schema.tables \
            UNION SELECT routine_schema FROM information_schema.routines \
            UNION SELECT event_schema FROM information_schema.events";
        let mut names = BTreeSet::from_iter(self.column(sql).await?);
        names.retain(|name| !SYSTEM_DATABASES.contains(&name.as_str()));
        Ok(names)
    }

    async fn change(&self, sql: &str) -> Result<()> {
        self.run("SET sql_log_bin = 1").await?;
        let changed = self.run(sql).await;
        changed.and(self.run("SET sql_log_bin = 0").await)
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

fn file_position(file: &str, offset: &str) -> Option<FilePosition> {
    FilePosition::new(file, offset.parse().ok()?)
}

/// Whether an event arrived through the log, which disables it.
fn is_replicated(status: &str) -> bool {
    status.ends_with("SIDE_DISABLED")
}

pub(super) fn text(value: Option<&Value>) -> String {
    match value {
        Some(Value::Bytes(bytes)) => String::from_utf8_lossy(bytes).into_owned(),
        _ => String::new(),
    }
}
