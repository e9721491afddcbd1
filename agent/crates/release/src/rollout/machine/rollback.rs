//! The stages after a failure.
//!
//! For a deployment, the coordinator only moves the visitors to a node that still has the previous version. Once the record says that
//! the deployment is being rolled back, each node installs that version by itself, as it would if the coordinator died.
//! The nodes take turns for that, as they do when a shared file is taken back.

use std::time::Instant;

use basic_agent_types::deploy::DeploymentState;
use tracing::debug;

use super::plan::{Kind, Migration, Plan, Stage};
use super::{Machine, Poll, Progress};
use crate::rollout::protocol::Step;

impl Machine {
    /// Replaces the remaining stages with the rollback's, unless it has failed already.
    pub(super) fn fail(&mut self, cause: String, now: Instant) {
        if !self.is_advancing() {
            return;
        }
        debug!(cause, "a rollout turns back");
        self.record.error = Some(cause);
        self.record.is_paused = false;
        self.note_change(now);
        self.stages.clear();
        self.progress = None;
        match self.plan.kind {
            Kind::Deployment => self.undo_deployment(now),
            Kind::Settings { .. } => self.undo_settings(),
            Kind::File | Kind::Restart | Kind::Test { .. } => self.stages.push_back(Stage::End),
        }
    }

    fn undo_settings(&mut self) {
        for node in self.touched.iter().rev() {
            // A node that fails to apply a change takes it back by itself, and only has to end its turn.
            let skipped = if self.last_steps[node] == Step::Install {
                2
            } else {
                0
            };
            self.stages
                .extend(Plan::change(node, Step::Revert).into_iter().skip(skipped));
        }
        self.stages.extend(self.plan.return_role());
        self.stages.push_back(Stage::End);
    }

    fn undo_deployment(&mut self, now: Instant) {
        let is_untouched = |node: &&String| {
            !self.touched.contains(node) && self.require_contact(node, now).is_ok()
        };
        let untouched = self.plan.nodes.iter().filter(is_untouched);
        // After a failover, the role stays where it is. Otherwise the last node is the one that had it.
        let is_candidate = |node: &str| {
            self.report(node)
                .is_none_or(|report| report.lasting_obstacle.is_none())
        };
        let fallback = untouched
            .max_by_key(|node| (self.is_writer(node), is_candidate(node)))
            .cloned();
        if let Some(node) = &fallback {
            if self.last_steps.contains_key(node) {
                self.stages
                    .push_back(Stage::Call(node.clone(), Step::Activate));
            }
            if self.plan.is_app_on_writer {
                self.stages.push_back(Stage::HandOver(node.clone()));
            }
        }
        self.stages.push_back(Stage::FallBack(fallback));
    }

    /// The fallback may have died or been cut off meanwhile, and then only the updated nodes can serve.
    pub(super) fn fall_back(&mut self, fallback: Option<&str>, now: Instant) {
        let has_fallback = fallback.is_some_and(|node| self.require_contact(node, now).is_ok());
        let offered = self.offered().into_iter().filter(|_| has_fallback);
        self.stages
            .extend(offered.map(|node| Stage::Call(node, Step::Withdraw)));
        self.stages
            .push_back(Stage::AnnounceRollback { has_fallback });
    }

    pub(super) fn announce_rollback(&mut self, has_fallback: bool, now: Instant) {
        let Some(previous) = self.record.previous.clone() else {
            // Without a fallback, the nodes that have the whole new version serve.
            let is_half_installed =
                |node: &String| self.touched.len() > 1 && self.last_steps[node] == Step::Install;
            let is_held = |node: &&String| {
                !self.plan.has_own_image && (has_fallback || is_half_installed(node))
            };
            self.record.held = self.touched.iter().filter(is_held).cloned().collect();
            return self.end(DeploymentState::Failed, now);
        };
        self.record.state = DeploymentState::RollingBack;
        self.note(format!("returning to {previous}"), now);
        self.stages.push_back(Stage::AwaitReturn);
    }

    pub(super) fn await_return(&mut self, progress: &Progress, now: Instant) -> Poll {
        let Some(view) = self.fresh(progress) else {
            return Poll::Pending;
        };
        // A node may have to end the new version's script before it can run the old one's.
        let turns = u32::try_from(self.touched.len()).unwrap_or(u32::MAX);
        let limit =
            self.plan.script_timeout + turns * (self.plan.script_timeout + self.plan.start_timeout);
        let mut missing = Vec::new();
        for node in &self.touched {
            let fitness = view.report(node).map(|report| &report.fitness);
            if fitness.is_some_and(|fitness| {
                fitness.installed == self.plan.previous && fitness.is_settled
            }) {
                continue;
            }
            let is_trying = self.require_contact(node, now).is_ok()
                && !fitness.is_some_and(|fitness| fitness.is_outdated);
            if is_trying && now < progress.began + limit {
                return Poll::Pending;
            }
            missing.push(node.clone());
        }
        let previous = self
            .record
            .previous
            .clone()
            .expect("the nodes return to it");
        for node in &missing {
            self.note(
                format!("{node} has not returned to {previous} yet, and keeps trying"),
                now,
            );
        }
        let state = if missing.is_empty() {
            DeploymentState::RolledBack
        } else {
            DeploymentState::Failed
        };
        self.end(state, now);
        Poll::Done
    }

    /// The nodes with the new code that were told to take requests or the writer's role.
    fn offered(&self) -> Vec<String> {
        let is_offered = |node: &&String| match self.last_steps[*node] {
            Step::AwaitMigration | Step::Activate => true,
            Step::Migrate => self.plan.migration == Migration::OnWriter,
            Step::Withdraw | Step::Install | Step::Revert | Step::Commit | Step::Visit => false,
        };
        self.touched.iter().filter(is_offered).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use basic_agent_types::deploy::Deployment;

    use super::super::SILENCE_MAX;
    use super::super::plan::Plan;
    use super::*;

    #[test]
    fn a_node_that_is_cut_off_during_its_withdrawal_is_no_fallback() {
        let plan = Plan {
            kind: super::super::plan::Kind::Deployment,
            baseline: basic_agent_app::responses::Responses::default(),
            nodes: vec!["updated".into(), "silent".into()],
            is_app_on_writer: true,
            migration: Migration::None,
            pauses: false,
            previous: Some("1".into()),
            has_own_image: false,
            script_timeout: Duration::ZERO,
            observe: Duration::ZERO,
            start_timeout: Duration::ZERO,
            trial_timeout: None,
        };
        let record = Deployment {
            state: DeploymentState::Running,
            previous: Some("v1".into()),
            ..Deployment::default()
        };
        let began = Instant::now();
        let mut machine = Machine::new(plan, record, began, SystemTime::now());
        machine.touched.push("updated".into());
        machine.last_steps.insert("updated".into(), Step::Activate);
        machine.last_steps.insert("silent".into(), Step::Withdraw);
        machine.silent_since.insert("silent".into(), began);

        machine.fail("silent does not respond".into(), began + SILENCE_MAX);
        machine.advance(began + SILENCE_MAX);

        assert_eq!(machine.record.state, DeploymentState::RollingBack);
        assert!(machine.actions.is_empty(), "the serving node was withdrawn");
    }
}
