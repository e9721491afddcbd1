//! The inspection of the app, and the settings that `join --detect` asks for.

use basic_agent_api::{self as api, Features};
use basic_agent_cluster::settings::choices;
use basic_agent_cluster::tasks::Tasks;
use basic_agent_mirror::Hosts;
use basic_agent_mirror::coverage::periodic::Inspections;

use super::Context;

pub(super) fn start(
    context: &Context<'_>,
    hosts: Option<&Hosts>,
    tasks: &mut Tasks,
    features: &mut Features,
) -> std::sync::Arc<Inspections> {
    let (node, settings) = (
        &context.core.cluster.identity().id,
        context.reloader.loaded(),
    );
    let inspections = Inspections::new(
        node.as_str(),
        settings.clone(),
        context.directories.cloned(),
    );
    if !context.settings.node.is_witness() && !context.settings.node.is_dormant() {
        choices::serve(&context.core.rpc, settings);
        let mirror = hosts.map(|hosts| hosts.mirror.clone());
        tasks.spawn("app inspection", inspections.clone().run(mirror));
        let (records, cluster) = (context.core.records.clone(), context.core.cluster.clone());
        tasks.spawn(
            "unreplicated state",
            inspections.clone().publish(records, cluster),
        );
        features.monitored.push(inspections.clone());
    }
    features
        .routes
        .push(api::autopilot::inspection_routes(inspections.clone()));
    inspections
}
