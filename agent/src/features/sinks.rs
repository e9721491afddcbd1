//! Delivery of changes to services.

use std::sync::Arc;

use basic_agent_delivery::sinks::{Parts, Sinks};

use super::Context;
use crate::api::{self, Features};
use crate::error::RunError;
use crate::tasks::Tasks;

pub(super) fn start(
    context: &Context<'_>,
    tasks: &mut Tasks,
    features: &mut Features,
) -> Result<(), RunError> {
    let sinks = Sinks::new(Parts {
        settings: context.settings.clone(),
        cluster: context.core.cluster.clone(),
        replica: context.core.replica.clone(),
        records: context.core.records.clone(),
        audit: context.audit.clone(),
        database: context.database.cloned(),
        links: context.links.clone(),
        tracer: context.traces.clone().map(|traces| traces as _),
    })
    .map_err(RunError::feature("sinks"))?;
    tasks.spawn("sinks", sinks.clone().run());
    features.routes.push(api::sinks::routes(sinks.clone()));
    features.monitored.push(Arc::new(sinks.clone()));
    features.sinks = Some(sinks);
    Ok(())
}
