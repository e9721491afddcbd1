//! Reads the history of deployments, which every rollout must respect. [`crate::deploy`] writes it.

use basic_agent_cluster::records::{RecordError, Table};
use basic_agent_types::deploy::{Deployment, DeploymentState};

use super::Parts;

pub(crate) const TABLE: Table = Table::new("agent.state.deployments");

/// Newest first.
pub(crate) fn read_history(parts: &Parts) -> Result<Vec<Deployment>, RecordError> {
    let stored = parts.records.all::<Deployment>(TABLE)?;
    let mut items = Vec::from_iter(stored.into_iter().rev().map(|(_, deployment)| deployment));
    let members = parts.cluster.members();
    mark_abandoned(&mut items, |node| {
        members
            .iter()
            .any(|member| member.id.as_str() == node && member.is_present())
    });
    Ok(items)
}

/// Marks the deployments that nobody works on any longer.
pub(crate) fn mark_abandoned(history: &mut [Deployment], is_present: impl Fn(&str) -> bool) {
    for (index, deployment) in history.iter_mut().enumerate() {
        let is_abandoned = index > 0 || !is_present(&deployment.coordinator);
        if deployment.state.is_active() && is_abandoned {
            deployment.state = DeploymentState::Interrupted;
            deployment.is_paused = false;
        }
    }
}
