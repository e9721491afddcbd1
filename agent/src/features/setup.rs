//! This node's part in the `join`, `configure` and `uninstall` of other hosts.

use basic_agent_api::Features;
use basic_agent_cluster::error::RunError;
use basic_agent_cluster::tasks::Tasks;
use basic_agent_setup::configure::follower::Follower;
use basic_agent_setup::reach;
use basic_agent_setup::uninstall::departure;

use super::Context;

pub(super) fn start(
    context: &Context<'_>,
    tasks: &mut Tasks,
    features: &mut Features,
) -> Result<(), RunError> {
    let core = context.core;
    reach::serve(&core.rpc, &core.cluster, context.reloader.loaded());
    departure::serve(&core.rpc, context.operations);
    let loaded = context.reloader.loaded().borrow().clone();
    let follower = Follower::serve(&core.rpc, &core.cluster, &loaded, context.audit.clone());
    let follower = follower.map_err(RunError::feature("changes of the settings"))?;
    tasks.spawn("changes of the settings", follower.clone().run());
    features.monitored.push(follower);
    Ok(())
}
