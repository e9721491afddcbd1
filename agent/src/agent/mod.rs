//! The agent's lifecycle.
//!
//! Start: open the store and bind all listeners, so that a failure leaves nothing behind. Then join the cluster,
//! catch up, and only then take traffic.
//!
//! Stop, on a signal, `leave` or a shutdown of the host: announce the drain, finish requests in flight, flush writes to
//! peers and to the continuous backup, give up the writer's role and the vote, leave, close.

pub(crate) mod core;
mod open;
mod signals;
pub(crate) mod site;
mod start;
mod succession;
mod traffic;
pub(crate) mod writer;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use basic_agent_app::apps::Apps;
use basic_agent_backup::continuous::Occasion;
use basic_agent_backup::service::CurrentBackups;
use basic_agent_cluster::error::RunError;
use basic_agent_cluster::members::{attendance, readiness};
use basic_agent_cluster::operations::{self, Removed};
use basic_agent_cluster::records::Records;
use basic_agent_cluster::routing::health;
use basic_agent_cluster::settings::reload::Reloader;
use basic_agent_cluster::stores::admission::Admission;
use basic_agent_cluster::stores::adoption;
use basic_agent_cluster::tasks::Tasks;
use basic_agent_config::{Config, Loaded, PeerSecret};
use basic_agent_observe::events::{Events, StopReason};
use basic_agent_release::deploy::Deployments;
use basic_agent_release::files::Files;
use basic_agent_site::ports::Forwarder;
use basic_balancer::RunningProxy;
use basic_directories::Directories;
use basic_membership::{AnnouncedState, Cluster};
use basic_os::shutdown::ShutdownGuard;
use basic_os::{listeners, systemd};
use basic_rows::Database;
use basic_sync::net::Handle;
use basic_writer::Voter;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{error, info, warn};

use open::Opened;
use signals::Signals;
use succession::Succession;

/// How long the API stays up after requests were cut off, so that `leave`, which polls it, can report them.
const CUT_NOTICE: Duration = Duration::from_secs(1);
/// How long the other nodes may take to relieve this one as writer, standby and voter.
const RESIGN_MAX: Duration = Duration::from_secs(10);
/// How long peers may take to store this node's last writes when it stops.
const FLUSH_MAX: Duration = Duration::from_secs(3);
/// How long the announcement that this node drains travels before it leaves: gossip
/// reaches every node of a small cluster within three rounds.
const DRAIN_ROUNDS: u32 = 3;
/// How long gossip may take to take up an announcement, ...
const ANNOUNCE_MAX: Duration = Duration::from_secs(5);
/// ... and to leave.
const LEAVE_MAX: Duration = Duration::from_secs(5);
/// How long the store may take to close.
const CLOSE_MAX: Duration = Duration::from_secs(10);
/// How much longer than the shutdown timeout a stop may take after a task has failed.
const DEFECT_STOP_MAX: Duration = Duration::from_secs(30);
/// The task that brings other nodes' requests to the app, until there are no more.
const PORTS_TASK: &str = "forwarded ports";
const RELAY_TASK: &str = "requests from peers";
/// The task that serves the API; it answers to the last.
const API_TASK: &str = "API";

/// Runs the agent until it is told to stop.
///
/// # Errors
/// [`RunError`]: it could not start, or a part of it failed.
pub async fn run(loaded: Loaded, secret: PeerSecret) -> Result<(), RunError> {
    let mut signals = Signals::new().map_err(RunError::Signals)?;
    let hangups = signals::hangups().map_err(RunError::Signals)?;
    let (stop, mut stopping) = watch::channel(false);
    let settings = loaded.config.clone();
    let starting = async {
        let opened = Opened::open(&settings, &secret).await?;
        Agent::start(opened, &settings, loaded, stop).await
    };
    let mut agent = tokio::select! {
        started = starting => started?,
        name = signals.next() => {
            info!(signal = name, "stopped during startup");
            return Ok(());
        }
    };
    agent.tasks.spawn(
        "SIGHUP",
        signals::reload_on(hangups, Arc::clone(&agent.reloader)),
    );

    agent.tasks.spawn("watchdog", systemd::feed_watchdog());

    let guard = ShutdownGuard::start(&settings.units()).await;
    let mut guard = guard.unwrap_or_else(|error| {
        warn!(%error, "a shutdown of this host may stop the app before its requests have ended");
        None
    });

    // Given up where it stands when the agent is told to stop.
    let mut removed = None;
    let mut change = None;
    let mut is_shutdown = false;
    let succession = agent.succession.clone();
    let outcome = {
        let mut activation = pin!(agent.service());
        let mut changed = pin!(succession.changed());
        let mut removal = pin!(agent.removal());
        let mut active = false;
        loop {
            tokio::select! {
                () = &mut activation, if !active => active = true,
                name = signals.next() => {
                    info!(signal = name, "stopping");
                    agent.events.stopping(&StopReason::Signal(name));
                    break Ok(());
                }
                () = async { drop(stopping.wait_for(|stop| *stop).await) } => {
                    info!("asked to leave; stopping");
                    attendance::expect(&agent.cluster, &agent.records, false).await;
                    agent.events.stopping(&StopReason::Asked);
                    break Ok(());
                }
                by = &mut removal => {
                    info!(by = by.order.by, why = by.order.why, "removed from the cluster; leaving gracefully");
                    agent.events.stopping(&StopReason::Removed);
                    removed = Some(by);
                    break Ok(());
                }
                () = host_shutdown(&mut guard) => {
                    info!("the host is shutting down; stopping");
                    agent.events.stopping(&StopReason::Signal("SIGURG"));
                    is_shutdown = true;
                    break Ok(());
                }
                found = &mut changed => {
                    agent.events.stopping(&StopReason::Asked);
                    change = Some(found);
                    break Ok(());
                }
                ended = agent.tasks.ended() => break Err(ended),
            }
        }
    };
    if let Err(error) = &outcome {
        error!(%error, "stopping");
        agent
            .events
            .stopping(&StopReason::Defect(error.to_string()));
    }
    // After a failure, systemd starts the agent again.
    if outcome.is_ok() && !is_restarting().await {
        listeners::release_all();
    }
    let recorded = match &change {
        Some(change) => succession.record(change).await,
        None => Ok(()),
    };
    // systemd's own signal is still to come during a shutdown. It also ends an agent that would start again.
    let mut is_signalled = false;
    let interrupted = async {
        if is_shutdown || change.is_some() {
            signals.next().await;
            is_signalled = true;
        }
        signals.next().await
    };
    // The stop may wait for the very task that has ended, and only an exit lets systemd start the agent again.
    let stop_max = agent.reloaded.borrow().shutdown_timeout() + DEFECT_STOP_MAX;
    let stuck = async {
        if outcome.is_ok() {
            std::future::pending::<()>().await;
        }
        sleep(stop_max).await;
    };
    let is_urgent = is_shutdown || change.is_some() || outcome.is_err();
    tokio::select! {
        () = agent.stop(guard, change.is_some(), is_urgent) => {}
        () = stuck => warn!("the agent cannot stop in order after this failure; stopping immediately"),
        name = interrupted => warn!(signal = name, "second signal received; stopping immediately"),
    }
    recorded.map_err(RunError::feature("the cluster's generation"))?;
    if let Some(change) = change.filter(|_| !is_signalled) {
        succession.request_restart(&change);
    }
    if let Some(removed) = removed {
        warn!("{removed}");
    }
    Ok(outcome?)
}

/// Whether the next agent is about to start, and to take over the connections that arrive meanwhile.
async fn is_restarting() -> bool {
    let asking = tokio::task::spawn_blocking(listeners::is_restarting);
    match timeout(ANNOUNCE_MAX, asking).await {
        Ok(Ok(Ok(is_restarting))) => is_restarting,
        outcome => {
            warn!(
                ?outcome,
                "systemd does not say whether this is a restart, so the ports close"
            );
            false
        }
    }
}

async fn host_shutdown(guard: &mut Option<ShutdownGuard>) {
    match guard {
        Some(guard) => guard.shutdown().await,
        None => std::future::pending().await,
    }
}

/// Everything that runs.
struct Agent {
    admission: Admission,
    succession: Arc<Succession>,
    backups: CurrentBackups,
    apps: Arc<Apps>,
    deployments: Arc<Deployments>,
    /// The settings in force, which change on reload.
    reloaded: watch::Receiver<Arc<Config>>,
    reloader: Arc<Reloader>,
    cluster: Cluster,
    replica: Handle,
    records: Records,
    database: Option<Database>,
    directories: Option<Directories>,
    voter: Option<Voter>,
    roles: writer::Roles,
    files: Files,
    events: Events,
    forwarder: Arc<Forwarder>,
    proxy: RunningProxy,
    requests_cut: Arc<AtomicBool>,
    tasks: Tasks,
    /// Told to finish what is under way: requests for the app from other nodes' proxies.
    draining: watch::Sender<bool>,
    /// Told to close: the peer port and the API.
    closing: watch::Sender<bool>,
    began: Instant,
}

impl Agent {
    /// Activates the node once it is allowed to serve, and withdraws it if it is refused after all.
    fn service(&self) -> impl Future<Output = ()> + use<> {
        let (admission, activation) = (self.admission.clone(), self.activation());
        let (cluster, apps) = (self.cluster.clone(), self.apps.clone());
        let placement = self.roles.placement.clone();
        async move {
            announce(&cluster, AnnouncedState::CatchingUp).await;
            admission.allowed().await;
            let serving = async {
                activation.await;
                std::future::pending::<()>().await;
            };
            tokio::select! {
                biased;
                () = admission.refused() => {}
                () = serving => {}
            }
            announce(&cluster, AnnouncedState::CatchingUp).await;
            if let Some(placement) = placement {
                placement.stop().await;
            }
            apps.stop_local(Duration::ZERO).await;
        }
    }

    /// Catches up, and then takes traffic.
    fn activation(&self) -> impl Future<Output = ()> + use<> {
        let cluster = self.cluster.clone();
        let replica = self.replica.clone();
        let records = self.records.clone();
        let database = self.database.clone();
        let directories = self.directories.clone();
        let succession = self.succession.clone();
        let files = self.files.clone();
        let deployments = self.deployments.clone();
        let supervisor = self.apps.supervisor().clone();
        let (began, roles) = (self.began, self.roles.clone());
        let config = self.reloaded.borrow().clone();
        async move {
            readiness::caught_up(&cluster, &replica).await;
            succession.checked().await;
            files.activate().await;
            deployments.catch_up().await;
            if let Some(directories) = &directories {
                directories.catch_up().await;
            }
            if let Some(database) = &database {
                database.started().await;
            }
            // Redis alone does not need this writer, which is chosen only once all nodes have the settings.
            if roles.placement.is_some() {
                roles.writer.started().await;
            }
            tokio::join!(
                roles.writer.redis().started(),
                roles.writer.databases().started()
            );
            supervisor.start().await;
            if supervisor.is_running() {
                health::announced_healthy(&cluster).await;
            }
            roles.placement.inspect(|placement| placement.start());
            database.inspect(|database| adoption::note_if_ready(&config, database));
            announce(&cluster, AnnouncedState::Active).await;
            systemd::notify("READY=1");
            listeners::release_unused();
            info!(took_ms = began.elapsed().as_millis(), "ready");
            attendance::expect(&cluster, &records, systemd::is_service()).await;
            if let Some(directories) = directories {
                withdraw_while_behind(&directories, &cluster).await;
            }
        }
    }

    /// Waits until an operator removes this node.
    fn removal(&self) -> impl Future<Output = Removed> + use<> {
        operations::apply::removed_meanwhile(self.cluster.clone(), self.records.clone())
    }

    /// Stops in order. Nothing that was acknowledged is lost, at whatever point it is
    /// cut off; every wait has an end.
    async fn stop(mut self, guard: Option<ShutdownGuard>, starts_again: bool, is_urgent: bool) {
        // The process of a promoted standby site goes on too.
        if !starts_again && !self.reloaded.borrow().node.is_standby_site() {
            systemd::notify("STOPPING=1");
        }
        let config = self.reloaded.borrow().clone();
        // This takes from the time for the requests, so that the service's stop timeout still suffices.
        let mut limit = config.shutdown_timeout();
        if !is_urgent {
            let began = Instant::now();
            let _ = timeout(limit / 2, self.forwarder.finish_transfers()).await;
            limit = limit.saturating_sub(began.elapsed());
        }
        self.files.stop();
        let can_hand_over = || {
            self.roles
                .primary
                .as_ref()
                .is_some_and(|it| it.can_hand_over())
        };
        let withdrawing = async {
            // The app still serves meanwhile, so a slow storage costs the visitors nothing.
            if can_hand_over() && !starts_again {
                flush_backup(&self.backups, Occasion::Handover).await;
                if let Some(placement) = &self.roles.placement {
                    placement.flush_code().await;
                }
            }
            // A node that is still catching up takes no traffic, and must not be listed as
            // one that can take some if need be.
            if self.cluster.metadata().announced == AnnouncedState::Active {
                announce(&self.cluster, AnnouncedState::Draining).await;
                sleep(config.gossip.interval * DRAIN_ROUNDS).await;
            }
        };
        let asking = async {
            match &self.voter {
                Some(voter) => voter.stops_with_all().await,
                None => false,
            }
        };
        let redis = self.roles.writer.redis().clone();
        let databases = self.roles.writer.databases().clone();
        let ((), is_joint, is_redis_joint, departure) = tokio::join!(
            withdrawing,
            asking,
            redis.stops_with_all(),
            databases.announce_stop()
        );
        self.draining.send_replace(true);
        let drain_began = Instant::now();
        let (drained, relayed) = tokio::join!(
            self.proxy.shutdown(limit),
            timeout(limit, async {
                self.tasks.until_ended(RELAY_TASK).await;
                self.tasks.until_ended(PORTS_TASK).await;
            }),
        );
        if relayed.is_err() {
            warn!("requests from other nodes were aborted at the shutdown timeout");
        }
        if drained.cut > 0 {
            warn!(
                requests = drained.cut,
                "requests were aborted at the shutdown timeout"
            );
        }
        if relayed.is_err() || drained.cut > 0 {
            self.requests_cut.store(true, Ordering::Relaxed);
            sleep(CUT_NOTICE).await;
        }
        // First, or the planned stop of the app would be reported as a failure.
        self.apps.supervisor().freeze_health();
        self.apps
            .finish_requests(limit.saturating_sub(drain_began.elapsed()))
            .await;
        if let Some(guard) = guard
            && let Err(error) = guard.release().await
        {
            warn!(%error, "cannot let systemd stop the app's units");
        }
        if let Some(placement) = &self.roles.placement {
            placement.stop().await;
        }
        self.apps
            .stop_local(limit.saturating_sub(drain_began.elapsed()))
            .await;
        if let Some(directories) = &self.directories {
            directories.flush().await;
        }
        if let Some(database) = &self.database {
            database.flush().await;
        }
        if is_joint && self.backups.continuous_place().is_some() {
            // The backup must end after their last writes to Redis and the files.
            self.apps
                .finish_all_requests(limit.saturating_sub(drain_began.elapsed()))
                .await;
        }
        if !starts_again && (is_joint || !can_hand_over()) {
            flush_backup(&self.backups, Occasion::End).await;
        }
        let resigning = async {
            if !is_joint {
                self.roles.writer.leave().await;
            }
            if let Some(voter) = &self.voter {
                voter.leave().await;
            }
        };
        let resigning = async { tokio::join!(resigning, databases.leave(&departure)) };
        if timeout(RESIGN_MAX, resigning).await.is_err() {
            warn!(
                "no other node has taken this node's role or vote; the cluster may wait for its return"
            );
        }
        if timeout(RESIGN_MAX, redis.leave(is_redis_joint))
            .await
            .is_err()
        {
            warn!(
                "no other node has taken this node's role or vote for Redis; it may wait for this node's return"
            );
        }
        tokio::join!(self.roles.writer.stop(), redis.stop(), databases.stop());
        basic_agent_app::database_server::remove_usual_units().await;
        self.replica.end_writes();
        if !self.replica.flush(FLUSH_MAX).await {
            warn!(
                "this node's last writes are not yet durable on its peers; they replicate when it returns"
            );
        }
        match timeout(LEAVE_MAX, self.cluster.leave()).await {
            Ok(Ok(report)) if !report.unconfirmed.is_empty() => {
                warn!(unconfirmed = ?report.unconfirmed, "not every member acknowledged that this node is leaving");
            }
            Ok(Ok(_)) => {}
            Ok(Err(error)) => warn!(%error, "could not leave the cluster gracefully"),
            Err(_) => warn!("could not leave the cluster gracefully: gossip is not responding"),
        }
        self.closing.send_replace(true);
        // The last answers of the API, the one to a request to leave among them.
        self.tasks.until_ended(API_TASK).await;
        if timeout(CLOSE_MAX, self.replica.shutdown()).await.is_err() {
            warn!("cannot close the store: its disk is not responding");
        }
        self.events.close().await;
        self.tasks.stop().await;
        info!("stopped");
    }
}

async fn flush_backup(backups: &CurrentBackups, occasion: Occasion) {
    if let Err(error) = backups.flush(occasion).await {
        warn!(%error, ?occasion, "the continuous backup lacks this writer's last writes");
    }
}

/// Keeps requests away while a wiped directory is refilled. Never returns.
async fn withdraw_while_behind(directories: &Directories, cluster: &Cluster) {
    loop {
        for (is_behind, state) in [
            (true, AnnouncedState::CatchingUp),
            (false, AnnouncedState::Active),
        ] {
            while directories.is_behind() != is_behind {
                sleep(Duration::from_millis(500)).await;
            }
            announce(cluster, state).await;
        }
    }
}

/// Announces a state, and waits until gossip has taken it up, within reason.
async fn announce(cluster: &Cluster, state: AnnouncedState) {
    let announced = cluster.set_metadata(|metadata| metadata.announced = state);
    match timeout(ANNOUNCE_MAX, announced).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => warn!(%error, ?state, "the new state could not be announced"),
        Err(_) => warn!(
            ?state,
            "the new state could not be announced: gossip is not responding"
        ),
    }
}
