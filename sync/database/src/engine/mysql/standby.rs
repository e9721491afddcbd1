//! Configures a MariaDB or MySQL server as a standby, and as the source of one.

use basic_database_types::{Code, Error};
use basic_os::atomic;
use mysql_async::Row;
use mysql_async::prelude::Queryable as _;
use tokio::time::sleep;

use super::relay_log::{self, Unapplied};
use super::session::{Connection, POLL_INTERVAL, text};
use super::{ACCOUNT, gtid, literal};
use crate::Result;
use crate::data::history::{Lineage, Log};
use crate::engine::{Observation, Session as _, settings};

/// The replication filters, as `SHOW REPLICA STATUS` names them. No option can clear them.
pub(super) const FILTERS: [&str; 7] = [
    "Replicate_Do_DB",
    "Replicate_Ignore_DB",
    "Replicate_Do_Table",
    "Replicate_Ignore_Table",
    "Replicate_Wild_Do_Table",
    "Replicate_Wild_Ignore_Table",
    "Replicate_Rewrite_DB",
];
/// The source no longer has, or never had, the transaction after which this standby would resume.
const LOG_MISSING: [&str; 2] = ["1236", "13114"];
const BUSY: &str = "applying_transaction <> ''";
/// The error of a MySQL coordinator that was killed.
const KILLED: &str = "1756";
const ACCESS_DENIED: &str = "1045";
/// The response to `SHOW RELAYLOG EVENTS` ends with it at an event that a power cut has torn.
const UNREADABLE_EVENT: u16 = 1220;

/// The row of `SHOW REPLICA STATUS`, which a server has only while it is configured to follow.
pub(super) struct ReplicaStatus(Option<Row>);

impl ReplicaStatus {
    /// A column, by MariaDB's name or MySQL's.
    pub(super) fn field(&self, names: &[&str]) -> String {
        let value = |name: &&str| self.0.as_ref()?.get(*name);
        text(names.iter().find_map(value).as_ref())
    }

    pub(super) fn is_applying(&self) -> bool {
        self.field(&["Slave_SQL_Running", "Replica_SQL_Running"]) == "Yes"
    }

    fn filter(&self) -> Option<(&'static str, String)> {
        let mut filters = FILTERS.into_iter().map(|name| (name, self.field(&[name])));
        filters.find(|(_, value)| !value.is_empty())
    }

    /// Adds what it says about receiving and applying.
    pub(super) fn describe(&self, mut seen: Observation) -> Observation {
        let receiving = self.field(&["Slave_IO_Running", "Replica_IO_Running"]);
        let (io_error, sql_error) = (
            self.field(&["Last_IO_Errno"]),
            self.field(&["Last_SQL_Errno"]),
        );
        if let Some(received) = seen.received.as_mut().filter(|_| !seen.writable) {
            gtid::add(
                received,
                &self.field(&["Gtid_IO_Pos", "Retrieved_Gtid_Set"]),
            );
        }
        let was_killed = sql_error == KILLED && receiving == "No";
        seen.broken = if LOG_MISSING.contains(&io_error.as_str()) {
            Some("the other server no longer has the log that this one needs".to_owned())
        } else if self.0.is_some() && !self.is_applying() && sql_error != "0" && !was_killed {
            // The message may quote a row.
            Some(format!("applying the log failed with error {sql_error}"))
        } else {
            let filter = self.filter().filter(|_| self.is_applying());
            filter.map(|(name, _)| format!("{name} was set, so it may have skipped changes"))
        };
        seen.streaming = receiving == "Yes";
        seen.has_given_up = !seen.streaming
            && (receiving != "Connecting" || io_error == ACCESS_DENIED)
            && receiving != "Preparing";
        seen.has_stopped_applying = self.0.is_some() && !self.is_applying();
        seen.interruption = Some(self.field(&["Last_IO_Error"])).filter(|error| !error.is_empty());
        seen
    }
}

impl Connection {
    pub(super) async fn replica_status(&self) -> Result<ReplicaStatus> {
        Ok(ReplicaStatus(self.rows("SHOW REPLICA STATUS").await?.pop()))
    }

    /// `channel` is a `FOR CHANNEL` clause.
    pub(super) async fn channel_status(&self, channel: &str) -> Result<ReplicaStatus> {
        let mut rows = self.rows(&format!("SHOW REPLICA STATUS {channel}")).await?;
        Ok(ReplicaStatus(rows.pop()))
    }

    pub(super) async fn start_following(&self, upstream: u16, lineage: &Lineage) -> Result<()> {
        let now = self.observe().await?;
        if !now.has_given_up {
            if now.has_stopped_applying && now.broken.is_none() {
                self.rows("START REPLICA SQL_THREAD").await?;
            }
            return Ok(());
        }
        // Restarting both threads discards the relay log, which may hold confirmed transactions.
        self.secure().await?;
        self.stop_following().await?;
        self.create_account(lineage).await?;
        let config = &self.engine.config;
        // The data that an older agent has stored has no account for standbys.
        let (user, password) = match lineage.password.as_str() {
            "" => (
                config.endpoint().user,
                config.url.password()?.unwrap_or_default(),
            ),
            password => (ACCOUNT, password.to_owned()),
        };
        let (user, password) = (literal(user), literal(&password));
        // The agents encrypt the connection, and their relays read its packets. MySQL 9.5 and later ask for TLS by default.
        let (configure, start) = match self.engine.is_mariadb {
            true => (format!(
                "SET GLOBAL rpl_semi_sync_slave_enabled = ON, GLOBAL gtid_slave_pos = @@gtid_current_pos;
                CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_PORT = {upstream}, MASTER_USER = {user},
                MASTER_PASSWORD = {password}, MASTER_USE_GTID = slave_pos, MASTER_SSL = 0, MASTER_CONNECT_RETRY = 1,
                MASTER_DELAY = 0"
            ), "START REPLICA".to_owned()),
            false => (format!(
                "SET GLOBAL rpl_semi_sync_replica_enabled = ON;
                CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {upstream}, SOURCE_AUTO_POSITION = 1,
                SOURCE_SSL = 0, GET_SOURCE_PUBLIC_KEY = 1, SOURCE_CONNECT_RETRY = 1, SOURCE_RETRY_COUNT = 0, SOURCE_DELAY = 0"
            ), format!("START REPLICA USER = {user} PASSWORD = {password}")),
        };
        self.run(&configure).await?;
        self.clear_filters().await?;
        if self.engine.is_mariadb {
            // Without that file, a restarted server ignores its relay log.
            let directory = &self.engine.directory;
            atomic::sync_file(&directory.join(super::SOURCE_FILE))?;
            atomic::sync_directory(&directory.path)?;
        }
        self.run(&start).await
    }

    /// Discards the relay log. The caller has applied all complete transactions in it.
    pub(super) async fn stop_following(&self) -> Result<()> {
        // A worker may be about to get the rest of a partial transaction, so the idle ones end too.
        self.stop_threads("TRUE").await?;
        self.run("RESET REPLICA ALL").await
    }

    /// `STOP REPLICA` makes MySQL's coordinator wait a minute for the rest of a transaction that has arrived only in part,
    /// and a kill no longer ends that wait. So if a worker meets `condition`, the applier is killed, and has ended, first.
    async fn stop_threads(&self, condition: &str) -> Result<()> {
        if !self.engine.is_mariadb {
            self.run("STOP REPLICA IO_THREAD").await?;
            let threads = |table: &str, condition: &str| {
                format!(
                    "SELECT processlist_id FROM performance_schema.threads \
                    JOIN performance_schema.replication_applier_status_by_{table} USING (thread_id) \
                    WHERE {condition}"
                )
            };
            let mut victims = self.column(&threads("worker", condition)).await?;
            if !victims.is_empty() {
                victims.extend(self.column(&threads("coordinator", "TRUE")).await?);
            }
            for thread in &victims {
                // The thread may have ended meanwhile.
                let _ = self.run(&format!("KILL {thread}")).await;
            }
            while !victims.is_empty() && self.replica_status().await?.is_applying() {
                sleep(POLL_INTERVAL).await;
            }
        }
        self.run("STOP REPLICA").await
    }

    pub(super) async fn create_account(&self, lineage: &Lineage) -> Result<()> {
        if lineage.password.is_empty() {
            return Ok(());
        }
        let (account, password) = (format!("{ACCOUNT}@'127.0.0.1'"), literal(&lineage.password));
        self.run(&format!(
            "DROP USER IF EXISTS {account}; CREATE USER {account} IDENTIFIED BY {password} PASSWORD EXPIRE NEVER;
            GRANT REPLICATION SLAVE ON *.* TO {account}"
        ))
        .await
    }

    /// The threads must be stopped.
    async fn clear_filters(&self) -> Result<()> {
        for _ in FILTERS {
            let Some((name, value)) = self.replica_status().await?.filter() else {
                break;
            };
            let name = name.to_lowercase();
            let statement = match self.engine.is_mariadb {
                true => format!("SET GLOBAL {name} = ''"),
                false => format!("CHANGE REPLICATION FILTER {name} = ()"),
            };
            (self.run(&statement).await).map_err(|_| settings::refusal(&name, &value))?;
            tracing::warn!(name, value, "cleared a replication filter");
        }
        Ok(())
    }

    /// Applies the relay log that a restart has left. Returns whether all of it could be applied.
    pub(super) async fn apply_relay_log(&self) -> Result<bool> {
        if self.replica_status().await?.0.is_none() {
            return Ok(false);
        }
        let applying = async {
            self.stop_threads(BUSY).await?;
            self.clear_filters().await?;
            match self.engine.is_mariadb {
                true => self.apply_mariadb().await?,
                false => self.secure().await?,
            }
            self.stop_threads(BUSY).await
        };
        match applying.await {
            Err(error) if error.code != Code::Connection => {
                tracing::warn!(%error, "cannot apply the relay log that was received before the restart");
                Ok(false)
            }
            outcome => outcome.map(|()| true),
        }
    }

    async fn apply_mariadb(&self) -> Result<()> {
        let applied = self.observe().await?.applied;
        let mut unapplied = Unapplied::after(applied.clone());
        for file in relay_log::files(&self.engine.directory.path)? {
            let mut connection = self.connection.lock().await;
            let reading = async {
                let sql = format!("SHOW RELAYLOG EVENTS IN {}", literal(&file));
                let events = connection.query_iter(sql).await?;
                let columns = |row: Row| std::array::from_fn(|index| text(row.as_ref(index)));
                events
                    .for_each_and_drop(|row| unapplied.read(columns(row)))
                    .await
            };
            match reading.await {
                Err(mysql_async::Error::Server(error)) if error.code == UNREADABLE_EVENT => {}
                outcome => outcome?,
            }
        }
        let Some((file, offset)) = unapplied.start.filter(|_| !applied.covers(&unapplied.end))
        else {
            return Ok(());
        };
        // Parallel threads drop their queues if the reader stops at a torn event.
        self.run(&format!(
            "SET GLOBAL slave_parallel_threads = 0;
            CHANGE MASTER TO MASTER_USE_GTID = no, RELAY_LOG_FILE = {}, RELAY_LOG_POS = {offset}",
            literal(&file)
        ))
        .await?;
        self.apply_until(&unapplied.end).await?;
        let threads = super::APPLY_THREADS;
        self.run(&format!(
            "STOP REPLICA; SET GLOBAL slave_parallel_threads = {threads}"
        ))
        .await
    }

    /// Starts the applying thread if it has been stopped.
    pub(super) async fn apply_until(&self, end: &Log) -> Result<()> {
        let mut has_started = false;
        loop {
            let now = self.observe().await?;
            if now.applied.covers(end) {
                return Ok(());
            } else if now.has_stopped_applying && !std::mem::replace(&mut has_started, true) {
                self.run("START REPLICA SQL_THREAD").await?;
            } else if now.has_stopped_applying {
                let cause = now
                    .broken
                    .unwrap_or_else(|| "applying the log was stopped".to_owned());
                return Err(Error::new(Code::Server, cause));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
