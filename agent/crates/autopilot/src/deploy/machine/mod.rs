//! The coordinator of one deployment, as a state machine. No IO.
//!
//! [`Machine::step`] takes an event and returns the actions that follow from it. The driver performs those, and
//! supplies a new [`View`] of the nodes several times a second. Views also carry the passing of time.
//!
//! The machine works through the stages of its `plan`, one at a time, while the `trial` judges the new version by every
//! view. A failure replaces the remaining stages with those of the `rollback`. These invariants hold:
//!
//! - A step is requested only after the record that announces it has been stored, because a node refuses the steps of a
//!   deployment that it does not know. A rollback waits for no store, so a failing disk cannot prolong an outage.
//! - The migration is requested at most once, and before any node starts the new version.
//! - The writer's role is never given to a node between its withdrawal and the step that ends it.
//! - The outcome rests on what the nodes report of their disks, and never on the calls that have succeeded.
//! - Every stage but the pause has a time limit.

mod plan;
mod rollback;
mod trial;
mod view;

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant, SystemTime};

use basic_agent_api_types::autopilot::{Phase, ServiceKind, ServiceProcess};
use basic_agent_api_types::deploy::{Deployment, DeploymentState, DeploymentStep};
use basic_agent_api_types::rfc3339;
use tracing::debug;

use self::plan::Stage;
pub(super) use self::plan::{Migration, Plan};
use self::trial::Trial;
pub(super) use self::view::{Report, Seen, View};
use super::protocol::{Decision, Request, Step};

/// A standby that has just returned to the rotation may need this long to qualify as the writer.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(30);
/// A node that is busy with a build may miss calls. After this long without a response, it counts as lost.
const SILENCE_MAX: Duration = Duration::from_secs(30);
const STORE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// A site may have no visitors just then, or only ports whose connections are forwarded unread.
const UNSEEN: &str = "note: the proxy saw no response of this version, so only its health checks were judged; try the site yourself";

#[derive(Debug)]
pub(super) enum Event {
    Observed(View),
    /// The result of [`Action::Call`] or [`Action::HandOver`].
    Returned(CallId, Result<(), CallError>),
    /// The result of [`Action::Store`].
    Stored(Result<(), String>),
    Decided(Decision),
}

/// The driver reports the result of each as an event, within a bounded time.
#[derive(Debug)]
pub(super) enum Action {
    Call(CallId, String, Request),
    /// Makes this node the writer, by a vote.
    HandOver(CallId, String),
    Store(Box<Deployment>),
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct CallId(u64);

#[derive(Clone, Debug, Default)]
pub(super) struct CallError {
    pub(super) cause: String,
    /// The last lines of a script that has failed.
    pub(super) output: Vec<String>,
}

#[derive(Debug)]
pub(super) struct Machine {
    plan: Plan,
    record: Deployment,
    /// One moment on both clocks, from which the times in the record are derived.
    origin: (Instant, SystemTime),
    /// The first is in progress.
    stages: VecDeque<Stage>,
    progress: Option<Progress>,
    store: Store,
    trial: Trial,
    view: Option<View>,
    /// Since when each node has been missing calls.
    silent_since: BTreeMap<String, Instant>,
    /// The step that each node was last asked to take.
    last_steps: BTreeMap<String, Step>,
    /// The nodes whose code may have changed, in order.
    touched: Vec<String>,
    last_call: CallId,
    actions: Vec<Action>,
}

/// How far the first stage has come.
#[derive(Debug)]
struct Progress {
    began: Instant,
    call: Call,
    /// A handover or a pause has added its line to the record.
    is_noted: bool,
    /// Why the last attempt at a handover has failed.
    refusal: Option<String>,
    /// The first scheduled run that was seen of each job.
    runs: BTreeMap<String, SystemTime>,
}

#[derive(Debug)]
enum Call {
    Idle,
    Outstanding(CallId),
    Returned(Result<(), CallError>),
}

/// Whether the other nodes can have the record as it is now.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Store {
    Clean,
    Due(Instant),
    Writing { has_changed: bool },
}

#[derive(PartialEq)]
enum Poll {
    Pending,
    Done,
}

impl Machine {
    /// `record` has been stored. It is `time` at `now`.
    pub(super) fn new(plan: Plan, record: Deployment, now: Instant, time: SystemTime) -> Self {
        Self {
            stages: plan.stages(&record.version),
            trial: Trial::new(&record.id, &plan, now),
            plan,
            record,
            origin: (now, time),
            progress: None,
            store: Store::Clean,
            view: None,
            silent_since: BTreeMap::new(),
            last_steps: BTreeMap::new(),
            touched: Vec::new(),
            last_call: CallId::default(),
            actions: Vec::new(),
        }
    }

    pub(super) fn record(&self) -> &Deployment {
        &self.record
    }

    /// Whether the outcome is stored.
    pub(super) fn has_ended(&self) -> bool {
        !self.record.state.is_active() && self.store == Store::Clean
    }

    pub(super) fn step(&mut self, event: Event, now: Instant) -> Vec<Action> {
        match event {
            Event::Observed(view) => self.observe(view, now),
            Event::Returned(id, result) => {
                // The response to a stage that a failure has cut short is of no interest.
                if let Some(progress) = &mut self.progress
                    && matches!(progress.call, Call::Outstanding(awaited) if awaited == id)
                {
                    progress.call = Call::Returned(result);
                }
            }
            Event::Stored(result) => self.note_stored(result, now),
            Event::Decided(decision) => self.decide(decision, now),
        }
        self.advance(now);
        if matches!(self.store, Store::Due(due) if due <= now) {
            self.store = Store::Writing { has_changed: false };
            self.actions
                .push(Action::Store(Box::new(self.record.clone())));
        }
        std::mem::take(&mut self.actions)
    }

    fn observe(&mut self, view: View, now: Instant) {
        for (node, seen) in &view.nodes {
            if matches!(seen, Seen::Silent) {
                self.silent_since.entry(node.clone()).or_insert(view.asked);
            } else {
                self.silent_since.remove(node);
            }
        }
        let verdict = self.trial.judge(&view, self.record.is_paused);
        let is_superseded = view.is_superseded;
        self.view = Some(view);
        if is_superseded && self.record.state.is_active() {
            // The nodes and the writer's role now belong to the other deployment.
            let cause = || "a later deployment has replaced it".to_owned();
            self.record.error.get_or_insert_with(cause);
            self.end(DeploymentState::Interrupted, now);
        } else if let Err(cause) = verdict {
            self.fail(cause, now);
        }
    }

    fn note_stored(&mut self, result: Result<(), String>, now: Instant) {
        let Store::Writing { has_changed } = self.store else {
            panic!("a store has ended that was not requested");
        };
        match result {
            Ok(()) if has_changed => self.store = Store::Due(now),
            Ok(()) => self.store = Store::Clean,
            Err(error) => {
                self.store = Store::Due(now + STORE_RETRY_DELAY);
                self.fail(
                    format!("cannot store the deployment's progress: {error}"),
                    now,
                );
            }
        }
    }

    fn decide(&mut self, decision: Decision, now: Instant) {
        match decision {
            Decision::Continue { by } if self.record.is_paused => {
                self.record.is_paused = false;
                self.note(format!("continued by {by}"), now);
            }
            Decision::Rollback { by } if self.is_advancing() => {
                self.record.is_cancelled = true;
                self.fail(format!("{by} has rolled it back"), now);
            }
            Decision::Continue { .. } | Decision::Rollback { .. } => {}
        }
    }

    /// Works on the stages until one has to wait.
    fn advance(&mut self, now: Instant) {
        while self.record.state.is_active() {
            if self.is_advancing() && self.store != Store::Clean {
                return;
            }
            let Some(stage) = self.stages.pop_front() else {
                assert!(self.is_advancing(), "a rollback ends with an outcome");
                assert_eq!(self.touched, self.plan.nodes);
                if !self.trial.has_responses() {
                    self.note(UNSEEN.to_owned(), now);
                }
                return self.end(DeploymentState::Succeeded, now);
            };
            let mut progress = self.progress.take().unwrap_or_else(|| {
                debug!(?stage, "a deployment enters a stage");
                Progress::new(now)
            });
            match self.poll(&stage, &mut progress, now) {
                Ok(Poll::Done) => {}
                Ok(Poll::Pending) => {
                    self.stages.push_front(stage);
                    self.progress = Some(progress);
                    return;
                }
                Err(cause) if self.is_advancing() => self.fail(cause, now),
                // A rollback goes on. Its outcome shows what the nodes have in the end.
                Err(cause) => self.note(format!("warning: {cause}"), now),
            }
        }
    }

    /// A stage that is done may put further ones at the front.
    fn poll(
        &mut self,
        stage: &Stage,
        progress: &mut Progress,
        now: Instant,
    ) -> Result<Poll, String> {
        match stage {
            Stage::Note(text) => self.note(text.clone(), now),
            Stage::NoteMigration(node) => {
                self.record.migrated_at = Some(self.time(now));
                self.note(format!("migrating on {node}"), now);
            }
            Stage::Call(node, step) => return self.call(node, *step, progress, now),
            Stage::AwaitJobs(node) => return self.await_jobs(node, progress, now),
            Stage::HandOver(node) => return self.hand_over(node, progress, now),
            Stage::AwaitRotation(node) => {
                let report = self.fresh(progress).and_then(|it| it.report(node));
                // After a failover, the writer is another node.
                let has_moved = self.plan.is_app_on_writer && !self.is_writer(node);
                let is_used = has_moved || report.is_some_and(|it| it.is_in_rotation);
                return self.await_serving(is_used, Duration::ZERO, progress, now);
            }
            Stage::Watch(time) => {
                let is_over = self
                    .fresh(progress)
                    .is_some_and(|it| it.asked >= progress.began + *time);
                if is_over {
                    self.trial.judge_responses()?;
                }
                return self.await_serving(is_over, *time, progress, now);
            }
            Stage::Pause => return Ok(self.pause(progress, now)),
            Stage::DivertRequests(node) if self.trial.lacks_requests() => {
                self.prepend(self.plan.watch(&self.record.version));
                self.prepend([Stage::Call(node.clone(), Step::Withdraw)]);
            }
            Stage::WatchWorkers(node) if self.runs_workers(node) => {
                self.prepend(self.plan.watch(&self.record.version));
            }
            Stage::DivertRequests(_) | Stage::WatchWorkers(_) => {}
            Stage::FallBack(node) => self.fall_back(node.as_deref(), now),
            Stage::AnnounceRollback { has_fallback } => self.announce_rollback(*has_fallback, now),
            Stage::AwaitReturn => return Ok(self.await_return(progress, now)),
        }
        Ok(Poll::Done)
    }

    fn call(
        &mut self,
        node: &str,
        step: Step,
        progress: &mut Progress,
        now: Instant,
    ) -> Result<Poll, String> {
        match &progress.call {
            Call::Idle => {
                // A node that is lost keeps the code that it has, and must not count as changed.
                self.require_contact(node, now)?;
                progress.call = Call::Outstanding(self.request(node, step, now));
                Ok(Poll::Pending)
            }
            // A host that has died does not close its connection.
            Call::Outstanding(_) => self.require_contact(node, now).map(|()| Poll::Pending),
            Call::Returned(Ok(())) => {
                self.record.is_migrated |= step == Step::Migrate;
                if step == Step::Activate && self.is_advancing() {
                    self.trial.confirm(node, now);
                }
                Ok(Poll::Done)
            }
            Call::Returned(Err(error)) => {
                if self.is_advancing() {
                    self.record.output.clone_from(&error.output);
                }
                Err(format!("{node}: {}", error.cause))
            }
        }
    }

    fn request(&mut self, node: &str, step: Step, now: Instant) -> CallId {
        let last = self.last_steps.insert(node.to_owned(), step);
        match step {
            Step::Install => {
                assert!(last == Some(Step::Withdraw) || self.plan.nodes.len() == 1);
                self.touched.push(node.to_owned());
                self.record.changed_by_hand.retain(|it| it != node);
            }
            Step::Migrate => {
                assert!(matches!(last, Some(Step::Install | Step::AwaitMigration)));
                assert!(!self.record.is_migrated && self.touched.len() == 1);
            }
            Step::Activate if self.is_advancing() => {
                assert!(self.record.is_migrated || self.plan.migration == Migration::None);
                self.trial.start(node, now);
            }
            Step::Activate | Step::Withdraw | Step::AwaitMigration => {}
        }
        let request = Request {
            deployment: self.record.id.clone(),
            step,
            start_timeout: self.is_advancing().then(|| self.plan.start_limit()),
        };
        let id = self.next_call();
        self.actions
            .push(Action::Call(id, node.to_owned(), request));
        id
    }

    /// A handover would interrupt the writer's scheduled runs, and an update would change their code. Only each job's
    /// first run is awaited, because jobs that overlap may never leave a pause.
    fn await_jobs(
        &mut self,
        node: &str,
        progress: &mut Progress,
        now: Instant,
    ) -> Result<Poll, String> {
        self.require_contact(node, now)?;
        // A node that does not respond may be in the middle of a job.
        let Some(report) = self.fresh(progress).and_then(|it| it.report(node)) else {
            return Ok(Poll::Pending);
        };
        let mut is_over = true;
        for (job, run) in report.fitness.runs.clone() {
            if !progress.runs.contains_key(&job) {
                self.note(format!("waiting for the job {job} on {node}"), now);
            }
            is_over &= *progress.runs.entry(job).or_insert(run) != run;
        }
        Ok(Poll::when(
            is_over || now >= progress.began + self.plan.script_timeout,
        ))
    }

    fn hand_over(
        &mut self,
        node: &str,
        progress: &mut Progress,
        now: Instant,
    ) -> Result<Poll, String> {
        // A rollback also comes here if it has failed to reach the node for its activation.
        self.require_contact(node, now)?;
        let last_step = self.last_steps.get(node);
        assert!(matches!(
            last_step,
            None | Some(Step::Activate | Step::AwaitMigration)
        ));
        let Some(view) = self.fresh(progress) else {
            return Ok(Poll::Pending);
        };
        let is_named = view.named_writer.as_deref() == Some(node);
        let is_eligible = view.report(node).is_some_and(|it| it.is_eligible);
        if view.is_writer(node) {
            self.trial.note_handover(now);
            return Ok(Poll::Done);
        } else if now > progress.began + HANDOVER_TIMEOUT {
            let cause = progress
                .refusal
                .as_deref()
                .unwrap_or("it has not taken over");
            return Err(format!("cannot make {node} the writer: {cause}"));
        } else if !std::mem::replace(&mut progress.is_noted, true) {
            self.note(format!("handing over to {node}"), now);
        }
        match &progress.call {
            Call::Idle if is_eligible && !is_named => {
                let id = self.next_call();
                progress.call = Call::Outstanding(id);
                self.actions.push(Action::HandOver(id, node.to_owned()));
            }
            // The next view decides about another attempt.
            Call::Returned(result) => {
                progress.refusal = result.clone().err().map(|it| it.cause);
                progress.call = Call::Idle;
            }
            Call::Idle | Call::Outstanding(_) => {}
        }
        Ok(Poll::Pending)
    }

    /// Waits for `condition`, which is expected after `time`, and for a view in which the new version serves.
    fn await_serving(
        &self,
        condition: bool,
        time: Duration,
        progress: &Progress,
        now: Instant,
    ) -> Result<Poll, String> {
        // The trial has limits for a single start. This one ends a series of them.
        let limit = self.plan.start_timeout + self.plan.start_limit();
        if condition && self.fresh(progress).is_some() && self.trial.is_serving() {
            Ok(Poll::Done)
        } else if now > progress.began + time + limit {
            Err(format!("the new version does not serve after {limit:?}"))
        } else {
            Ok(Poll::Pending)
        }
    }

    fn pause(&mut self, progress: &mut Progress, now: Instant) -> Poll {
        if !std::mem::replace(&mut progress.is_noted, true) {
            self.record.is_paused = true;
            self.note(format!("paused after {}", self.plan.nodes[0]), now);
        }
        Poll::when(!self.record.is_paused)
    }

    fn end(&mut self, state: DeploymentState, now: Instant) {
        for warning in self.warnings() {
            self.note(format!("warning: {warning}"), now);
        }
        self.record.state = state;
        self.record.is_paused = false;
        self.record.ended = Some(self.time(now));
        self.note_change(now);
    }

    /// What the update scripts have done that no rollback takes back.
    fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for node in &self.touched {
            let Some(report) = self.view.as_ref().and_then(|it| it.report(node)) else {
                continue;
            };
            warnings.extend(report.fitness.replicated_writes.iter().map(|file| format!(
                "the update on {node} has written {} in a replicated directory, so all nodes got that at once; see `basic-agent status`",
                file.display()
            )));
            warnings.extend(report.fitness.saved_changes.iter().map(|directory| format!(
                "an update on {node} has overwritten changes that were made by hand; they are saved there in {}",
                directory.display()
            )));
        }
        warnings
    }

    fn runs_workers(&self, node: &str) -> bool {
        let is_worker = |it: &ServiceProcess| {
            it.kind != ServiceKind::App && it.on_writer && it.phase != Phase::Stopped
        };
        let report = self.view.as_ref().and_then(|it| it.report(node));
        report.is_none_or(|it| it.services.iter().any(is_worker))
    }

    fn require_contact(&self, node: &str, now: Instant) -> Result<(), String> {
        if self.is_down(node) {
            Err(format!("{node} is down"))
        } else if self
            .silent_since
            .get(node)
            .is_some_and(|since| now >= *since + SILENCE_MAX)
        {
            Err(format!("{node} does not respond"))
        } else {
            Ok(())
        }
    }

    fn is_down(&self, node: &str) -> bool {
        self.view.as_ref().is_some_and(|it| it.is_down(node))
    }

    fn is_writer(&self, node: &str) -> bool {
        self.view.as_ref().is_some_and(|it| it.is_writer(node))
    }

    /// The last view, unless it is older than the stage.
    fn fresh(&self, progress: &Progress) -> Option<&View> {
        self.view.as_ref().filter(|it| it.asked >= progress.began)
    }

    /// Whether it has neither failed nor ended.
    fn is_advancing(&self) -> bool {
        self.record.state == DeploymentState::Running && self.record.error.is_none()
    }

    fn prepend<const N: usize>(&mut self, stages: [Stage; N]) {
        for stage in stages.into_iter().rev() {
            self.stages.push_front(stage);
        }
    }

    fn next_call(&mut self) -> CallId {
        self.last_call.0 += 1;
        self.last_call
    }

    fn note(&mut self, text: String, now: Instant) {
        let at = self.time(now);
        self.record.steps.push(DeploymentStep { at, text });
        self.note_change(now);
    }

    fn note_change(&mut self, now: Instant) {
        self.store = match self.store {
            Store::Clean => Store::Due(now),
            Store::Due(due) => Store::Due(due),
            Store::Writing { .. } => Store::Writing { has_changed: true },
        };
    }

    fn time(&self, now: Instant) -> String {
        rfc3339(self.origin.1 + (now - self.origin.0))
    }
}

impl Progress {
    fn new(now: Instant) -> Self {
        Self {
            began: now,
            call: Call::Idle,
            is_noted: false,
            refusal: None,
            runs: BTreeMap::new(),
        }
    }
}

impl Poll {
    fn when(is_done: bool) -> Self {
        if is_done { Self::Done } else { Self::Pending }
    }
}

impl CallError {
    pub(super) fn of(cause: impl ToString) -> Self {
        Self {
            cause: cause.to_string(),
            output: Vec::new(),
        }
    }
}
