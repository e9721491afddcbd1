//! Health probes that follow the current settings.

use std::sync::Arc;

use basic_agent_config::Config;
use basic_agent_control::servers::{Registry, prober};
use basic_balancer::Target;
use basic_balancer::probe::{Probe, ProbeHandle};
use basic_membership::Cluster;
use tokio::sync::watch;

use crate::settings;

/// Probes the local app. The future passes changed settings on.
pub fn app(
    config: watch::Receiver<Arc<Config>>,
    app: Target,
) -> (ProbeHandle, impl Future<Output = ()>) {
    app_while(config, app, None)
}

/// Like [`app`]. With `is_due`, the app counts as healthy while it is not meant to run.
pub fn app_while(
    mut config: watch::Receiver<Arc<Config>>,
    app: Target,
    is_due: Option<watch::Receiver<bool>>,
) -> (ProbeHandle, impl Future<Output = ()>) {
    let of = move |config: &Config| settings::probe(config, app.clone());
    let (sender, receiver) = watch::channel(of(&config.borrow_and_update()));
    let probe = match is_due {
        Some(is_due) => Probe::following_while(receiver, is_due),
        None => Probe::following(receiver),
    };
    (probe, async move {
        while config.changed().await.is_ok() {
            sender.send_replace(of(&config.borrow_and_update()));
        }
    })
}

/// Probes the servers without an agent. Their verdicts are records, which outlast a change of settings.
pub async fn servers(
    mut config: watch::Receiver<Arc<Config>>,
    registry: Registry,
    cluster: Cluster,
) {
    loop {
        let pace = settings::pace(&config.borrow());
        tokio::select! {
            () = prober::run(registry.clone(), cluster.clone(), pace) => return,
            Ok(_) = config.wait_for(|config| settings::pace(config) != pace) => {}
        }
    }
}
