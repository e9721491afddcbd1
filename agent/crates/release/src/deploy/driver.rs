//! Starts a deployment, and performs the calls of its state machine.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant, SystemTime};

use basic_agent_app::CALL_TIMEOUT;
use basic_agent_cluster::operations::Actor;
use basic_agent_config::WITNESS_LABEL;
use basic_agent_types::deploy::{Deployment, DeploymentState, DeploymentStep, NewDeployment};
use basic_agent_types::jobs::refuse_slot_loss;
use basic_agent_types::{millis, rfc3339};
use basic_membership::{Member, MemberState};
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tracing::{info, warn};

use super::admission::{Admission, Candidate, Response, admit, check_version};
use super::by_hand::UNCOMPARED_DIRECTORY;
use super::{DeployError, Deployments, history};
use crate::rollout::deployments::TABLE;
use crate::rollout::driver::Driver;
use crate::rollout::machine::{Action, CallError, Event, Kind, Machine, Migration, Plan};
use crate::rollout::protocol::{CHECK, DECIDE, Decision, Fitness, Request, STEP, Step};

const HISTORY_MAX: usize = 50;
/// The check scans the app's files.
const CHECK_TIMEOUT: Duration = Duration::from_secs(15);
const STORE_TIMEOUT: Duration = Duration::from_secs(30);
/// A step may wait for another script, run its own, and drain and restart the app. This is the time for the last two.
const STEP_MARGIN: Duration = Duration::from_secs(900);

/// The deployment that this agent coordinates.
pub(super) struct Coordination {
    id: String,
    events: mpsc::Sender<Event>,
}

impl Deployments {
    /// Starts a deployment, which goes on in the background, or decides about a paused one.
    pub async fn start(
        self: &Arc<Self>,
        new: NewDeployment,
        actor: Actor,
    ) -> Result<Deployment, DeployError> {
        let paused = self.active().filter(|deployment| deployment.is_paused);
        let by = self.parts.audit.order(&actor).by;
        match paused {
            Some(paused) if new.resume => {
                return self
                    .send_decision(paused, Decision::Continue { by }, &actor)
                    .await;
            }
            Some(paused) if new.rollback => {
                return self
                    .send_decision(paused, Decision::Rollback { by }, &actor)
                    .await;
            }
            Some(paused) => return Err(DeployError::Paused(paused.version)),
            None if new.resume => {
                return Err(DeployError::Unfit("no deployment is paused".to_owned()));
            }
            None => {}
        }
        let this = self.clone();
        // The task finishes even if the caller stops waiting.
        let starting = tokio::spawn(async move {
            // The flag is set before the others are asked, so that two nodes that start at once see each other.
            if this.is_coordinating.swap(true, SeqCst) {
                return Err(DeployError::Busy(this.node().to_owned()));
            }
            let prepared = this.prepare(new, &actor).await;
            let (plan, record) =
                prepared.inspect_err(|_| this.is_coordinating.store(false, SeqCst))?;
            let started = record.clone();
            tokio::spawn(this.coordinate(plan, record));
            Ok(started)
        });
        starting
            .await
            .unwrap_or_else(|error| Err(DeployError::Unfit(error.to_string())))
    }

    /// Passes an operator's decision to the machine.
    pub(super) fn decide(&self, id: &str, decision: Decision) -> Result<(), String> {
        let coordination = self.coordination.lock();
        let own = coordination
            .as_ref()
            .filter(|coordination| coordination.id == id);
        let events = &own.ok_or("the deployment has ended")?.events;
        (events.try_send(Event::Decided(decision))).map_err(|error| error.to_string())
    }

    /// Ends the deployments that this agent coordinated before it was restarted.
    pub(super) async fn abandon_own(&self) {
        let is_own = |deployment: &Deployment| {
            deployment.state.is_active() && deployment.coordinator == self.node()
        };
        let ending = async {
            for (id, mut deployment) in self.parts.records.some(TABLE, is_own)? {
                deployment.state = DeploymentState::Interrupted;
                deployment.is_paused = false;
                deployment.ended = Some(rfc3339(SystemTime::now()));
                self.parts.records.put(TABLE, &id, &deployment).await?;
            }
            Ok::<(), DeployError>(())
        };
        if let Err(error) = ending.await {
            warn!(%error, "cannot mark a deployment as interrupted");
        }
    }

    async fn send_decision(
        &self,
        paused: Deployment,
        decision: Decision,
        actor: &Actor,
    ) -> Result<Deployment, DeployError> {
        let action = match decision {
            Decision::Continue { .. } => "deploy-continue",
            Decision::Rollback { .. } => "deploy-rollback",
        };
        let details = json!({ "version": paused.version });
        self.parts.audit.note(action, actor, details).await?;
        let node = &paused.coordinator;
        let unfit = |cause: String| {
            DeployError::Unfit(format!(
                "its coordinator {node} does not take the decision: {cause}"
            ))
        };
        let member = self
            .member(node)
            .ok_or_else(|| unfit("it has left".to_owned()))?;
        let request = (&paused.id, decision);
        let sending = self
            .parts
            .rpc
            .call::<()>(&member, DECIDE, &request, CALL_TIMEOUT);
        sending.await.map_err(|error| unfit(error.to_string()))?;
        Ok(paused)
    }

    /// Checks the nodes, and stores the record.
    async fn prepare(
        &self,
        new: NewDeployment,
        actor: &Actor,
    ) -> Result<(Plan, Deployment), DeployError> {
        let unfit = |cause| DeployError::Unfit(format!("{}: {cause}", self.node()));
        let config = self.config().map_err(unfit)?;
        let supervisor = self.parts.apps.supervisor();
        if !supervisor.is_started() {
            return Err(unfit("its agent is starting; use another node".to_owned()));
        }
        new.version.as_deref().map(check_version).transpose()?;
        let admission = admit(self.candidates().await, new.overwrite)?;
        // The writer gives its role up for its own update, wherever the app runs.
        if admission.nodes.len() > 1 && !new.lose_slots {
            refuse_slot_loss(&self.parts.writer.logical_slots())
                .map_err(DeployError::LosesSlots)?;
        }
        // The history is read after the check, which has shown that no other deployment is about to change it.
        let history = self.list()?.items;
        let earlier = history::rollback_target(&history).map(str::to_owned);
        let version = new.version.or(earlier).ok_or(DeployError::Invalid(
            "there is no earlier deployment to return to; `basic-agent deploy VERSION` installs any version",
        ))?;
        let record = self.new_record(version, &history, &admission, actor);
        let migration = if new.rollback || config.migrate.words().is_empty() {
            Migration::None
        } else if self.migrates_on_writer() {
            Migration::OnWriter
        } else {
            Migration::OnAnyNode
        };
        let plan = Plan {
            is_app_on_writer: self.is_app_on_writer(),
            migration,
            pauses: new.pause,
            previous: history::current(&history).map(|deployment| deployment.id.clone()),
            has_own_image: self.deploys_tags().is_some(),
            script_timeout: config.timeout,
            observe: config.observe,
            start_timeout: supervisor.context.start_timeout(),
            trial_timeout: admission.trial_timeout,
            ..Plan::of(Kind::Deployment, admission.nodes)
        };
        let details = json!({ "version": record.version });
        self.parts.audit.note("deploy", actor, details).await?;
        self.parts.records.put(TABLE, &record.id, &record).await?;
        for old in history.iter().skip(HISTORY_MAX - 1) {
            if plan.previous.as_ref() != Some(&old.id) {
                // The next deployment tries again.
                let _ = self.parts.records.delete(TABLE, &old.id).await;
            }
        }
        Ok((plan, record))
    }

    fn new_record(
        &self,
        version: String,
        history: &[Deployment],
        admission: &Admission,
        actor: &Actor,
    ) -> Deployment {
        let now = SystemTime::now();
        // The order must not depend on the clocks.
        let last = history
            .first()
            .and_then(|deployment| deployment.id.split('-').next()?.parse::<u64>().ok());
        let number = millis(now).max(last.map_or(0, |last| last + 1));
        let skipped = (admission.skipped.iter()).map(|skipped| {
            format!(
                "{} {}; it is updated before it serves again",
                skipped.node, skipped.reason
            )
        });
        let unchecked = admission.unchecked.iter().map(|node| {
            format!("{node} has no fingerprint of an earlier deployment, so it saves all code and settings files that the update overwrites, in DATA_DIR/{UNCOMPARED_DIRECTORY}")
        });
        let step = |text| DeploymentStep {
            at: rfc3339(now),
            text,
        };
        Deployment {
            id: format!("{number:015}-{}", self.node()),
            version,
            previous: history::current(history).map(|deployment| deployment.version.clone()),
            state: DeploymentState::Running,
            coordinator: self.node().to_owned(),
            by: self.parts.audit.order(actor).by,
            started: rfc3339(now),
            steps: skipped.chain(unchecked).map(step).collect(),
            skipped: admission.skipped.clone(),
            changed_by_hand: admission.changed_by_hand.clone(),
            ..Deployment::default()
        }
    }

    async fn candidates(&self) -> Vec<Candidate> {
        let members = self.parts.cluster.members();
        let members = members
            .iter()
            .filter(|member| member.state != MemberState::Removed);
        join_all(members.map(|member| self.candidate(member))).await
    }

    async fn candidate(&self, member: &Member) -> Candidate {
        let node = member.id.to_string();
        let checking = self
            .parts
            .rpc
            .call::<Fitness>(member, CHECK, &(), CHECK_TIMEOUT);
        let response = match checking.await {
            Ok(mut fitness) => {
                if member.is_self {
                    fitness.is_busy = self.is_migrating.load(SeqCst);
                }
                Response::Report(Box::new(fitness))
            }
            Err(error) => match self.member(&node) {
                Some(now) if now.is_present() => Response::Failed(error.to_string()),
                Some(now) if now.state == MemberState::Left => Response::Stopped,
                _ => Response::Down,
            },
        };
        Candidate {
            is_witness: member.metadata.labels.contains_key(WITNESS_LABEL),
            is_serving: self.parts.apps.is_serving(&node),
            standing: self.parts.rollouts.standing(&node),
            node,
            response,
        }
    }

    async fn coordinate(self: Arc<Self>, plan: Plan, record: Deployment) {
        let id = record.id.clone();
        let step_timeout = 2 * plan.script_timeout + STEP_MARGIN;
        let driver = Driver::new(Machine::new(
            plan,
            record,
            Instant::now(),
            SystemTime::now(),
        ));
        *self.coordination.lock() = Some(Coordination {
            id,
            events: driver.sender.clone(),
        });
        // Dropping a call ends no step, which each node runs in a task of its own.
        let perform = |action| self.perform(action, step_timeout).boxed();
        let machine = driver.run(&self.parts.rollouts, &perform).await;
        let Deployment {
            version,
            state,
            error,
            ..
        } = machine.record();
        info!(
            version,
            ?state,
            cause = error.as_deref(),
            "a deployment has ended"
        );
        *self.coordination.lock() = None;
        self.is_coordinating.store(false, SeqCst);
    }

    async fn perform(&self, action: Action, step_timeout: Duration) -> Event {
        match action {
            Action::Call(id, node, request) => {
                Event::Returned(id, self.request_step(&node, &request, step_timeout).await)
            }
            Action::HandOver(id, node) => {
                let outcome = self.parts.writer.hand_over(&node).await;
                Event::Returned(id, outcome.map_err(CallError::of))
            }
            Action::Store(record) => {
                let storing = self.parts.records.put(TABLE, &record.id, &*record);
                Event::Stored(match timeout(STORE_TIMEOUT, storing).await {
                    Ok(stored) => stored.map_err(|error| error.to_string()),
                    Err(_) => Err("the store does not respond".to_owned()),
                })
            }
        }
    }

    async fn request_step(
        &self,
        node: &str,
        request: &Request,
        limit: Duration,
    ) -> Result<(), CallError> {
        let member = self
            .member(node)
            .ok_or_else(|| CallError::of("it has left"))?;
        let Err(error) = self
            .parts
            .rpc
            .call::<()>(&member, STEP, request, limit)
            .await
        else {
            return Ok(());
        };
        let mut error = CallError::of(error);
        // The error has the script's last line already, so nothing essential is lost if this call fails.
        if matches!(request.step, Step::Install | Step::Migrate)
            && let Ok(fitness) = self.parts.rollouts.fitness(&member).await
        {
            error.output = fitness.output;
        }
        Err(error)
    }
}
