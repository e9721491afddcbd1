//! Starts shared configuration and the deliveries to this node's app.

use std::sync::Arc;

use basic_agent_api::{self as api, Features};
use basic_agent_cluster::error::RunError;
use basic_agent_cluster::operations::Actor;
use basic_agent_cluster::settings;
use basic_agent_cluster::tasks::Tasks;
use basic_agent_config::RunOn;
use basic_agent_release::files::{Delivery, Restart, RestartFailure, Turn};

use super::Context;

/// Gossip rounds until every proxy knows that this node is draining.
const DRAIN_ROUNDS: u32 = 5;

pub(super) async fn start(
    context: &Context<'_>,
    tasks: &mut Tasks,
    features: &mut Features,
) -> Result<(), RunError> {
    let config = context.settings;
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
            probe: Box::new(move || settings::probe(&current.borrow(), app.clone())),
            drain_delay: config.gossip.interval * DRAIN_ROUNDS,
            restart: file.restart.then(|| restart(context, id)),
        };
        tasks.spawn("file delivery", delivery.start());
    }
    let routes = api::files::routes(files.clone());
    features.routes.push(routes);
    features.monitored.push(Arc::new(files.clone()));
    Ok(())
}

fn restart(context: &Context<'_>, file: &str) -> Restart {
    let writer = context.roles.writer.clone();
    let run_on = context.settings.run_on;
    let rollouts = context.rollouts.clone();
    let entering = rollouts.clone();
    let noting = rollouts.clone();
    let why = format!("a new version of {file}");
    Restart {
        enter: Box::new(move || {
            let rollouts = entering.clone();
            Box::pin(async move { Box::new(rollouts.enter().await) as Box<dyn Send> })
        }),
        note_baseline: Box::new(move |time| {
            let rollouts = noting.clone();
            Box::pin(async move { rollouts.note_baseline(time).await })
        }),
        turn: Box::new(move || match run_on {
            RunOn::Writer if writer.status().is_writer => Turn::First,
            RunOn::Writer => Turn::AfterAnother,
            _ => Turn::InOrder,
        }),
        run: Box::new(move |observe| {
            let rollouts = rollouts.clone();
            let actor = Actor::new(Some("agent"), None, Some(&why));
            Box::pin(async move {
                let actor = actor.map_err(|error| RestartFailure::Crashed(error.to_string()))?;
                rollouts.restart_for_file(&actor, observe).await
            })
        }),
    }
}
