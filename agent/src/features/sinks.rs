//! Delivery of changes to services.

use std::sync::Arc;

use basic_agent_api::{self as api, Features};
use basic_agent_cluster::error::RunError;
use basic_agent_cluster::tasks::Tasks;
use basic_agent_config::Config;
use basic_agent_config::sink::SinkSource;
use basic_agent_delivery::sinks::{Parts, Sinks};
use basic_rows::Database;
use tokio::sync::watch;

use super::Context;

pub(super) fn start(
    context: &Context<'_>,
    tasks: &mut Tasks,
    features: &mut Features,
) -> Result<(), RunError> {
    let sinks = Sinks::new(Parts {
        settings: context.reloaded.clone(),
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
    if let Some(database) = context.database {
        tasks.spawn(
            "tables of sinks",
            follow_tables(context.reloaded.clone(), database.clone()),
        );
    }
    features.routes.push(api::sinks::routes(sinks.clone()));
    features.monitored.push(Arc::new(sinks.clone()));
    features.sinks = Some(sinks);
    Ok(())
}

/// Tells the database which tables feed sinks, as the settings change.
async fn follow_tables(mut settings: watch::Receiver<Arc<Config>>, database: Database) {
    loop {
        let config = settings.borrow_and_update().clone();
        let tables = config.sinks.values().filter_map(|sink| match &sink.source {
            SinkSource::Table(name) => Some(name.clone()),
            _ => None,
        });
        database.set_sink_tables(tables.collect());
        if settings.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}
