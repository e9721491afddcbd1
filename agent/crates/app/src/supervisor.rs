//! Runs this node's app, services and jobs, and derives the node's health from them.
//!
//! It starts those that run on every node. [`crate::placement`] decides when the others run.

use std::future::pending;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime};
use std::{env, fmt, io};

use basic_agent_cluster::conditions::{Conditions, Observer};
use basic_agent_cluster::health::LocalHealth;
use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_cluster::records::Records;
use basic_agent_cluster::stores::databases::Databases;
use basic_agent_config::{Config, RunOn};
use basic_agent_types::autopilot::{AppProcess, Phase, ProcessState, ServiceProcess};
use basic_agent_types::candidacy::{ConditionKind, NodeCondition};
use basic_agent_types::finding::Finding;
use basic_balancer::Target;
use basic_balancer::probe::AppState;
use basic_database::Primary;
use basic_os::pace;
use basic_os::process::User;
use basic_os::unit::{self, Unit};
use futures_util::future::join_all;
use rustix::process::{Pid, Signal, kill_process};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::CALL_TIMEOUT;
use crate::health::{self, Verdict};
use crate::life_cycle::expected_start;
use crate::proxies::DRAIN_MAX;
use crate::service::Service;
pub use crate::service::context::Surroundings;
use crate::service::context::{Context, Variables};

mod examination;
mod tasks;

pub(crate) use self::tasks::is_kept;

/// How long a starting app delays the node's readiness.
const STARTUP_WAIT: Duration = Duration::from_secs(30);
/// A restart has succeeded only if each service without a health check keeps running for this long.
const SETTLING_TIME: Duration = Duration::from_secs(1);
/// A host's first start is slower, because it reads the code from the disk and compiles it.
const COLD_FACTOR: u32 = 2;
const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// The packaged unit's `ExecStopPost=` kills the units that this file in its state directory lists.
const LEASED_UNITS: &str = "leased-units";

/// What a supervisor is built from.
#[derive(Debug)]
pub struct Parts {
    /// The settings in force, which change on reload.
    pub reloaded: watch::Receiver<Arc<Config>>,
    /// Where the app listens.
    pub app: Target,
    /// The account of the app, the services and the jobs. `None` is the agent's own.
    pub user: Option<User>,
    /// Where and how they run.
    pub surroundings: Surroundings,
    /// Receives the app's conditions, and has those of the other nodes.
    pub conditions: Conditions,
    /// Stores how the app and its services usually behave.
    pub records: Records,
    /// It is asked about locks when the app fails.
    pub primary: Option<Primary>,
    /// The further database servers. They are asked about locks too, and a new writer's processes wait for them.
    pub databases: Databases,
}

/// This node's app, services and jobs. Without `[app] command` or `unit`, it only probes the app.
#[derive(Debug)]
pub struct Supervisor {
    pub context: Arc<Context>,
    app: Arc<Service>,
    /// The app, and then the services and the jobs.
    tasks: watch::Sender<Vec<Arc<Service>>>,
    /// The services that are containers, which only a restart of the agent changes.
    containers: Vec<Arc<Service>>,
    /// This node runs the writer's services now.
    pub is_placed: watch::Sender<bool>,
    health: watch::Sender<LocalHealth>,
    /// How many restarts make requests wait.
    restarts: AtomicUsize,
    /// The report of a shared symptom that another node has yet to act on.
    shared_symptom: parking_lot::Mutex<Option<NodeCondition>>,
    started: CancellationToken,
    frozen: CancellationToken,
    stopped: CancellationToken,
}

/// Makes this node's requests go to another node or wait, until it is dropped.
pub struct Restarting<'a>(&'a Supervisor);

impl Supervisor {
    /// Returns the handle and its task. The app starts with [`Supervisor::start`].
    pub fn new(settings: &Config, parts: Parts) -> (Arc<Self>, impl Future<Output = ()> + use<>) {
        let launch = settings.launch.clone();
        let context = Arc::new(Context {
            node: parts.conditions.cluster().identity().id.to_string(),
            shared_variables: watch::Sender::new(launch.environment.is_none().then(Vec::new)),
            launch,
            app: parts.app,
            settings: parts.reloaded,
            user: parts.user,
            surroundings: parts.surroundings,
            lease: OnceLock::new(),
            is_app_on_writer: settings.run_on == RunOn::Writer,
            proxies: OnceLock::new(),
            withdrawal: watch::Sender::new(None),
            conditions: parts.conditions,
            records: parts.records,
            primary: parts.primary,
            databases: parts.databases,
            blame: watch::Sender::default(),
            is_migrating: watch::Sender::new(false),
            is_updating: watch::Sender::new(false),
            are_relays_reachable: watch::Sender::new(false),
            forwarded: crate::connections::Connections::default(),
            services: OnceLock::new(),
            changed: watch::Sender::new(()),
            watched: watch::Sender::default(),
            sampled: watch::Sender::default(),
        });
        let mut services = vec![Arc::new(Service::app(context.clone()))];
        for (name, settings) in &settings.services {
            services.push(Arc::new(Service::configured(
                context.clone(),
                name,
                settings,
            )));
        }
        let _ = (context.services).set(services.iter().map(Arc::downgrade).collect());
        for (name, settings) in &settings.jobs {
            services.push(Arc::new(Service::job(context.clone(), name, settings)));
        }
        let this = Arc::new(Self {
            context,
            app: services[0].clone(),
            containers: services
                .iter()
                .filter(|service| service.container().is_some())
                .cloned()
                .collect(),
            tasks: watch::Sender::new(services),
            is_placed: watch::Sender::new(false),
            health: watch::Sender::new(LocalHealth::new(AppState::Unknown, SystemTime::now())),
            shared_symptom: parking_lot::Mutex::default(),
            restarts: AtomicUsize::new(0),
            started: CancellationToken::new(),
            frozen: CancellationToken::new(),
            stopped: CancellationToken::new(),
        });
        (Arc::clone(&this), async move {
            tokio::join!(
                this.watch_services(),
                this.frozen.run_until_cancelled(this.publish_health()),
                this.frozen.run_until_cancelled(this.examine_failures()),
                this.list_leased_units(),
                this.run_on_every_node(),
            );
            pending::<()>().await;
        })
    }

    /// Launches what runs on every node, and waits a bounded time until it is healthy or has failed.
    pub async fn start(&self) {
        self.started.cancel();
        // A node that is unfit to serve launches nothing until a deployment has repaired it.
        if *self.context.is_updating.borrow() {
            return;
        }
        let services = self.kept(false);
        join_all(
            services
                .iter()
                .map(|service| service.await_launch(0, STARTUP_WAIT)),
        )
        .await;
        if self.status().state == ProcessState::Starting && !self.follows_writer() {
            let url = self.context.settings.borrow().app.url.to_string();
            warn!(
                url,
                "the app is not healthy yet; check its port and [app] health"
            );
        }
    }

    /// Whether it has launched the app, and the app has passed a health check.
    pub fn is_running(&self) -> bool {
        self.status().state == ProcessState::Running
    }

    /// Sets the variables of the next launch.
    pub fn set_environment(&self, variables: Variables) {
        self.context.shared_variables.send_replace(Some(variables));
    }

    /// Signals the app's main process. An app that is not running has nothing to reload.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        let pid = self.status().pid.and_then(Pid::from_raw);
        match (pid, self.app().unit()) {
            (None, _) => Ok(()),
            (Some(_), Some(name)) => unit::signal(name, signal.as_raw()),
            (Some(pid), None) => Ok(kill_process(pid, signal)?),
        }
    }

    /// The health of the app and its services together. Only a new verdict notifies.
    pub fn health(&self) -> watch::Receiver<LocalHealth> {
        self.health.subscribe()
    }

    /// Keeps the health as it is, so that the planned stop of the app is not reported as a failure.
    pub fn freeze_health(&self) {
        self.frozen.cancel();
    }

    /// Takes the app out of rotation for a reason, or puts it back. The node then is not preferred as the writer.
    pub fn withdraw(&self, reason: Option<NodeCondition>) {
        self.context.withdrawal.send_replace(reason);
        self.context.changed.send_replace(());
    }

    /// Why the app is out of rotation on purpose. The requests for an app on the writer wait for a restart instead.
    pub fn withdrawal(&self) -> Option<NodeCondition> {
        let life = self.app.part().life;
        // An app that responds has started, whatever its health check says.
        let has_started = life.starting_since().is_some() && life.checks.has_responded;
        let is_restarting =
            self.restarts.load(SeqCst) > 0 && !self.context.is_app_on_writer() && !has_started;
        let restart = is_restarting.then(|| health::restarting(ConditionKind::Withdrawn));
        self.context.withdrawal.borrow().clone().or(restart)
    }

    /// Waits a short time until the proxies have heard of a [`Restarting`], and the requests in flight have ended.
    pub async fn await_held(&self) {
        if let Some(proxies) = self.context.proxies.get() {
            proxies
                .await_all(&self.context.node, DRAIN_MAX, |traffic| {
                    !traffic.is_open && traffic.in_flight == 0
                })
                .await;
        }
    }

    pub fn is_started(&self) -> bool {
        self.started.is_cancelled()
    }

    pub fn app(&self) -> &Arc<Service> {
        &self.app
    }

    pub fn status(&self) -> AppProcess {
        self.app().status()
    }

    /// Everything that this node's agent launches.
    pub fn describe(&self) -> Vec<ServiceProcess> {
        let supervised = self.all().filter(|service| service.is_supervised());
        supervised.map(|service| service.describe()).collect()
    }

    /// How long visitors should wait for a new version of the code or of a shared file to start, before the old one returns.
    ///
    /// If the app does not serve now, giving up early would help nobody.
    pub fn trial_timeout(&self) -> Duration {
        self.trial_timeout_by(1)
    }

    /// Like [`Self::trial_timeout`], for a host that may never have run the app.
    pub fn cold_trial_timeout(&self) -> Duration {
        self.trial_timeout_by(COLD_FACTOR)
    }

    fn trial_timeout_by(&self, slowdown: u32) -> Duration {
        let start_timeout = self.context.start_timeout();
        if !self.is_running() {
            return start_timeout;
        }
        let slowest = self
            .all()
            .filter_map(|service| service.start_duration())
            .max();
        let expected = slowest.map_or(start_timeout, |took| {
            expected_start(took * slowdown, start_timeout)
        });
        self.context.trial_timeout().unwrap_or(expected)
    }

    /// Whether the agent launches the app, and only on the writer.
    pub(crate) fn follows_writer(&self) -> bool {
        self.app().is_supervised() && self.app().is_on_writer()
    }

    /// The app and the services that are containers, with their names in the project.
    pub(crate) fn containers(&self) -> impl Iterator<Item = (&str, &Service)> {
        self.containers
            .iter()
            .filter_map(|service| Some((service.container()?, &**service)))
    }

    /// The app and the services that keep running, either only on the writer or on every node.
    pub fn kept(&self, is_on_writer: bool) -> Vec<Arc<Service>> {
        self.all()
            .filter(|task| is_kept(task, is_on_writer))
            .collect()
    }

    /// Call it when the code or a file changes before the first launch. A unit that runs on all nodes outlives a killed agent,
    /// or starts at boot, and that launch would leave it running with what it has loaded.
    pub async fn stop_leftover_units(&self) {
        if self.is_started() {
            return;
        }
        for service in self.kept(false) {
            service.stop_unit().await;
        }
    }

    /// Holds all launches until `is_updating` is cleared, and stops what would otherwise load half of an update.
    pub async fn begin_update(&self) {
        self.context.is_updating.send_replace(true);
        self.stop_leftover_units().await;
        let services = Vec::from_iter(self.all());
        join_all(services.iter().map(|service| service.end_crash_loop())).await;
    }

    /// Stops everything for good.
    pub(crate) async fn stop(&self) {
        let _drained = self.context.forwarded.drain().await;
        self.stopped.cancel();
        for service in self.kept(false) {
            service.stopped().await;
        }
    }

    /// Replaces the processes of the app, the services and the workers. Returns when the new ones are ready or have
    /// failed, or `limit` after their launch.
    pub(crate) async fn launch(&self, limit: Duration) -> AppProcess {
        let services = Vec::from_iter(self.all());
        let is_serving = services
            .iter()
            .any(|service| service.delays_node() && service.is_kept_running());
        let mut restarting = is_serving.then(|| Restarting::new(self));
        if is_serving {
            let _ = timeout(limit, self.await_held()).await;
        }
        let drained = self.context.forwarded.drain().await;
        let mut launches = Vec::new();
        let mut stopped = Vec::new();
        for service in services {
            match service.restart() {
                Some(round) => {
                    launches.push(async move { await_settled(&service, round, limit).await });
                }
                None => stopped.push(service),
            }
        }
        // From here on, the life cycles make the requests for an app on the writer wait.
        restarting.take_if(|_| self.context.is_app_on_writer());
        drop(drained);
        join_all(launches).await;
        // The writer's own services may have begun to start meanwhile, and must not be judged before they are ready.
        stopped.retain(|service| service.phase() == Phase::Starting);
        let late = stopped
            .iter()
            .map(|service| await_settled(service, 0, limit));
        let _ = timeout(limit, join_all(late)).await;
        drop(restarting);
        self.status()
    }

    /// Never returns.
    async fn watch_services(&self) {
        let watch = |service: Arc<Service>, retired: CancellationToken| async move {
            retired.run_until_cancelled(service.watch()).await;
        };
        self.run_each(&CancellationToken::new(), watch).await;
    }

    async fn run_on_every_node(&self) {
        self.started.cancelled().await;
        let run = |service: Arc<Service>, stop| async move {
            if is_kept(&service, false) {
                service.run(&stop).await;
            }
        };
        self.run_each(&self.stopped, run).await;
    }

    async fn publish_health(&self) {
        let mut changed = self.context.changed.subscribe();
        loop {
            self.update_health();
            let _ = pace::until_tick(TICK_INTERVAL, changed.changed()).await;
        }
    }

    fn update_health(&self) {
        let now = Instant::now();
        self.all().for_each(|service| service.tick(now));
        self.forget_shared_failures(now);
        // Read before the life cycles, which take over from it.
        let is_restarting = self.restarts.load(SeqCst) > 0;
        let withdrawal = self.withdrawal();
        let services = self.services();
        let checked = services.iter().filter(|service| service.is_checked());
        let parts = Vec::from_iter(checked.map(|service| service.part()));
        let blame = *self.context.blame.borrow();
        let mut conditions = match withdrawal {
            Some(withdrawal) => vec![withdrawal],
            None if self.context.is_app_on_writer() => {
                health::of_writer(&parts, is_restarting, blame, now)
            }
            None => health::of_any_node(&parts),
        };
        if conditions.is_empty() && services.iter().any(|service| service.is_opening(now)) {
            conditions.push(health::opening(self.context.is_app_on_writer()));
        }
        conditions.extend(self.app().page_condition());
        let others = || self.context.others();
        health::repeat_shared_symptom(&mut conditions, &mut self.shared_symptom.lock(), others);
        let Verdict {
            state,
            hold,
            cause,
            reason,
        } = Verdict::of(&conditions);
        self.context.conditions.report(Observer::App, conditions);
        let checks = &parts[0].life.checks;
        self.health.send_if_modified(|health| {
            let is_new = health.state != state
                || health.hold != hold
                || hold.is_some() && health.reason != reason;
            if health.state != state {
                info!(app = %self.context.app, ?state, ?hold, error = reason.as_deref(), "app health changed");
                health.since = SystemTime::now();
            }
            health.state = state;
            health.hold = hold;
            health.cause = cause;
            health.reason = reason;
            health.consecutive_failures = checks.failed;
            health.latency = checks.latency;
            is_new
        });
    }

    /// systemd kills the reapers together with the agent, so they cannot enforce the lease then.
    async fn list_leased_units(&self) {
        let Some(directories) = env::var_os("STATE_DIRECTORY") else {
            return;
        };
        let Some(directory) = env::split_paths(&directories).next() else {
            return;
        };
        let mut tasks = self.tasks.subscribe();
        loop {
            let mut names = String::new();
            let mut is_complete = true;
            let mut services = self.services();
            services.retain(|service| service.is_on_writer());
            for service in &services {
                match leased_unit(service).await {
                    Ok(unit) => names.extend(
                        unit.iter()
                            .flat_map(Unit::names)
                            .flat_map(|name| [name, "\n"]),
                    ),
                    Err(_) => {
                        is_complete = false;
                        names.extend(service.unit().into_iter().flat_map(|name| [name, "\n"]));
                    }
                }
            }
            if let Err(error) = write_list(&directory.join(LEASED_UNITS), &names) {
                warn!(%error, "cannot list the units that systemd must kill together with the agent");
            }
            // systemd may be too busy to respond while the host boots.
            let limit = if is_complete {
                Duration::MAX
            } else {
                CALL_TIMEOUT
            };
            let _ = timeout(limit, tasks.changed()).await;
        }
    }
}

/// Waits for the launch after `round`. A service without a health check must then keep running for a moment.
async fn await_settled(service: &Service, round: u64, limit: Duration) {
    service.await_launch(round, limit).await;
    if !service.is_checked() {
        sleep(SETTLING_TIME).await;
        service.look_at_unit().await;
    }
}

async fn leased_unit(service: &Service) -> std::io::Result<Option<Unit>> {
    match service.launched_unit().await? {
        Some(name) => Unit::try_find(&name).await.map(Some),
        None => Ok(None),
    }
}

impl<'a> Restarting<'a> {
    pub fn new(supervisor: &'a Supervisor) -> Self {
        supervisor.restarts.fetch_add(1, SeqCst);
        supervisor.context.changed.send_replace(());
        Self(supervisor)
    }
}

impl Drop for Restarting<'_> {
    fn drop(&mut self) {
        self.0.restarts.fetch_sub(1, SeqCst);
        self.0.context.changed.send_replace(());
    }
}

impl Monitored for Supervisor {
    fn findings(&self) -> Vec<Finding> {
        self.services()
            .iter()
            .flat_map(|service| service.findings())
            .collect()
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let status = self.status();
        encoder.counter(
            "app_restarts",
            "Automatic restarts of the supervised app.",
            status.restarts,
        )?;
        encoder.flag(
            "app_crash_loop",
            "Whether the agent has stopped restarting the app.",
            status.state == ProcessState::CrashLoop,
        )?;
        let services = self
            .services()
            .into_iter()
            .filter(|service| !service.is_app());
        let failing = services
            .filter(|service| service.phase() == Phase::Failing)
            .count();
        encoder.gauge(
            "services_failing",
            "Services of this node that keep exiting or fail their health check.",
            u32::try_from(failing).unwrap_or(u32::MAX),
        )
    }
}

fn write_list(path: &Path, names: &str) -> io::Result<()> {
    if names.is_empty() && !path.exists() {
        return Ok(());
    }
    basic_os::atomic::replace(path, names.as_bytes())
}
