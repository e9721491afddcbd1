//! Runs `[app] command` or `unit` on this node, restarts it with backoff, and gives up on a crash loop.

use std::collections::VecDeque;
use std::fmt;
use std::future::pending;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use basic_agent_api_types::autopilot::{AppProcess, ProcessState};
use basic_agent_api_types::exact::{Finding, Kind};
use basic_agent_config::{AppUrl, ApplicationConfig, Config, LaunchConfig};
use basic_agent_control::instrumentation::{Encoder, Monitored};
use basic_agent_http::retry::RetryPolicy;
use basic_agent_observe::logs;
use basic_agent_wiring::settings;
use basic_balancer::Target;
use basic_balancer::probe::{AppHealth, Probe};
use basic_os::unit::{self, Unit};
use rustix::process::{Pid, Signal, kill_process};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{sleep, timeout};
use tracing::{error, info, warn};

use crate::process::{Lease, Options, Process, User};

const BACKOFF: RetryPolicy =
    RetryPolicy::unlimited(Duration::from_millis(250), Duration::from_secs(30));
/// An app that has been healthy for this long is not in a crash loop.
const STABLE_AFTER: Duration = Duration::from_secs(30);
/// How long a starting app delays the node's readiness.
const STARTUP_WAIT: Duration = Duration::from_secs(30);
const STARTUP_PROBE_INTERVAL: Duration = Duration::from_millis(200);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a standby checks that nobody has started the app.
const STANDBY_CHECK_INTERVAL: Duration = Duration::from_secs(5);
const LAST_LINES: usize = 10;
const LINE_CHARS_MAX: usize = 300;

type Variables = Vec<(String, String)>;

/// This node's app. Without `[app] command` it does nothing.
#[derive(Debug)]
pub struct Supervisor {
    config: LaunchConfig,
    url: AppUrl,
    app: Target,
    /// The health check can be reloaded.
    settings: watch::Receiver<Arc<Config>>,
    status: watch::Sender<AppProcess>,
    /// `None` while the shared file is missing.
    variables: watch::Sender<Option<Variables>>,
    /// The state to enter, `Starting` or `Stopped`, and a channel that signals when the old process
    /// has exited.
    requests: mpsc::Sender<(ProcessState, oneshot::Sender<()>)>,
    /// The released [`Supervisor::run_as`] sets it late.
    user: OnceLock<User>,
    /// The released [`Supervisor::run_in`] sets it late.
    surroundings: OnceLock<Surroundings>,
    /// Set if the app runs only on the writer, by the placement, which is built from the supervisor.
    lease: OnceLock<Lease>,
    /// Otherwise a request to start it is ignored.
    may_run: AtomicBool,
}

/// Where the app and the jobs run.
#[derive(Debug)]
#[doc(hidden)]
pub struct Surroundings {
    pub unit: Option<String>,
    pub directory: Option<PathBuf>,
    /// The variables of `[app] environment_file`.
    pub variables: Variables,
}

impl Supervisor {
    /// Returns the handle and its task. The app starts with [`Supervisor::start`].
    pub fn new(
        settings: watch::Receiver<Arc<Config>>,
        node: &str,
        app: Target,
    ) -> (Arc<Self>, impl Future<Output = ()> + use<>) {
        Self::with_surroundings(settings, node, app, None, None)
    }

    /// Like [`Supervisor::new`], with the account and the surroundings of the app and the jobs.
    #[doc(hidden)]
    pub fn with_surroundings(
        settings: watch::Receiver<Arc<Config>>,
        node: &str,
        app: Target,
        user: Option<User>,
        surroundings: Option<Surroundings>,
    ) -> (Arc<Self>, impl Future<Output = ()> + use<>) {
        let (requests, mut queue) = mpsc::channel(1);
        let config = settings.borrow().clone();
        let mut state = ProcessState::Stopped;
        if config.launch.command.words().is_empty() {
            state = ProcessState::Unsupervised;
            queue.close();
        }
        let this = Arc::new(Self {
            config: config.launch.clone(),
            url: config.app.url.clone(),
            app,
            settings,
            status: watch::Sender::new(AppProcess {
                node: node.to_owned(),
                state,
                ..AppProcess::default()
            }),
            variables: watch::Sender::new(config.launch.environment.is_none().then(Vec::new)),
            requests,
            user: user.map(OnceLock::from).unwrap_or_default(),
            surroundings: surroundings.map(OnceLock::from).unwrap_or_default(),
            lease: OnceLock::new(),
            may_run: AtomicBool::new(true),
        });
        (Arc::clone(&this), async move {
            this.serve(queue).await;
            pending::<()>().await;
        })
    }

    /// Sets the account of the app and the jobs. Call it before the start.
    pub fn run_as(&self, user: Option<User>) {
        user.map(|user| self.user.set(user));
    }

    /// Sets the unit, and the directory and this host's variables of the app and the jobs. Call it before the start.
    pub fn run_in(&self, application: &ApplicationConfig, variables: Variables) {
        let _ = self.surroundings.set(Surroundings {
            unit: application.unit.clone(),
            directory: application.working_dir.clone(),
            variables,
        });
    }

    fn unit(&self) -> Option<&str> {
        self.surroundings.get()?.unit.as_deref()
    }

    /// From now on the app runs only between [`Supervisor::promote`] and [`Supervisor::stand_by`].
    pub(crate) fn follow_writer(&self, lease: Lease) {
        self.may_run.store(false, SeqCst);
        let _ = self.lease.set(lease);
        // Enters the state of a standby.
        let _ = (self.requests).try_send((ProcessState::Starting, oneshot::channel().0));
    }

    pub(crate) fn follows_writer(&self) -> bool {
        self.lease.get().is_some()
    }

    /// Launches the app, and returns once it is healthy or in a crash loop.
    pub(crate) async fn promote(&self) {
        self.may_run.store(true, SeqCst);
        self.request(ProcessState::Starting).await;
        let is_decided =
            |app: &AppProcess| matches!(app.state, ProcessState::Running | ProcessState::CrashLoop);
        let _ = self.status.subscribe().wait_for(is_decided).await;
    }

    /// Returns once the app is gone.
    pub(crate) async fn stand_by(&self) {
        self.may_run.store(false, SeqCst);
        self.request(ProcessState::Starting).await;
    }

    pub(crate) fn options(&self) -> Options {
        Options {
            user: self.user.get().cloned(),
            lease: self.lease.get().cloned(),
            directory: (self.surroundings.get()).and_then(|it| it.directory.clone()),
            ..Options::new(self.config.stop_timeout)
        }
    }

    /// Waits until the shared file with the environment exists.
    pub(crate) async fn variables(&self) -> Variables {
        let mut variables = self.variables.subscribe();
        let known = variables.wait_for(Option::is_some).await;
        let shared = known.ok().and_then(|variables| variables.clone());
        let local = self.surroundings.get().map(|it| it.variables.clone());
        local.into_iter().chain(shared).flatten().collect()
    }

    /// Launches the app, and waits a bounded time until it is healthy or has failed.
    pub async fn start(&self) {
        if !self.follows_writer() && self.launch(STARTUP_WAIT).await.state == ProcessState::Starting
        {
            warn!(url = %self.url, "the app is not healthy yet; check its port and [app] health");
        }
    }

    /// Whether it has launched the app, and the app has passed a health check.
    pub fn is_running(&self) -> bool {
        self.status().state == ProcessState::Running
    }

    /// Stops the app for good.
    pub(crate) async fn stop(&self) {
        self.request(ProcessState::Stopped).await;
    }

    /// Replaces the app's process. Returns when the new one is healthy or has failed, or after `limit`.
    pub(crate) async fn launch(&self, limit: Duration) -> AppProcess {
        self.request(ProcessState::Starting).await;
        let mut status = self.status.subscribe();
        let _ = timeout(
            limit,
            status.wait_for(|status| status.state != ProcessState::Starting),
        )
        .await;
        self.status()
    }

    pub(crate) fn status(&self) -> AppProcess {
        self.status.borrow().clone()
    }

    /// Sets the variables of the next launch.
    pub fn set_environment(&self, variables: Variables) {
        self.variables.send_replace(Some(variables));
    }

    /// Signals the app's main process. An app that is not running has nothing to reload.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        let pid = self.status.borrow().pid.and_then(Pid::from_raw);
        match (pid, self.unit()) {
            (None, _) => Ok(()),
            (Some(_), Some(name)) => unit::signal(name, signal.as_raw()),
            (Some(pid), None) => Ok(kill_process(pid, signal)?),
        }
    }

    async fn request(&self, state: ProcessState) {
        let (done, stopped) = oneshot::channel();
        if self.requests.send((state, done)).await.is_ok() {
            let _ = stopped.await;
        }
    }

    async fn serve(&self, mut queue: mpsc::Receiver<(ProcessState, oneshot::Sender<()>)>) {
        let mut process: Option<Process> = None;
        let mut request = queue.recv().await;
        while let Some((state, done)) = request {
            if let Some(process) = process.take() {
                self.enter(ProcessState::Stopping, None);
                process.stop().await;
            }
            let may_run = self.may_run.load(SeqCst);
            self.enter(
                if may_run {
                    state
                } else {
                    ProcessState::Stopped
                },
                None,
            );
            let _ = done.send(());
            if state == ProcessState::Stopped {
                return;
            }
            request = tokio::select! {
                request = queue.recv() => request,
                () = self.keep_running(&mut process), if may_run => queue.recv().await,
                () = self.keep_stopped(), if !may_run => queue.recv().await,
            };
        }
    }

    /// A boot, a package upgrade or an operator may start the app on a standby. Only a unit can be stopped again.
    async fn keep_stopped(&self) {
        loop {
            if let Some(name) = self.unit() {
                let unit = Unit::find(name).await;
                if unit.is_active().await.unwrap_or(false) {
                    warn!(
                        unit = name,
                        "stopping the app's unit, which may run only on the writer"
                    );
                    unit.stop(self.config.stop_timeout).await;
                }
            } else {
                let runs = timeout(CONNECT_TIMEOUT, is_listening(&self.url)).await == Ok(true);
                let error = runs.then(|| format!("another process listens at {}", self.url));
                self.enter(ProcessState::Stopped, error);
            }
            sleep(STANDBY_CHECK_INTERVAL).await;
        }
    }

    /// Returns on a crash loop. The process lives in `slot`, so that the caller can stop it after cancelling this.
    async fn keep_running(&self, slot: &mut Option<Process>) {
        let mut failures = 0;
        loop {
            let (reason, stable) = self
                .run_once(slot)
                .await
                .unwrap_or_else(|error| (error.to_string(), false));
            failures = if stable { 1 } else { failures + 1 };
            if failures > u32::from(self.config.restarts_max) {
                error!(
                    reason,
                    failures,
                    "the app is in a crash loop; run `basic-agent restart` once it is fixed"
                );
                return self.enter(ProcessState::CrashLoop, Some(reason));
            }
            let backoff = BACKOFF.backoff(failures);
            warn!(
                reason,
                backoff_ms = backoff.as_millis(),
                "the app failed; restarting it"
            );
            self.enter(ProcessState::Backoff, Some(reason));
            sleep(backoff).await;
            self.status.send_modify(|status| status.restarts += 1);
        }
    }

    /// Returns how the app ended, and whether it had been stable.
    async fn run_once(&self, slot: &mut Option<Process>) -> io::Result<(String, bool)> {
        let variables = self.environment().await;
        let unit = self.unit().map(str::to_owned);
        // Otherwise the health checks would vouch for another server. A unit may have a web server in front.
        if unit.is_none() && timeout(CONNECT_TIMEOUT, is_listening(&self.url)).await == Ok(true) {
            let reason = format!(
                "{} is in use by another process; stop it, or change [app] url",
                self.url
            );
            return Err(io::Error::other(reason));
        }
        let (lines, last_lines) = watch::channel(VecDeque::new());
        let on_line = move |line: &[u8]| {
            logs::append("stdout", line);
            lines.send_modify(|lines| {
                if lines.len() == LAST_LINES {
                    lines.pop_front();
                }
                lines.push_back(String::from_utf8_lossy(line).into_owned());
            });
            let _ = io::stdout().write_all(&[line, b"\n"].concat());
        };
        let words = self.config.command.words();
        let name = unit.clone().unwrap_or_else(|| words[0].clone());
        let options = Options {
            unit,
            ..self.options()
        };
        let process = slot.insert(Process::spawn_with(words, variables, options, on_line)?);
        let pid = process.pid().await.map(Pid::as_raw_pid);
        info!(pid, "launched the app");
        self.status
            .send_modify(|status| (status.state, status.pid) = (ProcessState::Starting, pid));
        let (code, stable) = tokio::select! {
            code = process.wait() => (code, false),
            () = self.await_health() => {
                let began = Instant::now();
                (process.wait().await, began.elapsed() >= STABLE_AFTER)
            }
        };
        *slot = None;
        let shorten = |line: &String| logs::redact(line).chars().take(LINE_CHARS_MAX).collect();
        self.status.send_modify(|status| {
            status.last_lines = last_lines.borrow().iter().map(shorten).collect();
        });
        Ok((format!("{name} exited with code {code}"), stable))
    }

    async fn environment(&self) -> Variables {
        if let Some(file) = &self.config.environment
            && self.variables.borrow().is_none()
        {
            let reason =
                format!("the shared file {file} of [app] environment is missing or invalid");
            self.enter(ProcessState::Waiting, Some(reason));
        }
        self.variables().await
    }

    /// Uses a new probe, because the node's own may still report on the previous process.
    async fn await_health(&self) {
        let mut current = self.settings.clone();
        loop {
            let config = current.borrow_and_update().clone();
            let mut check = settings::probe(&config, self.app.clone());
            check.interval = check.interval.min(STARTUP_PROBE_INTERVAL);
            let probe = Probe::spawn_with(check, config.app.probe_options());
            let mut health = probe.watch();
            tokio::select! {
                _ = health.wait_for(AppHealth::is_healthy) => break,
                Ok(()) = current.changed() => {}
            }
        }
        self.status.send_modify(|status| {
            (status.state, status.error) = (ProcessState::Running, None);
            status.last_lines.clear();
        });
    }

    /// Enters a state in which there is no process to signal.
    fn enter(&self, state: ProcessState, error: Option<String>) {
        self.status
            .send_modify(|status| (status.state, status.error, status.pid) = (state, error, None));
    }
}

impl Monitored for Supervisor {
    fn exact_findings(&self) -> Vec<Finding> {
        let AppProcess {
            node,
            state,
            error: Some(cause),
            last_lines,
            ..
        } = self.status()
        else {
            return Vec::new();
        };
        let not_running =
            |kind| Finding::warning(kind, format!("the app on {node} is not running"));
        let finding = match state {
            ProcessState::CrashLoop => Finding::error(
                Kind::AppCrashLoop,
                format!("the app on {node} is in a crash loop and is no longer restarted"),
            )
            .next(format!(
                "fix the cause, then run `basic-agent restart {node}`"
            )),
            ProcessState::Stopped => {
                let fact = format!("the app runs on {node}, although only the writer may run it");
                let finding = Finding::warning(Kind::AppOnStandby, fact)
                    .about(node)
                    .cause(cause);
                return vec![finding.next("stop it, and whatever starts it")];
            }
            ProcessState::Waiting => not_running(Kind::AppAwaitsFile)
                .next("store the file with `basic-agent config set`"),
            _ => not_running(Kind::AppNotRunning)
                .next("it restarts automatically; `basic-agent logs` shows its output"),
        };
        let evidence = format!("its last lines: {last_lines:?}");
        vec![finding.about(node).cause(cause).evidence(evidence)]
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
        )
    }
}

async fn is_listening(url: &AppUrl) -> bool {
    match (url, url.host_port()) {
        (AppUrl::Unix(path), _) => UnixStream::connect(path).await.is_ok(),
        (_, Some(address)) => TcpStream::connect(address.to_string()).await.is_ok(),
        (_, None) => false,
    }
}
