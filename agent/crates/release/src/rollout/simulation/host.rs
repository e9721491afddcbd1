//! A model of one node: its disk, its app, and the agent's part in a deployment.
//!
//! It decides with the product's own rules, which are in `history` and `protocol`.

use std::collections::VecDeque;
use std::time::{Duration, Instant, SystemTime};

use basic_agent_app::turn::Cover;
use basic_agent_types::autopilot::{Phase, ServiceKind, ServiceProcess};
use basic_agent_types::candidacy::{self, ConditionKind, NodeCondition};
use basic_agent_types::condition::Condition;
use basic_agent_types::deploy::Deployment;

use super::files::{Delivery, File};
use super::turns::Turn;
use crate::deploy::history::{self, Disk, Duty};
use crate::rollout::cover::Presence;
use crate::rollout::machine::{CallId, Report};
use crate::rollout::protocol::{Fitness, Request, Step};
use crate::rollout::standing::Standing;

pub(super) const START_TIMEOUT: Duration = Duration::from_secs(120);
pub(super) const TRIAL_TIMEOUT: Duration = Duration::from_secs(10);
const START_TIME: Duration = Duration::from_secs(1);
const SCRIPT_TIME: Duration = Duration::from_secs(3);
const MIGRATION_TIME: Duration = Duration::from_secs(8);
/// The release `flaps` crashes this often, and systemd restarts it at once.
const FLAP_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Code {
    /// The id of its deployment.
    pub(super) id: String,
    /// It says how the code behaves.
    pub(super) version: String,
}

/// Where the response to a step goes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Caller {
    pub(super) coordinator: usize,
    pub(super) call: CallId,
    /// It is a change of the settings, whose turn lasts for several steps.
    pub(super) is_settings: bool,
}

#[derive(Debug)]
pub(super) struct Host {
    pub(super) name: String,
    pub(super) is_up: bool,
    /// Its agent has caught up.
    pub(super) is_started: bool,
    /// `None` is half installed.
    pub(super) disk: Option<Code>,
    pub(super) app: Option<App>,
    /// Its copy of the history, as its agent lists it.
    pub(super) history: Vec<Deployment>,
    pub(super) requests: VecDeque<(Caller, Request)>,
    pub(super) is_withdrawn: bool,
    /// The scheduled run that is in progress: when it began, and when it ends.
    pub(super) job: Option<(SystemTime, Instant)>,
    pub(super) is_drained: bool,
    /// What keeps it from being the writer. Its app still runs.
    pub(super) unfitness: Option<ConditionKind>,
    pub(super) delivery: Delivery,
    /// Its update script fails for every version but the first, and so does a change of its settings.
    pub(super) is_faulty: bool,
    /// How many changes of the settings it has.
    pub(super) settings: i32,
    pub(super) turn: Turn,
    holds_launches: bool,
    crashes: u64,
    work: Option<Work>,
}

#[derive(Debug)]
pub(super) struct App {
    pub(super) code: Code,
    /// The shared file that it has read.
    file: File,
    launched: Instant,
}

#[derive(Debug)]
struct Work {
    /// `None` if the node returns to the current version by itself.
    caller: Option<Caller>,
    step: Step,
    code: Code,
    ends: Instant,
}

/// What a host learns of the cluster when it asks for its turn.
pub(super) struct Others {
    pub(super) presences: Vec<Presence>,
    pub(super) is_app_on_writer: bool,
    /// Its backoff has ended.
    pub(super) may_ask: bool,
}

/// What a host has done in one tick.
pub(super) enum Effect {
    Responded(Caller, Result<(), String>),
    BeganMigration(Code),
    Migrated(Code),
    Launched(Code),
    /// It was serving, and stops on purpose.
    Left(Cover),
    /// It takes the writer's role for a test.
    Visits,
}

impl Code {
    pub(super) fn of(deployment: &Deployment) -> Self {
        Self {
            id: deployment.id.clone(),
            version: deployment.version.clone(),
        }
    }
}

impl Host {
    pub(super) fn new(name: String, code: Code, history: Vec<Deployment>) -> Self {
        Self {
            name,
            is_up: true,
            is_started: true,
            disk: Some(code),
            app: None,
            history,
            requests: VecDeque::new(),
            is_withdrawn: false,
            job: None,
            holds_launches: false,
            is_drained: false,
            unfitness: None,
            delivery: Delivery::default(),
            is_faulty: false,
            settings: 0,
            turn: Turn::default(),
            crashes: 0,
            work: None,
        }
    }

    /// Only the disk and the history survive.
    pub(super) fn die(&mut self) {
        let history = std::mem::take(&mut self.history);
        let placeholder = Code::of(&Deployment::default());
        *self = Self {
            is_up: false,
            is_started: false,
            disk: self.disk.take(),
            is_drained: self.is_drained,
            unfitness: self.unfitness,
            is_faulty: self.is_faulty,
            settings: self.settings,
            ..Self::new(self.name.clone(), placeholder, history)
        };
    }

    pub(super) fn is_migrating(&self) -> bool {
        self.work
            .as_ref()
            .is_some_and(|work| work.step == Step::Migrate)
    }

    pub(super) fn is_eligible(&self) -> bool {
        self.is_up && self.is_started && !self.is_withdrawn && !self.is_drained
    }

    pub(super) fn standing(&self, duty: candidacy::Duty) -> Standing {
        let observed = [
            (!self.is_up).then_some(ConditionKind::Unreachable),
            (!self.is_started).then_some(ConditionKind::NotInSync),
            self.is_withdrawn.then_some(ConditionKind::Updating),
            self.is_drained.then_some(ConditionKind::Drained),
            self.unfitness,
        ];
        let conditions = (observed.into_iter().flatten())
            .map(|kind| NodeCondition::new(kind, format!("{kind:?}")))
            .collect();
        Standing { conditions, duty }
    }

    /// A standby without an app counts if it could become the writer.
    pub(super) fn can_serve(&self, runs_app: bool, now: Instant) -> bool {
        if runs_app {
            self.serving(now).is_some()
        } else {
            self.is_eligible() && self.unfitness.is_none()
        }
    }

    pub(super) fn presence(&self, runs_app: bool, now: Instant) -> Presence {
        if self.turn.is_declared() {
            Presence::Stopping
        } else if !self.is_up || self.is_drained || !self.is_started && self.duty() == Duty::Wait {
            Presence::Absent
        } else if !runs_app && self.is_eligible() && self.work.is_none() {
            self.standing(candidacy::Duty::Site).presence()
        } else if self.serving(now).is_some() && self.work.is_none() {
            Presence::Serving
        } else {
            Presence::Returning
        }
    }

    pub(super) fn is_ready(&self, now: Instant) -> bool {
        self.process(now).phase == Phase::Ready
    }

    /// The version whose app takes requests here now.
    pub(super) fn serving(&self, now: Instant) -> Option<&str> {
        let is_ready = self.is_eligible() && self.is_ready(now);
        Some(self.behaviour(self.app.as_ref().filter(|_| is_ready)?))
    }

    /// The app's version, or the bad one like which its shared file makes it behave.
    fn behaviour<'a>(&self, app: &'a App) -> &'a str {
        app.file.fault(self.is_faulty).unwrap_or(&app.code.version)
    }

    pub(super) fn report(&self, is_writer: bool, duty: candidacy::Duty, now: Instant) -> Report {
        let standing = self.standing(duty);
        let fitness = Fitness {
            is_passive: !self.is_started,
            is_busy: self.is_migrating(),
            is_writer,
            is_withdrawn: self.is_withdrawn,
            has_other_rollout: self.turn.is_lent()
                || self
                    .work
                    .as_ref()
                    .is_some_and(|work| work.code.id.is_empty()),
            is_settled: !self.is_withdrawn && self.work.is_none(),
            installed: self.disk.as_ref().map(|code| code.id.clone()),
            runs: self
                .job
                .iter()
                .map(|(began, _)| ("report".to_owned(), *began))
                .collect(),
            trial_timeout: Some(TRIAL_TIMEOUT),
            ..Fitness::default()
        };
        Report {
            fitness,
            services: vec![self.process(now)],
            obstacle: standing.obstacle(),
            lasting_obstacle: standing.lasting_obstacle(),
            is_in_rotation: self.serving(now).is_some()
                || self.is_drained
                || self.app.is_none() && self.is_eligible() && !is_writer,
        }
    }

    /// With `runs_app`, the app is meant to run here now.
    pub(super) fn tick(&mut self, runs_app: bool, others: &Others, now: Instant) -> Vec<Effect> {
        let mut effects = Vec::new();
        if !runs_app || !self.is_started {
            self.stop_app(now);
        } else if self.app.is_none() && !self.holds_launches {
            let code = self
                .disk
                .clone()
                .expect("nothing starts on half installed code");
            effects.push(Effect::Launched(code.clone()));
            self.app = Some(App {
                code,
                file: self.delivery.on_disk,
                launched: now,
            });
        }
        self.job.take_if(|(_, ends)| *ends <= now);
        self.turn.expire(now);
        if self.work.is_some() {
            self.finish_work(now, &mut effects);
            if self.work.is_none() {
                self.turn.end_work();
            }
            return effects;
        }
        let next = self
            .requests
            .iter()
            .position(|(caller, request)| self.turn.admits(caller, request.step));
        let needs_turn = match next.map(|index| &self.requests[index]) {
            Some((caller, request)) if caller.is_settings => request.step == Step::Withdraw,
            Some((_, request)) => {
                matches!(request.step, Step::Withdraw | Step::Activate | Step::Visit)
            }
            None => matches!(self.duty(), Duty::Install(_)),
        };
        let mut leaves = true;
        if needs_turn {
            let is_serving = self.can_serve(runs_app, now);
            let is_urgent = next
                .map(|index| &self.requests[index].1)
                .is_some_and(|request| {
                    !request.deployment.is_empty() && request.start_timeout.is_none()
                });
            let Some(cover) = self.turn.ask(is_serving, is_urgent, others) else {
                return effects;
            };
            effects.extend(is_serving.then_some(Effect::Left(cover)));
            leaves = cover == Cover::Another || !is_serving;
        }
        match next.and_then(|index| self.requests.remove(index)) {
            Some((caller, request)) if request.deployment.is_empty() => {
                self.begin_other(caller, request.step, now, &mut effects);
            }
            Some((caller, request)) => {
                self.begin_step(caller, &request, now, &mut effects);
                self.is_withdrawn &= leaves || others.is_app_on_writer;
            }
            None => self.follow_history(leaves, now),
        }
        if self.work.is_none() {
            self.turn.end_work();
        }
        effects
    }

    /// A step of a rollout that is no deployment. Its work has a code without an id.
    fn begin_other(&mut self, caller: Caller, step: Step, now: Instant, effects: &mut Vec<Effect>) {
        match step {
            Step::Withdraw => self.turn.lend(&caller, now),
            Step::Activate if caller.is_settings => self.turn.end_loan(&caller),
            Step::Commit => {}
            Step::Visit => effects.extend(self.can_serve(false, now).then_some(Effect::Visits)),
            _ => {
                self.stop_app(now);
                self.work = Some(Work {
                    caller: Some(caller),
                    step,
                    code: Code::of(&Deployment::default()),
                    ends: now + 2 * START_TIME,
                });
                return;
            }
        }
        effects.push(Effect::Responded(caller, Ok(())));
    }

    fn duty(&self) -> Duty<'_> {
        let disk = self
            .disk
            .as_ref()
            .map_or(Disk::Partial(String::new()), |code| {
                Disk::Complete(code.id.clone())
            });
        history::duty(&self.history, &self.name, &disk, self.is_started)
    }

    pub(super) fn stop_app(&mut self, now: Instant) {
        self.crashes = self.process(now).unit_crashes;
        self.app = None;
    }

    fn begin_step(
        &mut self,
        caller: Caller,
        request: &Request,
        now: Instant,
        effects: &mut Vec<Effect>,
    ) {
        let installed = self.disk.as_ref().map(|code| code.id.as_str());
        let deployment = history::running(&self.history, &request.deployment);
        let Some(deployment) =
            deployment.filter(|deployment| history::fits(request.step, deployment, installed))
        else {
            return effects.push(Effect::Responded(caller, Err("refused".to_owned())));
        };
        let code = Code::of(deployment);
        if request.step == Step::Migrate {
            effects.push(Effect::BeganMigration(code.clone()));
        }
        let start_timeout = request.start_timeout.unwrap_or(START_TIMEOUT);
        self.begin_work(Some(caller), request.step, code, start_timeout, now);
    }

    fn begin_work(
        &mut self,
        caller: Option<Caller>,
        step: Step,
        code: Code,
        start_timeout: Duration,
        now: Instant,
    ) {
        self.holds_launches = step.holds_launches();
        let time = match step {
            Step::Withdraw | Step::AwaitMigration => {
                self.is_withdrawn = step == Step::Withdraw;
                Duration::ZERO
            }
            Step::Install => {
                self.disk = None;
                SCRIPT_TIME
            }
            Step::Migrate => MIGRATION_TIME,
            Step::Revert | Step::Commit | Step::Visit => {
                unreachable!("a deployment has no such step")
            }
            Step::Activate => {
                self.stop_app(now);
                start_timeout
            }
        };
        self.work = Some(Work {
            caller,
            step,
            code,
            ends: now + time,
        });
    }

    fn finish_work(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let process = self.process(now);
        let is_over = |work: &mut Work| {
            work.ends <= now || work.step == Step::Activate && Condition::is_decided(&process)
        };
        let Some(work) = self.work.take_if(is_over) else {
            return;
        };
        let is_good = match work.step {
            Step::Withdraw | Step::AwaitMigration | Step::Revert | Step::Commit | Step::Visit => {
                true
            }
            Step::Install => {
                work.code.version != "bad-script"
                    && (!self.is_faulty || work.code.version == "first")
            }
            Step::Migrate => work.code.version != "bad-migration",
            Step::Activate => matches!(
                Condition::of(&process),
                Condition::Ready | Condition::Stopped
            ),
        };
        match work.step {
            Step::Install if work.code.id.is_empty() => self.settings += i32::from(is_good),
            Step::Revert => self.settings -= 1,
            Step::Activate if work.code.id.is_empty() => {}
            Step::Install if is_good => self.disk = Some(work.code.clone()),
            Step::Migrate if is_good => effects.push(Effect::Migrated(work.code.clone())),
            Step::Activate => self.is_withdrawn = false,
            _ => {}
        }
        match work.caller {
            Some(caller) => {
                let result = is_good
                    .then_some(())
                    .ok_or_else(|| "it has failed".to_owned());
                effects.push(Effect::Responded(caller, result));
            }
            None if work.step == Step::Install => {
                self.begin_work(None, Step::Activate, work.code, START_TIMEOUT, now);
            }
            None => {}
        }
    }

    fn follow_history(&mut self, leaves: bool, now: Instant) {
        match self.duty() {
            Duty::Wait => {}
            Duty::Install(current) => {
                self.begin_work(None, Step::Install, Code::of(current), START_TIMEOUT, now);
                self.is_withdrawn |= leaves;
            }
            Duty::Serve => {
                self.is_started = true;
                self.is_withdrawn = false;
                self.holds_launches = false;
            }
            Duty::ServeOwn | Duty::StayOut(_) => unreachable!("the history begins with a success"),
        }
    }

    fn process(&self, now: Instant) -> ServiceProcess {
        let mut process = ServiceProcess {
            kind: ServiceKind::App,
            is_checked: true,
            unit_crashes: self.crashes,
            phase: Phase::Stopped,
            ..ServiceProcess::default()
        };
        let Some(app) = &self.app else {
            return process;
        };
        let (behaviour, age) = (self.behaviour(app), now - app.launched);
        process.phase = match behaviour {
            _ if age < START_TIME => Phase::Starting,
            "hangs" | "exits" => Phase::Starting,
            _ => Phase::Ready,
        };
        if behaviour == "exits" && age >= START_TIME {
            process.error = Some("exited".to_owned());
        } else if behaviour == "flaps" {
            process.unit_crashes += age.as_secs() / FLAP_INTERVAL.as_secs();
        }
        process
    }
}
