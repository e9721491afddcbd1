//! The stages after a failure.
//!
//! The coordinator only moves the visitors to a node that still has the previous version. Once the record says that
//! the deployment is being rolled back, each node installs that version by itself, as it would if the coordinator died.

use std::time::Instant;

use basic_agent_api_types::deploy::DeploymentState;
use tracing::debug;

use super::plan::{Migration, Stage};
use super::{Machine, Poll, Progress};
use crate::deploy::protocol::Step;

impl Machine {
    /// Replaces the remaining stages with the rollback's, unless it has failed already.
    pub(super) fn fail(&mut self, cause: String, now: Instant) {
        if !self.is_advancing() {
            return;
        }
        debug!(cause, "a deployment turns back");
        self.record.error = Some(cause);
        self.record.is_paused = false;
        self.note_change(now);
        self.stages.clear();
        self.progress = None;
        let is_untouched = |node: &&String| {
            !self.touched.contains(node) && self.require_contact(node, now).is_ok()
        };
        let untouched = self.plan.nodes.iter().filter(is_untouched);
        // After a failover, the role stays where it is. Otherwise the last node is the one that had it.
        let fallback = untouched.max_by_key(|it| self.is_writer(it)).cloned();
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
        let has_fallback = fallback.is_some_and(|it| self.require_contact(it, now).is_ok());
        let offered = self.offered().into_iter().filter(|_| has_fallback);
        self.stages
            .extend(offered.map(|it| Stage::Call(it, Step::Withdraw)));
        self.stages
            .push_back(Stage::AnnounceRollback { has_fallback });
    }

    pub(super) fn announce_rollback(&mut self, has_fallback: bool, now: Instant) {
        let Some(previous) = self.record.previous.clone() else {
            if has_fallback && !self.plan.has_own_image {
                self.record.held.clone_from(&self.touched);
            }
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
        let limit = 2 * self.plan.script_timeout + self.plan.start_timeout;
        let mut missing = Vec::new();
        for node in &self.touched {
            let fitness = view.report(node).map(|it| &it.fitness);
            if fitness.is_some_and(|it| it.installed == self.plan.previous && it.is_settled) {
                continue;
            }
            let is_trying = self.require_contact(node, now).is_ok()
                && !fitness.is_some_and(|it| it.is_outdated);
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
            Step::Withdraw | Step::Install => false,
        };
        self.touched.iter().filter(is_offered).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use basic_agent_api_types::deploy::Deployment;

    use super::super::SILENCE_MAX;
    use super::super::plan::Plan;
    use super::*;

    #[test]
    fn a_node_that_is_cut_off_during_its_withdrawal_is_no_fallback() {
        let plan = Plan {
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
