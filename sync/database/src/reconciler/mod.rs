//! Brings the database server to the view's goal.
//!
//! - `control_loop`: pursues the goal, also for SQLite.
//! - `lead`, `follow`: the goals of a writer and of a standby.
//! - `rollback`: replaces the writer's data with an earlier state.
//! - `volatile`: carries unlogged and MEMORY tables through a handover, and reports lost replication slots.
//! - `probe`, `logins`, `process`: observe the server.

pub mod control_loop;
mod follow;
mod lead;
mod logins;
mod probe;
mod process;
mod rollback;
mod volatile;

use std::future::pending;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use basic_database_types::{Code, Error};
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use crate::data::directory::{Directory, Member};
use crate::data::uninstalled;
use crate::engine::connection::ReconnectingSession;
use crate::engine::{self, Engine, Occasion, Session, Start, connection_limit};
use crate::process::server::Process;
use crate::reconciler::control_loop::Reconcile;
use crate::state::view::{Goal, View};
use crate::{Primary, Result};

/// A server that does not respond for this long is restarted.
pub(crate) const HANG_MAX: Duration = Duration::from_secs(30);
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);
/// How much longer maintenance waits while the server is idle.
const IDLE_MAINTENANCE_DELAY: Duration = Duration::from_secs(4);
const BEHAVIOR_INTERVAL: Duration = Duration::from_secs(5);
/// Crash recovery can take long, so a slow start is reported, but not ended.
const START_NOTICE: Duration = Duration::from_secs(20);

pub(crate) struct Reconciler {
    primary: Primary,
    server: Option<Server>,
    /// A standby's server connects here. Its connections wait in the backlog while there is no source.
    upstream: Arc<TcpListener>,
    /// When a copy last replaced changes that this node had made as a standby.
    own_changes_replaced: Option<Instant>,
}

#[derive(Clone)]
struct Server {
    engine: Arc<dyn Engine>,
    process: Process,
    port: u16,
    as_standby: bool,
}

impl Reconcile for Reconciler {
    async fn pursue(&mut self, goal: &Goal) -> Result<()> {
        // A server that has had clients is never trusted to have stopped committing for them.
        let is_spent = self.primary.view().local.promoted.is_some();
        let is_stopping = self
            .server
            .as_ref()
            .is_some_and(|server| server.process.is_stopping());
        // Whether data that no longer counts is saved depends on its contents, which only a stopped server shows.
        let is_disowned = {
            let view = self.primary.view();
            view.local.member.is_some() && view.member().is_none()
        };
        let returns_as_standby = {
            let view = self.primary.view();
            view.own.is_leading()
                && view.local.sample.is_some()
                && view.record().is_some_and(|it| !it.standbys.is_empty())
        };
        if *goal == Goal::Stop
            && let Some(server) = self
                .server
                .as_ref()
                .filter(|_| returns_as_standby && !is_stopping)
        {
            self.copy_last_volatile_tables(server, Occasion::Stopping)
                .await;
        }
        let restarts = self.primary.view().restarts;
        let is_restart = restarts != self.primary.view().local.restarts;
        if is_spent || is_stopping || is_disowned || is_restart || *goal == Goal::Stop {
            self.stop().await;
        }
        if is_restart {
            // From here on, a failure is the new server's.
            self.recover();
            self.primary.update(|view| view.local.restarts = restarts);
        }
        if !matches!(goal, Goal::Follow { .. }) {
            self.primary.update(|view| view.local.is_copying = false);
        }
        if *goal == Goal::Stop {
            return Ok(());
        }
        let engine = self.inspect().await?;
        match goal {
            Goal::Found => match self.primary.update(|view| view.rollback.take()) {
                Some(rollback) => self.roll_back(engine, rollback).await,
                None => self.found(engine).await,
            },
            Goal::Lead => self.lead(engine).await,
            Goal::Follow { source, replace } => self.follow(engine, source, *replace).await,
            Goal::Wait | Goal::Stop => self.wait(engine).await,
        }
    }

    /// The view changes first, which closes the clients' connections: a stopping server may report
    /// success for commits that still wait for a standby.
    async fn stop(&mut self) {
        if self
            .primary
            .update(|view| std::mem::take(&mut view.local.is_silent))
        {
            let next = "check the host's disks and load; the agent restarts the server, and kills it if it does not stop";
            self.primary
                .fail(Error::new(Code::Server, "the database server did not respond").next(next));
        }
        self.primary.update(|view| view.local.forget_server());
        if let Some(server) = &self.server {
            let is_running = !server.process.is_stopping();
            let stopped = tokio::select! {
                stopped = server.process.stop() => stopped,
                never = self.refuse_upstream() => never,
            };
            match stopped {
                Ok(()) if is_running => info!("stopped the database server"),
                outcome => debug!(?outcome, "the database server has ended"),
            }
        }
        self.server = None;
    }
}

impl Reconciler {
    pub(crate) async fn new(primary: Primary) -> Result<Self> {
        let upstream = Arc::new(listen().await?.0);
        Ok(Self {
            primary,
            server: None,
            upstream,
            own_changes_replaced: None,
        })
    }

    /// Closes the connections of a server that looks for a source which it will not get. MariaDB waits a minute for
    /// the greeting on such a connection, and does not stop before that.
    async fn refuse_upstream<T>(&self) -> T {
        while self.upstream.accept().await.is_ok() {}
        pending().await
    }

    async fn wait(&mut self, engine: Arc<dyn Engine>) -> Result<()> {
        if self.primary.view().member().is_none() {
            self.stop().await;
            self.recover();
            // The operator may be putting data there.
            sleep(MAINTENANCE_INTERVAL).await;
            return Ok(());
        }
        // A standby's start empties PostgreSQL's unlogged tables, so a lone writer starts as it was.
        let is_alone = |view: &View| {
            view.member().is_some_and(|member| member.led)
                && view.record().is_some_and(|record| {
                    record.writer == view.quorum.node && record.standbys.is_empty()
                })
        };
        let as_standby = !is_alone(&self.primary.view());
        let server = self.start(engine, as_standby).await?;
        self.recover();
        self.supervise(&server, pending()).await
    }

    /// Reads the data directory, unless the agent's server is running on it.
    async fn inspect(&mut self) -> Result<Arc<dyn Engine>> {
        if let Some(server) = &self.server {
            return Ok(server.engine.clone());
        }
        let engine = engine::open(&self.primary.0.config).await?;
        let directory = engine.directory();
        let contents = engine.contents()?;
        let node = self.primary.view().quorum.node.clone();
        process::end_orphan(&*engine, &node).await;
        if engine.is_in_use() {
            return Err(engine::in_use(directory));
        }
        if directory.member()?.is_some() && engine.has_run_unsupervised() {
            warn!(
                "a server has run on the data directory without the agent, so it is no longer part of the cluster"
            );
            directory.set_member(None)?;
        }
        let mut member = directory.member()?;
        if let Some(member) = &mut member {
            directory.forget_rewind(member, &node)?;
            let stored = member.clone();
            if !member.led && engine.was_promoted() {
                warn!("this standby was promoted without the agent, so it needs a new copy");
                member.lineage.epochs = Vec::new();
                member.intact = false;
            }
            member.has_unlogged_changes |= engine.has_unlogged_changes()?;
            if *member != stored {
                directory.set_member(Some(member))?;
            }
        }
        engine.use_standby_account(member.as_ref().map_or("", |it| &it.lineage.password));
        let has_snapshots = engine.snapshot(0).is_some();
        let saved = directory.saved();
        let was_uninstalled = uninstalled::is_noted(&self.primary.0.config)?;
        self.primary.update(|view| {
            let local = &mut view.local;
            local.engine = Some(engine.clone());
            local.has_snapshots = has_snapshots;
            local.contents = Some(contents);
            local.was_uninstalled = was_uninstalled;
            local.member = member;
            local.saved = saved;
        });
        // If the relay cannot listen, the app is using another server.
        self.primary
            .until(|view| view.listening == Some(Ok(())))
            .await;
        Ok(engine)
    }

    /// Returns once the server accepts connections. A server that may be writable is restarted if need be.
    async fn start(&mut self, engine: Arc<dyn Engine>, as_standby: bool) -> Result<Server> {
        if self
            .server
            .as_ref()
            .is_some_and(|server| as_standby && !server.as_standby)
        {
            self.stop().await;
        }
        let server = match &self.server {
            Some(server) => server.clone(),
            None => {
                debug_assert_eq!(
                    self.primary.view().local.port,
                    None,
                    "no client reaches a stopped server"
                );
                let port = listen().await?.1;
                let node = self.primary.view().quorum.node.clone();
                let upstream = self.upstream.local_addr()?.port();
                let nodes = self.primary.view().expected().count() + 1;
                let mut launch = engine
                    .launch(&Start {
                        node: &node,
                        port,
                        upstream,
                        as_standby,
                        apps: connection_limit::apps(&self.primary.0.config, nodes),
                    })
                    .await?;
                launch.data_dir = Some(self.primary.0.config.data_dir.clone());
                launch.is_starting.store(engine.has_relay_log(), Relaxed);
                info!(
                    engine = engine.version(),
                    port, "starting the database server"
                );
                let process = Process::start(&self.primary.0.launcher, launch);
                self.server
                    .insert(Server {
                        engine,
                        process,
                        port,
                        as_standby,
                    })
                    .clone()
            }
        };
        if self.primary.view().local.port.is_none() {
            tokio::select! {
                error = server.process.exit() => return Err(error),
                connected = self.await_connections(&server) => connected?,
            }
            self.primary
                .update(|view| view.local.port = Some(server.port));
        }
        Ok(server)
    }

    async fn await_connections(&self, server: &Server) -> Result<()> {
        let began = Instant::now();
        loop {
            let late = || Err(Error::new(Code::Connection, "it does not respond"));
            match timeout(START_NOTICE, server.engine.connect(server.port))
                .await
                .unwrap_or_else(|_| late())
            {
                Err(error) if error.code == Code::Connection && began.elapsed() > START_NOTICE => {
                    let error = Error::new(
                        Code::Busy,
                        format!("the database server is still starting: {error}"),
                    );
                    let error = error.next("wait, because recovery after a crash takes time; if the agent's output shows no progress, `basic-agent database adopt` makes a new copy");
                    self.primary
                        .update(|view| view.local.interruption = Some(error));
                }
                Err(error) if error.code == Code::Connection => {}
                outcome => {
                    server.process.note_started();
                    return self.recover_log(server, &*outcome?).await;
                }
            }
            sleep((began.elapsed() / 10).clamp(Duration::from_millis(20), MAINTENANCE_INTERVAL))
                .await;
        }
    }

    /// Applies what a standby had received before it stopped, or notes that it is lost.
    async fn recover_log(&self, server: &Server, session: &dyn Session) -> Result<()> {
        let notice = async {
            sleep(START_NOTICE).await;
            let message = "the database server is still applying the log that it had received";
            self.primary
                .update(|view| view.local.interruption = Some(Error::new(Code::Busy, message)));
            pending().await
        };
        let has_all = tokio::select! {
            outcome = session.recover() => outcome?,
            never = notice => never,
        };
        let may_have_confirmed = |member: &Member| member.intact && !member.led;
        if !has_all && self.primary.view().member().is_some_and(may_have_confirmed) {
            self.update_member(server.engine.directory(), |member| member.intact = false)?;
        }
        self.primary.update(|view| view.local.interruption = None);
        session.resume().await
    }

    fn recover(&self) {
        self.primary.update(|view| view.local.failure = None);
    }

    /// Stores a change of the membership, and only then acts on it.
    fn update_member(&self, directory: &Directory, change: impl FnOnce(&mut Member)) -> Result<()> {
        let mut member = self.primary.view().local.member.clone().unwrap_or_default();
        change(&mut member);
        directory.set_member(Some(&member))?;
        self.primary.update(|view| view.local.member = Some(member));
        uninstalled::forget(&self.primary.0.config)
    }

    /// Runs `work` for as long as the server lives and responds.
    async fn supervise<T>(
        &self,
        server: &Server,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let watchdog = (self.primary).until_lasting(HANG_MAX, |view| view.local.sample.is_none());
        let is_promoted = |view: &View| {
            view.member().is_some_and(|member| !member.led)
                && view.local.current().is_some_and(|seen| seen.writable)
        };
        let connection = server.connection();
        tokio::select! {
            outcome = work => outcome,
            error = server.process.exit() => Err(error),
            error = self.keep_up(server, &connection) => Err(error),
            error = server.ignores_logins(&self.primary, &connection) => Err(error),
            () = self.primary.until(is_promoted) => Err(Error::new(Code::Server, "this standby was made writable without the agent")),
            () = watchdog => Err(Error::new(Code::Server, format!("the database server did not respond for {HANG_MAX:?}"))),
        }
    }

    /// Maintenance has a connection of its own, because its statements can wait behind commits that wait for a standby.
    async fn keep_up(&self, server: &Server, connection: &ReconnectingSession) -> Error {
        let directory = server.engine.directory();
        let mut behavior_due = Instant::now();
        loop {
            sleep(MAINTENANCE_INTERVAL).await;
            // A full writer is about to choose a successor by this node's free space.
            let in_use = self
                .primary
                .until(|view| !view.local.is_idle || view.peers.values().any(|peer| peer.full));
            let _ = timeout(IDLE_MAINTENANCE_DELAY, in_use).await;
            let is_full = directory.is_full();
            let saved = directory.saved();
            let is_outdated = process::is_outdated(directory);
            // The operator may install or remove the program for copies while the server runs.
            let has_snapshots = server.engine.snapshot(0).is_some();
            self.primary.update(|view| {
                view.local.is_full = is_full;
                view.local.saved = saved;
                view.local.is_outdated = is_outdated;
                view.local.has_snapshots = has_snapshots;
            });
            if self.primary.view().is_standby()
                && let Some(expired) = directory.expired()
            {
                let outcome = delete(expired.clone()).await;
                info!(path = ?expired.path, ?outcome, "deleted the saved commits that were never acknowledged");
            }
            let engine = server.engine.clone();
            let reserving = tokio::task::spawn_blocking(move || match engine.growing_logs() {
                Ok(logs) => logs
                    .iter()
                    .for_each(|log| engine.directory().reserve_space(log)),
                Err(error) => debug!(%error, "cannot list the server's logs"),
            });
            let _ = reserving.await;
            let lineage = &self.primary.view().own.lineage.clone().unwrap_or_default();
            let outcome = connection
                .with(|session| async move { session.maintenance(lineage).await })
                .await;
            if let Some(guard) = self.primary.guard() {
                guard.set_reliable(outcome.as_ref().is_ok_and(|it| !it.hides_warnings));
            }
            let maintenance = match outcome {
                Ok(maintenance) => maintenance,
                Err(error) if error.code == Code::Invalid => return error,
                Err(error) => {
                    debug!(%error, "cannot check the database server's log");
                    continue;
                }
            };
            let has_changed = self.primary.update(|view| {
                view.local.oldest = maintenance.oldest;
                view.local.is_saturated = maintenance.is_saturated;
                view.local.connection_limit = maintenance.connection_limit;
                let differs = |member: &Member| {
                    member.lineage.events != maintenance.events
                        || member.lineage.slots != maintenance.slots
                };
                view.own.is_leading() && view.local.member.as_ref().is_some_and(differs)
            });
            if has_changed
                && let Err(error) = self.update_member(directory, |member| {
                    member.lineage.events = maintenance.events;
                    member.lineage.slots = maintenance.slots;
                })
            {
                return error;
            }
            if Instant::now() >= behavior_due {
                behavior_due = Instant::now() + BEHAVIOR_INTERVAL;
                self.read_behavior(connection).await;
            }
        }
    }

    async fn read_behavior(&self, connection: &ReconnectingSession) {
        let reading = connection.with(|session| async move { session.behavior().await });
        let behavior = reading
            .await
            .inspect_err(|error| debug!(%error, "cannot read the database server's settings"));
        self.primary
            .update(|view| view.local.behavior = behavior.ok().map(Arc::new));
    }
}

impl Server {
    fn connection(&self) -> ReconnectingSession {
        ReconnectingSession::new(self.engine.clone(), self.port)
    }
}

/// A listener on a free loopback port.
async fn listen() -> Result<(TcpListener, u16)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let port = listener.local_addr()?.port();
    Ok((listener, port))
}

/// Returns where to prepare a new data directory. Its parent is empty, and beside the server's.
async fn stage(directory: &Directory) -> Result<Directory> {
    let staging = directory.staging()?;
    delete(staging.clone()).await?;
    staging.create()?;
    Ok(staging.child("data"))
}

async fn delete(directory: Directory) -> Result<()> {
    let deleting = tokio::task::spawn_blocking(move || directory.delete());
    deleting
        .await
        .map_err(|error| Error::new(Code::Other, error.to_string()))?
}
