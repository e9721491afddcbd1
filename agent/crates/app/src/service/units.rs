//! Keeps the systemd units of the app or a service in order, and follows their state and their journal.

use std::future::pending;
use std::io;
use std::time::{Duration, Instant, SystemTime};

use basic_agent_types::autopilot::ProcessState;
use basic_os::host::signals::Validity;
use basic_os::journal;
use basic_os::timer::Timer;
use basic_os::unit::{Properties, Unit};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::warn;

use super::{Problem, Service, boot, strays};

/// How often the agent checks that nobody has removed, enabled or started a unit.
const GUARD_INTERVAL: Duration = Duration::from_secs(5);
/// How often a standby looks for copies that run outside their unit. No signal tells of those.
const STRAY_INTERVAL: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Requests may be waiting while systemd restarts the unit.
const POLL_INTERVAL_DOWN: Duration = Duration::from_millis(500);
/// systemd restarts a unit after 100 ms by default.
const POLL_INTERVAL_UPDATING: Duration = Duration::from_millis(50);
const JOURNAL_RETRY: Duration = Duration::from_secs(30);
/// The largest `stop_timeout`.
const STOP_TIMEOUT_MAX: Duration = Duration::from_secs(600);
/// More restarts between two polls make no difference.
const RESTARTS_COUNTED_MAX: u32 = 3;

/// The run of a unit that was seen last.
#[derive(Clone, Debug)]
pub(super) struct UnitRun {
    invocation: String,
    /// By the unit's own `Restart=`.
    restarts: u32,
    /// It has exited successfully and waits for its restart, as a worker does that ends with its queue.
    is_between_runs: bool,
}

impl Service {
    /// The unit that a run starts. For a timer whose schedule the agent follows, that is its service.
    pub(crate) async fn launched_unit(&self) -> io::Result<Option<String>> {
        match self.unit() {
            Some(timer) if self.has_schedule => Ok(Some(Timer::read(timer).await?.service)),
            unit => Ok(unit.map(str::to_owned)),
        }
    }

    /// Without a setting, a service's unit gets the time that systemd would give it, so that a worker can finish its task.
    pub(super) async fn stop_timeout(&self) -> Duration {
        if let Some(limit) = self.overrides.stop_timeout {
            return limit;
        }
        if !self.is_app()
            && let Ok(Some(unit)) = self.launched_unit().await
            && let Ok(found) = Properties::of(&unit, "TimeoutStopUSec").await
        {
            let limit = found.duration("TimeoutStopUSec");
            return limit.unwrap_or(Duration::MAX).min(STOP_TIMEOUT_MAX);
        }
        self.context.launch.stop_timeout
    }

    pub(crate) async fn stop_unit(&self) {
        let Some(name) = self.unit() else { return };
        match Unit::try_find(name).await {
            Ok(unit) => unit.stop(self.stop_timeout().await).await,
            Err(error) => {
                warn!(%error, unit = name, "cannot stop a unit, which may run outdated code");
            }
        }
    }

    /// Notices the launches that systemd makes by itself, or for an operator.
    pub(super) async fn follow_unit(&self) -> ! {
        if self.unit().is_none() || self.has_schedule {
            pending::<!>().await;
        }
        loop {
            let mut validity = Validity::begin(POLL_INTERVAL);
            self.observe_unit(&mut validity).await;
            // One change of state comes as several signals.
            let pause = if *self.context.is_updating.borrow() {
                POLL_INTERVAL_UPDATING
            } else {
                POLL_INTERVAL_DOWN
            };
            sleep(pause).await;
            tokio::select! {
                () = validity.end() => {}
                () = self.until(|state| !state.life.is_up() || state.unit_run.is_none()) => {}
            }
        }
    }

    pub async fn look_at_unit(&self) {
        self.observe_unit(&mut Validity::begin(POLL_INTERVAL)).await;
    }

    async fn observe_unit(&self, validity: &mut Validity) {
        let Some(unit) = self.unit().filter(|_| !self.has_schedule) else {
            return;
        };
        let names = "ActiveState,SubState,Result,InvocationID,NRestarts,MainPID";
        let Ok(found) = validity.show(unit, names).await else {
            return;
        };
        let is_up = matches!(found.get("ActiveState"), "active" | "reloading");
        let awaits_restart = found.get("SubState").starts_with("auto-restart");
        let has_crashed = awaits_restart && found.get("Result") != "success";
        let seen = UnitRun {
            invocation: found.get("InvocationID").to_owned(),
            restarts: found.get("NRestarts").parse().unwrap_or(0),
            is_between_runs: awaits_restart && !has_crashed,
        };
        let mut has_exited = awaits_restart;
        self.update(|state| {
            if state.process != ProcessState::Starting {
                has_exited = false;
                return;
            }
            let now = Instant::now();
            if let Some(known) = state.unit_run.replace(seen.clone()) {
                has_exited |= seen.restarts > known.restarts;
                if state.life.is_up() && (!is_up || known.invocation != seen.invocation) {
                    state.life.lose(now);
                }
                let restarts = seen.restarts.saturating_sub(known.restarts);
                state.restarts += u64::from(restarts);
                let is_planned = known.is_between_runs && !self.is_app();
                let crashes = if is_planned { 0 } else { restarts };
                state.unit_crashes += u64::from(crashes);
                for _ in 0..crashes.min(RESTARTS_COUNTED_MAX) {
                    state
                        .life
                        .exit(now, format!("{unit} exited, and systemd restarted it"));
                }
            }
            if is_up && !state.life.is_up() {
                state.life.launch(now);
            } else if has_crashed {
                state
                    .life
                    .await_restart(now, format!("{unit} exited, and systemd will restart it"));
            }
            state.pid = found.get("MainPID").parse().ok().filter(|pid| *pid > 0);
        });
        // systemd's `Restart=` knows nothing of an update. The next launch of the agent waits for its end.
        if has_exited && *self.context.is_updating.borrow() {
            self.restart();
        }
    }

    /// Stops a unit that systemd keeps restarting, before the code changes under it.
    pub(crate) async fn end_crash_loop(&self) {
        if self.unit().is_none() || self.has_schedule {
            return;
        }
        self.look_at_unit().await;
        if self.state.borrow().life.keeps_exiting(Instant::now()) {
            self.restart();
        }
        // A new round begins once the last one's process is gone.
        self.until(|state| {
            state
                .round
                .as_ref()
                .is_none_or(|round| !round.is_cancelled())
        })
        .await;
    }

    /// Copies the unit's journal to the log store.
    pub(super) async fn follow_journal(&self) {
        let Some(name) = self.unit() else {
            return;
        };
        let mut since = SystemTime::now();
        let mut has_warned = false;
        loop {
            let unit = if name.ends_with(".timer") {
                Timer::read(name).await.ok().map(|timer| timer.service)
            } else {
                Some(name.to_owned())
            };
            if let Some(unit) = unit {
                let error = journal::follow(&unit, since, self.recorder()).await.err();
                since = SystemTime::now();
                if !std::mem::replace(&mut has_warned, true) {
                    warn!(
                        unit,
                        ?error,
                        "cannot follow a unit's journal; `logs` may lack its lines"
                    );
                }
            }
            sleep(JOURNAL_RETRY).await;
        }
    }

    /// Ends the copies that would keep its unit from starting.
    pub(super) async fn end_strays(&self) {
        let Some(unit) = self
            .unit()
            .filter(|_| !self.has_schedule)
            .map(str::to_owned)
        else {
            return;
        };
        let url = self.url();
        let address = url.host_port().filter(|_| self.is_app());
        let port = address.map(|address| address.port());
        let ended = spawn_blocking(move || strays::end(&unit, port)).await;
        if let Err(error) = ended.unwrap_or_else(|error| Err(error.into())) {
            warn!(%error, service = self.name, "cannot look for copies that run outside the unit");
        }
    }

    /// Keeps such copies from running beside the writer's. Never returns.
    async fn keep_ending_strays(&self) {
        loop {
            sleep(STRAY_INTERVAL).await;
            if self.is_on_writer() && self.turn.try_lock().is_ok() {
                self.end_strays().await;
            }
        }
    }

    /// A boot, a package upgrade or an operator may start it where it must not run. Only a unit can be stopped again.
    pub(super) async fn guard(&self) {
        let is_guarded = self.unit().is_some() || self.is_app() && self.container().is_none();
        if !self.is_supervised() || !is_guarded {
            return;
        }
        tokio::join!(self.keep_inspecting(), self.keep_ending_strays());
    }

    /// Never returns.
    async fn keep_inspecting(&self) {
        let is_idle = || self.turn.try_lock().is_ok();
        loop {
            let (mut validity, was_idle) = (Validity::begin(GUARD_INTERVAL), is_idle());
            let found = self.inspect(&mut validity).await;
            // No signal tells of a process without a unit.
            let is_in_order = matches!(found, Ok(None)) && self.unit().is_some();
            match found {
                Err(error) if error.kind() == io::ErrorKind::TimedOut => {}
                found => {
                    let problem =
                        found.unwrap_or_else(|error| Some(Problem::UnitMissing(error.to_string())));
                    self.update(|state| state.problem = problem);
                }
            }
            sleep(GUARD_INTERVAL).await;
            while is_in_order && validity.lasts() && is_idle() == was_idle {
                sleep(GUARD_INTERVAL).await;
            }
        }
    }

    async fn inspect(&self, validity: &mut Validity) -> io::Result<Option<Problem>> {
        let turn = self
            .is_on_writer()
            .then(|| self.turn.try_lock().ok())
            .flatten();
        let Some(name) = self.unit() else {
            // The agent itself listens at a port that it forwards.
            let is_forwarded = self.ports.try_write().is_err();
            let runs = turn.is_some() && !is_forwarded && self.is_port_taken().await;
            let cause = || format!("another process listens at {}", self.url());
            return Ok(runs.then(cause).map(Problem::RunsOnStandby));
        };
        // The agent follows a timer's schedule itself, so the timer must not run on the writer either.
        let problem = self
            .inspect_unit(name, turn.is_some() || self.has_schedule, validity)
            .await?;
        match self.launched_unit().await? {
            Some(service) if self.has_schedule => Ok(problem.or(self
                .inspect_unit(&service, turn.is_some(), validity)
                .await?)),
            _ => Ok(problem),
        }
    }

    async fn inspect_unit(
        &self,
        name: &str,
        must_be_stopped: bool,
        validity: &mut Validity,
    ) -> io::Result<Option<Problem>> {
        let unit = Unit::try_find(name).await?;
        let mut is_active = false;
        let mut is_enabled = false;
        let mut starters = Vec::new();
        let names = Vec::from_iter(unit.names());
        for &part in &names {
            let wanted =
                "LoadState,ActiveState,UnitFileState,WantedBy,RequiredBy,FragmentPath,SourcePath";
            let found = validity.show(part, wanted).await?;
            // systemd has no signal for a file that is deleted without a reload.
            validity.follow_path(found.get("FragmentPath").as_ref());
            starters.extend(boot::starters_in(&found));
            let state = found.get("LoadState");
            if part == name && state != "loaded" {
                return Err(io::Error::other(format!(
                    "systemd reports {name} as {state}"
                )));
            }
            is_active |= !matches!(found.get("ActiveState"), "inactive" | "failed");
            is_enabled |= found.get("UnitFileState") == "enabled";
            // systemd calls an init script's unit `generated`, whether or not a runlevel starts it.
            is_enabled |= found.get("SourcePath").contains("/init.d/")
                && found.get("WantedBy").contains("multi-user.target");
        }
        if is_active && must_be_stopped {
            warn!(
                unit = name,
                "stopping a unit that only the writer's agent may start"
            );
            // The writer runs it too, so it gets no longer than the app would.
            let limit = self.stop_timeout().await;
            unit.stop(limit.min(self.context.launch.stop_timeout)).await;
            if matches!(
                Properties::of(name, "ActiveState")
                    .await?
                    .get("ActiveState"),
                "active" | "reloading"
            ) {
                return Ok(Some(Problem::RunsOnStandby(format!(
                    "{name} cannot be stopped"
                ))));
            }
        }
        if !self.is_on_writer() {
            return Ok(None);
        } else if !is_enabled {
            starters.retain(|starter| !names.contains(&starter.as_str()));
            return boot::inspect(name, starters).await;
        }
        let Err(error) = unit.disable().await else {
            warn!(
                unit = name,
                "disabled a unit, so that it does not start on a standby at boot"
            );
            return Ok(None);
        };
        Ok(Some(Problem::UnitEnabled {
            unit: names.join(" "),
            cause: error.to_string(),
        }))
    }
}
