//! The coordinator of one rollout of any kind, as a state machine. No IO.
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
//! - A `disturbance` is not held against the new version, whose trial begins anew after it.

mod disturbance;
mod plan;
mod rollback;
mod stages;
mod trial;
mod view;

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant, SystemTime};

use basic_agent_types::autopilot::{Phase, ServiceKind, ServiceProcess};
use basic_agent_types::deploy::{Deployment, DeploymentState, DeploymentStep};
use basic_agent_types::rfc3339;
use tracing::debug;

pub use self::plan::Kind;
use self::plan::Stage;
pub(crate) use self::plan::{Migration, Plan};
use self::trial::Trial;
pub(crate) use self::view::{Report, Seen, View};
use super::protocol::{Decision, Request, Step};

/// A standby that has just returned to the rotation may need this long to qualify as the writer.
pub(super) const HANDOVER_TIMEOUT: Duration = Duration::from_secs(30);
/// A node that is busy with a build may miss calls. After this long without a response, it counts as lost.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// How long a node that has restarted or given up the writer's role may take to be an in-sync standby again.
const SYNC_MAX: Duration = Duration::from_secs(120);
/// A longer wait for that gets a line in the record.
const SYNC_NOTICE: Duration = Duration::from_secs(3);
const STORE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// A site may have no visitors just then, or only ports whose connections are forwarded unread.
const UNSEEN: &str = "note: the proxy saw no response of this version, so only its health checks were judged; try the site yourself";

#[derive(Debug)]
pub(crate) enum Event {
    /// For a driver that observes only when the machine waits.
    Started,
    Observed(View),
    /// The result of [`Action::Call`] or [`Action::HandOver`].
    Returned(CallId, Result<(), CallError>),
    /// The result of [`Action::Store`].
    Stored(Result<(), String>),
    Decided(Decision),
}

/// The driver reports the result of each as an event, within a bounded time.
#[derive(Debug)]
pub(crate) enum Action {
    Call(CallId, String, Request),
    /// Makes this node the writer, by a vote.
    HandOver(CallId, String),
    Store(Box<Deployment>),
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct CallId(u64);

#[derive(Clone, Debug, Default)]
pub(crate) struct CallError {
    pub(crate) cause: String,
    /// The last lines of a script that has failed.
    pub(crate) output: Vec<String>,
}

#[derive(Debug)]
pub(crate) struct Machine {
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
    /// A start or a trial has been repeated because of a disturbance. That happens only once.
    has_repeated: bool,
    /// Why the first writer has not got its role back.
    pub(crate) return_error: Option<String>,
    last_call: CallId,
    actions: Vec<Action>,
}

/// How far the first stage has come.
#[derive(Debug)]
struct Progress {
    began: Instant,
    call: Call,
    /// When the call returned.
    returned: Instant,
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
    pub(crate) fn new(plan: Plan, record: Deployment, now: Instant, time: SystemTime) -> Self {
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
            has_repeated: false,
            return_error: None,
            actions: Vec::new(),
        }
    }

    /// For the kinds whose record only collects the lines for the operator.
    pub(crate) fn unrecorded(plan: Plan, now: Instant) -> Self {
        let record = Deployment {
            state: DeploymentState::Running,
            ..Deployment::default()
        };
        Self::new(plan, record, now, SystemTime::UNIX_EPOCH)
    }

    /// The id of its deployment, if it is one.
    pub(crate) fn deployment(&self) -> Option<&str> {
        (self.plan.kind == Kind::Deployment).then_some(&self.record.id)
    }

    /// The nodes that its views must have.
    pub(crate) fn watched(&self) -> Vec<String> {
        let mut nodes = self.plan.nodes.clone();
        if let Kind::Test { writer } = &self.plan.kind {
            nodes.push(writer.clone());
        }
        nodes
    }

    /// Whether clearly more of the new version's responses were errors than of the old one's.
    pub(crate) fn has_more_errors(&self) -> bool {
        self.trial.judge_responses().is_err()
    }

    pub(crate) fn record(&self) -> &Deployment {
        &self.record
    }

    /// Whether the outcome is stored.
    pub(crate) fn has_ended(&self) -> bool {
        !self.record.state.is_active() && self.store == Store::Clean
    }

    pub(crate) fn step(&mut self, event: Event, now: Instant) -> Vec<Action> {
        match event {
            Event::Started => {}
            Event::Observed(view) => self.observe(view, now),
            Event::Returned(id, result) => {
                // The response to a stage that a failure has cut short is of no interest.
                if let Some(progress) = &mut self.progress
                    && matches!(progress.call, Call::Outstanding(awaited) if awaited == id)
                {
                    progress.call = Call::Returned(result);
                    progress.returned = now;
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
        } else if let Err(cause) = verdict
            && !self.repeat_trial(now)
        {
            self.fail(cause, now);
        }
    }

    /// Hands the role to the first node again, if a failover or an operator has taken it away during the trial.
    fn repeat_trial(&mut self, now: Instant) -> bool {
        let is_watching = matches!(
            self.stages.front(),
            Some(Stage::Watch(_) | Stage::AwaitRotation(_))
        );
        let first = self.plan.nodes[0].clone();
        let may_repeat = is_watching && !self.has_repeated && self.report(&first).is_some();
        let Some(writer) = self.trial.displaced_by.clone().filter(|_| may_repeat) else {
            return false;
        };
        self.has_repeated = true;
        self.trial.repeat();
        self.progress = None;
        self.note(
            format!("{writer} has become the writer meanwhile, so the trial begins again"),
            now,
        );
        self.prepend([
            Stage::AwaitJobs(writer),
            Stage::HandOver(first.clone()),
            Stage::AwaitRotation(first),
        ]);
        true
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
                if self.plan.kind == Kind::Deployment {
                    assert_eq!(self.touched, self.plan.nodes);
                    if !self.trial.has_responses() {
                        self.note(UNSEEN.to_owned(), now);
                    }
                }
                return self.end(DeploymentState::Succeeded, now);
            };
            let mut progress = self.progress.take().unwrap_or_else(|| {
                debug!(?stage, "a rollout enters a stage");
                Progress::new(now)
            });
            match self.poll(&stage, &mut progress, now) {
                Ok(Poll::Done) => {}
                Ok(Poll::Pending) => {
                    self.stages.push_front(stage);
                    self.progress = Some(progress);
                    return;
                }
                Err(cause) if matches!(stage, Stage::ReturnRole(_)) => {
                    self.note(
                        format!("warning: another node stays the writer: {cause}"),
                        now,
                    );
                    self.return_error = Some(cause);
                }
                // A standby that fails its test is a result, and the others are still tested.
                Err(cause)
                    if self.is_advancing() && !matches!(stage, Stage::Call(_, Step::Visit)) =>
                {
                    self.fail(cause, now);
                }
                // A rollback goes on. Its outcome shows what the nodes have in the end.
                Err(cause) => self.note(format!("warning: {cause}"), now),
            }
        }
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
            let Some(report) = self.view.as_ref().and_then(|view| view.report(node)) else {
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
        let is_worker = |service: &ServiceProcess| {
            service.kind != ServiceKind::App && service.on_writer && service.phase != Phase::Stopped
        };
        let report = self.view.as_ref().and_then(|view| view.report(node));
        report.is_none_or(|report| report.services.iter().any(is_worker))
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

    fn report(&self, node: &str) -> Option<&Report> {
        self.view.as_ref()?.report(node)
    }

    fn is_down(&self, node: &str) -> bool {
        self.view.as_ref().is_some_and(|view| view.is_down(node))
    }

    fn is_writer(&self, node: &str) -> bool {
        self.view.as_ref().is_some_and(|view| view.is_writer(node))
    }

    /// The last view, unless it is older than the stage.
    fn fresh(&self, progress: &Progress) -> Option<&View> {
        self.view
            .as_ref()
            .filter(|view| view.asked >= progress.began)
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
            _ if self.plan.kind != Kind::Deployment => Store::Clean,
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
            returned: now,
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
    pub(crate) fn of(cause: impl ToString) -> Self {
        Self {
            cause: cause.to_string(),
            output: Vec::new(),
        }
    }
}
