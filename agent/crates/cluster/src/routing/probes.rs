//! Health probes that follow the current settings.

use std::sync::Arc;

use basic_agent_config::Config;
use basic_membership::Cluster;
use tokio::sync::watch;

use crate::servers::{Registry, prober};
use crate::settings;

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
