//! One thing that the agent launches: the app, a service or a job. They differ only in their settings.
//!
//! This file launches, restarts and stops it. `checks`, `page` and `listening` probe it, `units` keeps its systemd units in order,
//! `boot` finds what else starts those, `container` prepares its containers, `output` holds its output, and `report` describes it.
//! `context` has what all of them share.

mod boot;
mod checks;
mod container;
pub mod context;
mod listening;
mod output;
mod page;
mod report;
mod strays;
mod supervised;
mod units;

use std::collections::VecDeque;
use std::io::{self, Write as _};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use basic_agent_cluster::instrumentation::logs;
use basic_agent_cluster::outbound::retry::RetryPolicy;
use basic_agent_cluster::stores::databases::SqliteFiles;
use basic_agent_config::{
    AppUrl, JobSettings, ProcessOverrides, RunOn, ServiceLaunch, ServiceSettings, WebhookUrl,
};
use basic_agent_types::autopilot::{ProcessState, ServiceKind};
use basic_agent_types::condition::Condition;
use basic_database::Primary;
use basic_os::process::{Options, Process, User};
use futures_util::future::join_all;
use rustix::process::Pid;
use tokio::net::{UnixStream, lookup_host};
use tokio::sync::{Mutex, RwLock, RwLockReadGuard, watch};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

use self::context::{Context, Variables, load_variables};
use self::output::{OnLine, Unconfirmed};
use self::units::UnitRun;
use crate::life_cycle::{LifeCycle, STABLE_AFTER};

/// A run of a scheduled job has its name in this variable. No response waits for the files of such a process.
pub const JOB_VARIABLE: &str = "BASIC_JOB";
const APP_BACKOFF: RetryPolicy =
    RetryPolicy::unlimited(Duration::from_millis(250), Duration::from_secs(30));
const BACKOFF: RetryPolicy =
    RetryPolicy::unlimited(Duration::from_millis(500), Duration::from_secs(60));
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a restart waits for an app on the writer that responds, but fails its health check.
const ERRING_MAX: Duration = Duration::from_secs(10);
/// How long the end of a run waits for its held output. The rest follows later.
const OUTPUT_MAX: Duration = Duration::from_secs(1);
const LAST_LINES: usize = 10;

#[derive(Debug)]
pub struct Service {
    context: Arc<Context>,
    pub(crate) kind: ServiceKind,
    pub name: String,
    /// The app's unit is in the context instead.
    launch: ServiceLaunch,
    /// That of the app is in the context instead.
    run_on: RunOn,
    has_schedule: bool,
    health: parking_lot::Mutex<Option<WebhookUrl>>,
    /// The settings with which it last passed its health check.
    passed_with: parking_lot::Mutex<Option<Arc<basic_agent_config::Config>>>,
    /// A change of these settings replaces it. The app has none.
    pub(crate) definition: Option<Definition>,
    /// Cancelled when it has been replaced or removed.
    pub(crate) retired: CancellationToken,
    overrides: ProcessOverrides,
    state: watch::Sender<State>,
    last_lines: watch::Sender<VecDeque<String>>,
    /// Only the app's is requested.
    page: page::FrontPage,
    /// Held for as long as it is meant to run on this node, or while a stray copy is stopped.
    turn: Mutex<()>,
    /// The agent holds this for reading while it listens on one of the service's ports.
    ports: RwLock<()>,
}

#[derive(Clone, Debug)]
struct State {
    /// Never `Running`, which follows from `life`.
    process: ProcessState,
    life: LifeCycle,
    pid: Option<i32>,
    restarts: u64,
    unit_crashes: u64,
    /// The failed runs that the agent itself has restarted.
    exits: u64,
    /// Cancelled to replace the process. A round lasts from one start or operator's restart to the next.
    round: Option<CancellationToken>,
    rounds: u64,
    /// It has a schedule, which this node follows.
    is_due_here: bool,
    /// When the scheduled run that is in progress began.
    run_began: Option<SystemTime>,
    unit_run: Option<UnitRun>,
    /// The process that a supervisor within the unit has started last, with the epoch of `life` that it has begun.
    inner_start: Option<(u64, basic_os::host::process::Process)>,
    problem: Option<Problem>,
}

/// What the guard of the units has found and cannot repair, with the cause.
#[derive(Clone, Debug, PartialEq)]
enum Problem {
    RunsOnStandby(String),
    UnitMissing(String),
    UnitEnabled { unit: String, cause: String },
    StartedAtBoot { unit: String, starter: String },
}

/// The settings of a service or a job.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Definition {
    /// Without its health check, which changes while it runs.
    Service(ServiceSettings),
    Job(JobSettings),
}

/// How one run ended.
pub(crate) enum Ending {
    NotStarted(io::Error),
    Exited(i32),
    /// It has no exit code if it was stopped before its launch.
    Stopped(Option<i32>),
}

struct Launch {
    words: Vec<String>,
    variables: Variables,
    options: Options,
}

impl State {
    fn process(&self) -> ProcessState {
        match self.process {
            ProcessState::Starting if self.life.has_been_ready() => ProcessState::Running,
            other => other,
        }
    }

    /// Enters a state in which there is no process to signal.
    fn enter(&mut self, process: ProcessState) {
        self.process = process;
        self.pid = None;
        self.unit_run = None;
    }
}

impl Service {
    pub(crate) fn app(context: Arc<Context>) -> Self {
        let command = context.launch.command.clone();
        let is_supervised = !command.words().is_empty();
        let container = context
            .compose()
            .and_then(|compose| compose.config.app.clone());
        let launch = container.map_or(ServiceLaunch::Command(command), ServiceLaunch::Container);
        let app = Self::new(context, ServiceKind::App, "app", launch);
        app.update(|state| {
            if is_supervised {
                state.life = LifeCycle::stopped(true);
            } else {
                state.life = LifeCycle::unsupervised();
                state.process = ProcessState::Unsupervised;
            }
        });
        app
    }

    pub(crate) fn configured(
        context: Arc<Context>,
        name: &str,
        settings: &ServiceSettings,
    ) -> Self {
        let is_timer = settings.unit().is_some_and(|unit| unit.ends_with(".timer"));
        let mut unchecked = settings.clone();
        let health = unchecked.health.take();
        let service = Self {
            run_on: settings.run_on,
            // On every node, systemd itself can follow the schedule.
            has_schedule: is_timer && settings.run_on == RunOn::Writer,
            health: health.into(),
            definition: Some(Definition::Service(unchecked)),
            overrides: settings.process.clone(),
            ..Self::new(context, ServiceKind::Service, name, settings.launch.clone())
        };
        service.update(|state| state.life = LifeCycle::stopped(settings.health.is_some()));
        service
    }

    pub(crate) fn job(context: Arc<Context>, name: &str, settings: &JobSettings) -> Self {
        let launch = ServiceLaunch::Command(settings.command.clone());
        Self {
            has_schedule: settings.schedule.is_some(),
            definition: Some(Definition::Job(settings.clone())),
            overrides: settings.process.clone(),
            ..Self::new(context, ServiceKind::Job, name, launch)
        }
    }

    fn new(context: Arc<Context>, kind: ServiceKind, name: &str, launch: ServiceLaunch) -> Self {
        Self {
            context,
            kind,
            name: name.to_owned(),
            launch,
            run_on: RunOn::Writer,
            has_schedule: false,
            health: parking_lot::Mutex::default(),
            definition: None,
            retired: CancellationToken::new(),
            overrides: ProcessOverrides::default(),
            state: watch::Sender::new(State {
                process: ProcessState::Stopped,
                life: LifeCycle::stopped(false),
                pid: None,
                restarts: 0,
                unit_crashes: 0,
                exits: 0,
                round: None,
                rounds: 0,
                is_due_here: false,
                run_began: None,
                unit_run: None,
                inner_start: None,
                problem: None,
            }),
            last_lines: watch::Sender::new(VecDeque::new()),
            passed_with: parking_lot::Mutex::default(),
            page: page::FrontPage::default(),
            turn: Mutex::default(),
            ports: RwLock::default(),
        }
    }

    pub fn is_app(&self) -> bool {
        self.kind == ServiceKind::App
    }

    pub fn is_supervised(&self) -> bool {
        self.state.borrow().process != ProcessState::Unsupervised
    }

    pub fn is_checked(&self) -> bool {
        self.state.borrow().life.is_checked()
    }

    /// Whether this node keeps it running now.
    pub(crate) fn is_kept_running(&self) -> bool {
        self.state.borrow().round.is_some()
    }

    /// Whether its process runs here, and is meant to go on.
    pub fn is_up(&self) -> bool {
        let state = self.state.borrow();
        state.life.is_up()
            && state
                .round
                .as_ref()
                .is_some_and(|round| !round.is_cancelled())
    }

    /// Waits until it has stopped here. It is not launched again before the result is dropped.
    pub async fn lend_ports(&self) -> RwLockReadGuard<'_, ()> {
        self.until(|state| state.round.is_none() && state.process == ProcessState::Stopped)
            .await;
        self.ports.read().await
    }

    /// Waits until it is meant to run here.
    pub async fn wants_ports(&self) {
        self.until(|state| state.round.is_some()).await;
    }

    /// Lets this node be chosen as the writer again, although it was failing when it last ran here.
    pub fn forget_failure(&self) {
        self.update(|state| state.life.forget_failure());
        // The output of that failure would be taken for the cause of the next one.
        self.last_lines.send_modify(VecDeque::clear);
    }

    pub fn has_schedule(&self) -> bool {
        self.has_schedule
    }

    /// When its scheduled run began, if one is in progress on this node.
    pub fn run_began(&self) -> Option<SystemTime> {
        self.state.borrow().run_began
    }

    pub fn is_on_writer(&self) -> bool {
        if self.is_app() {
            return self.context.is_app_on_writer();
        }
        self.run_on == RunOn::Writer
    }

    /// Its systemd service or timer.
    pub fn unit(&self) -> Option<&str> {
        match &self.launch {
            ServiceLaunch::Unit(unit) => Some(unit),
            _ if self.is_app() => self.context.surroundings.unit.as_deref(),
            _ => None,
        }
    }

    /// The source of its lines in the log store.
    pub(crate) fn source(&self) -> String {
        match self.kind {
            ServiceKind::App => "stdout".to_owned(),
            ServiceKind::Job => format!("job:{}", self.name),
            _ => format!("service:{}", self.name),
        }
    }

    /// Checks it, guards its units and follows their journal. Returns only if it has nothing to watch.
    pub(crate) async fn watch(&self) {
        tokio::join!(
            self.keep_checking(),
            self.watch_page(),
            self.watch_ports(),
            self.guard(),
            self.follow_journal()
        );
    }

    /// Launches it again after each exit, until `over`. Returns once it is gone.
    ///
    /// `run` must call [`Service::run_once`] with its argument.
    pub(crate) async fn keep_running<F: Future<Output = Ending>>(
        &self,
        over: &CancellationToken,
        run: impl Fn(CancellationToken) -> F,
    ) {
        let _turn = self.turn.lock().await;
        let rounds = async {
            while !over.is_cancelled() {
                let round = over.child_token();
                let opening = self.opening();
                self.update(|state| {
                    state.enter(ProcessState::Starting);
                    state.life.begin(Instant::now());
                    state.life.expect_ports(opening);
                    state.round = Some(round.clone());
                    state.rounds += 1;
                });
                let mut short_runs: u32 = 0;
                while !round.is_cancelled() {
                    let began = Instant::now();
                    let ending = run(round.clone()).await;
                    let is_short = began.elapsed() < STABLE_AFTER;
                    short_runs = if is_short {
                        short_runs.saturating_add(1)
                    } else {
                        1
                    };
                    if !round.is_cancelled() {
                        round
                            .run_until_cancelled(self.back_off(ending, short_runs))
                            .await;
                    }
                }
            }
        };
        let ending = async {
            over.cancelled().await;
            // The next writer must know that a diverted front page has not come with its host.
            let diversion = self.check_page(false).await.err();
            self.update(|state| {
                if let Some(fault) = diversion.filter(|_| self.is_on_writer()) {
                    state.life.fail(fault, 1);
                }
                state.round = None;
                state.life.stop(Instant::now());
            });
        };
        // The stop is recorded before the end of the process resets its checks.
        tokio::join!(biased; ending, rounds);
        self.remove_running_containers().await;
        self.update(|state| state.enter(ProcessState::Stopped));
    }

    /// Like [`Service::keep_running`], where nothing else is to be done for a run.
    pub(crate) async fn run(&self, over: &CancellationToken) {
        self.keep_running(over, |stop| async move { self.run_once(&stop).await })
            .await;
    }

    /// Marks it as meant for this node, for as long as `following` follows its schedule.
    pub(crate) async fn follow(&self, following: impl Future<Output = ()>) {
        let _turn = self.turn.lock().await;
        self.update(|state| state.is_due_here = true);
        following.await;
        self.update(|state| state.is_due_here = false);
    }

    /// Waits until nothing keeps it running.
    pub(crate) async fn stopped(&self) {
        drop(self.turn.lock().await);
    }

    /// Begins to replace its process, if this node keeps it running. Returns the number of the round that ends.
    pub(crate) fn restart(&self) -> Option<u64> {
        let opening = self.opening();
        self.update(|state| {
            state.life.forget_failure();
            state.round.as_ref()?.cancel();
            state.life.begin(Instant::now());
            state.life.expect_ports(opening);
            Some(state.rounds)
        })
    }

    /// Waits for the launch after that round, and then at most `limit` until the process is ready or has exited.
    pub(crate) async fn await_launch(&self, round: u64, limit: Duration) {
        self.until(|state| state.rounds > round || round > 0 && state.round.is_none())
            .await;
        let settled = async {
            let mut state = self.state.subscribe();
            // A unit that systemd restarts after each crash never leaves the state `Starting`.
            while state.borrow_and_update().process() == ProcessState::Starting
                && !self.has_crashed()
            {
                let _ = state.changed().await;
            }
        };
        // The writer's app gets all requests once it responds, so its errors are not waited out.
        let erring = async {
            self.until(|state| {
                self.is_app() && self.is_on_writer() && state.life.checks.has_responded
            })
            .await;
            sleep(ERRING_MAX).await;
        };
        tokio::select! {
            _ = timeout(limit, settled) => {}
            () = erring => {}
        }
    }

    /// Launches it, and returns once it has exited or `stop` has ended it.
    pub(crate) async fn run_once(&self, stop: &CancellationToken) -> Ending {
        if self.has_schedule {
            self.update(|state| state.run_began = Some(SystemTime::now()));
        }
        let ending = match stop.run_until_cancelled(self.prepare()).await {
            Some(Ok(launch)) if !stop.is_cancelled() => self.spawn(launch, stop).await,
            Some(Err(error)) => Ending::NotStarted(error),
            _ => Ending::Stopped(None),
        };
        if self.has_schedule {
            self.update(|state| {
                state.enter(ProcessState::Stopped);
                state.run_began = None;
            });
        }
        ending
    }

    fn has_crashed(&self) -> bool {
        let described = self.describe();
        matches!(Condition::of(&described), Condition::Crashed(_))
            && Condition::is_decided(&described)
    }

    /// How long it took to pass its health check or to open its ports after its last start.
    pub(crate) fn start_duration(&self) -> Option<Duration> {
        let took = self.state.borrow().life.start_duration();
        took.filter(|_| self.delays_node())
    }

    pub(crate) fn tick(&self, now: Instant) {
        let limit = self.context.start_timeout();
        let may_release = self.state.borrow().life.starting_since().is_some()
            && self.is_app()
            && self.is_on_writer()
            && (self.context.has_web_server() || self.is_front());
        let has_changed = self.state.send_if_modified(|state| {
            let before = state.life.phase();
            state.life.tick(now, limit);
            may_release && state.life.note_overdue(now) || state.life.phase() != before
        });
        if has_changed {
            self.context.changed.send_replace(());
        }
    }

    async fn prepare(&self) -> io::Result<Launch> {
        if self.context.shared_variables.borrow().is_none() {
            self.update(|state| state.enter(ProcessState::Waiting));
        }
        let mut variables = self.context.variables().await;
        // A restart, a crash or a change of writer during a deployment must not load half of each version.
        let _ = (self.context.is_updating.subscribe())
            .wait_for(|is_updating| !is_updating)
            .await;
        drop(self.ports.write().await);
        let mut options = self.context.options();
        options.stop_timeout = self.stop_timeout().await;
        options.lease = (self.context.lease.get().cloned()).filter(|_| self.is_on_writer());
        options.unit = self.launched_unit().await?;
        self.end_strays().await;
        let words = match (&options.unit, &self.launch) {
            (_, ServiceLaunch::Container(name)) => {
                return self.prepare_container(name, options).await;
            }
            (Some(unit), _) | (None, ServiceLaunch::Unit(unit)) => {
                vec!["systemctl".to_owned(), "start".to_owned(), unit.clone()]
            }
            (None, ServiceLaunch::Command(command)) => command.words().to_vec(),
        };
        // Otherwise the health checks would vouch for another server. A unit may have a web server in front.
        if self.is_app() && options.unit.is_none() && self.is_port_taken().await {
            let url = self.url();
            return Err(io::Error::other(format!(
                "{url} is in use by another process; stop it, or change [app] url"
            )));
        }
        let own = self.overrides.clone();
        if let Some(name) = own.user {
            let found = spawn_blocking(move || User::find(&name)).await?;
            let reworded = |error: io::Error| error.to_string().replace("[app]", &self.table());
            options.user = found.map_err(|error| io::Error::other(reworded(error)))?;
        }
        if let Some(path) = own.environment_file {
            variables.extend(load_variables(path).await?);
        }
        if self.kind == ServiceKind::Job && self.has_schedule {
            variables.extend([(JOB_VARIABLE.into(), self.name.as_str().into())]);
        }
        options.directory = own.working_dir.or(options.directory);
        Ok(Launch {
            words,
            variables,
            options,
        })
    }

    /// What replicates the SQLite files that it may write.
    pub(crate) fn pages(&self) -> Option<&Primary> {
        let beside_server = self
            .context
            .databases
            .sqlite_files()
            .map(SqliteFiles::pages);
        let pages = beside_server.or(self.context.primary.as_ref());
        pages.filter(|pages| pages.holds_responses() && self.is_on_writer())
    }

    async fn spawn(&self, launch: Launch, stop: &CancellationToken) -> Ending {
        let mut record = self.recorder();
        let publish: OnLine = Box::new(move |line: &[u8]| {
            record(line);
            let _ = io::stdout().write_all(&[line, b"\n"].concat());
        });
        let Some(pages) = self.pages() else {
            return self.spawn_with(launch, publish, stop).await;
        };
        let unconfirmed = match self.kind {
            ServiceKind::Job => Unconfirmed::Withhold,
            _ => Unconfirmed::Mark,
        };
        let (on_line, published) = match output::hold(pages.clone(), unconfirmed, publish) {
            Ok(held) => held,
            Err(error) => return Ending::NotStarted(error),
        };
        let ending = self.spawn_with(launch, on_line, stop).await;
        let _ = timeout(OUTPUT_MAX, published).await;
        ending
    }

    async fn spawn_with(
        &self,
        launch: Launch,
        on_line: OnLine,
        stop: &CancellationToken,
    ) -> Ending {
        let stop_timeout = launch.options.stop_timeout;
        let spawned = Process::spawn_with(&launch.words, launch.variables, launch.options, on_line);
        let mut process = match spawned {
            Ok(process) => process,
            Err(error) => return Ending::NotStarted(error),
        };
        self.update(|state| state.enter(ProcessState::Starting));
        let running = async {
            let pid = process.pid().await.map(Pid::as_raw_pid);
            if self.is_app() {
                info!(pid, "launched the app");
            } else if !self.has_schedule {
                info!(pid, service = self.name, "launched a service");
            }
            self.update(|state| {
                state.pid = pid;
                if pid.is_some() && self.unit().is_none() {
                    state.life.launch(Instant::now());
                }
            });
            tokio::select! {
                code = process.wait() => code,
                never = self.follow_unit() => match never {},
            }
        };
        if let Some(code) = stop.run_until_cancelled(running).await {
            return Ending::Exited(code);
        }
        self.update(|state| {
            state.enter(ProcessState::Stopping);
            state.life.lose(Instant::now());
        });
        let began = Instant::now();
        let code = process.end().await;
        if began.elapsed() >= stop_timeout {
            warn!(
                ?stop_timeout,
                "{} did not stop in time, and was killed. If it was still finishing its work, raise its stop_timeout; if it ignores the stop signal, correct its command",
                self.title()
            );
        }
        Ending::Stopped(Some(code))
    }

    /// Never returns if the app is in a crash loop. The others are always tried again, because no other node is.
    async fn back_off(&self, ending: Ending, short_runs: u32) {
        let reason = match ending {
            // A job may process what is pending and exit, which is no failure.
            Ending::Exited(0) if self.kind == ServiceKind::Job => {
                self.update(|state| {
                    state.life.begin(Instant::now());
                    state.enter(ProcessState::Backoff);
                });
                return sleep(BACKOFF.backoff(short_runs)).await;
            }
            Ending::Exited(_) if self.was_ended_by_operator().await => {
                warn!(
                    "a command of Compose has stopped {}; restarting it",
                    self.title()
                );
                self.let_front_wait();
                self.update(|state| {
                    state.life.lose(Instant::now());
                    state.enter(ProcessState::Backoff);
                    state.restarts += 1;
                });
                return sleep(APP_BACKOFF.backoff(short_runs)).await;
            }
            Ending::NotStarted(error) => error.to_string(),
            Ending::Exited(code) => format!("{} exited with code {code}", self.program()),
            Ending::Stopped(_) => return,
        };
        let restarts_max = u32::from(self.context.launch.restarts_max);
        let failures = self.update(|state| {
            state.life.exit(Instant::now(), reason.clone());
            state.exits += 1;
            state.enter(ProcessState::Backoff);
            state.life.exits()
        });
        if self.is_app() && failures > restarts_max {
            error!(
                reason,
                failures, "the app is in a crash loop; run `basic-agent restart` once it is fixed"
            );
            self.update(|state| {
                state.life.give_up();
                state.enter(ProcessState::CrashLoop);
            });
            return std::future::pending().await;
        }
        let policy = if self.is_app() { APP_BACKOFF } else { BACKOFF };
        let backoff = policy.backoff(failures.max(1));
        let backoff_ms = backoff.as_millis();
        warn!(reason, backoff_ms, "{} failed; restarting it", self.title());
        sleep(backoff).await;
        self.update(|state| state.restarts += 1);
    }

    /// Stores a line of its output.
    fn recorder(&self) -> impl FnMut(&[u8]) + Send + use<> {
        let source = self.source();
        let last_lines = self.last_lines.clone();
        move |line: &[u8]| {
            logs::append(&source, line);
            last_lines.send_modify(|lines| {
                if lines.len() == LAST_LINES {
                    lines.pop_front();
                }
                lines.push_back(String::from_utf8_lossy(line).into_owned());
            });
        }
    }

    fn program(&self) -> &str {
        match (self.unit(), &self.launch) {
            (None, ServiceLaunch::Command(command)) => {
                command.words().first().map_or("", String::as_str)
            }
            (_, ServiceLaunch::Container(name)) => name,
            (unit, _) => unit.unwrap_or_default(),
        }
    }

    fn url(&self) -> AppUrl {
        self.context.settings.borrow().app.url.clone()
    }

    async fn is_port_taken(&self) -> bool {
        let url = self.url();
        let connecting = async {
            match (&url, url.host_port()) {
                (AppUrl::Unix(path), _) => UnixStream::connect(path).await.is_ok(),
                (_, Some(address)) => {
                    let found = lookup_host(address.to_string()).await;
                    let attempts = found.into_iter().flatten().map(basic_os::direct::connect);
                    join_all(attempts).await.iter().any(Result::is_ok)
                }
                (_, None) => false,
            }
        };
        timeout(CONNECT_TIMEOUT, connecting).await == Ok(true)
    }

    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut result = None;
        self.state.send_modify(|state| result = Some(change(state)));
        self.context.changed.send_replace(());
        result.expect("send_modify calls its argument")
    }

    async fn until(&self, condition: impl Fn(&State) -> bool) {
        let mut state = self.state.subscribe();
        let _ = state.wait_for(condition).await;
    }
}
