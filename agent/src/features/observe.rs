//! Starts the log store, the time series and alerts.

use std::sync::Arc;

use basic_agent_observe::logs::Logs;

use super::Context;
use crate::agent::core::Core;
use crate::api::{self, Features};
use crate::error::RunError;
use crate::tasks::Tasks;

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
    ) = (context.core, context.config);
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
    Ok(())
}
