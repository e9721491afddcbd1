//! The commands, findings and metrics of the replicated directories.

use std::sync::Arc;

use basic_agent_wiring::directories::operate::Operator;

use super::Context;
use crate::api::{self, Features};

pub(super) fn start(context: &Context<'_>, features: &mut Features) {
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
}
