//! The agent's statements on a running PostgreSQL server.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use basic_database_types::{Code, Error};
use basic_os::meter;
use basic_writer::Confirmation;
use tokio::sync::OnceCell;
use tokio::time::sleep;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, NoTls, Statement};

use super::{
    Postgres, USER_OBJECTS, column, identifier, literal, standby_name, unlogged, write_standbys,
};
use crate::data::history::{Lineage, Log};
use crate::engine::behavior::Behavior;
use crate::engine::connection_limit::{self, ConnectionLimit};
use crate::engine::logins::{self, Transport};
use crate::engine::settings::{self, Product, Rule};
use crate::engine::{Commits, Maintenance, Observation, Occasion, Session, advice, login_failed};
use crate::{Config, Result};

const POLL_INTERVAL: Duration = Duration::from_millis(10);
const RELOAD_MAX: Duration = Duration::from_secs(30);
/// Settings of the server or the role must not end or flood this session.
pub(super) const OPTIONS: &str = "-c synchronous_commit=local -c statement_timeout=0 -c lock_timeout=0 -c search_path=pg_catalog \
    -c log_statement=none -c log_min_duration_statement=-1 -c default_transaction_read_only=off -c jit=off \
    -c default_transaction_isolation=read\\ committed -c role=none -c exit_on_error=off";
/// A standby has a received position only once it has replayed its own files and asked for more.
const OBSERVE: &str = "SELECT NOT standby, \
    (CASE WHEN NOT standby THEN applied WHEN received IS NOT NULL THEN greatest(received, applied) END - '0/0')::int8, \
    (applied - '0/0')::int8, (SELECT status = 'streaming' FROM pg_stat_get_wal_receiver()), \
    (SELECT coalesce(max(flush_lsn) - '0/0', 0)::int8 FROM pg_stat_get_wal_senders() WHERE sync_priority > 0), \
    CASE WHEN standby THEN pg_is_wal_replay_paused() END, current_setting('synchronous_standby_names'), \
    EXISTS (SELECT FROM pg_stat_get_activity(NULL) WHERE wait_event = 'SyncRep') \
    FROM (SELECT pg_is_in_recovery() AS standby, pg_last_wal_receive_lsn() AS received, \
    CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END AS applied) AS log";
/// The snapshot is taken before the positions are read, so those include each commit that it shows.
const COMMITS: &str = "SELECT pg_current_snapshot()::text, pg_current_wal_insert_lsn() <= pg_current_wal_flush_lsn(), \
    EXISTS (SELECT FROM pg_stat_get_wal_senders() WHERE sync_priority > 0 AND flush_lsn >= pg_current_wal_insert_lsn()), \
    EXISTS (SELECT FROM pg_db_role_setting, unnest(setconfig) AS setting \
    WHERE setting ~* '^synchronous_commit=(?!(on|true|yes|1|remote_apply)$)')";
const WEAKENING_ROUTINES: &str = "SELECT oid FROM pg_proc \
    WHERE oid >= 16384 AND concat(prosrc, proconfig) ~* 'synchronous_commit' LIMIT 1";
/// A limit of -2 marks a database whose deletion was interrupted.
const OPEN_DATABASES: &str = "SELECT datname FROM pg_database WHERE datallowconn AND NOT datistemplate AND datconnlimit <> -2";
const OLDEST: &str = "SELECT ('x' || substr(name, 1, 8) || '00000000')::bit(64)::int8 \
    + ('x' || substr(name, 9))::bit(32)::int8 * pg_size_bytes(current_setting('wal_segment_size')) \
    FROM (SELECT min(substr(name, 9) COLLATE \"C\") AS name FROM pg_ls_waldir() WHERE name ~ '^[0-9A-F]{24}$') AS first";
const SATURATED: &str = "SELECT count(*) >= current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int \
    FROM pg_stat_get_activity(NULL) WHERE backend_type = 'client backend'";
/// The settings that may keep a warning from the server's standard error.
const SILENCERS: &str = "SELECT name FROM pg_settings WHERE name = 'log_destination' AND setting !~* 'stderr|csvlog|jsonlog' \
    OR name = 'log_min_messages' AND (setting ~ 'error|log|fatal|panic' \
    OR EXISTS (SELECT FROM pg_db_role_setting WHERE array_to_string(setconfig, ',') ~* 'log_min_messages='))";
/// `NAME=VALUE` for [`Behavior`]. A value of this session's role or database hides the server's, and is left out.
const BEHAVIOR: &str = "SELECT name || '=' || CASE WHEN name <> 'TimeZone' THEN setting ELSE \
    (SELECT string_agg(DISTINCT to_char(noon, 'TZH:TZM'), '/') FROM unnest('{2025-01-15 12:00Z, 2025-07-15 12:00Z}'::timestamptz[]) AS noon) END \
    FROM pg_settings WHERE source IN ('default', 'environment variable', 'configuration file', 'command line') \
    AND name IN ('TimeZone', 'DateStyle', 'IntervalStyle', 'bytea_output', 'default_text_search_config', \
    'standard_conforming_strings', 'shared_preload_libraries', 'ssl')";
/// The same for the settings that [`OPTIONS`] overrides, from the server's files.
const HIDDEN_BEHAVIOR: &str = "WITH files AS (SELECT lower(name) AS name, setting, seqno FROM pg_file_settings) \
    SELECT name || '=' || coalesce((SELECT setting FROM files WHERE files.name = known.name ORDER BY seqno DESC LIMIT 1), boot_val) \
    FROM pg_settings AS known WHERE name IN ('search_path', 'default_transaction_isolation', 'statement_timeout', 'lock_timeout')";
/// Only an unlogged relation has an initialization fork. A connection would block `CREATE DATABASE ... TEMPLATE`.
const UNLOGGED_DATABASES: &str = "SELECT 'some in the database ' || datname FROM pg_database \
    WHERE EXISTS (SELECT FROM pg_ls_dir('base/' || oid, true, false) AS file WHERE right(file, 5) = '_init')";
const LOGICAL_SLOTS: &str = "SELECT slot_name FROM pg_replication_slots \
    WHERE slot_type = 'logical' AND NOT temporary AND wal_status IS DISTINCT FROM 'lost'";
const OTHER_COLLATIONS: &str = "SELECT datname FROM pg_database \
    WHERE NOT datistemplate AND datname <> 'postgres' AND datcollversion <> pg_database_collation_actual_version(oid) LIMIT 20";
pub(super) const DATABASES: &str =
    "SELECT datname FROM pg_database WHERE NOT datistemplate AND datname <> 'postgres'";
const TABLES: &str =
    "SELECT oid::regclass FROM pg_class WHERE relkind = 'r' AND oid >= 16384 AND relpersistence =";

type QueryResult<T> = std::result::Result<T, tokio_postgres::Error>;

pub(super) struct Connection {
    engine: Postgres,
    host: String,
    port: u16,
    client: Client,
    observe: Statement,
    commits: OnceCell<Statement>,
}

impl Connection {
    /// The session uses the database `postgres`, so that the app's can be dropped.
    pub(super) async fn open(engine: &Postgres, host: &str, port: u16) -> Result<Self> {
        let client = connect(&engine.config, host, port, "postgres").await?;
        let sql = format!(
            "SELECT name, setting FROM pg_settings WHERE name IN ({})",
            settings::names(engine.product())
        );
        for row in client.query(&sql, &[]).await? {
            let (name, value) = (row.get(0), row.get(1));
            // Nothing but a session can override an option.
            match settings::broken_rule(engine.product(), name, value) {
                None | Some(Rule::Forced(_)) => {}
                Some(_) => return Err(settings::refusal(name, value)),
            }
        }
        Ok(Self {
            observe: client.prepare(OBSERVE).await?,
            commits: OnceCell::new(),
            engine: engine.clone(),
            host: host.to_owned(),
            port,
            client,
        })
    }

    async fn column(&self, sql: &str) -> Result<Vec<String>> {
        column(&self.client, sql).await
    }

    /// A connection to the URL's database, unless that does not exist.
    async fn app(&self) -> Result<Option<Client>> {
        let name = self.engine.config.endpoint().name;
        if name != "postgres" && !self.databases().await?.contains(name) {
            return Ok(None);
        }
        connect(&self.engine.config, &self.host, self.port, name)
            .await
            .map(Some)
    }

    async fn login_warnings(&self) -> Result<Vec<Error>> {
        let config = &self.engine.config;
        let socket_only = self.column(&logins::socket_only(true)).await?;
        let open = (self.column(&logins::passwordless(true, Transport::Tcp))).await?;
        let limited = "SELECT rolname FROM pg_roles WHERE rolconnlimit > 0 \
            UNION ALL SELECT datname FROM pg_database WHERE datconnlimit > 0 ORDER BY 1 LIMIT 20";
        let limited = self.column(limited).await?;
        let is_closed = self.engine.own.lock().is_closed;
        let lost = logins::lost_rules_advice(&self.engine.account.lock().outside);
        let warnings = [
            logins::socket_advice(config, &socket_only),
            logins::passwordless_advice(config, &open, is_closed),
            lost.filter(|_| config.admits_other_hosts()),
            connection_limit::own_limits(config, &limited),
        ];
        Ok(warnings.into_iter().flatten().collect())
    }

    async fn unlogged_tables(&self) -> Result<Vec<String>> {
        let own = format!("{TABLES} 'u' ORDER BY 1 LIMIT 20");
        let name = literal(self.engine.config.endpoint().name);
        let others = format!("{UNLOGGED_DATABASES} AND datname <> {name} ORDER BY 1 LIMIT 20");
        Ok([self.app_column(&own).await?, self.column(&others).await?].concat())
    }

    /// Reports indexes that were built with another collation library, as after a recovery on a newer system.
    async fn collation_warning(&self) -> Result<Option<Error>> {
        if !matches!(self.engine.product(), Product::Postgres(15..)) {
            return Ok(None);
        }
        Ok(advice(
            &self.column(OTHER_COLLATIONS).await?,
            "this host sorts text with another library than the one that built these databases' indexes, so queries can miss rows",
            "in each, run REINDEX DATABASE, and then ALTER DATABASE ... REFRESH COLLATION VERSION",
        ))
    }

    async fn app_column(&self, sql: &str) -> Result<Vec<String>> {
        match self.app().await? {
            Some(app) => column(&app, sql).await,
            None => Ok(Vec::new()),
        }
    }
}

/// Runs a query that calls a standby's function after `pg_is_in_recovery()`. A promotion can end between the two, and the
/// function then fails. That happens at most once in a server's life.
async fn across_promotion<T, F: Future<Output = QueryResult<T>>>(
    query: impl Fn() -> F,
) -> QueryResult<T> {
    match query().await {
        Err(error) if error.code() == Some(&SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE) => {
            query().await
        }
        outcome => outcome,
    }
}

#[async_trait]
impl Session for Connection {
    async fn observe(&self) -> Result<Observation> {
        let row = across_promotion(|| self.client.query_one(&self.observe, &[])).await?;
        let number = |index| row.get::<_, Option<i64>>(index).map(i64::cast_unsigned);
        Ok(Observation {
            writable: row.get(0),
            received: number(1).map(Log::at),
            applied: Log::at(number(2).unwrap_or(0)),
            streaming: row.get::<_, Option<bool>>(3) == Some(true),
            waiting: number(4).filter(|_| row.get(7)),
            confirmed: number(4).map(Log::at),
            is_paused: row.get::<_, Option<bool>>(5) == Some(true),
            requirement: row.get(6),
            ..Observation::default()
        })
    }

    async fn follow(&self, _: u16, _: &Lineage) -> Result<()> {
        Ok(())
    }

    async fn promote(&self, start: &Log, _: &Lineage) -> Result<()> {
        const PROMOTE: &str = "SELECT pg_promote(false) WHERE pg_is_in_recovery()";
        across_promotion(|| self.client.batch_execute(PROMOTE)).await?;
        loop {
            let now = self.observe().await?;
            match now.writable {
                true if now.applied.covers(start) => return Ok(()),
                // Promotion drops an incomplete last record, but positions must never go back.
                true => drop(
                    self.column(
                        "SELECT pg_logical_emit_message(true, 'basic-agent', repeat(' ', 65536))",
                    )
                    .await?,
                ),
                false => sleep(POLL_INTERVAL).await,
            }
        }
    }

    async fn require(&self, confirmation: &Confirmation) -> Result<String> {
        const SHOW: &str = "SHOW synchronous_standby_names";
        const SOURCE: &str = "SELECT coalesce(substring(sourcefile FROM '[^/]*$'), source) FROM pg_settings \
            WHERE name = 'synchronous_standby_names'";
        let began = Instant::now();
        let was_waiting = self.column(SHOW).await? != [""];
        let wanted = write_standbys(&self.engine.directory, confirmation)?;
        let names = match confirmation {
            Confirmation::ByOneOf(nodes) => nodes.iter().map(standby_name).collect(),
            _ => Vec::new(),
        };
        self.column("SELECT pg_reload_conf()").await?;
        // Each process reads the new value by itself.
        let confirming = "SELECT application_name FROM pg_stat_replication WHERE sync_priority > 0";
        while self.column(SHOW).await? != [wanted.as_str()]
            || self
                .column(confirming)
                .await?
                .iter()
                .any(|name| !names.contains(name))
        {
            match self.column(SOURCE).await?.concat().as_str() {
                "command line" => {
                    let value = self.column(SHOW).await?.concat();
                    return Err(settings::refusal("synchronous_standby_names", &value));
                }
                "postgresql.auto.conf" => {
                    tracing::warn!("undoing ALTER SYSTEM SET synchronous_standby_names");
                    self.column("ALTER SYSTEM RESET synchronous_standby_names")
                        .await?;
                    self.column("SELECT pg_reload_conf()").await?;
                }
                // A mistake in any settings file makes the server ignore the reload.
                _ if began.elapsed() > RELOAD_MAX => {
                    return Err(Error::new(
                        Code::Server,
                        "the server does not reload its settings",
                    )
                    .next("correct the mistake in its settings files that its output names"));
                }
                _ => {}
            }
            sleep(POLL_INTERVAL).await;
        }
        // Commits learn from the checkpointer that they must wait, and it may be busy.
        if !was_waiting && !wanted.is_empty() {
            self.column("CHECKPOINT").await?;
        }
        Ok(wanted)
    }

    async fn create_standby_role(&self, password: &str) -> Result<()> {
        (self
            .engine
            .keep_role(&self.client, &self.host, self.port, password))
        .await
    }

    async fn commits(&self) -> Result<Commits> {
        let prepare = || self.client.prepare(COMMITS);
        let statement = self.commits.get_or_try_init(prepare).await?;
        let row = self.client.query_one(statement, &[]).await?;
        Ok(Commits {
            ended: row.get(0),
            are_flushed: row.get(1),
            are_confirmed: row.get(2),
            has_weak_defaults: row.get(3),
        })
    }

    /// The server flushes its log only for the commit of a transaction that has written to it.
    async fn flush(&self) -> Result<()> {
        let sql = "SELECT pg_logical_emit_message(true, 'basic-agent', '')";
        self.column(sql).await.map(drop)
    }

    async fn may_weaken_commits(&self) -> Result<bool> {
        for database in self.column(OPEN_DATABASES).await? {
            let client = connect(&self.engine.config, &self.host, self.port, &database).await?;
            if !column(&client, WEAKENING_ROUTINES).await?.is_empty() {
                return Ok(true);
            }
        }
        Ok(self.commits().await?.has_weak_defaults)
    }

    async fn reload(&self) -> Result<()> {
        self.engine.follow_rules(&self.client).await?;
        self.column("SELECT pg_reload_conf()").await.map(drop)
    }

    async fn stand_in(&self, client: IpAddr) -> Result<Ipv4Addr> {
        let stand_in = self.engine.account.lock().outside.stand_in(client);
        let message = || format!("pg_hba.conf has no rule that admits {client}");
        stand_in.ok_or_else(|| Error::new(Code::Privilege, message()))
    }

    async fn transactions(&self) -> Result<BTreeSet<String>> {
        let sql = "SELECT pid || ' ' || xact_start FROM pg_stat_activity \
            WHERE backend_type = 'client backend' AND xact_start IS NOT NULL AND application_name <> 'basic-agent'";
        Ok(self.column(sql).await?.into_iter().collect())
    }

    async fn has_lock_wait(&self) -> Result<bool> {
        // Clients with a short `lock_timeout` never wait for long, so the holder counts too. Workers wait for advisory
        // locks by design.
        let sql = "SELECT 1 FROM pg_locks JOIN pg_stat_activity USING (pid) \
            WHERE xact_start < now() - interval '1 s' AND locktype <> 'advisory' \
            AND (NOT granted OR locktype = 'relation' AND mode = 'AccessExclusiveLock') LIMIT 1";
        Ok(!self.column(sql).await?.is_empty())
    }

    async fn log_volatile_tables(&self, occasion: Occasion) -> Result<()> {
        for database in self.column(unlogged::DATABASES).await? {
            let client = connect(&self.engine.config, &self.host, self.port, &database).await?;
            // Later on, the server's shutdown sends the rest of the log.
            unlogged::make_logged(&client, occasion == Occasion::Draining).await?;
        }
        Ok(())
    }

    async fn restore_volatile_tables(&self) -> Result<()> {
        let mut outcome = Ok(());
        for database in self.column(unlogged::MARKED_DATABASES).await? {
            let client = connect(&self.engine.config, &self.host, self.port, &database).await?;
            outcome = outcome.and(unlogged::make_unlogged(&client).await);
        }
        outcome
    }

    async fn logical_slots(&self) -> Result<BTreeSet<String>> {
        Ok(self.column(LOGICAL_SLOTS).await?.into_iter().collect())
    }

    async fn quiesce(&self) -> Result<bool> {
        Ok(false)
    }

    async fn maintenance(&self, lineage: &Lineage) -> Result<Maintenance> {
        self.engine.write_password()?;
        if let Err(error) = self.engine.follow_rules(&self.client).await {
            tracing::warn!(%error, "cannot follow a change of pg_hba.conf");
        }
        if !lineage.password.is_empty()
            && self.column("SELECT pg_is_in_recovery()").await? == ["f"]
            && let Err(error) = self.create_standby_role(&lineage.password).await
        {
            tracing::warn!(%error, "cannot restore the account of the standbys");
        }
        let oldest = self.column(OLDEST).await?.concat();
        let effective = self.column("SHOW max_connections").await?.concat();
        let connection_limit = ConnectionLimit {
            own: self.engine.own.lock().max_connections,
            effective: effective.parse().unwrap_or(0),
        };
        Ok(Maintenance {
            connection_limit,
            oldest: Log::at(oldest.parse().unwrap_or(0)),
            is_saturated: self.column(SATURATED).await? == ["t"],
            slots: self.logical_slots().await?,
            hides_warnings: !self.column(SILENCERS).await?.is_empty(),
            ..Maintenance::default()
        })
    }

    async fn behavior(&self) -> Result<Behavior> {
        let mut values = self.column(BEHAVIOR).await?;
        values.extend(self.column(HIDDEN_BEHAVIOR).await?);
        let rules = self.engine.account.lock().outside.digest.clone();
        values.extend(rules.map(|digest| format!("the digest of pg_hba.conf={digest}")));
        if matches!(self.engine.product(), Product::Postgres(15..)) {
            // A library that sorts differently misses rows in the indexes that the writer has built.
            let collations = format!(
                "SELECT 'the collation version=' || pg_database_collation_actual_version(oid) FROM pg_database WHERE datname = {}",
                literal(self.engine.config.endpoint().name)
            );
            values.extend(self.column(&collations).await?);
        }
        let pairs = values.iter().filter_map(|it| it.split_once('='));
        Ok(pairs
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect())
    }

    async fn warnings(&self) -> Result<Vec<Error>> {
        let unlogged = advice(
            &self.unlogged_tables().await?,
            "unlogged tables are empty after a crash or a failover",
            "if their rows matter, run ALTER TABLE ... SET LOGGED",
        );
        let tablespaces = advice(
            &self
                .column("SELECT spcname FROM pg_tablespace WHERE oid >= 16384")
                .await?,
            "a node that has a copy of these tablespaces cannot get a new one by itself",
            "move their tables to the default tablespace, or empty a node's tablespace directories when it needs a copy",
        );
        let slots = advice(
            &self.column("SELECT slot_name FROM pg_replication_slots WHERE NOT temporary").await?,
            "these replication slots are lost with a change of writer",
            "their readers must then start again; drop a slot that has none with pg_drop_replication_slot",
        )
        .map(|advice| Error { code: Code::Hint, ..advice });
        let silencers = advice(
            &self.column(SILENCERS).await?,
            "every query waits for the standbys, because these settings may hide the warning of a cancelled commit",
            "keep stderr in log_destination, and log_min_messages at warning or below, without a value for a role or database",
        )
        .map(|advice| Error { code: Code::Hint, ..advice });
        let archiving = "SELECT 'archive_mode = on' WHERE current_setting('archive_mode') = 'on'";
        let archiving = advice(
            &self.column(archiving).await?,
            "only the writer archives its log, so a change of writer can leave a gap in that archive",
            "use the agent's continuous backup, or take a base backup after each change of writer",
        )
        .map(|advice| Error { code: Code::Hint, ..advice });
        let collations = self.collation_warning().await?;
        Ok([
            unlogged,
            collations,
            tablespaces,
            slots,
            silencers,
            archiving,
        ]
        .into_iter()
        .flatten()
        .chain(self.login_warnings().await?)
        .collect())
    }

    async fn databases(&self) -> Result<BTreeSet<String>> {
        Ok(self.column(DATABASES).await?.into_iter().collect())
    }

    async fn used_databases(&self) -> Result<BTreeSet<String>> {
        let mut names = self.databases().await?;
        if !self.column(USER_OBJECTS).await?.is_empty() {
            names.insert("postgres".to_owned());
        }
        Ok(names)
    }

    async fn extensions(&self) -> Result<BTreeSet<String>> {
        let mut names = BTreeSet::new();
        for database in self.column(OPEN_DATABASES).await? {
            let client = connect(&self.engine.config, &self.host, self.port, &database).await?;
            names.extend(
                column(
                    &client,
                    "SELECT extname FROM pg_extension WHERE extname <> 'plpgsql'",
                )
                .await?,
            );
        }
        Ok(names)
    }

    async fn change(&self, sql: &str) -> Result<()> {
        let sql = format!("SET LOCAL synchronous_commit = on; {sql}");
        self.column("SET standard_conforming_strings = on").await?;
        self.column(&sql).await.map(drop)
    }

    async fn create_database(&self) -> Result<()> {
        if self.app().await?.is_none() {
            let name = identifier(self.engine.config.endpoint().name);
            self.column(&format!("CREATE DATABASE {name}")).await?;
        }
        Ok(())
    }

    async fn tables(&self) -> Result<Vec<String>> {
        self.app_column(&format!("{TABLES} 'p' ORDER BY 1")).await
    }

    async fn checksums(&self) -> Result<BTreeMap<String, String>> {
        let (mut checksums, Some(app)) = (BTreeMap::new(), self.app().await?) else {
            return Ok(BTreeMap::new());
        };
        // The text of a value must not depend on a node's settings.
        column(&app, "SET timezone = 'UTC'; SET datestyle = ISO; SET intervalstyle = postgres; SET bytea_output = hex; SET extra_float_digits = 3; SET lc_monetary = 'C'").await?;
        for table in self.tables().await? {
            let sql = format!(
                "SELECT concat(count(*), ' ', sum(hashtextextended(ROW(whole.*)::text, 0))) FROM ONLY {table} AS whole"
            );
            checksums.insert(table, column(&app, &sql).await?.concat());
        }
        Ok(checksums)
    }
}

pub(super) async fn connect(
    config: &Config,
    host: &str,
    port: u16,
    database: &str,
) -> Result<Client> {
    let mut options = tokio_postgres::Config::new();
    options
        .host(host)
        .port(port)
        .user(config.endpoint().user)
        .dbname(database);
    options.application_name("basic-agent").options(OPTIONS);
    if let Some(password) = config.url.password()? {
        options.password(password);
    }
    let (client, connection) = options.connect(NoTls).await.map_err(|error| {
        let is_unwilling = error.to_string().starts_with("invalid configuration");
        let error = Error::from(error);
        let code = if is_unwilling {
            Code::Authentication
        } else {
            error.code
        };
        login_failed(Error { code, ..error })
    })?;
    tokio::spawn(meter::named("PostgreSQL sessions", connection));
    if column(&client, "SHOW is_superuser").await? != ["on"] {
        return Err(login_failed(Error::new(
            Code::Privilege,
            "the account is not a superuser",
        )));
    }
    column(
        &client,
        "SELECT set_config(name, '0', false) FROM pg_settings WHERE name IN ('idle_session_timeout', 'transaction_timeout')",
    )
    .await?;
    Ok(client)
}
