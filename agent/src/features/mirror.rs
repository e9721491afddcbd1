//! The comparison of the hosts, and the mirror.

use basic_agent_api::Features;
use basic_agent_cluster::tasks::Tasks;
use basic_agent_mirror::Hosts;
use basic_agent_mirror::Parts;
use basic_agent_mirror::comparison::Comparison;
use basic_agent_mirror::node::Mirror;

use super::Context;

/// Only a service can tell that the host is the app's, and not a container or a developer's machine.
pub(super) fn start(
    context: &Context<'_>,
    tasks: &mut Tasks,
    features: &mut Features,
) -> Option<Hosts> {
    let node = &context.settings.node;
    if node.is_witness() || node.is_dormant() || !basic_os::systemd::is_service() {
        return None;
    }
    let parts = Parts {
        settings: context.reloader.loaded(),
        rpc: context.core.rpc.clone(),
        files: std::sync::Arc::new(context.files.clone()),
        writer: context.roles.writer.clone(),
        conditions: context.core.conditions.clone(),
        deployments: context.deployments.clone(),
        directories: context.directories.cloned(),
    };
    let compose = context.settings.compose.as_ref();
    let runs_on_host = compose.is_none_or(|compose| compose.app.is_none());
    let mirror = Mirror::new(parts.clone());
    let copying = mirror.clone();
    let comparison =
        runs_on_host.then(|| Comparison::new(parts, move || copying.has_whole_server()));
    if let Some(comparison) = &comparison {
        tasks.spawn("comparison of the hosts", comparison.clone().run());
        features.monitored.push(comparison.clone());
    }
    tasks.spawn("mirror", mirror.clone().run());
    features.monitored.push(mirror.clone());
    if let Some(placement) = &context.roles.placement {
        placement.include_code(mirror.clone());
    }
    Some(Hosts { comparison, mirror })
}
