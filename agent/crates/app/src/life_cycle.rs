//! The life cycle of the app, a service or a worker. No IO.
//!
//! ```text
//! stopped ─► starting ─► ready ◄─► busy
//!               │          │         │
//!               └──────────┴─────────┴─► failing ─► stopped
//! ```
//!
//! Every launch begins with starting, unless it is failing. Failing ends when a check passes or, without checks, once
//! a process has kept running.

use std::time::{Duration, Instant};

use basic_agent_types::autopilot::Phase;
use basic_agent_types::candidacy::Symptom;

use crate::probing::Fault;

/// A process that has been ready for this long is not in a crash loop.
pub(crate) const STABLE_AFTER: Duration = Duration::from_secs(30);
/// The exits in a row that count as failing.
const EXITS_MAX: u32 = 3;
/// How long a failure counts after the stop, so that other nodes are tried first.
pub(crate) const FAILURE_MEMORY: Duration = Duration::from_secs(600);
/// A starting app whose front page is diverted in this many checks in a row has started, and is not the site.
const DIVERSIONS_MAX: u32 = 10;
/// A restart that the agent has not ordered is overdue after this long, or after twice the last start's duration.
const OVERDUE_MIN: Duration = Duration::from_secs(8);
/// A new version may take this many times as long to start as the running one, and `TRIAL_MIN` in any case.
const TRIAL_FACTOR: u32 = 3;
const TRIAL_MIN: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub struct LifeCycle {
    is_checked: bool,
    /// It has no health check, and is not ready before it has opened its ports.
    opening: Option<Opening>,
    stage: Stage,
    /// Changes with the process, so that a check of an earlier one is discarded.
    epoch: u64,
    is_up: bool,
    /// When the current process was first ready.
    ready_since: Option<Instant>,
    /// When it was last asked to run, until it is ready.
    begun: Option<Instant>,
    /// How long it then took to become ready.
    start_duration: Option<Duration>,
    /// See [`Self::note_overdue`].
    is_overdue: bool,
    exits: u32,
    /// How the last process ended, until another is ready.
    exit: Option<String>,
    pub checks: Checks,
    stopped_failing: Option<Failure>,
    /// The best that it has done since it was last stopped on this node. A restart does not reset it.
    record: Record,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Record {
    NeverReady,
    Ready,
    Stable,
}

/// The ports that a service had open when it last ran.
#[derive(Clone, Debug)]
pub(crate) struct Opening {
    /// Names them, for messages.
    pub(crate) cause: String,
    /// Visitors wait no longer for it, because most pages may not need it.
    pub(crate) holds_until: Instant,
}

/// The health checks of the current process.
#[derive(Clone, Debug, Default)]
pub struct Checks {
    passed: u32,
    /// In a row.
    pub(crate) failed: u32,
    /// Why the last one failed.
    pub(crate) error: Option<String>,
    symptom: Option<Symptom>,
    /// `error` is about a status from 400 to 499.
    is_client_error: bool,
    /// How many in a row have found the front page diverted.
    diversions: u32,
    /// The process itself responds, and not only a web server in front, although the last check has not passed.
    pub has_responded: bool,
    pub(crate) latency: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Stage {
    /// Something else launches it, and no check has decided yet.
    Unknown,
    Stopped,
    Starting(Instant),
    Ready,
    Busy,
    Failing,
}

/// How it was failing when it was stopped.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    at: Instant,
    pub(crate) cause: String,
    pub(crate) symptom: Option<Symptom>,
    /// It had been ready on this node before.
    pub(crate) had_served: bool,
}

impl LifeCycle {
    /// For something that the agent launches. Without checks, it is ready as soon as it runs.
    pub(crate) fn stopped(is_checked: bool) -> Self {
        Self {
            is_checked,
            opening: None,
            stage: Stage::Stopped,
            epoch: 0,
            is_up: false,
            ready_since: None,
            begun: None,
            start_duration: None,
            is_overdue: false,
            exits: 0,
            exit: None,
            checks: Checks::default(),
            stopped_failing: None,
            record: Record::NeverReady,
        }
    }

    /// For an app that the agent only checks.
    pub(crate) fn unsupervised() -> Self {
        Self {
            stage: Stage::Unknown,
            is_up: true,
            ..Self::stopped(true)
        }
    }

    pub fn phase(&self) -> Phase {
        match self.stage {
            Stage::Unknown => Phase::Unknown,
            Stage::Stopped => Phase::Stopped,
            Stage::Starting(_) => Phase::Starting,
            Stage::Ready => Phase::Ready,
            Stage::Busy => Phase::Busy,
            Stage::Failing => Phase::Failing,
        }
    }

    pub(crate) fn is_checked(&self) -> bool {
        self.is_checked
    }

    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Whether there is a process to check.
    pub(crate) fn is_up(&self) -> bool {
        self.is_up
    }

    /// Whether the current process has been ready at some time.
    pub(crate) fn has_been_ready(&self) -> bool {
        self.ready_since.is_some()
    }

    pub(crate) fn starting_since(&self) -> Option<Instant> {
        match self.stage {
            Stage::Starting(since) => Some(since),
            _ => None,
        }
    }

    /// The time from the last start or restart until it was first ready.
    pub(crate) fn start_duration(&self) -> Option<Duration> {
        self.start_duration
    }

    /// The exits in a row.
    pub(crate) fn exits(&self) -> u32 {
        self.exits
    }

    /// How the last process ended, unless another has been ready since.
    pub(crate) fn last_exit(&self) -> Option<&str> {
        self.exit.as_deref()
    }

    /// Whether it has exited, and no process has worked since. Without checks, only time shows that one works.
    pub(crate) fn keeps_exiting(&self, now: Instant) -> bool {
        let is_unproven = !self.is_checked && self.exits > 0 && !self.is_stable(now);
        is_unproven || self.exit.is_some() && !self.checks.has_responded
    }

    /// Why it is starting or failing, as far as that is known.
    pub fn cause(&self) -> Option<String> {
        let closed = self.opening.as_ref().map(|opening| &opening.cause);
        let known = self
            .exit
            .as_ref()
            .or(self.checks.error.as_ref())
            .or(closed)
            .cloned();
        match self.stage {
            Stage::Starting(_) => known,
            Stage::Failing => known.or_else(|| Some("it has not become ready in time".to_owned())),
            _ => None,
        }
    }

    /// Whether [`Self::cause`] is a health check that got a status from 400 to 499.
    pub(crate) fn has_client_error(&self) -> bool {
        self.exit.is_none() && self.checks.is_client_error
    }

    /// Why it was failing when it was stopped, if that was recently.
    pub(crate) fn recent_failure(&self, now: Instant) -> Option<&Failure> {
        self.stopped_failing
            .as_ref()
            .filter(|failure| now < failure.at + FAILURE_MEMORY)
    }

    /// How it is failing. A starting process has a symptom only if that may be more than a slow start.
    pub(crate) fn trouble(&self) -> Option<Symptom> {
        let symptom = self.checks.symptom.filter(|_| self.exit.is_none());
        match self.stage {
            Stage::Failing => symptom.or(Some(Symptom::Down)),
            Stage::Starting(_) => symptom.filter(|symptom| *symptom != Symptom::Down),
            _ => None,
        }
    }

    /// Whether it has passed its checks for some time since it was last stopped on this node.
    pub(crate) fn was_stable(&self) -> bool {
        self.record == Record::Stable
    }

    /// Whether the agent has started or restarted it, and it has not been ready since.
    pub(crate) fn is_on_trial(&self) -> bool {
        self.begun.is_some()
    }

    pub(crate) fn forget_failure(&mut self) {
        self.stopped_failing = None;
    }

    /// It is to run from now on, or an operator restarts it. Earlier failures no longer count.
    pub(crate) fn begin(&mut self, now: Instant) {
        *self = Self {
            stage: Stage::Starting(now),
            begun: Some(now),
            record: self.record,
            epoch: self.epoch + 1,
            ..Self::stopped(self.is_checked)
        };
    }

    /// Makes the start that has just begun last until [`Self::listen`].
    pub(crate) fn expect_ports(&mut self, opening: Option<Opening>) {
        self.opening = opening.filter(|_| !self.is_checked);
    }

    pub(crate) fn opening(&self) -> Option<&Opening> {
        self.opening.as_ref()
    }

    /// Its ports accept connections, `took` after its launch.
    pub(crate) fn listen(&mut self, now: Instant, took: Duration) {
        if self.is_up && self.opening.take().is_some() {
            self.become_ready(now);
        }
        self.start_duration = self.start_duration.max(Some(took));
    }

    /// Its health check was added, changed or removed. A running process counts as ready until checks show otherwise.
    pub(crate) fn set_checked(&mut self, is_checked: bool, now: Instant) {
        self.is_checked = is_checked;
        self.opening = None;
        self.checks = Checks::default();
        self.stopped_failing = None;
        self.epoch += 1;
        if self.is_up && !is_checked && self.exits < EXITS_MAX {
            self.become_ready(now);
        }
    }

    /// It is no longer to run.
    pub(crate) fn stop(&mut self, now: Instant) {
        let cause = self.cause().filter(|_| self.stage == Stage::Failing);
        let failure = cause.map(|cause| Failure {
            at: now,
            cause,
            symptom: self.trouble(),
            had_served: self.record > Record::NeverReady,
        });
        *self = Self {
            epoch: self.epoch + 1,
            stopped_failing: failure.or(self.stopped_failing.take()),
            ..Self::stopped(self.is_checked)
        };
    }

    /// A new process runs.
    pub(crate) fn launch(&mut self, now: Instant) {
        match self.stage {
            Stage::Stopped => return,
            Stage::Failing => {}
            _ => self.stage = Stage::Starting(now),
        }
        self.is_up = true;
        self.epoch += 1;
        if !self.is_checked && self.opening.is_none() {
            self.ready_since = Some(now);
            if self.exits < EXITS_MAX {
                self.become_ready(now);
            }
        }
    }

    /// The process is going or gone, and another will follow.
    pub(crate) fn lose(&mut self, now: Instant) {
        if self.is_stable(now) {
            self.exits = 0;
        }
        if matches!(self.stage, Stage::Ready | Stage::Busy) {
            self.stage = Stage::Starting(now);
        }
        self.is_up = false;
        self.ready_since = None;
        self.epoch += 1;
        let error = self.checks.error.take();
        self.checks = Checks {
            error: error.filter(|_| self.stage == Stage::Failing),
            symptom: self.checks.symptom.filter(|_| self.stage == Stage::Failing),
            is_client_error: self.checks.is_client_error && self.stage == Stage::Failing,
            ..Checks::default()
        };
    }

    /// The process has ended without being asked to, or could not be launched.
    pub(crate) fn exit(&mut self, now: Instant, reason: String) {
        if self.stage == Stage::Stopped {
            return;
        }
        self.lose(now);
        self.exits = self.exits.saturating_add(1);
        self.exit = Some(reason);
        if self.exits >= EXITS_MAX {
            self.stage = Stage::Failing;
        }
    }

    /// The process has failed, and systemd waits for `RestartSec=`. The exit is counted with the restart.
    pub(crate) fn await_restart(&mut self, now: Instant, reason: String) {
        if self.stage != Stage::Stopped {
            self.lose(now);
            self.exit = Some(reason);
        }
    }

    /// It is no longer restarted, or has been busy for too long.
    pub(crate) fn give_up(&mut self) {
        if self.stage != Stage::Stopped {
            self.stage = Stage::Failing;
        }
    }

    /// A check has timed out behind requests, and goes on waiting.
    pub(crate) fn wait(&mut self) {
        if self.stage == Stage::Ready {
            self.stage = Stage::Busy;
        }
    }

    /// A check has passed. `threshold` of them in a row make it ready.
    pub(crate) fn pass(&mut self, now: Instant, latency: Duration, threshold: u32) {
        self.checks = Checks {
            passed: self.checks.passed.saturating_add(1),
            latency: Some(latency),
            ..Checks::default()
        };
        if self.checks.passed >= threshold || self.stage == Stage::Busy {
            self.become_ready(now);
        }
        if self.is_stable(now) {
            self.record = Record::Stable;
        }
    }

    /// A check has failed. `threshold` of them in a row make it fail, unless it is starting.
    pub(crate) fn fail(&mut self, check: Fault, threshold: u32) {
        let is_diverted = check.symptom == Symptom::Diverted;
        self.checks = Checks {
            passed: 0,
            failed: self.checks.failed.saturating_add(1),
            error: Some(check.message),
            symptom: Some(check.symptom),
            is_client_error: check.is_client_error,
            diversions: if is_diverted {
                self.checks.diversions.saturating_add(1)
            } else {
                0
            },
            has_responded: check.is_own,
            latency: self.checks.latency,
        };
        self.stage = match self.stage {
            Stage::Ready | Stage::Busy if self.checks.failed < threshold => Stage::Ready,
            Stage::Unknown | Stage::Ready | Stage::Busy => Stage::Failing,
            Stage::Starting(_) if self.checks.diversions >= DIVERSIONS_MAX => Stage::Failing,
            unchanged => unchanged,
        };
    }

    /// Applies the passing of time. Call it about once a second.
    pub(crate) fn tick(&mut self, now: Instant, start_timeout: Duration) {
        match self.stage {
            Stage::Starting(since) if now >= since + start_timeout => self.stage = Stage::Failing,
            Stage::Failing if !self.is_checked && self.is_stable(now) => self.become_ready(now),
            _ => {}
        }
    }

    /// Gives up holding visitors for a restart by hand or by systemd that takes unusually long. A web server in front
    /// would serve its files and its other sites meanwhile. The app keeps its time to start, since it may be migrating
    /// its data. Returns whether that is new.
    pub(crate) fn note_overdue(&mut self, now: Instant) -> bool {
        let usual = self.start_duration.unwrap_or_default();
        let limit = OVERDUE_MIN.max(usual * 2);
        let is_late = self
            .starting_since()
            .is_some_and(|since| now >= since + limit);
        let is_new = is_late && !self.is_on_trial() && !self.is_overdue;
        self.is_overdue |= is_new;
        is_new
    }

    pub(crate) fn is_overdue(&self) -> bool {
        self.is_overdue
    }

    fn become_ready(&mut self, now: Instant) {
        if let Some(begun) = self.begun.take() {
            self.start_duration = Some(now - begun);
        }
        self.stage = Stage::Ready;
        self.is_overdue = false;
        self.ready_since.get_or_insert(now);
        self.record = self.record.max(Record::Ready);
        self.exit = None;
    }

    fn is_stable(&self, now: Instant) -> bool {
        (self.ready_since).is_some_and(|since| now >= since + STABLE_AFTER)
    }
}

/// How long visitors should wait for a start, if the last one `took` this long.
pub(crate) fn expected_start(took: Duration, start_timeout: Duration) -> Duration {
    Duration::from_secs((took * TRIAL_FACTOR).as_secs())
        .max(TRIAL_MIN)
        .min(start_timeout)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    const START_TIMEOUT: Duration = Duration::from_secs(120);

    pub(crate) fn status(status: u16) -> Fault {
        Fault {
            message: format!("status {status}"),
            ..Fault::rejected(&crate::probing::tests::head(status, &[]))
        }
    }

    #[test]
    fn only_a_restart_that_the_agent_has_not_ordered_becomes_overdue() {
        let began = Instant::now();
        let at = |seconds| began + Duration::from_secs(seconds);
        let mut life = launched(true, began);
        assert!(!life.note_overdue(at(9)));
        life.pass(at(10), Duration::ZERO, 1);
        life.lose(at(100));
        life.launch(at(100));
        assert!(!life.note_overdue(at(119)));
        assert!(life.note_overdue(at(120)));
        assert_eq!(life.phase(), Phase::Starting);
        life.pass(at(121), Duration::ZERO, 1);
        assert!(!life.is_overdue());
    }

    pub(crate) fn launched(is_checked: bool, now: Instant) -> LifeCycle {
        let mut life = LifeCycle::stopped(is_checked);
        life.begin(now);
        life.launch(now);
        life
    }

    pub(crate) fn ready(now: Instant) -> LifeCycle {
        let mut life = launched(true, now);
        life.pass(now, Duration::ZERO, 1);
        life
    }

    #[test]
    fn failed_checks_do_not_count_until_the_start_timeout() {
        let now = Instant::now();
        let mut life = launched(true, now);
        for code in [502, 503, 504, 404] {
            life.fail(status(code), 2);
            assert_eq!(life.checks.has_responded, code == 404);
        }
        life.tick(now + START_TIMEOUT / 2, START_TIMEOUT);
        assert_eq!(life.phase(), Phase::Starting);
        life.tick(now + START_TIMEOUT, START_TIMEOUT);
        assert_eq!(life.phase(), Phase::Failing);
        assert_eq!(life.cause().unwrap(), "status 404");
        life.pass(now, Duration::ZERO, 1);
        assert_eq!(life.phase(), Phase::Ready);
    }

    #[test]
    fn every_launch_starts_anew_until_the_third_exit_in_a_row() {
        let now = Instant::now();
        let mut life = ready(now);
        for expected in [Phase::Starting, Phase::Starting, Phase::Failing] {
            life.exit(now, "code 3".into());
            life.launch(now);
            life.fail(status(502), 1);
            assert_eq!(life.phase(), expected);
            assert_eq!(life.cause().unwrap(), "code 3");
            life.pass(now, Duration::ZERO, 1);
        }
        life.exit(now + STABLE_AFTER, "code 3".into());
        assert_eq!((life.phase(), life.exits()), (Phase::Starting, 1));
    }

    #[test]
    fn a_ready_process_fails_at_the_threshold_and_not_for_being_busy() {
        let now = Instant::now();
        let mut life = ready(now);
        life.wait();
        life.tick(now + 2 * START_TIMEOUT, START_TIMEOUT);
        assert_eq!(life.phase(), Phase::Busy);
        life.fail(status(500), 2);
        assert_eq!(life.phase(), Phase::Ready);
        life.fail(status(500), 2);
        assert_eq!(life.phase(), Phase::Failing);
    }

    #[test]
    fn a_failing_worker_recovers_only_once_it_keeps_running() {
        let now = Instant::now();
        let mut life = launched(false, now);
        for expected in [Phase::Ready, Phase::Ready, Phase::Failing] {
            life.exit(now, "code 1".into());
            life.launch(now);
            assert_eq!(life.phase(), expected);
        }
        life.tick(now + STABLE_AFTER, START_TIMEOUT);
        assert_eq!((life.phase(), life.cause()), (Phase::Ready, None));
    }

    #[test]
    fn a_service_with_ports_is_ready_once_it_listens_and_fails_without_them() {
        let now = Instant::now();
        let mut life = LifeCycle::stopped(false);
        life.begin(now);
        life.expect_ports(Some(Opening {
            cause: "port 7000".into(),
            holds_until: now,
        }));
        life.launch(now);
        assert_eq!(life.phase(), Phase::Starting);
        life.tick(now + START_TIMEOUT, START_TIMEOUT);
        life.tick(now + 2 * START_TIMEOUT, START_TIMEOUT);
        assert_eq!(
            (life.phase(), life.cause()),
            (Phase::Failing, Some("port 7000".into()))
        );
        life.listen(now, Duration::ZERO);
        assert_eq!(life.phase(), Phase::Ready);
    }

    #[test]
    fn a_failure_outlasts_the_stop_for_a_while() {
        let now = Instant::now();
        let mut life = ready(now);
        life.fail(status(500), 1);
        life.lose(now);
        life.stop(now);
        life.stop(now);
        assert_eq!(life.recent_failure(now).unwrap().cause, "status 500");
        assert!(life.recent_failure(now + FAILURE_MEMORY).is_none());
        life.begin(now);
        assert!(life.recent_failure(now).is_none());
    }

    #[test]
    fn one_failed_check_decides_about_an_unsupervised_app() {
        let mut life = LifeCycle::unsupervised();
        life.pass(Instant::now(), Duration::ZERO, 2);
        assert_eq!(life.phase(), Phase::Unknown);
        life.fail(status(503), 5);
        assert_eq!(life.phase(), Phase::Failing);
    }

    #[test]
    fn an_exit_is_the_cause_while_systemd_waits_to_restart() {
        let now = Instant::now();
        let mut life = LifeCycle::stopped(false);
        life.begin(now);
        life.launch(now);
        life.await_restart(now, "it exited".to_owned());
        assert_eq!(life.cause().as_deref(), Some("it exited"));
        assert_eq!(life.exits(), 0);
        life.launch(now);
        assert_eq!(life.cause(), None);
    }
}
