//! The commands, findings and metrics of the replicated directories, and the origins of added ones.

use std::sync::Arc;

use basic_agent_api::{self as api, Features};
use basic_agent_cluster::error::RunError;
use basic_agent_cluster::stores::directories::operate::Operator;
use basic_agent_cluster::stores::directories::origins;
use basic_agent_cluster::tasks::Tasks;

use super::Context;

pub(super) fn start(
    context: &Context<'_>,
    tasks: &mut Tasks,
    features: &mut Features,
) -> Result<(), RunError> {
    let parts = origins::Parts {
        directories: context.directories.cloned(),
        writer: context.roles.writer.changes(),
        file: context.reloader.loaded().borrow().file.clone(),
        cluster: context.core.cluster.clone(),
        records: context.core.records.clone(),
        connector: context.core.connector.clone(),
    };
    let settling = origins::open(context.settings, &context.core.rpc, parts)
        .map_err(RunError::feature("directories"))?;
    tasks.spawn("added directories", settling);
    let (cluster, rpc) = (context.core.cluster.clone(), context.core.rpc.clone());
    let operator = Arc::new(Operator::new(
        context.directories.cloned(),
        cluster,
        rpc,
        context.core.records.clone(),
    ));
    if context.directories.is_some() {
        features.monitored.push(operator.clone());
    }
    let (audit, transfers) = (context.audit.clone(), context.transfers.clone());
    features
        .routes
        .push(api::directories::routes(operator, audit, transfers));
    Ok(())
}
