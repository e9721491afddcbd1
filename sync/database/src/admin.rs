//! Status and operators' commands.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::net::UdpSocket;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use basic_database_types::{
    Code, Consent, Difference, Error, Failover, Omission, Outcome, Plan, Report, Restored, State,
    Verification,
};
use basic_writer::frame::read;
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::data::history::Log;
use crate::data::uninstalled;
use crate::engine::{self, Contents};
use crate::relay::peers::Purpose;
use crate::state::access::Route;
use crate::state::report::empty_plan;
use crate::state::status::Role;
use crate::state::view::{Adoption, Goal, Shutdown, Startup, View};
use crate::{Config, Primary, Result, TICK, pages};

const HANDOVER_TIMEOUT: Duration = Duration::from_secs(60);
/// A handover keeps the writer open for this long, until the successor is at most a second behind.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(45);
const BACKLOG_MAX: Duration = Duration::from_secs(1);
/// How long a standby may take to apply the log before it is compared.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
const EXTENSIONS_TIMEOUT: Duration = Duration::from_secs(5);

type Checksums = BTreeMap<String, String>;

/// Checks what can be checked while the agent is stopped, and changes nothing.
///
/// # Errors
/// If the server or its data directory cannot be used.
pub async fn examine(config: Config) -> Result<Plan> {
    if !config.has_server() {
        return pages::examine(&config).await;
    }
    let config = Arc::new(config);
    let engine = engine::open(&config).await?;
    let mut plan = empty_plan(&config, engine.version());
    plan.installed = engine.directory().member()?.is_some();
    if engine.contents()? == Contents::Nothing {
        let message = format!("{} is empty", config.data_dir.display());
        let next = "a joining node gets a copy, and the first node creates a new database, for which it needs a password; otherwise correct [database] data_dir";
        plan.problems
            .push(Error::new(Code::Advice, message).next(next));
    }
    plan.problems.extend(engine.directory().staging().err());
    let absent = (config.listen.iter()).filter(|it| UdpSocket::bind((it.ip(), 0)).is_err());
    plan.problems.extend(engine::advice(
        &Vec::from_iter(absent.map(ToString::to_string)),
        "this host does not have these addresses of [database] listen",
        "correct them, unless they appear later, as a floating address does",
    ));
    if engine.is_in_use() {
        let url = config.endpoint();
        match engine.connect_to(url.host, url.port).await {
            Ok(session) => {
                plan.tables = session.tables().await?;
                plan.problems.extend(session.warnings().await?);
            }
            Err(error) => plan.problems.push(error),
        }
        plan.problems.push(engine::in_use(engine.directory()));
    }
    Ok(plan)
}

/// The product and the major version of the server that the agent would run, which all nodes must share.
///
/// # Errors
/// If that server is not installed, is too old, or does not fit the data directory.
pub async fn installed_version(config: Config) -> Result<String> {
    Ok(engine::open(&Arc::new(config)).await?.version().to_owned())
}

/// What a server's data directory holds.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoredData {
    /// It has a table of a user's.
    pub has_tables: bool,
    /// It is, or has been, part of a cluster.
    pub is_member: bool,
}

/// Reads the data directory, on which a server may be running.
///
/// # Errors
/// If the server or its data directory cannot be used.
pub async fn stored_data(config: Config) -> Result<StoredData> {
    let engine = engine::open(&Arc::new(config)).await?;
    Ok(StoredData {
        has_tables: engine.contents()? == Contents::Tables,
        is_member: engine.directory().member()?.is_some(),
    })
}

/// The PostgreSQL extensions that the databases at the URL's address use.
///
/// # Errors
/// If the server cannot be asked in time.
pub async fn used_extensions(config: Config) -> Result<BTreeSet<String>> {
    let config = Arc::new(config);
    let url = config.endpoint();
    if !url.is_postgres {
        return Ok(BTreeSet::new());
    }
    let asking = async {
        let engine = engine::open(&config).await?;
        engine
            .connect_to(url.host, url.port)
            .await?
            .extensions()
            .await
    };
    let late = |_| {
        Error::new(
            Code::Busy,
            "the server does not list its extensions in time",
        )
    };
    timeout(EXTENSIONS_TIMEOUT, asking).await.map_err(late)?
}

/// Those of the extensions that the server which the agent would run does not have.
///
/// # Errors
/// If that server, or its `pg_config`, is not installed.
pub async fn missing_extensions(config: Config, names: &BTreeSet<String>) -> Result<Vec<String>> {
    engine::open(&Arc::new(config))
        .await?
        .missing_extensions(names)
        .await
}

/// Makes the data directory an ordinary server's, while the agent is stopped.
///
/// # Errors
/// If a server is running on the directory, or the directory cannot be changed.
pub async fn uninstall(config: Config) -> Result<Outcome> {
    if !config.has_server() {
        return pages::forget(&config).map(|()| Outcome::default());
    }
    let config = Arc::new(config);
    let engine = engine::open(&config).await?;
    if engine.is_in_use() {
        return Err(engine::in_use(engine.directory()).next("stop the agent and the server first"));
    }
    uninstalled::note(&config)?;
    engine.directory().set_member(None)?;
    engine.uninstall()?;
    if let Some(path) = &config.socket {
        crate::relay::socket::remove_if_unused(path).await?;
    }
    Ok(Outcome::default())
}

/// The engine's interactive client, logged in to the writer as the URL's administrator.
///
/// # Errors
/// If the database is SQLite, or the client is not installed.
pub async fn shell(config: Config) -> Result<std::process::Command> {
    if !config.has_server() {
        return Err(Error::new(Code::Invalid, "SQLite has no server")
            .next("run sqlite3 on the writer, as the app's user"));
    }
    Ok(engine::open(&Arc::new(config))
        .await?
        .shell()?
        .into_command())
}

#[async_trait]
impl basic_database_types::Primary for Primary {
    fn report(&self) -> Report {
        self.view().report()
    }

    fn failover(&self) -> Failover {
        self.view().failover()
    }

    fn is_ready(&self) -> bool {
        let view = self.view();
        view.startup == Startup::Placed && view.own.relaying
    }

    fn writer_changes(&self) -> watch::Receiver<Option<String>> {
        self.0.writer.subscribe()
    }

    fn serving(&self) -> watch::Receiver<Option<BTreeSet<String>>> {
        self.0.serving.subscribe()
    }

    fn cluster(&self) -> Option<u64> {
        let view = self.view();
        Some(view.leader(view.record()?)?.lineage.as_ref()?.cluster)
    }

    async fn started(&self) {
        self.until(|view| view.own.relaying).await;
    }

    async fn leave(&self) {
        self.update(|view| view.leaving = true);
        self.until(|view| !view.election.is_needed()).await;
    }

    async fn stop(&self) {
        self.update(|view| *view.shutdown.get_or_insert(Shutdown::Requested));
        self.until(|view| view.shutdown == Some(Shutdown::Done))
            .await;
    }

    async fn plan(&self) -> Result<Plan> {
        if !self.0.config.has_server() {
            let installed = self.view().member().is_some();
            return Ok(Plan {
                installed,
                ..empty_plan(&self.0.config, "SQLite")
            });
        }
        let (engine, session) = self.writer_session().await?;
        let mut plan = empty_plan(&self.0.config, engine.version());
        plan.installed = true;
        plan.tables = session.tables().await?;
        plan.problems = session.warnings().await?;
        let mut others = session.databases().await?;
        others.remove(self.0.config.endpoint().name);
        let message = "these databases are replicated and backed up, but `verify` leaves them out";
        let next = "to compare them, use the engine's own tools";
        plan.problems
            .extend(engine::advice(&Vec::from_iter(others), message, next));
        Ok(plan)
    }

    fn may_hold_only_copy(&self, node: &str) -> bool {
        let view = self.view();
        let is_member = view.membership.others.contains_key(node);
        (view.config.has_server() || view.config.has_files())
            && basic_writer::may_hold_only_copy(node, is_member, &view.quorum, &view.reports)
    }

    fn successors(&self) -> Vec<String> {
        self.view().successors()
    }

    fn logical_slots(&self) -> Vec<String> {
        let view = self.view();
        let writer = view.record().and_then(|record| view.leader(record));
        let lineage = writer.and_then(|writer| writer.lineage.as_ref());
        Vec::from_iter(lineage.iter().flat_map(|lineage| &lineage.slots).cloned())
    }

    async fn change_writer(&self, node: &str, consent: Consent) -> Result<()> {
        let is_open = |view: &View| view.route() == Route::Open(node.to_owned());
        // Another change of the writer record may have come first.
        let is_dropped = |view: &View| {
            (view.record()).is_none_or(|record| !view.election.is_designated(node, record))
        };
        let consent = consent.if_blocked(!self.view().election.waiting_for().is_empty());
        let backlog = |_| {
            let message =
                format!("{node} has not applied the writer's log, so the writer was not changed");
            Error::new(Code::Busy, message).next("repeat the command once `basic-agent database status` no longer reports that node's backlog")
        };
        timeout(BACKLOG_TIMEOUT, self.await_short_backlog(node))
            .await
            .map_err(backlog)?;
        let handover = async {
            loop {
                self.update(|view| view.appoint(node, consent, Instant::now()))?;
                self.until(|view| is_open(view) || is_dropped(view)).await;
                if is_open(&self.view()) {
                    return Ok(());
                }
                sleep(TICK).await;
            }
        };
        let late = |_| {
            Error::new(Code::NoWriter, format!("{node} did not take over"))
                .next("see `basic-agent database status`")
        };
        timeout(HANDOVER_TIMEOUT, handover).await.map_err(late)?
    }

    /// The writer is read before and after the standbys, to tell which tables changed meanwhile.
    async fn verify(&self) -> Verification {
        let mut result = Verification::default();
        let Report { writer, nodes, .. } = self.view().report();
        let writer = writer.unwrap_or_else(|| self.0.config.node.clone());
        let before = self.checksums_of(&writer, Log::default()).await;
        // After three ticks, the writer's status includes all that its checksums have read.
        sleep(3 * TICK).await;
        let log = self
            .view()
            .status(&writer)
            .and_then(|status| status.log.clone())
            .unwrap_or_default();
        let standbys: Vec<_> = nodes
            .into_iter()
            .map(|report| report.node)
            .filter(|node| *node != writer)
            .collect();
        let found = join_all(
            standbys
                .iter()
                .map(|node| self.checksums_of(node, log.clone())),
        )
        .await;
        let after = self.checksums_of(&writer, Log::default()).await;
        let (before, after) = match (before, after) {
            (Ok(before), Ok(after)) => (before, after),
            (Err(error), _) | (_, Err(error)) => {
                result.failed.insert(writer, error.message);
                return result;
            }
        };
        result.nodes.push(writer.clone());
        for (node, checksums) in standbys.into_iter().zip(found) {
            let checksums = match checksums {
                Ok(checksums) => checksums,
                Err(error) => {
                    result.failed.insert(node, error.message);
                    continue;
                }
            };
            for table in before
                .keys()
                .chain(checksums.keys())
                .collect::<BTreeSet<_>>()
            {
                if before.get(table) != after.get(table) {
                    result.in_flight.insert(table.clone());
                } else if before.get(table) != checksums.get(table) {
                    result.differences.push(Difference {
                        node: node.clone(),
                        table: table.clone(),
                        key: serde_json::Value::Null,
                        detail: format!("its rows differ from {writer}; `basic-agent database adopt` on {node} makes a new copy"),
                    });
                }
            }
            result.nodes.push(node);
        }
        result.nodes.sort();
        result
    }

    async fn adopt(&self, as_source: bool) -> Result<Outcome> {
        let before = self.update(|view| {
            let is_possible = as_source || matches!(view.goal(), Goal::Follow { .. });
            let no_source = || {
                Error::new(
                    Code::Peer,
                    "no other node is the writer, so there is nothing to copy",
                )
                .next("see `basic-agent database status`")
            };
            is_possible.then_some(()).ok_or_else(no_source)?;
            if as_source
                && view.local.contents == Some(Contents::Nothing)
                && view.peers.values().any(|peer| peer.lineage.is_some())
            {
                return Err(Error::new(
                    Code::Invalid,
                    "this node has no database, so it cannot be the source",
                ));
            }
            view.adoption = Some(if as_source {
                Adoption::AsSource
            } else {
                Adoption::Replace
            });
            view.local.failure = None;
            Ok(view.local.saved.clone())
        })?;
        self.until(|view| {
            view.adoption.is_none()
                && (view.local.failure.is_some() || view.own.state == State::Ready)
        })
        .await;
        let view = self.view();
        let saved = view.local.saved.iter().find(|path| !before.contains(path));
        let outcome = Outcome {
            saved: saved.map(Into::into),
            ..Outcome::default()
        };
        view.local.failure.clone().map_or(Ok(outcome), Err)
    }

    async fn backup(&self, file: &File) -> Result<Vec<Omission>> {
        if self.0.config.has_server() {
            self.dump(file).await
        } else {
            self.backup_pages(file).await.map(|()| Vec::new())
        }
    }

    async fn restore(&self, dump: File, delete_newer: bool) -> Result<Restored> {
        if self.0.config.has_server() {
            self.load(dump, delete_newer).await
        } else {
            (self
                .restore_pages(self.0.store.clone(), dump, delete_newer)
                .await)
                .map(Restored::from)
        }
    }
}

impl Primary {
    /// Makes this node's PostgreSQL server read its settings files again.
    ///
    /// # Errors
    /// If the server does not respond.
    pub async fn reload(&self) -> Result<()> {
        let server = {
            let view = self.view();
            view.local.engine.clone().zip(view.local.port)
        };
        match server {
            Some((engine, port)) => engine.connect(port).await?.reload().await,
            None => Ok(()),
        }
    }

    /// Whether this node runs a database server, and not only SQLite files or an election.
    pub fn has_server(&self) -> bool {
        self.0.config.has_server()
    }

    /// Stops this node's server, and waits until a new one serves or follows the writer. A writer may lose its role meanwhile.
    ///
    /// # Errors
    /// If the new server fails. The agent goes on trying.
    pub async fn restart_server(&self) -> Result<()> {
        let wanted = self.update(|view| {
            view.restarts += 1;
            view.restarts
        });
        self.found(|view| match &view.local.failure {
            _ if view.shutdown.is_some() => {
                Some(Err(Error::new(Code::Busy, "the agent is stopping")))
            }
            _ if view.local.restarts < wanted => None,
            Some(failure) => Some(Err(failure.clone())),
            None => (view.own.state == State::Ready).then_some(Ok(())),
        })
        .await
    }

    /// Whether a lock in this node's database holds up other clients for more than a moment.
    ///
    /// # Errors
    /// If the server does not tell.
    pub async fn has_lock_wait(&self) -> Result<bool> {
        if !self.0.config.has_server() {
            return match self.0.config.sqlite_file() {
                Some(file) => Ok(pages::locks::has_long_transaction(&file).await?),
                None => Ok(false),
            };
        }
        let server = {
            let view = self.view();
            view.local.engine.clone().zip(view.local.port)
        };
        let stopped = || Error::new(Code::Connection, "the database server does not run");
        let (engine, port) = server.ok_or_else(stopped)?;
        let session = engine.connect(port).await?;
        let has_lock_wait = session.has_lock_wait().await;
        session.close().await;
        has_lock_wait
    }

    /// Returns once `node` applies the open writer's log soon after it is written, or if either is unknown.
    async fn await_short_backlog(&self, node: &str) {
        let written = |view: &View| {
            let writer = view
                .leader(view.record()?)
                .filter(|writer| writer.role == Role::Open)?;
            writer.log.clone().filter(|_| view.config.has_server())
        };
        loop {
            let began = Instant::now();
            let Some(target) = written(&self.view()) else {
                return;
            };
            let has_applied = |view: &View| {
                let applied = view.status(node).and_then(|status| status.applied.as_ref());
                written(view).is_none() || applied.is_none_or(|applied| applied.covers(&target))
            };
            self.until(has_applied).await;
            if began.elapsed() <= BACKLOG_MAX {
                return;
            }
        }
    }

    /// The checksums of this node's server, once it has applied `log`.
    pub(crate) async fn checksums(&self, log: &Log) -> Result<Checksums> {
        let caught_up = self.found(|view| {
            let server = view
                .local
                .port
                .map(|port| (view.local.engine.clone(), port));
            server.filter(|_| {
                view.local
                    .current()
                    .is_some_and(|seen| seen.applied.covers(log))
            })
        });
        let late = |_| Error::new(Code::Busy, "its server has not caught up with the writer");
        let (engine, port) = timeout(CATCH_UP_TIMEOUT, caught_up).await.map_err(late)?;
        match engine {
            Some(engine) => engine.connect(port).await?.checksums().await,
            None => self.page_checksums(self.0.store.clone()).await,
        }
    }

    async fn checksums_of(&self, node: &str, log: Log) -> Result<Checksums> {
        if node == self.0.config.node {
            return self.checksums(&log).await;
        }
        let mut stream = self.open(node, Purpose::Checksums(log)).await?;
        read(&mut stream)
            .await
            .map_err(|error| Error::new(Code::Peer, error.to_string()))?
    }
}
