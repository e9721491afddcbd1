//! The work of each stage.

use std::time::{Duration, Instant};

use basic_agent_types::deploy::DeploymentState;

use super::plan::{Kind, Migration, Stage};
use super::{
    Action, Call, CallId, HANDOVER_TIMEOUT, Machine, Poll, Progress, SYNC_MAX, SYNC_NOTICE,
};
use crate::rollout::protocol::{Request, Step};

impl Machine {
    /// A stage that is done may put further ones at the front.
    pub(super) fn poll(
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
            Stage::HandOver(node) => return self.hand_over(node, HANDOVER_TIMEOUT, progress, now),
            Stage::ReturnRole(node) => {
                return self.hand_over(node, 2 * HANDOVER_TIMEOUT, progress, now);
            }
            Stage::AwaitOthers => return Ok(self.await_others(progress, now)),
            Stage::RequireCandidate(node) => return self.require_candidate(node, progress, now),
            Stage::AwaitStandby(node) => return Ok(self.await_standby(node, progress, now)),
            Stage::End => self.end(DeploymentState::Failed, now),
            Stage::AwaitRotation(node) => {
                let report = self.fresh(progress).and_then(|view| view.report(node));
                // After a failover, the writer is another node.
                let has_moved = self.plan.is_app_on_writer && !self.is_writer(node);
                let is_used = has_moved || report.is_some_and(|report| report.is_in_rotation);
                return self.await_serving(is_used, Duration::ZERO, progress, now);
            }
            Stage::Watch(time) => {
                progress.began = self
                    .trial
                    .disturbance
                    .last
                    .map_or(progress.began, |last| last.max(progress.began));
                let is_over = self
                    .fresh(progress)
                    .is_some_and(|view| view.asked >= progress.began + *time)
                    && self.trial.has_counted(*time);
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
        let is_on_trial = step == Step::Activate && self.is_advancing() && self.plan.has_trial();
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
                if is_on_trial {
                    self.trial.confirm(node, now);
                }
                Ok(Poll::Done)
            }
            Call::Returned(Err(error)) => {
                if is_on_trial && !self.has_repeated {
                    // Only a later view shows whether a failover has caused that.
                    let disturbance = &self.trial.disturbance;
                    if disturbance.is_ongoing
                        || self
                            .view
                            .as_ref()
                            .is_none_or(|view| view.asked < progress.returned)
                    {
                        return Ok(Poll::Pending);
                    } else if disturbance.last >= Some(progress.began) {
                        self.has_repeated = true;
                        self.note(format!("a failover or a restart has met the start on {node}, so that is repeated"), now);
                        progress.call = Call::Idle;
                        return Ok(Poll::Pending);
                    }
                }
                if self.is_advancing() {
                    self.record.output.clone_from(&error.output);
                }
                Err(match self.plan.kind {
                    Kind::Deployment => format!("{node}: {}", error.cause),
                    _ => error.cause.clone(),
                })
            }
        }
    }

    fn request(&mut self, node: &str, step: Step, now: Instant) -> CallId {
        let last = self.last_steps.insert(node.to_owned(), step);
        match step {
            Step::Install => {
                assert!(last == Some(Step::Withdraw) || self.plan.nodes.len() == 1);
                self.touched.push(node.to_owned());
                self.record
                    .changed_by_hand
                    .retain(|changed| changed != node);
            }
            Step::Migrate => {
                assert!(matches!(last, Some(Step::Install | Step::AwaitMigration)));
                assert!(!self.record.is_migrated && self.touched.len() == 1);
            }
            Step::Activate if self.is_advancing() && self.plan.has_trial() => {
                assert!(self.record.is_migrated || self.plan.migration == Migration::None);
                self.trial.start(node, now);
            }
            Step::Activate
            | Step::Withdraw
            | Step::AwaitMigration
            | Step::Revert
            | Step::Commit
            | Step::Visit => {}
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
        let Some(report) = self.fresh(progress).and_then(|view| view.report(node)) else {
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

    fn await_others(&mut self, progress: &mut Progress, now: Instant) -> Poll {
        let Some(view) = self.fresh(progress) else {
            return Poll::Pending;
        };
        // A shared file that has reached only some nodes before the deployment's record would wait for it in turn.
        if !view.has_other_rollout() || now > progress.began + self.plan.start_timeout {
            return Poll::Done;
        }
        if !std::mem::replace(&mut progress.is_noted, true) {
            self.note("waiting for another restart to end".to_owned(), now);
        }
        Poll::Pending
    }

    /// The migration must not run for a version that could then serve nowhere.
    fn require_candidate(
        &self,
        node: &str,
        progress: &Progress,
        now: Instant,
    ) -> Result<Poll, String> {
        self.require_contact(node, now)?;
        let Some(report) = self.fresh(progress).and_then(|view| view.report(node)) else {
            return Ok(Poll::Pending);
        };
        match &report.lasting_obstacle {
            Some(reason) if now > progress.began + HANDOVER_TIMEOUT => Err(format!(
                "no standby can take the new version's visitors, so nothing was changed; {node}: {reason}"
            )),
            obstacle => Ok(Poll::when(obstacle.is_none())),
        }
    }

    /// The next node must not stop before this one can stand in for it again.
    fn await_standby(&mut self, node: &str, progress: &mut Progress, now: Instant) -> Poll {
        if self
            .fresh(progress)
            .and_then(|view| view.report(node))
            .is_some_and(|report| report.is_in_rotation)
        {
            return Poll::Done;
        } else if now > progress.began + SYNC_MAX {
            self.note(
                format!("warning: {node} is not in sync; see `basic-agent status`"),
                now,
            );
            return Poll::Done;
        } else if now > progress.began + SYNC_NOTICE
            && !std::mem::replace(&mut progress.is_noted, true)
        {
            self.note(format!("waiting until {node} is in sync again"), now);
        }
        Poll::Pending
    }

    fn hand_over(
        &mut self,
        node: &str,
        limit: Duration,
        progress: &mut Progress,
        now: Instant,
    ) -> Result<Poll, String> {
        // A rollback also comes here if it has failed to reach the node for its activation.
        self.require_contact(node, now)?;
        let last_step = self.last_steps.get(node);
        // An undo goes on after a node has missed the end of its turn, which then ends by itself.
        assert!(
            self.plan.kind != Kind::Deployment
                || matches!(
                    last_step,
                    None | Some(Step::Activate | Step::AwaitMigration)
                )
        );
        let Some(view) = self.fresh(progress) else {
            return Ok(Poll::Pending);
        };
        let is_named = view.named_writer.as_deref() == Some(node);
        let is_eligible = view
            .report(node)
            .is_some_and(|report| report.obstacle.is_none());
        if view.is_writer(node) {
            self.trial.note_handover(now);
            return Ok(Poll::Done);
        } else if view.asked > progress.began + limit {
            let obstacle = view
                .report(node)
                .and_then(|report| report.obstacle.as_deref());
            let cause = obstacle
                .or(progress.refusal.as_deref())
                .unwrap_or("it has not taken over");
            return Err(format!("cannot make {node} the writer: {cause}"));
        } else if !std::mem::replace(&mut progress.is_noted, true) {
            let line = match self.plan.kind {
                Kind::Deployment => format!("handing over to {node}"),
                _ => format!("making {node} the writer again"),
            };
            self.note(line, now);
        }
        match &progress.call {
            Call::Idle if is_eligible && !is_named => {
                let id = self.next_call();
                progress.call = Call::Outstanding(id);
                self.actions.push(Action::HandOver(id, node.to_owned()));
            }
            // The next view decides about another attempt.
            Call::Returned(result) => {
                progress.refusal = result.clone().err().map(|error| error.cause);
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
}
