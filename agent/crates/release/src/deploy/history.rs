//! What follows from the history of deployments. No IO. Every history here is newest first.

use basic_agent_types::deploy::{Deployment, DeploymentState};

use crate::rollout::protocol::Step;

/// What a node does while no coordinator tells it.
#[derive(Debug, PartialEq)]
pub(crate) enum Duty<'a> {
    /// A deployment is running, and only its coordinator changes this node.
    Wait,
    /// The node has the current version.
    Serve,
    /// Nothing was ever deployed successfully, so the node serves the code that it has.
    ServeOwn,
    Install(&'a Deployment),
    /// The node has the code of this failed deployment, and there is no earlier one to return to.
    StayOut(&'a Deployment),
}

/// What a node's disk has. Each id is that of a deployment.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Disk {
    /// Code that no deployment is known to have changed.
    Own,
    /// An update has begun, and has not succeeded.
    Partial(String),
    /// The whole version, which needs its deployment's migration.
    Unmigrated(String),
    Complete(String),
}

impl Disk {
    /// The deployment that it has completely.
    pub(crate) fn installed(&self) -> Option<&str> {
        match self {
            Self::Unmigrated(id) | Self::Complete(id) => Some(id),
            Self::Own | Self::Partial(_) => None,
        }
    }

    /// Whether the end of this deployment's coordinator has left code here that must not run.
    fn is_cut_off_by(&self, deployment: &Deployment) -> bool {
        deployment.state == DeploymentState::Interrupted
            && match self {
                Self::Partial(id) => *id == deployment.id,
                Self::Unmigrated(id) => *id == deployment.id && !deployment.is_migrated,
                Self::Own | Self::Complete(_) => false,
            }
    }
}

/// The last deployment that has succeeded.
pub(crate) fn current(history: &[Deployment]) -> Option<&Deployment> {
    history
        .iter()
        .find(|deployment| deployment.state == DeploymentState::Succeeded)
}

/// The version that `--rollback` installs.
///
/// The versions that have served form a stack. A return to an earlier one, by `--rollback` or by its name, removes the
/// later ones. So a second rollback goes further back, and never to the version from which the first has fled.
pub(crate) fn rollback_target(history: &[Deployment]) -> Option<&str> {
    let succeeded = history
        .iter()
        .rev()
        .filter(|deployment| deployment.state == DeploymentState::Succeeded);
    let mut stack = Vec::new();
    for deployment in succeeded {
        if let Some(index) = stack
            .iter()
            .position(|version| *version == deployment.version)
        {
            stack.truncate(index);
        }
        stack.push(deployment.version.as_str());
    }
    stack.into_iter().rev().nth(1)
}

/// A node that `is_started` may be running its app.
pub(crate) fn duty<'a>(
    history: &'a [Deployment],
    node: &str,
    disk: &Disk,
    is_started: bool,
) -> Duty<'a> {
    let current = current(history);
    let has_current = current.map_or(*disk == Disk::Own, |current| {
        disk.installed() == Some(&current.id)
    });
    // A node that starts with the current version can serve it. With any other, it waits for the outcome.
    if is_running(history) && (is_started || !has_current) {
        return Duty::Wait;
    }
    match current {
        Some(_) if has_current => Duty::Serve,
        Some(current) => Duty::Install(current),
        None => {
            let holds = |deployment: &&Deployment| {
                deployment.held.iter().any(|held| held == node) || disk.is_cut_off_by(deployment)
            };
            history
                .iter()
                .find(holds)
                .map_or(Duty::ServeOwn, Duty::StayOut)
        }
    }
}

/// The deployment whose step a node may take now.
///
/// A request can arrive after its deployment has ended or was replaced. Its migration would then run beside the next
/// one's, or its code would overwrite a rollback.
pub(crate) fn running<'a>(history: &'a [Deployment], id: &str) -> Option<&'a Deployment> {
    history
        .first()
        .filter(|deployment| deployment.id == id && is_running(history))
}

/// Whether a node whose disk has `installed` may take a step of `deployment`.
///
/// A node that has lost contact with the coordinator returns to the previous version by itself. That version's
/// migration would then pass for the new one's.
pub(crate) fn fits(step: Step, deployment: &Deployment, installed: Option<&str>) -> bool {
    !matches!(step, Step::AwaitMigration | Step::Migrate) || installed == Some(&deployment.id)
}

fn is_running(history: &[Deployment]) -> bool {
    history
        .first()
        .is_some_and(|deployment| deployment.state == DeploymentState::Running)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rollout::deployments::mark_abandoned;

    #[test]
    fn nothing_starts_from_a_first_deployment_that_was_cut_off() {
        let first = |state| {
            [Deployment {
                id: "v1".into(),
                state,
                ..Deployment::default()
            }]
        };
        let interrupted = first(DeploymentState::Interrupted);
        for disk in [Disk::Partial("v1".into()), Disk::Unmigrated("v1".into())] {
            assert_eq!(
                duty(&first(DeploymentState::Running), "n1", &disk, false),
                Duty::Wait
            );
            assert_eq!(
                duty(&interrupted, "n1", &disk, false),
                Duty::StayOut(&interrupted[0])
            );
        }
        for disk in [Disk::Own, Disk::Complete("v1".into())] {
            assert_eq!(duty(&interrupted, "n1", &disk, false), Duty::ServeOwn);
        }
    }

    /// The versions are oldest first. One that begins with `!` has failed.
    fn history(versions: &str) -> Vec<Deployment> {
        let deployment = |version: &str| Deployment {
            id: version.to_owned(),
            version: version.to_owned(),
            state: if version.starts_with('!') {
                DeploymentState::RolledBack
            } else {
                DeploymentState::Succeeded
            },
            ..Deployment::default()
        };
        versions.split(' ').rev().map(deployment).collect()
    }

    #[test]
    fn a_rollback_never_returns_to_a_version_that_was_left_for_an_earlier_one() {
        for (versions, expected) in [
            ("v1", None),
            ("v1 v1", None),
            ("v1 v2 v3", Some("v2")),
            ("v1 v2 v3 v2", Some("v1")),
            ("v1 v2 v3 v2 v1", None),
            ("v1 v2 v3 v1", None),
            ("v1 v2 v3 v2 v4", Some("v2")),
            ("v1 v2 v2", Some("v1")),
            ("v1 !v2 v3 !v4", Some("v1")),
        ] {
            assert_eq!(rollback_target(&history(versions)), expected, "{versions}");
        }
    }

    #[test]
    fn a_node_that_starts_during_a_deployment_serves_only_the_current_version() {
        let mut history = history("v1 v2");
        history[0].state = DeploymentState::Running;
        assert_eq!(
            duty(&history, "n1", &Disk::Complete("v1".into()), false),
            Duty::Serve
        );
        assert_eq!(
            duty(&history, "n1", &Disk::Complete("v2".into()), false),
            Duty::Wait
        );
        assert_eq!(duty(&history, "n1", &Disk::Own, false), Duty::Wait);
        assert_eq!(
            duty(&history, "n1", &Disk::Complete("v1".into()), true),
            Duty::Wait
        );
        mark_abandoned(&mut history, |_| false);
        let duty = duty(&history, "n1", &Disk::Complete("v2".into()), true);
        assert_eq!(duty, Duty::Install(&history[1]));
        assert_eq!(running(&history, "v2"), None);
    }
}
