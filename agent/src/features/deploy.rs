//! Deployments, and the reports on a release that went wrong.

use std::sync::Arc;

use basic_agent_api::Features;
use basic_agent_app::error_rate::ErrorRate;
use basic_agent_cluster::tasks::Tasks;
use basic_agent_mirror::node::Mirror;
use basic_agent_release::proof::Proofs;

use super::Context;

pub(super) fn start(
    context: &Context<'_>,
    proofs: Arc<Proofs>,
    mirror: Option<Arc<Mirror>>,
    tasks: &mut Tasks,
    features: &mut Features,
) {
    let Context {
        core, deployments, ..
    } = *context;
    features
        .routes
        .push(basic_agent_api::deploy::routes(deployments.clone(), mirror));
    if context.settings.node.is_witness() {
        return;
    }
    tasks.spawn("deployments", deployments.clone().follow());
    tasks.spawn(
        "changed services and jobs",
        context.rollouts.clone().follow_settings(),
    );
    features.monitored.push(deployments.clone());
    tasks.spawn(
        "result of the last test",
        proofs.report_failure(core.conditions.clone()),
    );
    tasks.spawn(
        "changes by hand",
        deployments.clone().watch_changes_by_hand(),
    );
    let (rate, counting) = ErrorRate::new(
        core.cluster.identity().id.as_str(),
        context.balancer.clone(),
    );
    tasks.spawn("error rate", counting);
    features.monitored.push(rate);
}
