//! The findings, the alert and the metric about deployments.

use std::fmt;
use std::time::{Duration, SystemTime};

use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_types::deploy::{Deployment, DeploymentState};
use basic_agent_types::finding::{Finding, Kind};
use basic_agent_types::rfc3339;

use super::Deployments;

/// How long the alert about a failed deployment lasts, unless a later one succeeds.
const FAILURE_SHOWN: Duration = Duration::from_secs(3600);

impl Deployments {
    /// The alerts about deployments that have failed lately.
    ///
    /// They are no findings, because the cluster is in order once the previous version is back.
    pub fn failures(&self) -> Vec<Finding> {
        // A store that cannot be read has a finding of its own.
        let history = self.list().unwrap_or_default().items;
        failures(&history, &rfc3339(SystemTime::now() - FAILURE_SHOWN))
    }
}

impl Monitored for Deployments {
    fn findings(&self) -> Vec<Finding> {
        let node = self.node();
        let supervisor = self.parts.apps.supervisor();
        let holds_jobs = *supervisor.context.is_updating.borrow()
            && supervisor.all().any(|service| service.has_schedule())
            && self.parts.writer.status().is_writer;
        let held_jobs = if holds_jobs {
            "; scheduled jobs wait, unless `basic-agent handover NODE` moves them"
        } else {
            ""
        };
        let finding = |cause: String| {
            Finding::error(Kind::AppOutdated, format!("{node} lacks the version of the app that the cluster runs"))
                .about(node)
                .cause(format!("{cause}{held_jobs}"))
                .evidence("`basic-agent deploy --list` has the versions, and `basic-agent logs --all --source deploy` the scripts' output")
                .next("remove the cause, and the node tries again; or run `basic-agent deploy VERSION`")
        };
        let outdated = self.problem.lock().clone().map(finding);
        outdated
            .into_iter()
            .chain(self.active().map(reminder))
            .chain(self.by_hand.findings(node))
            .collect()
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let is_outdated = self.problem.lock().is_some();
        encoder.flag(
            "app_outdated",
            "Whether this node has failed to install the deployed version.",
            is_outdated,
        )
    }
}

/// A reminder, which replaces the warnings about the nodes that the deployment has taken out of rotation.
fn reminder(deployment: Deployment) -> Finding {
    if deployment.is_paused {
        return Finding::warning(
            Kind::DeploymentPaused,
            format!("the deployment of {} is paused", deployment.version),
        )
        .subject("deployment")
        .cause(format!(
            "{} started it with --pause, so only one node has that version",
            deployment.by
        ))
        .evidence("`basic-agent deploy --list` shows it")
        .next("run `basic-agent deploy --continue`, or `basic-agent deploy --rollback`");
    }
    let fact = if deployment.state == DeploymentState::RollingBack {
        format!(
            "the deployment of {} is being rolled back",
            deployment.version
        )
    } else {
        format!("{} is being deployed", deployment.version)
    };
    let step = deployment
        .steps
        .last()
        .map_or("starting", |step| step.text.as_str());
    Finding::warning(Kind::DeploymentRunning, fact)
        .subject("deployment")
        .cause(format!(
            "{} started it on {}",
            deployment.by, deployment.coordinator
        ))
        .evidence(format!("its current step: {step}"))
        .next("wait; `basic-agent deploy --list` shows its progress")
}

/// Those that have failed since the last success, and after the time `recent`.
fn failures(history: &[Deployment], recent: &str) -> Vec<Finding> {
    let has_failed = |deployment: &&Deployment| {
        // A coordinator that has died has recorded no end.
        let time = deployment
            .ended
            .as_ref()
            .or(deployment.steps.last().map(|step| &step.at));
        !deployment.state.is_active()
            && !deployment.is_cancelled
            && time.unwrap_or(&deployment.started).as_str() > recent
    };
    let alert = |deployment: &Deployment| {
        let outcome = match (&deployment.previous, deployment.state) {
            (Some(previous), DeploymentState::RolledBack) => format!("and {previous} is back"),
            (Some(previous), _) => format!("and the nodes return to {previous}"),
            (None, _) => "and there is no earlier one to return to".to_owned(),
        };
        let interrupted = || format!("its coordinator {} has stopped", deployment.coordinator);
        Finding::error(Kind::DeploymentFailed, format!("the deployment of {} has failed, {outcome}", deployment.version))
            .subject(format!("deployment {}", deployment.id))
            .cause(deployment.error.clone().unwrap_or_else(interrupted))
            .next("`basic-agent deploy --list` shows it, and `basic-agent logs --all --source deploy` the scripts' output")
    };
    let unresolved = history
        .iter()
        .take_while(|deployment| deployment.state != DeploymentState::Succeeded);
    unresolved.filter(has_failed).map(alert).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_alerts_until_a_success_or_for_a_while_and_an_operators_rollback_does_not() {
        let ended = |state, time: &str| Deployment {
            state,
            ended: Some(time.to_owned()),
            ..Deployment::default()
        };
        let count = |history: &[Deployment]| failures(history, "5").len();
        let mut failed = ended(DeploymentState::RolledBack, "6");
        assert_eq!(
            count(&[ended(DeploymentState::Running, "7"), failed.clone()]),
            1
        );
        assert_eq!(
            count(&[ended(DeploymentState::Succeeded, "7"), failed.clone()]),
            0
        );
        assert_eq!(count(&[ended(DeploymentState::Interrupted, "4")]), 0);
        failed.is_cancelled = true;
        assert_eq!(count(&[failed]), 0);
    }
}
