//! Starts the log store, the time series, node reports, alerts and traces.

use std::sync::Arc;

use basic_agent_api::{self as api, Features};
use basic_agent_cluster::error::RunError;
use basic_agent_cluster::members::attendance::Attendance;
use basic_agent_cluster::stores::admission::Refusals;
use basic_agent_cluster::tasks::Tasks;
use basic_agent_config::Config;
use basic_agent_observe::alerts::Alerts;
use basic_agent_observe::builds::Builds;
use basic_agent_observe::logs::Logs;
use basic_agent_observe::nodes::Nodes;
use basic_agent_observe::traces::Traces;

use super::Context;
use crate::agent::core::Core;

/// Starts before the other features, because the proxy needs it.
pub(crate) fn traces(
    config: &Config,
    core: &Core,
    tasks: &mut Tasks,
) -> Result<Option<Arc<Traces>>, RunError> {
    let Some(endpoint) = &config.traces.endpoint else {
        return Ok(None);
    };
    let node = core.cluster.identity().id.as_str();
    let (traces, task) = Traces::open(
        endpoint,
        config,
        node,
        core.rpc.clone(),
        core.replica.clone(),
    )
    .map_err(RunError::feature("tracing"))?;
    tasks.spawn("traces", task);
    Ok(Some(traces))
}

pub(super) fn start(
    context: &Context<'_>,
    tasks: &mut Tasks,
    features: &mut Features,
) -> Result<(), RunError> {
    let (
        Core {
            cluster,
            rpc,
            replica,
            ..
        },
        config,
    ) = (context.core, context.settings);
    let logs = Logs::start(
        &config.node.data_dir,
        &config.log_store,
        cluster.clone(),
        rpc.clone(),
    )
    .map_err(RunError::feature("the log store"))?;
    features.monitored.push(Arc::new(logs.clone()));
    features.routes.push(api::logs::routes(logs));

    let series = context.series.clone();
    let recording = series.clone().record(
        Arc::clone(context.proxy_metrics),
        context.balancer.clone(),
        replica.clone(),
        context.database.cloned(),
    );
    tasks.spawn("time series", recording);
    features.monitored.push(Arc::new(series.clone()));
    features.routes.push(api::series::routes(series));

    let attendance = Attendance::new(cluster.clone(), context.core.records.clone());
    features.monitored.push(Arc::new(attendance));
    let refusals = Refusals(context.core.conditions.clone());
    features.monitored.push(Arc::new(refusals));

    let nodes = Nodes::new(context.monitor.clone(), rpc.clone());
    features.routes.push(api::nodes::routes(nodes));

    let builds = Builds::new(cluster.clone(), rpc.clone());
    tasks.spawn("builds of the nodes", builds.clone().run());
    features.monitored.push(builds);

    let alerts = Alerts::new(
        context.reloaded.clone(),
        context.monitor.clone(),
        rpc.clone(),
        context.core.records.clone(),
        context.audit.clone(),
    );
    let deployments = context.deployments.clone();
    tasks.spawn("alerts", alerts.clone().run(move || deployments.failures()));
    features.monitored.push(Arc::new(alerts.clone()));
    features.routes.push(api::alerts::routes(alerts));

    if let Some(traces) = &context.traces {
        features.monitored.push(traces.clone());
    }
    Ok(())
}
