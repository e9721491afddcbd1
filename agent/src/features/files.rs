//! Starts shared configuration and the deliveries to this node's app.

use std::sync::Arc;

use basic_agent_rollout::files::Delivery;

use super::Context;
use crate::api::{self, Features};
use crate::error::RunError;
use crate::tasks::Tasks;
use crate::wiring::settings;

/// Gossip rounds until every proxy knows that this node is draining.
const DRAIN_ROUNDS: u32 = 5;

pub(super) async fn start(
    context: &Context<'_>,
    tasks: &mut Tasks,
    features: &mut Features,
) -> Result<(), RunError> {
    let config = context.settings.config();
    let files = context.files;
    tasks.spawn("shared files", files.clone().track());
    tasks.spawn(
        "gray releases",
        files.clone().guard(context.balancer.clone()),
    );
    for (id, file) in &config.files {
        let (app, current) = (settings::app(config).await?, context.reloaded.clone());
        let delivery = Delivery {
            files: files.clone(),
            id: id.parse().expect("validated with the configuration"),
            settings: file.clone(),
            probe: Box::new(move || {
                let config = current.borrow();
                (
                    settings::probe(&config, app.clone()),
                    config.app.probe_options(),
                )
            }),
            drain_delay: config.gossip.interval * DRAIN_ROUNDS,
        };
        tasks.spawn("file delivery", delivery.start());
    }
    features.routes.push(api::files::routes(files.clone()));
    features.monitored.push(Arc::new(files.clone()));
    Ok(())
}
